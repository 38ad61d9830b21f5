//! The server file, as it is written. Keys have DAOS's names where they mean the same.
//!
//! What is said of a key here is what the guide says of it (`scripts/reference.py`).

mod foreign;
mod read;
mod section;

use std::{num::NonZeroU32, path::PathBuf};

use daos_xstream_secure::BulkEncryption;

use crate::config::ScrubMode;

/// The whole file.
#[derive(Debug)]
pub struct ServerFile {
    /// Name of the system. All engines of a system have the same.
    pub name: String,
    /// `socket` for plain TCP, or a provider of libfabric: any with reliable datagrams and RMA, such as `ofi+tcp` or `ofi+verbs`.
    pub provider: String,
    /// Whether targets take plain TCP beside libfabric, for clients without it. The default is true for `ofi+tcp`, and false for others.
    pub listen_on_sockets: Option<bool>,
    /// Must be `scm_mount`; for files that were written for DAOS.
    pub socket_dir: Option<PathBuf>,
    /// Port of the page and the metrics. Without it there are none. Further engines of the file have the next ports.
    pub telemetry_port: Option<u16>,
    /// File whose first line is the password for them (user `daos`), mode 0600. With it other machines see them, too.
    pub telemetry_password_file: Option<PathBuf>,
    /// File with a chain of certificates in PEM. With it the page and the metrics have TLS, and other machines must use that.
    pub telemetry_cert_file: Option<PathBuf>,
    /// File with the private key of that certificate in PEM, mode 0600. Both files are read again when they change.
    pub telemetry_key_file: Option<PathBuf>,
    /// What is logged: a level of DAOS such as `INFO` or `ERR`, or a mask such as `ERR,rdb=DEBUG`.
    pub control_log_mask: String,
    /// Where the log goes instead of standard error.
    pub control_log_file: Option<PathBuf>,
    /// Users, by number, who may manage pools besides root and the user who runs the engine.
    pub administrators: Vec<u32>,
    /// Connections of clients to each target over the network: 16 to 1,000,000; 16,384 by default. One user gets three quarters of them.
    pub clients_per_target: u32,
    /// For a system of several engines: those that keep the metadata, as `HOST` or `HOST:PORT`. 1, 3 or 5, in the same order on all machines.
    pub mgmt_svc_replicas: Vec<String>,
    /// Which machines may fail together, such as `rack3/node17`. Without it the engines of this file share a fault domain of their own.
    pub fault_path: Option<String>,
    /// File with the system's secret, mode 0600, the same on all machines. Without it clients of this machine only are served.
    pub secret_file: Option<PathBuf>,
    /// Whether large reads and writes, and copies, are encrypted on the network: `required` (other peers are refused; the default), `offered` (except with engines that have `off`) or `off`.
    pub bulk_encryption: Option<BulkEncryption>,
    /// The longest life, in seconds, of the keys that users of this machine get automatically. 90 days if it is left out.
    pub local_key_seconds: Option<NonZeroU32>,
    /// The `rd_fac` of new pools for which none is named, 0 to 5. 1 in a system of several engines if it is left out. The same on all machines.
    pub copies: Option<u8>,
    /// PCI addresses or devices that no `bdev_list` may name.
    pub bdev_exclude: Vec<PathBuf>,
    /// No effect; for files that were written for DAOS. With it, a ram tier whose `scm_mount` is a tmpfs is refused.
    pub control_metadata: bool,
    /// The engines of this machine, usually one for each NUMA node. `--engine` counts them from 0.
    pub engines: Vec<Option<EngineSection>>,
}

/// In `engines`.
#[derive(Debug)]
pub struct EngineSection {
    /// Number of targets, each with a core of its own. It stays what it was when the storage was formatted.
    pub targets: u32,
    /// The core of the first target; the others follow. If it is left out, the core after those of the engine before.
    pub first_core: Option<u32>,
    /// The NUMA node whose cores and memory the engine uses. `first_core` counts within it.
    pub pinned_numa_node: Option<u32>,
    /// Address, or name of the interface, at which the engine listens.
    pub fabric_iface: String,
    /// Port of the first target; the others have the next ones. If it is left out: 31316, and 100 more for each further engine.
    pub fabric_iface_port: Option<u16>,
    /// Instead of `control_log_mask`.
    pub log_mask: Option<String>,
    /// Instead of `control_log_file`.
    pub log_file: Option<PathBuf>,
    /// Whether stored data is compared with its checksums in the background: `timed` or `off`.
    pub scrub: ScrubMode,
    /// Seconds from the start of one such pass to the start of the next. A week if it is left out.
    pub scrub_freq: Option<u64>,
    /// MiB per second and target that are read for it at most. 8 if it is left out.
    pub scrub_rate: Option<u64>,
    /// A tier of class `ram` or `dcpm`, or both; then any tiers of drives.
    pub storage: Option<Vec<StorageSection>>,
}

/// In `storage`.
#[derive(Debug)]
pub enum StorageSection {
    /// Metadata and small values: on disk, and cached in memory.
    Ram {
        /// Folder of the engine. Without drives it holds all that the engine stores.
        scm_mount: PathBuf,
        /// GiB of memory over all targets. Without drives it is required, and its value at the format also counts as capacity.
        scm_size: Option<u64>,
    },
    /// Logs and metadata in persistent memory; large values too, if there is no other drive.
    Dcpm {
        /// A folder on a mounted DAX file system. Without a `ram` tier it is also the folder of the engine.
        scm_mount: PathBuf,
        /// GiB of the file system to use. It may be left out.
        scm_size: Option<u64>,
        /// `true` allows a folder without DAX, such as a tmpfs, for trials. A power loss then loses data.
        scm_emulated: bool,
    },
    /// Drives with a file system.
    File {
        /// One folder on each drive. If all paths lie below `scm_mount`, the engine has no drives and stores everything in its folder.
        bdev_list: Vec<PathBuf>,
        /// GiB of each drive. Without drives: GiB over all targets, which may be raised between starts.
        bdev_size: u64,
        /// What the drives hold: any of `wal`, `meta` and `data`. All three if it is left out, or `data` beside a `dcpm` tier.
        bdev_roles: Option<Vec<String>>,
    },
    /// Raw block devices.
    Kdev {
        /// The devices, best by their names in `/dev/disk/by-id`.
        bdev_list: Vec<PathBuf>,
        /// What the drives hold: any of `wal`, `meta` and `data`. All three if it is left out, or `data` beside a `dcpm` tier.
        bdev_roles: Option<Vec<String>>,
    },
    /// NVMe drives, reached through the kernel or SPDK.
    Nvme {
        /// PCI addresses, such as `"0000:81:00.0"`, or transport IDs. `docs/spdk.md` says which namespaces they select.
        bdev_list: Vec<PathBuf>,
        /// What the drives hold: any of `wal`, `meta` and `data`. All three if it is left out, or `data` beside a `dcpm` tier.
        bdev_roles: Option<Vec<String>>,
    },
}

pub fn default_system() -> String {
    "daos_server".into()
}

pub fn default_log_mask() -> String {
    "info".into()
}

pub fn default_host() -> String {
    "127.0.0.1".into()
}
