//! A replica whose disk takes no writes pauses: it neither leads nor answers, and goes on where it was when the disk does.

use std::{cell::Cell, convert::Infallible, time::Duration};

use daos_vos::Pool;
use daos_xstream::{Clock, Env};

use super::Group;

/// How often a stalled store is looked at.
const INTERVAL: Duration = Duration::from_millis(50);

/// Begins each pause. The replica's own task cannot: it may be waiting for the disk in the middle of a step.
pub(super) async fn watch<E: Env>(group: &Group<E>, pool: &Pool<E>, is_paused: &Cell<bool>) -> Infallible {
    loop {
        pool.stalled().await;
        if pool.is_blocked() {
            if !is_paused.replace(true) {
                tracing::warn!("this replica of the metadata pauses until its disk takes writes again");
                // The engine needs its lease from the next leader.
                group.session.set(0);
                group.changed.notify_all();
            }
            group.inbox.borrow_mut().clear();
        }
        group.env.clock().sleep_until(group.env.clock().now() + INTERVAL).await;
    }
}
