//! Builds `sys`, `proc` and `dev` of another machine, with the links that Linux has there.

use std::{
    fs::{self, File},
    os::unix::fs::{FileExt, symlink},
    path::{Path, PathBuf},
};

use daos_machine::{InterfaceAddress, Layout, Machine};

/// The files that stand for devices are smaller than sysfs says.
pub const IMAGE_BYTES: u64 = 4 << 20;

pub struct Tree {
    folder: tempfile::TempDir,
    addresses: Vec<(String, InterfaceAddress)>,
    mounts: String,
}

impl Tree {
    /// A machine whose nodes have these cores, of two threads each, and GiB.
    pub fn new(nodes: &[(u32, u64)]) -> Self {
        let tree =
            Self { folder: tempfile::tempdir().unwrap(), addresses: Vec::new(), mounts: String::new() };
        for (id, (cores, gib)) in (0..).zip(nodes) {
            let (first, node) = (id * 100, format!("sys/devices/system/node/node{id}"));
            let list = match cores {
                0 => String::new(),
                _ => format!("{first}-{},{}-{}", first + cores - 1, first + 1000, first + 999 + cores),
            };
            tree.write(&format!("{node}/cpulist"), list);
            tree.write(
                &format!("{node}/meminfo"),
                format!("Node {id} MemTotal:   {} kB\nNode {id} MemFree: 5 kB", gib << 20),
            );
            for core in first..first + cores {
                for cpu in [core, core + 1000] {
                    tree.write(
                        &format!("sys/devices/system/cpu/cpu{cpu}/topology/thread_siblings_list"),
                        format!("{core},{}", core + 1000),
                    );
                }
            }
        }
        tree
    }

    pub fn root(&self) -> &Path {
        self.folder.path()
    }

    fn place(&self, path: &str) -> PathBuf {
        let path = self.root().join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        path
    }

    pub fn write(&self, path: &str, value: impl ToString) {
        fs::write(self.place(path), value.to_string() + "\n").unwrap();
    }

    pub fn link(&self, path: &str, target: &str) {
        symlink(self.root().join(target), self.place(path)).unwrap();
    }

    /// Writes to a device.
    pub fn store(&self, name: &str, offset: u64, bytes: &[u8]) -> PathBuf {
        let path = self.place(&format!("dev/{name}"));
        let file = File::options().write(true).create(true).truncate(false).open(&path).unwrap();
        file.set_len(IMAGE_BYTES).unwrap();
        file.write_all_at(bytes, offset).unwrap();
        path
    }

    pub fn block(&self, parent: &str, name: &str, number: u32, gib: u64) {
        self.write(&format!("{parent}/{name}/size"), gib << 21);
        self.write(&format!("{parent}/{name}/dev"), format!("259:{number}"));
        self.link(&format!("{parent}/{name}/device"), parent);
        self.link(&format!("sys/class/block/{name}"), &format!("{parent}/{name}"));
        self.store(name, 0, &[]);
    }

    /// Drives with an odd number use native multipath.
    pub fn nvme(&self, number: u32, node: i32, gib: u64) {
        let (slot, name) =
            (format!("sys/devices/pci0000:00/0000:{number:02x}:00.0"), format!("nvme{number}n1"));
        let mut parent = format!("{slot}/nvme/nvme{number}");
        self.write(&format!("{slot}/numa_node"), node);
        self.write(&format!("{parent}/transport"), "pcie");
        self.write(&format!("{parent}/model"), "Fast 3000     ");
        if number % 2 == 1 {
            let subsystem = format!("sys/devices/virtual/nvme-subsystem/nvme-subsys{number}");
            self.block(&parent, &format!("nvme{number}c{number}n1"), 500 + number, gib);
            self.write(&format!("{parent}/nvme{number}c{number}n1/hidden"), 1);
            self.link(&format!("{subsystem}/nvme{number}"), &parent);
            parent = subsystem;
        }
        self.block(&parent, &name, number, gib);
        for id in [format!("nvme-eui.{number}"), format!("nvme-Fast_3000_S{number}")] {
            self.link(&format!("dev/disk/by-id/{id}"), &format!("dev/{name}"));
        }
    }

    pub fn pmem(&mut self, number: u32, node: i32, options: &str) {
        let parent = format!("sys/devices/ndbus0/region{number}/namespace{number}.0");
        self.write(&format!("{parent}/numa_node"), node);
        self.block(&parent, &format!("pmem{number}"), 100 + number, 750);
        self.mount(100 + number, &format!("mnt/pmem {number}"), options);
    }

    pub fn mount(&mut self, number: u32, point: &str, options: &str) {
        self.place(&format!("{point}/lost+found/none"));
        let point = point.replace(' ', "\\040");
        self.mounts +=
            &format!("36 25 259:{number} / /{point} rw,noatime shared:1 - ext4 /dev/some {options}\n");
        self.write("proc/self/mountinfo", &self.mounts);
    }

    /// Interfaces whose names begin with `ib` have RDMA.
    pub fn card(&mut self, name: &str, node: i32, gigabits: u32, address: &str) {
        let slot = format!("sys/devices/pci0000:80/{name}");
        let mut providers = vec!["tcp;ofi_rxm".to_owned()];
        self.write(&format!("{slot}/numa_node"), node);
        self.write(&format!("sys/class/net/{name}/speed"), gigabits * 1000);
        self.write(&format!("sys/class/net/{name}/operstate"), "up");
        self.link(&format!("sys/class/net/{name}/device"), &slot);
        if let Some(number) = name.strip_prefix("ib") {
            self.write(&format!("{slot}/infiniband/mlx5_{number}/node_type"), "1: CA");
            providers.insert(0, "verbs;ofi_rxm".to_owned());
        }
        self.addresses.push((
            name.to_owned(),
            InterfaceAddress { address: address.parse().unwrap(), prefix_bits: 24, providers },
        ));
    }

    pub fn scan(&self) -> Machine {
        Machine {
            nodes: daos_machine::numa_nodes(self.root()),
            drives: daos_machine::drives(self.root()),
            interfaces: daos_machine::interfaces(self.root(), &self.addresses),
        }
    }

    pub fn propose(&self, address: &str) -> Layout {
        let machine = self.scan();
        let chosen: Vec<_> = machine.drives.iter().filter(|drive| drive.is_proposed()).cloned().collect();
        daos_machine::propose(&machine, &chosen, address.parse().unwrap())
    }
}
