//! Steps that outlast an engine that is away.

use std::time::Duration;

use daos_dsr::client::DsrError;
use daos_xstream::{Clock, Env, rpc::Status};

use crate::FsError;

/// The pause before a step is repeated whose call has failed.
const PAUSE: Duration = Duration::from_millis(100);

/// Whether a call has failed because its target is away.
pub(super) fn is_away(error: &DsrError) -> bool {
    const AWAY: [Status; 3] = [Status::TIMED_OUT, Status::TRY_AGAIN, Status::SHUTTING_DOWN];
    matches!(error, DsrError::Target { status, .. } if AWAY.contains(&Status(*status)))
}

/// Repeats a step while it fails because its targets are away.
pub(super) async fn patiently<R>(
    env: &impl Env,
    step: impl AsyncFn() -> Result<R, FsError>,
) -> Result<R, FsError> {
    loop {
        match step().await {
            Err(FsError::Storage(DsrError::StaleMap { .. })) => {}
            Err(FsError::Storage(error)) if is_away(&error) => pause(env).await,
            done => return done,
        }
    }
}

pub(super) async fn pause(env: &impl Env) {
    env.clock().sleep_until(env.clock().now() + PAUSE).await;
}
