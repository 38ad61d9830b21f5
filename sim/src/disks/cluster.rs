//! Engines of one target each, and what can be done to their machines.

use std::{
    cell::{Cell, RefCell},
    fmt::Display,
    rc::Rc,
    sync::Arc,
    time::Duration,
};

use daos_drives::{Manager, simulated::SimDrive};
use daos_dsm::rpc::hosting::VpoolName;
use daos_dsm_base::refusal::Refusal;
use daos_dsm_control::{ServiceConfig, SystemConfig};
use daos_xstream_sim::{Config, DiskImage, Loss, Node, SimEnv, Simulation};

use super::{Checked, client::Client, stalled};
use crate::machines::{Machines, Owner, Then};

/// The engines that have the metadata.
pub const VOTERS: usize = 3;
/// Nothing that has to happen takes longer.
pub const WAIT_MAX: Duration = Duration::from_secs(60);

/// The world of a story.
pub struct Cluster {
    pub(super) sim: Simulation,
    pub(super) engines: Rc<Engines>,
    pub(super) machines: Machines,
    pub(super) client: Client,
    log: bool,
}

pub struct Engines {
    pub nodes: Vec<Node>,
    /// Those of each engine at its next start.
    pub drives: Vec<RefCell<Vec<Arc<SimDrive>>>>,
    /// How the last start of each has ended.
    pub starts: Vec<RefCell<Option<Checked>>>,
    /// Engines whose disks have gone back. Alarms may name only these.
    pub suspects: Vec<Cell<bool>>,
}

impl Owner for Engines {
    fn config(&self, rank: usize) -> ServiceConfig {
        let config = ServiceConfig { grace: WAIT_MAX, grace_verified: WAIT_MAX, ..ServiceConfig::default() };
        let config = daos_sim_engine::member(&self.nodes[..VOTERS], rank, &config);
        let system = config.system.clone().map(|system| SystemConfig { log_bytes: Some(2 << 20), ..system });
        ServiceConfig { system, ..config }
    }

    fn drives(&self, rank: usize) -> Vec<Arc<SimDrive>> {
        self.drives[rank].borrow().clone()
    }

    fn started(&self, _: SimEnv, rank: usize, result: Result<(), Refusal>) -> Then {
        self.starts[rank].replace(Some(result.map_err(|refusal| refusal.message)));
        Box::pin(async {})
    }

    fn takes_over(&self, _: usize, _: VpoolName) {}
}

/// The disk of an engine at one moment.
pub struct Image {
    pub rank: usize,
    /// The writes below this number had ended.
    pub writes: usize,
    disk: DiskImage,
}

/// How much of a disk goes back.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Part {
    Whole,
    Pools,
    Metadata,
}

impl Cluster {
    /// No engine runs yet. One seed in eight has an engine without metadata.
    pub(super) fn new(seed: u64, log: bool) -> Self {
        let sim = Simulation::new(seed, Config::default());
        let count = VOTERS + usize::from(sim.choose(8) == 0);
        let nodes: Vec<Node> = (0..count).map(|_| sim.add_node(1)).collect();
        nodes.iter().for_each(Node::trust);
        let engines = Rc::new(Engines {
            nodes,
            drives: vec![RefCell::default(); count],
            starts: vec![RefCell::default(); count],
            suspects: vec![Cell::new(false); count],
        });
        let owner: Rc<dyn Owner> = engines.clone();
        let machines = Machines::new(&engines.nodes, Rc::downgrade(&owner));
        Self { client: Client::new(&sim), sim, engines, machines, log }
    }

    pub(super) fn note(&self, text: impl Display) {
        if self.log {
            eprintln!("{:?} -- {text}", self.sim.elapsed());
        }
    }

    pub(super) fn node(&self, rank: usize) -> &Node {
        &self.engines.nodes[rank]
    }

    pub(super) fn one_in(&self, count: u64) -> bool {
        self.sim.choose(count) == 0
    }

    pub(super) fn pick<T: Clone>(&self, choices: &[T]) -> T {
        choices[self.sim.choose(choices.len() as u64) as usize].clone()
    }

    /// All ranks, in a random order.
    pub(super) fn ranks(&self) -> Vec<usize> {
        let mut ranks: Vec<usize> = (0..self.engines.nodes.len()).collect();
        ranks.sort_by_cached_key(|_| self.sim.choose(u64::MAX));
        ranks
    }

    pub(super) fn pass(&self, ms: u64) -> Checked {
        self.sim.run_for(Duration::from_millis(ms)).map_err(stalled("time passes"))
    }

    /// Lets a random time pass. Short ones are likelier.
    pub(super) fn pass_up_to(&self, ms: u64) -> Checked {
        let time = Duration::from_micros(self.sim.choose(ms * 1000) >> (2 * self.sim.choose(4)));
        self.sim.run_for(time).map_err(stalled("time passes"))
    }

    /// Founds the system.
    pub(super) fn boot(&self) -> Checked {
        self.ranks().into_iter().for_each(|rank| self.machines.start(rank));
        self.await_engines()
    }

    /// Waits until all engines that are switched on have started.
    pub(super) fn await_engines(&self) -> Checked {
        for rank in (0..self.engines.nodes.len()).filter(|rank| self.node(*rank).is_alive()) {
            self.await_start(rank)?.map_err(|why| format!("engine {rank} refuses to start: {why}"))?;
        }
        Ok(())
    }

    /// The inner error is the engine's refusal.
    pub(super) fn await_start(&self, rank: usize) -> Checked<Checked> {
        let start = &self.engines.starts[rank];
        let waited = self.sim.run_until(WAIT_MAX, || start.borrow().is_some());
        waited.map_err(stalled(&format!("the start of engine {rank}")))?;
        Ok(start.borrow().clone().expect("it has ended"))
    }

    pub(super) fn start(&self, rank: usize) {
        assert!(!self.node(rank).is_alive(), "engine {rank} runs");
        self.note(format_args!("engine {rank} starts"));
        self.engines.starts[rank].take();
        self.node(rank).restart();
        self.machines.start(rank);
    }

    /// Starts the engines that are down, one soon after the other.
    pub(super) fn start_all(&self) -> Checked {
        for rank in self.ranks().into_iter().filter(|rank| !self.node(*rank).is_alive()) {
            self.pass_up_to(1000)?;
            self.start(rank);
        }
        Ok(())
    }

    pub(super) fn kill(&self, rank: usize, loss: Loss) {
        self.note(format_args!("engine {rank} loses its {loss:?}"));
        self.node(rank).kill(loss);
        for drive in self.engines.drives(rank).iter().filter(|_| loss == Loss::Power) {
            drive.state().lose_power(512, |bound| self.sim.choose(bound));
        }
    }

    pub(super) fn crash(&self, rank: usize) {
        self.kill(rank, self.pick(&[Loss::Power, Loss::Process]));
    }

    pub(super) fn crash_all(&self) {
        self.ranks().into_iter().for_each(|rank| self.crash(rank));
    }

    /// Has an engine hand its vpools over, and close its files.
    pub(super) fn stop(&self, rank: usize) -> Checked {
        self.note(format_args!("engine {rank} stops in order"));
        let stop = async |env: SimEnv| {
            // It fails without a majority of the metadata, and the process ends all the same.
            let _ = daos_sim_engine::stop(env.clone()).await;
            Manager::close(&env).await;
        };
        self.sim.block_on(self.node(rank), stop).map_err(stalled("a stop"))?;
        self.kill(rank, Loss::Process);
        Ok(())
    }

    pub(super) fn stop_or_crash(&self, rank: usize) -> Checked {
        if self.one_in(2) {
            return self.stop(rank);
        }
        self.crash(rank);
        Ok(())
    }

    pub(super) fn image(&self, rank: usize) -> Image {
        let writes = self.writes();
        self.note(format_args!("an image of engine {rank}, after {writes} writes"));
        Image { rank, writes, disk: self.node(rank).disk().save() }
    }

    pub(super) fn put_back(&self, image: &Image, part: Part) {
        assert!(!self.node(image.rank).is_alive(), "a disk goes back only while its engine is down");
        self.note(format_args!("engine {} goes back: {part:?}", image.rank));
        self.engines.suspects[image.rank].set(true);
        let folders: &[&str] = match part {
            Part::Whole => &[""],
            Part::Pools => &["vpools", "pools"],
            Part::Metadata => &["system"],
        };
        folders.iter().for_each(|folder| self.node(image.rank).disk().restore(&image.disk, folder));
    }
}
