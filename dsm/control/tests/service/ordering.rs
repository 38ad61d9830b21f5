//! A change that its caller has given up never lands after a newer one.

use std::time::Duration;

use daos_dsm::{
    access::Identity,
    client::{Caller, ClientConfig, DsmError, ObjectIo, OpenOptions, Service},
    rpc::{
        control::{AttributesSet, encode},
        module,
        object::{EPOCH_NOW, flags},
        pool,
        repeat::{FLAG_REPEAT, Repeat},
    },
};
use daos_types::Epoch;
use daos_xstream::{
    Bug, Clock, Env, IoBuffer, both, join_all,
    rpc::{Call, Endpoint, Opcode, OrderedCall, Status},
    timeout,
};
use daos_xstream_sim::{Config, SimEnv};
use zerocopy::IntoBytes;

use crate::{
    common::{Client, array, at, kv},
    once::{patient_cluster, set_word, word},
    several::{self, Engines},
    timed,
};

const SECOND: Duration = Duration::from_secs(1);

/// Partitions delay messages and break nothing. The end of a connection is noticed late.
fn config() -> Config {
    let (minute, late) = (60_000_000_000, 8_000_000_000);
    Config { partition_breaks_ns: (minute, minute), break_notice_ns: (late, late), ..Config::default() }
}

async fn sleep(env: &SimEnv, time: Duration) {
    env.clock().sleep_until(env.clock().now() + time).await;
}

/// The same client, whose calls give up after a second.
fn hasty(client: Client) -> Client {
    let config =
        ClientConfig { call_timeout: SECOND, ..ClientConfig::new(Identity { uid: 1000, gid: 1000 }) };
    let caller = Caller::new(client.caller.endpoint().clone(), config);
    Client { service: Service::new(caller.clone(), vec![client.address.clone()]), caller, ..client }
}

/// A value and an attribute wait in the network until their caller times out. Another client writes 2, and then the old ones arrive.
fn values_after_a_timeout(bug: Option<Bug>) -> (u8, u8) {
    let cluster = patient_cluster(config(), bug);
    let (node, sim, engine) = (cluster.client(), cluster.sim.clone(), cluster.engine.clone());
    let cut_off = node.clone();
    cluster.run(&node, async move |client| {
        let client = hasty(client);
        let (handle, io) = timed::open(&client).await;
        timed::put(&io, 1, "key", &[0]).await.expect("written");
        set_word(handle.pool(), 0).await.expect("set");
        sim.partition(&cut_off, &engine);
        let (put, set) = both(timed::put(&io, 1, "key", &[1]), set_word(handle.pool(), 1)).await;
        assert_eq!([put, set].map(timed::status), [Some(Status::TIMED_OUT); 2]);
    });
    cluster.run(&cluster.client(), async |client| {
        let (handle, io) = timed::open(&client).await;
        timed::put(&io, 1, "key", &[2]).await.expect("written");
        set_word(handle.pool(), 2).await.expect("set");
    });
    cluster.sim.heal_all();
    cluster.sim.run_for(SECOND).expect("it goes on");
    let value = async |client| timed::value(&timed::open(&client).await.1, 1, kv(1), b"", b"key").await;
    (cluster.run(&cluster.client(), value).expect("a value")[0], word(&cluster))
}

/// The engine counted the caller's time from the arrival of the request.
#[test]
fn a_change_that_has_timed_out_in_the_network_is_not_applied() {
    assert_eq!(values_after_a_timeout(None), (2, 2));
    assert_eq!(values_after_a_timeout(Some(Bug::ForgottenOrder)), (1, 1), "the check sees nothing");
}

/// The snapshot waits for a write whose disk hangs. It was taken when the disk came back, although its caller had long given up.
#[test]
fn a_snapshot_that_has_timed_out_is_not_taken() {
    let cluster = patient_cluster(config(), None);
    let disk = cluster.engine.disk();
    cluster.run(&cluster.client(), async move |client| {
        let (patient, io) = timed::open(&client).await;
        timed::put(&io, 1, "key", &[0]).await.expect("written");
        let client = hasty(client);
        let ((handle, _), env) = (timed::open(&client).await, client.caller.endpoint().env());
        disk.hang(3 * SECOND);
        let snapshot = async {
            sleep(env, SECOND / 100).await;
            handle.snapshot_create(EPOCH_NOW).await
        };
        let (put, taken) = both(timed::put(&io, 1, "key", &[1]), snapshot).await;
        assert_eq!((timed::status(put), timed::status(taken)), (None, Some(Status::TIMED_OUT)));
        sleep(env, 5 * SECOND).await;
        assert_eq!(patient.snapshots().await.expect("a list"), []);
    });
}

async fn write(io: &ObjectIo<SimEnv>, value: u8, bytes: usize) -> Result<(), DsmError> {
    let data = IoBuffer::copy_of(&vec![value; bytes]);
    io.write(at(0, array(1)), Epoch(1), flags::LAST_WINS, None, 0, data).await.1
}

/// How the caller loses track of a write.
#[derive(Clone, Copy)]
enum Lost {
    Future,
    Connection,
}

/// A large write of 1s waits for the disk. Its caller goes on, and writes a 2. Returns what is there in the end, and how long the 2 took.
fn byte_after_a_slow_write(lost: Lost, bug: Option<Bug>) -> (u8, Duration) {
    let cluster = patient_cluster(config(), bug);
    let disk = cluster.engine.disk();
    cluster.run(&cluster.client(), async move |client| {
        let (handle, endpoint) = (client.open(OpenOptions::WRITE).await, client.caller.endpoint());
        let (io, env) = (handle.objects(), endpoint.env());
        handle.hold(Epoch(1)).await.expect("held");
        disk.hang(2 * SECOND);
        let slow = write(&io, 1, 64 << 10);
        match lost {
            Lost::Future => {
                assert!(timeout(env.clock(), env.clock().now() + SECOND / 10, slow).await.is_err());
                disk.hang(Duration::ZERO);
            }
            Lost::Connection => {
                let cut = async {
                    sleep(env, SECOND / 10).await;
                    disk.hang(Duration::ZERO);
                    endpoint.disconnect(endpoint.connect(&client.address).await.expect("connected"));
                };
                both(slow, cut).await.0.expect("the repeat is written");
            }
        }
        let begun = env.clock().now();
        write(&io, 2, 1).await.expect("written");
        let took = env.clock().now().since(begun);
        sleep(env, 3 * SECOND).await;
        let (found, read) = io.read(at(0, array(1)), Epoch(1), None, 0, IoBuffer::zeroed(1)).await;
        read.expect("read");
        (found.as_slice()[0], took)
    })
}

#[test]
fn a_cancelled_write_does_not_cover_a_newer_one() {
    let (byte, took) = byte_after_a_slow_write(Lost::Future, None);
    assert!(byte == 2 && took < 3 * SECOND, "{byte} after {took:?}: the reply ends the wait");
    assert_eq!(
        byte_after_a_slow_write(Lost::Future, Some(Bug::ForgottenOrder)).0,
        1,
        "the check sees nothing"
    );
}

/// The engine had not noticed the end of the first connection, and went on with the first attempt.
#[test]
fn an_attempt_over_a_lost_connection_does_not_cover_a_newer_write() {
    let (byte, took) = byte_after_a_slow_write(Lost::Connection, None);
    assert!(byte == 2 && took < SECOND, "{byte} after {took:?}");
    assert_eq!(
        byte_after_a_slow_write(Lost::Connection, Some(Bug::ForgottenOrder)).0,
        1,
        "the check sees nothing"
    );
}

/// Attempts to both followers wait in the network until one of them leads. Returns whether one was applied.
fn is_applied_by_a_later_leader(bug: Option<Bug>) -> bool {
    let system = std::rc::Rc::new(Engines::with(1, config()));
    bug.into_iter().for_each(|bug| system.sim.plant(bug));
    let (node, followers) = (system.sim.add_node(1), system.followers());
    let leader = (0..3).find(|rank| !followers.contains(rank)).expect("one leads");
    let (service, world, own) = (system.client(&node.env(0)), system.clone(), node.clone());
    let applied = system.sim.block_on(&node, async move |env| {
        several::make(&service).await;
        let (pool, endpoint) = (several::connect(&service).await, Endpoint::of(&env).expect("it has one"));
        let opcode = Opcode::new(module::POOL, pool::ATTRIBUTES_SET);
        let call = Call { opcode, handle: pool.handle(), flags: FLAG_REPEAT, ..Call::default() };
        let set = encode(&AttributesSet { attributes: vec![("word".to_owned(), Some(vec![1]))], request: 7 });
        let repeat = Repeat { request: 7.into(), span_us: 0.into() };
        let attempt = async |rank: &usize| {
            let peer = endpoint.connect(&world.engines[*rank].address(0)).await.expect("connected");
            let (ordered, deadline) = (OrderedCall::begin(&endpoint).await, env.clock().now() + 30 * SECOND);
            ordered.attempt(peer, &call, &[repeat.as_bytes(), &set], deadline).await.is_ok()
        };
        assert_eq!(join_all(followers.iter().map(&attempt)).await, [false; 2]);
        followers.iter().for_each(|rank| world.sim.partition(&own, &world.engines[*rank]));
        let change_leader = async {
            world.engines[leader].freeze(20 * SECOND);
            sleep(&env, 8 * SECOND).await;
            world.sim.heal_all();
        };
        both(join_all(followers.iter().map(&attempt)), change_leader).await.0.contains(&true)
    });
    applied.expect("it ends")
}

#[test]
fn a_leader_applies_no_change_from_before_its_term() {
    assert!(!is_applied_by_a_later_leader(None));
    assert!(is_applied_by_a_later_leader(Some(Bug::ForgottenOrder)), "the check sees nothing");
}
