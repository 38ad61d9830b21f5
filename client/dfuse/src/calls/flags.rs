//! File flags, as `chattr` sets them. The library stores them, and leaves it to a mount to enforce them.
//!
//! The kernel checks who may set a flag. Flags are judged as last seen, like permissions.

use daos::fs::{Changes, Kind};
use linux_raw_sys::{general as linux, ioctl};
use zerocopy::IntoBytes;

use crate::{
    calls::{Call, undo},
    errors::{ENOTTY, EOPNOTSUPP, EPERM, Refused, stale_if_gone},
    fuse::abi::{IoctlIn, IoctlOut},
    state::{
        answers::{Outcome, Reply},
        nodes::{Access, Entry, SNAPSHOTS},
        tree::Tree,
    },
};

/// Flags that `struct fsxattr` has too, with their bits there.
const EXTENDED: [(u32, u32); 5] = [
    (linux::FS_SYNC_FL, linux::FS_XFLAG_SYNC),
    (linux::FS_IMMUTABLE_FL, linux::FS_XFLAG_IMMUTABLE),
    (linux::FS_APPEND_FL, linux::FS_XFLAG_APPEND),
    (linux::FS_NODUMP_FL, linux::FS_XFLAG_NODUMP),
    (linux::FS_NOATIME_FL, linux::FS_XFLAG_NOATIME),
];
const PROTECTING: u32 = linux::FS_IMMUTABLE_FL | linux::FS_APPEND_FL;
const KNOWN: u32 =
    PROTECTING | linux::FS_SYNC_FL | linux::FS_NODUMP_FL | linux::FS_NOATIME_FL | linux::FS_DIRSYNC_FL;

/// `struct fsxattr`: flags, extent size, number of extents, project, and what the mount has no use for.
type Fsxattr = [u32; 7];

fn has(entry: &Entry, flags: u32) -> bool {
    entry.access.get().file_flags & flags != 0
}

pub fn is_immutable(entry: &Entry) -> bool {
    has(entry, linux::FS_IMMUTABLE_FL)
}

pub fn is_append_only(entry: &Entry) -> bool {
    has(entry, linux::FS_APPEND_FL)
}

pub fn has_no_access_time(entry: &Entry) -> bool {
    has(entry, linux::FS_NOATIME_FL | linux::FS_IMMUTABLE_FL)
}

/// Whether each change is to be on media when it returns.
pub fn is_synchronous(entry: &Entry) -> bool {
    has(entry, linux::FS_SYNC_FL | linux::FS_DIRSYNC_FL)
}

/// Refuses if the flags make a node immutable or append-only.
pub fn unless_protected(access: Access) -> Result<(), Refused> {
    if access.file_flags & PROTECTING != 0 { Err(EPERM) } else { Ok(()) }
}

pub async fn ioctl(tree: &Tree, call: &Call) -> Outcome {
    let mut arguments = call.arguments();
    let asked: IoctlIn = arguments.take()?;
    let mut data = match asked.command {
        ioctl::FS_IOC_GETFLAGS => get(tree, call).await?.as_bytes().to_vec(),
        ioctl::FS_IOC_FSGETXATTR => {
            let flags = get(tree, call).await?;
            let extended = EXTENDED.iter().filter(|(flag, _)| flags & flag != 0).map(|(_, bit)| bit).sum();
            let answer: Fsxattr = [extended, 0, 0, 0, 0, 0, 0];
            answer.as_bytes().to_vec()
        }
        ioctl::FS_IOC_SETFLAGS => set(tree, call, arguments.take()?).await.map(|()| Vec::new())?,
        ioctl::FS_IOC_FSSETXATTR => {
            let [extended, extent_bytes, _, project, ..]: Fsxattr = arguments.take()?;
            let given = || EXTENDED.iter().filter(|(_, bit)| extended & bit != 0);
            if extent_bytes != 0 || project != 0 || given().map(|(_, bit)| bit).sum::<u32>() != extended {
                return Err(EOPNOTSUPP);
            }
            let kept = get(tree, call).await? & linux::FS_DIRSYNC_FL;
            set(tree, call, kept | given().map(|(flag, _)| flag).sum::<u32>()).await.map(|()| Vec::new())?
        }
        daos_xstream_local::mounts::COMMAND => {
            Box::pin(undo::answer(tree, call, asked.handle, arguments.bytes(asked.in_size)?)).await?
        }
        _ => return Err(ENOTTY),
    };
    data.truncate(asked.out_size as usize);
    Ok(Reply::bytes([IoctlOut::default().as_bytes(), &data].concat()))
}

async fn get(tree: &Tree, call: &Call) -> Result<u32, Refused> {
    if call.node() == SNAPSHOTS {
        return Ok(0);
    }
    let entry = tree.nodes.get(call.node())?;
    Ok(entry.view.fs.stat(&entry.node()).await.map_err(stale_if_gone)?.inode.file_flags())
}

async fn set(tree: &Tree, call: &Call, flags: u32) -> Result<(), Refused> {
    let entry = tree.nodes.changeable(call.node())?;
    if flags & !KNOWN != 0 || flags & linux::FS_DIRSYNC_FL != 0 && entry.kind != Kind::Directory {
        return Err(EOPNOTSUPP);
    }
    if is_immutable(&entry) && flags & linux::FS_IMMUTABLE_FL != 0 && flags != entry.access.get().file_flags {
        return Err(EPERM);
    }
    let mut changes = Changes::default();
    changes.file_flags = Some(flags);
    let seen = entry.view.fs.change(&entry.node(), changes).await.map_err(stale_if_gone)?;
    entry.access.set(Access::of(&seen.inode));
    tree.nodes.record(&entry);
    // For the time of the change.
    tree.invalidator.drop_attributes(entry.number).await;
    Ok(())
}
