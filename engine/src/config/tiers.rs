//! From the `storage` tiers of an engine to its folder, memory budget and drives.

use std::path::{Path, PathBuf};

use super::{ConfigError, GIB, Report, check_size, clashes::real_path, hardware, wrong};
use crate::server_file::{ServerFile, StorageSection};

/// Most drives of an engine.
pub const DRIVES_MAX: usize = 48;

const ROLES: [&str; 3] = ["wal", "meta", "data"];

/// One drive of an engine. Its path need not exist: the drive may have failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DriveConfig {
    /// How it is reached.
    pub class: DriveClass,
    /// Its folder, block device or NVMe transport ID.
    pub path: PathBuf,
    /// Bytes to use; `None` for all.
    pub size: Option<u64>,
    /// Whether it holds logs.
    pub wal: bool,
    /// Whether it holds heaps: metadata and small values.
    pub meta: bool,
    /// Whether it holds large values.
    pub data: bool,
}

/// How a drive is reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DriveClass {
    /// A folder on the drive's file system.
    File,
    /// A raw block device.
    Kdev,
    /// An NVMe namespace, through SPDK.
    #[cfg(feature = "spdk")]
    Nvme,
    /// A folder on a DAX file system.
    Dcpm {
        /// The folder may lack DAX, for trials.
        emulated: bool,
    },
}

/// What the tiers of an engine amount to.
#[derive(Default)]
pub(super) struct Layout {
    pub directory: PathBuf,
    /// `scm_size` of the ram tier.
    pub memory_bytes: Option<u64>,
    /// Capacity of an engine without drives. Never below `memory_bytes`.
    pub size: u64,
    pub drives: Vec<DriveConfig>,
}

/// `None` if the tiers name no folder.
pub(super) fn layout(
    file: &ServerFile,
    tiers: &[StorageSection],
    targets: u32,
    place: &str,
    report: &mut Report,
) -> Option<Layout> {
    let (mut ram, mut dcpm, mut block) = (Vec::new(), Vec::new(), Vec::new());
    for tier in tiers {
        match tier {
            StorageSection::Ram { scm_mount, scm_size } => ram.push((scm_mount, scm_size.map(bytes))),
            StorageSection::Dcpm { scm_mount, .. } => dcpm.push((scm_mount, None)),
            _ => block.push(tier),
        }
    }
    for (class, found) in [("ram", &ram), ("dcpm", &dcpm)] {
        if found.len() > 1 {
            report.problem(place, format!("{} storage tiers of class {class}", found.len()), "keep one");
        }
    }
    let Some(&(directory, memory_bytes)) = ram.first().or(dcpm.first()) else {
        report.problem(
            place,
            "no storage tier of class ram or dcpm",
            "add one with `scm_mount` and `scm_size`",
        );
        return None;
    };
    if file.control_metadata && !ram.is_empty() && hardware::is_tmpfs(directory) {
        let what = format!(
            "{} is a tmpfs, and `control_metadata` does not move the engine's files",
            directory.display()
        );
        report.problem(place, what, "set `scm_mount` to a folder on a disk");
    }
    let mut layout = Layout {
        directory: directory.clone(),
        memory_bytes,
        size: memory_bytes.unwrap_or(0),
        drives: Vec::new(),
    };
    let mut drives = Drives {
        file,
        directory,
        has_dcpm: !dcpm.is_empty(),
        has_block: !block.is_empty(),
        covered: [false; 3],
        report,
    };
    let block_bytes = match block[..] {
        [] if dcpm.is_empty() => 0,
        [StorageSection::File { bdev_list, bdev_size, bdev_roles }]
            if dcpm.is_empty() && bdev_list.iter().all(|path| path.starts_with(directory)) =>
        {
            drives.roles(bdev_roles, place);
            drives.check_roles(place);
            bytes(*bdev_size)
        }
        _ => return Some(Layout { drives: drives.of_tiers(tiers, place), ..layout }),
    };
    layout.size = layout.size.saturating_add(block_bytes);
    if memory_bytes.is_some() {
        report.take(check_size(layout.size, targets, place));
    } else {
        report.problem(place, "an engine without drives needs `scm_size`", "add it to the ram tier, in GiB");
    }
    Some(layout)
}

fn bytes(gibibytes: u64) -> u64 {
    gibibytes.saturating_mul(GIB)
}

/// Whether the device at a PCI address is bound to a driver that SPDK can use.
fn has_user_space_driver(address: &str) -> bool {
    std::fs::read_link(format!("/sys/bus/pci/devices/{address}/driver"))
        .is_ok_and(|driver| driver.ends_with("vfio-pci") || driver.ends_with("uio_pci_generic"))
}

/// The PCI address in a transport ID.
fn controller_of(drive: &DriveConfig) -> Option<String> {
    let address = drive
        .path
        .to_str()?
        .strip_prefix("trtype:PCIe")?
        .split(' ')
        .find_map(|word| word.strip_prefix("traddr:"))?;
    hardware::pci_address(Path::new(address))
}

#[cfg(feature = "spdk")]
fn spdk_drive(transport_id: &str, place: &str) -> Result<(DriveClass, PathBuf), ConfigError> {
    let remedy = "write one such as \"trtype:TCP traddr:ADDRESS trsvcid:4420 subnqn:NAME ns:1\"";
    let address: daos_devices::NvmeAddress = transport_id
        .parse()
        .map_err(|why| wrong(place, format!("{transport_id:?} is no transport ID: {why}"), remedy))?;
    Ok((DriveClass::Nvme, address.to_string().into()))
}

#[cfg(not(feature = "spdk"))]
fn spdk_drive(transport_id: &str, place: &str) -> Result<(DriveClass, PathBuf), ConfigError> {
    let remedy = "build the engine with `--features spdk` (see spdk.md), or let the kernel attach the namespace and use `class: kdev`";
    Err(wrong(place, format!("{transport_id:?} needs SPDK, which this build lacks"), remedy))
}

/// Lists the drives of one engine.
struct Drives<'a> {
    file: &'a ServerFile,
    directory: &'a Path,
    has_dcpm: bool,
    has_block: bool,
    /// Which of [`ROLES`] some tier has.
    covered: [bool; 3],
    report: &'a mut Report,
}

impl Drives<'_> {
    fn of_tiers(&mut self, tiers: &[StorageSection], place: &str) -> Vec<DriveConfig> {
        let mut drives = Vec::new();
        for (number, tier) in tiers.iter().enumerate() {
            drives.extend(self.of_tier(tier, &format!("{place}[{number}]")));
        }
        self.check_roles(place);
        if drives.len() > DRIVES_MAX {
            self.report.problem(
                place,
                format!("{} drives", drives.len()),
                format!("list at most {DRIVES_MAX}, and give the rest to another engine"),
            );
            drives.truncate(DRIVES_MAX);
        }
        let devices = |entry: &PathBuf| {
            hardware::pci_address(entry)
                .map_or_else(|| vec![entry.clone()], |address| hardware::nvme_devices(&address))
        };
        let excluded = &self.file.bdev_exclude;
        let paths: Vec<_> = excluded.iter().flat_map(devices).map(|path| real_path(&path)).collect();
        let controllers: Vec<_> = excluded.iter().filter_map(|entry| hardware::pci_address(entry)).collect();
        for drive in &drives {
            if paths.contains(&real_path(&drive.path))
                || controller_of(drive).is_some_and(|address| controllers.contains(&address))
            {
                self.report.problem(
                    place,
                    format!("`bdev_exclude` forbids {}", drive.path.display()),
                    "remove it from one of the lists",
                );
            }
        }
        drives
    }

    fn of_tier(&mut self, tier: &StorageSection, place: &str) -> Vec<DriveConfig> {
        let (class, listed, size, [wal, meta, data]) = match tier {
            StorageSection::Ram { .. } => return Vec::new(),
            StorageSection::Dcpm { scm_mount, scm_size, scm_emulated } => (
                DriveClass::Dcpm { emulated: *scm_emulated },
                std::slice::from_ref(scm_mount),
                *scm_size,
                self.cover([true, true, !self.has_block]),
            ),
            StorageSection::File { bdev_list, bdev_size, bdev_roles } => {
                (DriveClass::File, &bdev_list[..], Some(*bdev_size), self.roles(bdev_roles, place))
            }
            StorageSection::Kdev { bdev_list, bdev_roles }
            | StorageSection::Nvme { bdev_list, bdev_roles } => {
                (DriveClass::Kdev, &bdev_list[..], None, self.roles(bdev_roles, place))
            }
        };
        if listed.is_empty() {
            self.report.problem(place, "`bdev_list` is empty", "list a drive, or remove the tier");
        }
        if size == Some(0) {
            self.report.problem(place, "the size is 0", "give each drive 1 GiB or more");
        }
        let drive = |(class, path)| DriveConfig { class, path, size: size.map(bytes), wal, meta, data };
        if let StorageSection::Nvme { .. } = tier {
            return listed.iter().flat_map(|entry| self.nvme(entry, place)).map(drive).collect();
        }
        listed.iter().map(|path| drive((class, path.clone()))).collect()
    }

    /// The drives for an entry of an nvme tier.
    fn nvme(&mut self, entry: &Path, place: &str) -> Vec<(DriveClass, PathBuf)> {
        let transport_id = match hardware::pci_address(entry) {
            Some(address) if cfg!(feature = "spdk") && has_user_space_driver(&address) => {
                format!("trtype:PCIe traddr:{address}")
            }
            None if entry.to_string_lossy().contains("trtype") => entry.display().to_string(),
            _ => {
                return self
                    .kernel_devices(entry, place)
                    .into_iter()
                    .map(|path| (DriveClass::Kdev, path))
                    .collect();
            }
        };
        Vec::from_iter(self.report.take(spdk_drive(&transport_id, place)))
    }

    /// The kernel's block devices for an entry of an nvme tier.
    fn kernel_devices(&mut self, entry: &Path, place: &str) -> Vec<PathBuf> {
        let Some(address) = hardware::pci_address(entry) else {
            self.report.problem(
                place,
                format!("{entry:?} is no PCI address"),
                "write one such as \"0000:81:00.0\", or list block devices with `class: kdev`",
            );
            return Vec::new();
        };
        let devices = hardware::nvme_devices(&address);
        if !devices.is_empty() {
            self.report.notice(
                place,
                format!("the kernel's driver has {address}, so it is reached without SPDK: {devices:?}"),
            );
            return devices;
        }
        let what = format!("the kernel has no NVMe block device at {address}");
        if self.directory.join("superblock.json").exists() {
            // A failed drive must not keep a formatted engine from starting.
            self.report.notice(place, format!("{what}; the drive counts as missing"));
        } else {
            let remedy = match cfg!(feature = "spdk") {
                true => {
                    "bind the drive to vfio-pci or to the kernel's nvme driver, or name one that dmg storage scan lists"
                }
                false => {
                    "this build has no SPDK (see spdk.md), so bind the drive to the kernel's nvme driver, or name one that dmg storage scan lists"
                }
            };
            self.report.missing_hardware(wrong(place, what, remedy));
        }
        vec![format!("/dev/disk/by-path/pci-{address}-nvme-1").into()]
    }

    fn roles(&mut self, written: &Option<Vec<String>>, place: &str) -> [bool; 3] {
        let Some(words) = written else { return self.cover([!self.has_dcpm, !self.has_dcpm, true]) };
        let is_role = |word: &String| ROLES.iter().any(|role| role.eq_ignore_ascii_case(word));
        if words.is_empty() || !words.iter().all(is_role) {
            self.report.problem(
                place,
                format!("`bdev_roles` is {words:?}"),
                "list one or more of wal, meta and data",
            );
            return self.cover([true; 3]);
        }
        self.cover(ROLES.map(|role| words.iter().any(|word| role.eq_ignore_ascii_case(word))))
    }

    fn cover(&mut self, roles: [bool; 3]) -> [bool; 3] {
        self.covered = std::array::from_fn(|role| self.covered[role] || roles[role]);
        roles
    }

    fn check_roles(&mut self, place: &str) {
        for (role, _) in ROLES.iter().zip(self.covered).filter(|(_, is_covered)| !is_covered) {
            self.report.problem(
                place,
                format!("no drive has the role {role}"),
                "add it to `bdev_roles` of a tier",
            );
        }
    }
}
