//! Containers that are destroyed.
//!
//! # Invariants
//!
//! * The first step is a mark in the metadata store, and nothing else is done before it is settled. So whatever a crash
//!   leaves, a container is there with all it holds, or it is marked.
//! * A marked container never comes back: nobody opens it, no list has it, its label is free. What was cut short is taken
//!   up again, after a restart too, until it is done.
//! * The records go last, the mark with them; before, all that is left to do follows from them.

use std::{rc::Rc, time::Duration};

use daos_dsm::rpc::{
    control::{ContainerDestroy, Name},
    target::Order,
};
use daos_dsm_base::refusal::Refusal;
use daos_xstream::{Clock, Env, Time, race, rpc::Status};
use uuid::Uuid;

use super::Containers;
use crate::pool_service::{
    Ask, RETRY_INTERVAL,
    command::Command,
    state::{Destruction, PoolState, unless_reserved},
};

/// The longest pause before the destruction of a container is tried again.
const RETRY_INTERVAL_MAX: Duration = Duration::from_secs(60);
/// Records that are removed in one step: a step must fit into the log.
const RECORDS_AT_ONCE: usize = 64;

impl<E: Env> Containers<E> {
    pub async fn destroy(&self, ask: &Ask<E>) -> Result<(), Refusal> {
        let request: ContainerDestroy = ask.body()?;
        unless_reserved(&Name::Uuid(request.container))?;
        let pool = self.pools.pool_of(ask.handle, &ask.responder)?;
        if !self.begin_destroying(&pool, ask.handle, &request)? {
            // It was destroyed, and the reply was lost. Whoever did it may not have heard yet that it is so for good.
            return pool.rdb.settled().await;
        }
        let result = self.destroy_marked(&pool, request.container).await;
        if result.is_err() {
            // Whoever asked may not come back.
            self.halted.notify_one();
        }
        match result {
            // The rest only waits for an engine that is not there.
            Err(_) if pool.targets().miss_one() => pool.rdb.settled().await,
            result => result,
        }
    }

    /// Marks a container, unless it is marked already and only has to be taken up again; false if there is none.
    fn begin_destroying(
        &self,
        pool: &PoolState<E>,
        pool_handle: Uuid,
        request: &ContainerDestroy,
    ) -> Result<bool, Refusal> {
        let ContainerDestroy { container, force } = *request;
        self.commands.apply(pool, &Command::Mark { asking: pool_handle, container, force })?;
        match pool.tables.borrow_mut().destroying.get_mut(&container) {
            None => Ok(false),
            Some(Destruction { under_way: true, .. }) => {
                Err(Refusal::new(Status::TRY_AGAIN, "the container is being destroyed"))
            }
            Some(halted) => {
                halted.under_way = true;
                Ok(true)
            }
        }
    }

    /// Destroys what is marked and under way, or leaves it halted, to be taken up again after a while.
    async fn destroy_marked(&self, pool: &Rc<PoolState<E>>, container: Uuid) -> Result<(), Refusal> {
        assert!(
            pool.tables.borrow().destroying.get(&container).is_some_and(|how_far| how_far.under_way),
            "a destruction begins with the mark"
        );
        let result = self.remove_marked(pool, container).await;
        if result.is_err()
            && let Some(how_far) = pool.tables.borrow_mut().destroying.get_mut(&container)
        {
            let due = self.env.clock().now() + pause_after(how_far.failures);
            *how_far = Destruction { under_way: false, failures: how_far.failures.saturating_add(1), due };
        }
        result
    }

    async fn remove_marked(&self, pool: &Rc<PoolState<E>>, container: Uuid) -> Result<(), Refusal> {
        pool.rdb.settled().await?;
        // Nobody opens it any more, so these are all.
        let handles: Vec<Uuid> = match pool.tables.borrow().containers.get(&container) {
            Some(state) => state.handles.keys().copied().collect(),
            None => Vec::new(),
        };
        for handle in handles {
            self.handles.close(pool, handle).await?;
        }
        if pool.tables.borrow_mut().container(container).is_ok_and(|state| !state.handles.is_empty()) {
            return Err(Refusal::new(Status::TRY_AGAIN, "an engine is not there that has to be told"));
        }
        // A transaction that was decided before could bring a part of the container back.
        pool.targets().tell(Order::Quiesce { pool: pool.uuid, container }).await?;
        pool.targets().tell(Order::ContainerDestroy { pool: pool.uuid, container }).await?;
        for some in pool.records_below(container)?.chunks(RECORDS_AT_ONCE) {
            self.commands.apply(pool, &Command::Forget { records: some.to_vec() })?;
            pool.rdb.settled().await?;
        }
        self.commands.apply(pool, &Command::Remove { container })?;
        pool.committed.notify_all();
        pool.rdb.settled().await
    }

    /// An engine is back: what had to wait for it is due.
    pub fn take_up_what_waits(&self) {
        for pool in self.pools.served().values() {
            let now = self.env.clock().now();
            pool.tables.borrow_mut().destroying.values_mut().for_each(|how_far| how_far.due = now);
        }
        self.halted.notify_one();
        self.handles.wake_sweep();
    }

    /// Takes up, for ever, what was cut short.
    pub async fn finish_destroying(&self) {
        loop {
            let mut next = Time::NEVER;
            let pools: Vec<_> = self.pools.served().values().cloned().collect();
            for pool in pools {
                next = next.min(self.finish_in(&pool).await);
            }
            let _ = race(self.halted.notified(), self.env.clock().sleep_until(next)).await;
        }
    }

    /// Takes up what is due in one pool, each container once: one that cannot be destroyed keeps no other waiting. Returns when
    /// the next is due.
    async fn finish_in(&self, pool: &Rc<PoolState<E>>) -> Time {
        let now = self.env.clock().now();
        let is_due = |how_far: &Destruction| !how_far.under_way && how_far.due <= now;
        let due: Vec<Uuid> = {
            let tables = pool.tables.borrow();
            let due = tables.destroying.iter().filter(|(_, how_far)| is_due(how_far));
            due.map(|(container, _)| *container).collect()
        };
        for container in due {
            match pool.tables.borrow_mut().destroying.get_mut(&container) {
                Some(how_far) if is_due(how_far) => how_far.under_way = true,
                // Somebody asked, and was faster.
                _ => continue,
            }
            tracing::info!(%container, pool = %pool.uuid, "taking up the destruction of a container");
            if let Err(refusal) = self.destroy_marked(pool, container).await {
                tracing::warn!(
                    %container,
                    error = refusal.message,
                    "a container could not be destroyed; it will be tried again"
                );
            }
        }
        let tables = pool.tables.borrow();
        let halted = tables.destroying.values().filter(|how_far| !how_far.under_way);
        halted.map(|how_far| how_far.due).min().unwrap_or(Time::NEVER)
    }
}

/// How long to leave a container alone that could not be destroyed, and had failed so often before.
fn pause_after(failures: u32) -> Duration {
    (RETRY_INTERVAL * 2u32.saturating_pow(failures.min(16))).min(RETRY_INTERVAL_MAX)
}
