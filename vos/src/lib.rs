//! Versioning object store of one target: containers of objects, and every object's history by epoch.
//!
//! Single-threaded by construction: the xstream that owns a target is the only caller, so there is no lock. It knows
//! epochs, containers and objects; it knows nothing of the network, of other targets, or of redundancy. It is synchronous
//! on memory and asynchronous only where media is.
//!
//! # Where to start
//!
//! [`Pool`] opens a vpool and its [`Container`]s. A container takes [`Update`]s and [`Punch`]es at an epoch and answers
//! with the [`Sealed`] position of the change: visible at once, durable when [`Pool::persisted`] has returned. Reads
//! ([`Container::fetch`], [`Container::fetch_array`]) are near-epoch: the newest change at or before the epoch asked for.
//!
//! # Invariants
//!
//! * Every change is one transaction of the heap: all of it, or nothing, whatever fails.
//! * Data is never returned unless its checksum was verified.
//! * At most one change of a record per epoch; history above and below it may arrive in any order.
//! * An object, a key, a group of changes exists while something is recorded in it, and no longer: what is deleted and
//!   aggregated gives back every byte.

#![forbid(unsafe_code)]
#![allow(clippy::too_many_arguments, reason = "a listing says what, where, when, from where and how much")]

mod age;
mod below;
mod blocks;
mod bookmarks;
mod combine;
mod container;
mod destroy;
mod differences;
mod editor;
mod enumerate;
mod epochs;
mod error;
mod extents;
mod far;
mod fetched;
mod groups;
mod keys;
mod memory;
mod paging;
mod past;
mod pool;
mod read;
mod records;
mod scrub;
mod slices;
mod space;
mod sweep;
#[cfg(test)]
mod testing;
mod tree;
mod update;
mod verify;
mod versions;
mod visible;
mod walk;
mod write;

pub use blocks::{BlockRef, PIECE_BYTES, StoredExtent};
pub use bookmarks::BOOKMARKS;
pub use container::{
    ArrayKeys, Batch, Census, Container, HOLLOW_AS_HOLE, HOLLOWED_SNAPSHOT, Hollowed, Stretch, Walked,
};
pub use daos_umem::Pins as PinnedPages;
pub use daos_umem::{
    CacheUsage, DiskAlarm, DroppedFrame, FOREIGN_FRAME, FrameInfo, Inspection, LogCut, LogMark,
    MediaInspection, MediaKind, Missed, PageCache, Persisted, Sealed, UNASKED_FRAME, UNREPEATED_CLAIM,
    UNREPEATED_WRITE, WalInspection,
};
pub use differences::Comparison;
pub use error::{DAMAGED_PAGE, Error, FULL_DISK};
pub use extents::EndSearch;
pub use far::{FarBlocks, FarPlace, FarTier, FarWork, Movable, MoveAnchor, Purpose, RegionShape};
pub use fetched::{
    Anchor, Change, ContainerUsage, Data, Fetched, LogUsage, Piece, PieceData, RECORD_BYTES, RecordedExtent,
    Usage, ValueRef,
};
pub use pool::{Pool, PoolOptions};
pub use read::FetchRequest;
pub use scrub::{ScrubCounters, ScrubPosition, ScrubRate};
pub use space::POOL_BYTES_MAX;
pub use update::{
    ARRAY_BYTES_MAX, AkeyData, AkeyUpdate, Checksums, Conflict, ExtentData, ExtentUpdate, INLINE_BYTES_MAX,
    KeyUpdate, Punch, Update, Value,
};
pub use verify::{Fault, VerifyReport};
pub use walk::{ExtentInfo, Record, VersionInfo, Where, Written};
