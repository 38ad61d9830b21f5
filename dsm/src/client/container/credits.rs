//! The credit of a container handle, and the changes that rest on it.

use std::pin::pin;

use daos_xstream::Env;

use super::{ContainerHandle, DsmError};
use crate::rpc::{
    container,
    credits::{CreditReply, CreditRequest},
};

impl<E: Env> ContainerHandle<E> {
    /// Asks for a credit, waits for its recall, or releases it.
    pub async fn credit(&self, request: CreditRequest) -> Result<CreditReply, DsmError> {
        self.call(container::CREDIT, &request).await
    }

    /// Runs `work`, and flags each change that it makes through this handle as [gathered](crate::rpc::object::flags::GATHERED).
    /// The changes of other tasks are not flagged.
    pub async fn as_gathered<T>(&self, work: impl Future<Output = T>) -> T {
        let mut work = pin!(work);
        std::future::poll_fn(|context| {
            let outer = self.0.stores_gathered.replace(true);
            let polled = work.as_mut().poll(context);
            self.0.stores_gathered.set(outer);
            polled
        })
        .await
    }

    /// Whether the caller runs within [`as_gathered`](Self::as_gathered).
    #[inline]
    pub(in crate::client) fn stores_gathered(&self) -> bool {
        self.0.stores_gathered.get()
    }
}
