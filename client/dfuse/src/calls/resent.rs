//! Requests that a killed server has read, and that the kernel sends again.
//!
//! # Invariant
//!
//! * A change runs again only if a second time gives the same result and answer. Any other fails with `EIO`, and may have happened.

use rustix::fs::OFlags;

use crate::{
    calls::{Call, files},
    errors::{EIO, Refused},
    fuse::abi::{CreateIn, SetattrIn, opcode::*, valid},
    state::tree::Tree,
};

/// Refuses a request that must not run twice. Only the write itself finds out whether it is an append.
pub async fn admit(tree: &Tree, call: &Call) -> Result<(), Refused> {
    // The kernel has not heard of a description that the first attempt has made.
    let _ = files::close(tree, call.number()).await;
    let may_repeat = match call.header().opcode {
        CREATE => {
            !OFlags::from_bits_retain(call.arguments().take::<CreateIn>()?.flags).contains(OFlags::EXCL)
        }
        // Another client may have written behind the cut since.
        SETATTR => call.arguments().take::<SetattrIn>()?.valid & valid::SIZE == 0,
        WRITE | FALLOCATE | IOCTL => true,
        _ => call.changed_nodes().next().is_none(),
    };
    if may_repeat { Ok(()) } else { Err(EIO) }
}
