//! What a copy keeps beside bytes: owner, times, extended attributes with ACLs among them, holes, and hard links.

use std::{
    cell::RefCell,
    collections::BTreeMap,
    fs, io,
    ops::Range,
    os::unix::fs::{MetadataExt, PermissionsExt},
    path::Path,
    rc::Rc,
};

use daos_dsp::{
    Attributes, ExtendedAttributes, File, FsError, Inode, Kind, NewEntry, Seek, Store, Timestamp,
};
use daos_xstream::sync::{Permit, Semaphore};
use rustix::{
    fs::{
        AtFlags, CWD, SeekFrom, Timespec, Timestamps, XattrFlags, lgetxattr, llistxattr, lsetxattr, seek,
        utimensat,
    },
    io::Errno,
};

use super::{CopyOptions, privileges};

const ACCESS_ACL: &[u8] = b"system.posix_acl_access";
/// Files up to this size are copied without a look for holes.
const SPARSE_FROM_BYTES: u64 = 64 << 10;

fn new_entry(kind: Kind, (mode, uid, gid): (u32, u32, u32), times: [Timestamp; 2]) -> NewEntry {
    let mut new = NewEntry::new(kind, Attributes::new(mode & 0o7777, uid, gid));
    [new.accessed, new.modified] = times.map(Some);
    new
}

/// Gives an entry to the caller, unless owners are preserved. `path` is for warnings.
pub(super) fn for_copy(
    (options, caller): (CopyOptions, (u32, u32)),
    mut new: NewEntry,
    path: &Path,
) -> NewEntry {
    if !options.owners {
        new.attributes.permissions = privileges::permissions_for(&new, caller, path);
        (new.attributes.uid, new.attributes.gid) = caller;
    }
    new
}

/// What the copy of a local file is to be like.
pub(super) fn of_local(
    options: (CopyOptions, (u32, u32)),
    path: &Path,
    meta: &fs::Metadata,
) -> io::Result<NewEntry> {
    let time = |seconds: i64, nanoseconds: i64| Timestamp { seconds, nanoseconds: nanoseconds as u32 };
    let times = [time(meta.atime(), meta.atime_nsec()), time(meta.mtime(), meta.mtime_nsec())];
    let kind = Kind::of_mode(meta.mode()).ok_or(io::ErrorKind::Unsupported)?;
    let mut new = new_entry(kind, (meta.mode(), meta.uid(), meta.gid()), times);
    new.xattrs = local_xattrs(path)?;
    Ok(for_copy(options, new, path))
}

/// An entry of a container, with its own owner and all its privileges.
pub(super) fn of_inode(inode: &Inode, xattrs: ExtendedAttributes) -> NewEntry {
    let times = [inode.access_time(), inode.modification_time()];
    let mut new = new_entry(inode.kind(), (inode.permissions, inode.uid, inode.gid), times);
    (new.attributes.options, new.file_flags, new.xattrs) = (inode.options, inode.file_flags(), xattrs);
    new.target = inode.link.clone().unwrap_or_default();
    new
}

fn local_xattrs(path: &Path) -> io::Result<ExtendedAttributes> {
    /// What Linux allows for a value, and for a list of names.
    const BYTES_MAX: usize = 64 << 10;
    let mut xattrs = ExtendedAttributes::new();
    // Most files have none, and are spared the large buffers.
    match llistxattr(path, &mut [0u8; 1][..]) {
        Ok(0) | Err(Errno::NOTSUP) => return Ok(xattrs),
        Ok(_) | Err(Errno::RANGE) => {}
        Err(errno) => return Err(errno.into()),
    }
    let (mut names, mut value) = (vec![0u8; BYTES_MAX], vec![0u8; BYTES_MAX]);
    let length = llistxattr(path, &mut names[..])?;
    for name in names[..length].split(|byte| *byte == 0).filter(|name| !name.is_empty()) {
        match lgetxattr(path, name, &mut value[..]) {
            Err(Errno::NODATA) => {}
            length => drop(xattrs.insert(name.to_vec(), value[..length?].to_vec())),
        }
    }
    Ok(xattrs)
}

/// Gives a local file, link or directory the attributes of its original. Extended attributes that the local file system or the
/// caller cannot have are left out. `final_path` is for warnings.
pub(super) fn set_local(
    (path, final_path): (&Path, &Path),
    new: &NewEntry,
    options: CopyOptions,
) -> io::Result<()> {
    // ext4 has room for about 4 KiB of them.
    const REFUSALS: [Errno; 7] =
        [Errno::NOTSUP, Errno::PERM, Errno::ACCESS, Errno::NOSPC, Errno::TOOBIG, Errno::RANGE, Errno::INVAL];
    let Attributes { uid, gid, mut permissions, .. } = new.attributes;
    if options.owners && rustix::process::geteuid().is_root() {
        std::os::unix::fs::lchown(path, Some(uid), Some(gid))?;
    }
    if privileges::has_set_ids(new) {
        // Only root chooses the owner, and a directory can choose the group. Like `chmod`, this follows a link.
        let made = fs::metadata(path)?;
        permissions = privileges::permissions_for(new, (made.uid(), made.gid()), final_path);
    }
    // After the owner: a change of owner clears capabilities, and bits of the mode.
    for (name, value) in &new.xattrs {
        match lsetxattr(path, &name[..], value, XattrFlags::empty()) {
            // With an ACL the bits of the group are its mask, which may allow more than the group had.
            Err(errno) if REFUSALS.contains(&errno) && name == ACCESS_ACL => permissions &= !0o070,
            Err(errno) if REFUSALS.contains(&errno) => {}
            set => set?,
        }
    }
    if new.kind != Kind::Symlink {
        fs::set_permissions(path, fs::Permissions::from_mode(permissions))?;
    }
    let [last_access, last_modification] = [new.accessed, new.modified]
        .map(Option::unwrap_or_default)
        .map(|time| Timespec { tv_sec: time.seconds, tv_nsec: time.nanoseconds.into() });
    Ok(utimensat(CWD, path, &Timestamps { last_access, last_modification }, AtFlags::SYMLINK_NOFOLLOW)?)
}

/// The first run of data within a range of a local file.
pub(super) fn local_data(file: &fs::File, rest: Range<u64>) -> io::Result<Option<Range<u64>>> {
    if rest.is_empty() || rest.end <= SPARSE_FROM_BYTES {
        return Ok((!rest.is_empty()).then_some(rest));
    }
    let start = match seek(file, SeekFrom::Data(rest.start)) {
        // Whether the file has become shorter shows when its last byte is read.
        Err(Errno::NXIO) if file.metadata()?.len() < rest.end => return Ok(Some(rest.end - 1..rest.end)),
        Err(Errno::NXIO) => return Ok(None),
        Err(Errno::INVAL) => return Ok(Some(rest)),
        start => start?,
    };
    Ok(Some(start..seek(file, SeekFrom::Hole(start))?.max(start + 1).min(rest.end))
        .filter(|data| !data.is_empty()))
}

/// The first run of data within a range of a file in a container. If a target fails, it is the whole range, so no data is taken for a hole.
pub(crate) async fn stored_data<T: Store>(
    file: &File<T>,
    rest: Range<u64>,
) -> Result<Option<Range<u64>>, FsError> {
    // A search asks all targets twice, and a smaller file is read with one request.
    if rest.is_empty() || rest.end <= daos_dsr::class::CELL_BYTES {
        return Ok((!rest.is_empty()).then_some(rest));
    }
    let find = async {
        let Some(start) = file.seek(rest.start, Seek::Data).await? else { return Ok(None) };
        let end = file.seek(start, Seek::Gap).await?.unwrap_or(rest.end).max(start + 1);
        Ok(Some(start..end.min(rest.end)).filter(|data| !data.is_empty()))
    };
    match find.await {
        // A seek asks all targets. One that is lost may have nothing of this file, which reading it will show.
        Err(FsError::Storage(_)) => Ok(Some(rest)),
        found => found,
    }
}

/// Where the first copies of files with several names are.
pub(super) struct FirstCopies<P>(RefCell<BTreeMap<[u64; 3], Rc<FirstCopy<P>>>>);

struct FirstCopy<P> {
    turn: Rc<Semaphore>,
    place: RefCell<Option<P>>,
}

/// The right to copy a file with several names, or to link to its copy.
pub(super) struct Turn<P> {
    first: Rc<FirstCopy<P>>,
    _permit: Permit,
}

impl<P> Default for FirstCopies<P> {
    fn default() -> Self {
        Self(RefCell::default())
    }
}

impl<P: Clone> FirstCopies<P> {
    /// Waits for other names of the same file that are being copied. `None` for a file with one name.
    pub(super) async fn turn(&self, identity: [u64; 3], links: u64) -> Option<Turn<P>> {
        if links < 2 {
            return None;
        }
        let new = || Rc::new(FirstCopy { turn: Semaphore::new(1), place: RefCell::default() });
        let first = self.0.borrow_mut().entry(identity).or_insert_with(new).clone();
        Some(Turn { _permit: first.turn.acquire().await, first })
    }
}

impl<P: Clone> Turn<P> {
    pub(super) fn place(&self) -> Option<P> {
        self.first.place.borrow().clone()
    }

    pub(super) fn note(&self, place: P) {
        self.first.place.replace(Some(place));
    }
}
