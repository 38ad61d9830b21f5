//! Closes a handle whose open has failed. It may be open all the same, and nobody else would close it.

use std::time::Duration;

use daos_xstream::{Class, Clock, Env, Spawn, rpc::Status};
use uuid::Uuid;

use crate::{
    client::{DsmError, PoolHandle},
    rpc::{container, module},
};

/// The pauses between attempts double from one second, so these last for four minutes.
const REPEATS_MAX: u32 = 8;

/// Works in the background. The disk that has left the open in doubt may fail the close, too.
/// A clear refusal proves nothing: an attempt before it may have opened the handle.
pub(super) fn close_failed_open<E: Env>(pool: PoolHandle<E>, handle: Uuid) {
    let env = pool.caller().env().clone();
    env.scheduler().spawn(Class::Foreground, "close in doubt", async move {
        let clock = pool.caller().env().clock();
        for attempt in 0..=REPEATS_MAX {
            let closed = pool.call_with::<_, ()>(handle, module::CONTAINER, container::CLOSE, &()).await;
            let is_sick =
                |error: DsmError| matches!(error.status(), Status::READ_ONLY | Status::MEDIA_FAILED);
            if attempt == REPEATS_MAX || !closed.is_err_and(is_sick) {
                return;
            }
            clock.sleep_until(clock.now() + Duration::from_secs(1 << attempt)).await;
        }
    });
}
