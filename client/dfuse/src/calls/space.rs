//! Free space: what `df` shows, what `fallocate` may promise, and how much a mount may gather in a system without credits.

use crate::{
    calls::Call,
    fuse::abi::StatfsOut,
    state::{
        answers::{Outcome, Reply},
        nodes::ROOT,
        space::SHOWN_FOR,
        tree::Tree,
    },
};

/// The unit in which space is told.
const UNIT_BYTES: u32 = 4096;

pub async fn statfs(tree: &Tree, call: &Call) -> Outcome {
    if call.node() == ROOT {
        // So `df` counts it. `umount` asks this too, and the kernel lets a mount hold up nothing else of an unmount.
        tree.session().top.fs.store_all().await;
    }
    let meter = &tree.session().meter;
    let space = meter.space(meter.held().await?, SHOWN_FOR).await?;
    let [blocks, free] = [space.bytes, space.free].map(|bytes| bytes / u64::from(UNIT_BYTES));
    Ok(Reply::of(&StatfsOut {
        blocks,
        bfree: free,
        bavail: free,
        bsize: UNIT_BYTES,
        frsize: UNIT_BYTES,
        namelen: daos::fs::NAME_BYTES_MAX as u32,
        ..StatfsOut::default()
    }))
}
