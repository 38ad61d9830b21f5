//! The time until an engine counts as dead, and its changes.

use daos_dsm::{
    client::DsmError,
    rpc::{members::EventKind, properties::SystemProperty, target::Order},
};
use daos_dsm_base::timeout_canaries::*;
use daos_dsm_control::take_over;
use daos_dsm_target::Host;
use daos_xstream::Defect;

use super::*;

const SECOND: Duration = Duration::from_secs(1);

fn try_set(system: &System, seconds: u64) -> Result<Option<u64>, DsmError> {
    let change = SystemProperty::EngineTimeoutSeconds(Some(seconds));
    system.do_task(async move |_, service| {
        Ok(service.system_set_property(change).await?.engine_timeout_seconds)
    })
}

/// Returns when all engines that reach the leader have such a lease.
fn set(system: &System, seconds: u64) {
    assert_eq!(try_set(system, seconds).expect("set"), Some(seconds));
    system.run(SECOND);
}

/// A story about a follower ends well, and badly with the canary.
pub(super) fn check(engines: usize, canary: Defect, ends_well: impl Fn(&System, usize) -> bool) {
    for (seed, is_planted) in seeds_of(0..3).map(|seed| (seed, false)).chain([(0, true)]) {
        let system = System::with_cores(seed, &vec![1; engines], 1);
        if is_planted {
            system.sim.plant(canary);
        }
        assert_eq!(ends_well(&system, (system.leader() + 1) % 3), !is_planted, "seed {seed}");
    }
}

pub(super) fn cut_off(system: &System, rank: usize) {
    for other in (0..system.engines.len()).filter(|other| *other != rank) {
        system.sim.partition(&system.engines[rank], &system.engines[other]);
    }
}

pub(super) fn host(system: &System, rank: usize) -> Rc<Host<SimEnv>> {
    system.engines[rank].env(0).locals().get().expect("it runs")
}

/// Whether an engine has stopped serving when the system goes on without it.
fn is_fenced(system: &System, rank: usize) -> bool {
    let is_missed = |_| {
        system.run(SECOND / 2);
        system.members()[rank].state == MemberState::Excluded
    };
    assert!((0..90).any(is_missed));
    !host(system, rank).is_in_service()
}

fn restart_soon(system: &System, ranks: Range<usize>) -> bool {
    let starts = system.owner.starts.get() + ranks.len() as u64;
    ranks.for_each(|rank| system.restart(rank));
    system.sim.run_until(7 * SECOND, || system.owner.starts.get() == starts).is_ok()
}

#[test]
fn a_frozen_engine_stays_in_until_the_timeout_has_fallen() {
    let system = System::with_cores(0, &[1; 3], 1);
    assert!([0, 1, 31, u64::MAX].iter().all(|seconds| try_set(&system, *seconds).is_err()));
    let stays_in = |rank: usize| {
        let life = host(&system, rank).life();
        system.engines[rank].freeze(6 * SECOND);
        system.run(8 * SECOND);
        let events = system.do_task(async |_, service| service.events().await.expect("an answer"));
        [host(&system, rank).life() == life, events.iter().all(|event| event.kind != EventKind::Silent)]
    };
    set(&system, 10);
    assert_eq!([stays_in((system.leader() + 1) % 3), stays_in(system.leader())], [[true; 2]; 2]);
    set(&system, 2);
    system.run(11 * SECOND);
    assert_eq!(stays_in(system.leader()), [false; 2]);
}

#[test]
fn calls_with_the_default_limit_outlast_the_longest_failover() {
    for step in [0, 1] {
        let system = System::new(0, ENGINES);
        set(&system, 30);
        let told = begin_writing(&system);
        system.run(SECOND / 2);
        system.engines[(system.leader() + step) % 3].kill(Loss::Power);
        system.run(SECOND / 2);
        told.stops.set(true);
        system.do_task(async |_, service| drop(open(&service).await));
        system.sim.run_until(60 * SECOND, || told.ended.get() > WRITERS).expect("all go on");
        let longest = told.longest.take();
        assert!((30 * SECOND..40 * SECOND).contains(&longest), "{longest:?}");
        check_all(&system, &told);
    }
}

#[test]
fn the_next_leader_waits_for_a_lease_of_before_a_fall() {
    check(3, EARLY_BOUND, |system, rank| {
        set(system, 12);
        cut_off(system, rank);
        set(system, 2);
        system.restart(system.leader());
        is_fenced(system, rank)
    });
}

#[test]
fn a_take_over_waits_for_a_rise_that_it_has_missed() {
    check(3, STALE_BOUND, |system, heir| {
        let leader = system.leader();
        set(system, 3);
        system.engines[heir].kill(Loss::Power);
        set(system, 30);
        cut_off(system, 3 - heir - leader);
        system.engines[leader].kill(Loss::Power);
        system.engines[heir].restart();
        let config = system.owner.config(heir).system.expect("a member");
        let taken = system.sim.block_on(&system.engines[heir], async move |env| {
            take_over(&Endpoint::new(&env, EndpointConfig::default()), &config).await
        });
        taken.expect("it ends").expect("taken over");
        system.restart(heir);
        is_fenced(system, 3 - heir - leader)
    });
}

#[test]
fn a_lost_engine_stays_lost_after_a_rise() {
    check(3, UNSETTLING_RISE, |system, rank| {
        system.engines[rank].kill(Loss::Power);
        system.run(3 * SECOND);
        set(system, 30);
        system.do_task(async move |_, service| service.members_replace_forced(rank as u32).await.is_ok())
    });
}

/// Simulated clocks do not drift. So this looks whether changes leave room for it: 20 ms at each end of a tick after 22 s.
#[test]
fn an_engine_that_is_cut_off_keeps_from_the_ends_of_a_tick() {
    check(3, UNCOUNTED_DRIFT, |system, rank| {
        set(system, 30);
        system.owner.copies.set(0);
        assert!(restart_soon(system, rank..rank + 1));
        system.do_task(|_, service| make_on(service, vec![rank as u32]));
        let client = system.sim.add_node(1);
        let service = system.client(&client.env(0));
        let kv = Rc::new(system.sim.block_on(&client, async move |_| open(&service).await).expect("it ends"));
        let longest_ms = || {
            let put = |_| {
                let (kv, begun) = (kv.clone(), system.sim.elapsed());
                let put =
                    system.sim.block_on(&client, async move |_| kv.put(EPOCH_NOW, b"key", b"value").await);
                put.expect("it ends").expect("written");
                let took = system.sim.elapsed() - begun;
                system.run(Duration::from_millis(2));
                took.as_millis()
            };
            (0..100).map(put).max().expect("some")
        };
        assert!(longest_ms() < 30);
        cut_off(system, rank);
        system.run(22 * SECOND);
        longest_ms() >= 44
    });
}

#[test]
fn a_start_of_all_engines_waits_for_no_lease() {
    check(8, UNASKED_CLOCKS, |system, _| {
        set(system, 30);
        restart_soon(system, 0..8)
    });
}

#[test]
fn a_jump_of_time_waits_only_for_engines_that_lack_it() {
    check(5, UNASKED_CLOCKS, |system, rank| {
        let (leader, fast) = (system.leader(), host(system, rank));
        let others = Vec::from_iter((0..5).filter(|other| ![leader, rank].contains(other)));
        set(system, 30);
        cut_off(system, others[0]);
        let jumped = system.sim.block_on(&system.engines[rank], async move |env| {
            let (now, wall) = (env.clock().now(), env.clock().wall());
            fast.obey(Order::Clock {
                ahead: (wall.0 - now.0) / 1_000_000 + 60_000,
                until: (now + SECOND).0,
                margin: Default::default(),
            })
            .await
        });
        jumped.expect("it ends").expect("set");
        system.run(SECOND);
        assert!(!restart_soon(system, others[1]..others[1] + 1), "one engine serves by the old time");
        system.sim.heal_all();
        restart_soon(system, others[1]..others[1] + 1)
    });
}

#[test]
fn slow_answers_renew_a_long_lease() {
    check(3, FIXED_HASTE, |system, rank| {
        set(system, 10);
        let (life, leader) = (host(system, rank).life(), system.leader());
        for _ in 0..40 {
            system.sim.partition(&system.engines[rank], &system.engines[leader]);
            system.run(Duration::from_micros(349_700));
            system.sim.heal_all();
            system.run(Duration::from_micros(300));
        }
        host(system, rank).life() == life
    });
}
