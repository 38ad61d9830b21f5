//! Orders about container handles.

use daos_dsm::rpc::target::{CloseNumber, HandleInfo};
use daos_dsm_base::refusal::Refusal;
use daos_types::Epoch;
use daos_xstream::Env;
use uuid::Uuid;

use crate::Target;

impl<E: Env> Target<E> {
    /// Refuses a handle from now on, and ends its uses of objects.
    pub(super) fn revoke(&self, handle: Uuid, close: Option<CloseNumber>) {
        self.handles.revoke(handle, close);
        self.uses.handle_revoked(handle);
    }

    /// Makes durable what a handle has written up to `epoch`.
    pub(super) async fn flush_handle(&self, info: &HandleInfo, epoch: Epoch) -> Result<(), Refusal> {
        // Commits tell targets nothing; what they have raised since is told on the way.
        let known = self.install(info)?;
        // In one step with the beginning of the flush: what is written afterwards asks first.
        known.flush_begins(epoch);
        self.flush(info.pool).await
    }
}
