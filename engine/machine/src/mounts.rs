//! Where a block device is mounted.

use std::path::{Path, PathBuf};

use crate::sysfs;

pub struct Mount {
    pub point: PathBuf,
    /// It is the whole file system, writable, and all its files are mapped without the page cache.
    pub is_dax: bool,
}

/// The mounts of the device `MAJOR:MINOR`. proc_pid_mountinfo(5) has the format.
pub fn of_device(root: &Path, device: &str) -> Vec<Mount> {
    let mount = |line: &str| {
        let fields: Vec<_> = line.split(' ').collect();
        let [_, _, number, part, point, flags, .., options] = fields[..] else { return None };
        let has_dax = options.split(',').any(|option| matches!(option, "dax" | "dax=always"));
        let point =
            point.replace("\\040", " ").replace("\\011", "\t").replace("\\012", "\n").replace("\\134", "\\");
        (number == device)
            .then(|| Mount { point: point.into(), is_dax: has_dax && part == "/" && flags.starts_with("rw") })
    };
    sysfs::text(root, "proc/self/mountinfo").unwrap_or_default().lines().filter_map(mount).collect()
}
