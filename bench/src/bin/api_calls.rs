//! Calls of the Rust API, as the peer of the same calls in C: `bench/c_interface.py` runs it. Prints calls per second.
#![forbid(unsafe_code)]
#![expect(clippy::disallowed_methods, reason = "a benchmark reads the real clock")]

use std::{cell::Cell, time::Instant};

use anyhow::ensure;
use clap::{Parser, ValueEnum};
use daos::{
    At, Client, Container, FabricChoice, IoBuffer, ObjectType, OpenOptions, System,
    class::{SX, object_id},
    fs::Attributes,
};
use daos_xstream::join_all;

/// As in `api_calls.c`.
const KEYS: u64 = 1000;
const PLACES: u64 = 64;
const CALLERS: u64 = 4;

#[derive(Clone, Copy, ValueEnum)]
enum Case {
    KvPut,
    KvGet,
    ArrayWrite,
    /// Four callers create files, each in a folder of its own, and remove them. Prints both rates.
    Files,
}

#[derive(Parser)]
struct Arguments {
    pool: String,
    container: String,
    case: Case,
    /// Of each value or write.
    bytes: usize,
    /// Calls of each caller.
    count: u64,
}

async fn rate(calls: u64, work: impl Future<Output = anyhow::Result<()>>) -> anyhow::Result<()> {
    let begun = Instant::now();
    work.await?;
    println!("{:.0}", calls as f64 / begun.elapsed().as_secs_f64());
    Ok(())
}

async fn files(container: &Container, count: u64) -> anyhow::Result<()> {
    let (fs, mut folders) = (container.mount().await?, Vec::new());
    for caller in 0..CALLERS {
        folders.push(
            fs.mkdir(&format!("/{}-{caller}", std::process::id()), Attributes::new(0o755, 0, 0)).await?,
        );
    }
    for creates in [true, false] {
        let callers = folders.iter().map(async |folder| {
            for name in (0..count).map(|number| format!("file.mdtest.0.{number}")) {
                match creates {
                    true => {
                        folder.create(name.as_bytes(), Attributes::new(0o644, 0, 0)).await?.close().await?
                    }
                    false => folder.unlink(name.as_bytes()).await?,
                }
            }
            Ok(())
        });
        rate(CALLERS * count, async { join_all(callers).await.into_iter().collect() }).await?;
    }
    Ok(())
}

async fn run(
    client: &Client,
    Arguments { pool, container, case, bytes, count }: Arguments,
) -> anyhow::Result<()> {
    let container = client.pool_connect(&pool).await?.container_open(&container, OpenOptions::WRITE).await?;
    let kv = container.kv(object_id(ObjectType::KeyValue, SX, (0, 0, 1)))?;
    let array = container.array(object_id(ObjectType::Array, SX, (0, 0, 1)))?;
    let value = vec![7; bytes];
    let buffer = Cell::new(Some(IoBuffer::copy_of(&value)));
    let calls = async {
        for number in 0..count {
            let key = (number % KEYS).to_string();
            match case {
                Case::KvPut => kv.put(At::Auto, key.as_bytes(), &value).await?,
                Case::KvGet => {
                    ensure!(kv.get(At::Auto, key.as_bytes()).await?.value().is_some(), "put it first")
                }
                _ => {
                    let data = buffer.take().expect("each write gives it back");
                    let (data, written) = array.write(At::Auto, number % PLACES * bytes as u64, data).await;
                    buffer.set(Some(data));
                    written?;
                }
            }
        }
        Ok(())
    };
    match case {
        Case::Files => files(&container, count).await?,
        _ => rate(count, calls).await?,
    }
    Ok(container.close().await?)
}

fn main() -> anyhow::Result<()> {
    let arguments = Arguments::parse();
    let client = Client::connect_to(&System::find(None)?, FabricChoice::Nearest)?;
    client.block_on(run(&client, arguments))
}
