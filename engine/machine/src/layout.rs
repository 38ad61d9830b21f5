//! Which engines a machine should run: a pure function of its hardware.
//!
//! # Invariants
//!
//! * Each chosen drive goes to exactly one engine: to that of its NUMA node, if that node has cores and memory.
//! * The first engine listens at the given address, because other machines may list it as a replica of the metadata.

use std::{cmp::Reverse, net::IpAddr, path::PathBuf};

use crate::{Drive, Interface, InterfaceAddress, NumaNode};

/// The provider that works on every IP network.
pub const PROVIDER_USUAL: &str = "socket";

/// A provider as a server file names it.
pub fn shown_provider(provider: &str) -> String {
    if provider == PROVIDER_USUAL { provider.to_owned() } else { format!("ofi+{provider}") }
}

/// More targets than that on one engine are for those who have measured it.
const TARGETS_MAX: u32 = 16;
const GIB: u64 = 1 << 30;

/// What the scans have found.
#[derive(Clone, Debug, Default)]
pub struct Machine {
    /// Its NUMA nodes.
    pub nodes: Vec<NumaNode>,
    /// Its block devices, with persistent memory.
    pub drives: Vec<Drive>,
    /// Its network interfaces.
    pub interfaces: Vec<Interface>,
}

/// The engines of one server file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Layout {
    /// The best provider at the given address. All engines have it.
    pub provider: String,
    /// At least one.
    pub engines: Vec<EngineLayout>,
}

/// What one engine gets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EngineLayout {
    /// The node that it is pinned to; `None` on a machine with one.
    pub numa_node: Option<u32>,
    /// Its targets.
    pub targets: u32,
    /// Its memory budget.
    pub memory_bytes: u64,
    /// Paths of its drives.
    pub drives: Vec<PathBuf>,
    /// Their sizes together.
    pub drive_bytes: u64,
    /// Its folder on persistent memory.
    pub pmem: Option<PathBuf>,
    /// Where it listens.
    pub address: IpAddr,
}

impl Machine {
    /// The address of the fastest RDMA card that libfabric can use.
    pub fn rdma_address(&self) -> Option<IpAddr> {
        let usable = self
            .addresses()
            .filter(|(_, at)| at.providers.iter().any(|provider| provider.starts_with("verbs")));
        usable.min_by_key(|(interface, _)| Reverse(interface.megabits_per_second)).map(|(_, at)| at.address)
    }

    fn addresses(&self) -> impl Iterator<Item = (&Interface, &InterfaceAddress)> {
        let linked = self.interfaces.iter().filter(|interface| interface.is_up);
        linked.flat_map(|interface| interface.addresses.iter().map(move |at| (interface, at)))
    }

    /// The fastest card of a node in the same subnet as `address`, and with the same provider.
    fn address_on(&self, node: u32, address: IpAddr, provider: &str) -> Option<IpAddr> {
        let near = self.addresses().filter(|(interface, at)| {
            interface.numa_node == Some(node)
                && at.reaches(address)
                && (provider == PROVIDER_USUAL || at.providers.iter().any(|own| own == provider))
        });
        near.min_by_key(|(interface, _)| Reverse(interface.megabits_per_second)).map(|(_, at)| at.address)
    }

    /// The largest persistent memory of a node, or of any.
    fn pmem_on(&self, node: Option<u32>) -> Option<PathBuf> {
        let near = self.drives.iter().filter(|drive| node.is_none() || drive.numa_node == node);
        near.filter(|drive| drive.is_dax_free).min_by_key(|drive| Reverse(drive.bytes))?.dax_folder()
    }
}

/// Targets for so many cores. One core is left for everything else, if there are more than two.
pub fn targets_for(cores: u32) -> u32 {
    if cores > 2 { cores - 1 } else { cores }.clamp(1, TARGETS_MAX)
}

/// One engine for each NUMA node that has some of the `chosen` drives.
pub fn propose(machine: &Machine, chosen: &[Drive], address: IpAddr) -> Layout {
    let card = machine.addresses().find(|(_, at)| at.address == address);
    let best = card.and_then(|(_, at)| at.providers.first());
    let provider =
        best.filter(|provider| provider.starts_with("verbs")).map_or(PROVIDER_USUAL, String::as_str);
    let nodes: Vec<_> =
        machine.nodes.iter().copied().filter(|node| node.cores > 0 && node.memory_bytes > 0).collect();
    let mut groups = group(&nodes, chosen);
    groups.sort_by_key(|group| Some(group.node.id) != card.and_then(|(interface, _)| interface.numa_node));
    // A pool takes the same space of every target. So an engine with less space gets fewer targets, or it would limit all others.
    let target_bytes =
        groups.iter().map(|group| group.bytes() / u64::from(group.targets_max())).max().unwrap_or(0).max(GIB);
    let engine = |(index, group): (usize, &Group<'_>)| {
        let numa_node = (nodes.len() > 1).then_some(group.node.id);
        let targets = (group.bytes() + target_bytes / 2) / target_bytes;
        EngineLayout {
            numa_node,
            targets: (targets as u32).max(group.drives.len() as u32).clamp(1, group.targets_max()),
            memory_bytes: (group.node.memory_bytes / 2).min(group.bytes() / 4).max(GIB),
            drives: group.drives.iter().map(|drive| drive.path.clone()).collect(),
            drive_bytes: group.bytes(),
            pmem: machine.pmem_on(numa_node),
            address: machine
                .address_on(group.node.id, address, provider)
                .filter(|_| index > 0)
                .unwrap_or(address),
        }
    };
    Layout { provider: provider.to_owned(), engines: groups.iter().enumerate().map(engine).collect() }
}

/// The drives of one engine.
struct Group<'a> {
    node: NumaNode,
    drives: Vec<&'a Drive>,
}

impl Group<'_> {
    fn bytes(&self) -> u64 {
        self.drives.iter().map(|drive| drive.bytes).sum()
    }

    /// As far as the cores reach, all drives have the same number of targets.
    fn targets_max(&self) -> u32 {
        let (most, drives) = (targets_for(self.node.cores), self.drives.len().max(1) as u32);
        if drives <= most { most / drives * drives } else { drives.min(self.node.cores - 1).max(most) }
    }
}

/// At least one group. A drive without a usable node goes to the group with the least space.
fn group<'a>(nodes: &[NumaNode], chosen: &'a [Drive]) -> Vec<Group<'a>> {
    let on = |node: &NumaNode| Group {
        node: *node,
        drives: chosen.iter().filter(|drive| drive.numa_node == Some(node.id)).collect(),
    };
    let mut groups: Vec<_> = nodes.iter().map(on).filter(|group| !group.drives.is_empty()).collect();
    if groups.is_empty() {
        let node = nodes.first().copied().unwrap_or(NumaNode { id: 0, cores: 1, memory_bytes: 0 });
        groups.push(Group { node, drives: Vec::new() });
    }
    for drive in chosen.iter().filter(|drive| nodes.iter().all(|node| drive.numa_node != Some(node.id))) {
        groups.iter_mut().min_by_key(|group| group.bytes()).expect("there is a group").drives.push(drive);
    }
    groups
}
