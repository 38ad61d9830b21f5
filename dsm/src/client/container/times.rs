//! The times of a container's epochs.

use daos_xstream::{Clock, Env};

use super::{ContainerHandle, DsmError};
use crate::{
    rpc::{clocks::ClockReply, container},
    timeline::Timeline,
};

impl<E: Env> ContainerHandle<E> {
    /// Converts between epochs of timed containers and times of day. With engines that lack the procedure, both are the same.
    pub async fn timeline(&self) -> Result<Timeline, DsmError> {
        Ok(match self.call_if_known(container::CLOCK_LOG, &()).await? {
            Some(ClockReply { now_ms, log }) => {
                log.timeline(now_ms, self.caller().env().clock().wall().0 / 1_000_000)
            }
            None => Timeline::default(),
        })
    }
}
