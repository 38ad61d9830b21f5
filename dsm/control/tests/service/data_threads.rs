//! Large reads and writes by data threads: what they take off the main thread, and what a late or failed job leaves.

use std::{rc::Rc, time::Duration};

use daos_dsm::{
    client::{DsmError, ObjectIo, OpenOptions, PoolSpec},
    rpc::object::{EPOCH_NOW, flags},
};
use daos_sim_engine::data_threads::{self, SimRings};
use daos_types::Epoch;
use daos_xstream::{Clock, Defect, Env, Fabric, IoBuffer, both, join_all, rpc::Endpoint, timeout};
use daos_xstream_sim::{Config, Node, SimEnv};

use crate::{
    common::{Client, Cluster, array, at, label},
    once::patient_cluster,
    staging::{MIB, content},
    timed,
};

const SECOND: Duration = Duration::from_secs(1);
const CHANGING_JOB: Defect = Defect::Named("changing-job");

/// Runs a task of a client with two data threads.
fn run<T: 'static>(
    cluster: &Cluster,
    task: impl AsyncFnOnce(Client, Node, Rc<SimRings>) -> T + 'static,
) -> T {
    let node = cluster.sim.add_node(3);
    let own = node.clone();
    cluster.run(&node, async move |client| {
        let rings = data_threads::start(&own, &client.caller);
        task(client, own, rings).await
    })
}

async fn write(
    io: &ObjectIo<SimEnv>,
    (target, cell): (u32, usize),
    epoch: Epoch,
    byte: u8,
    bytes: usize,
) -> Result<(), DsmError> {
    let data = IoBuffer::copy_of(&vec![byte; bytes]);
    io.write(at(target, array(1)), epoch, flags::LAST_WINS, None, (cell * MIB) as u64, data).await.1
}

async fn sleep(env: &SimEnv, time: Duration) {
    env.clock().sleep_until(env.clock().now() + time).await;
}

fn endpoint_of(node: &Node, core: u32) -> Endpoint<SimEnv> {
    Endpoint::of(&node.env(core)).expect("it has one")
}

#[test]
fn each_target_gets_one_thread_and_each_byte_is_exposed_once() {
    run(&patient_cluster(Config::default(), None), async |client, node, rings| {
        let (_handle, io) = timed::open(&client).await;
        write(&io, (0, 0), EPOCH_NOW, 9, (128 << 10) - 1).await.expect("written");
        assert_eq!(rings.sent.get(), 0, "it is too small for a job");
        let (before, places) = (node.bytes_exposed(), (0..8).map(|cell| (cell as u32 % 2, cell)));
        for written in join_all(places.map(|place| write(&io, place, EPOCH_NOW, place.1 as u8, MIB))).await {
            written.expect("written");
        }
        assert_eq!([content(&io, 2).await, content(&io, 3).await], [2, 0]);
        assert_eq!((rings.sent.get(), node.bytes_exposed() - before), (10, 10 * MIB as u64));
        assert_eq!([1, 2].map(|core| endpoint_of(&node, core).load().0), [1, 1], "their connections");
    });
}

#[test]
fn the_main_thread_writes_to_a_pool_without_a_block_tier() {
    run(&Cluster::new(1), async |client, _, rings| {
        let bytes = 256 << 20;
        let spec =
            PoolSpec { label: Some(label("tank")), bytes, scm_bytes: Some(bytes), ..PoolSpec::default() };
        client.service.pool_create(&spec).await.expect("a pool");
        let pool = client.connect().await;
        pool.container_create(Some(label("now")), Default::default(), None).await.expect("a container");
        let (_handle, io) = timed::open(&client).await;
        for quarter in 0..4 {
            let (offset, data) = ((quarter * MIB / 4) as u64, IoBuffer::copy_of(&vec![5; MIB / 4]));
            io.write(at(0, array(1)), EPOCH_NOW, flags::LAST_WINS, None, offset, data)
                .await
                .1
                .expect("written");
        }
        assert_eq!(rings.sent.get(), 1, "one job has shown that");
        assert_eq!((content(&io, 0).await, rings.sent.get()), (5, 2), "reads are still jobs");
    });
}

#[test]
fn damage_on_the_way_to_a_data_thread_is_never_data() {
    run(&patient_cluster(Config::default(), None), async |client, node, _| {
        let (_handle, io) = timed::open(&client).await;
        write(&io, (0, 0), EPOCH_NOW, 5, MIB).await.expect("written");
        node.damage_transfers(1);
        assert_eq!(content(&io, 0).await, 5);
        assert_eq!(node.damage_transfers(u32::MAX), 0, "the job's transfer was damaged");
        let read = io.read(at(0, array(1)), EPOCH_NOW, None, 0, IoBuffer::zeroed(MIB)).await.1;
        assert_eq!(read.err(), Some(DsmError::BadChecksum));
    });
}

#[test]
fn a_job_and_the_repeats_after_it_share_the_time_of_their_call() {
    let cluster = patient_cluster(config(), None);
    let (sim, engine) = (cluster.sim.clone(), cluster.engine.clone());
    run(&cluster, async move |client, node, _| {
        let (_handle, io) = timed::open(&client).await;
        write(&io, (0, 0), EPOCH_NOW, 5, MIB).await.expect("written");
        sim.partition(&node, &engine);
        let (clock, begun) = (io.env().clock(), io.env().clock().now());
        let read = io.read(at(0, array(1)), EPOCH_NOW, None, 0, IoBuffer::zeroed(MIB)).await.1;
        assert!(matches!(read, Err(DsmError::TimedOut { .. })), "{read:?}");
        assert!(
            (59 * SECOND..61 * SECOND).contains(&clock.now().since(begun)),
            "{:?}",
            clock.now().since(begun)
        );
    });
}

/// Partitions break nothing, and the end of a connection is noticed late.
fn config() -> Config {
    let (long, late) = (600_000_000_000, 8_000_000_000);
    Config { partition_breaks_ns: (long, long), break_notice_ns: (late, late), ..Config::default() }
}

/// How the main thread loses track of a job.
#[derive(Clone, Copy)]
enum Lost {
    /// The write is given up while its job waits in the ring.
    Future,
    /// The data thread's connection ends while the job waits for the disk.
    Connection,
}

/// A large write of 1s is late, in a transactional container. Its caller goes on, and writes a 2. Returns what is there in the end.
fn byte_after_a_late_job(lost: Lost, canary: Option<Defect>) -> u8 {
    let cluster = patient_cluster(config(), None);
    canary.into_iter().for_each(|canary| cluster.sim.plant(canary));
    let disk = cluster.engine.disk();
    run(&cluster, async move |client, node, rings| {
        let handle = client.open(OpenOptions::WRITE).await;
        let (io, env) = (handle.objects(), client.caller.env());
        handle.hold(Epoch(1)).await.expect("held");
        let slow = write(&io, (0, 0), Epoch(1), 1, MIB);
        match lost {
            Lost::Future => {
                rings.delay.set(SECOND);
                assert!(timeout(env.clock(), env.clock().now() + SECOND / 10, slow).await.is_err());
            }
            Lost::Connection => {
                disk.hang(2 * SECOND);
                let cut = async {
                    sleep(env, SECOND / 10).await;
                    disk.hang(Duration::ZERO);
                    let twin = endpoint_of(&node, 1);
                    twin.disconnect(twin.env().fabric().connect(&client.address).await.expect("connected"));
                };
                both(slow, cut).await.0.expect("the main thread writes it");
            }
        }
        write(&io, (0, 0), Epoch(1), 2, 1).await.expect("written");
        sleep(env, 3 * SECOND).await;
        let (found, read) = io.read(at(0, array(1)), Epoch(1), None, 0, IoBuffer::zeroed(1)).await;
        read.expect("read");
        found.as_slice()[0]
    })
}

#[test]
fn a_late_job_does_not_cover_a_newer_write() {
    for lost in [Lost::Future, Lost::Connection] {
        assert_eq!(byte_after_a_late_job(lost, None), 2);
        assert_eq!(byte_after_a_late_job(lost, Some(CHANGING_JOB)), 1, "the check sees nothing");
    }
}
