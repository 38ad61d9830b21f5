//! `logs_perf`: what several logs on one xstream cost.

#![forbid(unsafe_code)]
#![allow(clippy::disallowed_methods, reason = "a benchmark runs on the real machine")]

use std::{
    cell::Cell,
    path::PathBuf,
    time::{Duration, Instant},
};

use clap::Parser;
use daos::{At, Client, ContainerProperties, FabricChoice, ObjectType, OpenOptions, PoolSpec, System};
use daos_xstream::join_all;

const WRITERS: usize = 64;
/// Each pool has one vpool, and so one log, on the measured xstream.
const POOLS: usize = 8;
const POOL_BYTES: u64 = 1 << 30;
/// Keys of each writer.
const KEYS: u64 = 256;
const TURN: Duration = Duration::from_millis(250);

/// Durable updates by 64 writers on one xstream: in one pool, and divided over 2, 4 and 8 pools.
///
/// Each pool has its own log, so more pools mean more flushes for the same updates. The cases take turns, and each ratio compares
/// two turns of one round. It makes 8 pools of 1 GiB on engine 0, which should have one target, and removes them at the end.
///
/// Example:
///   SIZE=18 COPIES=1 scripts/cluster.sh up 2 --dir /var/tmp/logs && logs_perf --dir /var/tmp/logs
#[derive(Parser)]
#[command(version, verbatim_doc_comment)]
struct Arguments {
    /// The folder of a running system.
    #[arg(long)]
    dir: PathBuf,
    /// Bytes of each value.
    #[arg(long, default_value_t = 4096, value_parser = clap::value_parser!(u32).range(8..=65_536))]
    bytes: u32,
    /// Rounds of all cases.
    #[arg(long, default_value_t = 15, value_parser = clap::value_parser!(u32).range(4..=1000))]
    rounds: u32,
}

struct Store {
    kv: daos::Kv,
    _container: daos::Container,
}

fn label(pool: usize) -> String {
    format!("logs_perf-{pool}")
}

async fn make_store(client: &Client, label: &str) -> anyhow::Result<Store> {
    let spec =
        PoolSpec { label: Some(label.parse()?), bytes: POOL_BYTES, ranks: vec![0], ..PoolSpec::default() };
    client.pool_create(&spec).await?;
    let pool = client.pool_connect(label).await?;
    let properties = ContainerProperties { history: daos::History::None, ..ContainerProperties::default() };
    pool.container_create(Some("values"), properties, None).await?;
    let container = pool.container_open("values", OpenOptions::WRITE).await?;
    let kv = container.kv(container.new_object_id(ObjectType::KeyValue, Some("S1"))?)?;
    Ok(Store { kv, _container: container })
}

/// Updates a second, with the writers divided over `stores`. `count` numbers the updates of all turns.
async fn turn(stores: &[Store], bytes: usize, count: &Cell<u64>) -> anyhow::Result<f64> {
    let (first, began) = (count.get(), Instant::now());
    let write = async |writer: usize| {
        let (store, mut value) = (&stores[writer % stores.len()], vec![1; bytes]);
        while began.elapsed() < TURN {
            let number = count.replace(count.get() + 1);
            let key = (writer as u64 * KEYS + number % KEYS).to_be_bytes();
            value[..8].copy_from_slice(&number.to_le_bytes());
            store.kv.put(At::Auto, &key, &value).await?;
        }
        anyhow::Ok(())
    };
    join_all((0..WRITERS).map(write)).await.into_iter().collect::<anyhow::Result<()>>()?;
    Ok((count.get() - first) as f64 / began.elapsed().as_secs_f64())
}

fn quartiles(values: impl Iterator<Item = f64>) -> [f64; 3] {
    let mut values: Vec<f64> = values.collect();
    values.sort_by(f64::total_cmp);
    [1, 2, 3].map(|quartile| values[values.len() * quartile / 4])
}

async fn measure(client: &Client, arguments: &Arguments) -> anyhow::Result<()> {
    const CASES: [usize; 4] = [1, 2, 4, POOLS];
    let mut stores = Vec::new();
    for pool in 0..POOLS {
        stores.push(make_store(client, &label(pool)).await?);
    }
    let (count, mut rounds) = (Cell::new(0), Vec::new());
    for round in 0..=arguments.rounds as usize {
        let mut rates = [0.0; CASES.len()];
        for case in (0..CASES.len()).map(|step| (round + step) % CASES.len()) {
            rates[case] = turn(&stores[..CASES[case]], arguments.bytes as usize, &count).await?;
        }
        // The first round warms up.
        rounds.extend((round > 0).then_some(rates));
    }
    for (case, logs) in CASES.into_iter().enumerate() {
        let [_, rate, _] = quartiles(rounds.iter().map(|rates| rates[case]));
        let [low, median, high] = quartiles(rounds.iter().map(|rates| rates[case] / rates[0]));
        println!("{logs} logs: {rate:.0} updates/s, {median:.2} x one log (quartiles {low:.2}, {high:.2})");
    }
    Ok(())
}

fn main() -> anyhow::Result<()> {
    let arguments = Arguments::parse();
    let client = Client::connect_to(&System::read(&arguments.dir)?, FabricChoice::Local)?;
    client.block_on(async {
        let measured = measure(&client, &arguments).await;
        for pool in 0..POOLS {
            // After a failure some were never made.
            let _ = client.pool_destroy(&label(pool), true).await;
        }
        measured
    })
}
