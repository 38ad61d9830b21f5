//! The leader asks replicas whose engines have restarted how far they have come, before any of them serves or is overwritten.
//!
//! [`Floor`] judges the answers.

use std::{collections::BTreeSet, rc::Rc, time::Duration};

use daos_dsm::rpc::{
    hosting::{HostOrder, VpoolName},
    marks::Mark,
    target::Answer,
};
use daos_dsm_base::{
    refusal::Refusal,
    replication::{
        floor::{Floor, Heard, PATIENCE},
        table::{Event, Presence, Replica, Row, State},
    },
};
use daos_xstream::{Clock, Defect, Env, Time, rpc::Status};
use uuid::Uuid;

use super::{
    floors::Floors,
    hosts::Hosts,
    sets::row_of,
    tracker::{Progress, Tracker},
};
use crate::{
    pool_service::{Host, PoolService, command::Command, state::PoolState},
    system::membership::{Properties, Roster},
};

/// The table is believed also of a replica whose engine has restarted.
pub const BELIEVED_ROW: Defect = Defect::Named("believed-row");
/// A replica that returns is overwritten, although the vpool has gone on from an older state.
pub const OVERWRITTEN_FORK: Defect = Defect::Named("overwritten-fork");
/// A dropped secondary never takes over, although it has missed no write.
pub const UNUSED_EQUAL: Defect = Defect::Named("unused-equal");

/// How soon files are tried again that could not be read.
const UNREADABLE_AGAIN: Duration = Duration::from_secs(2);
/// More than the numbers that sessions take in one term.
pub(super) const REVISION_MARGIN: u64 = 1 << 16;

/// The answer about one replica.
#[derive(Clone, Copy)]
pub(super) struct Inspection {
    life: Uuid,
    /// When this incarnation has answered first, and last.
    since: Time,
    at: Time,
    heard: Heard,
    is_reported: bool,
}

/// Finds out which replicas can be trusted.
pub struct Inspector<E: Env> {
    pub(super) service: Rc<PoolService<E>>,
    pub(super) roster: Rc<Roster<E>>,
    pub(super) properties: Rc<Properties<E>>,
    pub(super) hosts: Rc<Hosts<E>>,
    pub(super) tracker: Rc<Tracker<E>>,
    pub(super) floors: Rc<Floors<E>>,
}

impl<E: Env> Inspector<E> {
    /// The complete replicas that need not be asked, if one of them can serve.
    fn trusted(&self, row: &Row, floor: &Floor) -> Option<BTreeSet<u32>> {
        let complete = row.replicas.iter().filter(|replica| replica.state.is_complete());
        let running = complete.clone().filter(|replica| self.hosts.has_run(replica) && !floor.is_in_doubt());
        let can_serve = |replica: &Replica| {
            replica.state == State::Former && self.hosts.stopping_for(replica.engine).is_none()
        };
        if running.clone().any(can_serve) && !self.service.env.has_defect(BELIEVED_ROW) {
            return Some(running.map(|replica| replica.engine).collect());
        }
        let is_new = floor.is_blank() && complete.clone().any(|replica| replica.life.is_nil());
        (is_new || running.count() == complete.clone().count() || !self.floors.keeps_floors())
            .then(|| complete.map(|replica| replica.engine).collect())
    }

    /// What is known of the files of a replica.
    pub(super) fn heard(&self, progress: &Progress, replica: &Replica) -> Heard {
        let Some(life) = self.roster.life_of(replica.engine) else {
            let presence =
                self.properties.repair_delay().and_then(|delay| self.hosts.presence(replica.engine, delay));
            return if matches!(presence, Ok(Presence::Gone)) { Heard::Nothing } else { Heard::Awaited };
        };
        let answer = progress.inspections.get(&replica.engine).filter(|answer| answer.life == life);
        answer.map_or(Heard::Pending, |answer| answer.heard)
    }

    /// The replicas whose marks are needed now.
    fn in_question<'a>(&'a self, row: &'a Row, floor: &'a Floor) -> impl Iterator<Item = &'a Replica> {
        let is_open = row.primary().is_none() && self.trusted(row, floor).is_none();
        row.replicas.iter().filter(move |replica| {
            is_open && !matches!(replica.state, State::Empty | State::Leaving)
                || floor.wants_to_hear(replica.engine, !self.hosts.has_run(replica))
        })
    }

    /// Whether a replica that may be newer than its primary cannot be read, and is tried again before it is overwritten.
    fn is_spared(&self, progress: &Progress, floor: &Floor, replica: &Replica) -> bool {
        let is_tried = |answer: &Inspection| answer.heard == Heard::Nothing && !answer.is_reported;
        floor.wants_to_hear(replica.engine, false)
            && progress.inspections.get(&replica.engine).is_some_and(is_tried)
    }

    /// Those of them that have to be asked.
    pub(super) fn to_inspect(&self, progress: &Progress, row: &Row, floor: &Floor) -> Vec<Replica> {
        let is_due = |replica: &&Replica| match self.heard(progress, replica) {
            // A primary that opens may be resuming it.
            _ if row.primary() != row.serving() => false,
            Heard::Nothing
                if (row.primary().is_none() || self.is_spared(progress, floor, replica))
                    && self.roster.life_of(replica.engine).is_some() =>
            {
                self.service.env.clock().now().since(progress.inspections[&replica.engine].at)
                    > UNREADABLE_AGAIN
            }
            heard => heard == Heard::Pending,
        };
        self.in_question(row, floor).filter(is_due).copied().collect()
    }

    /// The engines whose replicas must be neither appointed, nor resynced, nor removed now.
    pub(super) fn held(&self, progress: &Progress, row: &Row, floor: &Floor) -> BTreeSet<u32> {
        let heard: Vec<_> =
            self.in_question(row, floor).map(|replica| (*replica, self.heard(progress, replica))).collect();
        let pending = heard
            .iter()
            .filter(|(replica, heard)| *heard == Heard::Pending || self.is_spared(progress, floor, replica));
        let mut held: BTreeSet<u32> =
            pending.map(|(replica, _)| replica.engine).chain(floor.forks()).collect();
        // It may be dropped in this round, and is asked in the next.
        let has_restarted =
            |replica: &&Replica| replica.state == State::InSync && !self.hosts.has_run(replica);
        held.extend(row.replicas.iter().filter(has_restarted).map(|replica| replica.engine));
        if row.primary().is_none() {
            let waited = progress.asking_since.map(|since| self.service.env.clock().now().since(since));
            let fit = self
                .trusted(row, floor)
                .unwrap_or_else(|| floor.candidates(&heard, waited.unwrap_or_default()));
            let complete = row.replicas.iter().filter(|replica| replica.state.is_complete());
            held.extend(complete.map(|replica| replica.engine).filter(|engine| !fit.contains(engine)));
        }
        held
    }

    /// The engine of a dropped secondary that has missed no write, in a vpool without a primary.
    pub(super) fn equal_replica(&self, pool: &PoolState<E>, vpool: VpoolName, row: &Row) -> Option<u32> {
        if row.primary().is_some() || self.service.env.has_defect(UNUSED_EQUAL) {
            return None;
        }
        let (floor, progress) = (pool.floor(vpool.ordinal), self.tracker.progress(vpool));
        let is_equal = |replica: &&Replica| {
            replica.state == State::Stale
                && self
                    .heard(&progress, replica)
                    .mark()
                    .is_some_and(|mark| floor.is_reached_by(replica.engine, mark))
        };
        row.replicas.iter().find(is_equal).map(|replica| replica.engine)
    }

    /// The same, if each complete replica has gone back, cannot be read, or has stayed away for [`PATIENCE`].
    pub(super) fn stand_by(&self, pool: &PoolState<E>, vpool: VpoolName, row: &Row) -> Option<u32> {
        let engine = self.equal_replica(pool, vpool, row)?;
        let (floor, progress) = (pool.floor(vpool.ordinal), self.tracker.progress(vpool));
        let waited = self.service.env.clock().now().since(progress.inspections[&engine].since);
        let is_useless = |replica: &Replica| match self.heard(&progress, replica) {
            Heard::Mark(mark, _) => floor.is_above(mark),
            // Engines start one after the other. Waiting spares this one a resync.
            Heard::Awaited => waited >= PATIENCE,
            heard => heard == Heard::Nothing,
        };
        row.replicas.iter().filter(|replica| replica.state.is_complete()).all(is_useless).then_some(engine)
    }

    /// Whether a replica is complete, on a running engine, and not known to be damaged or to have gone back.
    pub(super) fn is_usable(
        &self,
        pool: &PoolState<E>,
        vpool: VpoolName,
        row: &Row,
        replica: &Replica,
    ) -> bool {
        let is_fit = || match self.heard(&self.tracker.progress(vpool), replica) {
            Heard::Mark(mark, _) => !pool.floor(vpool.ordinal).is_above(mark),
            heard => heard == Heard::Pending,
        };
        replica.state.is_complete()
            && replica.state != State::Damaged
            && self.roster.life_of(replica.engine).is_some()
            && (row.primary().is_some() || is_fit())
    }

    /// Whether a vpool without a primary is about to get one.
    pub(super) fn is_deciding(&self, pool: &PoolState<E>, vpool: VpoolName) -> bool {
        let (row, floor, progress) =
            (row_of(pool, vpool), pool.floor(vpool.ordinal), self.tracker.progress(vpool));
        let may_serve = |replica: &Replica| match self.heard(&progress, replica) {
            Heard::Mark(mark, _) => !floor.is_above(mark),
            heard => heard == Heard::Pending,
        };
        self.in_question(&row, &floor).any(|replica| replica.state == State::Former && may_serve(replica))
    }

    /// Asks for the mark of a replica, and draws the conclusions.
    pub async fn inspect(&self, pool: &Rc<PoolState<E>>, host: Host) -> Result<(), Refusal> {
        let (vpool, engine, before) = (host.vpool, host.xstream.rank, row_of(pool, host.vpool));
        let Some((replica, life)) = before.on(engine).zip(self.roster.life_of(engine)) else { return Ok(()) };
        if before.primary().is_some() && (replica.state.is_complete() || replica.state.is_mirrored()) {
            return Ok(());
        }
        let id = pool.tables.borrow().map.targets()[vpool.ordinal as usize].id;
        pool.rdb.settled().await?;
        self.hosts.adopt(&self.service.reach, pool, vpool.ordinal, replica).await?;
        // This ends all sessions so far, and not a removal that is due.
        let term = if replica.state == State::Leaving { replica.number } else { before.revision };
        let order = HostOrder::Inspect { id, life: replica.life };
        let found = match self.service.reach.ask_host(Host { term, ..host }, order).await {
            Ok(Answer::Inspected { mark, has_run }) => Some((mark, has_run)),
            Ok(_) => return Err(Status::INTERNAL.into()),
            Err(refusal) if refusal.status.retry_helps() || refusal.status == Status::NOT_LEADER => {
                return Err(refusal);
            }
            Err(refusal) => {
                tracing::error!(%vpool, engine, error = refusal.message, "a replica cannot be read");
                None
            }
        };
        let row = row_of(pool, vpool);
        let is_current = row.on(engine) == Some(replica) && self.roster.life_of(engine) == Some(life);
        if !is_current || !self.service.pools.served().contains_key(&pool.uuid) {
            return Ok(());
        }
        let heard = match found {
            Some((mark, has_run)) => Heard::Mark(self.take_mark(pool, vpool, engine, mark)?, has_run),
            None => Heard::Nothing,
        };
        let (at, mut progress) = (self.service.env.clock().now(), self.tracker.progress(vpool));
        let (floor, earlier) = (pool.floor(vpool.ordinal), progress.inspections.get(&engine));
        let since = earlier.filter(|earlier| earlier.life == life).map_or(at, |earlier| earlier.since);
        let is_given_up = heard == Heard::Nothing && row.primary().is_some() && at.since(since) >= PATIENCE;
        progress.inspections.insert(engine, Inspection { life, since, at, heard, is_reported: is_given_up });
        if is_given_up {
            let text = format!(
                "replicas of pool {} on engine {engine} cannot be read, and are replaced without having been compared; check its drives",
                pool.name()
            );
            self.roster.chronicle.notify(engine, "Unread", &text);
        }
        if replica.state.is_complete() {
            progress.asking_since.get_or_insert(at);
        }
        // This answer may have raised the floor above earlier ones.
        for (engine, answer) in progress.inspections.iter_mut().filter(|(_, answer)| !answer.is_reported) {
            if row
                .on(*engine)
                .zip(answer.heard.mark())
                .is_some_and(|(replica, mark)| floor.has_gone_back(replica, mark))
            {
                answer.is_reported = true;
                self.floors.report_going_back(pool, *engine);
            }
        }
        Ok(())
    }

    /// Stores what follows from the mark of a replica, and returns the part of it that counts.
    fn take_mark(
        &self,
        pool: &PoolState<E>,
        vpool: VpoolName,
        engine: u32,
        mark: Mark,
    ) -> Result<Mark, Refusal> {
        let (mut row, before) = (row_of(pool, vpool), pool.floor(vpool.ordinal));
        // Then the metadata has gone back, and would give the numbers of terms again.
        let is_of_the_future = mark.term > row.revision;
        let (mark, mut floor) =
            (if is_of_the_future { mark } else { before.served_part(mark) }, before.clone());
        if row.primary().is_none() || !self.service.env.has_defect(OVERWRITTEN_FORK) {
            floor.hear(&row, engine, mark);
        }
        if floor.forks().count() > before.forks().count() {
            self.roster.chronicle.notify(engine, "Forked", &super::losses::fork_text(&pool.name(), engine));
        }
        if is_of_the_future {
            row.revision = mark.term + REVISION_MARGIN;
        }
        if is_of_the_future || floor != before {
            let (rows, floors) = (vec![(vpool.ordinal, row)], vec![(vpool.ordinal, floor)]);
            pool.apply(&Command::Rows { rows, floors, map: None }, &self.service.leadership.config.limits)?;
        }
        Ok(mark)
    }

    /// Has the floor of a vpool, and the answers about its replicas, follow a change of its row.
    pub fn follow(&self, vpool: VpoolName, floor: &mut Floor, rows: (&Row, &Row), event: &Event) {
        let (mut progress, mut mark) = (self.tracker.progress(vpool), None);
        match *event {
            Event::Appoint { engine, .. } => {
                progress.present = rows
                    .0
                    .replicas
                    .iter()
                    .filter_map(|replica| self.roster.life_of(replica.engine))
                    .collect();
                let mark_of = |replica: &Replica| self.heard(&progress, replica).mark();
                let is_trusted = self.trusted(rows.0, floor).is_some();
                mark = rows.0.on(engine).and_then(mark_of).filter(|_| !is_trusted);
                let is_alike = |replica: &&Replica| match mark {
                    Some(mark) => mark_of(replica) == Some(mark) && !floor.is_in_doubt(),
                    None => self.hosts.has_run(replica) || replica.life.is_nil(),
                };
                let alike = rows.0.replicas.iter().filter(is_alike);
                progress.alike = alike.filter_map(|replica| self.roster.life_of(replica.engine)).collect();
                progress.inspections.clear();
            }
            Event::Opened { .. } => {
                (mark, progress.asking_since) = (progress.opened_at.take(), None);
                progress.inspections.clear();
            }
            Event::Dropped(session) => {
                let is_dropped =
                    |replica: &&Replica| (replica.number, replica.state) == (session, State::InSync);
                progress
                    .untold_drops
                    .extend(rows.0.replicas.iter().find(is_dropped).map(|replica| replica.engine));
            }
            Event::Choose(engine) => {
                mark = rows.0.on(engine).and_then(|replica| self.heard(&progress, replica).mark());
                progress.inspections.clear();
            }
            Event::Sync { engine, .. } => drop(progress.inspections.remove(&engine)),
            _ => {}
        }
        if self.floors.keeps_floors() {
            floor.follow(rows, event, mark);
        }
    }
}
