//! Frames: whole blocks with a position, a payload and a checksum.

use daos_xstream::{BLOCK_BYTES, IoBuffer};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

/// Checksum (4 bytes), length of the payload (4), owner (16), generation (8), sequence number (8).
const HEADER_BYTES: usize = 40;

/// How new a file table is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Position {
    /// Rises at each start, and whenever other drives have the table than before.
    pub generation: u64,
    /// Rises with each frame.
    pub sequence: u64,
}

impl Position {
    pub fn next(self) -> Self {
        Self { sequence: self.sequence.wrapping_add(1), ..self }
    }
}

/// Bytes of a frame with so many of payload.
pub fn bytes_for(payload: usize) -> u64 {
    (HEADER_BYTES + payload).next_multiple_of(BLOCK_BYTES) as u64
}

pub fn encode(owner: Uuid, position: Position, payload: &[u8]) -> IoBuffer {
    let mut frame = IoBuffer::zeroed(bytes_for(payload.len()) as usize);
    let bytes = frame.as_mut_slice();
    bytes[4..8].copy_from_slice(&(payload.len() as u32).to_le_bytes());
    bytes[8..24].copy_from_slice(owner.as_bytes());
    bytes[24..32].copy_from_slice(&position.generation.to_le_bytes());
    bytes[32..40].copy_from_slice(&position.sequence.to_le_bytes());
    bytes[HEADER_BYTES..][..payload.len()].copy_from_slice(payload);
    let checksum = daos_crc::crc32c(&bytes[4..HEADER_BYTES + payload.len()]);
    bytes[..4].copy_from_slice(&checksum.to_le_bytes());
    frame
}

/// The position and the length of the payload that the first block of a frame states. Nothing is verified but the owner.
pub fn header(owner: Uuid, block: &[u8]) -> Option<(Position, usize)> {
    let (length, rest) = block.get(4..)?.split_first_chunk()?;
    let (generation, rest) = rest.strip_prefix(owner.as_bytes())?.split_first_chunk()?;
    let position = Position {
        generation: u64::from_le_bytes(*generation),
        sequence: u64::from_le_bytes(*rest.first_chunk()?),
    };
    Some((position, u32::from_le_bytes(*length) as usize))
}

pub fn decode(owner: Uuid, bytes: &[u8]) -> Option<(Position, &[u8])> {
    let (position, length) = header(owner, bytes)?;
    let bytes = bytes.get(..HEADER_BYTES + length)?;
    (bytes[..4] == daos_crc::crc32c(&bytes[4..]).to_le_bytes()).then(|| (position, &bytes[HEADER_BYTES..]))
}
