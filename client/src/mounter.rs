//! The user of a mount, and the rights with which a program opens the container that the mount names.
//!
//! Any user can make a FUSE mount that names any container. A program must not lend its caller's rights to that user.

use std::{os::fd::AsFd, path::Path, process::Command};

use daos_xstream::rpc::Status;
use rustix::fs::{AtFlags, StatxAttributes, StatxFlags, statx};

use crate::{Capabilities, Container, DaosError, FsError, Identity, Ownership, Principal};

/// The number of the mount whose top this is. It asks no file system, so a mount without an engine does not hold it up.
pub fn mount_at(folder: impl AsFd, path: &Path) -> Option<u64> {
    let flags = AtFlags::STATX_DONT_SYNC | AtFlags::EMPTY_PATH;
    let found = statx(folder, path, flags, StatxFlags::MNT_ID).ok()?;
    found.stx_attributes.contains(StatxAttributes::MOUNT_ROOT).then_some(found.stx_mnt_id)
}

/// The user of the FUSE mount whose root is `top`. Any other folder can have the attribute of a mount from its owner.
///
/// `path` must be the kernel's own, so a folder that is swapped for a symbolic link meanwhile leads to no other mount.
pub fn mounter_of(top: impl AsFd, path: &Path) -> Option<Identity> {
    let number = mount_at(top, Path::new(""))?.to_string();
    let escaped =
        |point: String, special: char| point.replace(special, &format!("\\{:03o}", u32::from(special)));
    let point =
        ['\\', ' ', '\t', '\n'].into_iter().fold(path.components().as_path().display().to_string(), escaped);
    let table = std::fs::read("/proc/self/mountinfo").ok()?;
    let table = String::from_utf8_lossy(&table);
    let (_, system) = table.lines().filter_map(|line| line.split_once(" - ")).find(|(mount, system)| {
        let mut fields = mount.split(' ');
        fields.next() == Some(&number)
            && fields.nth(2) == Some("/")
            && fields.next() == Some(&point)
            && system.starts_with("fuse")
    })?;
    let options = system.rsplit(' ').next()?;
    let id = |name: &str| options.split(',').find_map(|option| option.strip_prefix(name))?.parse().ok();
    Some(Identity { uid: id("user_id=")?, gid: id("group_id=")? })
}

/// Whether a mount of this user may name any container: it is root's, or the caller's own.
pub fn is_trusted(mounter: Identity) -> bool {
    mounter.uid == 0 || mounter.uid == rustix::process::geteuid().as_raw()
}

/// Refuses to do what takes `needed` in a container that a mount of `mounter` has named, unless that user could do it too.
pub async fn check(container: &Container, mounter: Identity, needed: Capabilities) -> Result<(), DaosError> {
    if is_trusted(mounter) {
        return Ok(());
    }
    let (uid, handle) = (mounter.uid, container.handle());
    let reason = match handle.get_acl().await.map_err(DaosError::from) {
        Ok(ownership) if admits(&ownership, mounter, needed) => return Ok(()),
        Ok(_) => format!("who lacks permission {needed} on the container that it names"),
        Err(error) if error.status() == Status::NOT_PERMITTED.0 => {
            // Reading shows the caller only what the caller may see, and only root makes system accounts.
            if !needed.permits(Capabilities::WRITE)
                || uid < first_user_id()
                || handle.query().await.map_err(DaosError::from)?.owner.uid == uid
            {
                return Ok(());
            }
            "and you may not read whether that user can write to the container that it names".to_owned()
        }
        Err(error) => return Err(error),
    };
    let remedy = "name the pool and container instead: daos://POOL/CONT/PATH";
    Err(FsError::NotPermitted(format!("the path is on a mount of user {uid}, {reason}; {remedy}")).into())
}

/// Whether the list grants `needed` to the user, or the user owns the container and so could change the list.
fn admits(Ownership { owner, acl }: &Ownership, user: Identity, needed: Capabilities) -> bool {
    let is_listed = |gid: &u32| {
        acl.entries().iter().any(|entry| match entry.principal {
            Principal::OwnerGroup => *gid == owner.gid,
            principal => principal == Principal::Group(*gid),
        })
    };
    let grants = |gid| acl.grants(Identity { gid, ..user }, *owner);
    let of_groups = || {
        let groups = groups_of(&user.uid.to_string()).unwrap_or_default().into_iter().chain([user.gid]);
        groups.filter(is_listed).map(grants).reduce(Capabilities::with)
    };
    user.uid == owner.uid || of_groups().unwrap_or_else(|| grants(user.gid)).permits(needed)
}

/// All groups of a user, by name or number, including those from a directory service.
pub fn groups_of(user: &str) -> Option<Vec<u32>> {
    let listed =
        Command::new("id").args(["-G", "--", user]).output().ok().filter(|done| done.status.success())?;
    String::from_utf8_lossy(&listed.stdout).split_whitespace().map(|id| id.parse().ok()).collect()
}

/// IDs below this one belong to system accounts.
fn first_user_id() -> u32 {
    let settings = std::fs::read_to_string("/etc/login.defs").unwrap_or_default();
    settings.lines().find_map(|line| line.strip_prefix("UID_MIN")?.trim().parse().ok()).unwrap_or(1000)
}
