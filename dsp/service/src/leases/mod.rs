//! DSP's service module: on every xstream, each vpool grants the leases of the folders, files and locks whose records lie in it.
//! Libraries get short [`promises`] in their place.
//!
//! # Invariants
//!
//! * Leases live in memory. A session is on media before it gets its first lease, and says so there before its first write lease.
//!   So the next opening of the vpool knows which mounts to wait for.
//! * A mount hears that its session has ended only when that is on media. Otherwise the next opening would wait for it in vain.

use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet},
    rc::Rc,
    time::Duration,
};

use daos_dsm::{access::Capabilities, alias::alias_of, rpc::object::Open};
use daos_dsm_base::{refusal::Refusal, replication::mirroring::Work};
use daos_dsm_target::{Access, Gate, GateHost, GateRecord, Gates, Handle};
use daos_dsp_format::{
    NAME_BYTES_MAX,
    lease::{Claim, Key, Mode, POLL, PUT_ASIDE_MAX, Reply, Request, Verb},
};
use daos_xstream::{
    Bug, Class, Clock, Defect, Env, Rng, Spawn, Time,
    rpc::{Responder, Status},
    sync::Notify,
    timeout,
};
use uuid::Uuid;

mod promises;
mod table;

use promises::{HOLD, Place, Promises, Verdict};
use table::{Action, Holder, Table};

/// Canary: polls take places for requests.
const COUNTED_POLL: Defect = Defect::Named("counted-poll");

/// A canary: an entry changes although it was promised.
pub const BROKEN_PROMISE: Defect = Defect::Named("broken-promise");
/// A canary: a mount gets a write lease of an entry that was promised.
pub const LEASED_PROMISE: Defect = Defect::Named("leased-promise");
/// A canary: a vpool that opens does not wait for the promises of its last opening.
pub const FORGOTTEN_PROMISES: Defect = Defect::Named("forgotten-promises");
/// A canary: readers get promises while a change waits.
pub const ENDLESS_PROMISES: Defect = Defect::Named("endless-promises");

/// A canary: a lease resumes although its document has changed.
pub const RESUMED_STALE_LEASE: Defect = Defect::Named("resumed-stale-lease");

/// How often the table is looked at while a lease or a session is waited for, and otherwise.
const TICK_BUSY: Duration = Duration::from_millis(20);
const TICK_IDLE: Duration = Duration::from_secs(1);

/// Has every vpool of this xstream grant leases. To be called before its services start.
pub fn offer<E: Env>(env: &E) {
    env.locals().insert(Rc::new(Gates::<E>(Leases::start)));
}

/// The leases of one opening of one vpool.
struct Leases<E: Env> {
    host: GateHost<E>,
    /// Names this opening.
    opening: u64,
    table: RefCell<Table>,
    promises: RefCell<Promises>,
    /// Sessions whose record on media allows write leases.
    writers: RefCell<BTreeSet<(Holder, u64)>>,
    /// Sessions with a poll that takes no place for requests. Each has one at most.
    polling: RefCell<BTreeSet<Holder>>,
    /// What the waiting polls of a session wait for: a recall of one of its leases.
    recalls: RefCell<BTreeMap<Holder, Rc<Notify>>>,
    /// A lease was recalled, or a session has begun.
    news: Notify,
    /// A lease, a session or a promise has ended, or a mount has reclaimed.
    opened: Rc<Notify>,
}

impl<E: Env> Leases<E> {
    fn start(host: GateHost<E>, records: Vec<GateRecord>) -> Rc<dyn Gate<E>> {
        let (env, mut table) = (host.env().clone(), Table::default());
        for GateRecord { container, handle, value } in
            records.into_iter().filter(|_| !env.planted(Bug::UnstoredSession))
        {
            // A record that makes no sense is waited for as that of a writer.
            table.restore(
                (container, handle),
                postcard::from_bytes(&value).unwrap_or((0, true)),
                env.clock().now(),
            );
        }
        let (opening, (writers, polling, recalls, news, opened)) = (env.rng().next_u64(), Default::default());
        let promises = RefCell::new(match host.is_new() || env.has_defect(FORGOTTEN_PROMISES) {
            true => Promises::default(),
            false => Promises::after_opening(env.clock().now()),
        });
        let leases = Rc::new(Self {
            host,
            opening,
            table: RefCell::new(table),
            promises,
            writers,
            polling,
            recalls,
            news,
            opened,
        });
        leases.spawn("end leases", |leases| async move { leases.tend().await });
        leases
    }

    /// Starts a task that ends with the vpool.
    fn spawn<F: Future<Output = ()> + 'static>(
        self: &Rc<Self>,
        name: &'static str,
        task: impl FnOnce(Rc<Self>) -> F,
    ) {
        let (leases, task) = (self.clone(), task(self.clone()));
        self.host.env().scheduler().spawn(Class::Service, name, async move {
            let work = async {
                task.await;
                Ok(())
            };
            let _ = leases.host.run(work).await;
        });
    }

    fn now(&self) -> Time {
        self.host.env().clock().now()
    }

    /// Whether the promises let a change pass. If not, those who wait are woken when the promises have run out.
    fn passes_promises(&self, access: &Access<'_>) -> bool {
        let (env, mut promises) = (self.host.env(), self.promises.borrow_mut());
        if promises.is_idle() || access.dkey.len() > NAME_BYTES_MAX || env.has_defect(BROKEN_PROMISE) {
            return true;
        }
        let (now, clock, opened) = (self.now(), env.clone(), self.opened.clone());
        let verdict = promises.judge(place_of(access), now);
        if verdict == Verdict::FirstHeld {
            env.scheduler().spawn(Class::Foreground, "wait for promises", async move {
                clock.clock().sleep_until(now + HOLD).await;
                opened.notify_all();
            });
        }
        if env.has_defect(ENDLESS_PROMISES) {
            promises.forget_rests();
        }
        verdict == Verdict::Free
    }

    fn is_promised(&self, container: Uuid, key: &Key) -> bool {
        let mut promises = self.promises.borrow_mut();
        !promises.is_idle()
            && promises.covers(&(container, key.clone()), self.now())
            && !self.host.env().has_defect(LEASED_PROMISE)
    }

    async fn tend(self: &Rc<Self>) {
        let (clock, mut has_served) = (self.host.env().clock(), false);
        loop {
            while self.table.borrow().is_empty() {
                self.news.notified().await;
            }
            let serves = self.host.is_in_service();
            if !std::mem::replace(&mut has_served, serves) || !serves {
                self.table.borrow_mut().restart_clocks(self.now());
            }
            let (actions, is_busy) = self.table.borrow_mut().tick(self.now());
            self.opened.notify_all();
            for action in actions {
                self.spawn("end a lease session", |leases| async move { leases.carry_out(action).await });
            }
            if serves && !is_busy {
                let _ = timeout(clock, clock.now() + TICK_IDLE, self.news.notified()).await;
            }
            clock.sleep_until(clock.now() + TICK_BUSY).await;
        }
    }

    async fn carry_out(&self, action: Action) {
        match action {
            // A record that stays makes the next opening wait for a moment, and is removed then.
            Action::Store(holder) => drop(self.store(holder).await),
            Action::Ask { holder, evict } => {
                let is_closed = match evict && self.host.env().planted(Bug::UnrevokedLease) {
                    true => Ok(true),
                    false => self.host.is_closed(holder, evict).await,
                };
                if let Err(refusal) = &is_closed {
                    tracing::debug!(handle = %alias_of(holder.1), error = refusal.message, "a silent mount keeps its leases for now");
                }
                self.table.borrow_mut().note_closed(holder, is_closed.unwrap_or(false), self.now());
            }
        }
    }

    /// Brings the record of a handle up to date.
    async fn store(&self, holder: Holder) -> Result<(), Refusal> {
        let record = || self.table.borrow().record(holder);
        let current = record().map(|(number, _)| number);
        self.writers.borrow_mut().retain(|(other, number)| *other != holder || Some(*number) == current);
        self.host
            .store(holder, || record().map(|record| postcard::to_vec(&record).expect("plain data")))
            .await
    }

    async fn answer(
        &self,
        holder: Holder,
        may_write: bool,
        Request { session, verb }: Request,
    ) -> Result<Reply, Refusal> {
        let done = Reply::Done { opening: self.opening };
        let refusal = self.table.borrow().refusal(holder, session, self.opening);
        match (verb, refusal) {
            (Verb::Open, _) => {
                if !self.table.borrow_mut().open(holder, session, self.now()) {
                    return Ok(Reply::Denied);
                }
                self.news.notify_all();
                self.store(holder).await?;
            }
            (Verb::Close, refusal) => {
                if refusal != Some(Reply::Unknown) {
                    self.table.borrow_mut().end(holder);
                    self.opened.notify_all();
                }
                self.store(holder).await?;
            }
            (_, Some(Reply::Unknown)) => return Ok(Reply::Unknown),
            (Verb::Release(id), _) => self.release(holder, id),
            (Verb::PutAside(ids), _) if ids.len() > PUT_ASIDE_MAX => return Err(Status::TOO_LONG.into()),
            (Verb::PutAside(ids), _) => {
                let mut versions = Vec::with_capacity(ids.len());
                for id in ids {
                    versions.push(self.version_under(holder, id).await);
                    self.release(holder, id);
                }
                return Ok(Reply::Versions(versions));
            }
            (Verb::Reclaim { opening, claims, is_last }, _) if opening == self.opening => {
                claims.iter().try_for_each(|claim| check(claim, may_write))?;
                self.table.borrow_mut().reclaim(holder, claims, is_last, self.now());
                self.opened.notify_all();
            }
            (_, Some(refusal)) => return Ok(refusal),
            (Verb::Acquire(claim), None) => {
                check(&claim, may_write)?;
                return self.acquire(holder, session, claim).await;
            }
            (Verb::Resume { claim, version }, None) => {
                check(&claim, may_write)?;
                let id = claim.id;
                let granted = self.acquire(holder, session, claim).await?;
                let is_same = granted == done
                    && (self.version_under(holder, id).await == Some(version)
                        || self.host.env().has_defect(RESUMED_STALE_LEASE));
                return Ok(if is_same { Reply::Resumed { opening: self.opening } } else { granted });
            }
            (Verb::Poll { opening, seen, waits }, None) if opening == self.opening => {
                return self.poll(holder, session, seen, waits).await;
            }
            // It has come late, from before the mount reclaimed.
            (Verb::Poll { .. } | Verb::Reclaim { .. }, None) => return Ok(Reply::Denied),
        }
        Ok(done)
    }

    fn release(&self, holder: Holder, id: u64) {
        if self.table.borrow_mut().release(holder, id) {
            self.opened.notify_all();
        }
    }

    /// The version of a document, read while a lease of it has lasted.
    async fn version_under(&self, holder: Holder, id: u64) -> Option<u64> {
        let object = daos_types::ObjectId::from_bytes(&self.table.borrow().key_of(holder, id)?.object)?;
        let version = self.host.version(holder.0, object).await?;
        self.table.borrow().key_of(holder, id).map(|_| version.0)
    }

    /// Wakes the polls of the sessions that have new recalls.
    fn tell_recalls(&self) {
        for holder in self.table.borrow_mut().take_told() {
            self.recalls.borrow().get(&holder).inspect(|recalls| recalls.notify_all());
        }
        self.news.notify_all();
    }

    async fn acquire(&self, holder: Holder, session: u64, claim: Claim) -> Result<Reply, Refusal> {
        // A mount that is denied a lease does not ask again for much longer.
        let inherited = self.promises.borrow().inherited_until();
        if let Some(until) = inherited.filter(|until| claim.mode == Mode::Write && self.now() < *until) {
            self.host.env().clock().sleep_until(until).await;
            if let Some(refusal) = self.table.borrow().refusal(holder, session, self.opening) {
                return Ok(refusal);
            }
        }
        if claim.mode == Mode::Write && !self.writers.borrow().contains(&(holder, session)) {
            self.table.borrow_mut().allow_writes(holder);
            self.store(holder).await?;
            if let Some(refusal) = self.table.borrow().refusal(holder, session, self.opening) {
                return Ok(refusal);
            }
            self.writers.borrow_mut().insert((holder, session));
        }
        assert!(
            self.table.borrow().refusal(holder, session, self.opening).is_none(),
            "a lease for a session that has ended, or has yet to reclaim"
        );
        let object = daos_types::ObjectId::from_bytes(&claim.key.object).ok_or(Status::INVALID)?;
        // A transaction that holds a key has passed the gate already.
        let is_free = !self.host.is_held(holder.0, object, claim.key.dkey.as_deref())
            && (claim.mode != Mode::Write || !self.is_promised(holder.0, &claim.key));
        Ok(match is_free && self.table.borrow_mut().grant(holder, claim, self.now()) {
            true => Reply::Done { opening: self.opening },
            false => Reply::Denied,
        })
    }

    /// Whether a request is the one poll that its session may have apart from its user's requests.
    fn begin_poll(&self, holder: Holder, request: &Request) -> bool {
        matches!(request.verb, Verb::Poll { .. })
            && self.table.borrow().refusal(holder, request.session, self.opening).is_none()
            && !self.host.env().has_defect(COUNTED_POLL)
            && self.polling.borrow_mut().insert(holder)
    }

    async fn poll(&self, holder: Holder, session: u64, seen: u64, waits: bool) -> Result<Reply, Refusal> {
        self.table.borrow_mut().hear(holder, seen, self.now());
        let recalls = self.recalls.borrow_mut().entry(holder).or_default().clone();
        let until_recalled = async {
            while waits && !self.table.borrow().has_recalls(holder) {
                recalls.notified().await;
            }
        };
        let _ = timeout(self.host.env().clock(), self.now() + POLL, until_recalled).await;
        // A repeated poll may wait beside this one.
        if Rc::strong_count(&recalls) == 2 {
            self.recalls.borrow_mut().remove(&holder);
        }
        let table = self.table.borrow();
        Ok(table.refusal(holder, session, self.opening).unwrap_or_else(|| table.recalls(holder)))
    }
}

/// What an access is about. Without a dkey that is the whole document.
fn place_of(access: &Access<'_>) -> Place {
    let dkey = (!access.dkey.is_empty()).then(|| access.dkey.to_vec());
    (access.container, Key { object: access.object.to_bytes(), dkey })
}

fn check(claim: &Claim, may_write: bool) -> Result<(), Refusal> {
    if claim.key.dkey.as_ref().is_some_and(|dkey| dkey.is_empty() || dkey.len() > NAME_BYTES_MAX) {
        return Err(Refusal::new(Status::INVALID, "a lease of a key that is no name"));
    }
    match claim.mode == Mode::Read || may_write {
        true => Ok(()),
        false => Err(Refusal::new(Status::NOT_PERMITTED, "the handle was opened for reading only")),
    }
}

impl<E: Env> Gate<E> for Leases<E> {
    fn admits(&self, access: &Access<'_>) -> bool {
        // Both are asked, so that promises run out while leases are recalled.
        let passes_promises = !access.changes || self.passes_promises(access);
        let mut table = self.table.borrow_mut();
        if table.is_empty() || table.admits(access, self.host.env().planted(Bug::UnrecalledLease), self.now())
        {
            return passes_promises;
        }
        drop(table);
        self.tell_recalls();
        false
    }

    fn promise(&self, access: &Access<'_>, open: Open) -> bool {
        // A primary that has lost its engine's lease may have a successor already.
        if !(1..=NAME_BYTES_MAX).contains(&access.dkey.len()) || !self.host.is_in_service() {
            return false;
        }
        let (place, mut table) = (place_of(access), self.table.borrow_mut());
        (table.is_empty() || !table.has_writer(place.0, &place.1))
            && self.promises.borrow_mut().give(place, access.handle, open, self.now())
    }

    fn end_promise(&self, handle: Uuid, number: u64) {
        if self.promises.borrow_mut().end((handle, number)) {
            self.opened.notify_all();
        }
    }

    fn end_promises_of(&self, handle: Uuid, user: u64) {
        if self.promises.borrow_mut().end_of_user(handle, user) {
            self.opened.notify_all();
        }
    }

    fn opened(&self) -> &Notify {
        &self.opened
    }

    fn call(self: Rc<Self>, handle: &Handle<E>, body: &[u8], mut responder: Responder<E>) {
        let Ok(request) = postcard::from_bytes::<Request>(body) else {
            return responder.fail(Status::INVALID, "no request about leases");
        };
        let (holder, may_write) =
            ((handle.container_uuid(), handle.uuid), handle.capabilities.permits(Capabilities::WRITE));
        let is_poll = self.begin_poll(holder, &request);
        if is_poll {
            responder.count_as_poll();
        }
        self.host.env().clone().scheduler().spawn(Class::Foreground, "leases", async move {
            let answer = async {
                match self.host.is_in_service() {
                    true => self.answer(holder, may_write, request).await,
                    false => Err(Refusal::new(Status::TRY_AGAIN, "the vpool does not serve at the moment")),
                }
            };
            let answer = self.host.run(answer).await;
            if is_poll {
                self.polling.borrow_mut().remove(&holder);
            }
            match answer {
                Ok(reply) => responder.reply(&[&postcard::to_vec(&reply).expect("plain data")]),
                Err(refusal) => responder.fail(refusal.status, &refusal.message),
            }
        });
    }

    fn drain(self: Rc<Self>, container: Uuid) -> Work<()> {
        Box::pin(async move {
            let recalled = loop {
                let recalled = self.table.borrow_mut().recall_writers(container, self.now());
                self.tell_recalls();
                match recalled {
                    Some(recalled) => break recalled,
                    None => self.opened.notified().await,
                }
            };
            for (holder, id) in recalled {
                while self.table.borrow().key_of(holder, id).is_some() {
                    self.opened.notified().await;
                }
            }
        })
    }
}
