//! Which block devices make a write durable without a flush, by what sysfs says.
//!
//! The answer chooses only the speed. If a device gets a cache later, the kernel adds FUA or a flush to a write with `RWF_DSYNC`.

use std::{
    fs,
    path::{Path, PathBuf},
};

/// Whether the device with this folder in sysfs has no volatile cache, or can be trusted with FUA.
pub fn needs_no_flush(device: &Path) -> bool {
    let disk = if device.join("partition").exists() { device.join("..") } else { device.to_owned() };
    let says = |file, text| read(&disk.join(file)).is_some_and(|found| found == text);
    if says("queue/write_cache", "write through") {
        return true;
    }
    let lower = entries(&disk.join("slaves"));
    says("queue/fua", "1")
        && if lower.is_empty() { is_on_pcie(&disk) } else { lower.iter().all(|one| needs_no_flush(one)) }
}

/// An NVMe target on a fabric may accept FUA and ignore it, as SPDK's does.
fn is_on_pcie(disk: &Path) -> bool {
    // With multipath this is a subsystem, which has the controllers in it.
    let device = disk.join("device");
    let controllers = entries(&device).into_iter().chain([device]);
    let transports: Vec<_> = controllers.filter_map(|folder| read(&folder.join("transport"))).collect();
    !transports.is_empty() && transports.iter().all(|transport| transport == "pcie")
}

fn read(file: &Path) -> Option<String> {
    fs::read_to_string(file).ok().map(|text| text.trim().to_owned())
}

fn entries(folder: &Path) -> Vec<PathBuf> {
    fs::read_dir(folder).into_iter().flatten().flatten().map(|entry| entry.path()).collect()
}
