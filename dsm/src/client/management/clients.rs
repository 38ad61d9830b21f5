//! Calls about clients: who they are, who of them is busy, and who is blocked.

use std::time::Duration;

use daos_xstream::{Clock, Env};
use serde::{Serialize, de::DeserializeOwned};

use super::{DsmError, Service};
use crate::rpc::{
    clients::{
        Block, ClientConnection, ClientCursor, ClientEvict, ClientUnblock, ClientsRequest, ContainerDetails,
        ContainersRequest, Selector,
    },
    control::{ManagementQuery, Name},
    management, module,
    top::{Busiest, SPAN_MIN, Top, TopBy, TopRequest},
};

impl<E: Env> Service<E> {
    /// The busiest users and containers of the last seconds. It takes a second unless it was called shortly before.
    pub async fn top(&self) -> Result<Top, DsmError> {
        let request = ManagementQuery { identity: self.identity() };
        self.measure(management::TOP, &request, |top: &Top| top.measuring_targets).await
    }

    /// The same for subjects of one kind, on some engines or on all.
    pub async fn top_by(&self, by: TopBy, ranks: Vec<u32>) -> Result<Busiest, DsmError> {
        let request = TopRequest { identity: self.identity(), by, ranks };
        self.measure(management::TOP_BY, &request, |top: &Busiest| top.measuring_targets).await
    }

    async fn measure<T: DeserializeOwned>(
        &self,
        procedure: u8,
        request: &impl Serialize,
        measuring_targets: fn(&T) -> u32,
    ) -> Result<T, DsmError> {
        let first = self.call(module::MANAGEMENT, procedure, request).await?;
        if measuring_targets(&first) == 0 {
            return Ok(first);
        }
        // The clocks of the engines may run a little slower.
        let clock = self.caller.env().clock();
        clock.sleep_until(clock.now() + SPAN_MIN.mul_f64(1.05)).await;
        self.call(module::MANAGEMENT, procedure, request).await
    }

    /// The connections of some clients, to one pool or to all.
    pub async fn clients(
        &self,
        selector: Selector,
        pool: Option<Name>,
    ) -> Result<Vec<ClientConnection>, DsmError> {
        let mut request =
            ClientsRequest { identity: self.identity(), selector, pool, from: Default::default() };
        let mut all = Vec::new();
        loop {
            let (some, next): (Vec<ClientConnection>, Option<ClientCursor>) =
                self.call(module::MANAGEMENT, management::CLIENTS, &request).await?;
            all.extend(some);
            match next {
                Some(next) if next > request.from => request.from = next,
                _ => return Ok(all),
            }
        }
    }

    /// Blocks clients for a time, and closes their handles. Returns how many of their connections are still being closed.
    pub async fn client_evict(
        &self,
        selector: Selector,
        time: Duration,
        is_immediate: bool,
    ) -> Result<u64, DsmError> {
        let seconds = u32::try_from(time.as_secs()).unwrap_or(u32::MAX);
        let request = ClientEvict { identity: self.identity(), selector, seconds, is_immediate };
        self.change(module::MANAGEMENT, management::CLIENT_EVICT, &request).await
    }

    /// The blocks.
    pub async fn client_blocks(&self) -> Result<Vec<Block>, DsmError> {
        self.pages(management::CLIENT_BLOCKS, |known| Some(known.len() as u64)).await
    }

    /// Ends the block that has this selector, if there is one.
    pub async fn client_unblock(&self, selector: Selector) -> Result<(), DsmError> {
        let request = ClientUnblock { identity: self.identity(), selector };
        self.change_as(0, module::MANAGEMENT, management::CLIENT_UNBLOCK, &request).await
    }

    /// The containers of a pool, with their owners and sizes.
    pub async fn containers(&self, pool: Name) -> Result<Vec<ContainerDetails>, DsmError> {
        let mut request = ContainersRequest { identity: self.identity(), pool, after: None };
        let mut all: Vec<ContainerDetails> = Vec::new();
        loop {
            let (some, more): (Vec<ContainerDetails>, bool) =
                self.call(module::MANAGEMENT, management::CONTAINERS, &request).await?;
            request.after = some.last().map(|container| container.uuid).filter(|_| more);
            all.extend(some);
            if request.after.is_none() {
                return Ok(all);
            }
        }
    }
}
