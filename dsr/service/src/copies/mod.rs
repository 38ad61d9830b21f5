//! The mirror: what the primary of a vpool writes to its media also goes to those of its secondaries, byte for byte.
//!
//! ```text
//! the primary: store → media (`Copied`) → `Sender` ───► `Holder` → media: a secondary, at the same paths
//!                                              └─► the next `Sender`, if there are several
//! ```
//!
//! # Invariants
//!
//! * A copy is always something that a crash could have left at the original. So a store opens there as after a crash, with all that was
//!   acknowledged. During a resync it has an undo log, which leads back to the last such state.
//! * A change is carried out once, however often it comes. None comes after a later change that its sender has waited for.
//! * Before a piece of a file is changed here, its holder knows that the storages may differ there. So whoever of the two is lost, the other one can say
//!   what has to be compared. If both have forgotten it, everything is.
//! * Bytes are compared with their checksums before they cover what a copy has, and again before its undo log goes or it replaces another copy.
//!   So decay here does not spread.
//! * Bytes travel with a checksum. A holder refuses those that arrive damaged, and the sender repeats them.
//! * A holder takes changes of one session only. It has forgotten the session when it has restarted: it may lack what it had not flushed.
//!
//! The reasons are in `docs/dev/decisions/copies.md`.

mod adoption;
mod differences;
mod doubts;
mod drives;
mod filling;
mod held;
mod holder;
mod levelling;
mod line;
mod marks;
mod mending;
mod migration;
mod mirror;
mod older_state;
mod once;
mod pace;
mod salvage;
mod sealed;
mod sender;
mod senders;
mod session;
mod stamp;
mod undo;
mod vpools;

use daos_xstream::{Env, MediaError, Spawn, is_zero};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

pub use differences::LATE_COMPARISON;
pub use doubts::{Doubts, PIECE_BYTES};
pub use filling::UNPROVEN_RESYNC;
pub use holder::Holder;
pub use marks::BELIEVED_REGIONS;
pub use older_state::FORGOTTEN_UNDO;
pub use pace::Pace;
pub use salvage::UNREAD_REPLICA;
pub use sender::{CopyError, Sender};
pub use senders::Senders;
pub use session::Destination;
pub use stamp::Stamp;
pub use undo::{RESTARTED_UNDO, VOLATILE_UNDO};
pub(crate) use vpools::Vpools;

use line::Part;

/// Procedures of [`module::COPY`](daos_xstream::rpc::module::COPY). The handle of a call is the pool, and its target the vpool's ordinal.
mod procedure {
    /// Take changes of this session from now on, and of no earlier one. The body is its number, and the incarnation of the holder's engine. The answer is the
    /// [`Stamp`](super::Stamp) that the copy has had, if it had one.
    pub const BEGIN: u8 = 1;
    /// Carry out a change. The body is the length of a [`Told`](super::Told) as 16 bits, the [`Told`](super::Told), and the bytes to write.
    /// The answer is a byte: 1 if the change says so.
    pub const CHANGE: u8 = 2;
    /// Say what the copy has of a part of a file. The body is an [`Asked`](super::Asked).
    pub const READ: u8 = 3;
    /// The same as [`BEGIN`], for a copy that has all that was acknowledged. It keeps its stamp until a change comes. Then it is whole, and of the sender's
    /// life. That life follows in the body.
    pub const RESUME: u8 = 4;
    /// The same as [`READ`], without a session: the copy may be of any age.
    pub const PEEK: u8 = 5;
    /// Say how far the copy has come. There is no body, and the answer is a [`Mark`](daos_dsm::rpc::marks::Mark) without its term.
    pub const MARK: u8 = 6;
    /// The same as [`PEEK`], of what the copy was before its resync. Refused if it has no undo log.
    pub const PEEK_UNDO: u8 = 7;
}

/// What tells pieces of files apart. A piece that is damaged has another one, too. Zeros, of which new files consist, are told by a glance.
async fn hash_of<E: Env>(env: &E, piece: &[u8]) -> [u8; 32] {
    if is_zero(piece) {
        return [0; 32];
    }
    let mut hasher = blake3::Hasher::new();
    for some in piece.chunks(64 << 10) {
        hasher.update(some);
        if env.scheduler().should_yield() {
            env.scheduler().yield_now().await;
        }
    }
    hasher.finalize().into()
}

/// Set where the sender's memory and the checksum of its content are named in place of the bytes to write.
const FLAG_REMOTE: u16 = 1;

/// A change, as it travels.
#[derive(Debug, Serialize, Deserialize)]
struct Told {
    session: u64,
    /// Changes of a session have numbers that grow.
    number: u64,
    /// The first number whose answer the sender does not have.
    oldest: u64,
    path: String,
    step: Step,
}

/// Part of a file that somebody wants to see. It is no longer than a message.
#[derive(Debug, Serialize, Deserialize)]
struct Asked {
    session: u64,
    path: String,
    offset: u64,
    length: u64,
}

fn at_rest() -> MediaError {
    MediaError::Failed("this replica is the primary no more".to_owned())
}

#[derive(Clone, Debug, Serialize, Deserialize)]
enum Step {
    /// Of what an earlier session has left nothing else lies behind the file `path`, up to this one; `None`: to the end.
    Follows {
        next: Option<String>,
    },
    /// The file has this size. What it holds does not matter yet. 1: it is new, and reads as zeros.
    Fill {
        bytes: u64,
    },
    /// 1: these bytes have this hash.
    Compare {
        offset: u64,
        length: u64,
        hash: [u8; 32],
        /// The file is being made equal, and its pool may be destroyed meanwhile.
        may_be_gone: bool,
    },
    Make {
        bytes: u64,
    },
    Write {
        offset: u64,
        length: u64,
        durable: bool,
        /// Otherwise these bytes only come to the copy.
        is_change: bool,
    },
    Flush,
    Discard {
        offset: u64,
        length: u64,
    },
    Remove,
    Rename {
        to: String,
    },
    Close,
    /// The copy has all that is acknowledged, of this life of the engine. It may differ in `doubts`.
    Whole {
        life: Uuid,
        doubts: Doubts,
    },
    /// What earlier changes than this one have done is on media here and there.
    Settled {
        before: u64,
    },
}

/// A write of so many bytes to the block tier is taken for part of a stream, of which so many more writes are announced.
const STREAM_WRITE_BYTES: u64 = 256 << 10;
const STREAM_AHEAD: u64 = 8;

impl Step {
    /// What the holder notes as in doubt for this. Later writes there go to both storages at once, and not to the holder first.
    fn announces(&self, path: &str) -> Part {
        let mut part = self.touches(path);
        if let Self::Write { length: length @ STREAM_WRITE_BYTES.., is_change: true, .. } = self
            && daos_dsm_service::is_block_tier(path)
        {
            part.bytes.end += STREAM_AHEAD * length;
        }
        part
    }

    /// Where the storages may differ until both have done this to `path`.
    fn touches(&self, path: &str) -> Part {
        match self {
            Self::Write { offset, length, is_change: true, .. } | Self::Discard { offset, length } => {
                Part { path: path.to_owned(), bytes: *offset..offset + length }
            }
            Self::Make { .. } => Part::all(path),
            Self::Rename { to } => Part::all(to),
            // Names are always compared.
            _ => Part { path: path.to_owned(), bytes: 0..0 },
        }
    }
}
