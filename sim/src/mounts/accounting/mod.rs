//! A writer changes a file system that keeps no history, and compares its sums with a model. Two jobs count it at the same time, and
//! are cut off and killed. Engines lose power and stop in order.

mod tree;
mod writer;

use std::{cell::Cell, rc::Rc, time::Duration};

use daos::{Container, ContainerProperties, DaosError, FormatOptions, History, OpenOptions, Pool};
use daos_dsp::accounting::{Account, COUNTED_TWICE, Round, RoundKind, UNCOUNTED_GROWTH};
use daos_xstream::{Defect, race};
use daos_xstream_sim::{Loss, SimEnv, Stopped};

use super::{
    Answers, FAULTS, HARMLESS_MAX, LIVENESS_MAX, Outcome, Promise,
    history::{below, pause, start},
    model::Model,
    system::System,
};

/// Each planted bug, its name on the command line, and the promise that it must be seen to break.
pub const CANARIES: [(&str, Defect, Promise); 2] = [
    ("counted-twice", COUNTED_TWICE, Promise::SumsAreExact),
    ("uncounted-growth", UNCOUNTED_GROWTH, Promise::SumsAreExact),
];

const COUNTED: &str = "counted";
/// Kills of a job that are one fault.
const KILLS: usize = 4;

/// What all know.
struct Known {
    model: Model,
    /// Odd while a round has a reason to count everything: at first, and after a rollback or the loss of a snapshot.
    disruptions: Cell<u64>,
}

impl AsRef<Model> for Known {
    fn as_ref(&self) -> &Model {
        &self.model
    }
}

impl Known {
    /// Runs a round. It counts everything again if its sums make no sense, so that would hide a bug.
    async fn account(&self, container: &Container<SimEnv>, job: Option<usize>) -> Result<Round, DaosError> {
        let (before, files) = (self.disruptions.get(), container.mount().await?);
        let round = files.account(&mut |_| self.model.focus.set(job)).await;
        self.model.log(|| format!("job {job:?}: {round:?}"));
        let round = round?;
        if round.kind == RoundKind::Everything && before.is_multiple_of(2) && before == self.disruptions.get()
        {
            self.model.breach(Promise::RoundsAreCheap, format!("{round:?} without a reason"));
        }
        Ok(round)
    }
}

/// Runs a seed. With `log` every call and fault is printed.
pub fn run(seed: u64, planted: Option<Defect>, log: bool) -> Outcome {
    let system = System::of_seed(seed);
    planted.into_iter().for_each(|bug| system.sim.plant(bug));
    let known = Rc::new(Known { model: Model::new(log), disruptions: Cell::new(1) });
    if let Err(stopped) = play(&system, &known) {
        known.model.breach(Promise::Liveness, stopped.to_string());
    }
    let (operations, breach) = (known.model.operations.get(), known.model.first_breach());
    Outcome {
        seed,
        hash: system.sim.hash(),
        operations,
        leased: 0,
        evictions: 0,
        answers: Answers::new(),
        breach,
    }
}

async fn make(env: &SimEnv, pool: &Pool<SimEnv>, _: &Known) -> Result<(), DaosError> {
    let properties = ContainerProperties { history: History::None, ..ContainerProperties::default() };
    let format = FormatOptions { packed_attributes: below(env, 4) > 0, ..FormatOptions::default() };
    pool.container_create_posix_with(Some(COUNTED), properties, format).await.map(drop)
}

/// Returns when a job has stored sums. A round that is dropped then has not ended yet; a kill seldom hits that moment.
async fn new_sums(
    env: &SimEnv,
    container: &Container<SimEnv>,
    known: &Known,
    job: usize,
) -> Result<(), DaosError> {
    let (files, users) = (container.mount().await?, [0, 1, 2].map(Account::User));
    let before = files.quotas_of(&users).await?;
    known.model.focus.set(None);
    while known.model.focus.get() != Some(job) {
        pause(env, 1).await;
    }
    while files.quotas_of(&users).await? == before {}
    Ok(())
}

/// A round may fail beside a fault or a rollback.
async fn count(env: &SimEnv, pool: &Pool<SimEnv>, known: &Known, job: usize) -> Result<(), DaosError> {
    while !known.model.is_ending.get() {
        if let Ok(container) = pool.container_open(COUNTED, OpenOptions::WRITE).await {
            let round = known.account(&container, Some(job));
            match below(env, 3) {
                0 => drop(race(round, new_sums(env, &container, known, job)).await),
                _ => drop(round.await),
            }
            let _ = container.close().await;
        }
        pause(env, below(env, 1500)).await;
    }
    Ok(())
}

fn play(system: &System, known: &Rc<Known>) -> Result<(), Stopped> {
    let (sim, model) = (&system.sim, &known.model);
    system.format(384 << 20, async |_| Ok(()))?;
    let wait_for = |has_ended: Rc<Cell<bool>>| sim.run_until(LIVENESS_MAX, || has_ended.get());
    wait_for(start((system, &sim.add_node(1)), known, make))?;
    let writer = start((system, &sim.add_node(1)), known, writer::live);
    let nodes = [sim.add_node(1), sim.add_node(1)];
    let begin = |job: usize| {
        start((system, &nodes[job]), known, async move |env, pool, known| count(env, pool, known, job).await)
    };
    let mut jobs = [begin(0), begin(1)];
    let some = |most: Duration| Duration::from_micros(sim.choose(most.as_micros() as u64));
    for _ in 0..FAULTS {
        sim.run_for(some(Duration::from_secs(4)) + Duration::from_secs(1))?;
        let (rank, fault) = (sim.choose(system.engines.len() as u64) as usize, sim.choose(6));
        model.note_fault(|| format!("fault {fault} with a job or engine {rank}"));
        match fault {
            0 => {
                sim.partition(&nodes[0], &system.engines[rank]);
                sim.run_for(some(HARMLESS_MAX))?;
                sim.heal_all();
            }
            1..4 => {
                for _ in 0..KILLS {
                    // Most kills would meet no job that is about to store its sums.
                    model.focus.set(None);
                    let _ = sim.run_until(Duration::from_secs(3), || model.focus.get().is_some());
                    let job = model.focus.get().unwrap_or(0);
                    sim.run_for(some(Duration::from_millis(3)))?;
                    nodes[job].kill(Loss::Process);
                    nodes[job].restart();
                    jobs[job] = begin(job);
                }
            }
            _ => {
                if fault == 4 {
                    system.stop_in_order(rank)?;
                }
                system.engines[rank].kill(Loss::Power);
                sim.run_for(some(Duration::from_secs(5)))?;
                system.start_again(rank)?;
            }
        }
        model.note_fault(|| "the fault is over".to_owned());
        if model.first_breach().is_some() {
            return Ok(());
        }
    }
    model.is_ending.set(true);
    jobs.into_iter().chain([writer]).try_for_each(wait_for)?;
    wait_for(start((system, &sim.add_node(1)), known, audit))
}

/// An idle container costs no round, and keeps one snapshot.
async fn audit(env: &SimEnv, pool: &Pool<SimEnv>, known: &Known) -> Result<(), DaosError> {
    let container = pool.container_open(COUNTED, OpenOptions::WRITE).await?;
    container.mount().await?.mkdir("/last", super::system::attributes()).await?;
    let last = known.account(&container, None).await?;
    pause(env, 2000).await;
    let idle = known.account(&container, None).await?;
    let mut kept = container.snapshot_list().await?;
    kept.retain(daos_dsp::accounting::is_own_snapshot);
    if (idle.kind, idle.epoch, kept.len()) != (RoundKind::Unchanged, last.epoch, 1) {
        known.model.breach(Promise::RoundsAreCheap, format!("{idle:?} after {last:?}, with {kept:?}"));
    }
    container.close().await
}
