//! A writer changes a file system that keeps no history, lists its changes, rolls it back and sends it, with streams that are cut. A
//! mirror copies it meanwhile, and is killed. Engines lose power and stop in order.

mod copies;
mod tree;
mod writer;

use std::{
    cell::{Cell, RefCell},
    collections::BTreeSet,
    ops::RangeInclusive,
    rc::Rc,
    time::Duration,
};

use daos::{ContainerProperties, DaosError, Epoch, FormatOptions, History, Pool};
use daos_xstream::{
    Bug, Clock,
    Defect::{self, Listed},
    Env, Rng,
};
use daos_xstream_sim::{Loss, Node, SimEnv, Stopped};

use super::{Answers, FAULTS, HARMLESS_MAX, LIVENESS_MAX, Outcome, Promise, model::Model, system::System};

/// Each planted bug, its name on the command line, and the promise that it must be seen to break.
pub const CANARIES: [(&str, Defect, Promise); 4] = [
    ("unnoted-change", Listed(Bug::UnnotedChange), Promise::ChangesAreComplete),
    ("unstopped-freeing", Listed(Bug::UnstoppedFreeing), Promise::UndoIsExact),
    ("unpinned-copy", Listed(Bug::UnpinnedCopy), Promise::CopyShowsOneMoment),
    ("dirty-copy", Listed(Bug::DirtyCopy), Promise::CopyShowsOneMoment),
];

const SOURCE: &str = "source";

/// What all know.
struct Known {
    model: Model,
    /// Digests of all states that the source has had, or is about to have.
    states: RefCell<BTreeSet<u64>>,
    /// Epochs in which a rollback was under way.
    mixed: RefCell<Vec<RangeInclusive<Epoch>>>,
    /// The digest of the last state, once the writer has ended.
    last: Cell<Option<u64>>,
}

impl AsRef<Model> for Known {
    fn as_ref(&self) -> &Model {
        &self.model
    }
}

pub(super) fn below(env: &SimEnv, end: usize) -> usize {
    (env.rng().next_u64() % end as u64) as usize
}

pub(super) async fn pause(env: &SimEnv, milliseconds: usize) {
    env.clock().sleep_until(env.clock().now() + Duration::from_millis(milliseconds as u64)).await;
}

/// Runs a seed. With `log` every call and fault is printed.
pub fn run(seed: u64, planted: Option<Defect>, log: bool) -> Outcome {
    let system = System::of_seed(seed);
    planted.into_iter().for_each(|bug| system.sim.plant(bug));
    let (states, mixed, last) = Default::default();
    let known = Rc::new(Known { model: Model::new(log), states, mixed, last });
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

/// Starts a client. An error of its `life` breaks a promise. The result says whether it has ended.
pub(super) fn start<K: AsRef<Model> + 'static>(
    (system, node): (&System, &Node),
    known: &Rc<K>,
    life: impl AsyncFn(&SimEnv, &Pool<SimEnv>, &K) -> Result<(), DaosError> + Copy + 'static,
) -> Rc<Cell<bool>> {
    let has_ended = Rc::new(Cell::new(false));
    node.start(|env| {
        let (door, known, has_ended) = (system.door(), known.clone(), has_ended.clone());
        async move {
            let live = async { life(&env, &door.client(&env).pool_connect("tank").await?, &known).await };
            if let Err(error) = live.await {
                K::as_ref(&known).breach(Promise::NoRefusal, error.to_string());
            }
            has_ended.set(true);
        }
    });
    has_ended
}

async fn make_source(_: &SimEnv, pool: &Pool<SimEnv>, known: &Known) -> Result<(), DaosError> {
    known.states.borrow_mut().insert(tree::Tree::default().digest());
    let properties = ContainerProperties { history: History::None, ..ContainerProperties::default() };
    pool.container_create_posix_with(Some(SOURCE), properties, FormatOptions::default()).await.map(drop)
}

fn play(system: &System, known: &Rc<Known>) -> Result<(), Stopped> {
    let (sim, model) = (&system.sim, &known.model);
    system.format(384 << 20, async |_| Ok(()))?;
    let wait_for = |has_ended: Rc<Cell<bool>>| sim.run_until(LIVENESS_MAX, || has_ended.get());
    wait_for(start((system, &sim.add_node(1)), known, make_source))?;
    let writer = start((system, &sim.add_node(1)), known, writer::live);
    let reader = start((system, &sim.add_node(1)), known, copies::read);
    let node = sim.add_node(1);
    let mut mirror = start((system, &node), known, copies::mirror);
    let some = |most: Duration| Duration::from_millis(sim.choose(most.as_millis() as u64));
    for _ in 0..FAULTS {
        sim.run_for(some(Duration::from_secs(8)) + Duration::from_secs(2))?;
        let (rank, fault) = (sim.choose(system.engines.len() as u64) as usize, sim.choose(5));
        model.note_fault(|| format!("fault {fault} with the mirror or engine {rank}"));
        match fault {
            0 => {
                sim.partition(&node, &system.engines[rank]);
                sim.run_for(some(HARMLESS_MAX))?;
                sim.heal_all();
            }
            1 | 2 => {
                // Most kills would meet it between two rounds.
                let _ = sim.run_until(Duration::from_secs(5), || model.focus.get().is_some());
                sim.run_for(some(Duration::from_millis(5)))?;
                node.kill(Loss::Process);
                node.restart();
                mirror = start((system, &node), known, copies::mirror);
            }
            _ => {
                if fault == 3 {
                    system.stop_in_order(rank)?;
                }
                system.engines[rank].kill(Loss::Power);
                sim.run_for(some(Duration::from_secs(5)))?;
                system.start_again(rank)?;
            }
        }
        if model.first_breach().is_some() {
            return Ok(());
        }
    }
    sim.run_for(Duration::from_secs(3))?;
    model.is_ending.set(true);
    [writer, reader, mirror].into_iter().try_for_each(wait_for)?;
    match model.first_breach() {
        None => wait_for(start((system, &sim.add_node(1)), known, copies::audit)),
        Some(_) => Ok(()),
    }
}
