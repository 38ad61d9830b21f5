//! The primary of a vpool, towards one secondary.

use std::{
    cell::{Cell, OnceCell, RefCell},
    collections::{BTreeMap, VecDeque},
    ops::Range,
    rc::Rc,
};

use daos_dsm::rpc::{control, hosting::VpoolName, marks::Mark};
use daos_dsm_service::{Host, Target};
use daos_xstream::{
    Bug, Change, Choose, Class, Copier, Doing, Either, Env, IoBuffer, MediaError, Mending, Spawn, race,
    rpc::{Endpoint, RpcError},
    sync::{Semaphore, oneshot},
};
use uuid::Uuid;

use super::{
    line::{Line, Part},
    salvage::Salvage,
    session::{Destination, Session, State},
};
use crate::{
    records::{
        absences::{Absences, Departure},
        doubts::Doubts,
        stamp::Stamp,
    },
    resync::{levelling::Lag, pace::Pace},
    wire::{Step, greeting::Greeting, hash_of, procedure},
};

/// Brings what one vpool has, and what changes there, to the holder of a copy, if there is one. A cheap handle.
pub struct Sender<E: Env>(Rc<Inner<E>>);

pub struct Inner<E: Env> {
    pub endpoint: Endpoint<E>,
    pub vpool: VpoolName,
    pub line: Line,
    pub pace: Pace,
    pub absences: OnceCell<Rc<Absences<E>>>,
    /// Of the holder that is about to be resumed.
    greeting: Cell<Greeting>,
    pub session: RefCell<Option<Rc<Session<E>>>>,
    /// Replicas that lack writes, and are asked for what is damaged here.
    pub consulted: RefCell<Vec<Rc<Session<E>>>>,
    /// By the number of their removal.
    pub salvages: RefCell<BTreeMap<u64, Rc<Salvage<E>>>>,
    /// Rises whenever another copy is wanted, or none.
    wish: Cell<u64>,
    /// Bytes that were copied, and those of all files.
    pub copied: Cell<(u64, u64)>,
    pub bytes_in_doubt: Cell<u64>,
    /// Nothing is written: nobody may hear that it was.
    pub rests: Cell<bool>,
    /// Names this start of the engine.
    pub life: Cell<Uuid>,
    /// What the storage was before.
    before: RefCell<Option<Stamp>>,
    /// Where the copy may differ, or another storage that was equal when this life began.
    pub doubts: RefCell<Doubts>,
    /// Where the copy may differ since it was resumed.
    pub lag: RefCell<Option<Rc<Lag>>>,
    /// The session by which the copy had everything.
    pub whole_in: Cell<Option<u64>>,
    /// What that copy had for certain when its session ended.
    pub in_sync_until: Cell<Option<Mark>>,
    /// Something is not in doubt any more for that copy, and may be for another one.
    pub has_settled: Cell<bool>,
    /// Something was changed in one place only. That stays in doubt.
    pub has_failed: Cell<bool>,
    /// What this storage has refused, because it was full. The copy may have it.
    pub refused: RefCell<VecDeque<Part>>,
    /// One settles at a time.
    pub settling: Rc<Semaphore>,
}

/// Why there is no copy.
#[derive(Debug, thiserror::Error)]
pub enum CopyError {
    /// The holder cannot be reached, or does not want to.
    #[error("the holder of the copy: {0}")]
    Holder(#[from] RpcError),
    /// What is to be copied cannot be read.
    #[error(transparent)]
    Media(#[from] MediaError),
    /// The holder has ended, or its media have failed, before the copy was whole.
    #[error("the holder of the copy has given it up")]
    Lost,
}

impl<E: Env> Clone for Sender<E> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<E: Env> Sender<E> {
    /// Stands between the store of a vpool and its media from now on. To be called before that is opened. Nothing is copied yet.
    pub fn new(endpoint: &Endpoint<E>, vpool: VpoolName) -> Self {
        let inner = Rc::new(Inner {
            endpoint: endpoint.clone(),
            vpool,
            line: Line::default(),
            pace: Pace::default(),
            absences: OnceCell::new(),
            greeting: Cell::default(),
            session: RefCell::default(),
            consulted: RefCell::default(),
            salvages: RefCell::default(),
            wish: Cell::new(0),
            copied: Cell::default(),
            bytes_in_doubt: Cell::new(0),
            rests: Cell::new(false),
            life: Cell::default(),
            before: RefCell::default(),
            doubts: RefCell::default(),
            lag: RefCell::default(),
            whole_in: Cell::default(),
            in_sync_until: Cell::default(),
            has_settled: Cell::new(false),
            has_failed: Cell::new(false),
            refused: RefCell::default(),
            settling: Semaphore::new(1),
        });
        inner.line.start();
        let settling = inner.clone();
        let settle = async move { settling.keep_settling().await };
        endpoint.env().scheduler().spawn(Class::Background, "settle copies", settle);
        Self(inner)
    }

    /// From now on also asks these replicas for what is damaged here. They get no session, and are not changed.
    pub fn consult(&self, replicas: impl Iterator<Item = Destination>) {
        let unbegun = |holder| Rc::new(Session::new(&self.0.endpoint, self.0.vpool, holder, 0));
        self.0.consulted.replace(replicas.map(unbegun).collect());
    }

    /// See [`Mirror::salvage`](daos_dsm_service::Mirror::salvage).
    pub fn salvage(&self, removal: u64, replica: Destination) -> bool {
        self.0.salvage(removal, replica)
    }

    /// This life of the engine begins to change the storage, which has had this stamp.
    pub fn begin(&self, life: Uuid, before: Option<Stamp>) {
        self.0.life.set(life);
        self.0.before.replace(before);
        // What is known was written to make this storage equal.
        self.0.doubts.take();
    }

    /// Keeps this list up to date from now on, and goes by it. To be called before its first change.
    pub fn track(&self, absences: &Rc<Absences<E>>) {
        self.0.absences.get_or_init(|| absences.clone());
    }

    /// Tells the store that a write or flush of its block tier has failed here, which it may not have made itself.
    pub fn note_block_failure(&self) {
        self.0
            .target()
            .and_then(|target| target.vpool(self.0.vpool.pool).ok())
            .inspect(|store| store.note_block_failure());
    }

    /// Bytes that its newest resync had to compare when it began.
    pub fn bytes_in_doubt(&self) -> u64 {
        self.0.bytes_in_doubt.get()
    }

    /// See [`Pace::set_rate`].
    pub fn set_rate(&self, rate: Option<u64>) {
        self.0.pace.set_rate(rate);
    }

    /// Copies what there is to the xstream at one of these addresses, while it changes. On return the copy is whole: it has all that is
    /// acknowledged from now on. Each session has a higher number than the one before. What is there `is_behind` if it had everything until this life
    /// of the engine began.
    pub fn copy_to(
        &self,
        holder: Destination,
        number: u64,
        is_behind: bool,
    ) -> impl Future<Output = Result<(), CopyError>> + use<E> {
        // At once: a task that starts late must not end a newer session.
        self.strike_off();
        let (sender, wish) = (self.clone(), self.0.wish.get());
        async move { sender.copy_as_wished(wish, holder, number, is_behind).await }
    }

    async fn copy_as_wished(
        &self,
        wish: u64,
        holder: Destination,
        number: u64,
        is_behind: bool,
    ) -> Result<(), CopyError> {
        let session = Rc::new(Session::new(&self.0.endpoint, self.0.vpool, holder, number));
        let there = session.begin().await?;
        let source = self.0.source_for(&session, &there, is_behind).await;
        if self.0.wish.get() != wish {
            // Another copy is wanted by now.
            return Err(CopyError::Lost);
        }
        let (plan, change) = (self.0.plan(source, &there, is_behind), self.0.line.next_number());
        self.0.has_failed.set(false);
        self.0.refused.take();
        *self.0.session.borrow_mut() = Some(session.clone());
        // The end comes first: after it the line belongs to the next session.
        let filled = race(session.until(|state| state != State::Copying), self.0.fill(&session, &plan));
        match filled.await {
            Either::First(()) => return Err(CopyError::Lost),
            Either::Second(filled) => filled?,
        }
        if session.state() != State::Copying {
            return Err(CopyError::Lost);
        }
        self.0.whole_in.set(Some(number));
        self.0.has_settled.set(true);
        self.0.doubts.borrow_mut().settle(change);
        self.0.absences.get().inspect(|absences| absences.arrive(number, &Doubts::default()));
        // Before it may take over. If this fails, the next round of settling tries again.
        let _ = race(session.until(|state| state != State::Copying), self.0.tell_absences(&session)).await;
        if session.state() == State::Copying { Ok(()) } else { Err(CopyError::Lost) }
    }

    /// Where the storage at a holder may differ from this one, which has not changed in this life. `None`: that is not known. Nothing changes there.
    pub async fn differences(
        &self,
        holder: Destination,
        number: u64,
        may_have_gone_back: bool,
    ) -> Option<Doubts> {
        let session = Session::new(&self.0.endpoint, self.0.vpool, holder, number);
        let there = session.resume(self.0.life.get()).await.ok()?;
        let doubts = self.0.doubts_about(there.stamp().as_ref(), true).anew();
        self.0.greeting.set(there);
        // They have to travel in one message.
        let fit = doubts.count().is_some()
            && doubts.fit_as_pieces()
            && control::encode(&doubts).len() + 256 <= self.0.endpoint.body_bytes_max();
        let fit = fit && (!may_have_gone_back || self.0.can_resume(&session, &doubts).await);
        (fit && self.0.doubts.borrow().is_none()).then_some(doubts)
    }

    /// Brings all changes to a copy that has these [differences](Self::differences). It is whole at once.
    pub fn resume(&self, holder: Destination, number: u64, doubts: Doubts) {
        let session = Rc::new(Session::new(&self.0.endpoint, self.0.vpool, holder, number));
        let there = self.0.greeting.take();
        session.is_current.set(there.is_current);
        if let Some(absences) = self.0.absences.get() {
            absences.forget(|id| there.past().is_some_and(|(past, _)| past == id));
            absences.arrive(number, &doubts);
        }
        self.0.session.replace(Some(session.clone()));
        self.0.line.end();
        self.0.whole_in.set(Some(number));
        self.0.has_settled.set(true);
        self.0.doubts.replace(doubts.clone());
        let (lag, told) = (!doubts.is_none()).then(|| Lag::new(doubts.clone())).unzip();
        self.0.lag.replace(lag);
        let inner = self.0.clone();
        let whole = Step::Whole { life: self.0.life.get(), doubts };
        self.0.endpoint.env().scheduler().spawn(Class::Foreground, "stamp a copy", async move {
            let _ = session.copy(String::new(), whole, None).await;
            drop(told);
            // Its new stamp has made its own list void.
            let _ = inner.tell_absences(&session).await;
        });
    }

    /// Has both storages flush what they have, and forget that it was in doubt. If that fails it stays in doubt.
    pub async fn settle(&self) {
        let _ = self.0.settle().await;
    }

    /// Bytes that were copied since [`copy_to`](Self::copy_to) has begun, and those of all files.
    pub fn copied(&self) -> (u64, u64) {
        self.0.copied.get()
    }

    /// Stops making the copy, or goes on with that. What the copy has by now stays up to date.
    pub fn stop(&self, is_stopped: bool) {
        self.0.pace.stop(is_stopped);
    }

    /// Whether its copy has all that is acknowledged.
    pub fn is_whole(&self) -> bool {
        self.0.session.borrow().as_ref().is_some_and(|session| self.0.whole_in.get() == Some(session.number))
    }

    /// How many replicas it can ask, whole or not.
    pub fn replica_count(&self) -> usize {
        usize::from(self.0.session.borrow().is_some()) + self.0.consulted.borrow().len()
    }

    /// Whether the holder does not take changes any more.
    pub fn is_lost(&self) -> bool {
        self.0.session.borrow().as_ref().is_some_and(|session| session.state() == State::Lost)
    }

    /// Completes when the holder does not take changes any more. Then they wait for [`strike_off`](Self::strike_off).
    /// False: the session has ended in another way.
    pub async fn lost(&self) -> bool {
        let Some(session) = self.0.session.borrow().clone() else { return false };
        session.until(|state| state != State::Copying).await;
        session.state() == State::Lost
    }

    /// The copy does not matter any more: nobody waits for it. To be called when the system has agreed on that, and never before.
    pub fn strike_off(&self) {
        self.0.leave(State::StruckOff);
    }

    /// The term is over. What is written fails from now on: the copy may serve already, without that.
    pub fn fence(&self) {
        self.0.rests.set(true);
        self.0.salvages.take().values().for_each(|salvage| salvage.session.set(State::GivenUp));
        self.0.leave(State::GivenUp);
    }
}

impl<E: Env> Copier for Sender<E> {
    fn is_copied(&self, path: &str) -> bool {
        path.strip_prefix(&self.0.vpool.folder()).is_some_and(|rest| rest.starts_with('/'))
    }

    fn carry_out(&self, path: &str, change: Change, own: Box<dyn FnOnce() -> Doing>) -> Doing {
        let (inner, path, (done, outcome)) = (self.0.clone(), path.to_owned(), oneshot());
        self.0.endpoint.env().scheduler().spawn(Class::Foreground, "copy", async move {
            done.send(inner.carry_out(&path, change, own).await)
        });
        Box::pin(async move {
            outcome.await.unwrap_or_else(|_| Err(MediaError::Failed("the engine is ending".to_owned())))
        })
    }

    fn mend(
        &self,
        path: &str,
        offset: u64,
        damaged: IoBuffer,
        choose: Choose,
        own: Rc<dyn Fn(IoBuffer) -> Doing>,
    ) -> Mending {
        let (inner, path) = (self.0.clone(), path.to_owned());
        Box::pin(async move {
            let bytes = offset..offset + damaged.len() as u64;
            let mut mended = damaged;
            if inner.session.borrow().is_none() && inner.consulted_for(&path).is_empty() {
                return (mended, false);
            }
            // Nobody changes it meanwhile, here or there.
            let _closed = inner.line.close(Part { path: path.clone(), bytes }).await;
            let is_right = inner.ask_replicas((&path, offset), mended.as_mut_slice(), &choose).await;
            if is_right && !inner.rests.get() {
                let written = own(IoBuffer::copy_of(mended.as_slice())).await;
                if written.is_err() {
                    Sender(inner.clone()).note_block_failure();
                }
                tracing::warn!(
                    path,
                    offset,
                    ?written,
                    "what was damaged here was taken from the copy; check the device"
                );
            }
            (mended, is_right)
        })
    }

    fn is_in_sync(&self, path: &str) -> bool {
        self.0.consulted_for(path).is_empty() && (self.0.session.borrow().is_none() || self.is_whole())
    }

    fn awaits_resync(&self, path: &str, bytes: u64) -> Vec<Range<u64>> {
        self.0.lag.borrow().as_ref().map(|lag| lag.awaits_resync(path, bytes)).unwrap_or_default()
    }

    fn compare(&self, path: &str, offset: u64, bytes: IoBuffer, right: Range<usize>) -> Mending {
        let (inner, path, length) = (self.0.clone(), path.to_owned(), bytes.len() as u64);
        Box::pin(async move {
            let Some(session) = inner.session.borrow().clone() else { return (bytes, false) };
            // Nobody changes it meanwhile, here or there.
            let _closed = inner.line.close(Part { path: path.clone(), bytes: offset..offset + length }).await;
            // A file that is being copied differs anyway. But what was mended here may have come there damaged.
            let is_wanted = if right.is_empty() { Line::has_passed } else { Line::has_reached };
            if !is_wanted(&inner.line, &path) || inner.endpoint.env().planted(Bug::ForgottenDecay) {
                return (bytes, false);
            }
            let dirty = inner.lag.borrow().as_ref().map(|lag| lag.awaits_resync(&path, offset + length));
            let may_lag =
                !inner.line.has_passed(&path) || dirty.iter().flatten().any(|region| region.end > offset);
            let hash = hash_of(inner.endpoint.env(), bytes.as_slice()).await;
            let is_same = session
                .copy(path.clone(), Step::Compare { offset, length, hash, may_be_gone: false }, None)
                .await;
            // Of a copy that does not matter any more nothing is known.
            let differs = matches!(is_same, Ok(false)) && session.state() == State::Copying;
            if differs && !right.is_empty() {
                let mut mended = IoBuffer::copy_of(bytes.as_slice());
                // The other bytes of these blocks may have decayed here. The copy keeps its own.
                if right.len() < bytes.len()
                    && !inner.endpoint.env().planted(Bug::SpreadDecay)
                    && let Ok(copy) =
                        session.read_beside_damage(procedure::READ, (&path, offset), bytes.as_slice()).await
                {
                    // If all is equal, the copy has a block that it cannot read.
                    if copy.as_slice()[right.clone()] == bytes.as_slice()[right.clone()]
                        && copy.as_slice() != bytes.as_slice()
                    {
                        return (bytes, false);
                    }
                    mended = copy;
                    mended.as_mut_slice()[right.clone()].copy_from_slice(&bytes.as_slice()[right]);
                }
                if !may_lag {
                    tracing::warn!(path, offset, holder = ?session.place(), "what has decayed in a copy is written anew; check the device there");
                }
                let step = Step::Write { offset, length, durable: true, is_change: false };
                let _ = session.copy(path, step, Some(mended)).await;
            }
            (bytes, differs)
        })
    }
}

impl<E: Env> Inner<E> {
    /// The target that has the store open.
    pub fn target(&self) -> Option<Rc<Target<E>>> {
        self.endpoint.env().locals().get::<Host<E>>()?.hosted(self.vpool)
    }

    /// Where a storage with this stamp may differ from this one, but for what has changed here in this life.
    pub fn doubts_about(&self, there: Option<&Stamp>, is_behind: bool) -> Doubts {
        let Some(there) = there else { return Doubts::everything() };
        if there.life == self.life.get() {
            let session = there.copied.as_ref().map(|copied| copied.session);
            let is_known = session.is_some() && session == self.whole_in.get();
            return if is_known { Doubts::default() } else { Doubts::everything() };
        }
        match &*self.before.borrow() {
            // Both have been equal to what served in that life, or one has served itself.
            Some(before)
                if is_behind
                    && before.life == there.life
                    && (before.copied.is_some() || there.copied.is_some())
                    && !self.has_settled.get() =>
            {
                before.doubts().and(there.doubts())
            }
            _ => Doubts::everything(),
        }
    }

    fn leave(&self, why: State) {
        self.wish.set(self.wish.get() + 1);
        self.line.start();
        self.lag.take();
        if let Some(session) = self.session.take() {
            if self.whole_in.get() == Some(session.number) {
                self.in_sync_until.set(self.marks().map(|[_, now]| now));
                if let Some(absences) = self.absences.get().filter(|_| why == State::StruckOff) {
                    let (had, dirty) = (self.in_sync_until.get(), self.doubts.borrow().clone());
                    absences.depart(session.number, Departure::Dropped, had, dirty);
                }
            }
            session.set(why);
        }
    }
}
