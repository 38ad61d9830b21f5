//! The vpools of an engine ask the leader about their changed containers in one batch.

use daos_dsm::{
    client::ContainerHandle,
    rpc::control::{History, PropertiesSet},
};
use daos_dsm_base::handle_canaries::{STALE_ADVICE, UNGATHERED_QUESTIONS};
use daos_types::Epoch;
use daos_xstream::{join_all, telemetry::Registry};

use super::{
    handles::{MS, User, kv_in, writes},
    *,
};

/// From one pass of aggregation to the next.
const PERIOD: Duration = Duration::from_secs(5);

async fn open_new(service: &Service<SimEnv>, count: usize, history: History) -> Vec<ContainerHandle<SimEnv>> {
    let pool = service.pool_connect(name("tank"), Capabilities::ALL).await.expect("connected");
    let mut handles = Vec::new();
    for _ in 0..count {
        let properties = ContainerProperties { history, ..ContainerProperties::default() };
        let uuid = pool.container_create(None, properties, None).await.expect("a container");
        handles.push(pool.container_open(Name::Uuid(uuid), OpenOptions::WRITE).await.expect("opened"));
    }
    handles
}

impl System {
    /// How long it is until the next round of an engine.
    fn until_round(&self, rank: usize) -> Duration {
        let now = self.engines[rank].env(0).clock().now().0;
        Duration::from_nanos(now.next_multiple_of(PERIOD.as_nanos() as u64) - now)
    }

    fn aggregations(&self, rank: usize) -> u64 {
        self.hosts(rank).iter().map(|host| host.usage().aging.aggregations).sum()
    }
}

#[test]
fn an_engine_asks_once_in_a_round_for_all_vpools_and_containers() {
    let system = System::with_copies(0, ENGINES, 0);
    system.make_pool_of(4);
    User::new(&system).run(async |_, service| {
        for handle in open_new(&service, 5, History::Seconds(3600)).await {
            for ordinal in 0..24 {
                assert!(writes(&handle, ordinal).await);
            }
            handle.close().await.expect("closed");
        }
    });
    let (leader, metrics) = (system.engines[system.leader()].env(0), Registry::default());
    Endpoint::of(&leader).expect("it runs").measure(&metrics.scope(&[]));
    let questions = |rounds: u32| {
        let count = || metrics.durations("engine_operations_seconds", "operation", "question").count();
        let before = count();
        system.run(PERIOD * rounds);
        count() - before
    };
    // Two engines ask over the network. The questions about closed handles travel with those about history.
    assert_eq!(questions(4), 2 * 4);
    system.sim.plant(UNGATHERED_QUESTIONS);
    assert!(questions(1) >= 16, "the check sees nothing");
}

#[test]
fn a_snapshot_between_question_and_answer_stays() {
    check_with_canary(STALE_ADVICE, |seed, defect| {
        let system = System::with_copies(seed, ENGINES, 0);
        defect.into_iter().for_each(|defect| system.sim.plant(defect));
        let (user, leader) = (User::new(&system), system.leader());
        system.do_task(move |_, service| make_on(service, vec![leader as u32]));
        system.run(system.until_round(leader) + 100 * MS);
        let (handles, past) = user.run(async |env, service| {
            let handles = open_new(&service, 3, History::None).await;
            let put = async |value: &[u8]| {
                for handle in &handles {
                    kv_in(handle, 0).put(EPOCH_NOW, b"key", value).await.expect("written");
                }
                env.clock().sleep_until(env.clock().now() + 500 * MS).await;
            };
            put(b"old").await;
            let past = Epoch(handles[0].epoch_query().await.expect("an answer").container_hce.0 - 200);
            put(b"new").await;
            (handles, past)
        });
        system.slow_down_raft();
        // The leader has made its advice for all three, and waits for Raft.
        system.run(system.until_round(leader) + 20 * MS);
        user.run(async move |env, _| {
            handles[1].snapshot_create(past).await.expect("a snapshot");
            env.clock().sleep_until(env.clock().now() + 500 * MS).await;
            let read =
                async |handle| kv_in(handle, 0).get(past, b"key").await.ok().and_then(|found| found.value());
            assert_eq!(read(&handles[1]).await.as_deref(), Some(&b"old"[..]));
            assert!(
                read(&handles[0]).await.is_none() && read(&handles[2]).await.is_none(),
                "history has stayed"
            );
        });
    });
}

/// The ranges of a container with 1,500 snapshots did not fit into a message. Only the leader's own engine aggregated it.
#[test]
fn batches_and_answers_that_are_longer_than_a_message_are_split() {
    const CONTAINERS: usize = 300;
    const SNAPSHOTS: u64 = 1500;
    let system = System::with_copies(0, ENGINES, 0);
    system.do_task(|_, service| make(service));
    let (user, ranks) = (User::new(&system), [system.leader(), system.followers()[0]]);
    let ordinals = ranks.map(|rank| rank as u32 * CORES);
    let handles = user.run(async move |env, service| {
        let handles = open_new(&service, CONTAINERS, History::All).await;
        for handle in &handles {
            assert!(writes(handle, ordinals[0]).await && writes(handle, ordinals[1]).await);
        }
        env.clock().sleep_until(env.clock().now() + Duration::from_secs(2)).await;
        // One answer is too long for a batch, and four together are too long for one message.
        let now = handles[0].epoch_query().await.expect("an answer").container_hce;
        for (handle, count) in handles.iter().zip([SNAPSHOTS, 300, 300, 300, 300]) {
            for some in Vec::from_iter(0..count).chunks(50) {
                let taken =
                    join_all(some.iter().map(|age| handle.snapshot_create(Epoch(now.0 - 200 - age)))).await;
                assert!(taken.iter().all(Result::is_ok), "{taken:?}");
            }
        }
        handles
    });
    system.run(system.until_round(ranks[0]) + 500 * MS);
    let before = ranks.map(|rank| system.aggregations(rank));
    user.run(async move |_, _| {
        for handle in &handles {
            let forgetful = PropertiesSet { history: Some(History::None), ..Default::default() };
            handle.properties_set(&forgetful).await.expect("set");
        }
    });
    system.run(2 * PERIOD);
    for (rank, before) in ranks.into_iter().zip(before) {
        let ranges = system.aggregations(rank) - before;
        assert!(ranges >= CONTAINERS as u64 + SNAPSHOTS + 4 * 300, "{ranges} ranges on engine {rank}");
    }
}
