//! What each file call costs in pools of several sizes: requests, orders, log commits and bytes.
//!
//! Four engines serve one pool without replicas. `library` and `mount` make the calls, `maker` prepares their files, and `meter` counts.

use std::{error::Error, time::Duration};

use daos::{OpenOptions, PoolSize, PoolSpec, Redundancy};
use daos_dsp::{Directory, FormatOptions};
use daos_dsr::client::Container;
use daos_types::{Epoch, ObjectClass};
use daos_xstream_sim::{Config, SimEnv, Simulation};

mod library;
mod maker;
mod meter;
mod mount;

pub use meter::{Cost, Row};

use super::system::System;
use maker::Maker;
use meter::Meter;

/// The sizes of pools, in vpools.
pub const SIZES: [u32; 3] = [4, 64, 1024];

const ENGINES: u32 = 4;
const VPOOLS_PER_TARGET_MAX: u32 = 16;
const VPOOL_BYTES: u64 = 512 << 20;
/// Fits into the first block, as a file of mdtest-hard does.
const TINY_BYTES: usize = 3901;
const SMALL_BYTES: usize = 20_000;
const BLOCK_BYTES: usize = 4096;
const LARGE_BYTES: u64 = 8 << 20;
/// The largest file whose calls must not grow with the pool.
const NARROW_BYTES: u64 = 16 << 20;

type Done<T = ()> = Result<T, Box<dyn Error>>;
type Folder = Directory<Container<SimEnv>>;

/// Counts all calls in a pool of one of the [`SIZES`], and in a new file system with this class for files.
///
/// # Errors
///
/// If a call fails, or the simulation stops.
pub fn measure(vpools: u32, file_class: ObjectClass) -> Done<Vec<Row>> {
    let per_target = (vpools / ENGINES).min(VPOOLS_PER_TARGET_MAX);
    let cores = [vpools / ENGINES / per_target; ENGINES as usize];
    let system = System::within(Simulation::new(1, quick_world()), &cores, 0);
    system.await_start()?;
    let (door, node) = (system.door(), system.sim.add_node(1));
    let meter = Meter::new(&system, node.env(0));
    system.sim.block_on(&node, async move |env| {
        let client = door.client(&env);
        let spec = PoolSpec { label: "tank".parse().ok(), ..PoolSpec::default() };
        let mut redundancy = Redundancy::new(0);
        redundancy.vpools_per_target = Some(per_target as u8);
        client
            .pool_create_redundant(&spec, PoolSize::Bytes(VPOOL_BYTES * u64::from(vpools)), redundancy)
            .await?;
        let pool = client.pool_connect("tank").await?;
        assert_eq!(pool.handle().map().targets().len(), vpools as usize, "vpools of the pool");
        pool.container_create_posix(Some("home"), FormatOptions { file_class, ..FormatOptions::default() })
            .await?;
        let (ours, theirs) = (open_everywhere(&pool).await?, open_everywhere(&pool).await?);
        let other = Maker::new(theirs).await?;
        Box::pin(library::count(&meter, &ours.mount().await?, &other)).await?;
        Box::pin(library::count_containers(&meter, &pool, &ours)).await?;
        for write_back in [false, true] {
            let files = open_everywhere(&pool).await?.mount().await?;
            Box::pin(mount::count(&meter, files, &other, write_back)).await?;
        }
        Box::pin(library::count_undo(&meter, &ours)).await?;
        Ok(meter.rows())
    })?
}

/// A call takes so little time there that timers seldom fire meanwhile.
fn quick_world() -> Config {
    let microseconds = |count| [Duration::from_micros(count).as_nanos() as u64; 2].into();
    Config {
        network_latency_ns: microseconds(10),
        mailbox_latency_ns: microseconds(1),
        read_latency_ns: microseconds(20),
        write_latency_ns: microseconds(20),
        flush_latency_ns: microseconds(20),
        ..Config::default()
    }
}

/// A handle that every vpool knows, as that of a long job.
async fn open_everywhere(pool: &daos::Pool<SimEnv>) -> Done<daos::Container<SimEnv>> {
    let container = pool.container_open("home", OpenOptions::WRITE).await?;
    container.list_objects(Epoch::MAX, None).next(1).await?;
    Ok(container)
}

fn name(prefix: &str, number: usize) -> Vec<u8> {
    format!("{prefix}-{number}").into_bytes()
}

/// The reads of one call in the rows of random reads. They come back to back, so they share one look at the entry.
const READS: usize = 20;

/// The place of a call in a large file. It lies beyond the first block, and far from that of the last call.
fn scattered(call: usize) -> u64 {
    let blocks = LARGE_BYTES / BLOCK_BYTES as u64;
    (1 + call as u64 * 787 % (blocks - 1)) * BLOCK_BYTES as u64
}
