//! The hard quotas that a container is under.

use daos_xstream::Env;

use super::{ContainerHandle, DsmError};
use crate::rpc::{container, quotas::QuotaUse};

impl<E: Env> ContainerHandle<E> {
    /// The hard quotas that limit the container's space: of its owner, its group and itself, as far as they have one.
    pub async fn quotas(&self) -> Result<Vec<QuotaUse>, DsmError> {
        self.call(container::QUOTAS, &()).await
    }
}
