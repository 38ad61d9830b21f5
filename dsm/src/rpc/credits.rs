//! Credits: room in a pool, and under its quotas, that is kept for the changes which a client has gathered.
//!
//! `docs/dev/decisions/credits.md` describes the protocol.

use std::time::Duration;

use serde::{Deserialize, Serialize};

/// The largest credit of one handle.
pub const CREDIT_BYTES_MAX: u64 = 2 << 30;
/// How long the leader keeps a request open that waits for news.
pub const POLL: Duration = Duration::from_secs(1);

/// What a record takes beside its key and data, with its share of the trees above it.
const RECORD_BYTES: u64 = 320;
/// Size classes and whole blocks add at most twice its length to a record, and never more than a chunk of the heap.
const ROUNDING_BYTES_MAX: u64 = 64 << 10;
/// Checksums and tables take less than this part of the data.
const TABLES_PART: u64 = 32;

/// The room that a change may take in a vpool, by its bytes of keys and data and its records. It costs no more under a quota.
#[inline]
pub const fn room_for(bytes: u64, records: u64) -> u64 {
    let (twice, chunks) = (bytes.saturating_mul(2), records.saturating_mul(ROUNDING_BYTES_MAX));
    let rounding = if twice < chunks { twice } else { chunks };
    // Two more records: the object or its key, and the number of the call.
    let fixed = records.saturating_add(2).saturating_mul(RECORD_BYTES);
    bytes.saturating_add(bytes / TABLES_PART).saturating_add(rounding).saturating_add(fixed)
}

/// The body of [`CREDIT`](super::container::CREDIT).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CreditRequest {
    /// Rises with each request of the handle. One with a lower number than an earlier one is late, and changes nothing.
    pub number: u64,
    /// What the holder wants.
    pub verb: CreditVerb,
}

/// What the holder of a credit asks or tells.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CreditVerb {
    /// Grant a credit, or raise it.
    Ask {
        /// A smaller credit is of no use.
        least: u64,
        /// A larger one is not needed.
        wanted: u64,
    },
    /// Answer when the credit is recalled, or after [`POLL`].
    Wait,
    /// The holder gathers no more, so its changes may draw on the credit. Answer when that has ended, or after [`POLL`].
    Stop,
    /// All that was gathered is stored. The credit ends.
    Release,
}

/// The credit of a handle.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CreditReply {
    /// Its size, counted by [`room_for`]; 0 if the handle has none.
    pub bytes: u64,
    /// The holder has to store what it has gathered, and release the credit.
    pub is_recalled: bool,
}

/// A gathered change that finds no other room.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Draw {
    /// Its cost, by [`room_for`].
    pub bytes: u64,
    /// Its call, and the call's number. A repetition is not counted again.
    pub call: Option<(CallSlot, u64)>,
}

/// The ordinal of a vpool, and a client and slot of [`CallNumber`](super::object::CallNumber).
pub type CallSlot = (u32, u64, u16);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn room_covers_whole_blocks_and_chunks_and_never_overflows() {
        assert!(room_for(4098, 1) > 3 * 4096, "an extent that touches three blocks");
        assert!(room_for((32 << 10) + 1, 1) > 64 << 10, "a value that takes a chunk");
        assert!(room_for(1 << 20, 1) < (9 << 20) / 8);
        assert_eq!(room_for(u64::MAX, u64::MAX), u64::MAX);
    }
}
