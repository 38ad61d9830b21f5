//! What a target asks the services, and their answers.

use daos_types::{Epoch, EpochRange};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::HandleInfo;
use crate::{
    pool_map::TargetId,
    rpc::{
        allowances::Cost,
        clients::{ClientName, Selector},
        credits::Draw,
        cuts::{Cut, CutCause},
        hosting::{PrimaryReport, VpoolName},
        machines::Description,
    },
};

/// What a target asks the services.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Question {
    /// What is known of a handle that a client uses? The answer is [`Advice::Handle`].
    Handle(Uuid),
    /// May the handle write at an epoch that it has flushed before? If so, the flush counts no more.
    Rewrite {
        /// The handle.
        handle: Uuid,
        /// The epoch.
        epoch: Epoch,
    },
    /// Which history of a container may go? The answer is [`Advice::Aggregate`].
    History {
        /// The pool.
        pool: Uuid,
        /// The container.
        container: Uuid,
        /// The milliseconds that the asker would keep at most. With 0 it hears of all that may go, and chooses among that.
        keep_ms_max: u64,
        /// Which epoch it is for the target: it has to be able to write in that one.
        now: Epoch,
    },
    /// Which of these handles are open no more? The answer is [`Advice::Closed`].
    Closed {
        /// The pool.
        pool: Uuid,
        /// The container.
        container: Uuid,
        /// Handles of the container.
        handles: Vec<Uuid>,
    },
    /// Has a container room for more? If so, [`Order::Allow`](super::Order::Allow) comes before the answer.
    Allowance {
        /// The pool.
        pool: Uuid,
        /// The container.
        container: Uuid,
        /// The place of the target in the pool map.
        asker: u32,
    },
    /// Is there a newer map? If so, [`Order::MapVersion`](super::Order::MapVersion) comes before the answer.
    Map {
        /// The primary that asks.
        vpool: VpoolName,
        /// The version that it has.
        version: u32,
    },
    /// A primary has news.
    Report(PrimaryReport),
    /// The engine is about to stop. Granted when it serves no vpool, and no primary waits for its replicas.
    Stop,
    /// Close a handle whose client holds others up and does not answer. Granted when no target serves the handle any more.
    Evict {
        /// The pool.
        pool: Uuid,
        /// The container handle.
        handle: Uuid,
    },
    /// Keep a [`Notice`](crate::rpc::notices::Notice) about this engine.
    Notice {
        /// Its kind.
        kind: String,
        /// Its text.
        text: String,
    },
    /// [`Question::Allowance`] under a hard quota. If there is room, [`Order::Lend`](super::Order::Lend) comes before the answer.
    Loan {
        /// The pool.
        pool: Uuid,
        /// The container.
        container: Uuid,
        /// The place of the target in the pool map.
        asker: u32,
        /// The change that waits.
        cost: Cost,
    },
    /// A change does not fit beside the vpool's margin. How much does the vpool still have to keep? The answer is [`Advice::Margin`].
    Margin {
        /// The pool.
        pool: Uuid,
        /// The room that would be left after the change.
        room: u64,
    },
    /// May a gathered change take its room from the credit of its handle? The answer is [`Advice::Drawn`].
    Draw {
        /// The pool.
        pool: Uuid,
        /// The container handle.
        handle: Uuid,
        /// The change.
        draw: Draw,
        /// It has found no other room, so a credit whose holder still gathers is recalled.
        insists: bool,
    },
    /// [`Question::Handle`] with the asker's name, so that only askers have to hear of the close.
    HandleFor {
        /// The handle.
        handle: Uuid,
        /// The vpool that will keep it, as the pool map names it.
        vpool: TargetId,
    },
    /// Many questions that vpools ask in their rounds. The answer is [`Advice::Batch`].
    Batch {
        /// The questions.
        routines: Vec<Routine>,
        /// Somebody waits for the round. Otherwise the engine sends the questions of all its vpools together.
        is_urgent: bool,
    },
    /// In which ranges may dead files lose their data? The answer is that of [`Question::History`] for no time, or has no range.
    Hollow {
        /// The pool.
        pool: Uuid,
        /// The container.
        container: Uuid,
        /// The epoch of the target.
        now: Epoch,
    },
    /// Take note of history that has gone before its time.
    Cut {
        /// The pool.
        pool: Uuid,
        /// The container.
        container: Uuid,
        /// What has gone.
        cut: Cut,
        /// Why.
        cause: CutCause,
    },
    /// Store on which machine this engine runs.
    Machine(Description),
    /// Which blocks do targets enforce, after so many? The answer is [`Advice::Blocks`].
    Blocks(u32),
}

/// A question that a vpool asks again and again, about each container that has changed.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Routine {
    /// The pool.
    pub pool: Uuid,
    /// The container.
    pub container: Uuid,
    /// What is asked about it.
    pub subject: Subject,
}

/// What a [`Routine`] asks about its container.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Subject {
    /// See [`Question::History`]. The answer has [`Routine::RANGES_MAX`] ranges at most.
    History {
        /// The most milliseconds to keep.
        keep_ms_max: u64,
        /// The epoch of the target.
        now: Epoch,
        /// Only ranges that end after this epoch are wanted.
        after: Epoch,
    },
    /// See [`Question::Closed`].
    Closed(Vec<Uuid>),
    /// See [`Question::Hollow`]. The fields are those of [`Subject::History`].
    Hollow {
        /// The epoch of the target.
        now: Epoch,
        /// Only ranges that end after this epoch are wanted.
        after: Epoch,
    },
}

impl Routine {
    /// Ranges that fit into a message. Each snapshot ends one, so after a full answer there may be more.
    pub const RANGES_MAX: usize = 512;
}

impl From<Routine> for Question {
    fn from(Routine { pool, container, subject }: Routine) -> Self {
        match subject {
            Subject::History { keep_ms_max, now, .. } => Self::History { pool, container, keep_ms_max, now },
            Subject::Closed(handles) => Self::Closed { pool, container, handles },
            Subject::Hollow { now, .. } => Self::Hollow { pool, container, now },
        }
    }
}

/// What the services answer to a [`Question`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Advice {
    /// Yes.
    Granted,
    /// What a target has to know of a handle.
    Handle(HandleInfo),
    /// Ranges of epochs, each of which may become its last epoch. Nobody needs what is between.
    Aggregate(Vec<EpochRange>),
    /// Handles that were closed.
    Closed(Vec<Uuid>),
    /// The bytes to keep free from now on.
    Margin(u64),
    /// Whether the handle's credit has paid. If not, and the question insists, the handle has none.
    Drawn(bool),
    /// For the first questions of a batch, at least one: the advice, or the status and text of a refusal. The others did not fit
    /// into the message.
    Batch(Vec<Result<Advice, (i32, String)>>),
    /// [`Advice::Handle`], with the handle's client.
    HandleOf(HandleInfo, Box<ClientName>),
    /// A page of the blocks.
    Blocks {
        /// What [grants](crate::rpc::engine::Grant::blocks) say of this list.
        version: Option<u64>,
        /// Their clients.
        selectors: Vec<Selector>,
        /// Whether there are more.
        more: bool,
    },
}
