//! Looks up the hardware that a server file names: NUMA nodes, interfaces and PCI addresses.

use std::{
    fs,
    net::ToSocketAddrs,
    path::{Path, PathBuf},
};

use rustix::thread::{CpuSet, sched_setaffinity};

use super::{ConfigError, wrong};

const NODES: &str = "/sys/devices/system/node";

/// The CPUs that this process may use, of one NUMA node or of all. Never empty.
pub(super) fn usable_cpus(node: Option<u32>, place: &str) -> Result<Vec<usize>, ConfigError> {
    // Of the main thread: an xstream, which may read the server file again, is pinned to one CPU.
    let allowed = rustix::thread::sched_getaffinity(Some(rustix::process::getpid()))
        .map_err(|error| wrong("the machine", error, "check the process's CPU affinity"))?;
    let mut cpus: Vec<_> = (0..CpuSet::MAX_CPU).filter(|cpu| allowed.is_set(*cpu)).collect();
    // A kernel without NUMA has only node 0, and no folder for it.
    let Some(node) = node.filter(|node| *node > 0 || Path::new(NODES).exists()) else { return Ok(cpus) };
    let list = fs::read_to_string(format!("{NODES}/node{node}/cpulist")).map_err(|_| {
        wrong(place, format!("this machine has no NUMA node {node}"), "name one that lscpu lists")
    })?;
    let range = |part: &str| {
        let (first, last) = part.split_once('-').unwrap_or((part, part));
        Some(first.parse::<usize>().ok()?..=last.parse().ok()?)
    };
    cpus.retain(|cpu| list.trim().split(',').filter_map(range).any(|range| range.contains(cpu)));
    if cpus.is_empty() {
        return Err(wrong(
            place,
            format!("this process may use no CPU of NUMA node {node}"),
            "name another node, or widen the process's CPU affinity",
        ));
    }
    Ok(cpus)
}

/// Confines the calling thread to a NUMA node.
pub(super) fn run_on(node: u32) -> Result<(), ConfigError> {
    const KEY: &str = "pinned_numa_node";
    let mut set = CpuSet::new();
    usable_cpus(Some(node), KEY)?.into_iter().for_each(|cpu| set.set(cpu));
    sched_setaffinity(None, &set)
        .map_err(|error| wrong(KEY, error, "allow the engine to set its CPU affinity"))
}

/// The name of this machine.
pub fn host_name() -> String {
    rustix::system::uname().nodename().to_string_lossy().into_owned()
}

/// The address of an interface. An address or a host name stays as it is.
pub(super) fn host_of(written: &str, place: &str) -> Result<String, ConfigError> {
    let all = if_addrs::get_if_addrs().unwrap_or_default();
    let own =
        all.iter().filter(|found| found.name == written && !found.is_link_local()).map(|found| found.ip());
    match own.min_by_key(|address| address.is_ipv6()) {
        Some(address) => Ok(address.to_string()),
        None if format!("{written}:0").to_socket_addrs().is_ok() => Ok(written.to_owned()),
        None => Err(wrong(
            place,
            format!("{written:?} is no address, and no interface with an address"),
            "name one that dmg network scan lists",
        )),
    }
}

/// Whether a folder lies, or would lie, in memory.
pub(crate) fn is_tmpfs(folder: &Path) -> bool {
    const TMPFS_MAGIC: rustix::fs::FsWord = 0x0102_1994;
    folder
        .ancestors()
        .find_map(|above| rustix::fs::statfs(above).ok())
        .is_some_and(|found| found.f_type == TMPFS_MAGIC)
}

/// `DOMAIN:BUS:DEVICE.FUNCTION` as the kernel spells it. The domain may be left out.
pub(super) fn pci_address(entry: &Path) -> Option<String> {
    let numbers = entry.to_str()?.split([':', '.']).map(|part| u32::from_str_radix(part, 16).ok());
    match numbers.collect::<Option<Vec<_>>>()?[..] {
        [domain, bus, device, function] => Some(format!("{domain:04x}:{bus:02x}:{device:02x}.{function:x}")),
        [bus, device, function] => Some(format!("0000:{bus:02x}:{device:02x}.{function:x}")),
        _ => None,
    }
}

/// The block devices of the NVMe controller at a PCI address, sorted.
pub(super) fn nvme_devices(address: &str) -> Vec<PathBuf> {
    let entries =
        |folder: PathBuf| fs::read_dir(folder).into_iter().flatten().flatten().map(|entry| entry.path());
    // With multipath the controller has `nvme0c1n1`, a hidden path to the device `nvme0n1`.
    let device = |entry: PathBuf| {
        let (owner, namespace) = entry.file_name()?.to_str()?.strip_prefix("nvme")?.split_once('n')?;
        let (subsystem, namespace) =
            (owner.split('c').next()?.parse::<u32>().ok()?, namespace.parse::<u32>().ok()?);
        Some(PathBuf::from(format!("/dev/nvme{subsystem}n{namespace}")))
    };
    let controllers = entries(format!("/sys/bus/pci/devices/{address}/nvme").into());
    let mut devices: Vec<_> = controllers.flat_map(entries).filter_map(device).collect();
    devices.sort();
    devices
}
