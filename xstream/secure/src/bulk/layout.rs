//! Where encrypted bulk data lies, and what is said about it. `fuzz/targets/rpc_message.rs` includes this file, so it stands alone.

use std::ops::Range;

use daos_xstream::{BLOCK_BYTES, RemoteBuffer};
use zerocopy::{
    FromBytes, Immutable, IntoBytes, KnownLayout, Unaligned,
    little_endian::{U16, U32, U64},
};

/// Plaintext under one tag, in an exposure for pulls. A pull moves whole chunks.
pub const CHUNK_BYTES: usize = 16 << 10;
/// Bytes of a tag.
pub const TAG_BYTES: usize = 16;
/// A chunk and its tag.
pub const STRIDE_BYTES: usize = CHUNK_BYTES + TAG_BYTES;

const SERIAL_BITS: u32 = 27;
const NAME_BITS: u32 = SERIAL_BITS + 1;

/// The two ends of a handshake. Two engines that have called each other share two handshakes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Side {
    Caller = 0,
    Called = 1,
}

/// Names an exposure within a connection: the side of the handshake whose secret it uses, and the low bits of its serial number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Name(pub u32);

impl Name {
    pub fn new(owner: Side, serial: u64) -> Self {
        Self((owner as u32) << SERIAL_BITS | (serial % (1 << SERIAL_BITS)) as u32)
    }

    /// The side that has exposed the memory.
    pub fn owner(self) -> Side {
        if self.0 >> SERIAL_BITS & 1 == 0 { Side::Caller } else { Side::Called }
    }

    /// The serial number with these low bits that is nearest to `known`, as with the packet numbers of QUIC.
    pub fn serial_near(self, known: u64) -> u64 {
        let unused = u64::BITS - SERIAL_BITS;
        let distance = (u64::from(self.0).wrapping_sub(known) << unused).cast_signed() >> unused;
        known.wrapping_add_signed(distance)
    }

    /// Puts the name into an offset of the fabric below. That has room, because it is 0 or the address of a block: 48 bits, of which
    /// 12 are 0. `None` for any other offset.
    pub fn attach(self, offset: u64) -> Option<u64> {
        let block = offset.is_multiple_of(BLOCK_BYTES as u64).then_some(offset / BLOCK_BYTES as u64)?;
        Some(block.checked_mul(1 << NAME_BITS)? | u64::from(self.0))
    }

    /// The name within `remote`, and the same memory in the terms of the fabric below, where it is `length` bytes long.
    pub fn detach(remote: RemoteBuffer, length: u64) -> (Self, RemoteBuffer) {
        let offset = (remote.offset >> NAME_BITS) * BLOCK_BYTES as u64;
        (Self((remote.offset % (1 << NAME_BITS)) as u32), RemoteBuffer { key: remote.key, offset, length })
    }
}

/// Bytes of the encrypted copy of `length` bytes.
pub fn sealed_length(length: u64) -> Option<u64> {
    length.checked_add(length.div_ceil(CHUNK_BYTES as u64) * TAG_BYTES as u64)
}

/// The chunks that one pull needs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Span {
    /// The number of the first one.
    pub first: u64,
    /// Where they lie in the encrypted copy.
    pub sealed: Range<u64>,
    /// The wanted bytes within their plaintext.
    pub wanted: Range<usize>,
}

impl Span {
    /// For `bytes` bytes from `skip` on, of an exposure of `length` bytes. `None` if they do not lie within it.
    pub fn new(length: u64, skip: u64, bytes: usize) -> Option<Self> {
        let chunk = CHUNK_BYTES as u64;
        let end = skip.checked_add(bytes as u64).filter(|end| *end <= length)?;
        let (first, lead) = (skip / chunk, (skip % chunk) as usize);
        let sealed =
            sealed_length(first * chunk)?..sealed_length(end.checked_next_multiple_of(chunk)?.min(length))?;
        Some(Self { first, sealed, wanted: lead..lead + bytes })
    }
}

/// Says that a push has arrived, and how it is decrypted.
#[derive(Clone, Copy, Debug, FromBytes, IntoBytes, Immutable, KnownLayout, Unaligned)]
#[repr(C)]
pub struct Note {
    /// The [`Name`] of the exposure.
    pub name: U32,
    pub length: U32,
    pub skip: U64,
    /// The number of the push, from which its key follows.
    pub number: U64,
    pub tag: [u8; TAG_BYTES],
}

impl Note {
    /// The bytes that were pushed; `None` if they do not lie within an exposure of `length` bytes.
    pub fn range(&self, length: usize) -> Option<Range<usize>> {
        let start = usize::try_from(self.skip.get()).ok()?;
        Some(start..start.checked_add(self.length.get() as usize).filter(|end| *end <= length)?)
    }
}

/// What the plaintext of a message with notes begins with. The notes follow, and then the message of the layer above.
#[derive(Clone, Copy, FromBytes, IntoBytes, Immutable, KnownLayout, Unaligned)]
#[repr(C)]
struct NotesHeader {
    count: U16,
    /// 0 or 1. A message may be empty, so its length does not tell.
    has_message: u8,
}

/// How many notes fit into `bytes` bytes.
pub fn notes_within(bytes: usize) -> usize {
    (bytes.saturating_sub(size_of::<NotesHeader>()) / size_of::<Note>()).min(u16::MAX.into())
}

/// Appends notes to `plain`, as many as [`notes_within`] allows at most.
pub fn put_notes(notes: &[Note], has_message: bool, plain: &mut Vec<u8>) {
    let count = U16::new(notes.len().try_into().expect("the notes fit into a message"));
    plain.extend_from_slice(NotesHeader { count, has_message: has_message.into() }.as_bytes());
    plain.extend_from_slice(notes.as_bytes());
}

/// The notes of a plaintext, and its message if it has one.
pub fn split_notes(plain: &[u8]) -> Option<(&[Note], Option<&[u8]>)> {
    let (header, rest) = NotesHeader::read_from_prefix(plain).ok()?;
    let (notes, message) = <[Note]>::ref_from_prefix_with_elems(rest, header.count.get().into()).ok()?;
    match (header.has_message, message) {
        (0, []) => Some((notes, None)),
        (1, message) => Some((notes, Some(message))),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_serial_number_is_found_across_a_wrap_of_its_low_bits() {
        for known in [0, 5, (1 << SERIAL_BITS) - 1, 1 << SERIAL_BITS, 7 << 40] {
            for distance in [-60_000_000, -1, 0, 1, 60_000_000] {
                let Some(serial) = u64::checked_add_signed(known, distance) else { continue };
                assert_eq!(Name::new(Side::Called, serial).serial_near(known), serial);
            }
        }
    }

    /// Providers for RDMA cards use addresses as offsets.
    #[test]
    fn a_name_fits_beside_an_address() {
        let name = Name::new(Side::Called, u64::MAX);
        for offset in [0, 0x7fff_ffff_f000, 0xffff_ffff_f000] {
            let remote = RemoteBuffer { key: 3, offset: name.attach(offset).unwrap(), length: 1 };
            assert_eq!(Name::detach(remote, 17), (name, RemoteBuffer { key: 3, offset, length: 17 }));
        }
        assert_eq!((name.attach(16), name.attach(1 << 48)), (None, None));
    }
}
