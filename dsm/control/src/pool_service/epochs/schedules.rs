//! Snapshots that the schedules of containers ask for.
//!
//! # Invariant
//!
//! * Owners take turns. However many containers one of them has, the others wait for one [`TURN`] and one snapshot at most.

use std::{collections::BTreeMap, rc::Rc, time::Duration};

use daos_dsm::{
    rpc::{
        control::{ContainerKind, Label},
        object::EPOCH_NOW,
        target::Order,
    },
    timeline::JUMP_MS,
};
use daos_dsm_base::{refusal::Refusal, wait_canaries::GREEDY_SCHEDULES};
use daos_types::Epoch;
use daos_xstream::{Clock, Env, Rng, Time, race, rpc::Status};
use uuid::Uuid;

use super::Epochs;
use crate::{
    clock_canaries::STUCK_SCHEDULE,
    pool_service::{command::Command, state::PoolState},
    records::SnapshotRecord,
};

/// How long the schedules of one owner are followed before those of the next.
const TURN: Duration = Duration::from_secs(1);
/// The pause after a round that has left containers out.
const BETWEEN_TURNS: Duration = Duration::from_millis(1);
/// How soon a scheduled snapshot that failed is tried again.
const RETRY_AFTER: Duration = Duration::from_secs(10);

/// A container that has a schedule, and its pool.
type Scheduled<E> = (Rc<PoolState<E>>, Uuid);

/// The name of a snapshot that was taken at this time, in seconds since 1970. `rsync` and `scp` take what stands before a colon for a
/// machine, so it has none.
fn name_at(seconds: u64) -> Option<Label> {
    let time = jiff::Timestamp::from_second(i64::try_from(seconds).ok()?).ok()?;
    time.to_string().replace(':', "-").parse().ok()
}

impl<E: Env> Epochs<E> {
    /// Takes snapshots, for ever, when schedules say so. Those that are too many go.
    pub async fn take_scheduled_snapshots(&self) {
        let clock = self.env.clock();
        // For owners whose last turn was too short: the pool and container with which the next one begins.
        let mut resumed = BTreeMap::new();
        loop {
            let (mut next, before) = (Time::NEVER, std::mem::take(&mut resumed));
            for (uid, mut containers) in self.scheduled_by_owner() {
                let passed = before.get(&uid).map_or(0, |first: &(Uuid, Uuid)| {
                    containers.partition_point(|(pool, container)| (pool.uuid, *container) < *first)
                });
                containers.rotate_left(passed);
                let end = clock.now() + TURN;
                for (pool, container) in containers {
                    if clock.now() >= end && !self.env.has_defect(GREEDY_SCHEDULES) {
                        resumed.insert(uid, (pool.uuid, container));
                        break;
                    }
                    let wait = match self.follow_schedule(&pool, container).await {
                        Ok(wait) => wait,
                        Err(refusal) if refusal.status == Status::NOT_FOUND => continue,
                        Err(refusal) => {
                            tracing::warn!(%container, error = refusal.message, "no scheduled snapshot; it will be tried again");
                            RETRY_AFTER
                        }
                    };
                    next = next.min(clock.now() + wait);
                }
            }
            let next = if resumed.is_empty() { next } else { clock.now() + BETWEEN_TURNS };
            let _ = race(self.time.rescheduled.notified(), clock.sleep_until(next)).await;
        }
    }

    /// The containers that have a schedule to follow, in the order of their pools and UUIDs.
    fn scheduled_by_owner(&self) -> BTreeMap<u32, Vec<Scheduled<E>>> {
        let mut owners: BTreeMap<u32, Vec<_>> = BTreeMap::new();
        for pool in self.pools.served().values() {
            let tables = pool.tables.borrow();
            for (uuid, state) in tables.containers.iter().filter(|(_, state)| state.schedule.is_some()) {
                if !tables.destroying.contains_key(uuid) && !tables.copies.contains_key(uuid) {
                    owners.entry(state.record.ownership.owner.uid).or_default().push((pool.clone(), *uuid));
                }
            }
        }
        owners
    }

    /// Does what the schedule of a container wants now. Returns when to look again.
    async fn follow_schedule(&self, pool: &Rc<PoolState<E>>, container: Uuid) -> Result<Duration, Refusal> {
        let now = self.time.time_of_day_ms() / 1000;
        let (schedule, name, is_due) = {
            let mut tables = pool.tables.borrow_mut();
            let state = tables.container(container)?;
            let Some(schedule) = state.schedule else { return Err(Status::NOT_FOUND.into()) };
            let last = state.snapshots.values().rev().find_map(|record| record.scheduled);
            // After a jump back the schedule begins again, and may come to a time whose name is taken.
            let last =
                last.filter(|last| *last < now + JUMP_MS / 1000 || self.env.has_defect(STUCK_SCHEDULE));
            let name = name_at(now)
                .filter(|name| state.snapshots.values().all(|record| record.name.as_ref() != Some(name)));
            let is_new = match state.settings.kind {
                ContainerKind::Timed => true,
                ContainerKind::Transactional => !state.snapshots.contains_key(&state.epochs.hce()),
            };
            (schedule, name, is_new && schedule.is_due(last, now))
        };
        if is_due {
            let request = self.env.rng().next_u64();
            let record = SnapshotRecord { name, request, scheduled: Some(now), is_administrators: false };
            self.snapshot(pool, container, EPOCH_NOW, record, None).await?;
        }
        let too_many: Vec<Epoch> = {
            let mut tables = pool.tables.borrow_mut();
            let snapshots = tables.container(container)?.snapshots.iter();
            let scheduled = snapshots.rev().filter(|(_, record)| record.scheduled.is_some());
            scheduled.skip(schedule.keep as usize).map(|(epoch, _)| *epoch).collect()
        };
        if !too_many.is_empty() {
            for epoch in too_many {
                self.commands.apply(pool, &Command::Release { container, epoch })?;
            }
            pool.rdb.settled().await?;
            pool.targets().tell(Order::HistoryChanged { pool: pool.uuid, container }).await?;
        }
        Ok(Duration::from_secs(schedule.next_in(self.time.time_of_day_ms() / 1000)))
    }
}
