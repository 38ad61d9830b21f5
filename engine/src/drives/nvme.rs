//! How a drive of class `nvme` is inspected and claimed, through SPDK. These calls block.

use std::{
    collections::BTreeMap,
    fs::File,
    io::{self, Write},
    os::fd::AsRawFd,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, MutexGuard, PoisonError, Weak},
};

use daos_devices::{Nvme, NvmeAddress, Spdk};
use daos_drives::{CLUSTER_BYTES, LABEL_BYTES, Label, LabelError};
use daos_engine_data::{DriveSource, nvme_source};
use daos_machine::Contents;
use daos_xstream::{BLOCK_BYTES, IoBuffer};
use rustix::fs::{MemfdFlags, memfd_create};

use super::medium::Medium;
use crate::config::{Config, DriveConfig};

/// SPDK gets memory for so many drives more than the server file lists.
const ADDED_DRIVES: usize = 8;
/// Queue pairs of a drive besides those of the targets.
const SERVICE_QUEUE_PAIRS: usize = 2;

/// Attaching resets a controller, which may take seconds. So each namespace is attached once.
#[derive(Default)]
struct Connection {
    namespace: Weak<Nvme>,
    /// A claim takes this, so that the controller is shut down when the engine stops.
    unclaimed: Option<Arc<Nvme>>,
}

fn connections() -> MutexGuard<'static, BTreeMap<PathBuf, Connection>> {
    static CONNECTIONS: Mutex<BTreeMap<PathBuf, Connection>> = Mutex::new(BTreeMap::new());
    CONNECTIONS.lock().unwrap_or_else(PoisonError::into_inner)
}

fn address(drive: &DriveConfig) -> io::Result<NvmeAddress> {
    drive.path.to_string_lossy().parse().map_err(io::Error::other::<String>)
}

fn connect(config: &Config, drive: &DriveConfig) -> io::Result<Arc<Nvme>> {
    let mut connections = connections();
    connections.retain(|_, known| known.namespace.upgrade().is_some_and(|namespace| !namespace.has_failed()));
    if let Some(namespace) = connections.get(&drive.path).and_then(|known| known.namespace.upgrade()) {
        return Ok(namespace);
    }
    let all: Vec<_> = config.drives.iter().flat_map(address).collect();
    let queue_pairs = (all.len() + ADDED_DRIVES) * (config.targets as usize + SERVICE_QUEUE_PAIRS);
    let spdk = Spdk::start(all.iter().any(NvmeAddress::is_pcie), queue_pairs).map_err(io::Error::other)?;
    let namespace = Arc::new(Nvme::connect(spdk, &address(drive)?).map_err(io::Error::other)?);
    let connection = Connection { namespace: Arc::downgrade(&namespace), unclaimed: Some(namespace.clone()) };
    connections.insert(drive.path.clone(), connection);
    Ok(namespace)
}

pub fn label(config: &Config, drive: &DriveConfig) -> io::Result<Result<Label, LabelError>> {
    let mut bytes = [0; LABEL_BYTES];
    connect(config, drive)?.read_at(0, &mut bytes).map_err(io::Error::other)?;
    Ok(Label::parse(&bytes))
}

/// Judges an image of both ends of the namespace, by the rules for block devices.
pub fn contents(config: &Config, drive: &DriveConfig) -> io::Result<Contents> {
    let namespace = connect(config, drive)?;
    let mut image = File::from(memfd_create("namespace", MemfdFlags::CLOEXEC)?);
    let mut edge = vec![0; namespace.bytes().min(CLUSTER_BYTES) as usize];
    for offset in [0, namespace.bytes() - edge.len() as u64] {
        namespace.read_at(offset, &mut edge).map_err(io::Error::other)?;
        image.write_all(&edge)?;
    }
    daos_machine::contents(Path::new(&format!("/proc/self/fd/{}", image.as_raw_fd())))
}

/// On a fabric this keeps no other host out.
pub fn claim(config: &Config, drive: &DriveConfig) -> io::Result<Box<dyn Medium>> {
    let namespace = connect(config, drive)?;
    connections().entry(drive.path.clone()).or_default().unclaimed.take();
    Ok(Box::new(Claimed(namespace)))
}

struct Claimed(Arc<Nvme>);

impl Medium for Claimed {
    fn bytes(&self) -> u64 {
        self.0.bytes() / BLOCK_BYTES as u64 * BLOCK_BYTES as u64
    }

    fn write_at(&self, offset: u64, bytes: &IoBuffer) -> io::Result<()> {
        self.0.write_at(offset, bytes.as_slice()).map_err(io::Error::other)
    }

    fn into_source(self: Box<Self>, _bytes: u64) -> io::Result<DriveSource> {
        Ok(nvme_source(self.0))
    }
}
