//! Replaces an access list only if it is still the one that the client has edited.

use daos_dsm::{
    access::{Capabilities, Resource},
    rpc::control::SwapAcl,
};
use daos_xstream::Env;

use super::{Ask, PoolService, command::Command};
use crate::refusal::Refusal;

impl<E: Env> PoolService<E> {
    /// Returns whether this request has replaced the list, now or in an earlier attempt.
    pub(super) async fn swap_acl(&self, ask: &Ask<E>, resource: Resource) -> Result<bool, Refusal> {
        let (SwapAcl { before, acl, request }, asking) = (ask.body()?, ask.handle);
        let pool = self.pool_of(asking, &ask.responder)?;
        // The answer tells something about the list, so the permission is checked first.
        let is_unchanged = || {
            let tables = pool.tables.borrow();
            let ownership = match resource {
                Resource::Pool => {
                    let user = tables.pool_handle(asking, Capabilities::NONE)?.user();
                    tables.pool_rights(user).require(Capabilities::SET_ACL)?;
                    &tables.record.ownership
                }
                Resource::Container => tables.container_ownership(asking, Capabilities::SET_ACL)?.0,
            };
            Ok::<_, Refusal>(ownership.acl == before)
        };
        let is_repeat = pool.calls.borrow().outcome(request).is_some();
        let swaps = is_repeat || is_unchanged()?;
        if swaps {
            let command = match resource {
                Resource::Pool => Command::Acl { asking, acl },
                Resource::Container => Command::ContainerAcl { asking, acl },
            };
            self.apply_once(ask, &pool, request, &command)?;
        }
        pool.rdb.settled().await.map(|()| swaps)
    }
}
