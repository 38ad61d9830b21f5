//! Keeps one call of libfabric from holding a core for as long as connections come and go.
//!
//! `ofi_rxm` handles events of connections until there are none. At the start or end of a large job that can take a second, without
//! a heartbeat. No setting limits it. But its TCP provider learns of all events from `epoll_wait`. So an
//! engine [defines that function itself](crate::bound_turns_of_libfabric), and reports no more events once a poll has had its share.
//!
//! # Invariants
//!
//! * No event is lost. The provider's descriptors are level-triggered, so the next poll finds what was held back.
//! * Messages and new connections cannot starve each other. Where they have separate epoll instances, each has its own share.
//! * Only calls that do not wait are affected, and only a thread that polls a listening endpoint has shares.

use std::{cell::Cell, ffi::c_int};

/// Calls and events of one epoll instance in one poll. That is about 50 new connections.
const SHARE: c_int = 512;
/// Further epoll instances of a thread are not bounded.
const POLLERS_MAX: usize = 4;

/// The descriptor of an epoll instance, and what is left of its share.
type Share = Option<(c_int, c_int)>;

thread_local! {
    /// `None` on other threads.
    static SHARES: Cell<Option<[Share; POLLERS_MAX]>> = const { Cell::new(None) };
    static HOLDS_BACK: Cell<bool> = const { Cell::new(false) };
}

/// Runs a call of libfabric that must learn nothing new from the network.
pub(crate) fn without_events<T>(call: impl FnOnce() -> T) -> T {
    HOLDS_BACK.set(true);
    let outcome = call();
    HOLDS_BACK.set(false);
    outcome
}

/// A poll of a listening endpoint begins.
#[inline]
pub(crate) fn begin() {
    SHARES.set(Some([None; POLLERS_MAX]));
}

/// Runs `wait` with the number of events that `poller` may report, or reports none.
fn within_share(poller: c_int, room: c_int, wait: impl FnOnce(c_int) -> c_int) -> c_int {
    if HOLDS_BACK.get() {
        return 0;
    }
    let Some(mut shares) = SHARES.get() else { return wait(room) };
    let Some(share) = shares.iter_mut().find(|share| share.is_none_or(|(owner, _)| owner == poller)) else {
        return wait(room);
    };
    let (_, left) = share.get_or_insert((poller, SHARE));
    if *left <= 0 {
        return 0;
    }
    let found = wait(room.min(*left));
    *left -= 1 + found.max(0);
    SHARES.set(Some(shares));
    found
}

/// # Safety
///
/// As for `epoll_wait(2)`.
#[doc(hidden)]
pub unsafe fn epoll_wait(poller: c_int, events: *mut std::ffi::c_void, room: c_int, timeout: c_int) -> c_int {
    // SAFETY: the caller has room for so many events, or more. Without a mask this is the same system call.
    let wait = |room| unsafe { libc::epoll_pwait(poller, events.cast(), room, timeout, std::ptr::null()) };
    if timeout == 0 { within_share(poller, room, wait) } else { wait(room) }
}

/// Defines `epoll_wait` for the whole process, so that a poll of a listening `tcp` endpoint handles a bounded number of events. For the root of a program, and
/// never for a library.
#[macro_export]
macro_rules! bound_turns_of_libfabric {
    () => {
        #[unsafe(no_mangle)]
        unsafe extern "C" fn epoll_wait(
            poller: i32,
            events: *mut ::std::ffi::c_void,
            room: i32,
            timeout: i32,
        ) -> i32 {
            // SAFETY: the caller keeps the rules of the C library's function.
            unsafe { $crate::turns::epoll_wait(poller, events, room, timeout) }
        }
    };
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_endless_stream_of_events_ends_with_the_share_of_each_poll_and_leaves_others_theirs() {
        let stream = |poller| (0..100).map(|_| within_share(poller, 100, |room| room)).sum::<c_int>();
        assert_eq!((without_events(|| stream(7)), stream(7)), (0, 10_000));
        for _ in 0..2 {
            begin();
            for poller in [7, 8] {
                assert!((SHARE - 10..=SHARE).contains(&stream(poller)));
            }
            assert_eq!(stream(7), 0);
        }
    }
}
