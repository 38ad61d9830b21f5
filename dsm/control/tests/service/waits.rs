//! Requests that wait: those of one user must not keep the others from opening containers and taking snapshots.

use std::{cell::Cell, rc::Rc, time::Duration};

use daos_dsm::{
    access::Capabilities,
    client::{ContainerHandle, DsmError, OpenOptions, PoolHandle, PoolSpec, Service},
    rpc::{
        container,
        control::{self, ContainerProperties, EpochRequest, PropertiesSet, Schedule},
        credits::{CreditRequest, CreditVerb},
        management, module,
        object::{EPOCH_NOW, flags},
        quotas::{QuotaChange, QuotaLimit, QuotaSubject, SubjectName},
    },
};
use daos_dsm_base::{
    replication::mirroring::Work,
    wait_canaries::{
        GREEDY_SCHEDULES, LOAN_BEFORE_CREDIT, SHARED_PLACES, SLOW_AGGREGATION, UNLIMITED_WAITS,
        WAITING_TARGETS,
    },
};
use daos_dsm_target::{Access, Gate, Gates, Handle};
use daos_types::Epoch;
use daos_xstream::{
    Class, Clock, Defect, Env, IoBuffer, RemoteBuffer, Spawn, both, join_all,
    rpc::{Call, Endpoint, EndpointConfig, Opcode, Responder, Status},
    sync::Notify,
    timeout,
};
use daos_xstream_sim::{Loss, Node, SimEnv, Simulation};
use uuid::Uuid;
use zerocopy::IntoBytes;

use crate::{
    common::{Cluster, array, at, label, name, transactional},
    several::{CORES, Engines},
};

const ALICE: u32 = 2001;
const BOB: u32 = 2002;
const SOON: Duration = Duration::from_millis(500);

thread_local! {
    /// The container whose mount never stores what it has gathered.
    static STUCK: Cell<Uuid> = const { Cell::new(Uuid::nil()) };
}

#[derive(Default)]
struct StuckMount(Notify);

impl Gate<SimEnv> for StuckMount {
    fn admits(&self, _: &Access<'_>) -> bool {
        true
    }

    fn opened(&self) -> &Notify {
        &self.0
    }

    fn call(self: Rc<Self>, _: &Handle<SimEnv>, _: &[u8], responder: Responder<SimEnv>) {
        responder.fail(Status::NO_SUCH_PROCEDURE, "");
    }

    fn promise(&self, _: &Access<'_>, _: daos_dsm::rpc::object::Open) -> bool {
        false
    }

    fn end_promise(&self, _: Uuid, _: u64) {}

    fn end_promises_of(&self, _: Uuid, _: u64) {}

    fn drain(self: Rc<Self>, container: Uuid) -> Work<()> {
        Box::pin(async move {
            if container == STUCK.get() {
                std::future::pending::<()>().await;
            }
        })
    }
}

fn process_of(sim: &Simulation, uid: u32) -> Node {
    let node = sim.add_node(1);
    node.log_in(uid, uid, &[]);
    node
}

async fn make_pool(service: &Service<SimEnv>) {
    let acl = Some("A::EVERYONE@:rc".parse().expect("a list"));
    let spec = PoolSpec { label: Some(label("tank")), bytes: 256 << 20, acl, ..PoolSpec::default() };
    service.pool_create(&spec).await.expect("a pool");
}

async fn connect(service: &Service<SimEnv>) -> PoolHandle<SimEnv> {
    let capabilities = Capabilities::READ.with(Capabilities::WRITE);
    service.pool_connect(name("tank"), capabilities).await.expect("connected")
}

async fn open(service: &Service<SimEnv>, uid: u32) -> ContainerHandle<SimEnv> {
    let pool = connect(service).await;
    pool.container_open(name(&format!("of{uid}")), OpenOptions::WRITE).await.expect("opened")
}

/// Three engines and a pool, in which Alice and Bob have a timed container each.
struct Shared(Engines);

impl Shared {
    fn new(defects: &[Defect]) -> Self {
        let system = Self(Engines::new(1));
        defects.iter().for_each(|defect| system.0.sim.plant(*defect));
        for (engine, core) in
            system.0.engines.iter().flat_map(|engine| (0..CORES).map(move |core| (engine, core)))
        {
            engine.env(core).locals().insert(Rc::new(Gates::<SimEnv>(|_, _| Rc::new(StuckMount::default()))));
        }
        STUCK.set(Uuid::nil());
        system.run(0, async |service, _| make_pool(&service).await);
        for uid in [ALICE, BOB] {
            system.run(uid, async move |service, _| {
                let (pool, label) = (connect(&service).await, label(&format!("of{uid}")));
                pool.container_create(Some(label), ContainerProperties::default(), None).await.expect("made");
            });
        }
        system
    }

    fn run<T: 'static>(&self, uid: u32, task: impl AsyncFnOnce(Service<SimEnv>, SimEnv) -> T + 'static) -> T {
        let node = process_of(&self.0.sim, uid);
        let service = self.0.client(&node.env(0));
        self.0.sim.block_on(&node, move |env| async move { task(service, env).await }).expect("it ends")
    }

    /// Starts three processes of Alice, each of which makes a call `count` times at once.
    fn flood(&self, count: u32, call: impl AsyncFn(&ContainerHandle<SimEnv>) + Copy + 'static) -> [Node; 3] {
        [(); 3].map(|()| {
            let node = process_of(&self.0.sim, ALICE);
            let service = self.0.client(&node.env(0));
            node.env(0).scheduler().spawn(Class::Foreground, "flood", async move {
                let handle = open(&service, ALICE).await;
                join_all((0..count).map(|_| call(&handle))).await;
            });
            node
        })
    }

    /// Whether another user's quick orders succeed in time, and the snapshot after them.
    fn serves_bob(&self) -> (bool, bool) {
        self.run(BOB, async |service, env| {
            let clock = env.clock();
            let counted = async {
                let handle = open(&service, BOB).await;
                handle.query_with_space().await.map(|_| handle)
            };
            let Ok(Ok(handle)) = timeout(clock, clock.now() + SOON, counted).await else {
                return (false, false);
            };
            let taken = timeout(clock, clock.now() + SOON, handle.snapshot_create(EPOCH_NOW)).await;
            (true, taken.is_ok_and(|taken| taken.is_ok()))
        })
    }

    fn rest(&self, milliseconds: u64) {
        self.0.sim.run_for(Duration::from_millis(milliseconds)).expect("the world runs");
    }
}

async fn now_of(handle: &ContainerHandle<SimEnv>) -> u64 {
    handle.epoch_query().await.expect("asked").hce.0
}

/// A script gave a time in microseconds as the epoch. Its orders waited for ever, and took all places between leader and targets.
#[test]
fn a_snapshot_of_a_future_epoch_is_refused_at_once() {
    let system = Shared::new(&[]);
    system.run(ALICE, async |service, env| {
        let (handle, clock) = (open(&service, ALICE).await, env.clock());
        let now = now_of(&handle).await;
        for epoch in [now + 5000, now * 1000, u64::MAX - 1] {
            let taken = timeout(clock, clock.now() + SOON, handle.snapshot_create(Epoch(epoch))).await;
            let error = taken.expect("an answer").expect_err("the epoch is yet to come");
            assert_eq!(error.status(), Status::BAD_EPOCH, "{error}");
        }
        let ahead = Epoch(now + 300);
        assert_eq!(
            handle.snapshot_create(ahead).await,
            Ok(ahead),
            "the caller's clock may be a little ahead"
        );
    });
    assert_eq!(system.serves_bob(), (true, true));
}

#[test]
fn requests_for_the_next_second_wait_at_the_leader() {
    for (defects, served) in [(&[][..], (true, true)), (&[WAITING_TARGETS], (true, false))] {
        let system = Shared::new(defects);
        system.flood(50, async |handle| drop(handle.settle(Epoch(now_of(handle).await + 990), false).await));
        system.rest(300);
        assert_eq!(system.serves_bob(), served, "{defects:?}");
    }
}

/// Each snapshot is a tick later than the last one. That was counted for the pool, so one user could push all others into the future.
#[test]
fn a_burst_of_snapshots_delays_only_its_container() {
    let system = Shared::new(&[]);
    system.flood(15, async |handle| drop(handle.snapshot_create(EPOCH_NOW).await));
    system.rest(2000);
    assert_eq!(system.serves_bob(), (true, true));
}

#[test]
fn orders_that_wait_for_a_mount_leave_places_for_others_and_end_with_their_caller() {
    let cases = [
        (&[][..], (true, true)),
        (&[UNLIMITED_WAITS], (true, false)),
        (&[UNLIMITED_WAITS, SHARED_PLACES], (false, false)),
    ];
    for (defects, served) in cases {
        let system = Shared::new(defects);
        STUCK.set(system.run(ALICE, async |service, _| open(&service, ALICE).await.container()));
        let processes = system.flood(50, async |handle| drop(handle.settle(EPOCH_NOW, true).await));
        system.rest(2000);
        assert_eq!(system.serves_bob(), served, "{defects:?}");
        if defects.is_empty() {
            processes.iter().for_each(|process| process.kill(Loss::Process));
            system.rest(15_000);
            let open = |engine: &Node| Endpoint::of(&engine.env(0)).expect("an endpoint").load().2;
            let left: usize = system.0.engines.iter().map(open).sum();
            assert!(left < 4, "{left} requests are left");
        }
    }
}

/// Writes so many pieces of 1 MiB to the first vpool.
async fn write_pieces(handle: &ContainerHandle<SimEnv>, count: u64) -> Result<(), DsmError> {
    for piece in 0..count {
        let data = IoBuffer::copy_of(&vec![7; 1 << 20]);
        handle
            .objects()
            .write(at(0, array(1)), EPOCH_NOW, flags::LAST_WINS, None, piece << 20, data)
            .await
            .1?;
    }
    Ok(())
}

impl Shared {
    /// Has Alice write to so many further containers, whose quota is used up. Their history is slow to give way.
    fn overfill(&self, count: u32) {
        self.0.sim.plant(SLOW_AGGREGATION);
        let node = process_of(&self.0.sim, ALICE);
        let service = self.0.client(&node.env(0));
        node.env(0).scheduler().spawn(Class::Foreground, "overfill", async move {
            let pool = connect(&service).await;
            let fill = async |number| {
                let (text, quota) = (format!("full{number}"), 4096);
                let properties = ContainerProperties { quota, ..ContainerProperties::default() };
                pool.container_create(Some(label(&text)), properties, None).await.expect("made");
                let handle = pool.container_open(name(&text), OpenOptions::WRITE).await.expect("opened");
                for piece in 0..3 {
                    let (data, place) = (IoBuffer::copy_of(&[7; 8192]), at(0, array(1)));
                    let _ = handle
                        .objects()
                        .write(place, EPOCH_NOW, flags::LAST_WINS, None, piece << 13, data)
                        .await;
                }
            };
            join_all((0..count).map(fill)).await;
        });
        self.rest(3000);
    }

    fn set_quota(&self, uid: u32, bytes: u64) {
        self.run(0, async move |service, _| {
            let change = QuotaChange { bytes: Some(QuotaLimit::AtMost(bytes)), ..QuotaChange::default() };
            let subject = SubjectName::Subject(QuotaSubject::User(uid));
            service.quota_set(name("tank"), subject, change).await.expect("set");
        });
    }
}

/// The stores of a recalled mount waited for a loan, behind the aggregation of another container of its owner. It was evicted.
#[test]
fn a_mount_that_has_stopped_gathering_waits_for_no_aggregation() {
    for (defects, is_stored) in [(&[][..], true), (&[LOAN_BEFORE_CREDIT], false)] {
        let system = Shared::new(defects);
        system.set_quota(ALICE, 64 << 20);
        let node = process_of(&system.0.sim, ALICE);
        let service = system.0.client(&node.env(0));
        let holder = system.0.sim.block_on(&node, |_| async move {
            let (handle, verb) =
                (open(&service, ALICE).await, CreditVerb::Ask { least: 0, wanted: u64::MAX });
            let credit = handle.credit(CreditRequest { number: 1, verb }).await.expect("an answer");
            assert!(credit.bytes > 8 << 20, "{credit:?}");
            handle
        });
        let holder = holder.expect("it ends");
        system.overfill(1);
        let stored = system.0.sim.block_on(&node, |env| async move {
            // The loan of its vpool is used up while the mount still gathers.
            let clock = env.clock();
            let stop = async {
                clock.sleep_until(clock.now() + 2 * SOON).await;
                holder.credit(CreditRequest { number: 2, verb: CreditVerb::Stop }).await.expect("an answer");
            };
            let store = timeout(clock, clock.now() + 6 * SOON, holder.as_gathered(write_pieces(&holder, 8)));
            both(store, stop).await.0
        });
        assert_eq!(stored.expect("it ends").ok(), is_stored.then_some(Ok(())), "{defects:?}");
        let questions = system.0.engines.iter().flat_map(Node::tasks).filter(|task| *task == "ask for room");
        assert_eq!(questions.count(), 2, "one for each container");
    }
}

/// It kept the files of its vpool open. After a hand-over the vpool could not open, and the count of the quota waited for that.
#[test]
fn a_change_waits_for_a_quota_no_longer_than_its_handle_is_open() {
    let system = Shared::new(&[]);
    system.overfill(1);
    let waiting = || {
        system
            .0
            .engines
            .iter()
            .flat_map(Node::tasks)
            .filter(|task| matches!(*task, "bulk update" | "wait for room"))
            .count()
    };
    assert_eq!(waiting(), 1);
    system.run(ALICE, async |service, _| {
        let handle = connect(&service).await.container_open(name("full0"), OpenOptions::WRITE).await;
        handle.expect("opened").close_others().await.expect("closed");
    });
    system.rest(1000);
    assert_eq!(waiting(), 0);
}

#[test]
fn a_user_with_many_full_containers_leaves_places_for_the_quotas_of_others() {
    for (defects, is_served) in [(&[][..], true), (&[UNLIMITED_WAITS], false)] {
        let system = Shared::new(defects);
        system.set_quota(BOB, 16 << 20);
        system.overfill(70);
        let written = system.run(BOB, async |service, env| {
            let (handle, clock) = (open(&service, BOB).await, env.clock());
            timeout(clock, clock.now() + SOON, write_pieces(&handle, 1)).await
        });
        assert_eq!(written.ok(), is_served.then_some(Ok(())), "{defects:?}");
    }
}

/// One task takes all scheduled snapshots, a tick for each. A user with many schedules had the others' come late.
#[test]
fn owners_take_turns_with_their_schedules() {
    for is_greedy in [false, true] {
        let cluster = Cluster::new(1);
        if is_greedy {
            cluster.sim.plant(GREEDY_SCHEDULES);
        }
        cluster.run(&cluster.client(), async |client| make_pool(&client.service).await);
        let schedule = |uid: u32, count: u32| {
            cluster.run(&process_of(&cluster.sim, uid), async move |client| {
                let pool = connect(&client.service).await;
                for number in 0..count {
                    let text = format!("of{}", uid + 10 * number);
                    let made =
                        pool.container_create(Some(label(&text)), ContainerProperties::default(), None);
                    made.await.expect("made");
                    let handle = pool.container_open(name(&text), OpenOptions::WRITE).await.expect("opened");
                    let schedule = Some(Some(Schedule { every: 10, keep: 100 }));
                    handle
                        .properties_set(&PropertiesSet { schedule, ..Default::default() })
                        .await
                        .expect("set");
                }
            });
        };
        schedule(BOB, 1);
        schedule(ALICE, 300);
        cluster.sim.run_for(Duration::from_secs(45)).expect("the world runs");
        let taken = cluster.run(&process_of(&cluster.sim, BOB), async |client| {
            open(&client.service, BOB).await.snapshots().await.expect("listed").len()
        });
        assert_eq!(taken >= 5, !is_greedy, "Bob has {taken} snapshots");
    }
}

/// Management requests may take all places of an endpoint. A user could have hers wait for room that she held herself.
#[test]
fn management_requests_of_a_user_leave_places_for_others() {
    /// The flag of a request whose body begins with a buffer for the answer.
    const FLAG_ROOM: u16 = 2;
    let limits = EndpointConfig::default();
    for is_unlimited in [false, true] {
        let mut cluster = Cluster::new(1);
        cluster.config.administrators = Some(vec![0]);
        cluster.restart(Loss::Process);
        if is_unlimited {
            cluster.sim.plant(UNLIMITED_WAITS);
        }
        cluster.run(&process_of(&cluster.sim, 0), async |client| make_pool(&client.service).await);
        let handle = cluster.run(&process_of(&cluster.sim, ALICE), async |client| {
            let pool = connect(&client.service).await;
            pool.container_create(Some(label("box")), transactional(), None).await.expect("made");
            pool.container_open(name("box"), OpenOptions::READ).await.expect("opened").handle()
        });
        for _ in 0..limits.requests_max / limits.calls_per_peer_max {
            cluster.begin(&process_of(&cluster.sim, ALICE), move |client| async move {
                let endpoint = client.caller.endpoint();
                let peer = endpoint.connect(&client.address).await.expect("connected");
                let room = RemoteBuffer { length: u64::MAX, ..RemoteBuffer::default() };
                let request = control::encode(&EpochRequest { epoch: Epoch(1 << 40) });
                let ask = async |number| {
                    let opcode = match number {
                        0 => Opcode::new(module::CONTAINER, container::EPOCH_WAIT),
                        _ => Opcode::new(module::MANAGEMENT, management::POOL_LIST),
                    };
                    let timeout = Duration::from_secs(1000);
                    let call = Call { opcode, flags: FLAG_ROOM, handle, timeout, ..Call::default() };
                    drop(endpoint.call(peer, &call, &[room.as_bytes(), &request]).await);
                };
                join_all((0..limits.calls_per_peer_max).map(&ask)).await;
            });
            cluster.sim.run_for(Duration::from_millis(10)).expect("the world runs");
        }
        let is_served = cluster.run(&process_of(&cluster.sim, BOB), async |client| {
            let clock = client.caller.env().clock();
            timeout(clock, clock.now() + SOON, connect(&client.service)).await.is_ok()
        });
        assert_eq!(is_served, !is_unlimited);
    }
}
