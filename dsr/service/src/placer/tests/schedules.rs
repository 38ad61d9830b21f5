//! Random pools under random disturbances: planning comes to rest, and the pool is then as good as it can be.

use std::collections::BTreeSet;

use daos_dsm_base::replication::table::{Event, Presence, Replica, State};
use daos_xstream::SplitMix64;

use super::leader::{Leader, Machine};

/// `PLACER_SEEDS` asks for another number.
const SEEDS: u64 = 200;
const DISTURBANCES: usize = 16;

/// Names the seed of a failure.
struct Seed(u64);

impl Drop for Seed {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("seed {}", self.0);
        }
    }
}

fn disturb(leader: &mut Leader, machine: impl Fn() -> Machine) {
    let rank = leader.random.below(leader.machines.len() as u64) as u32;
    let ordinal = leader.random.below(leader.view.rows.len() as u64) as usize;
    let is_in = leader.engine(rank).life().is_some();
    match leader.random.below(16) {
        0 => leader.set_presence(rank, Presence::Away),
        1 | 2 => leader.set_presence(rank, Presence::Gone),
        3 => leader.start(rank),
        4..=6 => {
            let absent = leader.view.engines.iter().filter(|(_, engine)| engine.life().is_none());
            let absent = absent.map(|(rank, _)| *rank).min_by_key(|absent| absent ^ rank);
            leader.start(absent.unwrap_or(rank));
        }
        7 => leader.engine(rank).is_drained ^= true,
        8 => leader.engine(rank).is_stopping = is_in,
        9 => leader.view.is_paused ^= true,
        10 => leader.view.rd_fac = leader.random.below(3) as u8,
        11 if leader.machines.len() < 8 => {
            leader.account();
            leader.grow(&[machine()]);
        }
        12 => {
            // A new leader, which has not heard of one engine yet.
            leader.view.hints.fill(Default::default());
            let presence = std::mem::replace(&mut leader.engine(rank).presence, Presence::Unknown);
            leader.plan();
            leader.engine(rank).presence = presence;
        }
        13 if !is_in => {
            (0..leader.view.rows.len()).for_each(|ordinal| _ = leader.happen(ordinal, &Event::GivenUp(rank)))
        }
        _ => fail_replica(leader, ordinal),
    }
}

fn fail_replica(leader: &mut Leader, ordinal: usize) {
    let replicas = &leader.view.rows[ordinal].replicas;
    let Some(&replica) = replicas.get(leader.random.below(replicas.len() as u64) as usize) else { return };
    let event = match replica.state.is_primary() {
        true => Event::Ended { term: replica.number, is_damaged: true },
        false => Event::Dropped(replica.number),
    };
    if leader.is_alive(&replica) && leader.happen(ordinal, &event) {
        let hints = &mut leader.view.hints[ordinal];
        hints.resting.insert(replica.engine);
        hints.unfit.extend((leader.random.below(2) == 0).then_some(replica.engine));
    }
}

/// Ends all that does not last: pauses, rests, stops, and the wait for an engine.
fn let_time_pass(leader: &mut Leader) {
    leader.view.is_paused = false;
    leader.view.hints.iter_mut().for_each(|hints| hints.resting.clear());
    for rank in 0..leader.machines.len() as u32 {
        if leader.engine(rank).is_stopping || leader.engine(rank).presence == Presence::Away {
            match leader.random.below(3) {
                0 => leader.set_presence(rank, Presence::Gone),
                _ => leader.start(rank),
            }
        }
    }
}

fn check_stopping_engines_are_free(leader: &Leader) {
    for row in leader.view.rows.iter().filter(|row| row.primary().is_some()) {
        for replica in row.kept().filter(|replica| leader.view.engines[&replica.engine].is_stopping) {
            assert!(!replica.state.is_complete() && !replica.state.is_mirrored(), "{row:?}");
        }
    }
}

fn check_at_rest(leader: &Leader) {
    let engines = &leader.view.engines;
    let is_in = |rank: u32| engines[&rank].life().is_some();
    let may_move = leader.view.rows.iter().all(|row| row.is_lost() || row.serving().is_some());
    for (row, hints) in leader.view.rows.iter().zip(&leader.view.hints) {
        let Some(primary) = row.serving() else {
            assert!(
                !row.kept().any(|replica| replica.state.is_complete() && is_in(replica.engine)),
                "{row:?}"
            );
            continue;
        };
        let is_fit = |rank: u32| is_in(rank) && !engines[&rank].is_drained && !hints.unfit.contains(&rank);
        let good: Vec<&Replica> = row.kept().filter(|replica| is_fit(replica.engine)).collect();
        for replica in &good {
            assert!(replica.state.is_complete() && leader.is_alive(replica), "{row:?}");
            assert!(!replica.is_retiring && is_fit(primary.engine), "{row:?}");
        }
        assert!(!row.replicas.iter().any(|one| one.state == State::Leaving && is_in(one.engine)), "{row:?}");
        let could_take =
            |rank: &u32| is_fit(*rank) && row.on(*rank).is_none() && engines[rank].free_bytes != Some(0);
        if good.len() < leader.wanted() {
            assert!(!engines.keys().any(could_take), "{row:?} lacks a replica");
        } else {
            assert_eq!(row.kept().count(), leader.wanted(), "{row:?}");
            let rack = |rank: u32| leader.machines[rank as usize].rack;
            let racks = BTreeSet::from_iter(good.iter().map(|replica| rack(replica.engine)));
            let is_safer = |rank: &u32| could_take(rank) && !racks.contains(&rack(*rank));
            assert!(
                !may_move || racks.len() == good.len() || !engines.keys().any(is_safer),
                "{row:?} is crowded"
            );
        }
    }
}

#[test]
fn planning_comes_to_rest_with_all_replicas_that_are_possible() {
    let seeds = std::env::var("PLACER_SEEDS").map_or(SEEDS, |text| text.parse().unwrap());
    for seed in 0..seeds {
        let (_named, random) = (Seed(seed), SplitMix64::new(!seed));
        let (racks, sizes, per_target) = (1 + random.below(3), 1 + random.below(3), 1 + random.below(2));
        let (rd_fac, is_tight) = (random.below(3), random.below(2) == 0);
        let machine = || {
            let targets = 1 + random.below(sizes);
            let room = is_tight.then(|| targets * per_target * (rd_fac + 1) + random.below(4));
            Machine { rack: random.below(racks) as u32, targets: targets as u32, room }
        };
        let machines: Vec<Machine> = (0..3 + random.below(4)).map(|_| machine()).collect();
        let Some(mut leader) = Leader::try_new(seed, &machines, per_target as u32, rd_fac as u8) else {
            assert!(is_tight);
            continue;
        };
        for count in 1..=DISTURBANCES {
            disturb(&mut leader, machine);
            for _ in 0..random.below(4) {
                leader.plan();
                leader.work(2);
            }
            if count % 8 == 0 {
                leader.settle();
                check_stopping_engines_are_free(&leader);
                let_time_pass(&mut leader);
                leader.settle();
                check_at_rest(&leader);
            }
        }
    }
}
