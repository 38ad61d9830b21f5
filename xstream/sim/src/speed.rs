//! A drive, or one direction of a link, that moves only so many bytes in a second.

use std::cell::Cell;

/// Moves bytes in the order of their arrival. It has no limit at first.
#[derive(Default)]
pub(crate) struct Speed {
    /// 0: no limit.
    pub bytes_per_second: Cell<u64>,
    busy_until: Cell<u64>,
}

impl Speed {
    /// Takes these bytes on. Returns after how many nanoseconds they have been moved.
    pub fn delay(&self, now: u64, bytes: u64) -> u64 {
        let Some(takes) = (bytes * 1_000_000_000).checked_div(self.bytes_per_second.get()) else { return 0 };
        self.busy_until.set(self.busy_until.get().max(now) + takes);
        self.busy_until.get() - now
    }
}
