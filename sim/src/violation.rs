//! What a run may not show.

use serde::Serialize;

/// The rules that are checked.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Rule {
    /// A committed epoch is there, whole, and reads the same for ever; nothing else is.
    CommittedEpochs,
    /// A handle reads what it was told it had written, and has flushed, also before it commits.
    OwnWrites,
    /// What was acknowledged as durable (by a flush, a commit, or for itself) survives a crash.
    Durability,
    /// What was discarded, or not committed when its handle ended, does not come back.
    Discard,
    /// A read at an epoch sees nothing of later ones.
    ReadEpoch,
    /// In a timed container, what was acknowledged or seen by anybody is never taken back.
    Settled,
    /// A change that is repeated is made once, and gets the answer of the first time.
    Once,
    /// A transaction is there whole or not at all, and a snapshot shows one moment.
    Whole,
    /// Optimistic transactions read and commit as if they had run one after the other.
    Serializable,
    /// Who has a file open works on in it, whatever others do to its name.
    OpenFiles,
    /// What media have changed is never returned as data.
    Checksum,
    /// The scrubber finds no damage where media have not changed.
    Scrub,
    /// A file system does what a naive tree does, and is after a crash as the last sync left it.
    Tree,
    /// A pool that was made is there, one that was destroyed is not, and nothing is left of either.
    Pools,
    /// Listings agree with the values.
    Enumeration,
    /// HCE, LHE and LRE move as they should, through crashes too.
    Epochs,
    /// A snapshot that was acknowledged is there, and one that was given up is not.
    Snapshots,
    /// Nothing is done through a handle that was closed or evicted.
    Revocation,
    /// There is one order of all changes of metadata, and it fits the order of the calls.
    OneOrder,
    /// What one engine has lost another one has. In the end both have the same.
    Copies,
    /// What lies in cells can be read after as many losses as it has parity. In the end no cell is left that nobody needs.
    Parity,
    /// An object of a dynamic class holds what was written, also in snapshots, while it spreads over more shards.
    Growth,
    /// A container or owner holds no more than its quota allows, and takes as much again once it is empty.
    Quota,
    /// A handle in use is not taken away.
    Eviction,
    /// An operation is refused only for a reason.
    Refusal,
    /// The engine starts on whatever a crash has left.
    Start,
    /// Once faults stop, everything gets done.
    Liveness,
    /// No code panics.
    Panic,
}

/// A rule was broken.
#[derive(Clone, Debug, Serialize)]
pub struct Violation {
    /// Which.
    pub rule: Rule,
    /// How.
    pub story: String,
}
