//! Connects a pool handle again that the service has closed. The pool's access list decides, as at the first time.

use daos_xstream::{Env, boxed, rpc::Status};
use uuid::Uuid;

use super::{PoolHandle, connect};
use crate::{
    client::DsmError,
    rpc::{control::Name, module, pool},
};

impl<E: Env> PoolHandle<E> {
    /// Makes a call, and once more under a new UUID if the handle turns out to be closed.
    pub async fn reconnecting<T>(&self, call: impl AsyncFn() -> Result<T, DsmError>) -> Result<T, DsmError> {
        let mut may_repeat = self.caller().config().resumes;
        loop {
            let closed = self.handle();
            match call().await {
                Err(error) if error.status() == Status::BAD_HANDLE && std::mem::take(&mut may_repeat) => {
                    self.reconnect(closed, error).await?
                }
                outcome => return outcome,
            }
        }
    }

    #[boxed]
    async fn reconnect(&self, closed: Uuid, refusal: DsmError) -> Result<(), DsmError> {
        let _alone = self.0.reconnecting.acquire().await;
        if self.handle() == closed {
            self.0.handle.set(self.connect_again(refusal).await?);
        }
        Ok(())
    }

    /// Makes a call with the UUID of an open handle. A new connection is kept only if the call succeeds, so an evicted client that
    /// tries to resume leaves none.
    pub(in crate::client) async fn with_open_handle<T>(
        &self,
        call: impl AsyncFn(Uuid) -> Result<T, DsmError>,
    ) -> Result<T, DsmError> {
        let _alone = self.0.reconnecting.acquire().await;
        let handle = match call(self.handle()).await {
            Err(error) if error.status() == Status::BAD_HANDLE => self.connect_again(error).await?,
            outcome => return outcome,
        };
        let outcome = call(handle).await;
        match outcome {
            Ok(_) => self.0.handle.set(handle),
            // Otherwise it ends with this process.
            Err(_) => drop(self.call_with::<_, ()>(handle, module::POOL, pool::DISCONNECT, &()).await),
        }
        outcome
    }

    pub(in crate::client) fn is_disconnected(&self) -> bool {
        self.0.capabilities.get().is_none()
    }

    /// Returns the UUID of a new connection.
    async fn connect_again(&self, refusal: DsmError) -> Result<Uuid, DsmError> {
        let Some(capabilities) = self.0.capabilities.get() else { return Err(refusal) };
        match connect(self.caller(), &self.0.service, Name::Uuid(self.pool()), capabilities).await {
            // The pool is destroyed. That says nothing about what the call names.
            Err(error) if error.status() == Status::NOT_FOUND => Err(refusal),
            connected => Ok(connected?.0),
        }
    }
}
