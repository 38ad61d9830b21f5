//! `kv_pair`: updates and fetches of two builds of the engine, in short turns.

#![forbid(unsafe_code)]
#![allow(clippy::disallowed_methods, reason = "a benchmark runs on the real machine")]

use std::{
    cell::Cell,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    time::{Duration, Instant},
};

use anyhow::{Context, ensure};
use clap::Parser;
use daos::{At, Client, ContainerProperties, Epoch, FabricChoice, ObjectType, OpenOptions, PoolSpec, System};
use daos_xstream::join_all;

const KEYS: u64 = 20_000;
const TURN_OPERATIONS: u64 = 4_000;
const START_TIMEOUT: Duration = Duration::from_secs(20);

/// Compares two builds of the engine, by updates and fetches of 64 bytes.
///
/// One client serves both engines, in turns of a few milliseconds. So a machine whose speed drifts favours neither, and
/// differences of a few percent show. Differences of the client library do not: bench/against.py includes those.
/// A client must not be newer than its engines, so build this program in the older checkout.
///
/// Example:
///   kv_pair target/release/daos_engine /opt/daos/bin/daos_engine --scratch /var/tmp
#[derive(Parser)]
#[command(version, verbatim_doc_comment)]
struct Arguments {
    /// The daos_engine to be measured.
    own: PathBuf,
    /// The daos_engine that it is compared with.
    other: PathBuf,
    /// Pairs of turns for each figure.
    #[arg(long, default_value_t = 200, value_parser = clap::value_parser!(u32).range(4..=10_000))]
    pairs: u32,
    /// Where the engines' folders are made.
    #[arg(long, default_value_os_t = std::env::temp_dir())]
    scratch: PathBuf,
}

/// An engine's process and folder. Dropping it removes both.
struct Engine {
    process: Child,
    folder: tempfile::TempDir,
}

impl Engine {
    fn start(program: &Path, scratch: &Path) -> anyhow::Result<Self> {
        let folder = tempfile::Builder::new().prefix("kv_pair-").tempdir_in(scratch)?;
        let process = Command::new(program)
            .args(["--dev", "--targets", "1", "--log", "error", "--size", "6GiB", "--dir"])
            .arg(folder.path())
            .stdout(Stdio::null())
            .spawn()
            .with_context(|| format!("starting {}", program.display()))?;
        let (mut engine, began) = (Self { process, folder }, Instant::now());
        while System::read(engine.folder.path()).is_err() {
            let is_starting = engine.process.try_wait()?.is_none() && began.elapsed() < START_TIMEOUT;
            ensure!(is_starting, "{} does not serve", program.display());
            std::thread::sleep(Duration::from_millis(2));
        }
        Ok(engine)
    }
}

impl Drop for Engine {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

#[derive(Clone, Copy, Debug)]
enum Operation {
    Update,
    Fetch,
}

/// A key-value store on one engine.
struct Store {
    client: Client,
    kv: daos::Kv,
    epoch: Epoch,
    /// Operations so far. Each update writes its number: the store answers a repetition without work.
    count: Cell<u64>,
    _container: daos::Container,
}

impl Store {
    fn fill(engine: &Engine) -> anyhow::Result<Self> {
        let client = Client::connect_to(&System::read(engine.folder.path())?, FabricChoice::Local)?;
        let (container, epoch) = client.block_on(async {
            let (label, scm_bytes) = (Some("pair".parse()?), Some(1 << 30));
            client.pool_create(&PoolSpec { label, bytes: 4 << 30, scm_bytes, ..PoolSpec::default() }).await?;
            let pool = client.pool_connect("pair").await?;
            pool.container_create(Some("pair"), ContainerProperties::transactional(), None).await?;
            let container = pool.container_open("pair", OpenOptions::WRITE).await?;
            let epoch = container.hold(Epoch::ZERO).await?;
            anyhow::Ok((container, epoch))
        })?;
        let kv = container.kv(container.new_object_id(ObjectType::KeyValue, Some("S1"))?)?;
        let store = Self { client, kv, epoch, count: Cell::new(0), _container: container };
        store.seconds(Operation::Update, 1, KEYS)?;
        Ok(store)
    }

    /// How long `depth` callers take for so many operations.
    fn seconds(&self, operation: Operation, depth: u32, operations: u64) -> anyhow::Result<f64> {
        let (end, began) = (self.count.get() + operations, Instant::now());
        let caller = async |_| {
            while self.count.get() < end {
                let number = self.count.replace(self.count.get() + 1);
                let (key, mut value) = ((number % KEYS).to_be_bytes(), [0; 64]);
                value[..8].copy_from_slice(&number.to_le_bytes());
                match operation {
                    Operation::Update => self.kv.put(self.epoch, &key, &value).await?,
                    Operation::Fetch => {
                        let found = self.kv.get(At::Epoch(self.epoch), &key).await?.value();
                        ensure!(found.is_some_and(|found| found.len() == value.len()), "a value is missing");
                    }
                }
            }
            anyhow::Ok(())
        };
        self.client.block_on(join_all((0..depth).map(caller))).into_iter().collect::<anyhow::Result<()>>()?;
        Ok(began.elapsed().as_secs_f64())
    }

    fn turn(&self, operation: Operation, depth: u32) -> anyhow::Result<f64> {
        // The other engine falls asleep meanwhile, and this one wakes up.
        self.seconds(operation, depth, TURN_OPERATIONS / 2)?;
        self.seconds(operation, depth, TURN_OPERATIONS)
    }
}

fn main() -> anyhow::Result<()> {
    let Arguments { own, other, pairs, scratch } = Arguments::parse();
    let engines = [Engine::start(&own, &scratch)?, Engine::start(&other, &scratch)?];
    // Both engines take core 0.
    daos_bench::machine::pin(1).context("the client needs core 1")?;
    let (own, other) = (Store::fill(&engines[0])?, Store::fill(&engines[1])?);
    for operation in [Operation::Fetch, Operation::Update] {
        for depth in [1, 16] {
            let turn = |store: &Store| store.turn(operation, depth);
            let ratio = |pair| match pair % 2 {
                0 => anyhow::Ok(turn(&other)? / turn(&own)?),
                _ => Ok(turn(&own)?.recip() * turn(&other)?),
            };
            let mut ratios = (0..pairs).map(ratio).collect::<anyhow::Result<Vec<f64>>>()?;
            ratios.sort_by(f64::total_cmp);
            let [low, median, high] = [1, 2, 3].map(|quartile| ratios[ratios.len() * quartile / 4]);
            println!(
                "{operation:?}, {depth} in flight: {median:.3} x the other's rate (quartiles {low:.2}, {high:.2})"
            );
        }
    }
    Ok(())
}
