//! How fast a user may create buckets.
//!
//! The engines limit the changes of each user, for their audit log. A gateway makes those of all its users as one.

use std::{
    collections::BTreeMap,
    sync::{Mutex, PoisonError},
    time::Duration,
};

use daos_xstream::Time;

/// Half of what the engines grant at once to a user who creates containers directly, and the same rate.
const AT_ONCE: u32 = 2000;
const INTERVAL: Duration = Duration::from_secs(4);

/// For each user, when their token bucket is full again.
static FULL_AT: Mutex<BTreeMap<u32, Time>> = Mutex::new(BTreeMap::new());

/// Counts an attempt to create a bucket. False: the user has to wait.
pub fn admits(uid: u32, now: Time) -> bool {
    let mut users = FULL_AT.lock().unwrap_or_else(PoisonError::into_inner);
    let full_at = users.entry(uid).or_insert(now);
    let has_token = full_at.since(now) < AT_ONCE * INTERVAL;
    if has_token {
        *full_at = now.max(*full_at) + INTERVAL;
    }
    has_token
}
