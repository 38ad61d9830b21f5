//! A job replaces large files in a small pool, in some seeds under a quota or beside a container that only grows. A quiet user makes and
//! removes small files in another container. A reader looks at the past of both, and takes snapshots of it. Engines lose power.

mod past;
mod writers;

use std::{
    cell::{Cell, RefCell},
    rc::Rc,
    time::Duration,
};

use daos::{DaosError, FormatOptions, Pool, fs::history::UNLISTED_REMOVAL};
use daos_dsm_base::quota_canaries::ONE_BOUND;
use daos_vos::{HOLLOW_AS_HOLE, HOLLOWED_SNAPSHOT};
use daos_xstream::Defect;
use daos_xstream_sim::{Loss, SimEnv, Stopped};

use super::{
    Answers, LIVENESS_MAX, Outcome, Promise, filling::set_quota, history::start, model::Model, system::System,
};
use past::Past;

/// Each planted bug, its name on the command line, and the promise that it must be seen to break.
pub const CANARIES: [(&str, Defect, Promise); 4] = [
    ("one-bound", ONE_BOUND, Promise::SmallHistoryStays),
    ("hollowed-snapshot", HOLLOWED_SNAPSHOT, Promise::SnapshotsAreWhole),
    ("hollow-as-hole", HOLLOW_AS_HOLE, Promise::PastIsTrue),
    ("unlisted-removal", UNLISTED_REMOVAL, Promise::RemovalsAreListed),
];

/// The containers. A quota is on the first.
const BUSY: &str = "home";
const QUIET: &str = "quiet";
const GROWING: &str = "growing";
const VPOOL_BYTES: u64 = 16 << 20;
const QUOTA_BYTES: u64 = 7 << 20;

/// What the job meets first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Limit {
    Pool,
    /// Another container fills the pool with live data, until writes are refused.
    LiveData,
    Quota {
        is_hard: bool,
    },
}

/// What all know.
struct Known {
    model: Model,
    limit: Limit,
    busy: RefCell<Past>,
    quiet: RefCell<Past>,
    /// The bytes that the job has written, and those after which it ends.
    written: Cell<u64>,
    goal: u64,
}

impl AsRef<Model> for Known {
    fn as_ref(&self) -> &Model {
        &self.model
    }
}

/// Runs a seed. With `log` every call and fault is printed.
pub fn run(seed: u64, planted: Option<Defect>, log: bool) -> Outcome {
    let system = System::of_seed(seed);
    planted.into_iter().for_each(|bug| system.sim.plant(bug));
    let limit = match seed % 5 {
        0 | 1 => Limit::Pool,
        2 => Limit::LiveData,
        kind => Limit::Quota { is_hard: kind == 3 },
    };
    let pool_bytes = VPOOL_BYTES * u64::from(system.cores.iter().sum::<u32>());
    let goal = if limit == Limit::Pool { pool_bytes } else { 3 * QUOTA_BYTES };
    let (busy, quiet, written) = Default::default();
    let known = Rc::new(Known { model: Model::new(log), limit, busy, quiet, written, goal });
    if let Err(stopped) = play(&system, &known, pool_bytes) {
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

async fn make_containers(_: &SimEnv, pool: &Pool<SimEnv>, _: &Known) -> Result<(), DaosError> {
    for label in [QUIET, GROWING] {
        pool.container_create_posix(Some(label), FormatOptions::default()).await?;
    }
    Ok(())
}

fn play(system: &System, known: &Rc<Known>, pool_bytes: u64) -> Result<(), Stopped> {
    let (sim, model) = (&system.sim, &known.model);
    let wait_for =
        |has_ended: Rc<Cell<bool>>| sim.run_until(LIVENESS_MAX, || has_ended.get() || model.is_broken());
    system.format(pool_bytes, async |_| Ok(()))?;
    wait_for(start((system, &sim.add_node(1)), known, make_containers))?;
    if let Limit::Quota { is_hard } = known.limit {
        let door = system.door();
        let set = sim.block_on(&sim.add_node(1), async move |env| {
            set_quota(&env, &door, is_hard, QUOTA_BYTES).await
        })?;
        set.unwrap_or_else(|error| model.breach(Promise::NoRefusal, error));
    }
    let quiet = start((system, &sim.add_node(1)), known, writers::quiet);
    if known.limit == Limit::LiveData {
        // A write that finds the pool full takes the history of its own container.
        wait_for(quiet.clone())?;
    }
    let busy = start((system, &sim.add_node(1)), known, writers::busy);
    let growing =
        (known.limit == Limit::LiveData).then(|| start((system, &sim.add_node(1)), known, writers::growing));
    let reader = start((system, &sim.add_node(1)), known, past::read);
    for part in 1..=2 {
        let bytes = known.goal * part / 3 + sim.choose(known.goal / 3);
        sim.run_until(LIVENESS_MAX, || known.written.get() >= bytes || busy.get() || model.is_broken())?;
        if sim.choose(3) > 0 {
            let rank = sim.choose(system.engines.len() as u64) as usize;
            model.note_fault(|| format!("engine {rank} loses power"));
            system.engines[rank].kill(Loss::Power);
            sim.run_for(Duration::from_millis(sim.choose(1500)))?;
            system.start_again(rank)?;
        }
    }
    [quiet, busy].into_iter().chain(growing).try_for_each(wait_for)?;
    model.is_ending.set(true);
    wait_for(reader)?;
    wait_for(start((system, &sim.add_node(1)), known, past::audit))
}
