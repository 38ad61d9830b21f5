//! The admission of a change: under the quotas of its container, and beside the margin of its vpool.
//!
//! # Invariants
//!
//! * A gathered change is admitted like any other. It draws on its handle's credit only if that fails, or waits for a quota.
//! * A mount that stores for a recall never waits for a quota. That may take an aggregation, and the mount would be evicted.
//! * The wait for a quota ends with its handle. It keeps the files of the vpool open, and the count may need the next primary.

use std::time::Duration;

use daos_dsm::rpc::{credits::Draw, object::CallNumber};
use daos_dsm_base::{refusal::Refusal, wait_canaries::LOAN_BEFORE_CREDIT};
use daos_xstream::{Clock, Either, Env, race, rpc::Responder};

use crate::{
    Handle, check_awaited,
    object::ObjectService,
    space::{allowance::Pending, cost::Change, margin::Taken},
};

/// How often a change that waits for a quota looks at its caller, its handle and its credit.
const LOOK_AGAIN: Duration = Duration::from_millis(500);

/// A change that is admitted, and has not ended.
pub(crate) struct Admitted {
    _charged: Option<Pending>,
    _room: Taken,
}

impl<E: Env> Handle<E> {
    /// Admits a change if that takes no question. It is made in the same step, or [`admitted`](Self::admitted) follows.
    #[inline]
    pub(crate) fn admits(&self, change: Change<'_, '_>) -> bool {
        self.margin.admits(self.container.pool(), || change.room()) && self.allowance.take(change)
    }

    /// For such a change that has to wait.
    pub(crate) fn admitted(&self, change: Change<'_, '_>) -> Admitted {
        Admitted { _charged: Some(self.allowance.pending(change)), _room: self.margin.taken(change.room()) }
    }
}

impl<E: Env> ObjectService<E> {
    /// Admits a change, and asks the services what that takes. The caller keeps the result until the change has ended.
    pub(crate) async fn admit_change(
        &self,
        handle: &Handle<E>,
        call: Option<CallNumber>,
        change: Change<'_, '_>,
        responder: &Responder<E>,
    ) -> Result<Admitted, Refusal> {
        let (shared, pool, bytes) = (&self.target.shared, handle.pool, change.room());
        let ordinary = async {
            // The quota first: what it refuses must not lower the margin.
            let drawn = async { Box::pin(self.while_charged(handle, call, change, responder)).await };
            let charged = match race(self.charge(handle, call, change, responder), drawn).await {
                Either::First(charged) => charged?,
                Either::Second(drawn) => return drawn,
            };
            let room = handle.margin.take(shared, (pool, handle.container.pool()), bytes).await?;
            Ok(Admitted { _charged: charged, _room: room })
        };
        match ordinary.await {
            Err(refusal) if change.is_gathered() => {
                // A count must see it from before the question on.
                let charged = Some(handle.allowance.pending(change));
                let draw = self.draw_of(handle, call, change);
                let drawn = handle.margin.draw(shared, (pool, handle.uuid), draw, refusal);
                Ok(Admitted { _charged: charged, _room: Box::pin(drawn).await? })
            }
            admitted => admitted,
        }
    }

    /// Ends the wait for a quota: with its caller or its handle, or by a draw as soon as its mount has stopped gathering.
    async fn while_charged(
        &self,
        handle: &Handle<E>,
        call: Option<CallNumber>,
        change: Change<'_, '_>,
        responder: &Responder<E>,
    ) -> Result<Admitted, Refusal> {
        let (shared, clock) = (&self.target.shared, self.env.clock());
        loop {
            if change.is_gathered() && handle.margin.is_kept() && !self.env.has_defect(LOAN_BEFORE_CREDIT) {
                let (charged, draw) =
                    (Some(handle.allowance.pending(change)), self.draw_of(handle, call, change));
                if let Ok(Some(room)) =
                    handle.margin.ask_to_draw(shared, (handle.pool, handle.uuid), draw, false).await
                {
                    return Ok(Admitted { _charged: charged, _room: room });
                }
            }
            clock.sleep_until(clock.now() + LOOK_AGAIN).await;
            check_awaited(&self.env, responder)?;
            handle.check_open().map_err(|(status, text)| Refusal::new(status, text))?;
        }
    }

    fn draw_of(&self, handle: &Handle<E>, call: Option<CallNumber>, change: Change<'_, '_>) -> Draw {
        assert!(change.is_gathered(), "only a gathered change draws on a credit");
        let ordinal = self.target.siblings.ordinal(handle.pool);
        Draw { bytes: change.room(), call: call.map(|call| ((ordinal, call.client, call.slot), call.number)) }
    }
}
