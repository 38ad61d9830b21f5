//! An administrator stops engines, sets the repair delay, and watches the vpools.

use daos_xstream::both;
use daos_xstream_sim::seeds_of;

use super::{parity::Coded, *};

impl System {
    fn refusal(&self, ranks: &[usize]) -> String {
        let refusal = self.order_stop(ranks, false).expect_err("data would be away");
        assert_eq!(refusal.status(), Status::IN_USE, "{refusal}");
        refusal.to_string()
    }
}

fn with_pool(engines: usize, copies: u8) -> System {
    let system = System::with_copies(0, engines, copies);
    system.do_task(|_, service| make(service));
    system
}

/// The administrator tries the next engine as soon as the last one is started. Only the leader's refusals keep the data available.
#[test]
fn engines_restart_one_by_one_while_clients_write() {
    for seed in seeds_of(0..2) {
        let system = System::new(seed, ENGINES);
        let (told, mut refusals) = (begin_writing(&system), 0);
        for rank in 0..ENGINES {
            refusals += system.stop(rank, false);
            system.run(Duration::from_secs(8));
            assert!(
                system.vpools().iter().all(|vpool| vpool.primary.is_some_and(|host| host as usize != rank))
            );
            system.start_again(rank);
        }
        system.run(Duration::from_secs(12));
        assert!(refusals > 0 && system.is_healthy(), "{refusals} refusals; {:?}", system.vpools());
        check_all(&system, &told);
    }
}

#[test]
fn a_stop_leaves_a_replica_of_every_vpool_and_a_majority_of_the_metadata() {
    let system = with_pool(5, 1);
    let partner = system.partner(4);
    assert!(system.refusal(&[4, partner]).contains("can serve a part of pool tank"));
    assert!(system.refusal(&[0, 1, 2]).contains("the metadata needs 3"));
    // The leader has not missed it yet.
    system.engines[4].kill(Loss::Power);
    assert!(system.refusal(&[partner]).contains("can serve a part of pool tank"));
    assert_eq!(system.order_stop(&[9], false).map_err(|error| error.status()), Err(Status::NOT_FOUND));
    system.order_stop(&[4], false).expect("it is gone already");
    assert_eq!(system.stop(partner, true), 0, "it is forced");
    system.run(Duration::from_secs(5));
    assert_eq!(system.vpools()[4 * CORES as usize].state, VpoolState::Unavailable);
}

#[test]
fn without_replicas_only_an_engine_without_pools_stops() {
    let system = System::with_copies(0, ENGINES, 0);
    system.do_task(|_, service| make_on(service, vec![0, 1]));
    assert!(system.refusal(&[1]).contains("dmg pool set-prop tank rd_fac:1"));
    assert_eq!(system.stop(2, false), 0, "no pool needs it");
}

#[test]
fn two_stops_at_once_do_not_take_both_replicas() {
    let accepted = |bug: Option<Bug>| {
        let system = with_pool(5, 1);
        bug.into_iter().for_each(|bug| system.sim.plant(bug));
        let partner = system.partner(4) as u32;
        let (one, other) = system.do_task(async move |_, service| {
            both(service.members_stop(vec![4], false), service.members_stop(vec![partner], false)).await
        });
        usize::from(one.is_ok()) + usize::from(other.is_ok())
    };
    assert_eq!(accepted(None), 1);
    assert_eq!(accepted(Some(Bug::ForgottenStop)), 2, "nobody notices the canary");
}

/// The stop was known only to the leader that had accepted it. So the next one let the partner go, too.
#[test]
fn the_next_leader_knows_that_an_engine_is_stopping() {
    let system = with_pool(7, 1);
    let leader = system.leader();
    let rank =
        (0..7).find(|rank| !system.shares(*rank, leader) && !system.shares(system.partner(*rank), leader));
    let rank = rank.expect("a pair that shares nothing with the leader");
    let partner = system.partner(rank);
    system.order_stop(&[rank], false).expect("it may stop");
    system.engines[leader].kill(Loss::Power);
    assert!(system.refusal(&[partner]).contains(&format!("engine {rank} is stopping already")));
}

/// An engine that does not serve has no lease, and counted as running for two seconds after its crash.
#[test]
fn a_drained_engine_that_has_just_crashed_does_not_count_as_a_voter() {
    let system = with_pool(4, 1);
    system.drain(3);
    system.run(Duration::from_secs(5));
    system.engines[3].kill(Loss::Power);
    assert!(system.refusal(&[1]).contains("the metadata needs 3"));
}

/// Primaries closed for the sake of an engine that was stopping, and calls waited until it had started again.
#[test]
fn an_engine_that_is_stopped_before_its_failback_holds_up_no_call() {
    let system = System::new(0, ENGINES);
    let told = begin_writing(&system);
    let rank = (system.leader() + 1) % ENGINES;
    system.stop(rank, false);
    system.run(Duration::from_secs(5));
    system.start_again(rank);
    while system.vpools()[rank * CORES as usize].in_sync.len() < 2 {
        system.run(Duration::from_millis(1));
    }
    told.longest.set(Duration::ZERO);
    assert_eq!(system.stop(rank, false), 0);
    system.run(Duration::from_secs(15));
    assert!(told.longest.get() < Duration::from_secs(1), "{:?}", told.longest.get());
    check_all(&system, &told);
}

/// Between two primaries nobody reports the cells of a vpool.
#[test]
fn a_stop_is_decided_when_no_failover_is_under_way() {
    let system = with_pool(7, 1);
    let lost = (system.leader() + 1) % 7;
    let (partner, other) = (system.partner(lost), (0..7).rfind(|rank| !system.shares(*rank, lost)));
    system.engines[lost].kill(Loss::Power);
    while system.members()[lost].state == MemberState::Joined {
        system.run(Duration::from_millis(10));
    }
    // The next primary opens later than the next reports come.
    system.engines[partner].freeze(Duration::from_millis(100));
    system.order_stop(&[other.expect("one shares nothing with the lost one")], false).expect("it may stop");
    assert!(system.primaries().iter().all(Option::is_some));
}

/// Two copies would let any two engines go, but one cell of parity does not.
#[test]
fn a_stop_leaves_encoded_data_readable() {
    let coded = Coded::filled(5, 2, "EC_4P1GX", None);
    assert!(coded.system.refusal(&[3, 4]).contains("encoded files"));
    assert_eq!(coded.system.stop(4, false), 0, "parity makes up for it");
    assert!(coded.system.refusal(&[3]).contains("encoded files"));
    coded.read().expect("read");
}

#[test]
fn the_repair_delay_says_when_other_engines_get_the_replicas() {
    let system = with_pool(5, 1);
    let places = || system.vpools().into_iter().map(|vpool| vpool.replicas).collect::<Vec<_>>();
    for wrong in [9, 30 * 86_400 + 1] {
        assert_eq!(
            system.set_repair_delay(Some(wrong)).map_err(|error| error.status()),
            Err(Status::INVALID)
        );
    }
    assert_eq!(system.set_repair_delay(Some(60)).expect("set"), Some(60));
    // The next leader knows the delay.
    let (before, leader) = (places(), system.leader() as u32);
    system.engines[leader as usize].kill(Loss::Power);
    system.run(Duration::from_secs(55));
    assert_eq!(places(), before, "nothing moves before that");
    for vpool in system.vpools() {
        assert_eq!(vpool.state == VpoolState::Degraded, vpool.replicas.contains(&leader), "{vpool:?}");
    }
    system.run(Duration::from_secs(20));
    assert!(system.is_healthy(), "by default they wait for ten minutes: {:?}", system.vpools());
    assert_eq!(system.set_repair_delay(None).expect("reset"), None);
}

#[test]
fn a_vpool_shows_its_size_and_that_it_is_lost() {
    let system = with_pool(ENGINES, 0);
    let used = || system.vpools().iter().map(|vpool| vpool.bytes.expect("a size")).sum::<u64>();
    let before = used();
    system.do_task(async |_, service| {
        let bytes = IoBuffer::copy_of(&vec![1; 6 << 20]);
        array(&service).await.write(EPOCH_NOW, 0, bytes).await.1.expect("written");
    });
    assert!((6 << 20..8 << 20).contains(&(used() - before)), "{} bytes more", used() - before);
    system.engines[2].kill(Loss::Power);
    system.run(Duration::from_secs(6));
    let last =
        || system.vpools().pop().map(|vpool| (vpool.ordinal, vpool.state, vpool.bytes, vpool.replicas));
    assert_eq!(last(), Some((5, VpoolState::Unavailable, None, vec![2])));
    system.give_up(2);
    assert_eq!(last(), Some((5, VpoolState::Lost, None, Vec::new())));
    assert_eq!(system.vpools()[0].state, VpoolState::Healthy);
}

/// The leader drops such a secondary only after the next heartbeat of its primary. Meanwhile it called the vpool healthy (`old-disk`, seed 5926).
#[test]
fn a_vpool_is_not_healthy_until_its_restarted_secondary_is_resynced() {
    let system = System::with_cores(0, &[1; 3], 1);
    let leader = system.leader();
    let [first, second] = [1, 2].map(|step| (leader + step) % 3);
    system.make_pool(&[first, second]);
    let vpool = system.primaries().iter().position(|rank| *rank == Some(first)).expect("it serves one");
    for phase_ms in [0, 80, 160] {
        system.run(Duration::from_millis(2000 + phase_ms));
        let starts = system.owner.starts.get();
        system.restart(second);
        let has_joined = || system.owner.starts.get() > starts;
        system.sim.run_until(Duration::from_secs(30), has_joined).expect("it joins");
        system.await_vpools(|vpools| vpools[vpool].state == VpoolState::Healthy);
        for _ in 0..60 {
            assert_eq!(system.vpools()[vpool].state, VpoolState::Healthy);
            system.run(Duration::from_millis(5));
        }
    }
}
