//! Handles with which an administrator backs up a container, whatever its access list says.
//!
//! # Invariant
//!
//! * Such a handle changes no data and no property. It takes snapshots, and destroys only those that such handles have taken.

use std::rc::Rc;

use daos_dsm::{access::Capabilities, rpc::clients::FEATURE_LEVEL};
use daos_dsm_base::refusal::Refusal;
use daos_xstream::{Env, rpc::Status};
use uuid::Uuid;

use super::Handles;
use crate::pool_service::{Ask, state::PoolState};

/// What such a handle permits.
pub(super) const BACKING_UP: Capabilities = Capabilities::READ.with(Capabilities::GET_PROPERTIES);

impl<E: Env> Handles<E> {
    /// Refuses such a handle to the user of a pool handle who is no administrator. `is_plain`: it claims and evicts nothing.
    pub(super) fn check_backup(&self, uid: u32, is_plain: bool) -> Result<(), Refusal> {
        let text = if !self.leadership.is_administrator(uid) {
            format!("user {uid} is no administrator, and so cannot open a container as one")
        } else if !self.leadership.has_feature_level(FEATURE_LEVEL)? {
            "not all engines are upgraded yet, so no container can be opened as an administrator".to_owned()
        } else if !is_plain {
            "an administrator's handle has no open mode".to_owned()
        } else {
            return Ok(());
        };
        Err(Refusal::new(Status::NOT_PERMITTED, text))
    }

    /// Tells an administrator whom a container's list denies that there is another way.
    pub(super) fn with_hint(&self, uid: u32, mut refusal: Refusal) -> Refusal {
        let listed = self.leadership.config.administrators.as_ref();
        if refusal.status == Status::ACCESS_DENIED && listed.is_some_and(|all| all.contains(&uid)) {
            refusal.message += "; for a backup, an administrator can use daos --as-admin";
        }
        refusal
    }

    /// The pool and container of a handle that may take snapshots, and whether it is an administrator's.
    pub fn open_for_snapshots(&self, ask: &Ask<E>) -> Result<(Rc<PoolState<E>>, Uuid, bool), Refusal> {
        let pool = self.pools.pool_of(ask.handle, &ask.responder)?;
        let is_administrators = pool.tables.borrow().open_handle(ask.handle)?.1.flags.is_administrators();
        let needed = if is_administrators { Capabilities::READ } else { Capabilities::WRITE };
        let container = pool.tables.borrow().container_handle(ask.handle, needed)?;
        Ok((pool, container, is_administrators))
    }
}
