//! Free space: what `df` shows, what `fallocate` may promise, and how much the library may gather.

use daos::{Container, DaosError, Pool, TargetId, TargetSpace, Tiers};
use daos_xstream::both;

use crate::{
    answers::{Outcome, Reply},
    calls::Call,
    fuse::abi::StatfsOut,
    nodes::ROOT,
    tree::Tree,
};

/// The unit in which space is told.
const UNIT_BYTES: u32 = 4096;
/// A tier counts as full when less than one part of so many is free.
const FULL_SHARE: u64 = 64;

#[derive(Clone, Copy)]
struct Space {
    bytes: u64,
    free: u64,
}

/// Asks for the space of a container.
pub struct Meter {
    pool: Pool,
    container: Container,
}

impl Meter {
    pub fn new(pool: Pool, container: Container) -> Self {
        Self { pool, container }
    }

    /// Bytes that the fullest target and the quota can surely take; 0 if that is unknown.
    pub async fn room(&self) -> u64 {
        let (Ok(targets), Ok(quota)) = both(self.targets(), self.quota()).await else { return 0 };
        let fullest = targets.iter().map(|target| target.free).min().unwrap_or(0);
        quota.map_or(fullest, |quota| quota.free.min(fullest))
    }

    pub async fn fits(&self, bytes: u64) -> Result<bool, DaosError> {
        Ok(self.room().await >= bytes || self.space().await?.free >= bytes)
    }

    /// History that would give way counts as free.
    async fn space(&self) -> Result<Space, DaosError> {
        let (targets, (quota, history)) =
            both(self.targets(), both(self.quota(), self.yielding_history())).await;
        let targets = targets?;
        let bytes = targets.iter().map(|target| target.bytes).sum();
        let free = targets.iter().map(|target| target.free).sum::<u64>().saturating_add(history?).min(bytes);
        Ok(match quota? {
            None => Space { bytes, free },
            Some(quota) => Space { bytes: quota.bytes.min(bytes), free: quota.free.min(free) },
        })
    }

    /// The container's history, unless snapshots keep an unknown part of it. The same may hold of other containers, so theirs never
    /// counts.
    async fn yielding_history(&self) -> Result<u64, DaosError> {
        let (held, snapshots) =
            both(self.container.handle().query_with_space(), self.container.snapshots()).await;
        Ok(if snapshots?.is_empty() { held?.space.unwrap_or_default().history_bytes } else { 0 })
    }

    async fn quota(&self) -> Result<Option<Space>, DaosError> {
        let handle = self.container.handle();
        let bytes = handle.query().await?.properties.quota;
        if bytes == 0 {
            return Ok(None);
        }
        // No history counts against a quota.
        let held = handle.query_with_space().await?.space.unwrap_or_default();
        Ok(Some(Space {
            bytes,
            free: bytes.saturating_sub(held.data_bytes.saturating_sub(held.history_bytes)),
        }))
    }

    /// The space for files on each target that the container uses.
    async fn targets(&self) -> Result<Vec<Space>, DaosError> {
        let (reply, tiers) = both(self.pool.query(true), self.pool.tiers()).await;
        let (mut targets, level) = (reply?.space, self.container.handle().level_of(0));
        targets.retain(|target| TargetId { rank: target.rank, index: target.index }.level() == level);
        // A user who has lost the right to read the pool keeps the mount, and sees the block tier alone.
        let is_one_space =
            matches!(tiers, Ok(Tiers::Shared)) || targets.iter().all(|target| target.block_bytes == 0);
        // With fixed tiers files lie on the block tier. The other one holds their names, so no file can be made where it is full.
        let is_full = targets.iter().any(|target| target.scm_bytes_free < target.scm_bytes / FULL_SHARE);
        let space = |target: &TargetSpace| match is_one_space {
            true => Space {
                bytes: target.scm_bytes + target.block_bytes,
                free: target.scm_bytes_free + target.block_bytes_free,
            },
            false => {
                Space { bytes: target.block_bytes, free: if is_full { 0 } else { target.block_bytes_free } }
            }
        };
        Ok(targets.iter().map(space).collect())
    }
}

pub async fn statfs(tree: &Tree, call: &Call) -> Outcome {
    if call.node() == ROOT {
        // So `df` counts it. `umount` asks this too, and the kernel lets a mount hold up nothing else of an unmount.
        tree.session().top.fs.store_all().await;
    }
    let space = tree.session().meter.space().await?;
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
