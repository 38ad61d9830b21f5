//! How far a replica of a vpool has come, and the request that accepts a loss.

use serde::{Deserialize, Serialize};

use super::control::Name;
use crate::access::Identity;

/// How far the files of a replica have come. Stored. The default is that of a replica without files.
///
/// A crash leaves the replicas in sync at most one frame and one step of a checkpoint apart.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mark {
    /// The last term that has written to it; 0 if no stamp says so.
    pub term: u64,
    /// How often its store was opened.
    pub generation: u64,
    /// The number of the next frame of its log.
    pub frame: u64,
    /// Where that frame goes in the log's file.
    pub log_offset: u64,
    /// The number of the next frame before the last opening; 0 if the log does not show it.
    pub earlier_frame: u64,
    /// Batches and super-blocks that checkpoints have written.
    pub checkpoint_steps: u64,
    /// Frames before the end of the log are damaged or missing.
    pub has_gaps: bool,
}

/// MANAGEMENT / POOL_ACCEPT_LOSS and POOL_REVERT. The reply is the number of vpools that go on, as `u32`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AcceptLoss {
    /// The pool.
    pub pool: Name,
    /// The caller.
    pub identity: Identity,
    /// The engine whose state is to stay. `None`: the one that serves, or else the newest that runs.
    pub keep: Option<u32>,
}
