//! Snapshots: epochs that are kept for good, or for as long as a schedule says.

use std::{rc::Rc, time::Duration};

use daos_dsm::{
    access::Capabilities,
    rpc::{
        control::{ContainerKind, EpochRequest, Label, SnapshotCreate},
        history::Settle,
        object::EPOCH_NOW,
        target::Order,
    },
    timeline::JUMP_MS,
};
use daos_types::Epoch;
use daos_xstream::{Bug, Clock, Env, Rng, Time, race, rpc::Status};
use uuid::Uuid;

use super::{Ask, PoolService, command::Command, state::PoolState};
use crate::{
    clock_canaries::STUCK_SCHEDULE,
    rdb::records::SnapshotRecord,
    refusal::Refusal,
    target::{SPREAD_MS, TICK_MS},
};

/// How soon a scheduled snapshot that failed is tried again.
const RETRY_AFTER: Duration = Duration::from_secs(10);

/// The name of a snapshot that was taken at this time, in seconds since 1970. `rsync` and `scp` take what stands before a colon for a
/// machine, so it has none.
fn name_at(seconds: u64) -> Option<Label> {
    let time = jiff::Timestamp::from_second(i64::try_from(seconds).ok()?).ok()?;
    time.to_string().replace(':', "-").parse().ok()
}

impl<E: Env> PoolService<E> {
    /// Takes a snapshot, of now or of an epoch that can still be read. Returns its epoch.
    pub(super) async fn snapshot_create(&self, ask: &Ask<E>) -> Result<Epoch, Refusal> {
        let SnapshotCreate { epoch, name, request } = ask.body()?;
        let (pool, container) = self.open_container(ask, Capabilities::WRITE)?;
        pool.tables.borrow().unless_copy(ask.handle)?;
        let known = {
            let mut tables = pool.tables.borrow_mut();
            let same = |record: &SnapshotRecord| {
                name.is_some() && (&record.name, record.request) == (&name, request)
            };
            let mut snapshots = tables.container(container)?.snapshots.iter();
            snapshots.find(|(_, record)| same(record)).map(|(epoch, _)| *epoch)
        };
        let logged = || pool.calls.borrow().outcome(request).map(Epoch);
        if let Some(epoch) = known.or_else(logged) {
            ask.is_known.set(true);
            pool.rdb.settled().await?;
            return Ok(epoch);
        }
        let record = SnapshotRecord { name, request, scheduled: None };
        let taken = self.snapshot(&pool, container, epoch, record, Some(ask)).await;
        if taken.is_err() {
            // A handle that was evicted meanwhile kept the epoch no more. Its user has to hear of that cause (seed 71959).
            self.open_container(ask, Capabilities::WRITE)?;
        }
        // An earlier attempt that was still running may have been faster.
        taken.map(|epoch| logged().unwrap_or(epoch))
    }

    /// Takes a snapshot, of now with [`EPOCH_NOW`].
    async fn snapshot(
        &self,
        pool: &Rc<PoolState<E>>,
        container: Uuid,
        epoch: Epoch,
        record: SnapshotRecord,
        ask: Option<&Ask<E>>,
    ) -> Result<Epoch, Refusal> {
        let is_past = epoch != EPOCH_NOW;
        if !is_past && pool.tables.borrow_mut().container(container)?.settings.kind == ContainerKind::Timed {
            // It has every call that has returned, also on a mount that gathers changes.
            pool.targets_for(container).tell(Order::Drain { pool: pool.uuid, container }).await?;
        }
        // The clocks of engines differ a little, and more while one takes over from another.
        let asks = self.reach.is_wide() && !is_past && !self.env.planted(Bug::ForgottenTime);
        let seen = match asks {
            true => pool.targets().epoch_now().await?,
            false => Epoch::ZERO,
        };
        let (kind, epoch) = {
            let mut tables = pool.tables.borrow_mut();
            let state = tables.container(container)?;
            let epoch = match (state.settings.kind, epoch) {
                (ContainerKind::Transactional, EPOCH_NOW) => state.epochs.hce(),
                // What was written since the last one has a later epoch, be it within the same moment. So the next one has, too.
                (ContainerKind::Timed, EPOCH_NOW) => {
                    let after_last = Epoch(pool.last_taken.get().0 + TICK_MS);
                    pool.last_taken.set(self.epoch_now().max(seen).max(after_last));
                    pool.last_taken.get()
                }
                (_, epoch) => epoch,
            };
            // From here on nothing is aggregated beyond it.
            state.ages.begin_taking(epoch);
            (state.settings.kind, epoch)
        };
        let taken = self.take(pool, container, (kind, epoch, is_past), record, ask).await;
        if let Ok(state) = pool.tables.borrow_mut().container(container) {
            state.ages.end_taking(epoch);
        }
        taken.map(|()| epoch)
    }

    async fn take(
        &self,
        pool: &Rc<PoolState<E>>,
        container: Uuid,
        (kind, epoch, is_past): (ContainerKind, Epoch, bool),
        record: SnapshotRecord,
        ask: Option<&Ask<E>>,
    ) -> Result<(), Refusal> {
        if kind == ContainerKind::Timed {
            self.settle(pool, epoch).await?;
        }
        if is_past {
            // An aggregation that was permitted before may have gone beyond it.
            pool.targets_for(container).tell(Order::Readable { pool: pool.uuid, container, epoch }).await?;
        }
        let (request, command) = (record.request, Command::Snapshot { container, epoch, record });
        match ask {
            Some(ask) => self.admit(ask).and_then(|()| self.apply_once(ask, pool, request, &command))?,
            // Nobody repeats a scheduled one, so it takes no place in the log of requests.
            None => drop(self.apply(pool, &command)?),
        }
        pool.rdb.settled().await
    }

    /// Returns when an epoch of timed containers shows one moment: every change of that time has ended, and none comes any more.
    async fn settle(&self, pool: &Rc<PoolState<E>>, epoch: Epoch) -> Result<(), Refusal> {
        let settle = async || {
            pool.targets().tell(Order::Settle { pool: pool.uuid, epoch }).await?;
            if self.reach.is_wide() {
                self.pass(epoch).await;
            }
            Ok(())
        };
        pool.on_all(settle).await
    }

    /// An epoch that shows one moment, without keeping it.
    pub(super) async fn settled_epoch(&self, ask: &Ask<E>) -> Result<Epoch, Refusal> {
        let Settle { epoch, drains } = ask.body()?;
        let (pool, container) = self.open_container(ask, Capabilities::READ)?;
        let known = {
            let mut tables = pool.tables.borrow_mut();
            let shown = tables.shown_to(ask.handle);
            let state = tables.container(container)?;
            let kept = state.snapshots.contains_key(&epoch).then_some(epoch);
            kept.or(shown)
                .or((state.settings.kind == ContainerKind::Transactional).then(|| state.epochs.hce()))
        };
        if known.is_none() && drains && epoch == EPOCH_NOW {
            pool.targets_for(container).tell(Order::Drain { pool: pool.uuid, container }).await?;
        }
        let newest = match known {
            Some(newest) => newest,
            None if self.reach.is_wide() => pool.targets().epoch_now().await?.max(self.epoch_now()),
            None => self.epoch_now(),
        };
        // A time within the present tick lies above its epoch, and the caller's clock may be ahead.
        let slack = if known.is_none() { 10 * TICK_MS } else { 0 };
        if epoch != EPOCH_NOW && epoch.0 > newest.0 + slack {
            return Err(Refusal::new(
                Status::BAD_EPOCH,
                format!("epoch {epoch} is yet to come; the newest is {newest}"),
            ));
        }
        let epoch = if epoch == EPOCH_NOW { newest } else { epoch };
        if known.is_none() {
            self.settle(&pool, epoch).await?;
        }
        pool.rdb.settled().await?;
        Ok(epoch)
    }

    /// Returns when an epoch is over on every clock that follows this one. An engine that was not there was not asked, and may join at any moment.
    async fn pass(&self, epoch: Epoch) {
        let end_ms = epoch.0.saturating_add(TICK_MS + SPREAD_MS);
        loop {
            let now = self.env.clock().now();
            let left_ms = end_ms.saturating_sub(now.0 / 1_000_000 + self.ahead.get());
            if left_ms == 0 {
                return;
            }
            self.env.clock().sleep_until(now + Duration::from_millis(left_ms)).await;
        }
    }

    /// Takes snapshots, for ever, when schedules say so. Those that are too many go.
    pub async fn take_scheduled_snapshots(&self) {
        loop {
            let mut next = Time::NEVER;
            let pools: Vec<_> = self.pools.borrow().values().cloned().collect();
            for pool in pools {
                let scheduled: Vec<Uuid> = {
                    let tables = pool.tables.borrow();
                    let is_scheduled = |uuid: &Uuid| {
                        !tables.destroying.contains_key(uuid) && !tables.copies.contains_key(uuid)
                    };
                    let of_schedule = tables.containers.iter().filter(|(_, state)| state.schedule.is_some());
                    of_schedule.map(|(uuid, _)| *uuid).filter(is_scheduled).collect()
                };
                for container in scheduled {
                    let wait = match self.follow_schedule(&pool, container).await {
                        Ok(wait) => wait,
                        Err(refusal) if refusal.status == Status::NOT_FOUND => continue,
                        Err(refusal) => {
                            tracing::warn!(%container, error = refusal.message, "no scheduled snapshot; it will be tried again");
                            RETRY_AFTER
                        }
                    };
                    next = next.min(self.env.clock().now() + wait);
                }
            }
            let _ = race(self.rescheduled.notified(), self.env.clock().sleep_until(next)).await;
        }
    }

    /// Does what the schedule of a container wants now. Returns when to look again.
    async fn follow_schedule(&self, pool: &Rc<PoolState<E>>, container: Uuid) -> Result<Duration, Refusal> {
        let now = self.time_of_day_ms() / 1000;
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
            let record = SnapshotRecord { name, request, scheduled: Some(now) };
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
                self.apply(pool, &Command::Release { container, epoch })?;
            }
            pool.rdb.settled().await?;
            pool.targets().tell(Order::HistoryChanged { pool: pool.uuid, container }).await?;
        }
        Ok(Duration::from_secs(schedule.next_in(self.time_of_day_ms() / 1000)))
    }

    /// Gives a snapshot up.
    pub(super) async fn snapshot_destroy(
        &self,
        ask: &Ask<E>,
        pool: &PoolState<E>,
        container: Uuid,
    ) -> Result<(), Refusal> {
        let EpochRequest { epoch } = ask.body()?;
        self.apply_once(ask, pool, ask.request(), &Command::Release { container, epoch })?;
        pool.rdb.settled().await?;
        pool.targets().tell(Order::HistoryChanged { pool: pool.uuid, container }).await
    }
}
