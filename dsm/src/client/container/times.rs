//! The times of a container's epochs.

use daos_xstream::{Clock, Env};

use super::{ContainerHandle, DsmError};
use crate::{
    rpc::{clocks::ClockReply, container},
    timeline::Timeline,
};

impl<E: Env> ContainerHandle<E> {
    /// Converts between epochs of timed containers and times of day.
    pub async fn timeline(&self) -> Result<Timeline, DsmError> {
        let ClockReply { now_ms, log } = self.call(container::CLOCK_LOG, &()).await?;
        Ok(log.timeline(now_ms, self.caller().env().clock().wall().0 / 1_000_000))
    }
}
