//! Stable operations of the kernel's NFS server, on a mount with write-back.
//!
//! NFS promises its clients that a change of a name or of attributes is on media when it is answered, so they never repeat one.
//! The server asks a FUSE file system for no such sync. Only data has its own: a `COMMIT`, or `O_DSYNC` in a stable write.

use crate::{calls::Call, fuse::abi::opcode, state::tree::Tree};

/// Whether what a call has gathered must be stored before it is answered.
pub fn must_be_stable(tree: &Tree, call: &Call) -> bool {
    tree.settings.writes_back
        && call.header().opcode != opcode::WRITE
        && call.changed_nodes().next().is_some()
        && tree.nfs_threads.has(call.header().pid, tree.now())
}
