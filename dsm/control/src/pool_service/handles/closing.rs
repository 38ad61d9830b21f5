//! Container handles are closed, and what they have not committed is discarded.

use std::rc::Rc;

use daos_dsm::{
    access::Capabilities,
    alias::{alias_of, candidates},
    epochs::EpochState,
    rpc::{
        control::{ContainerKind, HandlesClosed},
        target::{HandleInfo, Order},
    },
};
use daos_dsm_base::{handle_canaries::FORGOTTEN_CLOSE, refusal::Refusal};
use daos_types::{Epoch, EpochRange};
use daos_xstream::{Bug, Env, Rng, rpc::Status};
use uuid::Uuid;

use super::Handles;
use crate::pool_service::{
    Ask, Targets,
    command::Command,
    state::{Missed, PoolState},
};

impl<E: Env> Handles<E> {
    /// Closes the container handle of a request.
    pub async fn close_own(&self, ask: &Ask<E>) -> Result<(), Refusal> {
        match self.pools.pool_of(ask.handle, &ask.responder) {
            Ok(pool) => self.close(&pool, ask.handle).await,
            // It was closed, and the reply was lost.
            Err(refusal) if refusal.status == Status::BAD_HANDLE => self.closed_before(ask.handle).await,
            Err(refusal) => Err(refusal),
        }
    }

    /// Closes the other handles that the same user has open for writing.
    pub async fn close_others(&self, ask: &Ask<E>) -> Result<EpochState, Refusal> {
        let (pool, container) = self.pools.open_container(ask, Capabilities::WRITE)?;
        let close_all = async {
            self.count_eviction(&pool, container)?;
            let others = pool.tables.borrow().others_of_user(container, ask.handle);
            for other in others {
                self.close(&pool, other).await?;
            }
            Ok(())
        };
        self.admission.work_once(ask, &pool, close_all).await?;
        self.settled_state(&pool, container, ask.handle).await
    }

    /// Closes a handle, whether its owner asks for it or it is evicted: no target takes it any more, then what it did not
    /// commit is discarded, then it is gone. A crash in between leaves it open, to be closed again. A failure in between
    /// leaves a handle that can only be closed, which is tried again until it succeeds.
    ///
    /// Nobody waits for an engine that is not there. That one gives up what the handle wrote before it serves again, whoever leads then.
    /// Until then there is a record of the handle.
    pub async fn close(&self, pool: &Rc<PoolState<E>>, handle: Uuid) -> Result<(), Refusal> {
        let open = pool.tables.borrow().container_of.get(&handle).copied();
        let Some(container) = open else { return pool.rdb.settled().await };
        let (info, range, first) = {
            let tables = &mut *pool.tables.borrow_mut();
            let state = tables.container(container)?;
            let is_left = state.handles.get(&handle).is_some_and(|open| open.flags.is_left());
            // Who holds nothing has written nothing that is not committed.
            let range = match is_left || state.epochs.handle(handle)?.lhe.is_some() {
                true => state.epochs.uncommitted(handle)?,
                false => EpochRange { low: Epoch::MAX, high: Epoch::ZERO },
            };
            if state.handles.get(&handle).is_some_and(|open| open.closing) {
                return Err(Refusal::new(Status::TRY_AGAIN, "the handle is being closed"));
            }
            let info = tables.info_of_any(pool.uuid, handle)?;
            let mut first = true;
            if let Some(open) = tables.container(container)?.handles.get_mut(&handle) {
                open.closing = true;
                first = !open.revoked;
            }
            (info, range, first)
        };
        let result = self.close_everywhere(pool, &info, range).await;
        if result.is_err()
            && let Ok(state) = pool.tables.borrow_mut().container(info.container)
            && let Some(open) = state.handles.get_mut(&handle)
        {
            open.closing = false;
            // Whoever asked may not come back. The sweep does, at intervals of its own from the second time on.
            if first {
                self.lost.notify_one();
            }
        }
        result
    }

    async fn close_everywhere(
        &self,
        pool: &Rc<PoolState<E>>,
        info: &HandleInfo,
        range: EpochRange,
    ) -> Result<(), Refusal> {
        let (info, handle) = (*info, info.handle);
        if let Some(open) = pool.tables.borrow_mut().container(info.container)?.handles.get_mut(&handle) {
            open.revoked = true;
        }
        if !self.env.planted(Bug::SkippedRevocation) {
            self.holders(pool, handle).await.tell(self.revocation(pool, handle)).await?;
        }
        let is_timed = info.kind == ContainerKind::Timed;
        let HandleInfo { container, cookie, .. } = info;
        if !(range.is_empty() || is_timed || self.env.planted(Bug::SkippedDiscard)) {
            let discard = Order::Discard { pool: pool.uuid, container, cookie, range };
            let all_know = pool.targets_for(container).tell_those_there(discard).await?;
            if !all_know && !self.env.planted(Bug::ForgottenAbsence) {
                self.commands.apply(pool, &Command::Leave { container, handle })?;
                pool.committed.notify_all();
                // The engine may be back by now.
                self.lost.notify_one();
                return Self::settle_close(pool, handle).await;
            }
        }
        let removal = self.commands.apply(pool, &Command::Close { container, handle })?;
        pool.askers.forget(handle);
        self.closed.note(handle);
        Self::settle_close(pool, handle).await?;
        if let Some(removal) = removal {
            pool.tables.borrow_mut().removal_settled(removal);
        }
        pool.committed.notify_all();
        Ok(())
    }

    /// Waits until a close's last command is settled. Only then may targets forget the close.
    async fn settle_close(pool: &PoolState<E>, handle: Uuid) -> Result<(), Refusal> {
        let mark = pool.closes.borrow_mut().submit(handle);
        pool.rdb.settled().await?;
        pool.closes.borrow_mut().finish(mark);
        Ok(())
    }

    /// The order that has targets refuse a handle.
    fn revocation(&self, pool: &PoolState<E>, handle: Uuid) -> Order {
        let mut close = pool.closes.borrow_mut().begin(handle, || self.env.rng().next_u64());
        if self.env.has_defect(FORGOTTEN_CLOSE) {
            close.oldest = close.number;
        }
        Order::HandleClose { handle, close }
    }

    pub async fn discard_everywhere(
        &self,
        state: &PoolState<E>,
        info: &HandleInfo,
        range: EpochRange,
    ) -> Result<(), Refusal> {
        // What was acknowledged in a timed container is there for good, whoever wrote it.
        if range.is_empty() || info.kind == ContainerKind::Timed {
            return Ok(());
        }
        let HandleInfo { pool, container, cookie, .. } = *info;
        state.targets_for(container).tell(Order::Discard { pool, container, cookie, range }).await
    }

    /// Has targets that were away give up what handles had written, and not committed, that were closed meanwhile.
    pub async fn discard_missed(
        &self,
        state: &PoolState<E>,
        back: &Targets<E>,
        missed: &[Missed],
    ) -> Result<(), Refusal> {
        for &(container, cookie, range) in missed {
            back.tell(Order::Discard { pool: state.uuid, container, cookie, range }).await?;
        }
        Ok(())
    }

    /// Answers the repetition of a request to close a handle that is gone: whoever closed it may still wait for that to be
    /// settled. It asks the pool that had the handle and no other, which may have failed or be busy.
    pub(super) async fn closed_before(&self, handle: Uuid) -> Result<(), Refusal> {
        let had_it = |pool: &&Rc<PoolState<E>>| pool.tables.borrow().is_being_removed(handle);
        let pool = self.pools.served().values().find(had_it).cloned();
        match pool {
            Some(pool) => pool.rdb.settled().await,
            None => self.leadership.leads_still().await,
        }
    }

    pub async fn handles_closed(&self, ask: &Ask<E>) -> Result<HandlesClosed, Refusal> {
        let HandlesClosed { mut handles } = ask.body()?;
        let (pool, container) = self.pools.open_container(ask, Capabilities::READ)?;
        handles.retain(|name| {
            let tables = pool.tables.borrow();
            !tables.container_of.range(candidates(*name)).any(|(handle, open_for)| {
                *open_for == container && (handle == name || alias_of(*handle) == *name)
            })
        });
        pool.rdb.settled().await?;
        Ok(HandlesClosed { handles })
    }

    /// Those of `handles` that a container does not have open. Without handles it tells whether the container can still be opened.
    pub async fn closed_among(
        &self,
        pool: Uuid,
        container: Uuid,
        mut handles: Vec<Uuid>,
    ) -> Result<Vec<Uuid>, Refusal> {
        // It is being opened again. Its containers must not pass for destroyed.
        if self.pools.broken.borrow().contains_key(&pool) {
            return Err(Status::TRY_AGAIN.into());
        }
        let pool = self.pools.served().get(&pool).cloned().ok_or(Status::NOT_FOUND)?;
        let sorted = match handles.is_empty() && pool.tables.borrow().destroying.contains_key(&container) {
            true => Err(Refusal::new(Status::NOT_FOUND, "the container is being destroyed")),
            false => (pool.tables.borrow_mut().container(container))
                .map(|state| handles.retain(|handle| !state.handles.contains_key(handle))),
        };
        // One that was just closed may be open under the next leader.
        pool.rdb.settled().await?;
        sorted.map(|()| handles)
    }
}
