//! What a mount tells `daos filesystem stats` and `log`: JSON in extended attributes of its root.

use std::collections::BTreeMap;

use daos::clients::{Claim, ClaimedPath, Latency};
use serde::{Deserialize, Serialize};

/// Its value is a [`Stats`].
pub const STATS: &str = "user.daos.mount.stats";
/// This and the number of a line are the name of a [`LogPage`].
pub const LOG: &str = "user.daos.mount.log.";
/// The longest value that Linux passes on.
pub const VALUE_BYTES_MAX: usize = 64 << 10;

/// Totals since the mount's present server began.
#[derive(Debug, Serialize, Deserialize)]
pub struct Stats {
    /// `POOL/CONTAINER`.
    pub container: String,
    /// The server's clock. Only differences mean something.
    pub clock_ns: u64,
    /// By the name of the call.
    pub calls: BTreeMap<String, CallStats>,
    /// Requests by rank or address. Of very many engines it has the slowest.
    pub engines: BTreeMap<String, Latency>,
}

/// Totals of one kind of call.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct CallStats {
    /// How many there were, and how long they took.
    #[serde(flatten)]
    pub latency: Latency,
    /// Those that have failed. A name or attribute that is not there is no failure.
    pub errors: u64,
    /// Bytes of files.
    pub bytes: u64,
    /// Requests that they have sent to targets.
    pub requests: u64,
}

/// Some lines of the access log.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct LogPage {
    /// The number to ask for next.
    pub next: u64,
    /// Lines before these that the reader has missed.
    pub dropped: u64,
    /// The oldest first.
    pub lines: Vec<LogLine>,
}

/// A call that has ended.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct LogLine {
    /// Milliseconds since 1970.
    pub time_ms: u64,
    /// Its user.
    pub uid: u32,
    /// Its thread; 0 for the kernel.
    pub pid: u32,
    /// Its job, once that is known.
    pub job: Option<Claim>,
    /// Its name.
    pub call: String,
    /// The end of its path in the container.
    pub path: ClaimedPath,
    /// 0 for success.
    pub errno: i32,
    /// Bytes of the file.
    pub bytes: u64,
    /// Requests that it has sent to targets.
    pub requests: u64,
    /// How long it took.
    pub micros: u64,
}
