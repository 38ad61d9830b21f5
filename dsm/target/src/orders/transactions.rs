//! Orders between the vpools of a [transaction](crate::transaction). Their work ends when the vpool closes.

use daos_dsm::rpc::target::{Answer, IfHeld, TransactShare};
use daos_dsm_base::refusal::Refusal;
use daos_types::Epoch;
use daos_xstream::Env;
use uuid::Uuid;

use crate::{
    Target,
    transaction::executor::{Prepared, Role},
};

impl<E: Env> Target<E> {
    /// Holds the keys of a part without a promise, for a coordinator on the same engine.
    pub(super) async fn prepare(&self, share: &TransactShare, handle: Uuid) -> Result<Answer, Refusal> {
        let own = self.pools.transactions(share.pool)?;
        own.check_serving()?;
        own.unpromised.borrow_mut().insert(share.transaction);
        match own.run(self.executor.prepare(&own, (share, handle), (Role::Follows, IfHeld::Wait))).await? {
            Prepared::Since(_) => self.shared.epoch_now().map(Answer::Epoch),
            Prepared::Busy => Ok(Answer::Busy),
        }
    }

    /// Commits a promised part.
    pub(super) async fn keep_promise(
        &self,
        pool: Uuid,
        transaction: Uuid,
        epoch: Epoch,
    ) -> Result<(), Refusal> {
        let own = self.pools.transactions(pool)?;
        own.run(self.participant.keep_promise(&own, transaction, epoch)).await
    }

    /// Aborts a promised part.
    pub(super) async fn break_promise(&self, pool: Uuid, transaction: Uuid) -> Result<(), Refusal> {
        let own = self.pools.transactions(pool)?;
        own.run(self.participant.break_named(&own, transaction)).await
    }

    /// Tells a participant whether this vpool still coordinates a transaction.
    pub(super) fn outcome(&self, pool: Uuid, transaction: Uuid) -> Result<Answer, Refusal> {
        Ok(Answer::UnderWay(self.pools.transactions(pool)?.leading.borrow().contains(&transaction)))
    }

    /// Commits a part that comes with its order.
    pub(super) async fn carry(&self, share: &TransactShare, epoch: Epoch) -> Result<(), Refusal> {
        self.pools.check_destruction(share).await?;
        self.pools.transactions(share.pool)?.run(self.executor.carry(share, epoch)).await
    }
}
