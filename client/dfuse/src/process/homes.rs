//! Mounts of homes. Each writer of a container can change its label, so a label does not say whose home a container is.
//!
//! # Invariants
//!
//! * The owner is read through the handle that the mount goes on to use, also after an eviction. No label can move in between.
//! * Owner and stranger come in one answer. A giver who takes the container back ends its mark.

use std::{fs, path::PathBuf};

use daos::{Container, DaosError, writers::others_can_write};
use daos_program::{accounts::residents_of, output::Failure};

use crate::{errors::EPERM, process::arguments::Mount};

/// The users whose home the mount point is. It looks at the folder, so it must be called before the mount is there.
pub fn residents(mount: &Mount) -> Result<Vec<u32>, Failure> {
    // The name as it was typed counts too, if that is a symbolic link.
    let mut folders = vec![std::path::absolute(&mount.mountpoint)?, fs::canonicalize(&mount.mountpoint)?];
    folders.dedup();
    let homes = [PathBuf::from("/home"), fs::canonicalize("/home").unwrap_or_default()];
    let is_in_homes = |folder: &PathBuf| homes.iter().any(|top| folder.parent() == Some(top));
    if !mount.is_home.unwrap_or_else(|| folders.iter().any(is_in_homes)) {
        return Ok(Vec::new());
    }
    Ok(folders.iter().flat_map(|folder| residents_of(folder)).collect())
}

/// Refuses a container unless a user whose home the mount point is owns it, or root owns it and admits no other writer.
/// Also refuses one whose owner or label a stranger has chosen.
pub async fn check_owner(container: &Container, mount: &Mount) -> Result<(), Failure> {
    let (Some(resident), handle) = (mount.residents.first(), container.handle()) else { return Ok(()) };
    let origin = handle.origin().await.map_err(DaosError::from)?;
    let (owner, stranger) = (origin.owner, origin.stranger);
    let mut remedy = "mount it with -o nohome".to_owned();
    let reason = match (owner, stranger) {
        (_, Some(stranger)) if owner == 0 || mount.residents.contains(&owner) => {
            remedy = format!(
                "accept it: dmg container set-owner --user {owner} {} {}",
                mount.pool, mount.container
            );
            format!("has its owner or label from user {stranger}")
        }
        _ if mount.residents.contains(&owner) && owner != 0 => return Ok(()),
        (0, _) if others_can_write(&handle.get_acl().await.map_err(DaosError::from)?, &mount.residents) => {
            "belongs to root, and other users can change it".to_owned()
        }
        (0, _) => return Ok(()),
        _ => format!("belongs to user {owner}"),
    };
    let (place, name) = (mount.mountpoint.display(), mount.name());
    Err(Failure::new(
        EPERM.number(),
        format!("{place} is the home of user {resident}, but {name} {reason}; if that is meant, {remedy}"),
    ))
}
