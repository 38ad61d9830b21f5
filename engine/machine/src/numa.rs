//! NUMA nodes, with their cores and memory.

use std::{collections::BTreeSet, path::Path};

use serde::Serialize;

use crate::sysfs;

/// A NUMA node. Nodes of memory expanders have no cores, and some nodes have no memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct NumaNode {
    /// The kernel's number.
    pub id: u32,
    /// Physical cores that are online. The threads of one core count once.
    pub cores: u32,
    /// Its memory.
    pub memory_bytes: u64,
}

/// All nodes, by number. A kernel without NUMA has one.
pub fn numa_nodes(root: &Path) -> Vec<NumaNode> {
    let system = root.join("sys/devices/system");
    let node = |id, cpus: Option<String>, meminfo: Option<String>| NumaNode {
        id,
        cores: cores(&system, &cpus.unwrap_or_default()),
        memory_bytes: meminfo.as_deref().and_then(memory_bytes).unwrap_or(0),
    };
    let named = |name: &String| {
        let (id, folder) = (name.strip_prefix("node")?.parse().ok()?, system.join("node").join(name));
        Some(node(id, sysfs::text(&folder, "cpulist"), sysfs::text(&folder, "meminfo")))
    };
    let nodes: Vec<_> = sysfs::names(&system.join("node")).iter().filter_map(named).collect();
    if nodes.is_empty() {
        return vec![node(0, sysfs::text(&system, "cpu/online"), sysfs::text(root, "proc/meminfo"))];
    }
    nodes
}

/// The physical cores of a list of CPUs such as `0-23,48-71`.
fn cores(system: &Path, list: &str) -> u32 {
    let range = |part: &str| {
        let (first, last) = part.split_once('-').unwrap_or((part, part));
        Some(first.parse::<u16>().ok()?..=last.parse().ok()?)
    };
    let core = |cpu: u16| {
        sysfs::text(system, &format!("cpu/cpu{cpu}/topology/thread_siblings_list"))
            .unwrap_or_else(|| cpu.to_string())
    };
    list.split(',').filter_map(range).flatten().map(core).collect::<BTreeSet<_>>().len() as u32
}

fn memory_bytes(meminfo: &str) -> Option<u64> {
    meminfo.split_once("MemTotal:")?.1.split_whitespace().next()?.parse::<u64>().ok()?.checked_mul(1024)
}
