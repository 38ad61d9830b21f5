//! Several mounts with leases, and a client of the library, in one file system. Mounts are frozen, cut off, killed and handed over. Engines lose
//! power and stop in order, so vpools fail over and move.

use std::{collections::BTreeMap, rc::Rc, time::Duration};

use daos_dsp::{
    UNBEQUEATHED_LOCKS,
    mount::{DROPPED_LOCKS, FORGOTTEN_USE},
};
use daos_dsp_service::RESUMED_STALE_LEASE;
use daos_xstream::{
    Bug,
    Defect::{self, Listed},
};
use daos_xstream_sim::{Loss, Node, Stopped};
use serde::Serialize;

pub mod accounting;
mod actor;
pub mod counting;
pub mod crowd;
pub mod filling;
mod handover;
pub mod history;
mod model;
mod rereading;
mod restart;
pub mod rogue;
pub mod scaling;
pub mod sharing;
mod system;
pub mod undo;
mod work;

pub use model::{Breach, Promise};

use actor::{Actor, Way};
use model::Model;
use restart::Legacy;
use system::System;

/// Faults of one run, each followed by a pause.
const FAULTS: u64 = 4;
/// A mount that is silent for less keeps its handle. The service waits ten seconds, of which a reconnect may take some.
const HARMLESS_MAX: Duration = Duration::from_secs(3);
const EVICTING: Duration = Duration::from_secs(14);
/// How long work may take to end once faults have stopped.
const LIVENESS_MAX: Duration = Duration::from_secs(120);

/// Each planted bug, its name on the command line, and the promise that it must be seen to break.
pub const CANARIES: [(&str, Defect, Promise); 9] = [
    ("unrecalled-lease", Listed(Bug::UnrecalledLease), Promise::NoStaleRead),
    ("unstored-session", Listed(Bug::UnstoredSession), Promise::NoStaleRead),
    ("unflushed-sync", Listed(Bug::UnflushedSync), Promise::SyncedStays),
    ("unrevoked-lease", Listed(Bug::UnrevokedLease), Promise::NoLateWrite),
    ("early-rename", Listed(Bug::EarlyRename), Promise::RenamedIsWhole),
    ("dropped-locks", DROPPED_LOCKS, Promise::OneLockHolder),
    ("forgotten-use", FORGOTTEN_USE, Promise::RemovalFreesAll),
    ("resumed-stale-lease", RESUMED_STALE_LEASE, Promise::NoStaleRead),
    ("unbequeathed-locks", UNBEQUEATHED_LOCKS, Promise::OneLockHolder),
];

/// How often each procedure has answered with each status.
pub type Answers = BTreeMap<&'static str, BTreeMap<&'static str, u64>>;

/// What came of a seed.
#[derive(Clone, Debug, Serialize)]
pub struct Outcome {
    /// The seed.
    pub seed: u64,
    /// The same for every run of the seed.
    pub hash: u64,
    /// Calls that have returned.
    pub operations: u64,
    /// Answers that a mount gave from its cache.
    pub leased: u64,
    /// Mounts whose handle was evicted.
    pub evictions: u64,
    /// What a rogue was told.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub answers: Answers,
    /// The first promise that was broken.
    pub breach: Option<Breach>,
}

/// A client's machine, and its present life.
struct Client {
    node: Node,
    actor: Rc<Actor>,
}

/// Runs a seed. With `log` every call and fault is printed.
pub fn run(seed: u64, planted: Option<Defect>, log: bool) -> Outcome {
    let system = System::of_seed(seed);
    planted.into_iter().for_each(|bug| system.sim.plant(bug));
    let model = Rc::new(Model::new(log));
    if let Err(stopped) = play(&system, &model) {
        model.breach(Promise::Liveness, stopped.to_string());
    }
    let (operations, leased, evictions) = (model.operations.get(), model.leased.get(), model.evictions.get());
    Outcome {
        seed,
        hash: system.sim.hash(),
        operations,
        leased,
        evictions,
        answers: Answers::new(),
        breach: model.first_breach(),
    }
}

fn play(system: &System, model: &Rc<Model>) -> Result<(), Stopped> {
    let sim = &system.sim;
    system.format(192 << 20, work::prepare)?;
    let ways =
        [Way::WriteBack, [Way::WriteBack, Way::Default][sim.choose(2) as usize], Way::Default, Way::Library];
    let begin = |home: usize, node: Node| {
        let actor = Actor::new(model, ways[home], home);
        actor.start(system, &node);
        Client { node, actor }
    };
    let mut clients: Vec<Client> = (0..ways.len()).map(|home| begin(home, sim.add_node(1))).collect();
    let some = |most: Duration| Duration::from_millis(sim.choose(most.as_millis() as u64));
    for _ in 0..FAULTS {
        sim.run_for(some(Duration::from_secs(4)) + Duration::from_millis(500))?;
        let (home, rank) = (sim.choose(3) as usize, sim.choose(system.engines.len() as u64) as usize);
        let (client, engine, fault) = (&clients[home], &system.engines[rank], sim.choose(8));
        model.note_fault(|| format!("fault {fault} with client {home} or engine {rank}"));
        model.focus.set(matches!(fault, 1 | 7).then_some(home));
        match fault {
            0 | 1 => {
                let time = if fault == 0 { some(HARMLESS_MAX) } else { EVICTING };
                if time == EVICTING {
                    model.doom(client.actor.life.get());
                }
                client.node.freeze(time);
                sim.run_for(time)?;
            }
            2 => {
                sim.partition(&client.node, engine);
                sim.run_for(some(HARMLESS_MAX))?;
                sim.heal_all();
            }
            3 => {
                model.doom(client.actor.life.get());
                client.node.kill(Loss::Process);
                client.node.restart();
                clients[home] = begin(home, client.node.clone());
            }
            // The engine is back before the mount can tell it of its leases.
            7 => {
                client.node.freeze(HARMLESS_MAX);
                engine.kill(Loss::Process);
                system.start_again(rank)?;
                sim.run_for(Duration::from_secs(1))?;
            }
            _ => {
                if fault == 4 {
                    system.stop_in_order(rank)?;
                }
                engine.kill(Loss::Power);
                sim.run_for(some(Duration::from_secs(5)))?;
                system.start_again(rank)?;
            }
        }
        model.focus.set(None);
        model.note_fault(|| "the fault is over".to_owned());
        if model.first_breach().is_some() {
            return Ok(());
        }
    }
    sim.run_for(Duration::from_secs(3))?;
    match sim.choose(4) {
        0 => reread(system, model)?,
        1 => clients.push(restart_in_place(system, model)?),
        _ => {}
    }
    model.is_ending.set(true);
    sim.run_until(LIVENESS_MAX, || clients.iter().all(|client| client.actor.has_ended.get()))?;
    let auditor = Actor::new(model, Way::Audit, 0);
    auditor.start(system, &sim.add_node(1));
    sim.run_until(LIVENESS_MAX, || auditor.has_ended.get())
}

/// One more mount reads with pauses. In half of the runs an engine loses power meanwhile.
fn reread(system: &System, model: &Rc<Model>) -> Result<(), Stopped> {
    let (sim, reader) = (&system.sim, Actor::new(model, Way::Rereading, 0));
    reader.start(system, &sim.add_node(1));
    if sim.choose(2) == 0 {
        sim.run_for(Duration::from_millis(3000 + sim.choose(15_000)))?;
        let rank = sim.choose(system.engines.len() as u64) as usize;
        model.note_fault(|| format!("engine {rank} loses power"));
        system.engines[rank].kill(Loss::Power);
        sim.run_for(Duration::from_millis(sim.choose(5000)))?;
        system.start_again(rank)?;
        model.note_fault(|| "the fault is over".to_owned());
    }
    sim.run_until(LIVENESS_MAX, || reader.has_ended.get())
}

/// One more mount is killed twice, and restarted at once.
fn restart_in_place(system: &System, model: &Rc<Model>) -> Result<Client, Stopped> {
    let (sim, legacy) = (&system.sim, Rc::new(Legacy::default()));
    let node = sim.add_node(1);
    let live = || {
        let actor = Actor::new(model, Way::Default, 0);
        actor.legacy.get_or_init(|| legacy.clone());
        actor.start(system, &node);
        sim.run_until(LIVENESS_MAX, || legacy.is_taken.take() || model.is_broken())?;
        sim.run_for(Duration::from_millis(sim.choose(4000))).map(|()| actor)
    };
    let mut actor = live()?;
    for _ in 0..2 {
        model.log(|| "the mount with the lock is killed".to_owned());
        model.doom(actor.life.get());
        node.kill(Loss::Process);
        node.restart();
        actor = live()?;
    }
    legacy.is_last.set(true);
    Ok(Client { node, actor })
}
