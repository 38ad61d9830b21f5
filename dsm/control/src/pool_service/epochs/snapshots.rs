//! Snapshots: epochs that are kept for good, or for as long as a schedule says.
//!
//! # Invariant
//!
//! * No target is told to settle an epoch that is far ahead. Between engines the leader waits for its end first, so no order waits for a time.

use std::{ops::Bound, rc::Rc, time::Duration};

use daos_dsm::{
    access::Capabilities,
    rpc::{
        control::{
            ContainerKind, EpochRequest, SnapshotCreate, SnapshotEntry, SnapshotList, SnapshotListRequest,
            page,
        },
        history::Settle,
        object::EPOCH_NOW,
        target::Order,
    },
};
use daos_dsm_base::{refusal::Refusal, wait_canaries::WAITING_TARGETS};
use daos_dsm_target::{SPREAD_MS, TICK_MS};
use daos_types::Epoch;
use daos_xstream::{Bug, Clock, Env, rpc::Status};
use uuid::Uuid;

use super::Epochs;
use crate::{
    pool_service::{Ask, command::Command, state::PoolState},
    records::{self, SnapshotRecord},
};

/// How far an epoch may lie ahead. A time within the present tick lies above its epoch, and the caller's clock may be ahead.
const AHEAD_MAX_MS: u64 = 10 * TICK_MS;

/// Refuses an epoch that is more than `slack_ms` after the newest one.
fn unless_future(epoch: Epoch, newest: Epoch, slack_ms: u64) -> Result<(), Refusal> {
    if epoch == EPOCH_NOW || epoch.0 <= newest.0.saturating_add(slack_ms) {
        return Ok(());
    }
    let text = format!("epoch {epoch} is yet to come; the newest is {newest}. Name an earlier one, or none");
    Err(Refusal::new(Status::BAD_EPOCH, text))
}

impl<E: Env> Epochs<E> {
    /// Takes a snapshot, of now or of an epoch that can still be read. Returns its epoch.
    pub async fn snapshot_create(&self, ask: &Ask<E>) -> Result<Epoch, Refusal> {
        let SnapshotCreate { epoch, name, request } = ask.body()?;
        let (pool, container, is_administrators) = self.handles.open_for_snapshots(ask)?;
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
        let record = SnapshotRecord { name, request, scheduled: None, is_administrators };
        let taken = self.snapshot(&pool, container, epoch, record, Some(ask)).await;
        if taken.is_err() {
            // A handle that was evicted meanwhile kept the epoch no more. Its user has to hear of that cause (seed 71959).
            self.handles.open_for_snapshots(ask)?;
        }
        // An earlier attempt that was still running may have been faster.
        taken.map(|epoch| logged().unwrap_or(epoch))
    }

    /// Takes a snapshot, of now with [`EPOCH_NOW`].
    pub(super) async fn snapshot(
        &self,
        pool: &Rc<PoolState<E>>,
        container: Uuid,
        epoch: Epoch,
        record: SnapshotRecord,
        ask: Option<&Ask<E>>,
    ) -> Result<Epoch, Refusal> {
        let is_past = epoch != EPOCH_NOW;
        let is_timed = pool.tables.borrow_mut().container(container)?.settings.kind == ContainerKind::Timed;
        if is_timed && !is_past {
            // It has every call that has returned, also on a mount that gathers changes.
            self.tell_slowly(ask, pool, container, Order::Drain { pool: pool.uuid, container }).await?;
        } else if is_timed && epoch > self.time.epoch_now() {
            unless_future(epoch, self.newest_epoch(pool).await?, AHEAD_MAX_MS)?;
        }
        // The clocks of engines differ a little, and more while one takes over from another.
        let asks = self.leadership.is_wide && !is_past && !self.env.planted(Bug::ForgottenTime);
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
                    let now = self.time.epoch_now().max(seen);
                    let next = now.max(Epoch(state.ages.last_taken.0 + TICK_MS));
                    if next.0 > now.0 + AHEAD_MAX_MS {
                        let text = "a container gets ten snapshots a second at most, and others wait already";
                        return Err(Refusal::new(Status::TRY_AGAIN, text));
                    }
                    state.ages.last_taken = next;
                    next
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
        // One that is there already is whole, whatever has gone around it.
        if is_past && !pool.tables.borrow_mut().container(container)?.snapshots.contains_key(&epoch) {
            // An aggregation that was permitted before may have gone beyond it.
            self.tell_slowly(ask, pool, container, Order::Readable { pool: pool.uuid, container, epoch })
                .await?;
        }
        let (request, command) = (record.request, Command::Snapshot { container, epoch, record });
        match ask {
            Some(ask) => self
                .admission
                .admit(ask)
                .and_then(|()| self.commands.apply_once(ask, pool, request, &command))?,
            // Nobody repeats a scheduled one, so it takes no place in the log of requests.
            None => drop(self.commands.apply(pool, &command)?),
        }
        pool.rdb.settled().await
    }

    /// Gives the targets of a container an order that may wait. Without `ask` it is for a schedule, and those take turns anyway.
    async fn tell_slowly(
        &self,
        ask: Option<&Ask<E>>,
        pool: &PoolState<E>,
        container: Uuid,
        order: Order,
    ) -> Result<(), Refusal> {
        let _place = match ask {
            Some(ask) => self.admission.slow_order_place(ask, pool).await?,
            None => None,
        };
        pool.targets_for(container).tell(order).await
    }

    /// The latest epoch of timed containers that a target of the pool may have given.
    async fn newest_epoch(&self, pool: &PoolState<E>) -> Result<Epoch, Refusal> {
        match self.leadership.is_wide {
            true => Ok(pool.targets().epoch_now().await?.max(self.time.epoch_now())),
            false => Ok(self.time.epoch_now()),
        }
    }

    /// Returns when an epoch of timed containers shows one moment: every change of that time has ended, and none comes any more.
    async fn settle(&self, pool: &Rc<PoolState<E>>, epoch: Epoch) -> Result<(), Refusal> {
        if self.leadership.is_wide && !self.env.has_defect(WAITING_TARGETS) {
            self.pass(epoch).await;
        }
        pool.on_all(async || pool.targets().tell(Order::Settle { pool: pool.uuid, epoch }).await).await
    }

    /// An epoch that shows one moment, without keeping it.
    pub async fn settled_epoch(&self, ask: &Ask<E>) -> Result<Epoch, Refusal> {
        let Settle { epoch, drains } = ask.body()?;
        let (pool, container) = self.pools.open_container(ask, Capabilities::READ)?;
        let known = {
            let mut tables = pool.tables.borrow_mut();
            let shown = tables.shown_to(ask.handle);
            let state = tables.container(container)?;
            let kept = state.snapshots.contains_key(&epoch).then_some(epoch);
            kept.or(shown)
                .or((state.settings.kind == ContainerKind::Transactional).then(|| state.epochs.hce()))
        };
        if known.is_none() && drains && epoch == EPOCH_NOW {
            self.tell_slowly(Some(ask), &pool, container, Order::Drain { pool: pool.uuid, container })
                .await?;
        }
        let newest = match known {
            Some(newest) => newest,
            None => self.newest_epoch(&pool).await?,
        };
        unless_future(epoch, newest, if known.is_none() { AHEAD_MAX_MS } else { 0 })?;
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
            let left_ms = end_ms.saturating_sub(now.0 / 1_000_000 + self.time.ahead.get());
            if left_ms == 0 {
                return;
            }
            self.env.clock().sleep_until(now + Duration::from_millis(left_ms)).await;
        }
    }

    /// Gives a snapshot up.
    pub(super) async fn snapshot_destroy(
        &self,
        ask: &Ask<E>,
        pool: &PoolState<E>,
        container: Uuid,
    ) -> Result<(), Refusal> {
        let (EpochRequest { epoch }, (.., is_administrators)) =
            (ask.body()?, self.handles.open_for_snapshots(ask)?);
        let is_users = |record: &SnapshotRecord| !record.is_administrators;
        if is_administrators
            && pool.tables.borrow_mut().container(container)?.snapshots.get(&epoch).is_some_and(is_users)
        {
            let text = "as an administrator you can destroy only the snapshots that were taken so";
            return Err(Refusal::new(Status::NOT_PERMITTED, text));
        }
        self.commands.apply_once(ask, pool, ask.request(), &Command::Release { container, epoch })?;
        pool.rdb.settled().await?;
        pool.targets().tell(Order::HistoryChanged { pool: pool.uuid, container }).await
    }

    /// One page of a container's snapshots.
    pub async fn snapshot_list(&self, ask: &Ask<E>) -> Result<SnapshotList, Refusal> {
        let request: SnapshotListRequest = ask.body()?;
        let (pool, container) = self.pools.open_container(ask, Capabilities::READ)?;
        let (snapshots, more) = {
            let mut tables = pool.tables.borrow_mut();
            let after = request.after.map_or(Bound::Unbounded, Bound::Excluded);
            let rest = tables.container(container)?.snapshots.range((after, Bound::Unbounded));
            let entry = |(epoch, record): (&Epoch, &records::SnapshotRecord)| SnapshotEntry {
                epoch: *epoch,
                name: record.name.clone(),
                scheduled: record.scheduled.is_some(),
            };
            page(rest.map(entry), ask.responder.body_bytes_max())
        };
        pool.rdb.settled().await?;
        Ok(SnapshotList { snapshots, more })
    }
}
