//! Reads and writes of one file through the Rust API, for `bench/bandwidth.py`: `transfers POOL CONTAINER`.
//!
//! Each line of its input is `read|write BYTES CALLS DEPTH SPAN`: so many calls of so many bytes, `DEPTH` at a time, in order within the
//! first `SPAN` bytes. It prints a line when it is ready, and after each. It uses only what the last release has, because it is built there too.
#![forbid(unsafe_code)]

use std::{cell::RefCell, env, io};

use anyhow::{Context, bail, ensure};
use daos::{Bytes, Client, FabricChoice, OpenOptions, System, fs::Attributes};
use daos_xstream::join_all;

async fn run(client: &Client, pool: &str, container: &str) -> anyhow::Result<()> {
    let container = client.pool_connect(pool).await?.container_open(container, OpenOptions::WRITE).await?;
    let fs = container.mount().await?;
    let file = match fs.open("/file").await {
        Ok(file) => file,
        Err(_) => fs.create("/file", Attributes::new(0o644, 0, 0)).await?,
    };
    println!("ready");
    for line in io::stdin().lines() {
        let line = line?;
        let (kind, numbers) = line.split_once(' ').context("a line has five words")?;
        let numbers = numbers.split(' ').map(str::parse).collect::<Result<Vec<u64>, _>>()?;
        let [bytes, calls, depth, span] = numbers[..] else { bail!("a line has five words") };
        let data = Bytes::from(vec![7; if kind == "write" { bytes as usize } else { 0 }]);
        let left = RefCell::new(0..calls);
        let next = || left.borrow_mut().next().map(|number| number * bytes % span);
        let caller = async |_| {
            while let Some(offset) = next() {
                match kind {
                    "write" => file.write_bytes(offset, data.clone()).await?,
                    _ => ensure!(
                        file.read_bytes(offset, bytes as usize).await?.len() as u64 == bytes,
                        "a short read"
                    ),
                }
            }
            Ok(())
        };
        join_all((0..depth).map(caller)).await.into_iter().collect::<anyhow::Result<()>>()?;
        println!("done");
    }
    file.close().await?;
    Ok(container.close().await?)
}

fn main() -> anyhow::Result<()> {
    let [_, pool, container] = &Vec::from_iter(env::args())[..] else {
        bail!("usage: transfers POOL CONTAINER")
    };
    let client = Client::connect_to(&System::find(None)?, FabricChoice::Nearest)?;
    client.block_on(run(&client, pool, container))
}
