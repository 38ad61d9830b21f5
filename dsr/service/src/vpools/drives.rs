//! Replicas on an engine that has lost a drive.

use daos_dsm::rpc::hosting::VpoolName;
use daos_xstream::{Bug, Env, Media, MediaError, OpenOptions};

/// Refuses if a file of the replica lies on a drive that is out. Its other files and its stamp may be intact.
pub(crate) async fn check<E: Env>(env: &E, vpool: VpoolName) -> Result<(), MediaError> {
    let (media, folder) = (env.media(), vpool.folder());
    if media.capacity().is_none_or(|capacity| capacity.faults == 0) || env.planted(Bug::UncheckedReplica) {
        return Ok(());
    }
    for name in media.list(&folder).await? {
        if let Err(error @ MediaError::Lost(_)) =
            media.open(&format!("{folder}/{name}"), OpenOptions::default()).await
        {
            return Err(error);
        }
    }
    Ok(())
}
