//! The ground every DAOS service stands on.
//!
//! A service is written against [`Env`] and runs unchanged in two worlds: the real one (glommio, libfabric, shared
//! memory, io_uring) and a simulated one (virtual time, a seeded scheduler, a network and disks that fail on purpose).
//!
//! # Invariants
//!
//! * One [`Env`] belongs to one **xstream**: one thread, one core. Nothing reached through it is shared between cores;
//!   the only way to another core is [`Mailbox`].
//! * No default method of a seam trait reaches the operating system. Only a world's backend reads a clock, a random
//!   source, a socket or a file of its own.
//! * The seam is static: services are generic over `E: Env`, so an I/O path has no virtual call and no boxed future.
//! * Whatever crosses the seam for longer than a call is owned: [`IoBuffer`] goes in, and comes back with the result.
//!   So a dropped future can never leave the kernel or a network card writing into memory that was given back.

#![forbid(unsafe_code)]

mod absent;
mod buffer;
mod bug;
mod combine;
mod commit;
pub mod compiled;
#[cfg(feature = "conformance")]
pub mod conformance;
mod copied;
mod crowding;
mod env;
mod fabric;
mod fabric_counters;
mod groups;
mod locals;
mod mailbox;
mod media;
mod optional;
mod pair;
mod park;
mod payload;
mod random;
mod returns;
pub mod rpc;
pub mod sync;
mod task;
pub mod telemetry;
mod time;
mod volume;

pub use absent::{NoFabric, NoFile, NoMailbox, NoMedia};
pub use buffer::{Around, BLOCK_BYTES, IoBuffer, Sharing, free_idle_buffers, is_zero, keep_further_buffers};
pub use bug::{Bug, Defect};
pub use combine::{Either, Elapsed, both, join_all, race, spawn_joined, submit_to, timeout};
pub use commit::FileCommit;
pub use copied::{Change, Copied, CopiedFile, Copier, Doing, Mending};
pub use crowding::Crowding;
pub use daos_xstream_macros::boxed;
pub use env::Env;
pub use fabric::{Access, Address, Credentials, Fabric, FabricError, PeerId, RemoteBuffer, Sink};
pub use fabric_counters::{FabricCounters, Kind as CounterKind};
pub use groups::{GROUPS_MAX, Groups, TooManyGroups};
pub use locals::Locals;
pub use mailbox::{CoreId, Mailbox, MailboxError, Work};
pub use media::{Capacity, Choose, Durability, Media, MediaError, MediaFile, OpenOptions, open_alone};
pub use pair::Pair;
pub use park::Park;
pub use payload::{Bytes, Commit, Payload};
pub use random::SplitMix64;
#[doc(hidden)]
pub use returns::Returns;
pub use task::{Class, Rng, Spawn};
pub use time::{Clock, Time, WallTime};
pub use volume::{CLUSTER_BYTES, Mounted, MountedFile, Outcome, Transfer, Volume, VolumeFile};
