//! Paging: a heap that is larger than its memory.
//!
//! Pages keep their addresses. An access to an absent page is a **miss**, and what happens then depends on the caller:
//!
//! | Caller | A miss |
//! |---|---|
//! | within [`Store::paged`](crate::Store::paged) or [`Store::walk`](crate::Store::walk) | ends the work. Its transaction is undone, the pages are loaded while others run, and it begins again. |
//! | within [`Store::attempt`](crate::Store::attempt) | ends the work, and the caller hears [`Missed`]. |
//! | elsewhere | is read at once, while the core stands still. For rare work on little data. |
//!
//! # Invariants
//!
//! * Work that has missed seals nothing, and its result is dropped. So a miss cannot be swallowed.
//! * Work that has sealed a change misses no more: its further reads block. So no change is made twice.
//! * A page is evicted only if its home has it: it is neither dirty nor being written. Nothing is evicted within a transaction.
//! * A page is pinned from before it is read until the work that has missed it ends. So that work gets on, and a read
//!   never brings an older state than the newest one.

mod cache;
mod residency;

pub use cache::{CacheUsage, PageCache};
pub use residency::Pins;
pub(crate) use residency::{Access, Damage, Residency, Source};

/// The work has met a page that is not in memory, and has changed nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Missed;
