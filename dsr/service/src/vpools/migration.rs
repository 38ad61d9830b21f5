//! Stored data of release 0.1.0, which copied engines as a whole: the folder `copies`.
//!
//! | | the engine's own | those of another rank |
//! |---|---|---|
//! | share | `pools/POOL/TARGET` | `copies/RANK/pools/POOL/TARGET` |
//! | stamp, for all pools | `copies/stamps/TARGET` | `copies/RANK/copies/stamps/TARGET` |

use daos_dsm::pool_map::TargetId;
use daos_xstream::{Media, MediaError};
use uuid::Uuid;

use super::adoption::POOLS;
use crate::records::stamp::Stamp;

const COPIES: &str = "copies";

/// What the paths begin with under which engine `own` has the files of a target.
pub fn prefix(own: u32, id: TargetId) -> String {
    if id.rank == own { String::new() } else { format!("{COPIES}/{}/", id.rank) }
}

/// The stamp of a target's files, if they were copied.
pub async fn stamp(media: &impl Media, prefix: &str, id: TargetId) -> Option<Stamp> {
    Stamp::read(media, &format!("{prefix}{COPIES}/stamps/{}", id.index)).await
}

/// Removes the copies of a pool's shares, and the folder of copies with the last of them.
pub async fn remove_copies(media: &impl Media, pool: Uuid) -> Result<(), MediaError> {
    let (ranks, mut is_needed) = (media.list(COPIES).await?, !media.list(POOLS).await?.is_empty());
    for rank in ranks.iter().filter(|name| name.parse::<u32>().is_ok()) {
        media.remove(&format!("{COPIES}/{rank}/{POOLS}/{pool}")).await?;
        is_needed |= !media.list(&format!("{COPIES}/{rank}/{POOLS}")).await?.is_empty();
    }
    if is_needed || ranks.is_empty() { Ok(()) } else { media.remove(COPIES).await }
}
