//! Who comes in over a network, and that nobody else reads or changes what is said.
//!
//! [`Secure`] wraps a fabric that vouches for nobody. Every connection begins with a handshake, in which both sides prove that they
//! know a key. After it every message is encrypted, and a message that was changed or repeated is dropped.
//!
//! ```text
//! secret of the system ──► key of an engine
//!                     ├──► key of a user: made from the secret, and from who he is and until when
//!                     └──► key of a node ──► keys of its users, made by its agent
//! ```
//!
//! # Invariants
//!
//! * An engine keeps no list of keys. It makes the key of whoever calls from the secret, as it was made when it was given out. So a
//!   user cannot say that he is somebody else: another name has another key.
//! * Nothing of a peer reaches the layer above before the peer has used the keys of this very handshake. So a handshake that somebody
//!   has recorded and repeats leads to nothing, and does not disturb who is connected.
//! * Who is not welcome any more is disconnected within two [`LOOK_INTERVAL`]s. No poll looks at all peers.
//! * Bulk data is encrypted and authenticated if both sides offer that ([`BulkEncryption`]; `src/bulk.rs` says how).
//!
//! Why not certificates: `docs/dev/decisions/README.md`.

#![forbid(unsafe_code)]

mod bulk;
mod channel;
mod fabric;
mod keys;
mod nodes;
mod wire;

pub use bulk::BulkEncryption;
pub use fabric::{LOOK_INTERVAL, Secure};
pub use keys::{BadKey, Keys, Role, Secret, UserKey, Who};
pub use nodes::{NodeClaim, NodeKey, Protected};
pub use wire::EXPIRED_KEY;
