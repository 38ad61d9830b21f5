//! Permission checks of requests: the [rules](daos_dsm::access::Rights) applied to handles.
//!
//! # Invariants
//!
//! * A user's groups are those of the connection that opened the pool handle. They are stored with the handle.
//! * A pool handle permits what it was opened for, as far as the present list still grants that.
//! * Data and properties depend on the container handle, which is closed when its user loses them.
//!   Lists, owners and a container's `d` depend on the present list, but for a [giver](crate::records::Activity::giver).

use daos_dsm::access::{Acl, Capabilities, Denied, Ownership, Resource, Rights, User};
use daos_dsm_base::refusal::Refusal;
use daos_xstream::rpc::Status;
use uuid::Uuid;

use super::Tables;
use crate::records::PoolHandleRecord;

/// The refusal to connect to a pool, or to open a container for its list.
pub fn access_denied(denied: Denied) -> Refusal {
    Refusal::new(Status::ACCESS_DENIED, denied.to_string())
}

/// The refusal to open a container. It says when the grant that a denial advises is wrong.
pub fn open_denied(denied: Denied) -> Refusal {
    let caveat = "r and w cover all data, whatever the modes of files, \
                  so in a shared scratch space use its mount instead";
    Refusal::new(Status::ACCESS_DENIED, format!("{denied}; {caveat}"))
}

impl Tables {
    /// What `user` may do with the pool.
    pub fn pool_rights(&self, user: User<'_>) -> Rights {
        Rights::of(user, Resource::Pool, &self.record.ownership)
    }

    /// The pool handle, if it permits `needed`.
    pub fn pool_handle(&self, handle: Uuid, needed: Capabilities) -> Result<&PoolHandleRecord, Refusal> {
        let record = self
            .handles
            .get(&handle)
            .filter(|_| !self.leaving.contains(&handle))
            .ok_or_else(|| Refusal::new(Status::BAD_HANDLE, "the pool handle is not open"))?;
        self.pool_rights(record.user()).require(needed)?;
        if Resource::Pool.implied_by(record.capabilities).permits(needed) {
            return Ok(record);
        }
        let message =
            format!("the pool handle was opened without permission {needed}; connect again with it");
        Err(Refusal::new(Status::NOT_PERMITTED, message))
    }

    /// The container of an open handle, if the handle permits `needed`.
    pub fn container_handle(&self, handle: Uuid, needed: Capabilities) -> Result<Uuid, Refusal> {
        let (container, open) = self.open_handle(handle)?;
        if Resource::Container.implied_by(open.capabilities).permits(needed) {
            return Ok(container);
        }
        self.container_ownership(handle, needed)?;
        let message = format!("the container was opened without permission {needed}; open it again with it");
        Err(Refusal::new(Status::NOT_PERMITTED, message))
    }

    /// Owner and list of the container of an open handle, and the handle's user, if the list grants `needed`.
    pub fn container_ownership(
        &self,
        handle: Uuid,
        needed: Capabilities,
    ) -> Result<(&Ownership, User<'_>), Refusal> {
        let (container, open) = self.open_handle(handle)?;
        let user = self.pool_handle(open.pool_handle, Capabilities::NONE)?.user();
        let ownership = &self.containers.get(&container).ok_or(Status::NOT_FOUND)?.record.ownership;
        Rights::of(user, Resource::Container, ownership)
            .require(needed.without(self.kept_by(container, handle)))?;
        Ok((ownership, user))
    }
}

/// `before` with another list, if `user` may change the list, and could change it again afterwards.
pub fn with_acl(
    user: User<'_>,
    resource: Resource,
    before: &Ownership,
    acl: &Acl,
) -> Result<Ownership, Refusal> {
    Rights::of(user, resource, before).require(Capabilities::SET_ACL)?;
    let after = Ownership { owner: before.owner, acl: acl.clone() };
    match Rights::of(user, resource, &after).require(Capabilities::SET_ACL) {
        Ok(()) => Ok(after),
        Err(_) => Err(Refusal::new(
            Status::INVALID,
            "with that list you could not change it again: leave yourself the permission A",
        )),
    }
}
