//! Whether the main thread is what limits a client's bulk requests.

use std::time::Duration;

use daos_xstream::Time;

/// The load is judged over such a period.
const PERIOD: Duration = Duration::from_millis(100);
/// A longer pause between two requests begins a new period. The program may have computed meanwhile, which is neither idle nor busy.
const PAUSE_MAX: Duration = Duration::from_millis(50);
const IDLE_PERCENT_MAX: u32 = 30;
/// With fewer requests in flight, threads would have nothing to do side by side.
const REQUESTS_MIN: u32 = 4;

/// The period under way.
#[derive(Default)]
pub(super) struct Load {
    begun: Time,
    /// The world's idle time at the beginning.
    idle: Duration,
    last: Time,
    requests_max: u32,
}

impl Load {
    /// Notes a bulk request, which makes `requests` in flight. At the end of a period it says whether the thread was the limit.
    pub fn note(&mut self, now: Time, idle: Duration, requests: u32) -> Option<bool> {
        let (took, pause) = (now.since(self.begun), now.since(self.last));
        (self.last, self.requests_max) = (now, self.requests_max.max(requests));
        if took < PERIOD && pause <= PAUSE_MAX {
            return None;
        }
        let is_busy = (idle - self.idle) * 100 <= took * IDLE_PERCENT_MAX;
        let is_limit = is_busy && pause <= PAUSE_MAX && self.requests_max >= REQUESTS_MIN;
        *self = Self { begun: now, idle, last: now, requests_max: requests };
        Some(is_limit)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whether a second of such requests is ever judged to be limited by the thread.
    fn is_limit(every_ms: u64, idle_percent: u32, requests: u32) -> bool {
        let mut load = Load::default();
        (0..1000 / every_ms).any(|step| {
            let passed = Duration::from_millis(step * every_ms);
            load.note(Time(1 << 40) + passed, passed * idle_percent / 100, requests) == Some(true)
        })
    }

    #[test]
    fn only_a_busy_thread_with_a_steady_stream_of_concurrent_requests_is_the_limit() {
        assert!(is_limit(1, 30, 4) && is_limit(50, 0, 64));
        assert!(!is_limit(1, 31, 64), "it waits for the engines");
        assert!(!is_limit(1, 0, 3), "too few are in flight");
        assert!(!is_limit(51, 0, 64), "the program computes between its requests");
    }
}
