//! Scans and layouts of machines that exist as trees of files.

mod tree;

use std::path::{Path, PathBuf};

use daos_machine::{Contents, DriveKind, EngineLayout, Layout, drive_at, occupant};
use tree::{IMAGE_BYTES, Tree};

fn two_sockets() -> Tree {
    let mut tree = Tree::new(&[(24, 256), (24, 256)]);
    (0..12).for_each(|number| tree.nvme(number, number as i32 / 6, 3500));
    tree.pmem(0, 0, "rw,dax=always");
    tree.pmem(1, 1, "rw,dax");
    tree.card("eno1", 0, 1, "192.0.2.5");
    tree.card("ib0", 0, 200, "198.51.100.1");
    tree.card("ib1", 1, 200, "198.51.100.2");
    tree
}

/// Node, drives and targets of each engine.
fn shape(layout: &Layout) -> Vec<(Option<u32>, usize, u32)> {
    layout.engines.iter().map(|engine| (engine.numa_node, engine.drives.len(), engine.targets)).collect()
}

fn addresses(layout: &Layout) -> Vec<String> {
    layout.engines.iter().map(|engine| engine.address.to_string()).collect()
}

#[test]
fn each_socket_gets_an_engine_with_its_own_hardware() {
    let tree = two_sockets();
    let machine = tree.scan();
    assert_eq!((machine.nodes[1].cores, machine.drives.len()), (24, 14));
    assert_eq!(machine.interfaces[2].rdma_device.as_deref(), Some("mlx5_1"));
    let engine = |node: u32| EngineLayout {
        numa_node: Some(node),
        targets: 12,
        memory_bytes: 128 << 30,
        drives: (0..6)
            .map(|number| format!("/dev/disk/by-id/nvme-eui.{}", node * 6 + number).into())
            .collect(),
        drive_bytes: 21_000 << 30,
        pmem: Some(format!("/mnt/pmem {node}/daos").into()),
        address: format!("198.51.100.{}", node + 1).parse().unwrap(),
    };
    let layout = tree.propose(&machine.rdma_address().unwrap().to_string());
    assert_eq!(layout, Layout { provider: "verbs;ofi_rxm".into(), engines: vec![engine(0), engine(1)] });
    assert_eq!(tree.propose("198.51.100.2").engines, [engine(1), engine(0)]);
}

#[test]
fn engines_share_a_card_if_the_other_is_down_or_in_another_network() {
    let tree = two_sockets();
    let layout = tree.propose("192.0.2.5");
    assert_eq!(layout.provider, "socket");
    assert_eq!(addresses(&layout), ["192.0.2.5"; 2]);
    tree.write("sys/class/net/ib1/operstate", "down");
    assert_eq!(addresses(&tree.propose("198.51.100.1")), ["198.51.100.1"; 2]);
}

#[test]
fn a_vlan_has_the_card_below_it() {
    let tree = two_sockets();
    tree.link("sys/class/net/vlan7/lower_ib1", "sys/class/net/ib1");
    let address = tree.scan().interfaces[0].addresses[0].clone();
    let vlan = daos_machine::interfaces(tree.root(), &[("vlan7".into(), address)]).pop().unwrap();
    assert_eq!((vlan.numa_node, vlan.rdma_device.as_deref()), (Some(1), Some("mlx5_1")));
}

#[test]
fn lopsided_machines_use_every_drive() {
    let proposed = |nodes: &[(u32, u64)], drives: &[i32]| {
        let tree = Tree::new(nodes);
        (0..).zip(drives).for_each(|(number, node)| tree.nvme(number, *node, 1000));
        shape(&tree.propose("127.0.0.1"))
    };
    let even = [(24, 64); 2];
    assert_eq!(proposed(&even, &[1; 4]), [(Some(1), 4, 16)]);
    assert_eq!(proposed(&even, &[0, 0, 0, 0, 1]), [(Some(0), 4, 16), (Some(1), 1, 4)]);
    assert_eq!(proposed(&even, &[0, 0, 1, -1]), [(Some(0), 2, 16), (Some(1), 2, 16)]);
    assert_eq!(proposed(&even, &[-1, -1]), [(Some(0), 2, 16)]);
    assert_eq!(proposed(&[(8, 64), (8, 0), (0, 512)], &[0, 1, 2]), [(None, 3, 6)]);
    assert_eq!(proposed(&[(32, 64)], &[0; 24]), [(None, 24, 24)]);
    assert_eq!(proposed(&[(2, 4)], &[0; 4]), [(None, 4, 2)]);
    assert_eq!(proposed(&[], &[0]), [(None, 1, 1)]);
}

#[test]
fn a_kernel_without_numa_has_one_node() {
    let tree = Tree::new(&[]);
    tree.write("sys/devices/system/cpu/online", "0-2,5");
    tree.write("proc/meminfo", "MemTotal:  1048576 kB");
    assert_eq!(tree.scan().nodes, [daos_machine::NumaNode { id: 0, cores: 4, memory_bytes: 1 << 30 }]);
}

#[test]
fn only_blank_local_nvme_drives_are_proposed() {
    let mut tree = two_sockets();
    tree.block("sys/class/block/nvme0n1", "nvme0n1p1", 50, 100);
    tree.write("sys/class/block/nvme0n1p1/partition", 1);
    tree.mount(50, "boot", "rw");
    tree.write("sys/class/block/nvme1n1/holders/md0", "");
    tree.write("sys/class/block/nvme2n1/device/transport", "tcp");
    tree.store("nvme3n1", 0, b"XFSB");
    tree.store("nvme4n1", 0, b"DAOSDRIV");
    tree.write("sys/class/block/nvme5n1/ro", 1);
    tree.write("sys/class/block/nvme6n1/queue/zoned", "host-managed");
    std::fs::remove_file(tree.root().join("dev/nvme7n1")).unwrap();
    tree.write("sys/class/block/nvme8n1/size", 2048);
    tree.write("sys/class/block/nvme9n1/nvme9n1p1/partition", 1);
    tree.mount(10, "scratch", "rw");
    tree.block("sys/devices/ata1", "sda", 60, 8000);
    let drives: Vec<_> =
        tree.propose("127.0.0.1").engines.into_iter().flat_map(|engine| engine.drives).collect();
    assert_eq!(drives, [PathBuf::from("/dev/disk/by-id/nvme-eui.11")]);

    let at = |path| drive_at(tree.root(), Path::new(path));
    let boot = at("/dev/disk/by-id/nvme-Fast_3000_S0").unwrap();
    assert_eq!(
        (boot.model.as_str(), boot.contents),
        ("Fast 3000", Contents::InUse("a file system mounted on /boot".into()))
    );
    assert_eq!(
        at("/dev/nvme0n1p1").map(|part| (part.kind, part.numa_node)),
        Some((DriveKind::Partition, Some(0)))
    );
    tree.write("boot/sda", "a file with the name of a drive");
    assert_eq!(at("/boot/sda"), None);
}

#[test]
fn persistent_memory_without_dax_or_with_other_files_is_left_alone() {
    let mut tree = Tree::new(&[(8, 64)]);
    tree.nvme(0, 0, 1000);
    tree.pmem(0, 0, "rw,dax=never");
    tree.pmem(1, 0, "rw,dax=always");
    assert_eq!(tree.propose("127.0.0.1").engines[0].pmem, Some("/mnt/pmem 1/daos".into()));
    tree.write("mnt/pmem 1/database", "rows");
    assert_eq!(tree.propose("127.0.0.1").engines[0].pmem, None);
}

#[test]
fn any_data_at_either_end_is_an_occupant() {
    let tree = Tree::new(&[]);
    let found = |name, offset, bytes: &[u8]| occupant(&tree.store(name, offset, bytes)).unwrap();
    assert_eq!(found("blank", 0, b""), None);
    for (name, offset, bytes) in [
        ("LUKS", 0, &b"LUKS\xba\xbe"[..]),
        ("GPT", 4096, b"EFI PART"),
        ("MBR", 510, b"\x55\xaa"),
        ("LVM", 512, b"LABELONE"),
        ("RAID", 4096, &0xa92b_4efc_u32.to_le_bytes()),
        ("start", (1 << 20) - 1, b"x"),
        ("end", IMAGE_BYTES - 1, b"x"),
    ] {
        assert!(found(name, offset, bytes).is_some_and(|what| what.contains(name)), "{name}");
    }
    assert_eq!(found("ours", 0, b"DAOSDRIV"), None);
    assert_eq!(found("ours", 1080, b"\x53\xef"), None, "two bytes of a label may be anything");
    assert_eq!(found("ours", 4086, b"SWAPSPACE2").as_deref(), Some("swap space"));
    assert!(occupant(tree.root()).is_err() && occupant(&tree.root().join("absent")).is_err());
}
