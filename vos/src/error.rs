//! What can go wrong in the store.

use daos_types::{Cookie, Epoch};
use daos_umem::{HeapError, StoreError};
use daos_xstream::MediaError;

/// Why the store did not do something. Unless a variant says otherwise nothing was changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// There is no such container, or no such object where one must exist. A retry cannot help.
    #[error("there is no such {0}")]
    NotFound(&'static str),
    /// What was to be created is there. A retry cannot help.
    #[error("that {0} exists already")]
    Exists(&'static str),
    /// The object, or the akey, holds another kind of data. A retry cannot help.
    #[error("{0}")]
    WrongType(&'static str),
    /// An argument breaks a limit or contradicts itself. A retry cannot help.
    #[error("invalid: {0}")]
    Invalid(&'static str),
    /// The epoch of the record is taken: by another cookie, or by other content of the same cookie where the caller
    /// asked for [`crate::Conflict::Refuse`]. A retry cannot help.
    #[error("epoch {} is taken by a change of cookie {:#x}", .epoch.0, .holder.0)]
    EpochConflict {
        /// Epoch of the change that was refused.
        epoch: Epoch,
        /// Who wrote the record that is there.
        holder: Cookie,
    },
    /// Aggregation has left no state, or no history, of this epoch. Later writes at it are refused too. Take `oldest` or a later epoch.
    #[error("epoch {epoch} was aggregated away: the oldest epoch that can be used is {oldest}")]
    EpochGone {
        /// The epoch that was asked for.
        epoch: Epoch,
        /// From here on every state can be read, and every later epoch has all its changes.
        oldest: Epoch,
    },
    /// The bytes belong to the past, and have given their blocks back. Nothing has changed, and no retry helps.
    #[error("these bytes of the past were dropped for lack of space")]
    Hollow,
    /// The arena or the block tier is full. Discard, punch and aggregation give space back; then a retry helps.
    #[error("no space left in the {0}")]
    NoSpace(&'static str),
    /// The log is full for the moment. Retry after [`crate::Pool::log_space`].
    #[error("the log is full for the moment")]
    LogFull,
    /// A page of the heap is not in memory. Only work within [`crate::Pool::attempt`], [`crate::Pool::paged`] or
    /// [`crate::Pool::paged_cold`] meets this, and its caller never does.
    #[error("a page of the heap is not in memory")]
    NotResident,
    /// The change is larger than the log takes in one piece. A retry cannot help; smaller steps do.
    #[error("the change is larger than the log takes in one piece")]
    TooLarge,
    /// The pool's media fail, or it was closed: it can be read only. A retry helps if they recover.
    #[error("the pool is read-only")]
    ReadOnly,
    /// The pool's media failed before the change was durable: it is visible, and a restart may take it away. It becomes
    /// durable if they recover.
    #[error("media failed: whether the change survives a restart is unknown")]
    NotDurable,
    /// What the pool's files hold is not what was written there, so it was not opened. Nothing changed.
    #[error("{0}")]
    Damaged(String),
    /// Stored bytes do not match their checksum, or the bytes given do not match theirs. The data is never returned.
    /// A retry helps only after the data was restored from elsewhere.
    #[error("checksum mismatch in {place} at {position:#x}")]
    BadChecksum {
        /// What was read: a value, a key, a chunk of an extent.
        place: &'static str,
        /// Arena offset, or byte position on the block tier, of what was read.
        position: u64,
    },
    /// The data lies on the far tier, and cannot be had now. A retry helps when its keeper reaches it again.
    #[error("this data lies on other engines: {0}")]
    Unavailable(&'static str),
    /// A page of the heap is damaged, and a copy of it is being looked for. A retry helps.
    #[error("a damaged page of the heap is being repaired; try again")]
    Repairing,
    /// A structure on media is not what the format says. The target should be taken out of service.
    #[error("corrupt {place} at {position:#x}")]
    Corrupt {
        /// Which structure.
        place: &'static str,
        /// Its arena offset.
        position: u64,
    },
    /// The pool was written by newer software. Use that.
    #[error(
        "the pool has format version {found}, this software knows {known}: use the software that wrote it"
    )]
    UnknownFormat {
        /// The version found.
        found: u64,
        /// The version known.
        known: u64,
    },
    /// The heap or its media failed; see there. For failed media what is durable is unknown.
    #[error("{0}")]
    Heap(String),
}

/// The place that [`Error::BadChecksum`] names for a page of the heap that is damaged in all copies.
pub const DAMAGED_PAGE: &str = "a page of the heap";

/// What [`Error::NoSpace`] names if the pool has room, and its device has none.
pub const FULL_DISK: &str = "disk of an engine (dmg system check names it)";

/// What [`Error::NoSpace`] names for a full heap.
pub(crate) const MEMORY_TIER: &str = "memory tier (names and small values)";

impl Error {
    /// Whether a page of the heap is damaged, and no copy had it.
    pub(crate) fn is_damaged_page(&self) -> bool {
        matches!(self, Self::BadChecksum { place: DAMAGED_PAGE, .. })
    }
}

/// What an error of the heap means here.
#[cold]
pub(crate) fn from_heap(error: HeapError) -> Error {
    match error {
        HeapError::NoSpace(_) => Error::NoSpace(MEMORY_TIER),
        HeapError::OutOfBounds { offset: position, .. }
        | HeapError::Misaligned(position)
        | HeapError::NotAllocated(position)
        | HeapError::DamagedTable(position) => Error::Corrupt { place: "heap", position },
        HeapError::NotResident(_) => Error::NotResident,
        HeapError::Repairing(_) => Error::Repairing,
        HeapError::DamagedPage(position) => Error::BadChecksum { place: DAMAGED_PAGE, position },
        HeapError::LogFull => Error::LogFull,
        HeapError::TransactionTooLarge => Error::TooLarge,
        HeapError::DeviceFull => Error::NoSpace(FULL_DISK),
        HeapError::ReadOnly => Error::ReadOnly,
        other => Error::Heap(other.to_string()),
    }
}

/// What an error of the store means here.
#[cold]
pub(crate) fn from_store(error: StoreError) -> Error {
    match error {
        StoreError::Heap(error) => from_heap(error),
        StoreError::Media(MediaError::Full(_)) => Error::NoSpace(FULL_DISK),
        StoreError::ReadOnly(_) | StoreError::Closed => Error::ReadOnly,
        damaged @ (StoreError::Damaged { .. }
        | StoreError::WrongUuid { .. }
        | StoreError::NotFormatted(_)) => Error::Damaged(damaged.to_string()),
        other => Error::Heap(other.to_string()),
    }
}

/// What it means here that the store cannot say that a change is durable.
#[cold]
pub(crate) fn not_persisted(error: StoreError) -> Error {
    match error {
        StoreError::ReadOnly(_) => Error::NotDurable,
        other => from_store(other),
    }
}

/// What an error of the block tier's media means here.
#[cold]
pub(crate) fn from_media(error: MediaError) -> Error {
    match error {
        MediaError::Full(_) => Error::NoSpace(FULL_DISK),
        other => Error::Heap(format!("block tier: {other}")),
    }
}
