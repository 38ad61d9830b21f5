//! Engines as an administrator sees them: states, exclusion, events.

use std::time::Duration;

use daos_dsm::{
    access::Identity,
    client::{Caller, ClientConfig, DsmError, ObjectIo, PoolSpec, Service},
    pool_map::{TargetId, TargetState},
    rpc::{
        members::{EventKind, MemberState},
        object::{EPOCH_NOW, ReadRecord},
    },
};
use daos_dsm_control as service;
use daos_dsm_control::ServiceConfig;
use daos_xstream::{
    Clock, Env, Media,
    rpc::{Endpoint, EndpointConfig, Status},
};
use daos_xstream_sim::{Loss, SimEnv, seeds_of};
use uuid::Uuid;

use crate::common::{at, kv, label};
use crate::several::{CORES, Engines, connect, get, make, open, put};

/// Longer than any lease, with what the leader waits besides, and an election.
const LEASE_OVER: Duration = Duration::from_secs(4);

async fn state_of(service: &Service<SimEnv>, rank: usize) -> MemberState {
    let members = service.members().await.expect("an answer").members;
    members.iter().find(|member| member.rank == rank as u32).expect("it is known").state
}

async fn target_state(service: &Service<SimEnv>, rank: usize) -> TargetState {
    let pool = connect(service).await;
    let id = TargetId { rank: rank as u32, index: 0 };
    let state = pool.map().target(id).expect("it has a place").state;
    pool.disconnect().await.expect("disconnected");
    state
}

async fn wait(env: &SimEnv, time: Duration) {
    env.clock().sleep_until(env.clock().now() + time).await;
}

/// Whom an administrator has excluded stays out, whoever leads and however often it starts. Then it comes back with what it holds.
#[test]
fn an_excluded_engine_stays_out_until_it_is_wanted() {
    for seed in seeds_of(0..6) {
        let system = Engines::new(seed);
        let client = system.sim.add_node(1);
        let service = system.client(&client.env(0));
        let leader =
            system.sim.block_on(&client, async move |_| service.members().await.expect("an answer").leader);
        let leader = leader.expect("it ends") as usize;
        let [unwanted, other] = [1, 2].map(|next| (leader + next) % 3);
        let service = system.client(&client.env(0));
        let ordinal = unwanted as u32 * CORES;
        let excluded = system.sim.block_on(&client, async move |env| {
            make(&service).await;
            let (handle, io) = open(&service).await;
            assert!(put(&io, ordinal, "key", 1).await);
            handle.close().await.expect("closed");
            let unknown = service.members_exclude(&[7], true).await.expect_err("there is none");
            assert_eq!(unknown.status(), Status::NOT_FOUND);
            let begun = env.clock().now();
            service.members_exclude(&[unwanted as u32], true).await.expect("excluded");
            let took = env.clock().now().since(begun);
            assert!(
                took > Duration::from_secs(1) && took < LEASE_OVER,
                "{took:?}: it has a lease until then"
            );
            assert_eq!(state_of(&service, unwanted).await, MemberState::AdminExcluded);
            assert_eq!(target_state(&service, unwanted).await, TargetState::Down);
            assert_eq!(target_state(&service, other).await, TargetState::UpIn);
        });
        excluded.expect("it ends");
        // Neither a new leader nor a start of its own brings it back.
        system.engines[leader].kill(Loss::Power);
        system.sim.run_for(LEASE_OVER).expect("it goes on");
        let before = system.up.get();
        system.engines[leader].restart();
        system.start(leader);
        system.wait_for(before + 1);
        system.restart(unwanted);
        system.sim.run_for(LEASE_OVER).expect("it goes on");
        let service = system.client(&client.env(0));
        let back = system.sim.block_on(&client, async move |env| {
            assert_eq!(state_of(&service, unwanted).await, MemberState::AdminExcluded);
            assert_eq!(state_of(&service, leader).await, MemberState::Joined);
            service.members_exclude(&[unwanted as u32], false).await.expect("let in");
            wait(&env, Duration::from_secs(2)).await;
            assert_eq!(state_of(&service, unwanted).await, MemberState::Joined);
            assert_eq!(target_state(&service, unwanted).await, TargetState::UpIn);
            let (_handle, io) = open(&service).await;
            assert_eq!(get(&io, ordinal, "key").await, Some(1));
            assert!(put(&io, ordinal, "key", 2).await);
            let events = service.events().await.expect("an answer");
            assert!(events.is_sorted_by(|one, next| one.number + 1 == next.number), "{events:?}");
            let told = events.iter().filter(|event| event.rank == unwanted as u32).map(|event| event.kind);
            let told: Vec<_> = told.filter(|kind| *kind != EventKind::Leads).collect();
            use EventKind::{Excluded, Joined, Readmitted};
            assert!(told.ends_with(&[Excluded, Readmitted, Joined]), "{told:?}");
            assert!(
                events.iter().any(|event| (event.rank, event.kind) == (leader as u32, EventKind::Silent))
            );
        });
        back.expect("it ends");
    }
}

/// The storage of an engine is lost. An empty one takes its rank, and its part in the metadata.
#[test]
fn an_empty_engine_takes_the_place_of_a_lost_one() {
    for seed in seeds_of(0..6) {
        let system = Engines::new(seed);
        let client = system.sim.add_node(1);
        let lost = system.followers()[0];
        let ordinals = [lost, (lost + 1) % 3].map(|rank| rank as u32 * CORES);
        let (service, engine) = (system.client(&client.env(0)), system.engines[lost].clone());
        let given_up = system.sim.block_on(&client, async move |env| {
            make(&service).await;
            let (_handle, io) = open(&service).await;
            assert!(put(&io, ordinals[0], "key", 1).await && put(&io, ordinals[1], "key", 2).await);
            let early = service.members_replace(lost as u32).await.expect_err("it is there");
            assert_eq!(early.status(), Status::IN_USE, "{early}");
            engine.kill(Loss::Power);
            wait(&env, LEASE_OVER).await;
            let refused = service.members_replace(lost as u32).await.expect_err("it has the only replicas");
            assert!(refused.to_string().contains("pool tank would lose data"), "{refused}");
            assert_eq!(service.members_replace_forced(lost as u32).await, Ok(1));
            assert_eq!(service.members_replace(lost as u32).await, Ok(1), "again");
            assert_eq!(state_of(&service, lost).await, MemberState::Awaited);
        });
        given_up.expect("it ends");
        let before = system.up.get();
        system.engines[lost].restart();
        let emptied = system.sim.block_on(&system.engines[lost], async |env| {
            for folder in ["system", "pools"] {
                env.media().remove(folder).await.expect("removed");
            }
        });
        emptied.expect("it ends");
        system.start_with(lost, Uuid::from_u128(100));
        system.wait_for(before + 1);
        system.sim.run_for(Duration::from_secs(2)).expect("it goes on");
        // Without another one it takes the new replica to agree on anything.
        let other = *system.followers().iter().find(|rank| **rank != lost).expect("there are two");
        system.engines[other].kill(Loss::Power);
        let service = system.client(&client.env(0));
        let works = system.sim.block_on(&client, async move |env| {
            wait(&env, LEASE_OVER).await;
            assert_eq!(state_of(&service, lost).await, MemberState::Joined);
            assert_eq!(target_state(&service, lost).await, TargetState::Down, "its share is lost");
            let (handle, io) = open(&service).await;
            let read = get_or_error(&io, ordinals[0]).await.expect_err("nothing is invented");
            assert_eq!(read.status(), Status::MEDIA_FAILED, "{read}");
            handle.close().await.expect("closed");
            let spec = PoolSpec { label: Some(label("new")), bytes: 64 << 20, ..PoolSpec::default() };
            let made = service.pool_create(&spec).await.expect("a pool");
            assert_eq!(made.targets, 2 * CORES);
        });
        works.expect("it ends");
        let before = system.up.get();
        system.engines[other].restart();
        system.start(other);
        system.wait_for(before + 1);
        let service = system.client(&client.env(0));
        let rest = system.sim.block_on(&client, async move |_| {
            let (_handle, io) = open(&service).await;
            assert_eq!(get(&io, ordinals[1], "key").await, Some(2));
        });
        rest.expect("it ends");
    }
}

async fn get_or_error(io: &ObjectIo<SimEnv>, ordinal: u32) -> Result<(), DsmError> {
    io.fetch(at(ordinal, kv(1)), EPOCH_NOW, b"", &[ReadRecord::Value { key: b"key", room: 8 }])
        .await
        .map(drop)
}

/// The maps say who is missing. Clients that know an older one go on.
#[test]
fn maps_say_who_is_missing() {
    for seed in seeds_of(0..6) {
        let system = Engines::new(seed);
        let client = system.sim.add_node(1);
        let service = system.client(&client.env(0));
        let gone = system.followers()[0];
        let there = ((gone + 1) % 3) as u32 * CORES;
        let engine = system.engines[gone].clone();
        let missed = system.sim.block_on(&client, async move |env| {
            make(&service).await;
            let (_handle, io) = open(&service).await;
            assert!(put(&io, there, "key", 1).await);
            engine.kill(Loss::Power);
            wait(&env, LEASE_OVER).await;
            assert_eq!(state_of(&service, gone).await, MemberState::Excluded);
            assert_eq!(target_state(&service, gone).await, TargetState::Down);
            assert!(put(&io, there, "key", 2).await, "with the map of before");
        });
        missed.expect("it ends");
        let before = system.up.get();
        system.engines[gone].restart();
        system.start(gone);
        system.wait_for(before + 1);
        let service = system.client(&client.env(0));
        let back = system.sim.block_on(&client, async move |_| {
            assert_eq!(state_of(&service, gone).await, MemberState::Joined);
            assert_eq!(target_state(&service, gone).await, TargetState::UpIn);
        });
        back.expect("it ends");
    }
}

/// A revocation is told when all engines know it. One that was not there knows it before it serves.
#[test]
fn whose_keys_are_revoked_is_known_wherever_somebody_serves() {
    for seed in seeds_of(0..6) {
        let system = Engines::new(seed);
        let client = system.sim.add_node(1);
        let away = system.followers()[0];
        let known = system.revocations.borrow().clone();
        let (service, engine) = (system.client(&client.env(0)), system.engines[away].clone());
        let revoked = system.sim.block_on(&client, async move |env| {
            service.user_add(7, 0).await.expect("noted");
            service.user_revoke(7).await.expect("revoked");
            assert!(known.iter().all(|engine| engine.of(7) > Some(env.clock().wall().0 / 1000)));
            engine.kill(Loss::Power);
            // More than one answer carries.
            for uid in 100..300 {
                service.user_revoke(uid).await.expect("revoked");
            }
            assert!(
                known.iter().enumerate().all(|(rank, engine)| (rank == away) == engine.of(299).is_none())
            );
            let users = service.users().await.expect("a list");
            assert_eq!(users.len(), 201);
            assert!(users[0].given > 0 && users.iter().all(|user| user.revoked > 0));
        });
        revoked.expect("it ends");
        let before = system.up.get();
        system.engines[away].restart();
        system.start(away);
        system.wait_for(before + 1);
        let known = system.revocations.borrow()[away].clone();
        assert!(known.of(299).is_some() && known.of(7).is_some());
    }
}

/// The leader that revokes a node is lost before the engine that was away hears of it.
#[test]
fn an_engine_that_was_away_knows_of_a_revoked_node_before_it_serves() {
    use daos_dsm::rpc::node_keys::NodeLimits;
    for seed in seeds_of(0..4) {
        let system = Engines::new(seed);
        let (client, away) = (system.sim.add_node(1), system.followers()[0]);
        let leader =
            (0..system.engines.len()).find(|rank| !system.followers().contains(rank)).expect("one leads");
        let (service, engine) = (system.client(&client.env(0)), system.engines[away].clone());
        let subjects = system.sim.block_on(&client, async move |_| {
            let add = async |name| {
                service
                    .node_add(name, NodeLimits { uids: (1000, 2000), gids: (1, 2000), root_as: None }, 0)
                    .await
                    .expect("noted")
            };
            let subjects = [add("kept").await, add("revoked").await];
            assert_eq!(add("kept").await, subjects[0]);
            engine.kill(Loss::Power);
            service.node_revoke("revoked").await.expect("revoked");
            let nodes = service.nodes_with_keys().await.expect("a list");
            assert_eq!(Vec::from_iter(nodes.iter().map(|node| node.keys.revoked > 0)), [false, true]);
            subjects
        });
        let before = system.up.get();
        system.engines[leader].kill(Loss::Power);
        system.engines[away].restart();
        system.start(away);
        system.wait_for(before + 1);
        let known = system.revocations.borrow()[away].clone();
        assert_eq!(subjects.expect("it ends").map(|subject| known.of(subject).is_some()), [false, true]);
    }
}

/// Most copies of the metadata are lost for good, or seem to be. The engine that is left goes on with its own. When the others are back after
/// all, they agree on nothing of their own any more, and get new copies.
#[test]
fn one_that_is_left_goes_on_alone() {
    for seed in seeds_of(0..8) {
        let system = Engines::new(seed);
        let client = system.sim.add_node(1);
        let service = system.client(&client.env(0));
        let made = system.sim.block_on(&client, |_| async move {
            make(&service).await;
            let (_handle, io) = open(&service).await;
            for rank in 0..3 {
                assert!(put(&io, rank * CORES, "key", 1).await);
            }
        });
        made.expect("it ends");
        let left = system.sim.choose(3) as usize;
        let others = [(left + 1) % 3, (left + 2) % 3];
        system.engines.iter().for_each(|engine| engine.kill(Loss::Power));
        let take_over = |left: usize| {
            system.engines[left].restart();
            let config = daos_sim_engine::member(&system.engines, left, &ServiceConfig::default());
            let taken = system.sim.block_on(&system.engines[left], |env| async move {
                let endpoint = Endpoint::new(&env, EndpointConfig::default());
                service::take_over(&endpoint, &config.system.expect("a member")).await
            });
            system.engines[left].kill(Loss::Power);
            taken.expect("it ends").map_err(|refusal| refusal.status)
        };
        system.engines[others[0]].restart();
        system.start(others[0]);
        system.sim.run_for(Duration::from_secs(1)).expect("it goes on");
        assert_eq!(take_over(left), Err(Status::IN_USE), "another one is there");
        system.engines[others[0]].kill(Loss::Power);
        assert!(take_over(left).is_ok());
        let up = |ranks: &[usize]| {
            let before = system.up.get();
            for rank in ranks {
                system.engines[*rank].restart();
                system.start(*rank);
            }
            system.wait_for(before + ranks.len() as u32);
        };
        up(&[left]);
        let service = system.client(&client.env(0));
        let alone = system.sim.block_on(&client, move |env| async move {
            wait(&env, LEASE_OVER).await;
            let (handle, io) = open(&service).await;
            assert_eq!(get(&io, left as u32 * CORES, "key").await, Some(1));
            assert!(put(&io, left as u32 * CORES, "key", 2).await);
            handle.close().await.expect("closed");
        });
        alone.expect("it ends");
        // They hear that the system has gone on, and get what it has. That outlasts a start.
        up(&others);
        system.sim.run_for(LEASE_OVER).expect("it goes on");
        others.iter().for_each(|rank| system.engines[*rank].kill(Loss::Power));
        up(&others);
        system.sim.run_for(LEASE_OVER).expect("it goes on");
        system.engines[left].kill(Loss::Power);
        let service = system.client(&client.env(0));
        let together = system.sim.block_on(&client, move |env| async move {
            wait(&env, LEASE_OVER).await;
            let (_handle, io) = open(&service).await;
            for rank in others {
                assert_eq!(get(&io, rank as u32 * CORES, "key").await, Some(1), "seed {seed}");
            }
        });
        together.expect("it ends");
        // Once more, with one of the new copies. Members have changed since.
        others.iter().for_each(|rank| system.engines[*rank].kill(Loss::Power));
        assert!(take_over(others[0]).is_ok());
        up(&others[..1]);
        let service = system.client(&client.env(0));
        let again = system.sim.block_on(&client, move |env| async move {
            wait(&env, LEASE_OVER).await;
            let (_handle, io) = open(&service).await;
            assert_eq!(get(&io, others[0] as u32 * CORES, "key").await, Some(1), "seed {seed}");
        });
        again.expect("it ends");
        // Somebody does the same with another copy, against all advice. Only one of them goes on as soon as they meet.
        system.engines[others[0]].kill(Loss::Power);
        assert!(take_over(others[1]).is_ok());
        up(&[others[1]]);
        system.engines[others[0]].restart();
        system.start(others[0]);
        system.sim.run_for(LEASE_OVER).expect("it goes on");
        let leaders = others.iter().filter(|rank| system.leads(**rank)).count();
        assert_eq!(leaders, 1, "seed {seed}");
    }
}

/// A client knows many engines, and only the last of them leads the services. Any other one tells it where to go.
#[test]
fn whoever_is_asked_says_who_leads() {
    let system = Engines::new(1);
    let leader = system.engines
        [(0..system.engines.len()).find(|rank| system.leads(*rank)).expect("one leads")]
    .address(0);
    let follower = system.engines[system.followers()[0]].address(0);
    let client = system.sim.add_node(1);
    let endpoint = Endpoint::new(&client.env(0), EndpointConfig::default());
    let caller = Caller::new(endpoint, ClientConfig::new(Identity { uid: 1000, gid: 1000 }));
    let mut engines = vec![vec![follower]; 1000];
    engines.push(vec![leader]);
    let service = Service::of_engines(caller, engines);
    let begun = system.sim.elapsed();
    let listed = system.sim.block_on(&client, |_| async move { service.pool_list().await.is_ok() });
    assert_eq!(listed, Ok(true));
    assert!(system.sim.elapsed() - begun < Duration::from_millis(20), "it has asked many");
}
