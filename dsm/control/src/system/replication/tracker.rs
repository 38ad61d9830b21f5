//! What the leader remembers of each vpool beside its replica set. A new leader finds all of it out again.

use std::{
    cell::{RefCell, RefMut},
    collections::{BTreeMap, BTreeSet},
    rc::Rc,
    time::Duration,
};

use daos_dsm::rpc::{
    engine::{CopyProgress, CopyState},
    hosting::{SessionReport, VpoolName},
    marks::Mark,
};
use daos_dsm_base::replication::table::{Replica, State};
use daos_xstream::{Clock, Env, Time};
use uuid::Uuid;

use super::{
    inspection::Inspection,
    terms::{Task, Told},
};
use crate::{
    pool_service::PoolService,
    system::{
        membership::{Nodes, Roster},
        space::Cells,
    },
};

/// How long the failures of a replica count.
pub(super) const SETBACKS_COUNT: Duration = Duration::from_secs(600);
/// A replica that has failed so often is replaced.
pub(super) const UNFIT_AFTER: u32 = 3;

/// How far the engines have done what a row says.
#[derive(Default)]
pub(super) struct Progress {
    /// The last term whose primary this leader has brought to serve.
    pub(super) served_term: u64,
    /// What that primary has heard of its secondaries.
    pub(super) told: Option<Told>,
    pub(super) tasks: BTreeSet<Task>,
    /// The last term that was told to close in order, and the engine that is to follow.
    pub(super) closing: Option<(u64, Option<u32>)>,
    /// The last term has closed cleanly, and no other one has begun.
    pub(super) has_closed_cleanly: bool,
    /// A term that has begun with all that the one before had acknowledged, also from memory.
    pub(super) clean_term: u64,
    pub(super) sessions: Vec<SessionReport>,
    /// By engine.
    pub(super) setbacks: BTreeMap<u32, Setback>,
    /// The same.
    pub(super) inspections: BTreeMap<u32, Inspection>,
    /// When a complete replica first answered, since a term has served.
    pub(super) asking_since: Option<Time>,
    /// The incarnations whose replicas were known to be as far as the primary's when it was appointed.
    pub(super) alike: Vec<Uuid>,
    /// All incarnations that ran then.
    pub(super) present: Vec<Uuid>,
    /// The mark of a primary that has just opened.
    pub(super) opened_at: Option<Mark>,
    /// The engines whose secondaries were in sync and are dropped, while no order has told the primary so.
    pub(super) untold_drops: Vec<u32>,
    /// The removals of replicas that have nothing which the primary lacks.
    pub(super) salvaged: BTreeSet<u64>,
}

/// Failures of one replica.
#[derive(Clone, Copy)]
pub(super) struct Setback {
    /// A restart of the engine may have mended the cause.
    pub(super) life: Uuid,
    pub(super) count: u32,
    /// How often the count was cleared because the disk had recovered.
    pub(super) pardons: u32,
    pub(super) last: Time,
}

/// The progress of all vpools.
pub struct Tracker<E: Env> {
    pub(super) service: Rc<PoolService<E>>,
    roster: Rc<Roster<E>>,
    pub(super) nodes: Rc<Nodes<E>>,
    pub(super) cells: Rc<Cells<E>>,
    pub(super) vpools: RefCell<BTreeMap<VpoolName, Progress>>,
}

impl<E: Env> Tracker<E> {
    pub(super) fn new(
        service: &Rc<PoolService<E>>,
        roster: &Rc<Roster<E>>,
        nodes: &Rc<Nodes<E>>,
        cells: &Rc<Cells<E>>,
    ) -> Rc<Self> {
        Rc::new(Self {
            service: service.clone(),
            roster: roster.clone(),
            nodes: nodes.clone(),
            cells: cells.clone(),
            vpools: RefCell::default(),
        })
    }

    pub(super) fn progress(&self, vpool: VpoolName) -> RefMut<'_, Progress> {
        RefMut::map(self.vpools.borrow_mut(), |vpools| vpools.entry(vpool).or_default())
    }

    /// Notes that a vpool has closed with all its writes on media, so its next term interrupts no epochs.
    pub fn note_clean_close(&self, vpool: VpoolName) {
        self.progress(vpool).has_closed_cleanly = true;
    }

    pub(super) fn forget(&self, pool: Uuid) {
        self.vpools.borrow_mut().retain(|vpool, _| vpool.pool != pool);
    }

    pub(super) fn note_setback(&self, vpool: VpoolName, engine: u32) {
        let (Some(life), now) = (self.roster.life_of(engine), self.service.env.clock().now()) else { return };
        let mut progress = self.progress(vpool);
        let before = progress
            .setbacks
            .get(&engine)
            .filter(|last| last.life == life && now.since(last.last) < SETBACKS_COUNT);
        let (count, pardons) = before.map_or((1, 0), |before| (before.count + 1, before.pardons));
        progress.setbacks.insert(engine, Setback { life, count, pardons, last: now });
        if count >= UNFIT_AFTER {
            self.cells.note_failing(engine, life, now);
        }
    }

    /// Whether a setback of an engine still counts.
    pub(super) fn counts(&self, rank: u32, setback: &Setback) -> bool {
        setback.count > 0
            && self.roster.life_of(rank) == Some(setback.life)
            && self.service.env.clock().now().since(setback.last) < SETBACKS_COUNT
    }

    /// Whether a replica only waits for its removal from a disk that keeps failing. Nothing waits for that.
    pub(super) fn is_abandoned(&self, progress: &Progress, replica: &Replica) -> bool {
        let is_unfit =
            |setback: &Setback| setback.count >= UNFIT_AFTER && self.counts(replica.engine, setback);
        replica.state == State::Leaving && progress.setbacks.get(&replica.engine).is_some_and(is_unfit)
    }

    /// How far the resync of a replica is, if one runs.
    pub(super) fn progress_of(&self, pool: Uuid, ordinal: u32, replica: &Replica) -> Option<CopyProgress> {
        let progress = replica.state.is_resyncing().then(|| self.progress(VpoolName { pool, ordinal }))?;
        let report = progress
            .sessions
            .iter()
            .find(|report| (report.session, report.state) == (replica.number, CopyState::None));
        report.map(|report| report.progress)
    }
}
