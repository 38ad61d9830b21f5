//! The data path of a real engine: reactor, RPC, drives, target, replication and parity.
//!
//! The services are generic over their world, and generic code is compiled in the crate that names its types. This crate names them
//! for the data path, behind functions that are not generic. `engine/control` does the same for the control plane. So the two are
//! compiled side by side.
//!
//! A future is compiled where it first becomes a trait object, so each one that leaves this crate is boxed.

#![forbid(unsafe_code)]

use std::{pin::Pin, rc::Rc, sync::Arc};

use daos_devices::{Dax, Kernel};
use daos_drives::Source;
use daos_dsm_base::{refusal::Refusal, replication::mirroring::Work};
use daos_dsm_target::HostSetup;
use daos_parity::SiteConfig;
use daos_xstream::{
    CoreId, Env, FabricError, MediaError, Pair,
    rpc::{Endpoint, EndpointConfig},
};
use daos_xstream_local::LocalFabric;
use daos_xstream_network::Network;
use daos_xstream_secure::Secure;
use daos_xstream_uring::{Config, Shutdown, UringEnv, WorldError};
use uuid::Uuid;

/// What an xstream is reached by. The cheaper one to poll comes first.
pub type NodeFabric = Pair<Option<LocalFabric>, Option<Secure<Network>>>;

/// The world that the engine's services run in.
pub type NodeEnv = UringEnv<NodeFabric>;

/// A drive that was claimed.
pub type Found = daos_drives::Found<NodeEnv>;

/// The keeper of the engine's drives, on its first xstream.
pub type Manager = daos_drives::Manager<NodeEnv>;

/// The bytes of a drive, for the xstreams.
pub type DriveSource = Arc<dyn Source<NodeEnv>>;

/// Work that borrows its arguments.
pub type Borrowing<'a, T> = Pin<Box<dyn Future<Output = T> + 'a>>;

/// Runs the xstreams until the `main` of each has returned: [`daos_xstream_uring::run`].
pub fn run(
    config: &Config,
    shutdown: &Shutdown,
    fabric: &(dyn Fn(CoreId) -> Result<NodeFabric, FabricError> + Sync),
    main: &(dyn Fn(NodeEnv) -> Work<()> + Sync),
) -> Result<(), WorldError> {
    daos_xstream_uring::run(config, shutdown, fabric, main).map(drop)
}

/// Opens the RPC endpoint of an xstream.
pub fn open_endpoint(env: &NodeEnv) -> Endpoint<NodeEnv> {
    Endpoint::new(env, EndpointConfig::default())
}

/// Has every vpool of this xstream grant leases and keep track of open files.
pub fn offer_files(env: &NodeEnv) {
    daos_dsp_service::offer(env);
}

/// Starts replication and the parity tier on one xstream of an engine in a system.
pub fn start_redundancy(endpoint: &Endpoint<NodeEnv>, rank: u32, storage: Uuid) {
    endpoint.env().media().copy_to(daos_dsr_service::start(endpoint, rank));
    daos_parity::start(endpoint, SiteConfig { rank, storage });
}

/// [`daos_dsm_target::start`], for the control plane to call.
pub fn start_host(endpoint: &Endpoint<NodeEnv>, setup: HostSetup<NodeEnv>) -> Result<(), Refusal> {
    daos_dsm_target::start(endpoint, setup)
}

/// Opens the drives of the engine with this UUID, on its first xstream.
pub fn open_drives(
    env: &NodeEnv,
    engine: Uuid,
    found: Vec<Found>,
) -> Borrowing<'_, Result<Rc<Manager>, MediaError>> {
    Box::pin(Manager::open(env, engine, found))
}

/// Waits until the drives are open, and keeps the files of this xstream on them.
pub fn mount_drives(env: &NodeEnv) -> Borrowing<'_, ()> {
    Box::pin(async { env.media().own().mount(Manager::volume(env).await) })
}

/// A block device or a file, through the kernel.
pub fn kernel_source(drive: Kernel) -> DriveSource {
    Arc::new(drive)
}

/// Persistent memory.
pub fn dax_source(drive: Dax) -> DriveSource {
    Arc::new(drive)
}

/// A drive of SPDK.
#[cfg(feature = "spdk")]
pub fn nvme_source(drive: Arc<daos_devices::Nvme>) -> DriveSource {
    drive
}
