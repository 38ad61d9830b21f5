//! Replicas that agree on the metadata of a system.
//!
//! The leader of the group runs the services. What a service changes is visible to itself at once, and to others when most
//! replicas have it on media. A new leader loads what was agreed on, as an engine that starts does.
//!
//! ```text
//! service ── submit ──► leader ── entries ──► log of every replica ── agreed ──► state of every replica
//!    ▲                                                │
//!    └──────────────── settled ◄──────────────────────┘
//! ```
//!
//! # Invariants
//!
//! * A session is the time in which one replica leads. Who has begun something in a session hears when it ends, and then does not
//!   know whether it was done.
//! * A term has one session at most.
//! * A session begins when the replica has applied all that was agreed on before it.
//! * [`Session::settled`] says that everything submitted so far is agreed on, *and* that the replica still led when it was asked. So
//!   no answer rests on what another leader has changed meanwhile.
//! * What is submitted while the last entry is written goes into the next one together.

pub mod canaries;
mod carrier;
mod guard;
mod home;
mod log;
mod member;
pub mod numbers;
mod pause;
mod standing;
mod state;
mod survey;
mod tail;

use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, BTreeSet, VecDeque},
    future::Future,
    pin::Pin,
    rc::Rc,
    time::Duration,
};

use daos_dsm_base::refusal::Refusal;
use daos_types::ObjectId;
use daos_vos::Pool;
use daos_xstream::{Bug, Class, Clock, Env, Spawn, Time, rpc::Status, sync::Notify};
use prost::Message as _;
use raft::eraftpb::{Message, MessageType};
use uuid::Uuid;

use super::{Batch, Room, Table};

pub use carrier::Carrier;
pub use home::seated;
pub use home::{found_with, has_run, holds_data};
pub use home::{open, open_or_succeed, renew, take_over};
use log::Log;
use member::Member;
use standing::Standing;
use state::{State, place_of, place_of_key};
use survey::Survey;

/// Bytes of the longest change that can be agreed on: the log is a store, and takes no longer values.
const BATCH_BYTES_MAX: usize = 768 << 10;
/// Records that are removed at once when all of a pool go. Their keys, with the longest names of attributes, are no longer than that.
const CLEARED_AT_ONCE: usize = 256;

/// Replicas in the place of one founder, at most, before the next generation. So its number tells the generation of a replica.
pub const NUMBERS: u64 = 1 << 20;

/// Messages that wait for one replica; beyond that they are dropped, and sent anew when it answers.
const WAITING_MAX: usize = 256;

/// The object and key of a record.
type Place = (ObjectId, Vec<u8>);
/// The number of the batch that has changed a record, and what it holds since; `None` if it is gone.
type Submitted = (u64, Option<Vec<u8>>);
/// Brings messages to a replica. True: it has them.
pub type Carry = Rc<dyn Fn(u64, Vec<Vec<u8>>) -> Pin<Box<dyn Future<Output = bool>>>>;
/// Asks a replica for its standing. `None`: it does not answer.
type Inquire = Box<dyn Fn(u64) -> Pin<Box<dyn Future<Output = Option<Standing>>>>>;

/// What a replica has found out about itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum News {
    /// It has lost entries that it had on media, and catches up.
    WentBack,
    /// It is an image of a replica that was replaced since. It has stopped, and needs a new number.
    Superseded,
    /// It has committed entries that most others have lost. It has stopped, and keeps its files.
    Forked,
    /// Another replica has taken over without it. It has stopped, and needs a number of that generation.
    LeftBehind,
}

/// How a replica is named, and whom it begins with.
#[derive(Clone, Debug)]
pub struct Founding {
    /// This replica; not 0.
    pub replica: u64,
    /// Who founds the group, the same list for each of them. Empty: the replica waits until a group takes it in.
    pub voters: Vec<u64>,
}

/// One replica of a group.
pub struct Group<E: Env> {
    env: E,
    replica: u64,
    /// How often a single replica has taken over.
    generation: u64,
    carry: Carry,
    inquire: Inquire,
    log: Log<E>,
    survey: RefCell<Survey>,
    /// Up to which committed entry each other replica has the log on media, by its last heartbeat.
    stored_by: RefCell<BTreeMap<u64, u64>>,
    /// When the replica's task has last looked for messages, and whether it has ended.
    driven: Cell<Time>,
    has_ended: Cell<bool>,
    /// How many replicas have founded the group; 0 if that is not known.
    founders: u64,
    news: RefCell<Vec<News>>,
    announced: Notify,
    state: RefCell<Rc<State<E>>>,
    /// Messages that have come.
    inbox: RefCell<VecDeque<Message>>,
    /// What became of messages that were sent: to whom, whether a whole state was among them, whether they have arrived.
    reports: RefCell<Vec<(u64, bool, bool)>>,
    /// What waits to be proposed.
    proposals: RefCell<Vec<(Uuid, Batch)>>,
    /// Changes of members that wait to be proposed.
    changes: RefCell<Vec<MemberChange>>,
    /// Changes that are submitted and not yet applied, by place: the number of the batch, and the value.
    open: RefCell<BTreeMap<Place, Submitted>>,
    /// Batches that were submitted, and of these, applied.
    submitted: Cell<u64>,
    applied: Cell<u64>,
    /// How often somebody has asked whether this replica still leads, and up to which of these the answer was yes.
    asked: Cell<u64>,
    confirmed: Cell<u64>,
    /// The term in which this replica leads; 0 while it does not.
    session: Cell<u64>,
    /// The newest term that this replica knows, and for whom it has voted there; 0: nobody.
    vote: Cell<(u64, u64)>,
    /// Who votes, as far as this replica knows.
    voters: RefCell<Vec<u64>>,
    /// Who gets everything, and does not vote.
    learners: RefCell<Vec<u64>>,
    /// When each other replica was last heard.
    heard: RefCell<BTreeMap<u64, Time>>,
    /// The members that answer this leader and have nearly all entries.
    current: RefCell<Vec<u64>>,
    /// A change of members is proposed, and not yet applied.
    is_changing: Cell<bool>,
    /// The leader wants one of these voters to lead.
    heirs: RefCell<Vec<u64>>,
    /// It was stopped because the group does without it.
    is_retired: Cell<bool>,
    /// Why the replica has stopped.
    failure: RefCell<Option<Refusal>>,
    /// There is something to do.
    wake: Notify,
    /// Something was applied or confirmed, or a session has begun or ended.
    changed: Notify,
    outboxes: RefCell<BTreeMap<u64, Rc<Outbox>>>,
}

/// How the members of a group change, one at a time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MemberChange {
    /// A replica gets everything, and does not vote.
    Learn(u64),
    /// A replica votes. It learns first: asked for again and again, it votes when it has everything.
    Vote(u64),
    /// A replica is a member no more. It must never come back under this number.
    Leave(u64),
}

#[derive(Default)]
struct Outbox {
    waiting: RefCell<VecDeque<Message>>,
    is_busy: Cell<bool>,
}

impl<E: Env> Group<E> {
    /// Writes what a new replica begins with into an empty vpool.
    async fn found(pool: &Pool<E>, founding: &Founding) -> Result<(), Refusal> {
        let first = u64::from(!founding.voters.is_empty());
        let _ = State::create(pool, 0, first)?;
        Log::create(pool, &founding.voters).await.map(drop)
    }

    /// Starts the replica in a vpool.
    async fn start(
        env: &E,
        pool: &Pool<E>,
        (replica, generation): (u64, u64),
        founding: &Founding,
        carrier: &Rc<Carrier<E>>,
    ) -> Result<Rc<Self>, Refusal> {
        let log = Log::open(pool)?;
        let state = State::open(pool, log.head().state).await?;
        let group = Rc::new(Self {
            env: env.clone(),
            replica,
            generation,
            carry: carrier.carry(),
            inquire: carrier.inquire(replica),
            log: log.clone(),
            survey: RefCell::new(Survey::new(env.clock().now())),
            stored_by: RefCell::default(),
            driven: Cell::new(env.clock().now()),
            has_ended: Cell::new(false),
            founders: founding.voters.len() as u64,
            news: RefCell::default(),
            announced: Notify::new(),
            state: RefCell::new(Rc::new(state)),
            inbox: RefCell::default(),
            reports: RefCell::default(),
            proposals: RefCell::default(),
            changes: RefCell::default(),
            open: RefCell::default(),
            submitted: Cell::new(0),
            applied: Cell::new(0),
            asked: Cell::new(0),
            confirmed: Cell::new(0),
            session: Cell::new(0),
            vote: Cell::default(),
            voters: RefCell::default(),
            learners: RefCell::default(),
            heard: RefCell::default(),
            current: RefCell::default(),
            is_changing: Cell::new(false),
            heirs: RefCell::default(),
            is_retired: Cell::new(false),
            failure: RefCell::default(),
            wake: Notify::new(),
            changed: Notify::new(),
            outboxes: RefCell::default(),
        });
        let member = Member::new(&group, log)?;
        env.scheduler().spawn(Class::Service, "metadata replica", member.run());
        carrier.serve(&group);
        Ok(group)
    }

    /// Takes a message of another replica. Bytes that are none are dropped. Returns who has sent it, if he waits for an answer.
    pub fn receive(&self, message: &[u8]) -> Option<u64> {
        use MessageType::{MsgAppend, MsgHeartbeat, MsgRequestPreVote, MsgRequestVote, MsgSnapshot};
        let message = Message::decode(message).ok()?;
        if !numbers::is_of_seat(message.to)
            && message.to > self.replica
            && (message.to - self.replica).is_multiple_of(self.founders)
        {
            self.stop(News::Superseded, "a later replica has taken the place of this one");
        }
        if message.to != self.replica || self.failure.borrow().is_some() {
            return None;
        }
        let asks = [MsgAppend, MsgHeartbeat, MsgRequestPreVote, MsgRequestVote, MsgSnapshot];
        // If something is on its way there already, the answer would wait behind that.
        let is_busy = self.outboxes.borrow().get(&message.from).is_some_and(|outbox| outbox.is_busy.get());
        let waits = (asks.contains(&message.msg_type()) && !is_busy).then_some(message.from);
        self.inbox.borrow_mut().push_back(message);
        self.wake.notify_one();
        waits
    }

    /// The number of this replica.
    pub fn number(&self) -> u64 {
        self.replica
    }

    /// How often a single replica had taken over when this one started.
    pub fn generation(&self) -> u64 {
        self.generation
    }

    /// How many snapshots it has installed: for tests.
    pub fn snapshots(&self) -> u64 {
        self.log.head().state
    }

    /// Stops the replica because the group does without it. Its files stay.
    pub fn retire(&self) {
        self.is_retired.set(true);
        self.failure.borrow_mut().get_or_insert_with(|| {
            Refusal::new(Status::NOT_PERMITTED, "other engines keep the metadata now")
        });
        self.wake.notify_one();
    }

    /// The session of this replica, if it leads.
    pub fn session(self: &Rc<Self>) -> Option<Session<E>> {
        let term = self.session.get();
        (term != 0).then(|| Session { group: self.clone(), term })
    }

    /// Completes when something has changed about who leads, or how far the replica is.
    pub fn changed(&self) -> impl Future<Output = ()> + '_ {
        self.changed.notified()
    }

    /// Why the replica takes part no more, if so.
    pub fn failure(&self) -> Option<Refusal> {
        self.failure.borrow().clone()
    }

    /// The newest term that the replica knows, and for whom it has voted there: for tests.
    pub fn vote(&self) -> (u64, u64) {
        self.vote.get()
    }

    /// What the replica has applied: for tests, which compare replicas.
    pub async fn pack(&self) -> Result<(u64, Vec<u8>), Refusal> {
        let state = self.state.borrow().clone();
        Ok((state.applied(), state.pack().await?))
    }

    /// What the replica has found out since its start, oldest first.
    pub fn news(&self) -> Vec<News> {
        self.news.borrow().clone()
    }

    /// Completes when there is more [news](Self::news).
    pub fn announced(&self) -> impl Future<Output = ()> + '_ {
        self.announced.notified()
    }

    fn announce(&self, news: News) {
        if !self.news.borrow().contains(&news) {
            self.news.borrow_mut().push(news);
            self.announced.notify_all();
        }
    }

    fn stop(&self, news: News, why: &str) {
        if self.failure.borrow().is_none() {
            *self.failure.borrow_mut() = Some(Refusal::new(Status::NOT_PERMITTED, why));
            self.announce(news);
            self.wake.notify_one();
        }
    }

    /// Stops the replica until an administrator decides. A marker keeps it so when the others no longer remember the fork.
    pub fn stop_forked(&self) {
        self.stop(
            News::Forked,
            "it has acknowledged changes that the others have lost; see dmg system check",
        );
        let env = self.env.clone();
        self.env.scheduler().spawn(Class::Service, "forked metadata", async move {
            if let Err(refusal) = home::mark_forked(&env).await {
                tracing::warn!(error = refusal.message, "the metadata replica could not be marked as forked");
            }
        });
    }

    /// Others have gone on without this replica ([`take_over`]). It stops, and its engine makes another one.
    fn leave_behind(self: &Rc<Self>) {
        if self.failure.borrow().is_some() {
            return;
        }
        tracing::warn!("the system has gone on without this engine's metadata replica");
        self.retire();
        let group = self.clone();
        self.env.scheduler().spawn(Class::Service, "obsolete metadata", async move {
            if let Err(refusal) = home::mark_obsolete(&group.env).await {
                tracing::warn!(
                    error = refusal.message,
                    "a copy of the metadata could not be marked as obsolete"
                );
            }
            // Any earlier, and the marker could land among the files of its successor.
            group.announce(News::LeftBehind);
        });
    }

    fn send(self: &Rc<Self>, messages: Vec<Message>) {
        for message in messages {
            let to = message.to;
            let outbox = self.outboxes.borrow_mut().entry(to).or_default().clone();
            if outbox.waiting.borrow().len() >= WAITING_MAX {
                outbox.waiting.borrow_mut().clear();
            }
            outbox.waiting.borrow_mut().push_back(message);
            if !outbox.is_busy.replace(true) {
                let group = self.clone();
                self.env.scheduler().spawn(Class::Service, "metadata messages", async move {
                    group.deliver(to, &outbox).await;
                });
            }
        }
    }

    /// Brings all that waits for one replica, in order.
    async fn deliver(&self, to: u64, outbox: &Outbox) {
        loop {
            let messages = std::mem::take(&mut *outbox.waiting.borrow_mut());
            // Those of a retired replica could leave under the generation of its successor.
            if messages.is_empty() || self.is_retired.get() {
                return outbox.is_busy.set(false);
            }
            let with_state = messages.iter().any(|message| message.snapshot.is_some());
            let arrived = (self.carry)(to, messages.iter().map(Message::encode_to_vec).collect()).await;
            if with_state || !arrived {
                self.reports.borrow_mut().push((to, with_state, arrived));
                self.wake.notify_one();
            }
        }
    }
}

/// The right to change the metadata, for as long as a replica leads.
pub struct Session<E: Env> {
    group: Rc<Group<E>>,
    term: u64,
}

impl<E: Env> Clone for Session<E> {
    fn clone(&self) -> Self {
        Self { group: self.group.clone(), term: self.term }
    }
}

impl<E: Env> Session<E> {
    /// Whether the replica leads no more, as far as it knows.
    pub fn is_over(&self) -> bool {
        self.group.session.get() != self.term
    }

    /// The term of the session: a later one has a higher number.
    pub fn term(&self) -> u64 {
        self.term
    }

    /// How often a single replica has taken the metadata over.
    pub fn generation(&self) -> u64 {
        self.group.generation
    }

    /// Completes when the session is over.
    pub async fn over(&self) {
        while !self.is_over() {
            self.group.changed.notified().await;
        }
    }

    /// Refuses if the session is over.
    pub fn check(&self) -> Result<(), Refusal> {
        match self.is_over() {
            false => Ok(()),
            true => Err(Refusal::new(Status::NOT_LEADER, "another engine leads the services now")),
        }
    }

    /// A record of a pool (nil: of the system), as the last batch has left it.
    pub fn get(&self, pool: Uuid, table: Table, key: &[u8]) -> Result<Option<Vec<u8>>, Refusal> {
        let place = place_of_key(pool, table, key);
        if let Some((_, value)) = self.group.open.borrow().get(&place) {
            return Ok(value.clone());
        }
        let state = self.group.state.borrow().clone();
        Ok(state.store().get(place.0, &place.1)?)
    }

    /// All keys of a table of a pool that begin with `prefix`, as the last batch has left them, in their order.
    pub fn keys(&self, pool: Uuid, table: Table, prefix: &[u8]) -> Result<Vec<Vec<u8>>, Refusal> {
        let (object, own) = place_of(pool, table);
        let whole = [&own[..], prefix].concat();
        let state = self.group.state.borrow().clone();
        let mut keys: BTreeSet<Vec<u8>> = state.store().keys(object, &whole)?.into_iter().collect();
        let open = self.group.open.borrow();
        let changed = open.range((object, whole.clone())..).map(|((at, key), (_, value))| (at, key, value));
        for (_, key, value) in changed.take_while(|(at, key, _)| **at == object && key.starts_with(&whole)) {
            match value {
                Some(_) => keys.insert(key.clone()),
                None => keys.remove(key),
            };
        }
        Ok(keys.into_iter().map(|key| key[own.len()..].to_vec()).collect())
    }

    /// Visits the records of these keys, and lets others have their turn in between.
    pub async fn for_each<Failure: From<Refusal>>(
        &self,
        pool: Uuid,
        table: Table,
        prefix: &[u8],
        mut visit: impl FnMut(&[u8], &[u8]) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let scheduler = self.group.env.scheduler();
        for key in self.keys(pool, table, prefix)? {
            if let Some(value) = self.get(pool, table, &key)? {
                visit(&key, &value)?;
            }
            if scheduler.should_yield() {
                scheduler.yield_now().await;
            }
        }
        Ok(())
    }

    /// Makes all changes, visible to this session at once.
    pub fn submit(&self, pool: Uuid, batch: Batch) -> Result<(), Refusal> {
        self.check()?;
        if batch.bytes() > BATCH_BYTES_MAX {
            let text =
                format!("a change of {} bytes of metadata is too large to be agreed on", batch.bytes());
            return Err(Refusal::new(Status::TOO_LARGE, text));
        }
        let group = &self.group;
        let number = group.submitted.get() + 1;
        group.submitted.set(number);
        for (table, key, value) in &batch.changes {
            group.open.borrow_mut().insert(place_of_key(pool, *table, key), (number, value.clone()));
        }
        group.proposals.borrow_mut().push((pool, batch));
        group.wake.notify_one();
        Ok(())
    }

    /// Refuses what would make the metadata grow beyond what a replica can hold. One that gets everything anew has it twice for a while,
    /// and the log.
    pub fn check_room(&self, room: Room) -> Result<(), Refusal> {
        self.group.state.borrow().check_room(room, self.group.log.usual_bytes())
    }

    /// The space of this replica.
    pub fn usage(&self) -> Result<daos_vos::Usage, Refusal> {
        Ok(self.group.state.borrow().store().pool().usage()?)
    }

    /// Visits the attributes of all containers of a pool, as far as they are agreed on.
    pub async fn for_each_container_attribute(
        &self,
        pool: Uuid,
        mut visit: impl FnMut(Table, &[u8], &[u8]),
    ) -> Result<(), Refusal> {
        let state = self.group.state.borrow().clone();
        let visit = |key: &[u8], value: &[u8]| {
            if let Some((container, name)) = key.split_first_chunk() {
                visit(Table::Attributes(Uuid::from_bytes(*container)), name, value);
            }
            Ok(())
        };
        state.store().for_each(place_of(pool, Table::Attributes(Uuid::nil())).0, b"", visit).await
    }

    /// Removes every record of a pool.
    pub fn clear(&self, pool: Uuid) -> Result<(), Refusal> {
        let mut batch = Batch::default();
        for table in [Table::Main, Table::PoolAttributes] {
            self.keys(pool, table, b"")?.into_iter().for_each(|key| batch.remove(table, key));
        }
        let state = self.group.state.borrow().clone();
        // Their keys begin with the UUID of the container.
        for key in state.store().keys(place_of(pool, Table::Attributes(Uuid::nil())).0, b"")? {
            if let Some((container, name)) = key.split_first_chunk() {
                batch.remove(Table::Attributes(Uuid::from_bytes(*container)), name.to_vec());
            }
        }
        // In parts: nobody looks at what is left in between.
        for changes in batch.changes.chunks(CLEARED_AT_ONCE) {
            self.submit(pool, Batch { changes: changes.to_vec() })?;
        }
        Ok(())
    }

    /// Returns when everything that was submitted so far is agreed on, and this replica is known to have led after the call began.
    /// After an error it may have been agreed on or not.
    pub async fn settled(&self) -> Result<(), Refusal> {
        let group = &self.group;
        let submitted = group.submitted.get();
        // What nobody has heard of yet can only be agreed on while this replica leads.
        let asked = if group.proposals.borrow().is_empty() { group.asked.get() + 1 } else { 0 };
        group.asked.set(group.asked.get().max(asked));
        group.wake.notify_one();
        loop {
            self.check()?;
            let is_confirmed = group.confirmed.get() >= asked || group.env.planted(Bug::ForgottenLeader);
            if group.applied.get() >= submitted && is_confirmed {
                debug_assert!(
                    group.open.borrow().values().all(|(number, _)| *number > submitted),
                    "all that was submitted before is applied"
                );
                return Ok(());
            }
            group.changed.notified().await;
        }
    }

    /// Has the voter that is furthest take over, without the pause of an election. The session ends if it does.
    pub fn resign(&self) {
        self.resign_to(self.voters());
    }

    /// The same among these voters.
    pub fn resign_to(&self, heirs: Vec<u64>) {
        self.group.heirs.replace(if self.is_over() { Vec::new() } else { heirs });
        self.group.wake.notify_one();
    }

    /// The number of the leading replica.
    pub fn number(&self) -> u64 {
        self.group.replica
    }

    /// The members that answer and have nearly all entries, with the leader.
    pub fn current(&self) -> Vec<u64> {
        self.group.current.borrow().clone()
    }

    /// The other voters that this replica has not heard within `time`.
    pub fn silent_voters(&self, time: Duration) -> Vec<u64> {
        let (heard, now) = (self.group.heard.borrow(), self.group.env.clock().now());
        let mut voters = self.voters();
        voters.retain(|voter| {
            *voter != self.number() && heard.get(voter).is_none_or(|at| now.since(*at) > time)
        });
        voters
    }

    /// Whether a [change](Self::change) may still alter the members.
    pub fn is_changing(&self) -> bool {
        self.group.is_changing.get() || !self.group.changes.borrow().is_empty()
    }

    /// Who votes.
    pub fn voters(&self) -> Vec<u64> {
        self.group.voters.borrow().clone()
    }

    /// Who gets everything, and does not vote.
    pub fn learners(&self) -> Vec<u64> {
        self.group.learners.borrow().clone()
    }

    /// Begins to change the members of the group.
    pub fn change(&self, change: MemberChange) -> Result<(), Refusal> {
        self.check()?;
        self.group.changes.borrow_mut().push(change);
        self.group.wake.notify_one();
        Ok(())
    }
}
