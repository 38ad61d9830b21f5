//! Replicas of the metadata, while engines are killed and cut off.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    rc::Rc,
    time::Duration,
};

use daos_dsm_rdb::{
    Batch, Table,
    group::{Carrier, Founding, Group, MemberChange, Session, open as open_replica},
};
use daos_vos::MediaKind;
use daos_xstream::{
    Address, Bug, Env, Media,
    rpc::{Endpoint, EndpointConfig},
};
use daos_xstream_sim::{Config, Loss, Node, SimEnv, Simulation};
use uuid::Uuid;

use crate::common::seeds;

const COUNTER: &[u8] = b"counter";

/// What clients know of the counter.
#[derive(Default)]
struct Known {
    /// Who was told which number.
    told: RefCell<BTreeMap<u64, u32>>,
    sessions: Cell<u32>,
    reads: Cell<u32>,
}

pub struct Replicas {
    pub sim: Simulation,
    pub nodes: Vec<Node>,
    founders: usize,
    known: Rc<Known>,
    pub groups: Rc<RefCell<BTreeMap<u32, Rc<Group<SimEnv>>>>>,
    /// Whether anybody changes anything.
    pub active: Rc<Cell<bool>>,
}

impl Replicas {
    pub fn new(seed: u64, founders: usize, others: usize) -> Self {
        Self::in_world(seed, Config { connection_loss_ppm: 200, ..Config::default() }, founders, others)
    }

    pub fn in_world(seed: u64, config: Config, founders: usize, others: usize) -> Self {
        let sim = Simulation::new(seed, config);
        let nodes: Vec<Node> = (0..founders + others).map(|_| sim.add_node(1)).collect();
        nodes.iter().for_each(Node::trust);
        let replicas = Self {
            sim,
            nodes,
            founders,
            known: Rc::default(),
            groups: Rc::default(),
            active: Rc::new(Cell::new(true)),
        };
        (0..replicas.nodes.len()).for_each(|node| replicas.start(node));
        replicas
    }

    /// Starts what an engine runs, and a client in it that counts whenever it leads.
    pub fn start(&self, number: usize) {
        let addresses: Vec<(u64, Address)> =
            self.nodes.iter().map(|node| (u64::from(node.number()) + 1, node.address(0))).collect();
        let voters = if number < self.founders { (1..=self.founders as u64).collect() } else { Vec::new() };
        let founding = Founding { replica: number as u64 + 1, voters };
        let (known, groups, active) = (self.known.clone(), self.groups.clone(), self.active.clone());
        self.nodes[number].start(move |env| {
            let (addresses, founding) = (addresses.clone(), founding.clone());
            let (known, groups, active) = (known.clone(), groups.clone(), active.clone());
            async move {
                let endpoint = Endpoint::new(&env, EndpointConfig::default());
                let carrier = Carrier::new(&endpoint);
                addresses
                    .into_iter()
                    .for_each(|(replica, address)| carrier.set_addresses(replica, vec![address]));
                let group = open_replica(&env, &founding, MediaKind::Wal, &carrier).await.expect("a replica");
                groups.borrow_mut().insert(founding.replica as u32 - 1, group.clone());
                loop {
                    if let Some(session) = group.session() {
                        known.sessions.set(known.sessions.get() + 1);
                        while active.get() && count(&session, &known, founding.replica as u32).await {}
                    }
                    if !active.get() {
                        return;
                    }
                    group.changed().await;
                }
            }
        });
    }

    fn restart(&self, number: usize, loss: Loss) {
        let group = self.groups.borrow_mut().remove(&(number as u32));
        assert!(
            group.is_none_or(|group| group.news().is_empty()),
            "replica {number} has raised a false alarm"
        );
        self.nodes[number].kill(loss);
        self.nodes[number].restart();
        self.start(number);
    }

    /// Ends all trouble, and waits until all replicas in `members` have the same.
    pub fn settle(&self, members: &[usize]) -> u64 {
        self.sim.heal_all();
        self.sim.calm();
        self.sim.run_for(Duration::from_secs(5)).expect("it goes on");
        self.active.set(false);
        self.sim.run_for(Duration::from_secs(5)).expect("it goes on");
        let packed = |number: usize| {
            let group = self.groups.borrow()[&(number as u32)].clone();
            assert_eq!(group.failure(), None, "replica {number} has stopped");
            self.sim.block_on(&self.nodes[number], |_| async move { group.pack().await }).expect("packed")
        };
        let first = packed(members[0]).expect("packed");
        for other in &members[1..] {
            assert!(packed(*other).expect("packed") == first, "replicas {} and {other} differ", members[0]);
        }
        first.0
    }
}

/// Counts one further, or reads; false if the session is over.
async fn count(session: &Session<SimEnv>, known: &Known, replica: u32) -> bool {
    let newest = known.told.borrow().last_key_value().map_or(0, |(number, _)| *number);
    let value = session.get(Uuid::nil(), Table::Main, COUNTER).expect("the store can be read");
    let value = value.map_or(0, |bytes| u64::from_le_bytes(bytes.try_into().expect("eight bytes")));
    if value % 3 == 2 && known.reads.get() < value as u32 {
        if session.settled().await.is_err() {
            return false;
        }
        known.reads.set(known.reads.get() + 1);
        assert!(value >= newest, "{value} was read after somebody was told {newest}");
        return true;
    }
    let mut batch = Batch::default();
    batch.put(Table::Main, COUNTER.to_vec(), (value + 1).to_le_bytes().to_vec());
    batch.put(
        Table::Attributes(Uuid::from_u128(7)),
        (value + 1).to_be_bytes().to_vec(),
        vec![replica as u8; 100],
    );
    if session.submit(Uuid::nil(), batch).is_err() || session.settled().await.is_err() {
        return false;
    }
    let before = known.told.borrow_mut().insert(value + 1, replica);
    assert_eq!(before, None, "two leaders counted to {}", value + 1);
    true
}

/// Every number is given once, and what somebody was told stays, whatever happens to a minority. `REPLICA_SEEDS=100..200` runs these.
#[test]
fn replicas_agree_while_engines_die_and_are_cut_off() {
    let (mut numbers, mut sessions) = (0, 0);
    let seeds = seeds("REPLICA_SEEDS", 0..12);
    for seed in seeds.clone() {
        println!("seed {seed}");
        let replicas = Replicas::new(seed, 3, 0);
        for _ in 0..12 {
            let pause = Duration::from_millis(100 + replicas.sim.choose(1500));
            replicas.sim.run_for(pause).expect("it goes on");
            let (one, other) = (replicas.sim.choose(3) as usize, replicas.sim.choose(3) as usize);
            match replicas.sim.choose(6) {
                0 => replicas.restart(one, Loss::Power),
                1 => replicas.restart(one, Loss::Process),
                2 if one != other => replicas.sim.partition(&replicas.nodes[one], &replicas.nodes[other]),
                3 => {
                    let frozen = Duration::from_millis(100 + replicas.sim.choose(4000));
                    replicas.nodes[one].freeze(frozen);
                }
                4 => (0..3).for_each(|number| replicas.restart(number, Loss::Power)),
                _ => replicas.sim.heal_all(),
            }
        }
        replicas.settle(&[0, 1, 2]);
        let told = replicas.known.told.borrow();
        numbers += told.len();
        sessions += replicas.known.sessions.get();
        assert!(told.len() > 20, "seed {seed}: only {} numbers", told.len());
    }
    println!("{numbers} numbers in {sessions} sessions");
    assert!(u64::from(sessions) > 2 * (seeds.end - seeds.start), "leaders changed too seldom: {sessions}");
}

/// A replica that was away for longer than the log reaches gets the whole state; so does one that joins.
#[test]
fn who_lags_far_behind_or_joins_gets_the_whole_state() {
    let replicas = Replicas::new(1, 3, 1);
    replicas.sim.run_for(Duration::from_secs(2)).expect("it goes on");
    replicas.groups.borrow_mut().remove(&2);
    replicas.nodes[2].kill(Loss::Power);
    let reached =
        |number: u64| replicas.known.told.borrow().last_key_value().is_some_and(|(last, _)| *last >= number);
    replicas.sim.run_until(Duration::from_secs(300), || reached(1500)).expect("they count on");
    replicas.nodes[2].restart();
    replicas.start(2);
    let change = |change| {
        let leads = || replicas.groups.borrow().values().find_map(|group| group.session());
        replicas.sim.run_until(Duration::from_secs(60), || leads().is_some()).expect("somebody leads");
        leads().expect("somebody leads").change(change).expect("it is asked for");
        replicas.sim.run_for(Duration::from_secs(2)).expect("it goes on");
    };
    change(MemberChange::Learn(4));
    change(MemberChange::Vote(4));
    change(MemberChange::Leave(1));
    assert!(replicas.settle(&[1, 2, 3]) > 1500);
    let before = replicas.known.told.borrow().len();
    // The one that joined and one of the others are most of the three that are left.
    replicas.active.set(true);
    replicas.nodes[0].kill(Loss::Power);
    replicas.nodes[2].kill(Loss::Power);
    replicas.restart(1, Loss::Power);
    replicas.restart(3, Loss::Power);
    // Both have just started, so they wait for the third at first.
    let counts_on = || replicas.known.told.borrow().len() > before;
    replicas.sim.run_until(Duration::from_secs(10), counts_on).expect("one of them leads");
}

/// Its storage was replaced. Under its old number it could vote a second time, and the others might lose what they have agreed on.
#[test]
fn a_founder_without_its_past_does_not_vote() {
    let replicas = Replicas::new(3, 3, 0);
    replicas.sim.run_for(Duration::from_secs(2)).expect("it goes on");
    replicas.groups.borrow_mut().remove(&2);
    replicas.nodes[2].kill(Loss::Power);
    replicas.nodes[2].restart();
    let addresses: Vec<Address> = replicas.nodes.iter().map(|node| node.address(0)).collect();
    let refused = replicas.sim.block_on(&replicas.nodes[2], |env| async move {
        env.media().remove("system").await.expect("removed");
        let carrier = Carrier::new(&Endpoint::new(&env, EndpointConfig::default()));
        (1..).zip(addresses).for_each(|(replica, address)| carrier.set_addresses(replica, vec![address]));
        let founding = Founding { replica: 3, voters: vec![1, 2, 3] };
        open_replica(&env, &founding, MediaKind::Wal, &carrier).await.err()
    });
    let refusal = refused.expect("it ends").expect("it is refused");
    assert!(refusal.message.contains("is lost"), "{refusal}");
}

/// The leader dies, and a replica votes. Then its engine dies, too, and the newest part of its log is damaged: that looks as if it had never
/// been written. Returns whether the replica knows its vote.
fn keeps_its_vote(seed: u64, bug: Option<Bug>) -> bool {
    let replicas = Replicas::new(seed, 3, 0);
    bug.into_iter().for_each(|bug| replicas.sim.plant(bug));
    let groups = || replicas.groups.borrow().clone();
    let leads = || groups().iter().find(|(_, group)| group.session().is_some()).map(|(node, _)| *node);
    replicas.sim.run_until(Duration::from_secs(20), || leads().is_some()).expect("somebody leads");
    replicas.sim.run_for(Duration::from_secs(1)).expect("it goes on");
    let leader = leads().expect("somebody leads");
    let term = groups()[&leader].vote().0;
    replicas.groups.borrow_mut().remove(&leader);
    replicas.nodes[leader as usize].kill(Loss::Power);
    // For another one, not for itself.
    let has_voted = |(node, group): (&u32, &Rc<Group<SimEnv>>)| {
        let (now, vote) = group.vote();
        (now > term && vote != 0 && vote != u64::from(*node) + 1).then_some((*node, (now, vote)))
    };
    let voted = || groups().iter().find_map(has_voted);
    replicas.sim.run_until(Duration::from_secs(20), || voted().is_some()).expect("somebody votes");
    let (voter, vote) = voted().expect("somebody has voted");
    let node = &replicas.nodes[voter as usize];
    node.kill(Loss::Power);
    assert!(node.disk().damage_newest_write("system/log"), "there is a log");
    // It hears nobody, so that it learns nothing anew.
    replicas
        .nodes
        .iter()
        .filter(|other| other.number() != voter)
        .for_each(|other| replicas.sim.partition(node, other));
    replicas.restart(voter as usize, Loss::Power);
    let is_back = || replicas.groups.borrow().contains_key(&voter);
    replicas.sim.run_until(Duration::from_secs(20), is_back).expect("it starts");
    println!("seed {seed}: voted {vote:?}, remembers {:?}", groups()[&voter].vote());
    groups()[&voter].vote() == vote
}

/// Schedule 23: who forgets his vote could vote again in the same term.
#[test]
fn a_vote_outlives_damage_to_the_newest_frame() {
    assert!((0..6).all(|seed| keeps_its_vote(seed, None)));
    assert!((0..6).any(|seed| !keeps_its_vote(seed, Some(Bug::ForgottenVote))), "the check sees nothing");
}

/// A replica leads, is left alone with a change, and leads again. Nobody waits for that change then.
#[test]
fn a_session_waits_for_nothing_of_an_earlier_one() {
    let mut again = 0;
    for seed in 0..20 {
        let replicas = Replicas::new(seed, 3, 0);
        replicas.active.set(false);
        let leader = || {
            let groups = replicas.groups.borrow();
            groups.iter().find_map(|(node, group)| Some((*node as usize, group.session()?)))
        };
        let wait = || {
            replicas.sim.run_until(Duration::from_secs(20), || leader().is_some()).expect("somebody leads");
            leader().expect("somebody leads")
        };
        let (first, session) = wait();
        // The others stand still, so that they choose nobody else meanwhile.
        let others = (0..3).filter(|other| *other != first);
        others.for_each(|other| replicas.nodes[other].freeze(Duration::from_secs(3)));
        let mut batch = Batch::default();
        batch.put(Table::Main, b"lost".to_vec(), Vec::new());
        session.submit(Uuid::nil(), batch).expect("it still leads");
        replicas.sim.run_for(Duration::from_millis(2900)).expect("it goes on");
        assert!(session.is_over(), "seed {seed}: it leads alone");
        let (second, session) = wait();
        again += u32::from(first == second);
        let settled = Rc::new(Cell::new(false));
        let told = settled.clone();
        replicas.nodes[second].start(move |_| {
            let (session, told) = (session.clone(), told.clone());
            async move { told.set(session.settled().await.is_ok()) }
        });
        let done = replicas.sim.run_until(Duration::from_secs(5), || settled.get());
        assert!(done.is_ok(), "seed {seed}: it waits for ever");
    }
    assert!(again > 3, "only {again} of 20 led again");
}

#[test]
fn a_run_of_replicas_can_be_repeated() {
    let run = || {
        let replicas = Replicas::new(5, 3, 0);
        replicas.sim.run_for(Duration::from_secs(2)).expect("it goes on");
        replicas.restart(0, Loss::Power);
        replicas.sim.run_for(Duration::from_secs(2)).expect("it goes on");
        replicas.sim.hash()
    };
    assert_eq!(run(), run());
}

#[test]
fn a_new_leader_is_there_within_two_seconds() {
    let mut waits = Vec::new();
    for seed in 0..10 {
        let replicas = Replicas::new(seed, 3, 0);
        replicas.sim.run_for(Duration::from_secs(3)).expect("it goes on");
        let leader = replicas
            .groups
            .borrow()
            .iter()
            .find(|(_, group)| group.session().is_some())
            .map(|(node, _)| *node);
        let leader = leader.expect("somebody leads after three seconds");
        let before = replicas.known.told.borrow().len();
        replicas.groups.borrow_mut().remove(&leader);
        replicas.nodes[leader as usize].kill(Loss::Power);
        let killed = replicas.sim.elapsed();
        let counts = || replicas.known.told.borrow().len() > before + 1;
        replicas.sim.run_until(Duration::from_secs(10), counts).expect("somebody else leads");
        waits.push(replicas.sim.elapsed() - killed);
    }
    waits.sort_unstable();
    println!("from the death of a leader to the next change: {waits:?}");
    assert!(waits[waits.len() - 1] <= Duration::from_secs(2), "{waits:?}");
}
