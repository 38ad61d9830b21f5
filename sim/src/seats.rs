//! An administrator moves the metadata replicas while all else goes on, also before the last move has ended.

use std::{
    cell::{Cell, RefCell},
    time::Duration,
};

use daos_dsm::rpc::contacts::ContactBook;
use daos_xstream::{Clock, Env};
use daos_xstream_sim::Stopped;

use crate::{cluster::Cluster, plan::Plan, violation::Rule};

/// How long a move may take without faults.
const MOVE_MAX: Duration = Duration::from_secs(180);
const PAUSE: Duration = Duration::from_millis(200);
/// About as long as a move takes, so that the next fault meets any of its steps.
const HEAD_START_US_MAX: u64 = 1_500_000;

/// What is known of the seats.
pub struct State {
    /// The contacts in the superblock of each engine.
    pub books: Vec<RefCell<ContactBook>>,
    /// The engines that kept the metadata when the last move had ended.
    ranks: RefCell<Vec<u32>>,
    has_moved: Cell<bool>,
    /// A command has not been accepted or refused yet.
    is_busy: Cell<bool>,
}

impl State {
    /// The founders have them.
    pub fn new(plan: &Plan) -> Self {
        Self {
            books: (0..plan.engines).map(|_| RefCell::default()).collect(),
            ranks: RefCell::new((0..plan.replicas as u32).collect()),
            has_moved: Cell::new(false),
            is_busy: Cell::new(false),
        }
    }

    /// Whether an engine has a seat.
    pub fn has(&self, rank: u32) -> bool {
        self.ranks.borrow().contains(&rank)
    }

    /// Whether a majority is left without these engines.
    pub fn outlive(&self, lost: &[usize]) -> bool {
        lost.iter().filter(|rank| self.has(**rank as u32)).count() <= self.ranks.borrow().len() / 2
    }
}

impl Cluster {
    /// Begins a move to engines of the seed's choice.
    pub(crate) fn move_seats(&self) -> Result<(), Stopped> {
        if self.shared.seats.is_busy.replace(true) {
            return Ok(());
        }
        self.shared.seats.has_moved.set(true);
        let mut ranks: Vec<u32> = (0..self.engines.len() as u32).collect();
        let count = [1, 3, 3, 5][self.sim.choose(if ranks.len() < 5 { 3 } else { 4 }) as usize];
        while ranks.len() > count {
            ranks.remove(self.sim.choose(ranks.len() as u64) as usize);
        }
        self.admin.start(|env| {
            let (shared, ranks) = (self.shared.clone(), ranks.clone());
            async move {
                // One of them may be away, or drained.
                let outcome = shared.service(&env).begin_replicas(&ranks).await;
                shared.log(|| format!("-- the metadata moves to {ranks:?}: {outcome:?}"));
                shared.seats.is_busy.set(false);
            }
        });
        self.run_for(Duration::from_micros(self.sim.choose(HEAD_START_US_MAX)))
    }

    /// Waits until exactly the wanted engines vote and have a replica's files. All engines have to run.
    pub(crate) fn settle_seats(&self) -> Result<(), Stopped> {
        if !self.shared.seats.has_moved.get() || self.is_broken() {
            return Ok(());
        }
        let (shared, engines) = (self.shared.clone(), self.engines.clone());
        self.sim.block_on(&self.admin, async move |env| {
            let (service, end) = (shared.service(&env), env.clock().now() + MOVE_MAX);
            let has_files = |rank: &u32| {
                engines[*rank as usize].disk().files().iter().any(|(path, _)| path.starts_with("system/"))
            };
            loop {
                let was_busy = shared.seats.is_busy.get();
                let progress = service.replica_progress().await;
                let holders: Vec<u32> = (0..engines.len() as u32).filter(has_files).collect();
                if !was_busy
                    && progress.as_ref().is_ok_and(|progress| progress.is_done && progress.wanted == holders)
                {
                    return drop(shared.seats.ranks.replace(holders));
                }
                if env.clock().now() > end {
                    let story =
                        format!("the metadata does not settle: {progress:?}, with files on {holders:?}");
                    return shared.model.borrow_mut().violate(Rule::Liveness, story);
                }
                env.clock().sleep_until(env.clock().now() + PAUSE).await;
            }
        })
    }
}
