//! Epochs of containers: held, flushed, committed, waited for, and kept as snapshots.
//!
//! ```text
//! identities.rs  identities of snapshots
//! schedules.rs   snapshots that schedules ask for
//! snapshots.rs   snapshots are taken, listed and destroyed
//! ```

use std::{rc::Rc, time::Duration};

use daos_dsm::{
    access::Capabilities,
    alias::alias_of,
    epochs::EpochState,
    rpc::{
        clocks::ClockReply,
        container,
        control::{COMMIT_HANDLES_MAX, ContainerKind, EpochCommit, EpochDiscard, EpochRequest},
        target::{HandleInfo, Order},
    },
    timeline::ClockLog,
};
use daos_dsm_base::refusal::Refusal;
use daos_dsm_target::{SPREAD_MS, TICK_MS};
use daos_types::{Epoch, EpochRange};
use daos_xstream::{Clock, Env, rpc::Status, timeout};
use uuid::Uuid;

use super::{
    Ask,
    admission::{Admission, WAIT_MAX},
    command::{Command, Commands, unless_timed},
    handles::Handles,
    leadership::Leadership,
    pools::Pools,
    state::PoolState,
    time_of_day::TimeOfDay,
};
use crate::clock_canaries::COUNTED_GAP;

mod identities;
mod schedules;
mod snapshots;

/// Answers requests about epochs and snapshots.
pub struct Epochs<E: Env> {
    env: E,
    leadership: Rc<Leadership<E>>,
    time: Rc<TimeOfDay<E>>,
    pools: Rc<Pools<E>>,
    admission: Rc<Admission<E>>,
    commands: Rc<Commands<E>>,
    handles: Rc<Handles<E>>,
}

impl<E: Env> Epochs<E> {
    pub fn new(
        env: &E,
        leadership: &Rc<Leadership<E>>,
        time: &Rc<TimeOfDay<E>>,
        pools: &Rc<Pools<E>>,
        admission: &Rc<Admission<E>>,
        commands: &Rc<Commands<E>>,
        handles: &Rc<Handles<E>>,
    ) -> Rc<Self> {
        Rc::new(Self {
            env: env.clone(),
            leadership: leadership.clone(),
            time: time.clone(),
            pools: pools.clone(),
            admission: admission.clone(),
            commands: commands.clone(),
            handles: handles.clone(),
        })
    }

    /// The procedures that answer with the handle's epochs.
    pub async fn serve(&self, ask: &Ask<E>, procedure: u8) -> Result<(Rc<PoolState<E>>, Uuid), Refusal> {
        let needed = match procedure {
            container::EPOCH_QUERY | container::EPOCH_SLIP | container::EPOCH_WAIT => Capabilities::READ,
            // It checks the handle itself.
            container::SNAPSHOT_DESTROY => Capabilities::NONE,
            _ => Capabilities::WRITE,
        };
        let (pool, container) = self.pools.open_container(ask, needed)?;
        let handle = ask.handle;
        let kind = pool.tables.borrow_mut().container(container)?.settings.kind;
        if kind == ContainerKind::Timed {
            self.timed_epochs(ask, procedure, &pool, container).await?;
            return Ok((pool, container));
        }
        match procedure {
            // Meanwhile nobody can say which epochs it holds. Its user asks that first when he takes it over from a process that has died.
            container::EPOCH_QUERY => {
                pool.tables.borrow_mut().container(container)?.epochs.undisturbed(handle)?;
            }
            container::EPOCH_HOLD => {
                pool.tables.borrow().unless_copy(handle)?;
                self.hold(&pool, container, handle, ask.body::<EpochRequest>()?.epoch).await?
            }
            container::EPOCH_SLIP => {
                let epoch = ask.body::<EpochRequest>()?.epoch;
                self.commands.apply(&pool, &Command::Slip { container, handle, epoch })?;
            }
            container::EPOCH_FLUSH => {
                self.flush(&pool, container, handle, ask.body::<EpochRequest>()?.epoch).await?;
            }
            container::EPOCH_DISCARD => {
                let asked = ask.body::<EpochDiscard>()?.range;
                let info = pool.tables.borrow().info(pool.uuid, handle)?;
                let range = pool.begin_discard(container, handle, asked)?;
                // Each target must know the handle: what waits there for being told of it comes after the discard.
                let discarded = pool.on_all(async || {
                    self.handles.tell(&pool, info).await?;
                    self.handles.discard_everywhere(&pool, &info, range).await
                });
                match discarded.await {
                    Ok(()) => {
                        pool.tables.borrow_mut().container(container)?.epochs.discarded(handle, range)?
                    }
                    Err(refusal) => {
                        pool.discard_failed(container, handle);
                        return Err(refusal);
                    }
                }
            }
            container::EPOCH_WAIT => {
                let epoch = ask.body::<EpochRequest>()?.epoch;
                // Whoever wants to wait longer asks again: a place among the requests in progress is not for ever.
                let end = ask.responder.deadline().min(self.env.clock().now() + WAIT_MAX);
                let waited = timeout(self.env.clock(), end, async {
                    while pool.tables.borrow_mut().container(container)?.epochs.hce() < epoch {
                        // The connection's end, or the handle's, ends the wait too.
                        pool.committed.notified().await;
                        if !ask.responder.is_wanted() {
                            return Err(Status::BAD_HANDLE.into());
                        }
                        pool.tables.borrow().open_handle(handle)?;
                    }
                    Ok::<(), Refusal>(())
                });
                waited.await.map_err(|_| Refusal::from(Status::TIMED_OUT))??;
            }
            container::SNAPSHOT_DESTROY => self.snapshot_destroy(ask, &pool, container).await?,
            _ => return Err(Status::NO_SUCH_PROCEDURE.into()),
        }
        Ok((pool, container))
    }

    /// The same for a container whose epochs are times, and commit themselves.
    async fn timed_epochs(
        &self,
        ask: &Ask<E>,
        procedure: u8,
        pool: &Rc<PoolState<E>>,
        container: Uuid,
    ) -> Result<(), Refusal> {
        match procedure {
            // What was acknowledged is on media.
            container::EPOCH_QUERY | container::EPOCH_FLUSH | container::EPOCH_SLIP => Ok(()),
            container::EPOCH_WAIT => {
                let epoch = ask.body::<EpochRequest>()?.epoch;
                let end = ask.responder.deadline().min(self.env.clock().now() + WAIT_MAX);
                // The caller's next change must get a later epoch, also from an engine whose clock is behind.
                let spread_ms = if self.leadership.is_wide { SPREAD_MS } else { 0 };
                let over_ms = (epoch.0 / TICK_MS * TICK_MS).saturating_add(TICK_MS + spread_ms);
                loop {
                    let now = self.env.clock().now();
                    let left_ms = over_ms.saturating_sub(now.0 / 1_000_000 + self.time.ahead.get());
                    if left_ms == 0 {
                        return Ok(());
                    }
                    if now >= end || !ask.responder.is_wanted() {
                        if self.env.has_defect(daos_dsm_base::rogue_canaries::ENDLESS_WAIT) {
                            std::future::pending::<()>().await;
                        }
                        return Err(Status::TIMED_OUT.into());
                    }
                    // The clock may be set ahead meanwhile, so no sleep is longer than a tick.
                    let pause = Duration::from_millis(left_ms.min(TICK_MS));
                    self.env.clock().sleep_until(end.min(now + pause)).await;
                }
            }
            container::SNAPSHOT_DESTROY => self.snapshot_destroy(ask, pool, container).await,
            container::EPOCH_HOLD | container::EPOCH_DISCARD => {
                unless_timed(pool.tables.borrow_mut().container(container)?)
            }
            _ => Err(Status::NO_SUCH_PROCEDURE.into()),
        }
    }

    async fn hold(
        &self,
        pool: &Rc<PoolState<E>>,
        container: Uuid,
        handle: Uuid,
        epoch: Epoch,
    ) -> Result<(), Refusal> {
        let given_up =
            pool.tables.borrow_mut().container(container)?.epochs.given_up_by_hold(handle, epoch)?;
        match given_up {
            Some(range) => self.raise_hold(pool, container, handle, range, epoch).await?,
            None => {
                self.commands.apply(pool, &Command::Hold { container, handle, epoch, discarded: None })?;
            }
        }
        pool.tables.borrow_mut().begin_hold(handle);
        pool.rdb.settled().await?;
        // A hold that was raised may have been all that was in the way of other handles' commits.
        pool.committed.notify_all();
        self.handles.tell_handle(pool, handle).await
    }

    /// A hold that gives up `range`. Targets refuse writes there first: one that was under way would otherwise come after
    /// the discard, and be committed with a later epoch. Then it is discarded, and then the hold is what it is.
    async fn raise_hold(
        &self,
        pool: &Rc<PoolState<E>>,
        container: Uuid,
        handle: Uuid,
        range: EpochRange,
        epoch: Epoch,
    ) -> Result<(), Refusal> {
        let range = pool.begin_discard(container, handle, range)?;
        pool.tables.borrow_mut().begin_hold(handle);
        let result = async {
            let info = pool.tables.borrow().info(pool.uuid, handle)?;
            pool.on_all(async || {
                self.handles
                    .tell(pool, HandleInfo { lhe: Epoch(range.high.0.saturating_add(1)), ..info })
                    .await?;
                self.handles.discard_everywhere(pool, &info, range).await
            })
            .await?;
            self.commands.apply(pool, &Command::Hold { container, handle, epoch, discarded: Some(range) })
        };
        let Err(refusal) = result.await else { return Ok(()) };
        pool.discard_failed(container, handle);
        pool.tables.borrow_mut().begin_hold(handle);
        // What cannot be told now is told with the next hold or flush.
        if let Err(untold) = self.handles.tell_handle(pool, handle).await {
            tracing::warn!(handle = %alias_of(handle), error = untold.message, "a hold that failed could not be taken back everywhere");
        }
        Err(refusal)
    }

    async fn flush(
        &self,
        pool: &Rc<PoolState<E>>,
        container: Uuid,
        handle: Uuid,
        epoch: Epoch,
    ) -> Result<(), Refusal> {
        let begun = pool.tables.borrow_mut().container(container)?.epochs.begin_flush(handle, epoch)?;
        let info = pool.tables.borrow().info(pool.uuid, handle)?;
        pool.on_all(async || pool.targets_for(container).tell(Order::Flush { handle: info, epoch }).await)
            .await?;
        Ok(pool.tables.borrow_mut().container(container)?.epochs.flushed(handle, begun)?)
    }

    /// A target asks whether a handle may write at an epoch that it has flushed before. If so, the flush counts no more.
    pub fn rewrite(&self, handle: Uuid, epoch: Epoch) -> Result<(), Refusal> {
        for pool in self.pools.served().values() {
            let mut tables = pool.tables.borrow_mut();
            if let Some(container) = tables.container_of.get(&handle).copied() {
                return Ok(tables.container(container)?.epochs.rewritten(handle, epoch)?);
            }
        }
        Err(Refusal::new(Status::BAD_HANDLE, "the container handle is not open"))
    }

    pub async fn commit(&self, ask: &Ask<E>) -> Result<Vec<EpochState>, Refusal> {
        let request: EpochCommit = ask.body()?;
        let count = request.commits.len();
        if count == 0 || count > COMMIT_HANDLES_MAX {
            let message = format!("a commit names 1 to {COMMIT_HANDLES_MAX} handles, not {count}");
            return Err(Refusal::new(Status::INVALID, message));
        }
        let pool = self.pools.pool_of(ask.handle, &ask.responder)?;
        let mut states = Vec::with_capacity(count);
        for (handle, _) in &request.commits {
            pool.tables.borrow().container_handle(*handle, Capabilities::WRITE)?;
            self.pools.used(&pool, *handle, &ask.responder);
        }
        self.commands.apply(&pool, &Command::Commit { commits: request.commits.clone() })?;
        for (handle, _) in &request.commits {
            let mut tables = pool.tables.borrow_mut();
            let (container, _) = tables.open_handle(*handle)?;
            states.push(tables.container(container)?.epochs.query(*handle)?);
        }
        pool.rdb.settled().await?;
        pool.committed.notify_all();
        Ok(states)
    }

    /// The ranges of a container's epochs that a target may aggregate. `theirs` is that target's present epoch.
    pub async fn history_to_drop(
        &self,
        pool: Uuid,
        container: Uuid,
        keep_ms_max: u64,
        theirs: Epoch,
    ) -> Result<Vec<EpochRange>, Refusal> {
        let pool = self.pools.served().get(&pool).cloned();
        let Some(pool) = pool else { return Ok(Vec::new()) };
        let ranges = {
            let mut tables = pool.tables.borrow_mut();
            if tables.destroying.contains_key(&container)
                || tables.is_read_only()
                || self.time.is_clock_log_unread.get()
            {
                return Ok(Vec::new());
            }
            let (now, clock) = (self.env.clock().now(), self.time.epoch_now().min(theirs));
            let (log, empty) = (self.time.clock_log.borrow(), ClockLog::default());
            let log = if self.env.has_defect(COUNTED_GAP) { &empty } else { &*log };
            tables.container(container).map(|state| state.history_to_drop(now, clock, log, keep_ms_max))
        };
        // Who was frozen may lead no more, and know nothing of a snapshot. One that was just destroyed may come back.
        pool.rdb.settled().await?;
        ranges
    }

    /// The ranges in which a target may free the data of dead files. An epoch of a transactional container is whole, or gone.
    pub async fn history_to_hollow(
        &self,
        pool: Uuid,
        container: Uuid,
        theirs: Epoch,
    ) -> Result<Vec<EpochRange>, Refusal> {
        let kind =
            |pool: &Rc<PoolState<E>>| Some(pool.tables.borrow().containers.get(&container)?.settings.kind);
        let is_timed = self.pools.served().get(&pool).and_then(kind) == Some(ContainerKind::Timed);
        if is_timed { self.history_to_drop(pool, container, 0, theirs).await } else { Ok(Vec::new()) }
    }

    pub async fn clock_reply(&self, ask: &Ask<E>) -> Result<ClockReply, Refusal> {
        self.pools.pool_of(ask.handle, &ask.responder)?;
        let log = self.time.clock_log.borrow().clone();
        self.leadership.leads_still().await?;
        Ok(ClockReply { now_ms: self.time.epoch_ms(), log })
    }
}
