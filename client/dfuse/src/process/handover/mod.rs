//! A server's side of a handover: [`giving`] a mount to a successor, and [`taking`] one.
//!
//! The kernel takes an answer from any process that has the same open device, and the engines a request from any process that has the
//! handle. So neither notices.
//!
//! # Invariants
//!
//! * No request runs twice. The old server ends each call that it has begun, and [parks](crate::state::parking) the others for the successor.
//! * From the image on, the old server does not run its client. So the image stays true, and no word of it takes the handles back.
//! * Until `Go` the successor only reads. A read can make it the user of the handles, so an old server that resumes [`claim`]s them.

use std::time::Duration;

use daos_xstream::{Class, Clock, Env, Spawn, both};

use crate::state::tree::Tree;

pub mod giving;
pub mod image;
pub mod tables;
pub mod taking;

/// The handles are claimed again after so long, in case a last word of the other server has come late. The engines wait 5 s for a user.
const CLAIM_AGAIN: Duration = Duration::from_secs(2);

/// Makes this process the user of the handles, in the background, and calls `then` when it is. The services take whoever has used a
/// handle last for its user, and evict the handle after that process has gone.
fn claim(tree: &Tree, then: impl AsyncFnOnce() + 'static) {
    let (session, env) = (tree.session(), tree.env.clone());
    tree.env.scheduler().spawn(Class::Foreground, "claim the handles", async move {
        let claim = async || both(session.pool.handle().refresh_map(), session.container.epochs()).await;
        if let (Ok(_), Ok(_)) = claim().await {
            let again = async {
                env.clock().sleep_until(env.clock().now() + CLAIM_AGAIN).await;
                claim().await
            };
            let _ = both(then(), again).await;
        }
    });
}
