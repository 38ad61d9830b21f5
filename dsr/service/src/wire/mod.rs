//! The messages between a primary and its secondaries. Releases share them, so variants and fields keep their order.
//!
//! A session opens with [`procedure::BEGIN`] (a resync) or [`procedure::RESUME`] (a failover), and the secondary answers with a [`greeting`].
//! After that every change is one [`Step`] in a [`Told`], sent with [`procedure::CHANGE`]. The usual write is one step, too: a [`commit`].

pub mod commit;
pub mod greeting;

use daos_xstream::{Env, Spawn, is_zero};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::records::{doubts::Doubts, part::Part};

/// Procedures of [`module::COPY`](daos_xstream::rpc::module::COPY). The handle of a call is the pool, and its target the vpool's ordinal.
pub mod procedure {
    /// Take changes of this session from now on, and of no earlier one. The body is its number, and the incarnation of the holder's engine. The answer is a
    /// [`Greeting`](super::greeting::Greeting).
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
    /// Book time on a drive. The body is a [`Booking`](crate::resync::budget::Booking), and the answer how long to wait.
    pub const BOOK: u8 = 8;
}

/// What tells pieces of files apart. A piece that is damaged has another one, too. Zeros, of which new files consist, are told by a glance.
pub async fn hash_of<E: Env>(env: &E, piece: &[u8]) -> [u8; 32] {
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
pub const FLAG_REMOTE: u16 = 1;

/// A change, as it travels.
#[derive(Debug, Serialize, Deserialize)]
pub struct Told {
    pub session: u64,
    /// Changes of a session have numbers that grow.
    pub number: u64,
    /// The first number whose answer the sender does not have.
    pub oldest: u64,
    pub path: String,
    pub step: Step,
}

/// Part of a file that somebody wants to see. It is no longer than a message.
#[derive(Debug, Serialize, Deserialize)]
pub struct Asked {
    pub session: u64,
    pub path: String,
    pub offset: u64,
    pub length: u64,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Step {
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
    /// Writes and flushes of several files, whose bytes follow.
    Commit {
        files: Vec<commit::FileStep>,
    },
    /// Store the [list of absences](crate::records::absences::List) that follows.
    Absences {
        length: u64,
    },
    /// Store the [record of the resync](crate::resync::progress::Unfinished) that follows.
    Progress {
        length: u64,
    },
}

/// A write of so many bytes to the block tier is taken for part of a stream, of which so many more writes are announced.
const STREAM_WRITE_BYTES: u64 = 256 << 10;
const STREAM_AHEAD: u64 = 8;
/// Log and block tier fill in order, so a commit announces so much behind each of its writes.
const COMMIT_AHEAD_BYTES: u64 = 512 << 10;

impl Step {
    /// What the holder notes as in doubt for this. Later writes there go to both storages at once, and not to the holder first.
    pub fn announces(&self, path: &str) -> Vec<Part> {
        let part = |offset: u64, length: u64| {
            vec![Part { path: path.to_owned(), bytes: offset..offset.saturating_add(length) }]
        };
        match self {
            Self::Write { offset, length: length @ STREAM_WRITE_BYTES.., is_change: true, .. }
                if daos_dsm_target::is_block_tier(path) =>
            {
                part(*offset, (1 + STREAM_AHEAD) * length)
            }
            Self::Write { offset, length, is_change: true, .. } | Self::Discard { offset, length } => {
                part(*offset, *length)
            }
            Self::Commit { files } => files
                .iter()
                .flat_map(|file| file.parts())
                .map(|part| part.and_ahead(COMMIT_AHEAD_BYTES))
                .collect(),
            Self::Make { .. } => vec![Part::all(path)],
            Self::Rename { to } => vec![Part::all(to)],
            // Names are always compared.
            _ => Vec::new(),
        }
    }

    /// How many bytes come with it. `None` if it makes no sense.
    pub fn sent_bytes(&self) -> Option<u64> {
        match self {
            Self::Write { length, .. } | Self::Absences { length } | Self::Progress { length } => {
                Some(*length)
            }
            Self::Commit { files } => commit::sent_bytes(files),
            _ => Some(0),
        }
    }
}
