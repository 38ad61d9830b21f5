//! The right to cache, under which mounts of release 0.1.0 cache. Later mounts have leases, and ask for it only to report `is_alone`.

use std::time::Duration;

use daos_xstream::Env;

use super::ContainerHandle;
use crate::{
    client::DsmError,
    rpc::{container, control::RightToCache},
};

impl<E: Env> ContainerHandle<E> {
    /// Asks for the right to believe what is read from now on, without reading it again. Nobody else can write for so long, counted
    /// from before this call. Zero: somebody can, or the container is transactional.
    pub async fn right_to_cache(&self) -> Result<Duration, DsmError> {
        let right: RightToCache = self.call(container::RIGHT_TO_CACHE, &()).await?;
        Ok(Duration::from_millis(right.milliseconds))
    }
}
