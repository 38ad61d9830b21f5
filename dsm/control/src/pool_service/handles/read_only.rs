//! Pools that are read-only, because some of their vpools were reverted to an older state.

use std::rc::Rc;

use daos_dsm::access::Capabilities;
use daos_dsm_base::refusal::Refusal;
use daos_xstream::{Env, rpc::Status};

use super::Handles;
use crate::pool_service::state::{PoolState, Tables};

impl Tables {
    pub fn is_read_only(&self) -> bool {
        self.floors.get(&0).is_some_and(|floor| floor.pool.is_read_only)
    }

    pub fn unless_read_only(&self) -> Result<(), Refusal> {
        let text = "the pool was reverted to an older state, and is read-only; mount it with --read-only, or copy its files into another pool";
        if self.is_read_only() { Err(Refusal::new(Status::READ_ONLY, text)) } else { Ok(()) }
    }
}

impl<E: Env> Handles<E> {
    /// Closes all handles that may write to containers of a pool.
    pub async fn close_writers(&self, pool: &Rc<PoolState<E>>) -> Result<(), Refusal> {
        let writers: Vec<_> = {
            let tables = pool.tables.borrow();
            let handles = tables.containers.values().flat_map(|state| &state.handles);
            handles
                .filter(|(_, open)| open.capabilities.permits(Capabilities::WRITE))
                .map(|(handle, _)| *handle)
                .collect()
        };
        for handle in writers {
            self.close(pool, handle).await?;
        }
        Ok(())
    }
}
