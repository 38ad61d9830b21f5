//! Block devices: drives, and persistent memory.

use std::{
    fmt, fs,
    path::{Path, PathBuf},
};

use serde::Serialize;

use crate::{Contents, contents, mounts, sysfs};

const BLOCK: &str = "sys/class/block";
/// The unit of `size` in sysfs, whatever the device's sectors are.
const SIZE_UNIT: u64 = 512;
/// Smaller namespaces are not meant for data.
const PROPOSED_BYTES_MIN: u64 = 4 << 30;

/// A block device.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Drive {
    /// The kernel's name, which can change at a reboot.
    pub name: String,
    /// Its path in `/dev/disk/by-id` if it has one, else in `/dev`.
    pub path: PathBuf,
    /// What it is.
    pub kind: DriveKind,
    /// What it calls itself; may be empty.
    pub model: String,
    /// Its size.
    pub bytes: u64,
    /// Its logical sector.
    pub sector_bytes: u32,
    /// The node that it is attached to, if the kernel knows.
    pub numa_node: Option<u32>,
    /// It takes writes at any place: it is neither read-only nor zoned.
    pub is_writable: bool,
    /// What it holds.
    pub contents: Contents,
    /// Where it, or a partition of it, is mounted with DAX.
    pub dax_mount: Option<PathBuf>,
    /// That file system holds nothing, except perhaps our [folder](Self::dax_folder).
    pub is_dax_free: bool,
}

/// What a block device is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum DriveKind {
    /// An NVMe namespace on PCIe.
    Nvme,
    /// An NVMe namespace over a network. Other machines may use it too.
    NvmeOf,
    /// Persistent memory.
    Pmem,
    /// Any other drive.
    Disk,
    /// A partition.
    Partition,
    /// A loop device, a RAID array or a logical volume.
    Virtual,
}

impl fmt::Display for DriveKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Nvme => "nvme",
            Self::NvmeOf => "nvme-of",
            Self::Pmem => "pmem",
            Self::Disk => "disk",
            Self::Partition => "partition",
            Self::Virtual => "virtual",
        })
    }
}

impl Drive {
    /// Whether it may be proposed without being asked for: it is a blank local NVMe drive.
    pub fn is_proposed(&self) -> bool {
        self.kind == DriveKind::Nvme
            && self.contents == Contents::Blank
            && self.is_writable
            && self.bytes >= PROPOSED_BYTES_MIN
    }

    /// The folder that an engine can have on this persistent memory.
    pub fn dax_folder(&self) -> Option<PathBuf> {
        self.dax_mount.as_ref().filter(|_| self.is_dax_free).map(|mount| mount.join("daos"))
    }
}

/// All block devices that have a medium, without partitions, RAM disks and optical drives.
pub fn drives(root: &Path) -> Vec<Drive> {
    let is_listed = |name: &String| {
        !["ram", "zram", "sr", "fd"].iter().any(|prefix| name.starts_with(prefix))
            && !root.join(BLOCK).join(name).join("partition").exists()
    };
    sysfs::names(&root.join(BLOCK))
        .into_iter()
        .filter(is_listed)
        .filter_map(|name| read(root, name))
        .collect()
}

/// The block device that an absolute path leads to, if it has a medium.
pub fn drive_at(root: &Path, path: &Path) -> Option<Drive> {
    let real = below(root, path).canonicalize().ok()?;
    let name = real.strip_prefix(root.join("dev").canonicalize().ok()?).ok()?;
    read(root, name.to_str()?.to_owned())
}

fn below(root: &Path, path: &Path) -> PathBuf {
    root.join(path.strip_prefix("/").unwrap_or(path))
}

fn read(root: &Path, name: String) -> Option<Drive> {
    let folder = root.join(BLOCK).join(&name);
    let bytes = sysfs::number::<u64>(&folder, "size")?.checked_mul(SIZE_UNIT)?;
    if bytes == 0 || sysfs::number(&folder, "hidden") == Some(1) {
        return None;
    }
    let is_partition = folder.join("partition").exists();
    let whole = if is_partition { folder.join("..") } else { folder.clone() };
    let controller = controller(&whole);
    let kind = match sysfs::text(&controller, "transport").as_deref() {
        _ if is_partition => DriveKind::Partition,
        _ if name.starts_with("pmem") => DriveKind::Pmem,
        Some("pcie") => DriveKind::Nvme,
        _ if name.starts_with("nvme") => DriveKind::NvmeOf,
        _ if controller.exists() => DriveKind::Disk,
        _ => DriveKind::Virtual,
    };
    let contents = contents::of_device(root, &folder, &root.join("dev").join(&name));
    let dax_mount = dax_mount(root, &folder);
    Some(Drive {
        path: stable_path(root, &name),
        kind,
        model: sysfs::text(&controller, "model").unwrap_or_default(),
        bytes,
        sector_bytes: sysfs::number(&whole, "queue/logical_block_size").unwrap_or(512),
        numa_node: sysfs::numa_node(&controller),
        is_writable: sysfs::number(&folder, "ro") != Some(1)
            && sysfs::text(&whole, "queue/zoned").as_deref() != Some("host-managed"),
        contents: contents.unwrap_or_else(|error| Contents::Unreadable(format!("unreadable data: {error}"))),
        is_dax_free: dax_mount.as_ref().is_some_and(|mount| is_free(&below(root, mount))),
        dax_mount,
        name,
    })
}

/// With NVMe multipath a namespace belongs to a subsystem, which links to its controllers.
fn controller(folder: &Path) -> PathBuf {
    let device = folder.join("device");
    let linked = sysfs::names(&device).into_iter().filter(|name| name.starts_with("nvme"));
    let found = linked.map(|name| device.join(name)).find(|linked| linked.join("transport").exists());
    found.unwrap_or(device)
}

fn dax_mount(root: &Path, folder: &Path) -> Option<PathBuf> {
    let partitions = sysfs::names(folder)
        .into_iter()
        .map(|name| folder.join(name))
        .filter(|part| part.join("partition").exists());
    let numbers =
        [folder.to_owned()].into_iter().chain(partitions).filter_map(|part| sysfs::text(&part, "dev"));
    numbers
        .flat_map(|number| mounts::of_device(root, &number))
        .find(|mount| mount.is_dax)
        .map(|mount| mount.point)
}

fn is_free(mount: &Path) -> bool {
    let is_expected = |entry: fs::DirEntry| entry.file_name() == "lost+found" || entry.file_name() == "daos";
    fs::read_dir(mount).is_ok_and(|mut entries| entries.all(|entry| entry.is_ok_and(is_expected)))
}

/// A name by EUI or WWN comes first: one by serial number can lead to any namespace of the drive.
fn stable_path(root: &Path, name: &str) -> PathBuf {
    const BY_ID: &str = "/dev/disk/by-id";
    let folder = below(root, Path::new(BY_ID));
    let leads_there =
        |link: &String| fs::read_link(folder.join(link)).is_ok_and(|target| target.ends_with(name));
    // The name of an LVM volume goes with its signature.
    let links =
        sysfs::names(&folder).into_iter().filter(|link| !link.starts_with("lvm-pv-")).filter(leads_there);
    match links.max_by_key(|link| link.starts_with("nvme-eui.") || link.starts_with("wwn-")) {
        Some(link) => Path::new(BY_ID).join(link),
        None => Path::new("/dev").join(name),
    }
}
