//! One process of a user who loads a target: `bench/fair_shares.py` runs it. Prints its calls and their latencies as JSON.
#![forbid(unsafe_code)]
#![expect(clippy::disallowed_methods, reason = "a benchmark reads the real clock")]

use std::{
    cell::RefCell,
    io::stdin,
    time::{Duration, Instant},
};

use clap::{Parser, ValueEnum};
use daos::{At, Client, FabricChoice, IoBuffer, ObjectType, OpenOptions, System};
use daos_xstream::join_all;
use hdrhistogram::Histogram;

const VALUE: [u8; 64] = [7; 64];
const LARGE_BYTES: usize = 1 << 20;
/// Large calls go round so many places.
const PLACES: u64 = 16;

#[derive(Clone, Copy, ValueEnum)]
enum Work {
    /// Of 64 bytes.
    Fetch,
    /// Of 64 bytes, durable.
    Update,
    /// Of 1 MiB.
    Read,
    /// Of 1 MiB, durable.
    Write,
}

/// It prints "ready", and begins when it has read a line.
#[derive(Parser)]
struct Arguments {
    pool: String,
    container: String,
    work: Work,
    /// Calls under way.
    depth: u64,
    /// Calls that end before this many seconds do not count.
    from: f64,
    /// It ends after this many.
    until: f64,
    /// The process sleeps so many microseconds after each call.
    #[arg(long, default_value_t = 0)]
    pause: u64,
}

async fn run(client: &Client, arguments: Arguments) -> anyhow::Result<()> {
    let Arguments { pool, container, work, depth, from, until, pause } = arguments;
    let container = client.pool_connect(&pool).await?.container_open(&container, OpenOptions::WRITE).await?;
    let kv = container.kv(container.new_object_id(ObjectType::KeyValue, Some("S1"))?)?;
    let array = container.array(container.new_object_id(ObjectType::Array, Some("S1"))?)?;
    let place = |number: u64| number % PLACES * LARGE_BYTES as u64;
    let large = || IoBuffer::copy_of(&vec![7; LARGE_BYTES]);
    for number in 0..depth.max(PLACES) {
        match work {
            Work::Fetch => kv.put(At::Auto, &number.to_be_bytes(), &VALUE).await?,
            Work::Read if number < PLACES => array.write(At::Auto, place(number), large()).await.1?,
            _ => {}
        }
    }
    println!("ready");
    stdin().read_line(&mut String::new())?;
    let began = Instant::now();
    let counted = began + Duration::from_secs_f64(from)..began + Duration::from_secs_f64(until);
    let latencies = RefCell::new(Histogram::<u64>::new(3)?);
    let repeat = async |number: u64| {
        let (key, mut start) = (number.to_be_bytes(), Instant::now());
        let mut buffer = matches!(work, Work::Read | Work::Write).then(large);
        while start < counted.end {
            let done;
            (buffer, done) = match (work, buffer) {
                (Work::Fetch, _) => (None, kv.get(At::Auto, &key).await.map(drop)),
                (Work::Update, _) | (_, None) => (None, kv.put(At::Auto, &key, &VALUE).await),
                (Work::Read, Some(buffer)) => {
                    let (buffer, read) = array.read(At::Auto, place(number), buffer).await;
                    (Some(buffer), read.map(drop))
                }
                (Work::Write, Some(buffer)) => {
                    let (buffer, written) = array.write(At::Auto, place(number), buffer).await;
                    (Some(buffer), written)
                }
            };
            done?;
            let end = Instant::now();
            if counted.contains(&end) {
                latencies.borrow_mut().record((end - start).as_nanos() as u64)?;
            }
            start = end;
            if pause > 0 {
                std::thread::sleep(Duration::from_micros(pause));
                start = Instant::now();
            }
        }
        anyhow::Ok(())
    };
    join_all((0..depth).map(repeat)).await.into_iter().collect::<anyhow::Result<()>>()?;
    let latencies = latencies.into_inner();
    let rate = latencies.len() as f64 / (until - from);
    let [p50_us, p99_us] = [0.5, 0.99].map(|quantile| latencies.value_at_quantile(quantile) as f64 / 1e3);
    println!("{}", serde_json::json!({ "rate": rate, "p50_us": p50_us, "p99_us": p99_us }));
    // Until its handle is closed, a user counts as company for the next measurement.
    Ok(container.close().await?)
}

fn main() -> anyhow::Result<()> {
    let client = Client::connect_to(&System::find(None)?, FabricChoice::Nearest)?;
    client.block_on(run(&client, Arguments::parse()))
}
