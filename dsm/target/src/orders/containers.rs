//! Orders that remove data: the uncommitted writes of a handle, or a whole container.

use std::time::Duration;

use daos_dsm_base::{
    refusal::{Refusal, reserved},
    reserved::is_reserved,
};
use daos_types::{Cookie, EpochRange};
use daos_vos::Error;
use daos_xstream::{Clock, Env, rpc::Status};
use uuid::Uuid;

use crate::{Target, vpool_table::Destruction};

/// How long transactions may take to end whose container is to be destroyed. They end at once, unless media have failed.
const QUIESCE_MAX: Duration = Duration::from_secs(30);

impl<E: Env> Target<E> {
    /// Forgets the writes of a cookie in a range of epochs; durable on return.
    pub(super) async fn discard(
        &self,
        pool: Uuid,
        container: Uuid,
        cookie: Cookie,
        range: EpochRange,
    ) -> Result<(), Refusal> {
        let vpool = self.pools.vpool(pool)?;
        self.handles.note_discarded((pool, container), cookie, range);
        let discarded = match vpool.container_open(container) {
            // Nothing was ever written here.
            Err(Error::NotFound(_)) => return Ok(()),
            Ok(store) => store.discard(cookie, range).await,
            Err(error) => Err(error),
        };
        let sealed = match discarded {
            // The container shows nothing here any more. Its handle must still close, and its engine join.
            Err(error) if vpool.is_lost(&error) => {
                tracing::error!(%pool, %container, %error, "this target's part of the container is lost; see \"A damaged page\" in docs/recovery.md");
                vpool.changed()
            }
            sealed => sealed?,
        };
        self.handles.note_discarded((pool, container), cookie, range);
        let _ = vpool.persisted(sealed).await?;
        Ok(())
    }

    /// Marks a container as destroyed, and waits for the transactions that were decided until now.
    pub(super) async fn quiesce(&self, pool: Uuid, container: Uuid) -> Result<(), Refusal> {
        self.pools.destroyed.borrow_mut().insert((pool, container), Destruction::Begun);
        self.uses.container_destroyed(pool, container);
        let text = "a transaction of the container does not end";
        match self.await_decided(pool, self.shared.epoch_now()?, (QUIESCE_MAX, text)).await {
            Err(refusal) if refusal.status == Status::NOT_FOUND => Ok(()),
            ended => ended,
        }
    }

    /// Destroys a container's store, after revoking what is left of its handles; durable on return.
    pub(super) async fn container_destroy(&self, pool: Uuid, container: Uuid) -> Result<(), Refusal> {
        if is_reserved(container) {
            return Err(reserved());
        }
        let handles =
            self.handles.matching(|handle| handle.pool == pool && handle.container_uuid == container);
        handles.into_iter().for_each(|handle| self.handles.revoke(handle, None));
        self.allowances.forget(|of| of == (pool, container));
        // Advice about its history must not reach a later container of the same UUID.
        self.aging.age_again(pool, container);
        let vpool = self.pools.vpool(pool)?;
        let sealed = vpool.container_destroy(container).await?;
        let _ = vpool.persisted(sealed).await?;
        // What was decided before may have left notes meanwhile.
        self.uses.container_destroyed(pool, container);
        if let Some(destruction) = self.pools.destroyed.borrow_mut().get_mut(&(pool, container)) {
            *destruction = Destruction::Done(self.env.clock().now());
        }
        Ok(())
    }
}
