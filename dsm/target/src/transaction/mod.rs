//! Transactions. Each part uses only those before it:
//!
//! | Part | Job |
//! |---|---|
//! | [`Transactions`] | what one vpool keeps in memory, such as its [`holds`] and [`watches`] |
//! | [`executor`] | checks and makes the changes within one vpool |
//! | [`participant`] | gives and keeps promises to other vpools |
//! | [`decisions`] | stores what was decided, and has it carried out |
//! | [`coordinator`] | leads a client's transaction through both phases |
//!
//! # Invariants
//!
//! * All of it belongs to one opening of one vpool. The next opening makes it again from the stored promises and decisions.
//! * Work that [runs](Transactions::run) for a vpool ends when the vpool closes, as a crash would end it. So it never touches
//!   the next opening, and tells other vpools nothing that the stored state contradicts.
//! * A vpool that has stored decisions serves no client, and prepares nothing, until it has carried out its own parts again.

use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, BTreeSet},
    rc::Rc,
};

use daos_dsm::rpc::target::TransactShare;
use daos_dsm_base::refusal::Refusal;
use daos_xstream::{Either, race, rpc::Status, sync::Notify};
use uuid::Uuid;

use self::{holds::Holds, participant::Promised, watches::Watches};
use daos_dsm_base::recent::Recent;

use super::{object::Scans, transaction::under_way::UnderWay};

pub mod coordinator;
pub mod decisions;
pub mod executor;
pub mod holds;
pub mod participant;
mod precedence;
mod tickets;
pub mod under_way;
pub mod watches;

/// The phases follow each other in this order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Phase {
    /// Stored decisions may be half done, and their keys are not held.
    Recovering,
    #[default]
    Serving,
    Closed,
}

/// The transactions of one vpool.
#[derive(Default)]
pub(super) struct Transactions {
    phase: Cell<Phase>,
    closed: Notify,
    pub holds: Holds,
    /// What optimistic transactions have read.
    pub watches: Watches,
    /// Reads that have outlasted an attempt.
    pub scans: Scans,
    /// Those that it has decided, by epoch.
    pub under_way: Rc<UnderWay>,
    /// Those that it coordinates.
    pub leading: RefCell<BTreeSet<Uuid>>,
    /// Keys of its stored decisions.
    pub places: RefCell<BTreeSet<u32>>,
    /// Its parts of those that others coordinate.
    pub promised: RefCell<BTreeMap<Uuid, Rc<Promised>>>,
    /// Promises that were refused because media failed. They hold no keys, but their records may be there.
    pub withdrawn: RefCell<BTreeMap<Uuid, TransactShare>>,
    /// Promised transactions that were committed or aborted lately.
    pub ended: Recent,
    /// Those that it shares with other vpools of its engine without promises. It cannot close without them meanwhile.
    pub unpromised: RefCell<BTreeSet<Uuid>>,
}

impl Transactions {
    pub fn new(phase: Phase) -> Self {
        Self { phase: Cell::new(phase), ..Self::default() }
    }

    pub fn phase(&self) -> Phase {
        self.phase.get()
    }

    /// Goes on to a phase, or stays in it.
    pub fn enter(&self, phase: Phase) {
        let before = self.phase.replace(phase);
        assert!(before <= phase, "a vpool that is {before:?} cannot become {phase:?}");
        if phase == Phase::Closed {
            self.closed.notify_all();
            self.holds.release_all();
        }
    }

    pub fn check_serving(&self) -> Result<(), Refusal> {
        match self.phase.get() {
            Phase::Serving => Ok(()),
            Phase::Recovering => {
                Err(Refusal::new(Status::TRY_AGAIN, "the vpool is finishing its transactions"))
            }
            Phase::Closed => Err(Refusal::new(Status::TRY_AGAIN, "the vpool is being closed")),
        }
    }

    /// Does `work`, but drops it when the vpool closes.
    pub async fn run<T>(&self, work: impl Future<Output = Result<T, Refusal>>) -> Result<T, Refusal> {
        let until_closed = async {
            while self.phase.get() != Phase::Closed {
                self.closed.notified().await;
            }
        };
        // The first one is polled first, so the work takes no further step once the vpool is closed.
        match race(until_closed, Box::pin(work)).await {
            // Unlike "try again", this status leaves open whether anything has changed.
            Either::First(()) => Err(Refusal::new(Status::SHUTTING_DOWN, "the vpool was closed meanwhile")),
            Either::Second(done) => done,
        }
    }

    /// Unlocks the keys of a transaction.
    pub fn release(&self, transaction: Uuid) {
        self.holds.release(transaction);
        self.unpromised.borrow_mut().remove(&transaction);
    }
}
