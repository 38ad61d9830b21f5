//! `sim`: runs seeds of the cluster simulator.

#![forbid(unsafe_code)]

use std::{
    collections::BTreeMap,
    io::{self, Write},
    ops::Range,
    process::{self, ExitCode},
    sync::{
        Mutex,
        atomic::{AtomicBool, AtomicU64, Ordering},
        mpsc,
    },
    thread,
    time::Instant,
};

use clap::Parser;
use daos_sim::{
    CANARIES, Canary, Hits, Options, Outcome, run,
    scale::{self, Cost},
};

/// Prints a line. If nobody reads any more there is nothing left to do.
macro_rules! say {
    ($($text:tt)*) => {
        if writeln!(io::stdout(), $($text)*).is_err() {
            process::exit(1);
        }
    };
}

// After the macro, which they use.
mod disk_seeds;
mod mount_seeds;

/// Simulates an engine or several, and their clients, with faults, and checks what comes of it.
///
/// Exit code 0: no seed broke a rule (with --canary: that of the planted bug). 1: otherwise. 2: wrong arguments.
#[derive(Parser)]
#[command(name = "sim", version)]
struct Arguments {
    /// Runs this seed.
    #[arg(long, conflicts_with = "seeds")]
    seed: Option<u64>,
    /// Runs so many seeds, from --first on.
    #[arg(long, default_value_t = 100)]
    seeds: u64,
    /// The first of them.
    #[arg(long, default_value_t = 1)]
    first: u64,
    /// Simulates three to seven engines that are one system, instead of one.
    #[arg(long)]
    cluster: bool,
    /// With --cluster: an administrator changes the rules of membership beside all faults.
    #[arg(long, requires = "cluster")]
    membership: bool,
    /// Simulates mounts with leases instead. With --scale: measures one stream and one folder with so many targets.
    #[arg(long, conflicts_with_all = ["cluster", "rd_fac"])]
    mounts: bool,
    /// Simulates libraries and mounts that write, cut and remove the same files instead.
    #[arg(long, conflicts_with_all = ["cluster", "mounts", "history", "accounting", "filling", "rogue", "disks", "scale"])]
    sharing: bool,
    /// Simulates changes, rollbacks, streams and a mirror beside a writer instead.
    #[arg(long, conflicts_with_all = ["cluster", "mounts", "scale"])]
    history: bool,
    /// Simulates jobs that count the sizes of a file system beside a writer instead.
    #[arg(long, conflicts_with_all = ["cluster", "mounts", "history", "disks", "scale"])]
    accounting: bool,
    /// Simulates mounts with write-back that fill a pool or a quota instead.
    #[arg(long, conflicts_with_all = ["cluster", "mounts", "history", "accounting", "disks", "scale"])]
    filling: bool,
    /// Simulates a job whose history fills a pool or a quota, beside users who read the past and undo removals, instead.
    #[arg(long, conflicts_with_all = ["cluster", "mounts", "sharing", "history", "accounting", "filling", "rogue", "disks", "scale"])]
    undo: bool,
    /// Simulates a user who sends odd requests and forges records, beside ordinary users, instead.
    #[arg(long, conflicts_with_all = ["cluster", "mounts", "history", "accounting", "filling", "disks", "scale"])]
    rogue: bool,
    /// Simulates disks that go back, lie about flushes or are damaged instead.
    #[arg(long, conflicts_with_all = ["cluster", "mounts", "history", "scale"])]
    disks: bool,
    /// With --disks: every seed plays this story.
    #[arg(long, value_name = "NAME", requires = "disks", value_parser = disk_seeds::story_names())]
    story: Option<String>,
    /// Runs every seed twice; both must have the same hash.
    #[arg(long)]
    twice: bool,
    /// Plants a bug, which must be found; without a name, one bug after another.
    #[arg(long, num_args = 0..=1, default_missing_value = "all", value_parser = canary_names())]
    canary: Option<String>,
    /// Measures messages and time of a leader with so many engines, for instance 100,1000,10000.
    #[arg(long, value_delimiter = ',', value_name = "ENGINES", conflicts_with_all = ["seed", "canary"])]
    scale: Vec<usize>,
    /// With --scale: the pool has so many copies.
    #[arg(long, value_name = "N", default_value_t = 0, requires = "scale", value_parser = 0..=5)]
    rd_fac: i64,
    /// Prints every operation, and what the services log.
    #[arg(long)]
    log: bool,
    /// Prints one JSON object per seed.
    #[arg(short, long)]
    json: bool,
    /// Seeds that run at one time, each in a thread; 0: as many as there are processors.
    #[arg(long, default_value_t = 0)]
    jobs: usize,
}

impl Arguments {
    /// The seeds to run, and how many of them at one time.
    fn seeds_and_jobs(&self) -> (Range<u64>, usize) {
        let seeds = match self.seed {
            Some(seed) => seed..seed.saturating_add(1),
            None => self.first..self.first.saturating_add(self.seeds),
        };
        let jobs = match self.jobs {
            0 => thread::available_parallelism().map_or(1, usize::from),
            jobs => jobs,
        };
        (seeds.clone(), jobs.min((seeds.end - seeds.start) as usize).max(1))
    }

    /// Runs the seeds side by side until an outcome `is_enough`. The outcomes are in order.
    fn run_seeds<T: Send>(
        &self,
        run: impl Fn(u64) -> T + Sync,
        is_enough: impl Fn(&T) -> bool + Sync,
    ) -> Vec<T> {
        let (seeds, jobs) = self.seeds_and_jobs();
        let (next, is_done, outcomes) =
            (AtomicU64::new(seeds.start), AtomicBool::new(false), Mutex::new(BTreeMap::new()));
        let work = || {
            while let seed = next.fetch_add(1, Ordering::Relaxed)
                && seeds.contains(&seed)
                && !is_done.load(Ordering::Relaxed)
            {
                let outcome = run(seed);
                is_done.fetch_or(is_enough(&outcome), Ordering::Relaxed);
                outcomes.lock().expect("no seed has panicked").insert(seed, outcome);
            }
        };
        thread::scope(|scope| (0..jobs).for_each(|_| drop(scope.spawn(work))));
        outcomes.into_inner().expect("no seed has panicked").into_values().collect()
    }
}

/// After so many seeds every fault must have hit.
const SEEDS_FOR_ALL: u64 = 100;

/// Sums over seeds.
#[derive(Default)]
struct Totals {
    seeds: u64,
    failures: u64,
    crashes: u64,
    comparisons: u64,
    refused_reads: u64,
    scrub_passes: u64,
    aggregations: u64,
    cut_short: u64,
    virtual_ms: u64,
    hits: Hits,
}

fn canary_names() -> Vec<&'static str> {
    CANARIES
        .iter()
        .map(|canary| canary.name)
        .chain(mount_seeds::WORLDS.iter().flat_map(|world| world.canaries).map(|(name, ..)| *name))
        .chain(disk_seeds::canaries().map(|(name, _)| name))
        .chain(["all"])
        .collect()
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    if arguments.log {
        let filter = tracing_subscriber::EnvFilter::try_from_default_env().unwrap_or_else(|_| "debug".into());
        tracing_subscriber::fmt().with_env_filter(filter).with_writer(std::io::stderr).without_time().init();
    }
    if arguments.disks || disk_seeds::canaries().any(|(name, _)| arguments.canary.as_deref() == Some(name)) {
        return if disk_seeds::run(&arguments) { ExitCode::SUCCESS } else { ExitCode::FAILURE };
    }
    let is_wanted = |(world, is_named): &(&mount_seeds::World, bool)| {
        *is_named || world.canaries.iter().any(|(name, ..)| arguments.canary.as_deref() == Some(name))
    };
    if let Some((world, _)) = mount_seeds::WORLDS
        .iter()
        .zip([
            arguments.mounts,
            arguments.sharing,
            arguments.history,
            arguments.accounting,
            arguments.filling,
            arguments.undo,
            arguments.rogue,
        ])
        .find(is_wanted)
    {
        return if mount_seeds::run(world, &arguments) { ExitCode::SUCCESS } else { ExitCode::FAILURE };
    }
    if !arguments.scale.is_empty() {
        return tell_costs(&arguments);
    }
    let passed = match &arguments.canary {
        Some(name) => {
            let chosen = CANARIES.iter().filter(|canary| name == "all" || name == canary.name);
            chosen.filter(|canary| !is_noticed(&arguments, canary)).count() == 0
        }
        None => is_flawless(&arguments),
    };
    if passed { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// Prints what systems of some sizes cost.
fn tell_costs(arguments: &Arguments) -> ExitCode {
    if !arguments.json {
        say!(
            "{:>7}  {:<22} {:>10} {:>10} {:>10} {:>9}",
            "Engines",
            "What",
            "Messages",
            "Leader's",
            "KiB",
            "ms"
        );
    }
    for engines in &arguments.scale {
        let costs = match scale::measure_with_copies(*engines, arguments.rd_fac as u8) {
            Ok(costs) => costs,
            Err(stopped) => {
                say!("{engines} engines: {stopped}");
                return ExitCode::FAILURE;
            }
        };
        if arguments.json {
            say!("{}", serde_json::to_string(&costs).expect("plain data"));
            continue;
        }
        for (name, Cost { messages, leader_messages, bytes, ms }) in costs.named() {
            say!(
                "{engines:>7}  {name:<22} {messages:>10} {leader_messages:>10} {:>10} {ms:>9.1}",
                bytes / 1024
            );
        }
    }
    ExitCode::SUCCESS
}

/// Runs seeds until the rule that a planted bug breaks is seen to be broken.
fn is_noticed(arguments: &Arguments, canary: &Canary) -> bool {
    let (mut seeds, mut others, mut noticed) = (0u64, 0u64, false);
    let options = Options {
        log: arguments.log,
        planted: Some(canary.bug),
        cluster: arguments.cluster || canary.cluster,
        membership: arguments.membership,
    };
    let _ = each_seed(arguments, options, |outcome| {
        seeds += 1;
        let Some(violation) = &outcome.violation else { return true };
        noticed = violation.rule == canary.rule;
        others += u64::from(!noticed);
        if noticed || arguments.seed.is_some() {
            say!("seed {}: {:?}: {}", outcome.seed, violation.rule, violation.story);
        }
        !noticed
    });
    let (name, rule) = (canary.name, canary.rule);
    let how = if noticed { "noticed" } else { "NOT NOTICED" };
    say!("canary {name}: {how} by {rule:?} after {seeds} seeds; {others} broke other rules");
    noticed
}

/// Runs seeds; none may break a rule.
#[allow(clippy::disallowed_methods, reason = "how fast it is, is for people; runs know virtual time only")]
fn is_flawless(arguments: &Arguments) -> bool {
    let begun = Instant::now();
    let mut totals = Totals::default();
    let options = Options {
        log: arguments.log,
        planted: None,
        cluster: arguments.cluster,
        membership: arguments.membership,
    };
    let complete = each_seed(arguments, options, |outcome| {
        totals.seeds += 1;
        totals.crashes += outcome.crashes;
        totals.comparisons += outcome.comparisons;
        totals.refused_reads += outcome.refused_reads;
        totals.scrub_passes += outcome.scrub_passes;
        totals.aggregations += outcome.aggregations;
        totals.cut_short += outcome.cut_short;
        totals.virtual_ms += outcome.virtual_ms;
        totals.hits.add_all(&outcome.hits);
        totals.failures += u64::from(outcome.violation.is_some());
        report(&outcome, arguments);
        true
    });
    if !arguments.json {
        let twice = if arguments.twice { ", every seed twice with the same hash" } else { "" };
        let Totals { seeds, failures, crashes, comparisons, refused_reads, virtual_ms, .. } = totals;
        let Totals { scrub_passes, aggregations, cut_short, .. } = totals;
        let seconds = begun.elapsed().as_secs_f64();
        say!(
            "{seeds} seeds, {crashes} engine crashes, {comparisons} comparisons, {refused_reads} reads refused for \
             damage, {failures} failures{twice}"
        );
        say!(
            "{scrub_passes} passes of scrubbers, {aggregations} aggregations; {cut_short} crashes between slices of long \
             work"
        );
        let hits: Vec<_> =
            totals.hits.named(arguments.cluster).map(|(name, hits)| format!("{name} {hits}")).collect();
        say!("faults: {}", hits.join(", "));
        say!(
            "{} s of virtual time in {seconds:.1} s: {:.0} seeds/s",
            virtual_ms / 1000,
            seeds as f64 / seconds
        );
    }
    // So many seeds cause every fault.
    let idle: Vec<_> = totals
        .hits
        .named(arguments.cluster)
        .filter(|(_, hits)| *hits == 0 && totals.seeds >= SEEDS_FOR_ALL)
        .collect();
    for (name, _) in &idle {
        say!("{} seeds, and never \"{name}\": its rules were not checked", totals.seeds);
    }
    complete && totals.failures == 0 && idle.is_empty()
}

/// Runs all seeds, and hands their outcomes on in the order of the seeds, until `next` has seen enough. False if two runs
/// of one seed were not the same.
fn each_seed(arguments: &Arguments, options: Options, mut next: impl FnMut(Outcome) -> bool) -> bool {
    let (seeds, jobs) = arguments.seeds_and_jobs();
    let unclaimed = AtomicU64::new(seeds.start);
    let (sender, outcomes) = mpsc::channel();
    thread::scope(|scope| {
        for _ in 0..jobs {
            let (sender, unclaimed) = (sender.clone(), &unclaimed);
            scope.spawn(move || {
                loop {
                    let seed = unclaimed.fetch_add(1, Ordering::Relaxed);
                    if seed >= seeds.end {
                        return;
                    }
                    let outcome = run(seed, options);
                    let again =
                        (arguments.twice && outcome.violation.is_none()).then(|| run(seed, options).hash);
                    if sender.send((outcome, again)).is_err() {
                        return;
                    }
                }
            });
        }
        drop(sender);
        let (mut early, mut wanted) = (BTreeMap::new(), seeds.start);
        for (outcome, again) in outcomes {
            early.insert(outcome.seed, (outcome, again));
            while let Some((outcome, again)) = early.remove(&wanted) {
                wanted += 1;
                if let Some(again) = again.filter(|again| *again != outcome.hash) {
                    say!(
                        "seed {}: two runs of one seed: {:016x} and {again:016x}",
                        outcome.seed,
                        outcome.hash
                    );
                    return false;
                }
                if !next(outcome) {
                    return false;
                }
            }
        }
        true
    })
}

fn report(outcome: &Outcome, arguments: &Arguments) {
    if arguments.json {
        say!("{}", serde_json::to_string(outcome).expect("plain data"));
        return;
    }
    if let Some(violation) = &outcome.violation {
        say!(
            "seed {}: {:?}: {}\n  replay: cargo run -q -p daos-sim --bin sim -- {}{}--seed {} --log",
            outcome.seed,
            violation.rule,
            violation.story,
            if arguments.cluster { "--cluster " } else { "" },
            if arguments.membership { "--membership " } else { "" },
            outcome.seed
        );
    } else if arguments.seed.is_some() {
        say!(
            "seed {}: hash {:016x}, {} steps, {} ms of virtual time, {} operations, {} comparisons, {} crashes",
            outcome.seed,
            outcome.hash,
            outcome.steps,
            outcome.virtual_ms,
            outcome.operations,
            outcome.comparisons,
            outcome.crashes
        );
    }
}
