//! Management procedures that make, change and destroy pools.

use daos_dsm::{
    access::Identity,
    rpc::{
        control::{ContainerSetOwner, PoolCreate, PoolDestroy, PoolExtend, PoolLookup},
        management,
        marks::AcceptLoss,
        redundancy::{PoolPropertiesRequest, RedundantPoolCreate},
        sizes::PoolResize,
    },
};
use daos_dsm_base::refusal::Refusal;
use daos_xstream::Env;

use crate::{
    pool_service::{Ask, answer},
    system::System,
};

impl<E: Env> System<E> {
    /// The reply, or `None` for a procedure of another group.
    pub(super) async fn manage_pools(&self, ask: &Ask<E>) -> Result<Option<Vec<u8>>, Refusal> {
        let reply = match ask.procedure {
            management::POOL_CREATE => {
                let request: PoolCreate = ask.body()?;
                let identity = self.administrator(ask, request.identity)?;
                answer(&self.provisioner.pool_create(request, identity, None).await?)
            }
            management::POOL_CREATE_REDUNDANT => {
                let RedundantPoolCreate { pool, size, redundancy } = ask.body()?;
                let identity = self.administrator(ask, pool.identity)?;
                answer(&self.provisioner.pool_create(pool, identity, Some((size, redundancy))).await?)
            }
            management::POOL_PROPERTIES => {
                let request: PoolPropertiesRequest = ask.body()?;
                self.administrator(ask, request.identity)?;
                answer(&self.provisioner.pool_properties(&request, ask.request()).await?)
            }
            management::POOL_DESTROY => {
                let request: PoolDestroy = ask.body()?;
                self.administrator(ask, request.identity)?;
                answer(&self.provisioner.pool_destroy(&request).await?)
            }
            management::POOL_LOOKUP => {
                let request: PoolLookup = ask.body()?;
                self.administrator(ask, request.identity)?;
                answer(&self.provisioner.pool_lookup(&request)?)
            }
            management::POOL_EXTEND => {
                let request: PoolExtend = ask.body()?;
                self.administrator(ask, request.identity)?;
                answer(&self.provisioner.pool_extend(&request).await?)
            }
            management::POOL_RESIZE => {
                let request: PoolResize = ask.body()?;
                self.administrator(ask, request.identity)?;
                answer(&self.provisioner.pool_resize(&request).await?)
            }
            management::POOL_ACCEPT_LOSS => {
                let request: AcceptLoss = ask.body()?;
                self.administrator(ask, request.identity)?;
                answer(&self.steering.recovery.accept_loss(&request, ask.request()).await?)
            }
            management::POOL_REVERT => {
                let request: AcceptLoss = ask.body()?;
                self.administrator(ask, request.identity)?;
                answer(&self.steering.recovery.revert(&request, ask.request()).await?)
            }
            management::CONTAINER_SET_OWNER => {
                let request: ContainerSetOwner = ask.body()?;
                self.administrator(ask, request.identity)?;
                // The request has no handle, so it was admitted by the system's log, and belongs there too.
                if let Some(owner) = self.service.admission.system_outcome(ask.request())? {
                    return answer(&Identity { uid: (owner >> 32) as u32, gid: owner as u32 }).map(Some);
                }
                let owner = self.service.properties.set_owner_as_administrator(ask, &request).await?;
                self.service
                    .admission
                    .log_system_request(ask.request(), u64::from(owner.uid) << 32 | u64::from(owner.gid))?;
                answer(&owner)
            }
            _ => return Ok(None),
        };
        reply.map(Some)
    }
}
