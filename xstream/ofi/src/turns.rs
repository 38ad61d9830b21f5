//! Keeps one call of libfabric from holding a core for as long as connections come and go.
//!
//! `ofi_rxm` handles events of connections until there are none. At the start or end of a large job that can take a second, without
//! a heartbeat. No setting limits it. But its TCP provider learns of all events from `epoll_wait`. So an
//! engine [defines that function itself](crate::bound_turns_of_libfabric), and reports no more events once a poll has had its share.
//!
//! # Invariants
//!
//! * No event is lost. The provider's descriptors are level-triggered, so the next poll finds what was held back.
//! * Only a thread that polls a listening endpoint is affected, and only in calls that do not wait.

use std::{cell::Cell, ffi::c_int};

/// Calls and events of one poll together. That is about 50 new connections.
const SHARE: c_int = 512;

thread_local! {
    /// What is left of the share. `None` on other threads.
    static LEFT: Cell<Option<c_int>> = const { Cell::new(None) };
}

/// A poll of a listening endpoint begins.
#[inline]
pub(crate) fn begin() {
    LEFT.set(Some(SHARE));
}

/// Runs `wait` with the number of events that it may report, or reports none.
fn within_share(room: c_int, wait: impl FnOnce(c_int) -> c_int) -> c_int {
    match LEFT.get() {
        None => wait(room),
        Some(..=0) => 0,
        Some(left) => {
            let found = wait(room.min(left));
            LEFT.set(Some(left - 1 - found.max(0)));
            found
        }
    }
}

/// # Safety
///
/// As for `epoll_wait(2)`.
#[doc(hidden)]
pub unsafe fn epoll_wait(poller: c_int, events: *mut std::ffi::c_void, room: c_int, timeout: c_int) -> c_int {
    // SAFETY: the caller has room for so many events, or more. Without a mask this is the same system call.
    let wait = |room| unsafe { libc::epoll_pwait(poller, events.cast(), room, timeout, std::ptr::null()) };
    if timeout == 0 { within_share(room, wait) } else { wait(room) }
}

/// Defines `epoll_wait` for the whole process, so that no poll of a listening endpoint takes long. For the root of a program, and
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
    fn an_endless_stream_of_events_ends_with_the_share_of_each_poll() {
        let stream = || std::iter::repeat_with(|| within_share(100, |room| room)).take(100).sum::<c_int>();
        assert_eq!(stream(), 10_000);
        for _ in 0..2 {
            begin();
            assert!((SHARE - 10..=SHARE).contains(&stream()));
        }
    }
}
