//! The times of a container's epochs.

use daos_xstream::{Clock, Env, rpc::Status};

use super::{ContainerHandle, DsmError};
use crate::{
    rpc::{clocks::ClockReply, container},
    timeline::Timeline,
};

impl<E: Env> ContainerHandle<E> {
    /// Converts between epochs of timed containers and times of day. With engines that lack the procedure, both are the same.
    pub async fn timeline(&self) -> Result<Timeline, DsmError> {
        match self.call(container::CLOCK_LOG, &()).await {
            Ok(ClockReply { now_ms, log }) => {
                Ok(log.timeline(now_ms, self.caller().env().clock().wall().0 / 1_000_000))
            }
            Err(error) if error.status() == Status::NO_SUCH_PROCEDURE => Ok(Timeline::default()),
            Err(error) => Err(error),
        }
    }
}
