//! Machines on which engines run, and the stand-ins that those want to have started.
//!
//! On a real machine `engine/src/stand_ins.rs` does this.
//!
//! # Invariant
//!
//! * Nobody does what an engine has wanted that has died since: its stand-ins have died with it.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    pin::Pin,
    rc::{Rc, Weak},
    time::Duration,
};

use daos_dsm::{
    rpc::engine::StandIn,
    service::{Refusal, ServiceConfig},
};
use daos_dsr::{
    copies::{self, Host, Keeper, Senders},
    replicas,
};
use daos_parity::SiteConfig;
use daos_xstream::{Clock, CoreId, Env, rpc::Endpoint, sync::Notify};
use daos_xstream_sim::{Loss, Node, SimEnv};

/// What an xstream does once its services have started, or have not.
pub type Then = Pin<Box<dyn Future<Output = ()>>>;

/// Whoever has the machines.
pub trait Owner {
    /// How the engine of a rank is configured.
    fn config(&self, rank: usize) -> ServiceConfig;

    /// The services of an xstream have started, or have not.
    fn started(&self, env: SimEnv, rank: usize, stands_in: bool, result: Result<(), Refusal>) -> Then;

    /// An engine starts that nobody has killed from outside: a stand-in, one that follows it, or one that has lost its turn.
    fn takes_over(&self, place: usize, rank: usize);
}

/// A stand-in starts within so many milliseconds; the next one takes this much longer, or begins from nothing.
const START_MAX_MS: u64 = 700;
const START_STEP_MS: u64 = 233;

/// How long an engine takes to end that has lost its turn.
const ENDING: Duration = Duration::from_millis(30);

enum Wish {
    Restart,
    Start(StandIn),
    Stop(u32),
}

/// By the place of their machine and their rank, with how many of their xstreams have stopped.
type StandIns = BTreeMap<(usize, u32), (Node, Rc<Cell<u32>>)>;

struct Inner {
    engines: Vec<Node>,
    cores: u32,
    copies: u8,
    owner: Weak<dyn Owner>,
    wishes: RefCell<Vec<(Weak<Machine>, Wish)>>,
    asked: Notify,
    stand_ins: RefCell<StandIns>,
}

/// The machine of one life of an engine, as the engine sees it.
struct Machine {
    place: usize,
    /// What the engine is, unless it is that of the machine.
    stand_in: Option<StandIn>,
    own: Weak<Machine>,
    all: Weak<Inner>,
}

impl Machine {
    fn ask(&self, wish: Wish) {
        if let Some(all) = self.all.upgrade() {
            all.wishes.borrow_mut().push((self.own.clone(), wish));
            all.asked.notify_one();
        }
    }
}

impl Host for Machine {
    fn start(&self, stand_in: StandIn) {
        self.ask(Wish::Start(stand_in));
    }

    fn stop(&self, rank: u32) {
        self.ask(Wish::Stop(rank));
    }

    fn restart(&self) {
        self.ask(self.stand_in.map_or(Wish::Restart, Wish::Start));
    }
}

/// The machines. A cheap handle.
#[derive(Clone)]
pub struct Machines(Rc<Inner>);

impl Machines {
    /// Machines of engines with so many cores each. With an operator there are so many copies of each storage: he is a node that does nothing else.
    pub fn new(engines: &[Node], cores: u32, operator: Option<&(Node, u8)>, owner: Weak<dyn Owner>) -> Self {
        let machines = Self(Rc::new(Inner {
            engines: engines.to_vec(),
            cores,
            copies: operator.map_or(0, |(_, copies)| *copies),
            owner,
            wishes: RefCell::default(),
            asked: Notify::new(),
            stand_ins: RefCell::default(),
        }));
        if let Some((operator, _)) = operator {
            operator.start(|env| {
                let machines = machines.clone();
                async move { machines.operate(env.clock()).await }
            });
        }
        machines
    }

    /// Starts the engine of this rank.
    pub fn start(&self, rank: usize) {
        self.start_on(&self.0.engines[rank], rank, rank, None);
    }

    /// Stand-ins that run: the place of their machine, their rank, and their node.
    pub fn stand_ins(&self) -> Vec<(usize, usize, Node)> {
        let all = self.0.stand_ins.borrow();
        let alive = all.iter().filter(|(_, (node, _))| node.is_alive());
        alive.map(|((place, rank), (node, _))| (*place, *rank as usize, node.clone())).collect()
    }

    fn start_on(&self, node: &Node, place: usize, rank: usize, stands_in: Option<u64>) {
        let Some(owner) = self.0.owner.upgrade() else { return };
        let mut config = owner.config(rank);
        if let Some(system) = config.system.as_mut().filter(|_| stands_in.is_some()) {
            (system.stands_in, system.own) = (stands_in, None);
        }
        let (owner, storage) = (Rc::downgrade(&owner), stands_in.is_none().then_some(config.storage));
        node.start(move |env| {
            let (all, owner, config) = (Rc::downgrade(&self.0), owner.clone(), config.clone());
            let (machines, is_member) = (all.clone(), config.system.is_some());
            let prepare = move |endpoint: &Endpoint<SimEnv>| {
                let mut senders = None;
                if let Some(all) = all.upgrade().filter(|all| all.copies > 0) {
                    senders = Some(all.copy(endpoint, place, rank as u32, stands_in));
                    daos_parity::start(
                        endpoint,
                        SiteConfig { rank: rank as u32, storage, copies: all.copies },
                    );
                }
                if is_member {
                    endpoint.env().media().copy_to(replicas::start(endpoint, rank as u32, senders));
                }
            };
            async move {
                // The process of a stand-in takes some time to start: the same for all of its xstreams.
                let turn = stands_in.unwrap_or_default();
                let starting = Duration::from_millis(turn * START_STEP_MS % START_MAX_MS);
                env.clock().sleep_until(env.clock().now() + starting).await;
                let result = daos_sim_engine::serve_with(env.clone(), config, Box::new(prepare)).await;
                if let Some(owner) = owner.upgrade() {
                    // Its stand-in may have lost its turn without ending (seed 16658).
                    let had_stand_in =
                        |all: Rc<Inner>| all.stand_ins.borrow().keys().any(|(_, of)| *of as usize == rank);
                    if stands_in.is_none() && machines.upgrade().is_some_and(had_stand_in) {
                        owner.takes_over(place, rank);
                    }
                    owner.started(env, rank, stands_in.is_some(), result).await;
                }
            }
        });
    }

    /// Does what engines want of their machines, for ever.
    async fn operate(&self, clock: &impl Clock) {
        loop {
            for (machine, wish) in self.0.wishes.take() {
                let Some(place) = machine.upgrade().map(|machine| machine.place) else { continue };
                if !self.0.engines[place].is_alive() {
                    continue;
                }
                match wish {
                    Wish::Start(stand_in) => self.begin(place, stand_in),
                    Wish::Stop(rank) => self.end(place, rank),
                    Wish::Restart => {
                        // It does not end at once.
                        clock.sleep_until(clock.now() + ENDING).await;
                        let engine = &self.0.engines[place];
                        if machine.upgrade().is_none() || !engine.is_alive() {
                            continue;
                        }
                        self.takes_over(place, place);
                        engine.kill(Loss::Process);
                        engine.restart();
                        self.start_on(engine, place, place, None);
                    }
                }
            }
            for (node, stopped) in self.0.stand_ins.borrow().values() {
                if stopped.get() == self.0.cores {
                    stopped.set(0);
                    node.kill(Loss::Process);
                }
            }
            self.0.asked.notified().await;
        }
    }

    fn takes_over(&self, place: usize, rank: usize) {
        if let Some(owner) = self.0.owner.upgrade() {
            owner.takes_over(place, rank);
        }
    }

    fn begin(&self, place: usize, stand_in: StandIn) {
        let rank = stand_in.rank as usize;
        self.takes_over(place, rank);
        let node = {
            let mut stand_ins = self.0.stand_ins.borrow_mut();
            let (node, stopped) = stand_ins.entry((place, stand_in.rank)).or_insert_with(|| {
                let folder = copies::folder(stand_in.rank);
                (self.0.engines[place].add_process(self.0.cores, &folder), Rc::default())
            });
            stopped.set(0);
            node.clone()
        };
        node.trust();
        node.kill(Loss::Process);
        node.restart();
        self.start_on(&node, place, rank, Some(stand_in.turn));
    }

    fn end(&self, place: usize, rank: u32) {
        let stand_ins = self.0.stand_ins.borrow();
        let Some((node, stopped)) = stand_ins.get(&(place, rank)).filter(|(node, _)| node.is_alive()) else {
            return;
        };
        let (stopped, all) = (stopped.clone(), Rc::downgrade(&self.0));
        node.start(move |env| {
            let (stopped, all) = (stopped.clone(), all.clone());
            async move {
                // Trouble keeps nobody from ending.
                let _ = daos_sim_engine::stop(env).await;
                stopped.set(stopped.get() + 1);
                if let Some(all) = all.upgrade() {
                    all.asked.notify_one();
                }
            }
        });
    }
}

impl Inner {
    /// Has an xstream's media copied, and copies kept.
    fn copy(
        self: &Rc<Self>,
        endpoint: &Endpoint<SimEnv>,
        place: usize,
        rank: u32,
        turn: Option<u64>,
    ) -> Senders<SimEnv> {
        let (env, senders) = (endpoint.env(), copies::open(endpoint, rank, self.copies));
        if env.core() == CoreId(0) {
            let all = Rc::downgrade(self);
            let stand_in = turn.map(|turn| StandIn { rank, turn });
            let machine = Rc::new_cyclic(|own| Machine { place, stand_in, own: own.clone(), all });
            Keeper::start(env, self.cores, rank, self.copies, machine);
        }
        senders
    }
}
