//! Files from before their pool had a table. They move to the folder of their vpool.
//!
//! | | the engine's own | those of another rank |
//! |---|---|---|
//! | share | `pools/POOL/TARGET` | `copies/RANK/pools/POOL/TARGET` |
//! | stamp, for all pools | `copies/stamps/TARGET` | `copies/RANK/copies/stamps/TARGET` |

use daos_dsm::{pool_map::TargetId, rpc::hosting::VpoolName};
use daos_xstream::{Media, MediaError};
use uuid::Uuid;

use super::Stamp;

const POOLS: &str = "pools";
const COPIES: &str = "copies";

/// Moves what engine `own` has of the share of a target, if that is still there. Its stamp goes along, so that replicas stay in sync.
pub async fn adopt(media: &impl Media, own: u32, id: TargetId, vpool: VpoolName) -> Result<(), MediaError> {
    let prefix = if id.rank == own { String::new() } else { format!("{COPIES}/{}/", id.rank) };
    let share = format!("{POOLS}/{}/{}", vpool.pool, id.index);
    let (from, to) = (format!("{prefix}{share}"), vpool.folder());
    if media.list(&from).await?.is_empty() || !media.list(&to).await?.is_empty() {
        return Ok(());
    }
    match Stamp::read(media, &format!("{prefix}{COPIES}/stamps/{}", id.index)).await {
        Some(mut stamp) => {
            stamp.copied.iter_mut().for_each(|copied| copied.doubts = copied.doubts.moved(&share, &to));
            stamp.write(media, vpool).await?;
        }
        // Renaming needs the folder of the pool.
        None => Stamp { life: Uuid::nil(), copied: None }.write(media, vpool).await?,
    }
    media.rename(&from, &to).await
}

/// Removes all shares of a pool that were not moved, and the folder of copies with the last of them.
pub async fn remove_shares(media: &impl Media, pool: Uuid) -> Result<(), MediaError> {
    media.remove(&format!("{POOLS}/{pool}")).await?;
    let (ranks, mut is_needed) = (media.list(COPIES).await?, !media.list(POOLS).await?.is_empty());
    for rank in ranks.iter().filter(|name| name.parse::<u32>().is_ok()) {
        media.remove(&format!("{COPIES}/{rank}/{POOLS}/{pool}")).await?;
        is_needed |= !media.list(&format!("{COPIES}/{rank}/{POOLS}")).await?.is_empty();
    }
    if is_needed || ranks.is_empty() { Ok(()) } else { media.remove(COPIES).await }
}
