//! The admission of a change: under the quotas of its container, and beside the margin of its vpool.
//!
//! # Invariant
//!
//! * A gathered change is admitted like any other. It draws on its handle's credit only after that has failed.

use daos_dsm::rpc::{credits::Draw, object::CallNumber};
use daos_xstream::{Env, rpc::Responder};

use super::{Handle, allowance::Pending, cost::Change, margin::Taken, object::ObjectService};
use crate::refusal::Refusal;

/// A change that is admitted, and has not ended.
pub(super) struct Admitted {
    _charged: Option<Pending>,
    _room: Taken,
}

impl<E: Env> Handle<E> {
    /// Admits a change if that takes no question. It is made in the same step, or [`admitted`](Self::admitted) follows.
    #[inline]
    pub(super) fn admits(&self, change: Change<'_, '_>) -> bool {
        self.margin.admits(self.container.pool(), || change.room()) && self.allowance.take(change)
    }

    /// For such a change that has to wait.
    pub(super) fn admitted(&self, change: Change<'_, '_>) -> Admitted {
        Admitted { _charged: Some(self.allowance.pending(change)), _room: self.margin.taken(change.room()) }
    }
}

impl<E: Env> ObjectService<E> {
    /// Admits a change, and asks the services what that takes. The caller keeps the result until the change has ended.
    pub(super) async fn admit_change(
        &self,
        handle: &Handle<E>,
        call: Option<CallNumber>,
        change: Change<'_, '_>,
        responder: &Responder<E>,
    ) -> Result<Admitted, Refusal> {
        let (shared, pool, bytes) = (&self.target.shared, handle.pool, change.room());
        let ordinary = async {
            // The quota first: what it refuses must not lower the margin.
            let charged = self.charge(handle, call, change, responder).await?;
            let room = handle.margin.take(shared, (pool, handle.container.pool()), bytes).await?;
            Ok(Admitted { _charged: charged, _room: room })
        };
        match ordinary.await {
            Err(refusal) if change.is_gathered() => {
                let ordinal = self.target.siblings.ordinal(pool);
                let call = call.map(|call| ((ordinal, call.client, call.slot), call.number));
                // A count must see it from before the question on.
                let charged = Some(handle.allowance.pending(change));
                let drawn = handle.margin.draw(shared, (pool, handle.uuid), Draw { bytes, call }, refusal);
                Ok(Admitted { _charged: charged, _room: Box::pin(drawn).await? })
            }
            admitted => admitted,
        }
    }
}
