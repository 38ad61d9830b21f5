//! The clients of a system: who they are, who of them is busy, and who is kept out.
//!
//! Engines vouch for user IDs and for measured load. Everything else here is what a client says of itself.

use std::time::Duration;

pub use daos_dsm::{
    client::{Latency, Reporter},
    rpc::{
        clients::{
            Block, CallerName, Claim, ClaimedPath, ClientConnection, ClientDescription, ClientId, ClientName,
            Contact, ContainerDetails, Process, Selector, blocked,
        },
        top::{Busiest, Row, Subject, TopBy},
    },
};
use daos_xstream::Env;

use crate::{Client, DaosError, client::name};

impl<E: Env> Client<E> {
    /// The busiest of one kind, on some engines or on all. For administrators. It takes a second unless it was called shortly before.
    pub async fn system_top_by(&self, by: TopBy, ranks: &[u32]) -> Result<Busiest, DaosError> {
        Ok(self.service.top_by(by, ranks.to_vec()).await?)
    }

    /// The connections of some clients, to one pool or to all. An ordinary user gets her own, and those that have her containers open.
    pub async fn clients(
        &self,
        selector: &Selector,
        pool: Option<&str>,
    ) -> Result<Vec<ClientConnection>, DaosError> {
        Ok(self.service.clients(selector.clone(), pool.map(name).transpose()?).await?)
    }

    /// Closes the handles of some clients, and keeps them out for a time. Returns how many of their connections are still being closed.
    ///
    /// Mounts first store what they have gathered. If it `is_immediate`, that is lost.
    pub async fn client_evict(
        &self,
        selector: &Selector,
        time: Duration,
        is_immediate: bool,
    ) -> Result<u64, DaosError> {
        Ok(self.service.client_evict(selector.clone(), time, is_immediate).await?)
    }

    /// The clients that are kept out.
    pub async fn client_blocks(&self) -> Result<Vec<Block>, DaosError> {
        Ok(self.service.client_blocks().await?)
    }

    /// Ends the block that has this selector.
    pub async fn client_unblock(&self, selector: &Selector) -> Result<(), DaosError> {
        Ok(self.service.client_unblock(selector.clone()).await?)
    }

    /// All containers of a pool with their owners and sizes, whatever their access lists say. For administrators.
    pub async fn container_details(&self, pool: &str) -> Result<Vec<ContainerDetails>, DaosError> {
        Ok(self.service.containers(name(pool)?).await?)
    }
}
