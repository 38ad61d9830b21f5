//! Replaces a client's key before it expires.
//!
//! # Invariants
//!
//! * A client keeps the user of its first key, also after `setuid`.
//! * A client keeps its last key for as long as it gets no new one.

use std::{
    sync::{Mutex, PoisonError},
    time::Duration,
};

use daos_xstream::{Clock, Time, WallTime};
use daos_xstream_secure::{UserKey, Who};

use crate::ClientClock;

/// A key is replaced after half of its life, or at this age. The rest of its life bridges an outage of its source.
const AGE_MAX: Duration = Duration::from_secs(3600);
/// The least time between two attempts, and the longest. A silent source blocks the client during each attempt.
const PAUSE_MIN: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(600);

/// A client's newest key. All its threads share it.
pub struct Renewal {
    source: Box<dyn Fn() -> Option<UserKey> + Send + Sync>,
    /// With the time of the last attempt.
    newest: Mutex<(UserKey, Option<Time>)>,
}

impl Renewal {
    /// `source` asks for another key, and returns soon.
    pub fn new(first: UserKey, source: impl Fn() -> Option<UserKey> + Send + Sync + 'static) -> Self {
        Self { source: Box::new(source), newest: Mutex::new((first, None)) }
    }

    /// The key for a new connection. The source is asked if the last one is old, or an engine has refused it.
    pub fn key(&self, clock: &ClientClock, was_refused: bool) -> UserKey {
        let (key, asked) = &mut *self.newest.lock().unwrap_or_else(PoisonError::into_inner);
        let pause = if was_refused { Some(PAUSE_MIN) } else { pause_if_old(key.who(), clock.wall()) };
        if pause.is_some_and(|pause| asked.is_none_or(|asked| clock.now() >= asked + pause)) {
            if let Some(new) = (self.source)().filter(|new| new.who().uid == key.who().uid) {
                *key = new;
            }
            *asked = Some(clock.now());
        }
        key.clone()
    }
}

/// The time between attempts to replace a key; `None` while it is young. Attempts get more frequent toward its end.
fn pause_if_old(who: Who, now: WallTime) -> Option<Duration> {
    // The serial is the time at which the key was made.
    let (made, now) = (Duration::from_micros(who.serial), Duration::from_nanos(now.0));
    let end = who.end().map_or(Duration::MAX, Duration::from_secs);
    let is_old = now.saturating_sub(made) >= AGE_MAX.min(end.saturating_sub(made) / 2);
    is_old.then(|| (end.saturating_sub(now) / 100).clamp(PAUSE_MIN, PAUSE_MAX))
}

#[cfg(test)]
mod tests {
    use daos_xstream_secure::{Role, Secret};

    use super::*;

    const WHO: Who = Who { role: Role::User, uid: 7, gid: 7, serial: 1_000_000, expires: 11 };

    fn key_of(uid: u32, serial: u64) -> UserKey {
        Secret::new(&[b'x'; 32]).unwrap().give(Who { uid, serial, ..WHO })
    }

    #[test]
    fn a_renewal_after_setuid_does_not_change_the_user() {
        let renewed = |new: Option<UserKey>| {
            Renewal::new(key_of(7, 1), move || new.clone()).key(&ClientClock::default(), true)
        };
        assert_eq!(renewed(Some(key_of(7, 2))), key_of(7, 2));
        assert_eq!(renewed(Some(key_of(8, 2))), key_of(7, 1));
        assert_eq!(renewed(None), key_of(7, 1));
    }

    #[test]
    fn a_key_is_replaced_after_half_of_its_life_or_an_hour() {
        let pause = |expires, now: u64| pause_if_old(Who { expires, ..WHO }, WallTime(now * 1_000_000_000));
        assert_eq!([5, 6, 99].map(|now| pause(11, now)), [None, Some(PAUSE_MIN), Some(PAUSE_MIN)]);
        for expires in [0, 7 * 86_400] {
            assert_eq!([3600, 3601].map(|now| pause(expires, now)), [None, Some(PAUSE_MAX)]);
        }
    }
}
