//! One client, or one user, must not hold up all others: memory for transfers, places for requests, and open files.

use std::time::Duration;

use crate::{
    common::{Client, Cluster, array, at, kv, label, name},
    timed,
};
use daos_dsm::{
    access::Capabilities,
    client::{ContainerHandle, DsmError, ObjectIo, OpenOptions, Parts, PoolSpec},
    rpc::{
        self, container,
        control::{self, ContainerProperties, EpochRequest},
        object::{EPOCH_NOW, Procedure, UpdateRecord, encode_part, encode_update, flags},
        target::{Order, TransactShare},
    },
};
use daos_dsm_target::{Caps, Host, OpenFileLimits};
use daos_types::Epoch;
use daos_xstream::{
    Bug, Clock, Env, RemoteBuffer, join_all,
    rpc::{Call, Endpoint, EndpointConfig, Opcode, Status},
    timeout,
};
use daos_xstream_sim::{Config, Loss, Node, SimEnv};
use uuid::Uuid;
use zerocopy::IntoBytes;

const ALICE: u32 = 1000;
const BOB: u32 = 2000;
const CAROL: u32 = 3000;
const MIB: usize = 1 << 20;
/// The flag of a request whose body begins with a buffer for the answer.
const FLAG_ROOM: u16 = 2;

/// An engine on which each user has a pool, with a timed container and a transactional one.
fn cluster_of(users: &[u32], bug: Option<Bug>, open_files: OpenFileLimits) -> Cluster {
    // Messages that are sent together arrive together, and a partition stalls transfers without ending them.
    let (network_latency_ns, partition_breaks_ns) = ((50_000, 50_001), (1 << 50, 1 << 51));
    let mut cluster =
        Cluster::with(1, Config { network_latency_ns, partition_breaks_ns, ..Config::default() });
    bug.into_iter().for_each(|bug| cluster.sim.plant(bug));
    cluster.config.open_files = open_files;
    cluster.restart(Loss::Process);
    for uid in users.iter().copied() {
        cluster.run(&process_of(&cluster, uid), async move |client| {
            let spec =
                PoolSpec { label: Some(label(&format!("of{uid}"))), bytes: 64 << 20, ..PoolSpec::default() };
            client.service.pool_create(&spec).await.expect("a pool");
            let pool = client.service.pool_connect(name(&format!("of{uid}")), Capabilities::ALL).await;
            let pool = pool.expect("connected");
            pool.container_create(Some(label("now")), ContainerProperties::default(), None)
                .await
                .expect("made");
            pool.container_create(Some(label("box")), ContainerProperties::transactional(), None)
                .await
                .expect("made");
        });
    }
    cluster
}

fn process_of(cluster: &Cluster, uid: u32) -> Node {
    let node = cluster.client();
    node.log_in(uid, uid, &[]);
    node
}

async fn open(client: &Client, uid: u32, container: &str) -> ContainerHandle<SimEnv> {
    let pool = client.service.pool_connect(name(&format!("of{uid}")), Capabilities::ALL).await;
    pool.expect("connected").container_open(name(container), OpenOptions::WRITE).await.expect("opened")
}

fn endpoint_of(cluster: &Cluster) -> Endpoint<SimEnv> {
    Endpoint::of(&cluster.engine.env(0)).expect("the engine's endpoint")
}

/// Whether a new process of `uid` connects and writes 1 MiB within a second.
fn goes_on(cluster: &Cluster, uid: u32) -> bool {
    cluster.run(&process_of(cluster, uid), async move |client| {
        let write = async {
            let io = open(&client, uid, "now").await.objects();
            timed::put(&io, 0, "other", &vec![1; MIB]).await.expect("written");
        };
        let clock = client.caller.env().clock();
        timeout(clock, clock.now() + Duration::from_secs(1), write).await.is_ok()
    })
}

/// Starts a process of Alice that sends `count` updates of `bytes` each, and is cut off as soon as they have arrived.
fn stall(cluster: &Cluster, count: usize, bytes: usize) {
    let (node, engine) = (process_of(cluster, ALICE), endpoint_of(cluster));
    let before = engine.object_requests();
    cluster.begin(&node, move |client| async move {
        let (handle, endpoint) = (open(&client, ALICE, "now").await, client.caller.endpoint());
        let peer = endpoint.connect(&client.address).await.expect("connected");
        // The transfers never reach this process, so it needs no memory for them.
        let remote = RemoteBuffer { key: 1, offset: 0, length: bytes as u64 };
        let (value, mut body) = (vec![0; bytes], Vec::new());
        let records = [UpdateRecord::Value { key: b"k", value: &value }];
        encode_update(&mut body, kv(1), EPOCH_NOW, flags::LAST_WINS, b"", &records, Some(remote));
        let opcode = Opcode::new(rpc::module::OBJECT, rpc::object_procedure::UPDATE);
        let call =
            Call { opcode, handle: handle.handle(), timeout: Duration::from_secs(1000), ..Call::default() };
        let body: [&[u8]; 1] = [&body];
        join_all((0..count).map(|_| endpoint.call(peer, &call, &body))).await;
    });
    let have_arrived = || engine.object_requests() == before + count as u64;
    cluster.sim.run_until(Duration::from_secs(5), have_arrived).expect("the requests arrive");
    cluster.sim.partition(&node, &cluster.engine);
    cluster.sim.run_for(Duration::from_millis(1)).expect("the world runs");
}

/// Starts a process of Alice that waits `count` times for an epoch that never comes. `room` is offered for each answer.
fn wait_forever(cluster: &Cluster, count: usize, room: Option<u64>) {
    cluster.begin(&process_of(cluster, ALICE), move |client| async move {
        let (handle, endpoint) = (open(&client, ALICE, "box").await, client.caller.endpoint());
        let peer = endpoint.connect(&client.address).await.expect("connected");
        let remote = room.map(|length| RemoteBuffer { length, ..RemoteBuffer::default() });
        let request = control::encode(&EpochRequest { epoch: Epoch(1 << 40) });
        let body: [&[u8]; 2] = [remote.as_slice().as_bytes(), &request];
        let call = Call {
            opcode: Opcode::new(rpc::module::CONTAINER, container::EPOCH_WAIT),
            flags: if room.is_some() { FLAG_ROOM } else { 0 },
            handle: handle.handle(),
            timeout: Duration::from_secs(1000),
            ..Call::default()
        };
        join_all((0..count).map(|_| endpoint.call(peer, &call, &body))).await;
        std::future::pending().await
    });
    cluster.sim.run_for(Duration::from_millis(100)).expect("the world runs");
}

/// Sixteen clients that stalled in their transfers held all the memory, and nobody could write until they timed out.
#[test]
fn stalled_transfers_hold_up_neither_other_users_nor_other_processes() {
    const STALLED: usize = 16;
    let cluster = cluster_of(&[ALICE, BOB], None, OpenFileLimits::default());
    (0..STALLED).for_each(|_| stall(&cluster, 4, 16 * MIB));
    let held = || endpoint_of(&cluster).bytes_held().1;
    assert!(held() >= (STALLED * 16 * MIB) as u64, "each client has a transfer under way");
    assert!(goes_on(&cluster, ALICE) && goes_on(&cluster, BOB));
    // With ever more connections a user holds up only that user. Beside Bob, her fair share would stop her first.
    cluster.sim.run_for(Duration::from_secs(5)).expect("the world runs");
    (0..STALLED).for_each(|_| stall(&cluster, 4, 16 * MIB));
    assert_eq!(held(), EndpointConfig::BULK_BYTES_PER_USER_MAX);
    assert!(goes_on(&cluster, BOB));
}

#[test]
fn stalled_transfers_are_noticed_if_users_have_no_limit() {
    let cluster = cluster_of(&[ALICE, BOB], Some(Bug::ForgottenRoom), OpenFileLimits::default());
    (0..32).for_each(|_| stall(&cluster, 4, 16 * MIB));
    assert!(!goes_on(&cluster, BOB), "nobody notices the canary");
}

/// A single request that offered endless room for its answer took all the memory for transfers, for as long as it waited.
#[test]
fn a_request_takes_no_more_room_than_its_connection_may_hold() {
    let cluster = cluster_of(&[ALICE, BOB], None, OpenFileLimits::default());
    wait_forever(&cluster, 1, Some(u64::MAX));
    assert_eq!(endpoint_of(&cluster).bytes_held().1, EndpointConfig::default().bulk_bytes_per_peer_max);
    assert!(goes_on(&cluster, ALICE) && goes_on(&cluster, BOB));
}

/// Thirty processes of one user, each with as many waits as it may have, took all places for requests.
#[test]
fn waiting_requests_of_one_user_leave_places_for_others() {
    let limits = EndpointConfig::default();
    for bug in [None, Some(Bug::ForgottenRoom)] {
        let cluster = cluster_of(&[ALICE, BOB], bug, OpenFileLimits::default());
        for _ in 0..limits.requests_max / limits.calls_per_peer_max {
            wait_forever(&cluster, limits.calls_per_peer_max as usize, None);
        }
        let open = endpoint_of(&cluster).load().2;
        assert!(open >= 2048, "only {open} requests wait");
        assert_eq!(
            open <= EndpointConfig::REQUESTS_PER_USER_MAX as usize,
            bug.is_none(),
            "{open} requests wait"
        );
        assert!(goes_on(&cluster, ALICE) && goes_on(&cluster, BOB));
    }
}

/// Requests that waited for a key of a stuck transaction kept their memory and places after their client had died.
#[test]
fn requests_that_wait_for_a_held_key_end_with_their_caller() {
    for bug in [None, Some(Bug::EndlessWait)] {
        let cluster = cluster_of(&[ALICE], bug, OpenFileLimits::default());
        let (node, engine) = (process_of(&cluster, ALICE), endpoint_of(&cluster));
        let handle = cluster.run(&node, async |client| open(&client, ALICE, "now").await);
        let (pool, container, mut parts) = (handle.pool().pool(), handle.container(), Vec::new());
        encode_part(&mut parts, 0, Procedure::Update, |body| {
            let records = [UpdateRecord::Value { key: b"held", value: b"v" }];
            encode_update(body, kv(1), EPOCH_NOW, flags::LAST_WINS, b"", &records, None);
        });
        let share = TransactShare { transaction: Uuid::from_u128(7), pool, container, parts };
        let held = cluster.sim.block_on(&cluster.engine, async |env| {
            Host::of(&env).await.obey(Order::Prepare { share, handle: Uuid::nil() }).await
        });
        held.expect("it ends").expect("the key is held");
        cluster.begin(&node, |client| async move {
            let (io, value) = (open(&client, ALICE, "now").await.objects(), vec![1; 100_000]);
            let change = async |targets: u32| {
                let mut parts = Parts::default();
                for target in 0..targets {
                    parts.update(
                        at(target, kv(1)),
                        b"",
                        &[UpdateRecord::Value { key: b"held", value: &value }],
                    );
                }
                match targets {
                    0 => timed::put(&io, 0, "held", &value).await,
                    _ => io.transact(at(0, kv(1)), parts).await,
                }
            };
            join_all([0, 1, 2].map(change)).await;
        });
        cluster.sim.run_for(Duration::from_secs(1)).expect("the world runs");
        assert!(engine.load().2 >= 3 && engine.bytes_held().1 >= 200_000, "the requests wait");
        node.kill(Loss::Process);
        cluster.sim.run_for(Duration::from_secs(65)).expect("the world runs");
        assert_eq!((engine.load().2, engine.bytes_held().1) == (0, 0), bug.is_none());
    }
}

/// A process with an open container.
struct Process<'a> {
    cluster: &'a Cluster,
    node: Node,
    io: ObjectIo<SimEnv>,
}

impl<'a> Process<'a> {
    fn of(cluster: &'a Cluster, uid: u32) -> Self {
        let node = process_of(cluster, uid);
        let io = cluster.run(&node, async move |client| open(&client, uid, "now").await.objects());
        Self { cluster, node, io }
    }

    fn run<T: 'static>(&self, work: impl AsyncFnOnce(ObjectIo<SimEnv>) -> T + 'static) -> T {
        let io = self.io.clone();
        self.cluster.run(&self.node, async |_| work(io).await)
    }

    fn open_file(&self, file: u64) -> Result<(), DsmError> {
        self.run(async move |io| io.begin_use(at(0, array(file)), 1).await.map(drop))
    }

    fn close_file(&self, file: u64) {
        self.run(async move |io| io.end_uses(at(0, array(file)), &[(array(file), 1)], false).await)
            .expect("closed");
        self.cluster.sim.run_for(Duration::from_millis(100)).expect("the world runs");
    }

    /// Leaves a note of [`NOTE_BYTES`] about each of `files` on target 0, in one transaction that `leader` leads.
    fn note(&self, leader: u32, files: &[u64]) -> Result<(), DsmError> {
        let mut parts = Parts::default();
        files.iter().for_each(|file| parts.note(at(0, array(*file)), &[7; NOTE_BYTES], &Parts::default()));
        parts.update(at(leader, kv(1)), b"", &[UpdateRecord::Value { key: b"k", value: b"v" }]);
        self.run(async move |io| io.transact(at(leader, kv(1)), parts).await)
    }

    /// Opens a file and leaves a note about it.
    fn open_and_note(&self, leader: u32, file: u64) -> Result<(), DsmError> {
        self.open_file(file).expect("opened");
        self.note(leader, &[file])
    }
}

const NOTE_BYTES: usize = 10_000;
/// Room for two notes for each process, three for each user, and five in all.
const FEW_NOTES: Caps = Caps { client: 25_000, user: 35_000, total: 55_000 };

#[track_caller]
fn assert_refused(result: Result<(), DsmError>, limit: &str) {
    let error = result.expect_err("it exceeds a limit");
    assert_eq!(error.status(), Status::LIMIT_REACHED, "{error}");
    assert!(error.to_string().contains(limit), "{error}");
}

/// Notes had no limit on their sum, so a client that may write could fill the engine's memory.
#[test]
fn notes_are_limited_for_each_process_each_user_and_all() {
    // The transaction stays on one target, or another target leads it.
    for leader in [0, 1] {
        let limits = OpenFileLimits { note_bytes: FEW_NOTES, ..OpenFileLimits::default() };
        let cluster = cluster_of(&[ALICE, BOB, CAROL], None, limits);
        let [first, second, bob, carol] = [ALICE, ALICE, BOB, CAROL].map(|uid| Process::of(&cluster, uid));
        (1..=3).for_each(|file| first.open_file(file).expect("opened"));
        assert_refused(first.note(leader, &[1, 2, 3]), "one process or mount may have at most 25000 bytes");
        first.note(leader, &[1, 2]).expect("a refused transaction keeps nothing");
        assert_refused(first.note(leader, &[3]), "one process or mount");
        first.note(leader, &[2]).expect("a file can be renamed again at the limit");
        second.open_and_note(leader, 4).expect("another process has room");
        assert_refused(second.open_and_note(leader, 5), "one user may have at most 35000 bytes");
        (1..=2).for_each(|file| bob.open_and_note(leader, file).expect("another user has room"));
        assert_refused(carol.open_and_note(leader, 1), "all users together may have at most 55000 bytes");
        first.close_file(1);
        carol.note(leader, &[1]).expect("a file that is closed frees its room");
    }
}

#[test]
fn notes_without_a_limit_are_noticed() {
    let limits = OpenFileLimits { note_bytes: FEW_NOTES, ..OpenFileLimits::default() };
    let cluster = cluster_of(&[ALICE], Some(Bug::ForgottenRoom), limits);
    let process = Process::of(&cluster, ALICE);
    assert!((1..=6).all(|file| process.open_and_note(0, file).is_ok()), "nobody notices the canary");
}

#[test]
fn notes_count_after_a_restart_and_not_after_their_process() {
    let limits = OpenFileLimits { note_bytes: FEW_NOTES, ..OpenFileLimits::default() };
    let cluster = cluster_of(&[ALICE], None, limits);
    let [first, second] = [ALICE; 2].map(|uid| Process::of(&cluster, uid));
    (1..=2).for_each(|file| first.open_and_note(0, file).expect("there is room"));
    // Uses are stored once they have lasted for a second.
    cluster.sim.run_for(Duration::from_secs(2)).expect("the world runs");
    cluster.restart(Loss::Process);
    assert_refused(first.open_and_note(0, 3), "one process or mount");
    second.open_and_note(0, 4).expect("there is room");
    assert_refused(second.open_and_note(0, 5), "one user");
    first.node.kill(Loss::Process);
    cluster.sim.run_for(Duration::from_secs(30)).expect("the world runs");
    Process::of(&cluster, ALICE).open_and_note(0, 6).expect("the notes of a dead process are gone");
}

/// A note that comes before the first use of its file must not escape the limit of the process that then keeps it.
#[test]
fn a_note_counts_against_a_process_that_opens_the_file_later() {
    let limits = OpenFileLimits { note_bytes: FEW_NOTES, ..OpenFileLimits::default() };
    let cluster = cluster_of(&[ALICE], None, limits);
    let process = Process::of(&cluster, ALICE);
    for file in 1..=2 {
        let mut parts = Parts::default();
        parts.note(at(0, array(file)), &[7; NOTE_BYTES], &Parts::default());
        parts.update(at(0, array(file)), b"", &[UpdateRecord::Used { user: 1 }]);
        process.run(async |io| io.transact(at(0, kv(1)), parts).await).expect("there is room");
    }
    assert_refused(process.open_and_note(0, 3), "one process or mount");
}

/// Open files were limited for each handle only, and a user may open any number of handles.
#[test]
fn open_files_are_limited_for_each_process_each_user_and_all() {
    let limits = OpenFileLimits { files: Caps { client: 2, user: 3, total: 4 }, ..OpenFileLimits::default() };
    let cluster = cluster_of(&[ALICE, BOB], None, limits);
    let [first, second, bob] = [ALICE, ALICE, BOB].map(|uid| Process::of(&cluster, uid));
    (1..=2).for_each(|file| first.open_file(file).expect("opened"));
    assert_refused(first.open_file(3), "one process or mount may have at most 2 open files");
    first.open_file(2).expect("a repeated request takes nothing more");
    second.open_file(1).expect("another process has room");
    assert_refused(second.open_file(2), "one user may have at most 3 open files");
    bob.open_file(1).expect("another user has room");
    assert_refused(bob.open_file(2), "all users together may have at most 4 open files");
    first.close_file(1);
    bob.open_file(2).expect("a file that is closed frees its room");
}
