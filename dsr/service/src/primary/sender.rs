//! The primary of a vpool towards one secondary: what the mirror and the media ask of it.
//!
//! | Part | Holds | Its I/O |
//! |---|---|---|
//! | [`Link`] | the state, and the session | [`write`](super::write) |
//! | [`DirtyRegions`] | where the secondary may differ | [`clearing`](super::clearing) |
//! | [`Resync`] | cursor, range locks, pace and progress | [`transfer`](crate::resync::transfer), [`reconcile`](crate::resync::reconcile) |
//! | [`RepairSources`] | other replicas that may have a block that is corrupt here | [`repair`](super::repair), [`salvage`](super::salvage) |

use std::{ops::Range, rc::Rc};

use daos_dsm::rpc::{control, hosting::VpoolName};
use daos_dsm_target::{Host, Target};
use daos_xstream::{
    Change, Choose, Class, Copier, Doing, Either, Env, IoBuffer, MediaError, Mending, Spawn, race,
    rpc::{Endpoint, RpcError},
    sync::oneshot,
};
use uuid::Uuid;

use super::{
    dirty::DirtyRegions,
    link::{
        Link,
        states::{Event, LinkState},
    },
    repair::RepairSources,
    session::{Destination, Session, SessionState},
};
use crate::{
    records::{absences::Absences, doubts::Doubts, stamp::Stamp},
    resync::{Resync, reconcile::Reconciliation},
    wire::{Step, greeting::Greeting},
};

/// Sends the files of one vpool, and their changes, to a secondary, if there is one. A cheap handle.
pub struct Sender<E: Env>(Rc<Inner<E>>);

/// The parts of a sender. Its tasks share them.
pub struct Inner<E: Env> {
    pub endpoint: Endpoint<E>,
    pub vpool: VpoolName,
    pub link: Link<E>,
    pub dirty: DirtyRegions<E>,
    pub resync: Resync,
    pub repair: RepairSources<E>,
}

/// A secondary that can stay in sync in a new term.
pub struct Resumable {
    greeting: Greeting,
    /// Where it may differ from the primary.
    regions: Doubts,
}

/// Why a resync has failed.
#[derive(Debug, thiserror::Error)]
pub enum ResyncError {
    /// The secondary cannot be reached, or refuses the session.
    #[error("the holder of the copy: {0}")]
    Secondary(#[from] RpcError),
    /// The primary's files cannot be read.
    #[error(transparent)]
    Media(#[from] MediaError),
    /// The session has given up or ended before the secondary was in sync.
    #[error("the holder of the copy has given it up")]
    Lost,
}

impl<E: Env> Clone for Sender<E> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<E: Env> Sender<E> {
    /// A sender without a secondary. It has to stand between the store of a vpool and its media before that store is opened.
    pub fn new(endpoint: &Endpoint<E>, vpool: VpoolName) -> Self {
        let inner = Rc::new(Inner {
            endpoint: endpoint.clone(),
            vpool,
            link: Link::default(),
            dirty: DirtyRegions::default(),
            resync: Resync::default(),
            repair: RepairSources::default(),
        });
        let clearing = inner.clone();
        let clear = async move { clearing.keep_clearing().await };
        endpoint.env().scheduler().spawn(Class::Background, "settle copies", clear);
        Self(inner)
    }

    /// The term with this ID begins to change the replica, which has had this stamp.
    pub fn begin(&self, term_id: Uuid, previous_stamp: Option<Stamp>) {
        self.0.dirty.begin_term(term_id, previous_stamp);
    }

    /// Keeps this list up to date from now on, and goes by it. To be called before the first change.
    pub fn track(&self, absences: &Rc<Absences<E>>) {
        self.0.dirty.track(absences);
    }

    /// The state of its link.
    pub fn state(&self) -> LinkState {
        self.0.link.state()
    }

    /// Drops the present secondary, and makes this one equal while the files change. On success it is in sync. Each session has a higher
    /// number than the one before. The secondary `is_behind` if it had everything until this term began.
    pub fn resync(
        &self,
        secondary: Destination,
        number: u64,
        is_behind: bool,
    ) -> impl Future<Output = Result<(), ResyncError>> + use<E> {
        // At once: a task that starts late must not end a newer session.
        self.0.handle(Event::Drop);
        self.0.handle(Event::Connect);
        let (inner, generation) = (self.0.clone(), self.0.link.generation());
        async move { inner.run_resync(generation, secondary, number, is_behind).await }
    }

    /// Asks a secondary of the last term where it may differ from the primary, which has not changed in this term. Nothing changes there.
    /// `None`: that is not known, so it needs a resync.
    pub async fn differences(
        &self,
        secondary: Destination,
        number: u64,
        may_have_gone_back: bool,
    ) -> Option<Resumable> {
        let (inner, session) = (&self.0, self.0.new_session(secondary, number));
        let greeting = session.resume(inner.dirty.term_id()).await.ok()?;
        let regions = inner.regions_of(greeting.stamp().as_ref(), true).anew();
        // They have to travel in one message.
        let fit = regions.count().is_some()
            && regions.fit_as_pieces()
            && control::encode(&regions).len() + 256 <= inner.endpoint.body_bytes_max();
        let fit = fit && (!may_have_gone_back || inner.can_resume(&session, &regions).await);
        (fit && inner.dirty.regions().is_none()).then_some(Resumable { greeting, regions })
    }

    /// Goes on with a secondary that has these [differences](Self::differences). It counts as in sync at once. The link has to be idle.
    pub fn resume(&self, secondary: Destination, number: u64, resumable: Resumable) {
        let (inner, Resumable { greeting, regions }) = (self.0.clone(), resumable);
        let session = Rc::new(inner.new_session(secondary, number));
        if let Some(absences) = inner.dirty.absences() {
            absences.forget(|id| greeting.past().is_some_and(|(past, _)| past == id));
        }
        let differs = !regions.is_none();
        let (reconciliation, untold) = differs.then(|| Reconciliation::new(regions.clone())).unzip();
        inner.offer(Event::Resume { differs }, &session, reconciliation);
        inner.dirty.replace(regions.clone());
        let stamp = Step::Whole { life: inner.dirty.term_id(), doubts: regions };
        self.0.endpoint.env().scheduler().spawn(Class::Foreground, "stamp a copy", async move {
            let _ = session.copy(String::new(), stamp, None).await;
            drop(untold);
            // Its new stamp has made its own list void.
            let _ = inner.share_absences(&session).await;
        });
    }

    /// Completes with true when the session gives up. Changes then wait for [`drop_secondary`](Self::drop_secondary).
    /// False: the session has ended, or there is none.
    pub async fn lost(&self) -> bool {
        let Some(session) = self.0.link.session() else { return false };
        session.until_inactive().await;
        session.state() == SessionState::Lost
    }

    /// Goes on without the secondary. If that was reported as in sync, the leader has to have dropped it first.
    pub fn drop_secondary(&self) {
        self.0.handle(Event::Drop);
    }

    /// The term is over. Writes fail from now on: the secondary may serve already, without them.
    pub fn fence(&self) {
        self.0.repair.fence();
        self.0.handle(Event::Fence);
    }

    /// Has both replicas flush, and clears the dirty regions. If that fails they stay dirty.
    pub async fn clear_dirty_regions(&self) {
        let _ = self.0.clear_dirty_regions().await;
    }

    /// Pauses the resync, or lets it go on. What the secondary has by now stays up to date.
    pub fn pause(&self, is_paused: bool) {
        self.0.resync.pace.stop(is_paused);
    }

    /// See [`Pace::set_rate`](crate::Pace::set_rate).
    pub fn set_rate(&self, rate: Option<u64>) {
        self.0.resync.pace.set_rate(rate);
    }

    /// Bytes that its newest resync has passed, and those of all files.
    pub fn copied(&self) -> (u64, u64) {
        self.0.resync.copied()
    }

    /// Bytes that its newest resync had to compare when it began.
    pub fn bytes_to_compare(&self) -> u64 {
        self.0.resync.bytes_to_compare()
    }

    /// From now on also asks these replicas for what is corrupt here. They get no session, and are not changed.
    pub fn consult(&self, replicas: impl Iterator<Item = Destination>) {
        self.0.repair.consult(replicas.map(|replica| Rc::new(self.0.new_session(replica, 0))).collect());
    }

    /// See [`Mirror::salvage`](daos_dsm_base::replication::mirroring::Mirror::salvage).
    pub fn salvage(&self, removal: u64, replica: Destination) -> bool {
        self.0.salvage(removal, replica)
    }

    /// How many replicas it can ask, in sync or not.
    pub fn replica_count(&self) -> usize {
        usize::from(self.state().has_session()) + self.0.repair.consulted_count()
    }

    /// Tells the store that a write or flush of its block tier has failed here, which it may not have made itself.
    pub fn note_block_failure(&self) {
        self.0.note_block_failure();
    }
}

impl<E: Env> Copier for Sender<E> {
    fn is_copied(&self, path: &str) -> bool {
        path.strip_prefix(&self.0.vpool.folder()).is_some_and(|rest| rest.starts_with('/'))
    }

    fn carry_out(&self, path: &str, change: Change, own: Box<dyn FnOnce() -> Doing>) -> Doing {
        let (inner, path, (done, outcome)) = (self.0.clone(), path.to_owned(), oneshot());
        self.0.endpoint.env().scheduler().spawn(Class::Foreground, "copy", async move {
            done.send(inner.replicate(&path, change, own).await)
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
        Box::pin(async move { inner.repair_primary(&path, offset, damaged, &choose, &*own).await })
    }

    fn is_in_sync(&self, path: &str) -> bool {
        self.0.consulted_for(path).is_empty() && (!self.state().has_session() || self.state().is_complete())
    }

    fn awaits_resync(&self, path: &str, bytes: u64) -> Vec<Range<u64>> {
        self.0.unreconciled(path, bytes)
    }

    fn compare(&self, path: &str, offset: u64, bytes: IoBuffer, right: Range<usize>) -> Mending {
        let (inner, path) = (self.0.clone(), path.to_owned());
        Box::pin(async move { inner.repair_secondary(path, offset, bytes, right).await })
    }
}

impl<E: Env> Inner<E> {
    /// A session that has not begun. Number 0 is for a replica that is only read.
    pub fn new_session(&self, replica: Destination, number: u64) -> Session<E> {
        Session::new(&self.endpoint, self.vpool, replica, number)
    }

    /// The target that has the store open.
    pub fn target(&self) -> Option<Rc<Target<E>>> {
        self.endpoint.env().locals().get::<Host<E>>()?.hosted(self.vpool)
    }

    /// See [`Sender::note_block_failure`].
    pub fn note_block_failure(&self) {
        self.target()
            .and_then(|target| target.vpool(self.vpool.pool).ok())
            .inspect(|store| store.note_block_failure());
    }

    /// See [`DirtyRegions::of_replica`].
    pub fn regions_of(&self, stamp: Option<&Stamp>, is_behind: bool) -> Doubts {
        self.dirty.of_replica(stamp, is_behind, self.link.last_in_sync())
    }

    /// Takes the link from `Connecting` to `InSync`, unless it leaves this generation.
    async fn run_resync(
        self: &Rc<Self>,
        generation: u64,
        secondary: Destination,
        number: u64,
        is_behind: bool,
    ) -> Result<(), ResyncError> {
        let session = Rc::new(self.new_session(secondary, number));
        let greeting = session.begin().await?;
        let source = self.source_for(&session, &greeting, is_behind).await;
        let is_stale = self.link.generation() != generation;
        if !self.offer(Event::Greeting { is_stale }, &session, None) {
            return Err(ResyncError::Lost);
        }
        let (plan, first_change) =
            (self.plan(source, &greeting, is_behind), self.resync.cursor.next_number());
        // The end is polled first: after it the cursor belongs to the next session.
        match race(session.until_inactive(), self.transfer_all(&session, &plan)).await {
            Either::First(()) => return Err(ResyncError::Lost),
            Either::Second(transferred) => transferred?,
        }
        if !session.is_active() {
            return Err(ResyncError::Lost);
        }
        self.dirty.clear_resynced(first_change);
        self.handle(Event::Copied);
        // Before it may take over. If this fails, the next round of clearing tries again.
        let _ = race(session.until_inactive(), self.share_absences(&session)).await;
        if session.is_active() { Ok(()) } else { Err(ResyncError::Lost) }
    }
}
