//! What a block device holds, so that nobody's data is formatted away.
//!
//! The signatures only give names. Safety does not rest on them, as it would with libblkid: any byte other than zero near the
//! start or the end counts as somebody's data.

use std::{
    fmt,
    fs::{self, File},
    io::{self, Seek, SeekFrom},
    os::unix::fs::{FileExt, FileTypeExt, MetadataExt},
    path::Path,
};

use rustix::{
    fs::{Advice, Mode, OFlags, major, minor},
    io::Errno,
};
use serde::Serialize;

use crate::{mounts, sysfs};

/// What our drives begin with.
const LABEL: &[u8] = b"DAOSDRIV";
/// How much is read at either end.
const EDGE_BYTES: u64 = 1 << 20;
const RAID: &[u8] = b"\xfc\x4e\x2b\xa9";

/// Offset, bytes and name.
type Signature = (usize, &'static [u8], &'static str);

/// Their tools may leave the first sector alone, and with it an old label of ours.
const BEHIND_A_LABEL: &[Signature] = &[
    (512, b"EFI PART", "a GPT partition table"),
    (4096, b"EFI PART", "a GPT partition table"),
    (512, b"LABELONE", "an LVM volume"),
    (4096, RAID, "a member of a RAID array"),
    (4086, b"SWAPSPACE2", "swap space"),
];

const OTHERS: &[Signature] = &[
    (0, b"LUKS\xba\xbe", "a LUKS volume"),
    (0, RAID, "a member of a RAID array"),
    (0, b"XFSB", "an XFS file system"),
    (0, b"bluestore block device", "a Ceph OSD"),
    (0, b"SPDKBLOB", "an SPDK blobstore"),
    (3, b"NTFS    ", "an NTFS file system"),
    (54, b"FAT1", "a FAT file system"),
    (82, b"FAT32", "a FAT file system"),
    (65526, b"SWAPSPACE2", "swap space"),
    (65600, b"_BHRfS_M", "a Btrfs file system"),
    (1080, b"\x53\xef", "an ext2, ext3 or ext4 file system"),
    (510, b"\x55\xaa", "an MBR partition table"),
];

/// What a block device holds. Each text is a noun that can follow "it holds".
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(tag = "state", content = "reason", rename_all = "snake_case")]
pub enum Contents {
    /// Zeros at both ends.
    Blank,
    /// The label of a drive of ours, of whatever engine.
    Daos,
    /// Other data, which nothing uses now.
    Foreign(String),
    /// The kernel or a program uses it. Not even a forced format may write to it.
    InUse(String),
    /// It could not be read. Only scans say this; [`contents`] fails instead.
    Unreadable(String),
}

impl fmt::Display for Contents {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Blank => "nothing",
            Self::Daos => "a DAOS label",
            Self::Foreign(what) | Self::InUse(what) | Self::Unreadable(what) => what,
        })
    }
}

/// What foreign thing a device holds, such as "an XFS file system". `None` if it is blank, or a drive of ours.
pub fn occupant(device: &Path) -> io::Result<Option<String>> {
    Ok(match contents(device)? {
        Contents::Blank | Contents::Daos => None,
        other => Some(other.to_string()),
    })
}

/// What a block device or an image file holds. Call it before opening the device exclusively: that counts as a use.
pub fn contents(device: &Path) -> io::Result<Contents> {
    let found = fs::metadata(device)?;
    if !found.file_type().is_block_device() {
        return stored(device);
    }
    let folder = format!("/sys/dev/block/{}:{}", major(found.rdev()), minor(found.rdev()));
    of_device(Path::new("/"), Path::new(&folder), device)
}

/// `folder` is the device's in sysfs.
pub(crate) fn of_device(root: &Path, folder: &Path, device: &Path) -> io::Result<Contents> {
    let below = sysfs::names(folder).into_iter().map(|name| folder.join(name));
    let partitions: Vec<_> = below.filter(|part| part.join("partition").exists()).collect();
    if let Some(user) = user(root, folder).or_else(|| partitions.iter().find_map(|part| user(root, part))) {
        return Ok(Contents::InUse(user));
    }
    let stored = match stored(device)? {
        Contents::Blank | Contents::Daos if !partitions.is_empty() => {
            Contents::Foreign("partitions".to_owned())
        }
        // An exclusive open could keep its engine from starting.
        Contents::Daos => return Ok(Contents::Daos),
        stored => stored,
    };
    // This finds active swap, mounts in other namespaces, and programs.
    match rustix::fs::open(device, OFlags::RDONLY | OFlags::EXCL | OFlags::CLOEXEC, Mode::empty()) {
        Ok(_) => Ok(stored),
        Err(Errno::BUSY) if stored == Contents::Blank => {
            Ok(Contents::InUse("another program's lock".to_owned()))
        }
        Err(Errno::BUSY) => Ok(Contents::InUse(format!("{stored}, in use"))),
        Err(error) => Err(error.into()),
    }
}

fn user(root: &Path, folder: &Path) -> Option<String> {
    if let Some(holder) = sysfs::names(&folder.join("holders")).first() {
        return Some(format!("a part of {holder}"));
    }
    let mounts = mounts::of_device(root, &sysfs::text(folder, "dev")?);
    Some(format!("a file system mounted on {}", mounts.first()?.point.display()))
}

/// What the bytes say.
fn stored(device: &Path) -> io::Result<Contents> {
    let kind = fs::metadata(device)?.file_type();
    if !kind.is_block_device() && !kind.is_file() {
        return Err(io::Error::new(io::ErrorKind::InvalidInput, "not a block device"));
    }
    let mut file = File::open(device)?;
    let size = file.seek(SeekFrom::End(0))?;
    let length = size.min(EDGE_BYTES);
    let edge = |offset| {
        // Another machine may have written since these pages were cached.
        let _ = rustix::fs::fadvise(&file, offset, length.try_into().ok(), Advice::DontNeed);
        let mut bytes = vec![0; length as usize];
        file.read_exact_at(&mut bytes, offset).map(|()| bytes)
    };
    let start = edge(0)?;
    let is_labelled = start.starts_with(LABEL);
    let mut signatures = BEHIND_A_LABEL.iter().chain(if is_labelled { &[] } else { OTHERS });
    let has_data = |bytes: &[u8]| bytes != vec![0; bytes.len()];
    let what = match signatures.find(|(at, magic, _)| start.get(*at..at + magic.len()) == Some(magic)) {
        Some((.., name)) => name,
        None if is_labelled => return Ok(Contents::Daos),
        None if has_data(&start) => "unknown data at its start",
        None if has_data(&edge(size - length)?) => "unknown data at its end, such as a RAID signature",
        None => return Ok(Contents::Blank),
    };
    Ok(Contents::Foreign(what.to_owned()))
}
