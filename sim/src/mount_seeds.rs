//! `sim --mounts`, `--sharing`, `--history`, `--accounting`, `--filling`, `--undo` and `--rogue`: seeds, canaries and rates of file systems.

use std::{
    io::{self, Write},
    process,
};

use daos_sim::mounts::{self, Outcome, Promise, accounting, filling, history, rogue, scaling, sharing, undo};
use daos_xstream::Defect;

use crate::Arguments;

/// A simulation of file systems.
pub struct World {
    flag: &'static str,
    run: fn(u64, Option<Defect>, bool) -> Outcome,
    pub canaries: &'static [(&'static str, Defect, Promise)],
}

pub static WORLDS: [World; 7] = [
    World { flag: "--mounts", run: mounts::run, canaries: &mounts::CANARIES },
    World { flag: "--sharing", run: sharing::run, canaries: &sharing::CANARIES },
    World { flag: "--history", run: history::run, canaries: &history::CANARIES },
    World { flag: "--accounting", run: accounting::run, canaries: &accounting::CANARIES },
    World { flag: "--filling", run: filling::run, canaries: &filling::CANARIES },
    World { flag: "--undo", run: undo::run, canaries: &undo::CANARIES },
    World { flag: "--rogue", run: rogue::run, canaries: &rogue::CANARIES },
];

/// Does what the arguments say. True: all went well.
pub fn run(world: &World, arguments: &Arguments) -> bool {
    match &arguments.canary {
        _ if !arguments.scale.is_empty() => tell_rates(arguments),
        None => is_flawless(world, arguments),
        Some(wanted) => {
            let chosen: Vec<_> =
                world.canaries.iter().filter(|(name, ..)| wanted == "all" || wanted == name).collect();
            let is_noticed = |(name, bug, promise): &&&(&str, Defect, Promise)| {
                let breaks = |outcome: &Outcome| {
                    outcome.breach.as_ref().is_some_and(|breach| breach.promise == *promise)
                };
                let outcomes =
                    arguments.run_seeds(|seed| (world.run)(seed, Some(*bug), arguments.log), breaks);
                let first = outcomes.iter().find(|outcome| breaks(outcome));
                let how = first
                    .map_or("NOT NOTICED".to_owned(), |outcome| format!("noticed in seed {}", outcome.seed));
                say!("canary {name}: {how} by {promise:?}");
                first.is_some()
            };
            !chosen.is_empty() && chosen.iter().filter(is_noticed).count() == chosen.len()
        }
    }
}

fn is_flawless(world: &World, arguments: &Arguments) -> bool {
    let (outcomes, mut failures) =
        (arguments.run_seeds(|seed| (world.run)(seed, None, arguments.log), |_| false), 0);
    for Outcome { seed, hash, breach, .. } in &outcomes {
        let differs = arguments.twice && (world.run)(*seed, None, false).hash != *hash;
        match breach {
            Some(breach) => say!(
                "seed {seed}: {:?}: {}\n  replay: sim {} --seed {seed} --log",
                breach.promise,
                breach.story,
                world.flag
            ),
            None if differs => say!("seed {seed}: two runs have different hashes"),
            None => continue,
        }
        failures += 1;
    }
    for name in rogue::shallow_procedures(&outcomes).into_iter().filter(|_| world.flag == "--rogue") {
        say!("no request of {name} got as far as it may; give its generator better hints");
        failures += 1;
    }
    if arguments.json {
        outcomes.iter().for_each(|outcome| say!("{}", serde_json::to_string(outcome).expect("plain data")));
    } else {
        let sum = |count: fn(&Outcome) -> u64| outcomes.iter().map(count).sum::<u64>();
        let (steps, leased, evicted) =
            (sum(|seed| seed.operations), sum(|seed| seed.leased), sum(|seed| seed.evictions));
        let of_mounts = format!("{leased} names believed by a kernel, {evicted} evictions, ");
        let of_mounts = if world.flag == "--mounts" { &of_mounts } else { "" };
        say!("{} seeds, {steps} steps, {of_mounts}{failures} failures", outcomes.len());
    }
    failures == 0
}

fn tell_rates(arguments: &Arguments) -> bool {
    if !arguments.json {
        say!(
            "{:>7} {:>16} {:>6} {:>15} {:>6} {:>21} {:>11} {:>27}",
            "Targets",
            "MiB/s: SX, write",
            "read",
            "widening, write",
            "read",
            "Creates/s: slow cores",
            "slow drives",
            "slow cores, 64 callers each"
        );
    }
    for targets in &arguments.scale {
        match scaling::measure(*targets) {
            Ok(rates) if arguments.json => say!("{}", serde_json::to_string(&rates).expect("plain data")),
            Ok(rates) => say!(
                "{targets:>7} {:>16.1} {:>6.1} {:>15.1} {:>6.1} {:>21.0} {:>11.0} {:>27.0}",
                rates.write_mib_per_second,
                rates.read_mib_per_second,
                rates.widening_write_mib_per_second,
                rates.widening_read_mib_per_second,
                rates.creates_per_second,
                rates.creates_per_second_on_slow_drives,
                rates.creates_per_second_by_more_callers
            ),
            Err(stopped) => {
                say!("{targets} targets: {stopped}");
                return false;
            }
        }
    }
    true
}
