//! Metadata replicas that move to other engines.

use std::{
    cell::{Cell, RefCell},
    panic::{AssertUnwindSafe, catch_unwind},
    rc::Rc,
    time::Duration,
};

use daos_dsm::{
    access::{Capabilities, Identity},
    client::{Caller, ClientConfig, FOREIGN_ANSWER, PoolSpec, Service},
    rpc::{
        contacts::ContactBook,
        members::{MemberState, ReplicaState},
    },
};
use daos_dsm_control::{ServiceConfig, SystemConfig};
use daos_dsm_rdb::{Batch, Table, group::canaries::*};
use daos_xstream::{
    Clock, Defect, Env, Media,
    rpc::{Endpoint, EndpointConfig, Status},
};
use daos_xstream_sim::{Config, Loss, Node, SimEnv, Simulation, seeds_of};
use uuid::Uuid;

use crate::{
    common::{POOL_BYTES, label, name},
    replicas::Replicas,
};

struct System {
    sim: Simulation,
    nodes: Vec<Node>,
    founders: usize,
    /// The superblocks.
    books: Vec<RefCell<ContactBook>>,
    storages: Vec<Cell<u128>>,
    /// A client that was given the founders only.
    client: (Node, Rc<Service<SimEnv>>),
}

fn client(sim: &Simulation, engines: &[Node]) -> (Node, Rc<Service<SimEnv>>) {
    let node = sim.add_node(1);
    let config = ClientConfig {
        call_timeout: Duration::from_secs(15),
        ..ClientConfig::new(Identity { uid: 1000, gid: 1000 })
    };
    let caller = Caller::new(Endpoint::new(&node.env(0), EndpointConfig::default()), config);
    caller.expect_old_addresses();
    (
        node,
        Rc::new(Service::of_engines(caller, engines.iter().map(|engine| vec![engine.address(0)]).collect())),
    )
}

impl System {
    /// Six machines, of which the first `running` have joined.
    fn new(seed: u64, canary: Option<Defect>, founders: usize, running: u32) -> Self {
        let sim = Simulation::new(seed, Config::default());
        canary.into_iter().for_each(|canary| sim.plant(canary));
        let nodes: Vec<Node> = (0..6).map(|_| sim.add_node(1)).collect();
        nodes.iter().for_each(Node::trust);
        let (books, storages) = (1..=6).map(|name| (RefCell::default(), Cell::new(name))).unzip();
        let system = Self { client: client(&sim, &nodes[..founders]), sim, nodes, founders, books, storages };
        system.join(&Vec::from_iter(0..running));
        system
    }

    fn config(&self, rank: usize) -> ServiceConfig {
        let config = daos_sim_engine::member(&self.nodes[..self.founders], rank, &ServiceConfig::default());
        let contacts = self.books[rank].borrow().clone();
        let system =
            config.system.map(|system| SystemConfig { contacts, log_bytes: Some(2 << 20), ..system });
        ServiceConfig { system, storage: Uuid::from_u128(self.storages[rank].get()), ..config }
    }

    /// Starts engines, and waits until they serve.
    fn join(&self, ranks: &[u32]) {
        let start = |rank: &u32| {
            let node = &self.nodes[*rank as usize];
            if !node.is_alive() {
                node.restart();
            }
            daos_sim_engine::begin(node, &self.config(*rank as usize))
        };
        let started: Vec<_> = ranks.iter().map(start).collect();
        self.until(|| started.iter().all(|targets| targets.get() > 0));
    }

    #[track_caller]
    fn until(&self, holds: impl Fn() -> bool) {
        self.sim.run_until(Duration::from_secs(20), holds).expect("it comes about");
    }

    fn pass(&self, ms: u64) {
        self.sim.run_for(Duration::from_millis(ms)).expect("it goes on");
    }

    fn kill(&self, ranks: &[u32]) {
        ranks.iter().for_each(|rank| self.nodes[*rank as usize].kill(Loss::Power));
    }

    /// Works on the disk of an engine instead of running it.
    fn offline<T: 'static>(&self, rank: usize, work: impl AsyncFnOnce(SimEnv) -> T + 'static) -> T {
        self.nodes[rank].kill(Loss::Power);
        self.nodes[rank].restart();
        let done =
            self.sim.block_on(&self.nodes[rank], |env| async move { work(env).await }).expect("it ends");
        self.nodes[rank].kill(Loss::Power);
        done
    }

    fn lose_metadata(&self, rank: usize) {
        self.offline(rank, async |env| env.media().remove("system").await.expect("removed"));
    }

    fn ask<T: 'static>(&self, ask: impl AsyncFnOnce(Rc<Service<SimEnv>>) -> T + 'static) -> T {
        let service = self.client.1.clone();
        self.sim.block_on(&self.client.0, |_| async move { ask(service).await }).expect("it ends")
    }

    fn begin(&self, ranks: &[u32]) -> Result<(), Status> {
        let ranks = ranks.to_vec();
        self.ask(async move |service| {
            service.begin_replicas(&ranks).await.map(drop).map_err(|error| error.status())
        })
    }

    fn set(&self, ranks: &[u32]) {
        self.begin(ranks).expect("the move begins");
        self.expect(ranks);
    }

    /// Soon exactly these vote, and no other engine that runs has a replica's files.
    fn expect(&self, ranks: &[u32]) {
        let end = self.sim.elapsed() + Duration::from_secs(20);
        while !self.ask(async |service| service.replica_progress().await.expect("an answer").is_done) {
            assert!(self.sim.elapsed() < end, "the move to {ranks:?} does not end");
            self.pass(200);
        }
        let members = self.ask(async |service| service.members().await.expect("an answer").members);
        let voters = members.iter().filter(|member| member.replica == ReplicaState::Votes);
        assert_eq!(Vec::from_iter(voters.map(|member| member.rank)), ranks);
        let has_files = |node: &Node| {
            node.is_alive() && node.disk().files().iter().any(|(path, _)| path.starts_with("system/"))
        };
        self.until(|| self.nodes.iter().all(|node| ranks.contains(&node.number()) || !has_files(node)));
    }

    /// Whether `dmg system check` fails with these words.
    fn finds(&self, words: &str) -> bool {
        let findings = self.ask(async |service| service.findings().await.expect("a list"));
        findings.iter().any(|finding| finding.is_fault && finding.text.contains(words))
    }

    fn leader(&self) -> u32 {
        self.ask(async |service| service.members().await.expect("an answer").leader)
    }

    fn number(&self, rank: u32) -> Option<u64> {
        self.books[rank as usize].borrow().get()?.seat(rank)?.replica
    }
}

/// A story holds for each seed, and fails with each canary for some seed.
fn check(canaries: &[Defect], story: impl Fn(u64, Option<Defect>)) {
    seeds_of(0..3).for_each(|seed| story(seed, None));
    for canary in canaries {
        let fails = |seed| catch_unwind(AssertUnwindSafe(|| story(seed, Some(*canary)))).is_err();
        assert!((0..4).any(fails), "{canary:?} is not noticed");
    }
}

#[test]
fn the_metadata_outlives_its_founder() {
    check(&[], |seed, canary| {
        let system = System::new(seed, canary, 1, 6);
        assert_eq!(
            [&[0, 1][..], &[0, 1, 1], &[]].map(|ranks| system.begin(ranks)),
            [Err(Status::INVALID); 3]
        );
        assert_eq!(system.begin(&[9]), Err(Status::NOT_FOUND));
        let ((node, service), added) = (client(&system.sim, &system.nodes[..1]), Rc::new(Cell::new(0)));
        node.start(|env| {
            let (service, added) = (service.clone(), added.clone());
            async move {
                loop {
                    let begun = env.clock().now();
                    service.user_add(added.get(), 0).await.expect("no call fails");
                    assert!(env.clock().now().since(begun) < Duration::from_secs(3));
                    added.update(|count| count + 1);
                    env.clock().sleep_until(begun + Duration::from_millis(100)).await;
                }
            }
        });
        [&[0, 1, 2][..], &[0, 1, 2, 3, 4], &[3, 4, 5], &[3, 4, 5]]
            .into_iter()
            .for_each(|ranks| system.set(ranks));
        let stop = system.ask(async |service| service.members_stop(vec![4, 5], false).await);
        assert_eq!(stop.map_err(|error| error.status()), Err(Status::IN_USE));
        system.kill(&[0, 1]);
        let ((late, service), begun) = (client(&system.sim, &system.nodes[..3]), system.sim.elapsed());
        assert_eq!(system.sim.block_on(&late, async move |_| service.members().await.is_ok()), Ok(true));
        assert!(system.sim.elapsed() - begun < Duration::from_secs(1), "engines that are gone cost time");
        node.kill(Loss::Process);
        system.kill(&[2, 3, 4, 5]);
        system.join(&[3, 4, 5]);
        assert!(
            system.ask(async |service| service.users().await.expect("a list").len()) >= added.get() as usize
        );
        assert_eq!(system.begin(&[0]), Err(Status::INVALID), "it is away");
    });
}

#[test]
fn a_move_goes_on_after_crashes() {
    check(&[], |seed, canary| {
        let system = System::new(seed, canary, 3, 6);
        system.begin(&[3, 4, 5]).expect("the move begins");
        for _ in 0..6 {
            system.pass(system.sim.choose(500));
            let victim =
                if system.sim.choose(3) == 0 { system.sim.choose(6) as u32 } else { system.leader() };
            system.kill(&[victim]);
            system.join(&[victim]);
        }
        system.expect(&[3, 4, 5]);
    });
}

#[test]
fn a_replica_that_has_missed_a_move_finds_the_new_leader() {
    check(&[UNKNOWN_LEADER], |seed, canary| {
        let system = System::new(seed, canary, 1, 3);
        system.set(&[0, 1, 2]);
        let old = system.books[2].borrow().get().expect("contacts");
        system.join(&[3, 4]);
        system.begin(&[2, 3, 4]).expect("the move begins");
        system.kill(&[2]);
        system.books[2].take();
        system.books[2].borrow().learn((*old).clone());
        system.expect(&[2, 3, 4]);
        system.kill(&[0, 1, 3]);
        system.join(&[2]);
    });
}

#[test]
fn a_leaving_replica_votes_as_long_as_others_count_it() {
    check(&[EARLY_RETIREMENT], |seed, canary| {
        let system = System::new(seed, canary, 3, 3);
        let leader = system.leader();
        system.begin(&[leader]).expect("the move begins");
        system.until(|| {
            system.books[leader as usize].borrow().get().is_some_and(|known| known.seats.len() < 3)
        });
        system.kill(&[leader]);
        system.join(&[leader]);
        system.expect(&[leader]);
    });
}

#[test]
fn a_lost_replica_and_its_image_get_new_numbers() {
    check(&[REUSED_NUMBER], |seed, canary| {
        let system = System::new(seed, canary, 1, 3);
        system.set(&[0, 1, 2]);
        let image = system.nodes[0].disk().save();
        for is_restored in [false, true] {
            let before = system.number(0);
            system.lose_metadata(0);
            if is_restored {
                system.nodes[0].disk().restore(&image, "system");
            }
            system.join(&[0]);
            system.until(|| system.number(0) > before);
            system.expect(&[0, 1, 2]);
        }
        let notices = system.ask(async |service| service.notices().await.expect("a list"));
        assert!(notices.iter().any(|notice| notice.kind == "MetadataWentBack"));
    });
}

#[test]
fn an_empty_founder_takes_the_seat_of_the_lost_one() {
    check(&[], |seed, canary| {
        let system = System::new(seed, canary, 3, 5);
        system.set(&[0, 3, 4]);
        let before = system.number(0);
        system.lose_metadata(0);
        system.books[0].take();
        system.storages[0].set(100);
        system.pass(5000);
        assert_eq!(system.ask(async |service| service.members_replace(0).await), Ok(0));
        system.join(&[0]);
        system.until(|| system.number(0) > before);
        system.expect(&[0, 3, 4]);
    });
}

#[test]
fn a_replica_that_takes_over_keeps_one_seat() {
    check(&[OLD_SEATS], |seed, canary| {
        let system = System::new(seed, canary, 1, 4);
        system.set(&[1, 2, 3]);
        let take_over = || {
            let config = system.config(3).system.expect("a member");
            system.offline(3, async move |env| {
                let endpoint = Endpoint::new(&env, EndpointConfig::default());
                daos_dsm_control::take_over(&endpoint, &config)
                    .await
                    .map(drop)
                    .map_err(|refusal| refusal.status)
            })
        };
        assert_eq!(take_over(), Err(Status::IN_USE));
        system.kill(&[1, 2]);
        assert_eq!(take_over(), Ok(()));
        system.join(&[3]);
        system.expect(&[3]);
        system.join(&[1, 2]);
        system.set(&[0, 2, 3]);
    });
}

/// Its server file names only itself, and it has the address and the number of a voter.
#[test]
fn a_wiped_founder_that_founds_again_is_shunned() {
    check(&[ANY_SYSTEM, FOREIGN_ANSWER], |seed, canary| {
        let system = System::new(seed, canary, 1, 3);
        system.set(&[0, 1, 2]);
        system.lose_metadata(0);
        system.books[0].take();
        system.storages[0].set(100);
        system.join(&[0]);
        system.pass(6000);
        let members = system.ask(async |service| service.members().await.expect("an answer").members);
        let states = Vec::from_iter(members.iter().map(|member| member.state));
        assert_eq!(states, [MemberState::Excluded, MemberState::Joined, MemberState::Joined]);
        assert_eq!(system.books[0].borrow().get(), None);
        assert!(system.finds("another system runs at the address of engine 0"));
        system.kill(&[1, 2]);
        assert!(system.ask(async |service| service.members().await.is_err()), "another system answers");
    });
}

/// The log went round while a replica installed its snapshot, so that needed the next one.
#[test]
fn one_snapshot_is_enough_under_load() {
    check(&[OUTDATED_SNAPSHOT], |seed, canary| {
        let fast = Config {
            network_latency_ns: (1_000, 20_000),
            flush_latency_ns: (5_000, 100_000),
            ..Config::default()
        };
        let replicas = Replicas::in_world(seed, fast, 1, 1);
        canary.into_iter().for_each(|canary| replicas.sim.plant(canary));
        replicas.active.set(false);
        let pass = |ms| replicas.sim.run_for(Duration::from_millis(ms)).expect("it goes on");
        pass(2000);
        let [leader, learner] = [0, 1].map(|node| replicas.groups.borrow()[&node].clone());
        let session = leader.session().expect("it leads");
        session.change(daos_dsm_rdb::group::MemberChange::Learn(2)).expect("it is asked for");
        replicas
            .sim
            .run_until(Duration::from_secs(5), || learner.snapshots() == 1)
            .expect("it installs a snapshot");
        replicas.nodes[1].disk().hang(Duration::from_secs(7));
        for number in 0..1300_u32 {
            let mut batch = Batch::default();
            batch.put(Table::Main, b"key".to_vec(), number.to_be_bytes().to_vec());
            session.submit(Uuid::nil(), batch).expect("it is submitted");
            pass(5);
        }
        assert!(replicas.settle(&[0, 1]) > 1100, "the log has not gone round");
        assert_eq!(learner.snapshots(), 1);
    });
}

/// They needed a restart, and so did one whose disk refused the new files once.
#[test]
fn founders_that_were_left_behind_get_new_replicas() {
    check(&[], |seed, canary| {
        let system = System::new(seed, canary, 3, 3);
        system.pass(1000);
        system.kill(&[1, 2]);
        let config = system.config(0).system.expect("a member");
        system.offline(0, async move |env| {
            let endpoint = Endpoint::new(&env, EndpointConfig::default());
            daos_dsm_control::take_over(&endpoint, &config).await.expect("it takes over");
        });
        system.nodes[1].restart();
        daos_sim_engine::begin(&system.nodes[1], &system.config(1));
        system.pass(2000);
        system.nodes[1].disk().set_failed(true);
        system.join(&[0, 2]);
        system.pass(5000);
        system.nodes[1].disk().set_failed(false);
        system.pass(6000);
        system.expect(&[0, 1, 2]);
        system.kill(&[0]);
        assert_ne!(system.leader(), 0);
    });
}

/// Its engine served, the list said that it votes, and the check passed.
#[test]
fn a_replica_that_does_not_open_fails_the_check() {
    let system = System::new(0, None, 1, 3);
    system.set(&[0, 1, 2]);
    system.kill(&[2]);
    system.nodes[2].disk().set_unlistable("system");
    system.join(&[2]);
    system.pass(12_000);
    assert!(system.finds("engine 2 runs, but its metadata replica"));
    let stop = system.ask(async |service| service.members_stop(vec![1], false).await);
    assert_eq!(stop.map_err(|error| error.status()), Err(Status::IN_USE));
    system.nodes[2].disk().set_unlistable("no such folder");
    system.pass(3000);
    assert!(!system.finds("metadata replica"));
}

/// Its checkpoint needs a block of the page table, so its log fills up.
#[test]
fn a_replica_whose_disk_reads_nothing_for_a_while_goes_on_by_itself() {
    check(&[], |seed, canary| {
        let system = System::new(seed, canary, 3, 3);
        if seed % 2 == 1 {
            system.set(&[0, 1, 2]);
        }
        let spec = PoolSpec { label: Some(label("tank")), bytes: POOL_BYTES, ..PoolSpec::default() };
        system.ask(async move |service| service.pool_create(&spec).await.expect("a pool"));
        let victim = (system.leader() + 1) % 3;
        let disk = system.nodes[victim as usize].disk();
        disk.set_unreadable(true);
        system.ask(async |service| {
            let pool = service.pool_connect(name("tank"), Capabilities::ALL).await.expect("connected");
            for number in 0..1000 {
                let attribute = (format!("attribute {number}"), Some(vec![1; 3000]));
                pool.attributes_set(vec![attribute]).await.expect("most replicas run");
            }
        });
        system.pass(12_000);
        assert!(system.finds(&format!("engine {victim} runs, but its metadata replica")));
        disk.set_unreadable(false);
        system.pass(3000);
        assert!(!system.finds("metadata replica"));
        system.kill(&[(victim + 1) % 3]);
        system.ask(async |service| service.user_add(1, 0).await.expect("the replica votes again"));
    });
}

/// A replica applies a whole move at once, and crashes. Repeating all of it would make the only voter a learner.
#[test]
fn a_crash_between_head_and_state_repeats_one_change() {
    use daos_dsm_rdb::group::MemberChange::{Learn, Leave, Vote};
    check(&[HEAD_FAR_AHEAD], |seed, canary| {
        let replicas = Replicas::in_world(seed, Config::default(), 1, 3);
        canary.into_iter().for_each(|defect| replicas.sim.plant(defect));
        replicas.active.set(false);
        let pass = || replicas.sim.run_for(Duration::from_secs(3)).expect("it goes on");
        let session =
            || replicas.groups.borrow().values().find_map(|group| group.session()).expect("one leads");
        let change = |change| {
            session().change(change).expect("it is asked for");
            pass();
        };
        let kill = || {
            replicas.groups.borrow_mut().remove(&2);
            replicas.nodes[2].kill(Loss::Power);
        };
        let start = || {
            replicas.nodes[2].restart();
            replicas.start(2);
            pass();
            pass();
        };
        pass();
        change(Learn(4));
        change(Learn(3));
        kill();
        change(Learn(2));
        // It is ignored if the leader has just reset what it knows of who is active.
        change(Vote(2));
        change(Vote(2));
        session().resign();
        pass();
        change(Leave(1));
        assert_eq!(session().voters(), [2]);
        // Replica 2 lacks the first of these entries, and would send a snapshot.
        change(Vote(4));
        change(Vote(4));
        session().resign();
        pass();
        replicas.sim.plant(CRASH_AFTER_HEAD);
        start();
        assert!(replicas.groups.borrow()[&2].failure().is_some(), "it has not crashed");
        kill();
        start();
        replicas.settle(&[1, 2]);
    });
}
