//! `dmg storage scan` and `dmg network scan`: the hardware of this machine. No engine has to run.

use std::path::Path;

use daos_machine::{Contents, Drive, DriveKind, Interface};
use daos_program::output::{Answer, Failure, table};
use daos_types::{show_size, text::escape};
use serde_json::json;

fn or_dash(value: Option<impl ToString>) -> String {
    value.map_or_else(|| "-".to_owned(), |value| value.to_string())
}

fn with_head<const N: usize>(head: [&str; N], rows: impl Iterator<Item = [String; N]>) -> String {
    table(&[head.map(str::to_owned)].into_iter().chain(rows).map(Vec::from).collect::<Vec<_>>())
}

/// NUMA nodes, drives and persistent memory.
pub fn storage() -> Answer {
    let root = Path::new("/");
    let (nodes, drives) = (daos_machine::numa_nodes(root), daos_machine::drives(root));
    let node_rows =
        nodes.iter().map(|node| [node.id.to_string(), node.cores.to_string(), show_size(node.memory_bytes)]);
    let mut text = with_head(["NUMA node", "Cores", "Memory"], node_rows) + "\n";
    text += &with_head(
        ["Device", "Kind", "NUMA node", "Size", "Model", "Path", "Holds"],
        drives.iter().map(drive_row),
    );
    for pmem in drives.iter().filter(|drive| drive.kind == DriveKind::Pmem && !drive.is_dax_free) {
        text += &format!(
            "{}: persistent memory is proposed once it has an empty file system, mounted with -o dax\n",
            escape(&pmem.name)
        );
    }
    if drives.iter().any(|drive| matches!(drive.contents, Contents::Unreadable(_)))
        && !rustix::process::geteuid().is_root()
    {
        text += "run this as root to see what each device holds\n";
    }
    let proposed: Vec<_> =
        drives.iter().filter(|drive| drive.is_proposed()).map(|drive| &drive.path).collect();
    text += &format!(
        "blank local NVMe drives, which dmg system init proposes: {}; its --drives takes others",
        proposed.len()
    );
    Answer::new(json!({ "numa_nodes": nodes, "drives": drives, "proposed": proposed }), text)
}

fn drive_row(drive: &Drive) -> [String; 7] {
    let dax = if drive.dax_mount.is_some() { " (DAX)" } else { "" };
    let limit = if drive.is_writable { "" } else { " (read-only or zoned)" };
    [
        drive.name.clone(),
        drive.kind.to_string(),
        or_dash(drive.numa_node),
        show_size(drive.bytes),
        or_dash(Some(&drive.model).filter(|model| !model.is_empty())),
        drive.path.display().to_string(),
        format!("{}{dax}{limit}", drive.contents),
    ]
}

/// The interfaces of this machine, with the providers that open at each address.
pub fn interfaces() -> Result<Vec<Interface>, Failure> {
    let addresses = daos_machine::own_addresses(|address| {
        let mut providers = daos_xstream_ofi::providers_at(&address.to_string());
        // Only RDMA is better than plain sockets.
        let with_rdma = providers.iter().take_while(|provider| provider.starts_with("verbs")).count();
        providers.insert(with_rdma, daos_machine::PROVIDER_USUAL.to_owned());
        providers
    });
    let addresses = addresses.map_err(|error| {
        Failure::new(
            5,
            format!("the addresses of this machine cannot be listed: {error}; allow netlink sockets"),
        )
    })?;
    Ok(daos_machine::interfaces(Path::new("/"), &addresses))
}

/// Interfaces, RDMA cards and providers.
pub fn network() -> Result<Answer, Failure> {
    let interfaces = interfaces()?;
    let head = ["Interface", "Link", "NUMA node", "RDMA", "Address", "Providers, best first"];
    let mut text = with_head(head, interfaces.iter().flat_map(interface_rows));
    let has = |interface: &Interface, prefix| {
        interface.addresses.iter().flat_map(|at| &at.providers).any(|provider| provider.starts_with(prefix))
    };
    for unused in
        interfaces.iter().filter(|interface| interface.rdma_device.is_some() && !has(interface, "verbs"))
    {
        text += &format!(
            "{}: RDMA needs a link, an IP address, rdma-core, and a libfabric with verbs\n",
            escape(&unused.name)
        );
    }
    Ok(Answer::new(json!({ "interfaces": interfaces }), text))
}

/// A row for each address, and at least one.
fn interface_rows(interface: &Interface) -> Vec<[String; 6]> {
    let link = match interface.megabits_per_second {
        _ if !interface.is_up => "down".to_owned(),
        Some(speed) => format!("{} Gbit/s", f64::from(speed) / 1000.0),
        None => "up".to_owned(),
    };
    let row = |index| {
        let at: Option<&daos_machine::InterfaceAddress> = interface.addresses.get(index);
        let providers: Vec<_> =
            at.iter().flat_map(|at| &at.providers).map(|name| daos_machine::shown_provider(name)).collect();
        [
            interface.name.clone(),
            link.clone(),
            or_dash(interface.numa_node),
            or_dash(interface.rdma_device.as_ref()),
            or_dash(at.map(|at| at.address)),
            or_dash((!providers.is_empty()).then(|| providers.join(", "))),
        ]
    };
    (0..interface.addresses.len().max(1)).map(row).collect()
}
