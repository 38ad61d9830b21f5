//! An administrator has storages move: engines are drained and taken back, rebuilds are stopped and started.

use daos_dsm::{
    client::DsmError,
    rpc::members::{Drain, MemberEntry, Rebuild},
};

use super::*;

impl System {
    pub fn wish(&self, wish: Rebuild) -> Result<(), DsmError> {
        self.do_task(async |_, service| service.members_rebuild(wish).await)
    }

    pub fn members(&self) -> Vec<MemberEntry> {
        self.do_task(async |_, service| service.members().await.expect("an answer").members)
    }

    /// How many engines may fail now.
    fn may_fail(&self) -> usize {
        let whole = |member: &MemberEntry| member.copies.iter().filter(|copy| copy.is_whole).count();
        self.members().iter().map(whole).min().expect("engines")
    }

    /// Drains an engine. Returns who serves its storage then.
    pub fn drain(&self, rank: usize) -> usize {
        self.wish(Rebuild::Drain(vec![rank as u32])).expect("it may go");
        let done = (0..60).find_map(|_| {
            self.run(Duration::from_millis(500));
            match self.members()[rank].drain {
                Some(Drain::Done { to }) => Some(to as usize),
                _ => None,
            }
        });
        done.unwrap_or_else(|| panic!("it is not drained: {:?}", self.members()))
    }
}

/// An engine is drained and switched off. Then the one is lost that has taken over. Both return.
#[test]
fn a_drained_engine_is_needed_for_nothing_and_gets_everything_back() {
    // One of them leads the services.
    for drained in 0..5 {
        let system = System::new(0, 5);
        let told = begin_writing(&system);
        let heir = system.drain(drained);
        // No call is to meet both the drain and the loss.
        system.run(Duration::from_secs(3));
        [drained, heir].into_iter().for_each(|rank| system.engines[rank].kill(Loss::Power));
        system.run(Duration::from_secs(11));
        for rank in [drained, heir] {
            system.engines[rank].restart();
            system.machines.start(rank);
        }
        system.wish(Rebuild::Reintegrate(vec![drained as u32])).expect("it may return");
        let is_home = || system.machines.stand_ins().is_empty();
        system.sim.run_until(Duration::from_secs(30), is_home).expect("each serves for itself");
        system.run(Duration::from_secs(2));
        check_all(&system, &told);
    }
}

#[test]
fn a_system_shrinks_until_there_would_be_too_few_copies() {
    let system = System::new(0, 4);
    let told = begin_writing(&system);
    let heir = system.drain(3);
    let last = system.drain(heir);
    let refused = system.wish(Rebuild::Drain(vec![last as u32])).expect_err("one would be left");
    assert_eq!(refused.status(), Status::INVALID, "{refused}");
    assert_eq!(system.may_fail(), 1);
    let spec = PoolSpec { label: "new".parse().ok(), bytes: 256 << 20, ..PoolSpec::default() };
    let pool = system.do_task(async move |_, service| service.pool_create(&spec).await.expect("a pool"));
    assert_eq!(pool.targets, 2 * CORES, "drained engines take no part");
    check_all(&system, &told);
}

/// A drain does not get on, as copying is stopped. Meanwhile an engine is lost whose copy is to leave.
#[test]
fn the_old_place_stays_until_the_new_one_is_whole() {
    let is_served = |bug: Option<Bug>| {
        let system = System::new(0, 5);
        bug.into_iter().for_each(|bug| system.sim.plant(bug));
        system.do_task(|_, service| make(service));
        system.wish(Rebuild::Stop(name("tank"))).expect("stopped");
        system.run(Duration::from_secs(1));
        system.wish(Rebuild::Drain(vec![system.members()[0].copies[0].holder])).expect("it may go");
        system.run(Duration::from_secs(5));
        system.engines[0].kill(Loss::Power);
        system.run(Duration::from_secs(10));
        system.members()[0].state == MemberState::Joined
    };
    assert!(is_served(None));
    assert!(!is_served(Some(Bug::ForgottenRelief)), "nobody notices that the only copy has gone");
}

/// Schedule 22. An engine is away for five seconds. Nothing is copied to another one for that.
#[test]
fn a_restart_begins_no_rebuild() {
    let is_rebuilt = |is_ordered: bool| {
        let system = System::new(0, 5);
        system.do_task(|_, service| make(service));
        let copies = || -> Vec<_> {
            let is_copy =
                |(path, _): &&(String, u64)| path.starts_with("copies/") && path.ends_with("/blocks");
            system.engines.iter().map(|engine| engine.disk().files().iter().filter(is_copy).count()).collect()
        };
        let before = copies();
        system.engines[4].kill(Loss::Power);
        system.run(Duration::from_secs(4));
        if is_ordered {
            system.wish(Rebuild::Start(name("tank"))).expect("started");
        }
        system.run(Duration::from_secs(1));
        system.engines[4].restart();
        system.machines.start(4);
        (0..200).any(|_| {
            system.run(Duration::from_millis(100));
            copies() != before
        })
    };
    assert!(!is_rebuilt(false));
    assert!(is_rebuilt(true), "nobody notices a rebuild");
}

/// The engine that has heard of the stop is lost. The next leader knows of it.
#[test]
fn a_rebuild_waits_while_it_is_stopped_and_begins_by_command() {
    let system = System::new(0, 5);
    system.do_task(|_, service| make(service));
    system.wish(Rebuild::Stop(name("tank"))).expect("stopped");
    let leader = system.do_task(async |_, service| service.members().await.expect("an answer").leader);
    let held =
        system.members().iter().position(|member| member.copies[0].holder == leader).expect("it has a copy");
    system.engines[leader as usize].kill(Loss::Power);
    system.run(Duration::from_secs(40));
    let copy = system.members()[held].copies[0];
    assert!(copy.holder != leader && !copy.is_whole, "{copy:?}");
    system.wish(Rebuild::Start(name("tank"))).expect("started");
    system.run(Duration::from_secs(3));
    assert_eq!(system.may_fail(), 1, "nobody has waited for ten minutes");
}

/// An engine returns, and who stands in for it does not reach it. Both its storage and the one of which it held the copy stayed in one place for ever.
#[test]
fn an_engine_that_cannot_be_filled_is_repaired_elsewhere() {
    let are_copied = |bug: Option<Bug>| {
        let system = System::new(0, 5);
        bug.into_iter().for_each(|bug| system.sim.plant(bug));
        system.do_task(|_, service| make(service));
        let members = system.do_task(async |_, service| service.members().await.expect("an answer"));
        let holder_of = |rank: usize| members.members[rank].copies[0].holder as usize;
        let avoids_leader = |rank: &usize| ![*rank, holder_of(*rank)].contains(&(members.leader as usize));
        let neighbour = (0..5).find(|rank| avoids_leader(&holder_of(*rank))).expect("there is one");
        let (unfit, heir) = (holder_of(neighbour), holder_of(holder_of(neighbour)));
        system.engines[unfit].kill(Loss::Power);
        system.run(Duration::from_secs(5));
        system.sim.partition(&system.engines[unfit], &system.engines[heir]);
        system.engines[unfit].restart();
        system.machines.start(unfit);
        let is_copied = |rank: usize, seconds| {
            system.run(Duration::from_secs(seconds));
            system.members()[rank].copies.iter().any(|copy| copy.is_whole && !copy.serves)
        };
        let by_itself = is_copied(neighbour, 65);
        system.wish(Rebuild::Start(name("tank"))).expect("started");
        [by_itself, is_copied(unfit, 20)]
    };
    assert_eq!([None, Some(Bug::EndlessWait)].map(are_copied), [[true; 2], [false; 2]]);
}

/// Files that appear anywhere during a drain and its undoing are no more than those that the engine had.
#[test]
fn little_more_moves_than_an_engine_has() {
    let system = System::new(0, 5);
    system.do_task(|_, service| make(service));
    system.run(Duration::from_secs(2));
    let files_of = |rank: usize| {
        let files = system.engines[rank].disk().files().into_iter();
        files.filter(|(path, _)| path.contains("pools/")).map(move |(path, bytes)| ((rank, path), bytes))
    };
    let had: u64 = files_of(4).map(|(_, bytes)| bytes).sum();
    for wish in [Rebuild::Drain(vec![4]), Rebuild::Reintegrate(vec![4])] {
        let (before, mut made) = ((0..5).flat_map(files_of).collect::<BTreeMap<_, _>>(), BTreeMap::new());
        let is_drain = matches!(wish, Rebuild::Drain(_));
        system.wish(wish).expect("agreed");
        for _ in 0..100 {
            system.run(Duration::from_millis(100));
            made.extend((0..5).flat_map(files_of).filter(|(file, _)| !before.contains_key(file)));
        }
        let moved: u64 = made.values().sum();
        assert_eq!(system.machines.stand_ins().len(), usize::from(is_drain));
        assert!(moved * 10 <= had * 12 && (moved >= had || !is_drain), "{moved} of {had}");
    }
}
