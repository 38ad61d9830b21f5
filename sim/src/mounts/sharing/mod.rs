//! Libraries and mounts on the same few files. They write, cut, append, rename and remove. Clients idle, freeze and die.
//! Engines crash and stop in order.
//!
//! `client` has the work, `access` the calls, `history` the rules, and `audit` the end of a run.

use std::{
    cell::{Cell, RefCell, RefMut},
    collections::BTreeMap,
    rc::Rc,
    time::Duration,
};

use daos_dsm_control::ServiceConfig;
use daos_dsp::{KEPT_MARK, OVERSTAYED_PROMISE};
use daos_dsp_service::{BROKEN_PROMISE, NARROW_REMOVAL, UNNOTICED_READER};
use daos_types::ObjectId;
use daos_xstream::{
    Bug,
    Defect::{self, Listed},
    sync::Notify,
};
use daos_xstream_sim::{Loss, Node, Simulation, Stopped};

mod access;
mod audit;
mod client;
mod history;

use super::{
    Answers, EVICTING, HARMLESS_MAX, LIVENESS_MAX, Outcome,
    model::{Model, Promise},
    system::{System, attributes},
};
use access::{FOLDERS, Slot};
use client::{Client, Way};
use history::History;

const FAULTS: u64 = 4;
/// How long a fault waits for a busy moment.
const AIMING_MAX: Duration = Duration::from_secs(2);

/// Each planted bug, its name on the command line, and the promise that it must be seen to break.
pub const CANARIES: [(&str, Defect, Promise); 7] = [
    ("overstayed-promise", OVERSTAYED_PROMISE, Promise::NoStaleRead),
    ("broken-promise", BROKEN_PROMISE, Promise::NoStaleRead),
    ("unnoticed-reader", UNNOTICED_READER, Promise::SizeCoversWrites),
    ("unwidened-file", Listed(Bug::ForgottenWidth), Promise::SizeCoversWrites),
    ("unwidened-cut", Listed(Bug::ForgottenWidth), Promise::CutStays),
    ("kept-mark", KEPT_MARK, Promise::SizeIsStored),
    ("narrow-removal", NARROW_REMOVAL, Promise::RemovalFreesAll),
];

/// What all clients share, outside the world.
struct Scene {
    sim: Simulation,
    model: Model,
    files: RefCell<BTreeMap<ObjectId, History>>,
    /// How many names there are.
    slots: u64,
    /// The longest time between two files of one task.
    rest_max: Duration,
    /// The name to which some task shall turn at once.
    nudge: Cell<Option<Slot>>,
    nudged: Notify,
    nudges: Cell<u64>,
    /// Clients that were killed.
    deaths: Cell<u64>,
}

impl Scene {
    fn file(&self, object: ObjectId) -> RefMut<'_, History> {
        RefMut::map(self.files.borrow_mut(), |files| {
            let number = files.len();
            files.entry(object).or_insert_with(|| {
                History::new(format!("file {number} ({})", daos_dsr::class::class_name(object.class())))
            })
        })
    }

    fn nudge(&self, slot: Slot) {
        self.nudge.set(Some(slot));
        self.nudges.update(|nudges| nudges + 1);
        self.nudged.notify_all();
    }
}

/// Runs a seed. With `log` every call and fault is printed.
pub fn run(seed: u64, planted: Option<Defect>, log: bool) -> Outcome {
    let system = System::of_seed(seed);
    let sim = &system.sim;
    planted.into_iter().for_each(|bug| sim.plant(bug));
    let scene = Rc::new(Scene {
        sim: sim.clone(),
        model: Model::new(log),
        files: RefCell::default(),
        slots: 2 + sim.choose(5),
        rest_max: Duration::from_millis(1000 << sim.choose(3)),
        nudge: Cell::new(None),
        nudged: Notify::new(),
        nudges: Cell::new(0),
        deaths: Cell::new(0),
    });
    let model = &scene.model;
    let mut cast = Cast { system: &system, scene: scene.clone(), clients: Vec::new() };
    if let Err(stopped) = cast.play() {
        model.breach(Promise::Liveness, stopped.to_string());
    }
    // Their tasks hold the simulation.
    cast.clients.iter().for_each(|(node, ..)| node.kill(Loss::Process));
    let (operations, evictions, breach) =
        (model.operations.get(), model.evictions.get(), model.first_breach());
    Outcome { seed, hash: sim.hash(), operations, leased: 0, evictions, answers: Answers::new(), breach }
}

/// The clients of a run, each on its machine.
struct Cast<'a> {
    system: &'a System,
    scene: Rc<Scene>,
    clients: Vec<(Node, Rc<Client>)>,
}

impl Cast<'_> {
    fn play(&mut self) -> Result<(), Stopped> {
        let (system, scene) = (self.system, self.scene.clone());
        let (sim, model) = (&system.sim, &scene.model);
        system.format(192 << 20, async |files| {
            for name in FOLDERS {
                files.mkdir(name, attributes()).await?;
            }
            Ok(())
        })?;
        let any = [Way::Library, Way::Mount, Way::WriteBack][sim.choose(3) as usize];
        let cast = [Way::Library, Way::Library, Way::Library, Way::Mount, Way::WriteBack];
        for (way, makes_fixed_files) in cast.map(|way| (way, false)).into_iter().chain([(any, true)]) {
            let (node, client) = (sim.add_node(1), Client::new(&scene, way, makes_fixed_files));
            self.start(&node, &client);
            self.clients.push((node, client));
        }
        for _ in 0..FAULTS {
            sim.run_for(self.some(Duration::from_secs(4)))?;
            self.cause_fault()?;
            if model.is_broken() {
                return Ok(());
            }
        }
        sim.run_for(Duration::from_secs(2))?;
        model.is_ending.set(true);
        sim.run_until(LIVENESS_MAX, || self.clients.iter().all(|(_, client)| client.has_ended.get()))?;
        // A library that is not called any more does not repeat the end of a use. That use ends with its handle.
        self.clients.iter().for_each(|(node, _)| node.kill(Loss::Process));
        // A client that has died before an election or a restart gets the longer grace.
        sim.run_for(EVICTING + ServiceConfig::default().grace)?;
        let door = system.door();
        sim.block_on(&sim.add_node(1), async move |env| {
            if let Err(error) = audit::audit(&scene, &env, &door).await {
                scene.model.breach(Promise::NoRefusal, format!("the audit: {error}"));
            }
        })
    }

    fn start(&self, node: &Node, client: &Rc<Client>) {
        node.start(|env| client.clone().live(env, self.system.door()));
    }

    fn some(&self, most: Duration) -> Duration {
        Duration::from_micros(self.system.sim.choose(most.as_micros() as u64))
    }

    /// Waits until two clients are about to meet, and returns one that has a file open.
    fn aim(&self) -> Result<usize, Stopped> {
        let (sim, nudges) = (&self.system.sim, self.scene.nudges.get());
        match sim.run_until(AIMING_MAX, || self.scene.nudges.get() != nudges) {
            Ok(()) | Err(Stopped::TimeLimit(_)) => {}
            Err(stopped) => return Err(stopped),
        }
        sim.run_for(self.some(Duration::from_millis(40)))?;
        let (count, first) = (self.clients.len(), sim.choose(self.clients.len() as u64) as usize);
        let mut all = (first..first + count).map(|index| index % count);
        Ok(all.find(|index| self.clients[*index].1.opens.get() > 0).unwrap_or(first))
    }

    fn cause_fault(&mut self) -> Result<(), Stopped> {
        let (system, victim) = (self.system, self.aim()?);
        let (sim, model, (node, client)) = (&system.sim, &self.scene.model, self.clients[victim].clone());
        let (rank, fault, life) =
            (sim.choose(system.engines.len() as u64) as usize, sim.choose(9), client.life.get());
        model.note_fault(|| {
            format!("fault {fault} with life {life} or engine {rank}, at {:?}", sim.elapsed())
        });
        match fault {
            0 | 1 => {
                let time = if fault == 0 { self.some(HARMLESS_MAX) } else { EVICTING };
                if time == EVICTING {
                    model.doom(life);
                }
                client.note_silence();
                node.freeze(time);
                sim.run_for(time)?;
            }
            2 => {
                client.note_silence();
                sim.partition(&node, &system.engines[rank]);
                sim.run_for(self.some(HARMLESS_MAX))?;
                sim.heal_all();
            }
            3..6 => {
                model.doom(life);
                self.scene.deaths.update(|deaths| deaths + 1);
                node.kill(Loss::Process);
                node.restart();
                self.clients[victim].1 = client.successor();
                self.start(&node, &self.clients[victim].1);
            }
            _ => {
                match fault {
                    6 => system.stop_in_order(rank)?,
                    _ => self.clients.iter().for_each(|(_, client)| client.note_crash()),
                }
                system.engines[rank].kill(Loss::Power);
                sim.run_for(self.some(Duration::from_secs(5)))?;
                system.start_again(rank)?;
            }
        }
        model.note_fault(|| "the fault is over".to_owned());
        Ok(())
    }
}
