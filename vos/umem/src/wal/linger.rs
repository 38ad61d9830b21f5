//! How long a frame waits for writers that are about to come.
//!
//! If every frame leaves at once, writers that wait for their answers fall into two groups. One group is written while the other
//! comes back, so each writer waits for two writes. If all come back within half a write, it is quicker to wait for the last.
//! A lone writer never waits.

use std::time::Duration;

use daos_xstream::Time;

/// The longest wait, however slow the last write was.
const WAIT_MAX: Duration = Duration::from_millis(1);
/// Where waiting is in vain, one frame in this many tries again.
const SKIPS_MAX: u32 = 64;

/// What the last frame has taught.
#[derive(Debug, Default)]
pub(crate) struct Linger {
    /// So many writers are expected until then.
    expected: Option<(usize, Time)>,
    /// Frames that leave at once.
    skips: u32,
    /// What `skips` was set to by the last wait. It doubles with each that is in vain.
    backoff: u32,
}

impl Linger {
    /// A frame has been written. `writers` waited at its end, for it or for the next.
    #[inline]
    pub fn written(&mut self, begun: Time, now: Time, writers: usize) {
        self.expected = (self.skips == 0).then(|| (writers, now + (now.since(begun) / 2).min(WAIT_MAX)));
        self.skips = self.skips.saturating_sub(1);
    }

    /// For how many writers the next frame waits, and until when. `None` if it leaves now, with the `writers` that are there.
    pub fn plan(&mut self, now: Time, writers: usize) -> Option<(usize, Time)> {
        self.expected.take().filter(|&(expected, until)| writers < expected && now < until)
    }

    /// The wait that [`plan`](Self::plan) asked for is over.
    pub fn waited(&mut self, all_came: bool) {
        self.backoff = if all_came { self.backoff / 2 } else { (self.backoff * 2).clamp(1, SKIPS_MAX) };
        self.skips = if all_came { 0 } else { self.backoff };
    }
}
