//! Vpools get the handles of timed containers on first use, and no handle outlives its revocation.

use daos_dsm::{
    client::{ContainerHandle, DsmError},
    rpc::{
        container as procedures,
        control::{ContainerCreate, ContainerOpen, ContainerOpened, PropertiesSet},
        engine::{Asked, procedure},
        module,
        target::{Answer, Order, Question},
    },
};
use daos_dsm_base::{handle_canaries::*, recent::KNOWN_MAX};
use daos_dsm_target::Host;
use daos_types::Epoch;
use daos_xstream::{
    Class, Defect, Spawn, both,
    rpc::{Call, Opcode},
};

use super::*;

pub(super) const MS: Duration = Duration::from_millis(1);
/// Vpools of a pool on all engines.
const VPOOLS: u32 = ENGINES as u32 * CORES;

type Handle = ContainerHandle<SimEnv>;

/// A process that keeps its handles from one step of a test to the next.
pub(super) struct User<'a> {
    system: &'a System,
    node: Node,
}

impl<'a> User<'a> {
    pub fn new(system: &'a System) -> Self {
        Self { system, node: system.sim.add_node(1) }
    }

    pub fn run<T: 'static>(&self, task: impl AsyncFnOnce(SimEnv, Service<SimEnv>) -> T + 'static) -> T {
        let service = self.system.client(&self.node.env(0));
        self.system.sim.block_on(&self.node, async move |env| task(env, service).await).expect("it ends")
    }

    fn open_with(&self, options: OpenOptions) -> Handle {
        self.run(async move |_, service| {
            let pool = service.pool_connect(name("tank"), Capabilities::ALL).await.expect("connected");
            pool.container_open(name("box"), options).await.expect("opened")
        })
    }

    /// Opens "box", and writes to these vpools.
    fn open(&self, ordinals: impl IntoIterator<Item = u32>) -> Handle {
        let handle = self.open_with(OpenOptions::WRITE);
        ordinals.into_iter().for_each(|ordinal| assert!(self.writes(&handle, ordinal)));
        handle
    }

    fn writes(&self, handle: &Handle, ordinal: u32) -> bool {
        let handle = handle.clone();
        self.run(async move |_, _| writes(&handle, ordinal).await)
    }

    fn close(&self, handle: &Handle) {
        let handle = handle.clone();
        self.run(async move |_, _| handle.close().await.expect("closed"));
    }
}

pub(super) fn kv_in(handle: &Handle, ordinal: u32) -> Kv<Container<SimEnv>> {
    let container = Container::new(handle);
    Kv::open(&container, object_in(&container, ObjectType::KeyValue, ordinal)).expect("a KV")
}

/// Whether a vpool takes a write, and does not refuse the handle.
pub(super) async fn writes(handle: &Handle, ordinal: u32) -> bool {
    let written = kv_in(handle, ordinal).put(EPOCH_NOW, b"key", b"value").await;
    let is_refusal = |error: &DsrError| matches!(error, DsrError::Target { status, .. } if *status == Status::BAD_HANDLE.0);
    written.inspect_err(|error| assert!(is_refusal(error), "{error}")).is_ok()
}

/// A system with "box" in "tank". Without `copies` the pool has no table.
fn system(seed: u64, copies: u8, defect: Option<Defect>) -> System {
    let system = match copies {
        0 => System::without_tables(seed, ENGINES),
        _ => System::with_copies(seed, ENGINES, copies),
    };
    match copies {
        0 => system.do_task(|_, service| make(service)),
        _ => system.make_pool(&[0, 1, 2]),
    }
    system.run(Duration::from_secs(1));
    defect.into_iter().for_each(|defect| system.sim.plant(defect));
    system
}

impl System {
    pub(super) fn hosts(&self, rank: usize) -> Vec<Rc<Host<SimEnv>>> {
        let xstreams = (0..self.cores[rank]).map(|core| self.engines[rank].env(core));
        xstreams.filter_map(|env| env.locals().get()).collect()
    }

    fn all_hosts(&self) -> Vec<Rc<Host<SimEnv>>> {
        let alive = (0..self.engines.len()).filter(|rank| self.engines[*rank].is_alive());
        alive.flat_map(|rank| self.hosts(rank)).collect()
    }

    /// The orders that vpools get during `work`, without those that the leader sends at its own pace.
    fn orders_of(&self, work: impl FnOnce()) -> u64 {
        let count = || self.all_hosts().iter().map(|host| host.order_counts().other.value()).sum::<u64>();
        let before = count();
        work();
        count() - before
    }

    /// Copies of handles on all vpools.
    fn installed(&self) -> u64 {
        self.all_hosts().iter().map(|host| host.usage().handles).sum()
    }

    /// A vpool that an engine serves.
    pub(super) fn served_by(&self, rank: usize) -> u32 {
        self.primaries().iter().position(|primary| *primary == Some(rank)).expect("it serves a vpool") as u32
    }

    /// Has the leader take 40 ms to settle anything, and so to answer a question. Returns its rank.
    pub(super) fn slow_down_raft(&self) -> usize {
        let leader = self.leader();
        for other in self.followers() {
            self.sim.set_distance(&self.engines[leader], &self.engines[other], 20 * MS);
        }
        leader
    }

    /// Makes "tank" with so many vpools on each target.
    pub(super) fn make_pool_of(&self, vpools_per_target: u8) {
        let bytes = u64::from(VPOOLS) * u64::from(vpools_per_target) * 32 * MIB;
        self.do_task(async move |_, service| {
            let spec = PoolSpec { label: "tank".parse().ok(), ..PoolSpec::default() };
            let mut redundancy = Redundancy::new(0);
            redundancy.vpools_per_target = Some(vpools_per_target);
            service.pool_create_redundant(&spec, PoolSize::Bytes(bytes), redundancy).await.expect("a pool");
            let pool = service.pool_connect(name("tank"), Capabilities::ALL).await.expect("connected");
            let made = pool.container_create("box".parse().ok(), ContainerProperties::default(), None);
            made.await.expect("a container");
        });
        self.await_healthy();
    }
}

/// Calls a procedure of the container module with a request of the test's own making.
async fn call<Reply: serde::de::DeserializeOwned>(
    env: &SimEnv,
    engines: &[Node],
    (procedure, handle): (u8, Uuid),
    request: &impl serde::Serialize,
) -> Result<Reply, DsmError> {
    let config = ClientConfig::new(Identity { uid: 1000, gid: 1000 });
    let caller = Caller::new(Endpoint::of(env).expect("the user has one"), config);
    let engines: Vec<_> = engines.iter().map(|engine| vec![engine.address(0)]).collect();
    let call = Call { opcode: Opcode::new(module::CONTAINER, procedure), handle, ..Call::default() };
    caller.control(&engines, call, request).await
}

#[test]
fn open_and_close_cost_one_order_for_each_vpool_touched() {
    for copies in [0, 1] {
        let system = system(0, copies, None);
        let user = User::new(&system);
        for touched in [0, 1, 3] {
            let orders = system.orders_of(|| {
                let handle = user.open((0..touched).chain(0..touched));
                assert_eq!(system.installed(), u64::from(touched));
                user.close(&handle);
                assert!((0..VPOOLS).all(|ordinal| !user.writes(&handle, ordinal)));
            });
            assert_eq!((orders, system.installed()), (u64::from(touched), 0));
        }
    }
}

#[test]
fn the_eviction_of_a_dead_client_asks_only_the_vpools_that_it_has_touched() {
    let system = system(0, 1, None);
    let user = User::new(&system);
    let _handle = user.open([2]);
    let orders = system.orders_of(|| {
        user.node.kill(Loss::Process);
        system.sim.run_until(Duration::from_secs(60), || system.installed() == 0).expect("it is evicted");
        system.run(Duration::from_secs(1));
    });
    // The pool handle and the container handle may each ask whether it is in use.
    assert!((2..=3).contains(&orders), "{orders} orders");
}

/// The question whether the handle is in use fails. That does not put the death of its client in doubt.
#[test]
fn a_dead_client_is_evicted_soon_although_an_engine_restarts_meanwhile() {
    let system = system(0, 1, None);
    let (user, observer, follower) = (User::new(&system), User::new(&system), system.followers()[0]);
    let (dead, own) = (user.open([system.served_by(follower)]).handle(), observer.open([]));
    user.node.kill(Loss::Process);
    system.run(ServiceConfig::default().grace_verified - 50 * MS);
    system.engines[follower].kill(Loss::Power);
    system.run(100 * MS);
    system.start_again(follower);
    system.run(Duration::from_secs(15));
    assert_eq!(observer.run(async move |_, _| own.closed(vec![dead]).await.expect("an answer")), [dead]);
}

#[test]
fn a_transactional_container_tells_all_vpools() {
    let system = system(0, 1, None);
    let user = User::new(&system);
    let handle = user.run(async |_, service| {
        let pool = service.pool_connect(name("tank"), Capabilities::ALL).await.expect("connected");
        let made = pool.container_create(None, ContainerProperties::transactional(), None).await;
        pool.container_open(Name::Uuid(made.expect("a container")), OpenOptions::READ).await.expect("opened")
    });
    assert_eq!(system.installed(), u64::from(VPOOLS));
    assert_eq!(system.orders_of(|| user.close(&handle)), u64::from(VPOOLS));
}

/// The first write waits for the leader's answer while the handle is closed. So many other `revocations` follow before the answer.
fn close_during_the_question(seed: u64, defect: Option<Defect>, revocations: usize) {
    let system = system(seed, 1, defect);
    let user = User::new(&system);
    let handle = user.open([]);
    let leader = system.slow_down_raft();
    let (ordinal, used) = (system.served_by(leader), handle.clone());
    for (core, host) in (0..).zip(system.hosts(leader)) {
        let env = system.engines[leader].env(core);
        env.clone().scheduler().spawn(Class::Service, "revoke", async move {
            env.clock().sleep_until(env.clock().now() + 20 * MS).await;
            for target in host.all_hosted() {
                for number in 0..revocations as u128 {
                    let order = Order::HandleRevoke { handle: Uuid::from_u128(number) };
                    target.obey(order).await.expect("revoked");
                }
            }
        });
    }
    let has_written = user.run(async move |env, _| {
        let close = async {
            env.clock().sleep_until(env.clock().now() + 10 * MS).await;
            used.clone().close().await.expect("closed");
        };
        both(writes(&used, ordinal), close).await.0
    });
    assert!(!has_written && !user.writes(&handle, ordinal), "a closed handle has written");
}

#[test]
fn a_revocation_may_overtake_the_answer() {
    for defect in [LATE_ASKER, OVERTAKEN_ANSWER] {
        check_with_canary(defect, |seed, defect| close_during_the_question(seed, defect, 0));
    }
}

#[test]
fn an_answer_that_is_older_than_all_remembered_revocations_is_dropped() {
    check_with_canary(FORGOTTEN_REVOCATION, |seed, defect| {
        close_during_the_question(seed, defect, KNOWN_MAX)
    });
}

#[test]
fn a_new_leader_revokes_a_handle_whose_askers_it_does_not_know() {
    check_with_canary(LOST_ASKERS, |seed, defect| {
        let system = system(seed, 1, defect);
        let (user, leader) = (User::new(&system), system.leader());
        let ordinal = system.served_by(system.followers()[0]);
        let handle = user.open([ordinal]);
        system.stop_in_order(leader);
        system.run(Duration::from_secs(3));
        assert_eq!((system.leader() == leader, system.installed()), (false, 1));
        // The client fetches the new pool map while its pool handle is still open.
        assert!(user.writes(&handle, ordinal));
        system.do_task(async |_, service| service.pool_evict(name("tank"), None).await.expect("evicted"));
        assert!(!user.writes(&handle, ordinal), "an evicted handle has written");
    });
}

#[test]
fn a_revocation_follows_a_vpool_that_has_moved() {
    check_with_canary(Bug::SkippedRevocation.into(), |seed, defect| {
        let system = system(seed, 1, defect);
        let (user, lost) = (User::new(&system), system.followers()[0]);
        let ordinal = system.served_by(lost);
        let (used_again, unused) = (user.open([ordinal]), user.open([ordinal]));
        system.engines[lost].kill(Loss::Power);
        assert!(user.writes(&used_again, ordinal));
        for handle in [used_again, unused] {
            assert_eq!(system.orders_of(|| user.close(&handle)), 1);
            assert!(!user.writes(&handle, ordinal), "a closed handle has written");
        }
    });
}

#[test]
fn a_container_works_that_most_vpools_have_never_seen() {
    let system = system(0, 1, None);
    let user = User::new(&system);
    let handle = user.open([1]);
    let (pool, container) = (handle.pool().pool(), handle.container());
    let stores = || {
        let targets = (0..ENGINES).flat_map(|rank| system.hosted(rank));
        targets.filter(|target| target.vpool(pool).expect("open").container_open(container).is_ok()).count()
    };
    let used = handle.clone();
    let snapshot = user.run(async move |env, _| {
        let snapshot = used.snapshot_create(EPOCH_NOW).await.expect("a snapshot");
        used.snapshot_create(Epoch(snapshot.0 - 1)).await.expect("one of the past");
        let quota = PropertiesSet { quota: Some(64 << 10), ..Default::default() };
        used.properties_set(&quota).await.expect("a quota");
        assert!(used.recount().await.expect("counted").data_bytes > 0);
        env.clock().sleep_until(env.clock().now() + 200 * MS).await;
        snapshot
    });
    assert_eq!(stores(), 1);
    let used = handle.clone();
    user.run(async move |_, _| {
        // A vpool that comes later keeps to the quota, and has nothing in the snapshot.
        let (kv, mut written) = (kv_in(&used, 4), 0u32);
        while kv.put(EPOCH_NOW, &written.to_le_bytes(), &[7; 2048]).await.is_ok() {
            written += 1;
            assert!(written < 64, "the quota does not hold");
        }
        assert!(written > 16, "only {written} values fit");
        assert!(kv.get(snapshot, &0u32.to_le_bytes()).await.expect("read").value().is_none());
        let (object, later) = (
            object_in(&Container::new(&used), ObjectType::KeyValue, 4),
            used.snapshot_create(EPOCH_NOW).await.expect("a snapshot"),
        );
        for (ordinal, changed) in [(4, 1), (2, 0)] {
            let at = ObjectAddress { ordinal, object, map_version: 0 };
            let page = used.objects().changed_names(at, [snapshot, later], Default::default()).await;
            let names = page.expect("the changes").names;
            assert_eq!(names.iter().filter(|name| name.0 == object).count().min(1), changed);
        }
    });
    assert_eq!(stores(), 3);
    let used = handle.clone();
    user.run(async move |_, _| used.pool().container_destroy(name("box"), true).await.expect("destroyed"));
    assert!((0..VPOOLS).all(|ordinal| !user.writes(&handle, ordinal)));
    assert_eq!(stores(), 0);
}

/// A participant gets no handle, so nothing tells it that the UUID is in use again.
#[test]
fn a_participant_takes_a_new_container_with_the_uuid_of_a_destroyed_one() {
    check_with_canary(STALE_DESTRUCTION, |seed, defect| {
        let system = system(seed, 1, defect);
        let (user, engines) = (User::new(&system), system.engines.clone());
        let old = user.open([]);
        user.run(async move |env, _| {
            let (pool, uuid, properties) = (old.pool(), old.container(), ContainerProperties::default());
            pool.container_destroy(name("box"), true).await.expect("destroyed");
            let request = ContainerCreate { uuid, label: None, properties, acl: None, request: 0 };
            call::<()>(&env, &engines, (procedures::CREATE_LEVELLED, pool.handle()), &request)
                .await
                .expect("made");
            let handle = pool.container_open(Name::Uuid(uuid), OpenOptions::WRITE).await.expect("opened");
            let (container, records) = (Container::new(&handle), [(&b"key"[..], &b"value"[..])]);
            let steps = [0, 3].map(|ordinal| Step {
                at: ObjectAddress {
                    ordinal,
                    object: object_in(&container, ObjectType::KeyValue, ordinal),
                    map_version: 0,
                },
                dkey: b"",
                conditions: Vec::new(),
                change: Change::Set(&records),
            });
            container.transact(&steps).await.expect("changed");
            for ordinal in [0, 3] {
                assert!(
                    kv_in(&handle, ordinal).get(EPOCH_NOW, b"key").await.expect("read").value().is_some()
                );
            }
        });
    });
}

#[test]
fn a_late_repetition_of_an_open_does_not_bring_a_closed_handle_back() {
    let system = system(0, 1, None);
    let (user, engines) = (User::new(&system), system.engines.clone());
    let handle = user.open([]);
    user.close(&handle);
    user.run(async move |env, _| {
        let (pool_handle, capabilities) = (handle.pool().handle(), handle.capabilities());
        let request =
            ContainerOpen { pool_handle, container: name("box"), capabilities, hold: true, shared: false };
        let opened =
            call::<ContainerOpened>(&env, &engines, (procedures::OPEN_LEVELLED, handle.handle()), &request)
                .await;
        assert_eq!(opened.expect_err("it was closed").status(), Status::BAD_HANDLE);
        assert!(!writes(&handle, 0).await);
    });
}

/// An engine of 0.4.0 asks so until a grant has told it the feature level. Any of its vpools may then have the handle.
#[test]
fn a_question_without_a_name_makes_a_handle_wide() {
    check_with_canary(UNNAMED_ASKER, |seed, defect| {
        let system = system(seed, 1, defect);
        let user = User::new(&system);
        let handle = user.open([]);
        let asked =
            Asked { rank: 1, life: system.hosts(1)[0].life(), question: Question::Handle(handle.handle()) };
        let opcode = Opcode::new(module::ENGINE, procedure::QUESTION);
        assert_eq!(super::joins::ask_leader(&system, opcode, daos_dsm::rpc::control::encode(&asked)), Ok(()));
        assert_eq!(system.orders_of(|| user.close(&handle)), u64::from(VPOOLS));
    });
}

#[test]
fn a_handle_that_many_vpools_ask_for_is_installed_on_all_before_it_is_revoked() {
    const ALL: u32 = 11 * VPOOLS;
    let system = System::with_copies(0, ENGINES, 0);
    system.make_pool_of(11);
    let user = User::new(&system);
    let handle = user.open(0..64);
    assert_eq!(system.installed(), 64);
    assert!(user.writes(&handle, 64));
    system.run(100 * MS);
    assert_eq!(system.installed(), u64::from(ALL));
    user.close(&handle);
    assert!((0..ALL).all(|ordinal| !user.writes(&handle, ordinal)));

    let last = system.served_by(system.leader());
    let [first, second] = [(); 2].map(|()| user.open((0..ALL).filter(|ordinal| *ordinal != last).take(64)));
    system.slow_down_raft();
    // The close begins while the question that is one too many waits for Raft. Does the install come before the revocation?
    let is_installed_first = |handle: Handle| {
        let (before, is_closed) = (system.installed(), Rc::new(Cell::new(false)));
        let closed = is_closed.clone();
        user.node.start(move |env| {
            let (handle, closed) = (handle.clone(), closed.clone());
            async move {
                let close = async {
                    env.clock().sleep_until(env.clock().now() + 10 * MS).await;
                    handle.clone().close().await.expect("closed");
                };
                both(writes(&handle, last), close).await;
                closed.set(true);
            }
        });
        let mut most = 0;
        while !is_closed.get() {
            system.run(5 * MS);
            most = most.max(system.installed());
        }
        assert_eq!(system.installed(), before - 64);
        most == before + 2
    };
    assert!(is_installed_first(first));
    system.sim.plant(LATE_SPREAD);
    assert!(!is_installed_first(second), "the check sees nothing");
}

/// A close is stuck at a dead engine, a later one ends, and the leader dies. Each target has so many `others` to report.
fn close_under_two_leaders(seed: u64, defect: Option<Defect>, others: u128) {
    let system = system(seed, 0, defect);
    let (leader, [alive, dead]) = (system.leader(), system.followers().try_into().expect("two"));
    let [here, there] = [alive, dead].map(|rank| rank as u32 * CORES);
    let (user, host) = (User::new(&system), system.hosts(alive)[0].clone());
    let obey = |orders: Vec<Order>| {
        let host = host.clone();
        let answer = system.sim.block_on(&system.engines[alive], async move |_| {
            let mut answers = daos_xstream::join_all(orders.into_iter().map(|order| host.obey(order))).await;
            answers.pop().map(|answer| answer.expect("obeyed"))
        });
        answer.expect("it ends")
    };
    (0..20).for_each(|_| user.close(&user.open([here])));
    assert!(
        matches!(obey(vec![Order::UnfinishedCloses]), Some(Answer::Revoked(handles)) if handles.len() == 1)
    );
    obey((0..others).map(|number| Order::HandleRevoke { handle: Uuid::from_u128(number) }).collect());
    // Nobody evicts a shared handle.
    let (closer, later) = (User::new(&system), user.open([here]));
    let stuck = closer.open_with(OpenOptions { shared: true, ..OpenOptions::WRITE });
    assert!(closer.writes(&stuck, here) && closer.writes(&stuck, there));
    system.engines[dead].kill(Loss::Power);
    closer.node.start(move |_| {
        let stuck = stuck.clone();
        async move { drop(stuck.close().await) }
    });
    system.run(100 * MS);
    user.close(&later);
    closer.node.kill(Loss::Process);
    system.restart(leader);
    system.start_again(dead);
    system.run(Duration::from_secs(10));
    let handle = user.open([]);
    assert_eq!(user.run(async move |_, _| handle.query().await.expect("an answer").handles), 1);
}

#[test]
fn a_new_leader_finishes_the_closes_that_vpools_report() {
    check_with_canary(FORGOTTEN_CLOSE, |seed, defect| close_under_two_leaders(seed, defect, 0));
    // Too many for an answer, so the leader names its handles.
    close_under_two_leaders(0, None, 1000);
}

/// Ten minutes after an election a pool handle and its container handle were due together. The pool handle, which no vpool knows,
/// was evicted if it came first, and took the other along.
#[test]
fn a_pool_handle_stays_while_vpools_see_its_container_handle_in_use() {
    let survive = |defect| {
        let system = system(0, 0, defect);
        let (user, ordinal) = (User::new(&system), system.followers()[0] as u32 * CORES);
        let handles = [(); 8].map(|()| user.open([ordinal]));
        system.restart(system.leader());
        (0..70).all(|_| {
            system.run(Duration::from_secs(10));
            handles.iter().all(|handle| user.writes(handle, ordinal))
        })
    };
    assert!(survive(None));
    assert!(!survive(Some(UNASKED_CHILDREN)), "the check sees nothing");
}

/// Only a vpool on the leader's side has the handle, and it has lost the client.
#[test]
fn a_narrow_handle_stays_while_its_client_is_cut_off_together_with_an_engine() {
    check_with_canary(EVICTED_ISLAND, |seed, defect| {
        let system = system(seed, 0, defect);
        let (user, leader) = (User::new(&system), system.leader());
        let [near, far] = system.followers().try_into().expect("two");
        let ordinal = near as u32 * CORES;
        let handle = user.open([ordinal]);
        // Once a vpool has vouched for the client, the leader does not take it for dead.
        system.sim.partition(&system.engines[leader], &user.node);
        system.run(Duration::from_secs(60));
        for rank in [leader, near] {
            system.sim.partition(&system.engines[rank], &system.engines[far]);
            system.sim.partition(&system.engines[rank], &user.node);
        }
        system.run(Duration::from_secs(100));
        system.sim.heal_all();
        assert!(user.writes(&handle, ordinal), "the handle was evicted");
    });
}
