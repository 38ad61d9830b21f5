//! Network interfaces, and the RDMA cards behind them.

use std::{
    io,
    net::IpAddr,
    path::{Path, PathBuf},
};

use if_addrs::IfAddr;
use serde::Serialize;

use crate::sysfs;

/// A network interface.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Interface {
    /// The kernel's name.
    pub name: String,
    /// Whether it has a link.
    pub is_up: bool,
    /// The link's speed, if its driver says.
    pub megabits_per_second: Option<u32>,
    /// The node that its card is attached to, if the kernel knows.
    pub numa_node: Option<u32>,
    /// The RDMA device of its card, such as `mlx5_0`.
    pub rdma_device: Option<String>,
    /// Its addresses.
    pub addresses: Vec<InterfaceAddress>,
}

/// An address of an interface.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct InterfaceAddress {
    /// The address.
    pub address: IpAddr,
    /// Length of its subnet's prefix.
    pub prefix_bits: u8,
    /// The providers that work there, best first.
    pub providers: Vec<String>,
}

impl InterfaceAddress {
    /// Whether `other` lies in its subnet.
    pub(crate) fn reaches(&self, other: IpAddr) -> bool {
        let equal_bits = match (self.address, other) {
            (IpAddr::V4(own), IpAddr::V4(other)) => (own.to_bits() ^ other.to_bits()).leading_zeros(),
            (IpAddr::V6(own), IpAddr::V6(other)) => (own.to_bits() ^ other.to_bits()).leading_zeros(),
            _ => return false,
        };
        equal_bits >= u32::from(self.prefix_bits)
    }
}

/// The addresses of the running machine, each with the name of its interface. sysfs does not have them.
pub fn own_addresses(
    providers_at: impl Fn(IpAddr) -> Vec<String>,
) -> io::Result<Vec<(String, InterfaceAddress)>> {
    let named = |found: if_addrs::Interface| {
        let prefix_bits = match &found.addr {
            IfAddr::V4(address) => address.prefixlen,
            IfAddr::V6(address) => address.prefixlen,
        };
        // A second address may have a label, such as `eth0:1`.
        let name = found.name.split(':').next().unwrap_or_default().to_owned();
        (name, InterfaceAddress { address: found.ip(), prefix_bits, providers: providers_at(found.ip()) })
    };
    Ok(if_addrs::get_if_addrs()?.into_iter().filter(|found| !found.is_link_local()).map(named).collect())
}

/// The interfaces that have a card, or one of `addresses`.
pub fn interfaces(root: &Path, addresses: &[(String, InterfaceAddress)]) -> Vec<Interface> {
    let all = root.join("sys/class/net");
    let mut names = sysfs::names(&all);
    names.retain(|name| all.join(name).join("device").exists());
    names.extend(addresses.iter().map(|(name, _)| name.clone()));
    names.sort();
    names.dedup();
    let interface = |name: String| {
        let folder = all.join(&name);
        let card = card(&folder);
        Interface {
            is_up: matches!(sysfs::text(&folder, "operstate").as_deref(), Some("up" | "unknown") | None),
            megabits_per_second: sysfs::number(&folder, "speed"),
            numa_node: sysfs::numa_node(&card),
            rdma_device: sysfs::names(&card.join("infiniband"))
                .into_iter()
                .next()
                .or_else(|| soft_roce(root, &name)),
            addresses: addresses
                .iter()
                .filter(|(of, _)| *of == name)
                .map(|(_, address)| address.clone())
                .collect(),
            name,
        }
    };
    names.into_iter().map(interface).collect()
}

/// An RDMA device in software belongs to no card. It names its interface.
fn soft_roce(root: &Path, interface: &str) -> Option<String> {
    let all = root.join("sys/class/infiniband");
    let is_on_it = |device: &String| sysfs::text(&all.join(device), "parent").as_deref() == Some(interface);
    sysfs::names(&all).into_iter().find(is_on_it)
}

/// A VLAN or a bond has the card of the first interface below it.
fn card(interface: &Path) -> PathBuf {
    match sysfs::names(interface).iter().find(|name| name.starts_with("lower_")) {
        Some(lower) => card(&interface.join(lower)),
        None => interface.join("device"),
    }
}
