//! The persistent heap of a target: an arena in which structures refer to each other by offset, an allocator, and
//! transactions over both. It lives in plain memory, on persistent memory, or in memory behind a write-ahead log.
//!
//! # Invariants
//!
//! * This crate is the only home of raw memory in the store. Outside [`arena`](Arena) every access is checked against
//!   bounds and alignment. Every type that can lie in the arena ([`Durable`]) takes any bytes. So a damaged image gives
//!   errors or wrong values, never undefined behaviour.
//! * The arena changes, grows and moves only through a [`Transaction`], which borrows the [`Heap`] exclusively. So no
//!   store can go unnoted, no reader overlaps a change, and there is no suspension point inside.
//! * A transaction happens whole or not at all, in memory and on media. Durable is what has a [`Persisted`] proof, and
//!   everything sealed before it.
//! * In steady state a transaction on resident pages makes no memory allocation and no system call.
//! * A heap behind a log may be larger than its memory: see [`PageCache`].
//!
//! The media format is described in `docs/dev/format.md`.

mod alarm;
mod allocator;
mod arena;
mod error;
mod heap;
mod inspection;
mod layout;
mod ledger;
mod offset;
mod paging;
pub mod pmem;
mod position;
mod series;
mod signal;
pub mod space;
mod splice;
mod store;
mod transaction;
mod wal;

pub use alarm::DiskAlarm;
pub use allocator::{ClassUsage, RUN_OF_EACH_CLASS_BYTES, Usage};
pub use arena::{Arena, PAGE_BYTES};
pub use error::HeapError;
pub use heap::Heap;
pub use inspection::{FrameInfo, Inspection, MediaInspection, WalInspection};
pub use layout::CHUNK_BYTES;
pub use offset::{Durable, Off};
pub use paging::{CacheUsage, Missed, PageCache, Pins};
pub use position::{Persisted, Sealed};
pub use series::Series;
pub use splice::splice;
pub use store::{Counters, MediaKind, Store, StoreError, StoreOptions, Verified};
pub use transaction::Transaction;
pub use wal::{Claim, DEFERRED_BYTES_MAX, DroppedFrame, FORMAT_VERSION, LogMark, blocks_path};
pub use wal::{FOREIGN_FRAME, LogCut, UNASKED_FRAME, UNREPEATED_WRITE};
pub use wal::{REUSED_CLAIM, UNCHECKED_CLAIM, UNFLUSHED_CLAIM, UNREPEATED_CLAIM};
