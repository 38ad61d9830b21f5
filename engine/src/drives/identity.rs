//! Whether two paths lead to one medium, or to a drive and its clone.

use std::{fs, os::unix::fs::MetadataExt, path::Path};

use super::medium;
use crate::config::{DriveClass, DriveConfig};

/// Equal for all paths to one medium.
#[derive(PartialEq, Eq)]
pub enum Identity {
    /// A file, also behind a loop device: its file system, its inode, and the byte at which the drive begins.
    File(u64, u64, u64),
    /// A device with a worldwide name, and the byte at which the drive begins.
    Named(String, u64),
    /// Any other device, by its number.
    Numbered(u64),
}

/// `None`: the kernel does not know it.
pub fn of(drive: &DriveConfig) -> Option<Identity> {
    let node = fs::metadata(medium::place(drive)).ok()?;
    if drive.class != DriveClass::Kdev {
        return Some(Identity::File(node.dev(), node.ino(), 0));
    }
    let number = node.rdev();
    let folder = format!("/sys/dev/block/{}:{}", rustix::fs::major(number), rustix::fs::minor(number));
    Some(in_sysfs(Path::new(&folder)).unwrap_or(Identity::Numbered(number)))
}

fn in_sysfs(folder: &Path) -> Option<Identity> {
    let read = |folder: &Path, name: &str| {
        Some(fs::read_to_string(folder.join(name)).ok()?.trim().to_owned()).filter(|text| !text.is_empty())
    };
    // Only a partition has a start.
    let (disk, start) = match read(folder, "start") {
        Some(sectors) => (folder.join(".."), sectors.parse::<u64>().ok()? * 512),
        None => (folder.to_owned(), 0),
    };
    if let Some(path) = read(&disk, "loop/backing_file") {
        let (file, offset) = (fs::metadata(path).ok()?, read(&disk, "loop/offset")?.parse::<u64>().ok()?);
        return Some(Identity::File(file.dev(), file.ino(), offset + start));
    }
    Some(Identity::Named(read(&disk, "wwid").or_else(|| read(&disk, "device/wwid"))?, start))
}
