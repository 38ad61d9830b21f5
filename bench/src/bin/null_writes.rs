//! Encrypted writes of 1 MiB to targets that take no data, for `bench/bandwidth.py`. Prints MiB per second.
//!
//! The client still computes checksums and encrypts, so its data threads have the cores. A real engine gives the handles. In the pool map
//! its targets are then replaced with xstreams of this process, which answer at once. That shows hidden locks, but leaves out sockets.
#![forbid(unsafe_code)]
#![expect(clippy::disallowed_methods, reason = "a benchmark lives in the real world")]

use std::{
    cell::RefCell,
    path::PathBuf,
    rc::Rc,
    sync::mpsc::{Sender, channel},
    time::Instant,
};

use clap::Parser;
use daos::{
    At, Bytes, Client, Container, DataThreads, FabricChoice, ObjectType, OpenOptions, System,
    class::{SX, object_id},
};
use daos_dsm::{
    pool_map::PoolMap,
    rpc::{module, object_procedure},
};
use daos_xstream::{
    Address, Env, Fabric, join_all,
    rpc::{Endpoint, EndpointConfig, Request, Responder, Service},
};
use daos_xstream_secure::{BulkEncryption, Keys, Secret, Secure};
use daos_xstream_socket::{SocketConfig, SocketFabric};
use daos_xstream_uring::{Config, Shutdown, now};

const MIB: usize = 1 << 20;
const DEPTH: usize = 32;

#[derive(Parser)]
struct Arguments {
    pool: String,
    container: String,
    /// The system's secret.
    secret: PathBuf,
    threads: DataThreads,
    writes: usize,
}

struct NullTarget;

impl<E: Env> Service<E> for NullTarget {
    fn module(&self) -> u8 {
        module::OBJECT
    }

    fn name(&self) -> &'static str {
        "null"
    }

    fn call(&self, request: Request<'_>, responder: Responder<E>) {
        let is_stage = request.procedure() == object_procedure::STAGE;
        responder.reply(&[if is_stage { object_procedure::STAGED_FOR_HANDLE } else { &[] }]);
    }
}

/// Runs so many null targets until the process ends. Each sends its addresses.
fn serve(targets: u32, secret: &Secret, addresses: &Sender<Vec<Address>>) {
    let open = |_| {
        let below = SocketFabric::open(SocketConfig::server(([127, 0, 0, 1], 0).into()), now)?;
        let fabric = Secure::new(below, Keys::Engine(secret.clone()), now, |_| None);
        Ok::<_, std::io::Error>(fabric.with_bulk_encryption(BulkEncryption::Required))
    };
    daos_xstream_uring::run(&Config::new(targets, std::env::temp_dir()), &Shutdown::new(), open, |env| {
        Endpoint::new(&env, EndpointConfig::default()).register(Rc::new(NullTarget));
        addresses.send(env.fabric().addresses()).expect("the client waits");
        async move { env.stop_requested().await }
    })
    .expect("the null targets run");
}

/// The same handles, with null targets.
fn redirected(client: &Client, container: &Container, secret: Secret) -> anyhow::Result<Container> {
    let (pool, (sender, addresses)) = (container.handle().pool(), channel());
    let (real, mut packed) = (pool.map(), pool.local_to_global());
    let (mut map, targets) = (PoolMap::clone(&real), real.targets().len() as u32);
    std::thread::spawn(move || serve(targets, &secret, &sender));
    for target in real.targets() {
        map.set_addresses(target.id, &addresses.recv()?)?;
    }
    packed.truncate(packed.len() - real.encoded().len());
    packed.extend_from_slice(&map.encoded());
    let length = (packed.len() as u32).to_le_bytes();
    Ok(client
        .container_from_bytes(&[&length, &packed[..], &container.handle().local_to_global()].concat())?)
}

async fn run(client: &Client, arguments: &Arguments) -> anyhow::Result<()> {
    let real = client
        .pool_connect(&arguments.pool)
        .await?
        .container_open(&arguments.container, OpenOptions::WRITE)
        .await?;
    let container = redirected(client, &real, Secret::new(&std::fs::read(&arguments.secret)?)?)?;
    let (array, data) =
        (container.array(object_id(ObjectType::Array, SX, (0, 0, 1)))?, Bytes::from(vec![7; DEPTH * MIB]));
    let write = async |writes: usize| {
        let left = RefCell::new(0..writes);
        let next = || left.borrow_mut().next();
        let caller = async |own: &[u8]| {
            while let Some(number) = next() {
                array.write_bytes(At::Auto, (number * MIB) as u64, data.slice_ref(own)).await?;
            }
            Ok(())
        };
        join_all(data.chunks(MIB).map(caller)).await.into_iter().collect::<anyhow::Result<()>>()
    };
    write(4 * DEPTH).await?;
    let begun = Instant::now();
    write(arguments.writes).await?;
    println!("{:.0}", arguments.writes as f64 / begun.elapsed().as_secs_f64());
    Ok(real.close().await?)
}

fn main() -> anyhow::Result<()> {
    let arguments = Arguments::parse();
    let client = Client::connect_to(&System::find(None)?, FabricChoice::Network)?;
    client.use_data_threads(arguments.threads);
    client.block_on(run(&client, &arguments))
}
