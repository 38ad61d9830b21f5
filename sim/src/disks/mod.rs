//! Disks go back, lie about flushes, or are damaged. Each seed plays one of the [`STORIES`], with random moments and victims.
//!
//! # Invariants
//!
//! * The model gives up an acknowledged write only where an administrator has: by accepting a loss, or by restoring a backup.
//! * A run is a function of seed and story, so naming the story that a seed has drawn changes nothing.

mod checks;
mod client;
mod cluster;
mod model;
mod stories;

use std::panic::{AssertUnwindSafe, catch_unwind};

use daos_xstream::Defect;
use daos_xstream_sim::Stopped;
use serde::Serialize;

use cluster::Cluster;
pub use stories::STORIES;

/// What is checked.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub enum Promise {
    /// While a newer replica runs nothing is lost, the old one is resynced, and an event names it.
    NewerWins,
    /// A newer replica that was away keeps its files until an administrator decides, and the check fails.
    NewerIsKept,
    /// A vpool whose replicas are all below the floor is not served until the loss is accepted.
    LossIsRefused,
    /// A system that is restored from one backup opens.
    BackupOpens,
    /// A metadata replica that has gone back catches up, and elects no old log.
    MetadataCatchesUp,
    /// All that two replicas have held outlives damage at different places.
    DamageIsRepaired,
    /// A copy whose resync has not ended can be reverted, and has all that it had before.
    OlderStateIsKept,
    /// Clocks that jump cost no history, and are named.
    TimeHolds,
    /// Ordinary failures lose nothing, raise no alarm, and delay no failover.
    NoFalseAlarm,
}

/// A promise was broken.
#[derive(Clone, Debug, Serialize)]
pub struct Breach {
    /// Which.
    pub promise: Promise,
    /// How.
    pub story: String,
}

/// What came of a seed.
#[derive(Clone, Debug, Serialize)]
pub struct Outcome {
    /// The seed.
    pub seed: u64,
    /// The name of its story.
    pub story: &'static str,
    /// The same for every run of the seed. 0 after a panic, and for a story with its own world.
    pub hash: u64,
    /// What went wrong.
    pub breach: Option<Breach>,
}

/// An order of faults, and the promise that it checks.
pub struct Story {
    /// Its name on the command line.
    pub name: &'static str,
    /// Its share of the seeds.
    pub weight: u64,
    /// Any failed check, panic or standstill in the story breaks this.
    pub promise: Promise,
    /// The planted bugs that it must notice.
    pub canaries: &'static [Defect],
    /// How it runs.
    pub play: Play,
}

/// The code of a story.
pub enum Play {
    /// It uses the common cluster.
    OnCluster(fn(&Cluster) -> Checked),
    /// It builds its own world, from a seed and a planted bug.
    Alone(fn(u64, Option<Defect>) -> Result<(), String>),
}

/// The error says what was seen instead of the promise.
type Checked<T = ()> = Result<T, String>;

fn ensure(holds: bool, otherwise: impl FnOnce() -> String) -> Checked {
    if holds { Ok(()) } else { Err(otherwise()) }
}

fn stalled(what: &str) -> impl Fn(Stopped) -> String {
    move |stopped| format!("{what}: {stopped}")
}

impl Story {
    /// The story of a seed. As many consecutive seeds as the sum of the weights play each story by its weight.
    pub fn of_seed(seed: u64) -> &'static Self {
        let rounds = STORIES.iter().map(|story| story.weight).max().unwrap_or(0);
        let turns: Vec<_> =
            (0..rounds).flat_map(|round| STORIES.iter().filter(move |story| story.weight > round)).collect();
        turns[(seed % turns.len() as u64) as usize]
    }

    /// Runs a seed. With `log` every step is printed.
    pub fn run(&self, seed: u64, planted: Option<Defect>, log: bool) -> Outcome {
        let play = || match self.play {
            Play::Alone(play) => (play(seed, planted), 0),
            Play::OnCluster(play) => {
                let cluster = Cluster::new(seed, log);
                planted.into_iter().for_each(|bug| cluster.sim.plant(bug));
                (play(&cluster), cluster.sim.hash())
            }
        };
        let (result, hash) = catch_unwind(AssertUnwindSafe(play)).unwrap_or_else(|panic| {
            let text = panic.downcast_ref::<String>().map(String::as_str);
            let text = text.or_else(|| panic.downcast_ref::<&str>().copied()).unwrap_or("no text");
            (Err(format!("panic: {text}")), 0)
        });
        let breach = result.err().map(|story| Breach { promise: self.promise, story });
        Outcome { seed, story: self.name, hash, breach }
    }
}
