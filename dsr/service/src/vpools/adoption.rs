//! Files from before their pool had a table. They move to the folder of their vpool.

use daos_dsm::{pool_map::TargetId, rpc::hosting::VpoolName};
use daos_xstream::{Media, MediaError};
use uuid::Uuid;

use super::migration;
use crate::records::stamp::Stamp;

pub const POOLS: &str = "pools";

/// Moves what engine `own` has of the share of a target, if that is still there. Its stamp goes along, so that replicas stay in sync.
pub async fn adopt(media: &impl Media, own: u32, id: TargetId, vpool: VpoolName) -> Result<(), MediaError> {
    let prefix = migration::prefix(own, id);
    let share = format!("{POOLS}/{}/{}", vpool.pool, id.index);
    let (from, to) = (format!("{prefix}{share}"), vpool.folder());
    if media.list(&from).await?.is_empty() || !media.list(&to).await?.is_empty() {
        return Ok(());
    }
    match migration::stamp(media, &prefix, id).await {
        Some(mut stamp) => {
            stamp.copied.iter_mut().for_each(|copied| copied.doubts = copied.doubts.moved(&share, &to));
            stamp.write(media, vpool).await?;
        }
        // Renaming needs the folder of the pool.
        None => Stamp { life: Uuid::nil(), copied: None }.write(media, vpool).await?,
    }
    media.rename(&from, &to).await
}

/// Removes all shares of a pool that were not moved.
pub async fn remove_shares(media: &impl Media, pool: Uuid) -> Result<(), MediaError> {
    media.remove(&format!("{POOLS}/{pool}")).await?;
    migration::remove_copies(media, pool).await
}
