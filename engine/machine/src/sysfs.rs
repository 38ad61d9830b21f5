//! Attributes in sysfs. Kernels and drivers differ in which they have, so a missing one is no error.

use std::{fs, path::Path, str::FromStr};

pub fn text(folder: &Path, name: &str) -> Option<String> {
    Some(String::from_utf8_lossy(&fs::read(folder.join(name)).ok()?).trim().to_owned())
}

pub fn number<T: FromStr>(folder: &Path, name: &str) -> Option<T> {
    text(folder, name)?.parse().ok()
}

/// The names in a folder, short ones first: `nvme2n1` precedes `nvme10n1`.
pub fn names(folder: &Path) -> Vec<String> {
    let entries = fs::read_dir(folder).into_iter().flatten().flatten();
    let mut names: Vec<_> = entries.filter_map(|entry| entry.file_name().into_string().ok()).collect();
    names.sort_by(|one, other| (one.len(), one).cmp(&(other.len(), other)));
    names
}

/// The NUMA node of a device, or of the nearest bus above it that has one. The kernel writes -1 for none.
pub fn numa_node(device: &Path) -> Option<u32> {
    device.canonicalize().ok()?.ancestors().find_map(|above| number(above, "numa_node"))
}
