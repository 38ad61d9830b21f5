//! Listings of keys that are too long for a message. The reply has one entry at most, and comes in pieces.
//!
//! The target keeps nothing between two pieces: it makes the reply again. A checksum of the whole shows whether that has changed.

use daos_types::KEY_BYTES_MAX;
use serde::{Deserialize, Serialize};

use super::{Malformed, control, transit};

/// The longest request or whole reply: three keys, or two and a short value.
pub const BYTES_MAX: usize = 3 * KEY_BYTES_MAX + 1024;
/// What a [`Piece`] takes beside its bytes, at most.
const FRAME_BYTES: usize = 16;

/// OBJECT / LIST_PIECE. The reply is a [`Piece`].
#[derive(Clone, Copy, Debug)]
pub struct PieceRequest<'a> {
    /// The procedure of the listing.
    pub procedure: u8,
    /// Bytes of the reply that the client has.
    pub skip: u32,
    /// The request of the listing.
    pub body: &'a [u8],
}

impl<'a> PieceRequest<'a> {
    /// Its bytes.
    pub fn encode(&self) -> Vec<u8> {
        [&[self.procedure][..], &self.skip.to_le_bytes(), self.body].concat()
    }

    /// Takes them apart.
    pub fn parse(bytes: &'a [u8]) -> Result<Self, Malformed> {
        let (&[procedure, skip @ ..], body) =
            bytes.split_first_chunk::<5>().ok_or(Malformed("shorter than its header"))?;
        Ok(Self { procedure, skip: u32::from_le_bytes(skip), body })
    }
}

/// Part of a reply, in postcard.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Piece {
    /// Length and checksum of the whole reply.
    pub whole: (u32, transit::Checksum),
    /// The next bytes.
    pub bytes: Vec<u8>,
}

impl Piece {
    /// The body, of `bytes_max` at most, that has `reply` from `skip` on.
    pub fn cut(reply: &[u8], skip: u32, bytes_max: usize) -> Vec<u8> {
        let rest = reply.get(skip as usize..).unwrap_or_default();
        let bytes = rest[..rest.len().min(bytes_max.saturating_sub(FRAME_BYTES))].to_vec();
        control::encode(&Self { whole: (reply.len() as u32, transit::checksum(reply)), bytes })
    }
}
