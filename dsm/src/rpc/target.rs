//! What travels between the services and the targets: orders and questions, as plain data.
//!
//! A target of the same engine gets an order through a ring. The sender would see no difference if it went over the
//! fabric, to another engine.
//!
//! # Invariants
//!
//! * An order may be repeated: it names all that it is about, and says what shall be, not what shall change.
//! * A target believes only the services. It asks them by a [`Question`], and never a client.

use daos_types::{Cookie, Epoch, EpochRange, ObjectId};
use daos_xstream::Address;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::{
    allowances::{Cost, QuotaKind, Weight},
    clients::{ClientName, Selector},
    control::ContainerKind,
    cuts::Rung,
    gather::{Gathered, Inquiry},
    hosting::{HostOrder, VpoolName},
    marks::Mark,
    node::{NodeReply, NodeRequest},
    sizes::TargetCache,
};
use crate::{access::Capabilities, pool_map::PoolMapChanges};

mod questions;

pub use questions::{Advice, Question, Routine, Subject};

/// How far changes keep from the ends of a tick, because the engine's clock was set over a long round trip.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Margin {
    /// The clock may be so many milliseconds fast.
    pub start_ms: u64,
    /// The clock may be so many milliseconds slow.
    pub end_ms: u64,
}

/// What the services tell a target to do, or ask it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Order {
    /// Make the target's share of a new pool, with two fixed tiers.
    PoolCreate {
        /// The pool.
        pool: Uuid,
        /// How large the share is.
        share: Share,
    },
    /// Open the target's share of a pool.
    PoolOpen {
        /// The pool.
        pool: Uuid,
    },
    /// Let go of a pool.
    PoolClose {
        /// The pool.
        pool: Uuid,
    },
    /// Remove what there is of a pool on the media of the engine. It is closed. Only the first target of an engine does something.
    PoolRemove {
        /// The pool.
        pool: Uuid,
    },
    /// Know which start of the engine this is.
    Live {
        /// Its name.
        life: Uuid,
    },
    /// Serve clients from now on: the pools are open.
    Serve,
    /// Tell how the target's share of a pool is used. The answer is [`Answer::Space`].
    PoolSpace {
        /// The pool.
        pool: Uuid,
    },
    /// Tell what the target holds of a container. The answer is [`Answer::Held`].
    ContainerSpace {
        /// The pool.
        pool: Uuid,
        /// The container.
        container: Uuid,
    },
    /// Know the version of the pool map.
    MapVersion {
        /// The pool.
        pool: Uuid,
        /// The version.
        version: u32,
        /// The place in the map of the engine's first target. The others follow it.
        first: u32,
        /// The map, if there are other engines.
        map: Option<PoolMapChanges>,
        /// Ranks of the engines whose shares are lost for good.
        lost: Vec<u32>,
    },
    /// Know which epoch it is: `ahead` more milliseconds than the clock of the engine shows. And serve nobody from a time on,
    /// unless a later one is named before.
    Clock {
        /// Milliseconds; 0 if nothing new is known.
        ahead: u64,
        /// Nanoseconds of the engine's clock.
        until: u64,
        /// For the error of `ahead`. This order never leaves its engine.
        margin: Margin,
    },
    /// Tell which other engines this target does not reach. The answer is [`Answer::Unreached`], or an error if its disk stands still.
    Report,
    /// Tell the newest epoch that any of these containers has ever held. The answer is [`Answer::Epoch`].
    Newest {
        /// The pool.
        pool: Uuid,
        /// The containers; those that the target has nothing of do not count.
        containers: Vec<Uuid>,
    },
    /// Answer once every change up to this epoch has ended and is on media. No change gets such an epoch any more.
    Settle {
        /// The pool.
        pool: Uuid,
        /// The epoch.
        epoch: Epoch,
    },
    /// Answer once clients have stored all that they had kept back of a container.
    Drain {
        /// The pool.
        pool: Uuid,
        /// The container.
        container: Uuid,
    },
    /// Answer once no transaction of a container is under way. Its handles are closed, and it is about to be destroyed.
    Quiesce {
        /// The pool.
        pool: Uuid,
        /// The container.
        container: Uuid,
    },
    /// Tell whether a container can still be read at this epoch. The answer is an error if not.
    Readable {
        /// The pool.
        pool: Uuid,
        /// The container.
        container: Uuid,
        /// The epoch.
        epoch: Epoch,
    },
    /// Look again at how much of a container's past is to be kept: less than before.
    HistoryChanged {
        /// The pool.
        pool: Uuid,
        /// The container.
        container: Uuid,
    },
    /// Destroy what the target has of a container.
    ContainerDestroy {
        /// The pool.
        pool: Uuid,
        /// The container.
        container: Uuid,
    },
    /// Know this handle, or what has changed about it.
    HandleInstall(HandleInfo),
    /// Tell whether a client is there that uses this handle. The answer is [`Answer::InUse`].
    InUse {
        /// The handle.
        handle: Uuid,
    },
    /// Tell which of these handles are refused already. The answer is [`Answer::Revoked`].
    Revoked {
        /// The handles.
        handles: Vec<Uuid>,
    },
    /// Refuse this handle from now on.
    HandleRevoke {
        /// The handle.
        handle: Uuid,
    },
    /// Make everything durable that the handle has written up to an epoch.
    Flush {
        /// The handle.
        handle: HandleInfo,
        /// The epoch.
        epoch: Epoch,
    },
    /// Hold what a transaction over several targets is about, and see whether its conditions hold here. The answer is
    /// [`Answer::Epoch`], the present one, or [`Answer::Busy`].
    Prepare {
        /// The part.
        share: TransactShare,
        /// The handle of the client.
        handle: Uuid,
    },
    /// The same, and do not forget it in a restart.
    Promise {
        /// The part.
        share: TransactShare,
        /// The handle of the client.
        handle: Uuid,
        /// The place in the pool map of who leads the transaction.
        leader: u32,
        /// What to do if another transaction holds one of the keys.
        if_held: IfHeld,
    },
    /// Make what was promised, with this epoch.
    Keep {
        /// The pool.
        pool: Uuid,
        /// The transaction.
        transaction: Uuid,
        /// Its epoch.
        epoch: Epoch,
    },
    /// Let go of what was promised.
    Break {
        /// The pool.
        pool: Uuid,
        /// The transaction.
        transaction: Uuid,
    },
    /// Tell whether a transaction that this target leads is under way. The answer is [`Answer::UnderWay`].
    Outcome {
        /// The pool.
        pool: Uuid,
        /// The transaction.
        transaction: Uuid,
    },
    /// Make this target's part of a decided transaction.
    Carry {
        /// The part.
        share: TransactShare,
        /// The epoch of the whole transaction.
        epoch: Epoch,
    },
    /// Let go of what a transaction holds: it is done, or was never decided.
    Release {
        /// The pool.
        pool: Uuid,
        /// The transaction.
        transaction: Uuid,
    },
    /// Finish the transactions that this target had decided before the engine ended.
    Recover {
        /// The pool.
        pool: Uuid,
    },
    /// Forget what a cookie has written in a range of epochs.
    Discard {
        /// The pool.
        pool: Uuid,
        /// The container.
        container: Uuid,
        /// The cookie.
        cookie: Cookie,
        /// The epochs.
        range: EpochRange,
    },
    /// Tell the epoch that changes get now. The answer is [`Answer::Epoch`].
    EpochNow,
    /// Take so many more bytes for a container, and ask then. What was allowed before counts no more.
    Allow {
        /// The pool.
        pool: Uuid,
        /// The container.
        container: Uuid,
        /// The bytes; `u64::MAX` for no limit.
        bytes: u64,
        /// One target gets more: its place in the pool map, and how much more.
        favoured: (u32, u64),
    },
    /// Answer once that history of a container has gone which may go now.
    Age {
        /// The pool.
        pool: Uuid,
        /// The container.
        container: Uuid,
    },
    /// Make the target's share of a new pool, as one space for both tiers.
    PoolCreateShared {
        /// The pool.
        pool: Uuid,
        /// Bytes of the share.
        bytes: u64,
        /// Of these, bytes of the log.
        log_bytes: u64,
    },
    /// Make the target's share of a pool one space of at least this size.
    PoolResize {
        /// The pool.
        pool: Uuid,
        /// Bytes of the share, with its log.
        bytes: u64,
    },
    /// Tell how the page cache is used. The answer is [`Answer::Cache`].
    Cache,
    /// Close this vpool alone, and keep the handles of its pool open. Its engine's other vpools serve on.
    /// [`Order::PoolOpen`] and [`Order::MapVersion`] bring it back.
    VpoolSuspend {
        /// The pool.
        pool: Uuid,
    },
    /// Close the share of a pool that is about to get a table, and keep its handles open. [`Order::PoolOpen`] brings it back.
    PoolVacate {
        /// The pool.
        pool: Uuid,
    },
    /// Remove what is left of a pool from before it had a table. For the first target of an engine.
    SharesRemove {
        /// The pool.
        pool: Uuid,
    },
    /// Do something about a vpool of a pool that has its own redundancy.
    Hosted {
        /// The vpool.
        vpool: VpoolName,
        /// The term of its primary; of a removal, its number.
        term: u64,
        /// What to do.
        order: HostOrder,
    },
    /// Answer about the engine's hardware, with [`Answer::Node`]. For the first target of an engine.
    Node {
        /// What an administrator asks.
        request: NodeRequest,
        /// The other end of a link test.
        peer: Option<Address>,
    },
    /// Forget all notes about objects of a container that are in use. Answer once nothing is being removed for them.
    ForgetNotes {
        /// The pool.
        pool: Uuid,
        /// The container.
        container: Uuid,
    },
    /// Tell how far the vpool has come, open or not. The answer is [`Answer::Marked`].
    Mark {
        /// The pool.
        pool: Uuid,
    },
    /// Begin a pass of the scrubber soon.
    Scrub {
        /// The pool.
        pool: Uuid,
    },
    /// About the files of the whole engine.
    Inventory(InventoryOrder),
    /// [`Order::ContainerSpace`] after a new count of the history.
    Recount {
        /// The pool.
        pool: Uuid,
        /// The container.
        container: Uuid,
    },
    /// Whether the engine's disk takes writes. For its first xstream.
    Disk,
    /// Tell what some containers count for in hard quotas. The answer is [`Answer::Weights`].
    Weigh {
        /// The pool.
        pool: Uuid,
        /// The containers.
        containers: Vec<Uuid>,
        /// Also give up their allowances, and ask before any further change.
        recall: bool,
    },
    /// [`Order::Allow`] under a hard quota.
    Lend {
        /// The pool.
        pool: Uuid,
        /// The container.
        container: Uuid,
        /// The bytes, and the first purpose that they may serve.
        loan: Cost,
        /// One target gets more: its place in the pool map, and how much more.
        favoured: (u32, u64),
    },
    /// Retired.
    Top,
    /// Keep at least half of the present room free for credits, also after a restart. The answer is [`Answer::Margin`].
    KeepMargin {
        /// The pool.
        pool: Uuid,
    },
    /// Know the feature level at which the system works. This order never leaves its engine.
    FeatureLevel(u32),
    /// [`Order::HandleRevoke`], which also tells which earlier closes are complete.
    HandleClose {
        /// The handle.
        handle: Uuid,
        /// The number of its close.
        close: CloseNumber,
    },
    /// Tell the revoked handles whose closes are not known to be complete. The answer is [`Answer::Revoked`] or
    /// [`Answer::TooMany`].
    UnfinishedCloses,
    /// From the vpool that removes an array to that of its first shard: tell [`Answer::Width`].
    Width {
        /// The pool.
        pool: Uuid,
        /// The container.
        container: Uuid,
        /// The array.
        array: ObjectId,
    },
    /// Free the data of dead files of some containers, the oldest first. The answer is [`Answer::Hollowed`].
    Hollow {
        /// The pool.
        pool: Uuid,
        /// The containers.
        containers: Vec<Uuid>,
        /// Which files.
        rung: Rung,
        /// So many bytes are enough.
        bytes: u64,
    },
    /// Tell from which epoch on no data of a container was freed like that. The answer is [`Answer::Epoch`].
    WholeFrom {
        /// The pool.
        pool: Uuid,
        /// The container.
        container: Uuid,
    },
    /// [`Order::HandleInstall`], with the handle's client.
    HandleInstallOf(HandleInfo, Box<ClientName>),
    /// Answer with [`Answer::Gathered`]. It names the engine's [peer](super::gather::Stop::peer), and never leaves its engine.
    Inquire(Inquiry, Option<(u32, Address)>),
    /// Refuse the handles of these clients, and of no others. This order never leaves its engine.
    Blocks(Vec<Selector>),
}

/// The place of a close among those of one pool under one leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CloseNumber {
    /// A random name of that pool and leader. Numbers of different series say nothing about each other.
    pub series: u64,
    /// The number of this close.
    pub number: u64,
    /// All closes with lower numbers are stored, so no later leader has to finish them.
    pub oldest: u64,
}

/// What a transaction does that finds one of its keys held.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum IfHeld {
    /// It waits. That is free of deadlocks only if it comes to its vpools in ascending order.
    Wait,
    /// It takes no key.
    Yield,
}

/// What one target has to do for a transaction over several.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct TransactShare {
    /// Names the transaction.
    pub transaction: Uuid,
    /// The pool.
    pub pool: Uuid,
    /// The container.
    pub container: Uuid,
    /// The parts, as in the body of the request.
    pub parts: Vec<u8>,
}

/// What a target answers to an [`Order`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Answer {
    /// It is done.
    Done,
    /// How a share of a pool is used.
    Space(Space),
    /// What a target holds of a container.
    Held(Held),
    /// An epoch.
    Epoch(Epoch),
    /// Whether something is in use.
    InUse(bool),
    /// Handles.
    Revoked(Vec<Uuid>),
    /// Addresses of targets that do not answer.
    Unreached(Vec<Address>),
    /// How the page cache is used. The leader fills in rank and index.
    Cache(TargetCache),
    /// Whether a transaction is under way. If not, it was aborted, or every participant has applied its part.
    UnderWay(bool),
    /// Another transaction or a lease holds one of the keys. Nothing was promised.
    Busy,
    /// Ranks of the engines whose replicas a new primary keeps in sync.
    Resumed(Vec<u32>),
    /// A term has ended.
    Closed {
        /// All that was acknowledged in it is on media.
        is_clean: bool,
    },
    /// About the engine's hardware.
    Node(NodeReply),
    /// Another answer, and what is durable on all replicas in sync.
    Marked(Box<Answer>, Mark),
    /// About the files of a replica.
    Inspected {
        /// How far they have come.
        mark: Mark,
        /// The process of its engine has had the incarnation that was named.
        has_run: bool,
    },
    /// Pools, in ascending order.
    Pools(Vec<Uuid>),
    /// The ordinals of replicas in ascending order, each with the last term that has written to it, or 0.
    Replicas(Vec<(u32, u64)>),
    /// About the engine's disk.
    Disk {
        /// What is wrong with it, and what to do.
        fault: Option<String>,
        /// Milliseconds since its last fault has ended.
        recovered_ms: Option<u64>,
    },
    /// The work goes on in the background. The same order asks again.
    Unfinished,
    /// One for each container that was named.
    Weights(Vec<Weight>),
    /// Retired.
    Top,
    /// Bytes that are free, and that only changes with a credit may take.
    Margin(u64),
    /// The list does not fit into a message.
    TooMany,
    /// On how many shards an array lies. `None`: that is not known any more.
    Width(Option<u32>),
    /// Whether any data was freed. If so, there may be more.
    Hollowed(bool),
    /// The figures of one target.
    Gathered(Box<Gathered>),
}

/// What a target is told about a container handle.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct HandleInfo {
    /// The pool.
    pub pool: Uuid,
    /// The container.
    pub container: Uuid,
    /// Who chooses the container's epochs.
    pub kind: ContainerKind,
    /// The handle.
    pub handle: Uuid,
    /// The tag of what it writes.
    pub cookie: Cookie,
    /// What it permits.
    pub capabilities: Capabilities,
    /// Its lowest held epoch; [`Epoch::MAX`] if it holds nothing.
    pub lhe: Epoch,
    /// How many holds there were before that: what is told of fewer comes late.
    pub holds: u64,
    /// Everything it wrote up to here is flushed.
    pub flushed: Epoch,
    /// Whether the container takes only what the services allow.
    pub quota: QuotaKind,
    /// The user who has opened it, if its pool handle is still there.
    pub uid: Option<u32>,
    /// The pool has its own redundancy, so its vpools are served by primaries.
    pub has_table: bool,
}

/// How a target's share of a pool is used.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct Space {
    /// Bytes for small data and metadata, and of these, free.
    pub scm: (u64, u64),
    /// Bytes for large data, and of these, free.
    pub block: (u64, u64),
    /// Bytes of data that only reads of the past still see, as last counted.
    pub history: u64,
}

/// What a target holds of a container.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct Held {
    /// Bytes of values and extents, of all states that are kept.
    pub data_bytes: u64,
    /// Of these, what only reads of the past see, as last counted.
    pub history_bytes: u64,
    /// The oldest epoch that can be read, beside snapshots.
    pub oldest: Epoch,
}

/// How large one target's share of a pool is.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Share {
    /// Bytes of the heap.
    pub heap_bytes: u64,
    /// Bytes of the log.
    pub log_bytes: u64,
    /// Bytes of the block tier.
    pub block_bytes: u64,
}

/// How the leader finds the files that its metadata has forgotten.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub enum InventoryOrder {
    /// Name the next pools that have files, after this one: [`Answer::Pools`].
    Pools(Option<Uuid>),
    /// Name the next replicas of a pool, from this one on: [`Answer::Replicas`].
    Replicas(VpoolName),
    /// Note that the creation of this pool is complete.
    Complete(Uuid),
    /// Name this pool if that was noted: [`Answer::Pools`].
    IfComplete(Uuid),
    /// Move a replica into the folder of this UUID, which no pool has.
    SetAside(VpoolName, Uuid),
}

impl InventoryOrder {
    /// A list with fewer entries is the last one.
    pub const PAGE_ENTRIES: usize = 128;
}
