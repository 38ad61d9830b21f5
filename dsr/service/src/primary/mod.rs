//! The primary of a vpool: a [`mirror`] for each term, and in it a [`sender`] for each secondary. The state of a sender is its [`link`].
//!
//! # A replicated write
//!
//! 1. The store commits a frame of its log. Its media hand the change to `Vpools::carry_out`, and that to `Mirror::carry_out`.
//! 2. [`senders`] passes it through one sender after the other. The local write comes last, so all replicas write at the same time.
//! 3. Each sender ([`write`](mod@write)) waits until no resync has locked the range, and marks the range as [`dirty`].
//! 4. Its [`session`] repeats the change until the [secondary](crate::secondary) answers. If the secondary does not know yet that the range is
//!    dirty, the local write waits for that answer.
//! 5. The write returns when all replicas have it. Every three seconds both sides flush, and clear their dirty regions ([`clearing`]).
//!
//! # The loss of a secondary
//!
//! The session gives up: the link is `Lost`, and writes wait. `Mirror::watch` reports it. When the leader has stored the replica set without that secondary,
//! `Mirror::set` drops it, and the writes go on.
//!
//! # A failover
//!
//! 1. The [placer](crate::placer) ends the term, and appoints a replica that was in sync. An old primary that still runs is fenced (`Mirror::fence`).
//! 2. On the successor `Vpools::begin` shuts out older sessions, and `Mirror::begin` stamps the replica with the new term.
//! 3. `Mirror::resume` asks each other replica that was in sync for its dirty regions. One that answers in time stays in sync, and those
//!    regions are [reconciled](crate::resync::reconcile). The others get a [resync](crate::resync) later.
//! 4. The store opens as after a crash.
//!
//! A block that is corrupt on the primary is repaired from the other replicas ([`repair`]), also from one that is about to be removed ([`salvage`]).

pub mod clearing;
pub mod dirty;
pub mod link;
pub mod mirror;
pub mod repair;
pub mod salvage;
pub mod sender;
pub mod senders;
pub mod session;
pub mod write;

use daos_xstream::MediaError;

/// The error of a write after the fence.
pub fn fenced() -> MediaError {
    MediaError::Failed("this replica is the primary no more".to_owned())
}
