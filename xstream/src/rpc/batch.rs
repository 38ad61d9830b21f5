//! The format of a batch: several whole messages in one send of the fabric.
//!
//! ```text
//!  0        2       3          8
//!  | magic  | count | zeros    | header, body, padding | header, body, padding | ...
//! ```
//!
//! # Invariants
//!
//! * A batch has 1 to [`BATCH_MESSAGES_MAX`] messages, and nothing after them. Each begins at a multiple of 8 bytes.
//! * Its magic number is not that of a [`Header`], so a batch is never taken for a message, and holds no batch.
//! * The format vouches only for the bounds of its messages. Each has its own checksums, which [`Header::parse`] checks.

use zerocopy::{FromBytes, IntoBytes};

use super::{HEADER_BYTES, Header};

/// Messages in one batch. With more in flight, one side works on a batch while the other side works on the next.
pub const BATCH_MESSAGES_MAX: usize = 16;

const MAGIC: [u8; 2] = 0xba7c_u16.to_le_bytes();
const PREFIX_BYTES: usize = 8;
const ALIGNMENT: usize = 8;

fn prefix(count: u8) -> [u8; PREFIX_BYTES] {
    [MAGIC[0], MAGIC[1], count, 0, 0, 0, 0, 0]
}

/// The messages of a batch, in the order in which they were sent.
#[derive(Clone, Debug)]
pub struct Batch<'a> {
    rest: &'a [u8],
    count: usize,
}

impl<'a> Batch<'a> {
    /// Whether `bytes` claim to be a batch.
    #[inline]
    pub(super) fn is_claimed_by(bytes: &[u8]) -> bool {
        bytes.starts_with(&MAGIC)
    }

    /// Checks the bounds of all messages. `None`: this is no batch, or a malformed one.
    pub fn parse(bytes: &'a [u8]) -> Option<Self> {
        let (first, messages) = bytes.split_first_chunk::<PREFIX_BYTES>()?;
        let count = usize::from(first[2]);
        if *first != prefix(first[2]) || !(1..=BATCH_MESSAGES_MAX).contains(&count) {
            return None;
        }
        let after = (0..count).try_fold(messages, |rest, _| Some(split_message(rest)?.1))?;
        after.is_empty().then_some(Self { rest: messages, count })
    }
}

impl<'a> Iterator for Batch<'a> {
    type Item = &'a [u8];

    fn next(&mut self) -> Option<&'a [u8]> {
        let message;
        (message, self.rest) = split_message(self.rest)?;
        self.count -= 1;
        Some(message)
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (self.count, Some(self.count))
    }
}

impl ExactSizeIterator for Batch<'_> {}

/// The first message, and what follows its padding.
fn split_message(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let (header, _) = Header::ref_from_prefix(bytes).ok()?;
    let length = HEADER_BYTES.checked_add(header.body_length())?;
    let (padded, rest) = bytes.split_at_checked(length.checked_next_multiple_of(ALIGNMENT)?)?;
    Some((&padded[..length], rest))
}

/// A batch that is being written.
pub(super) struct Draft {
    bytes: Vec<u8>,
    count: u8,
}

impl Draft {
    /// Begins a batch in an empty buffer.
    pub fn new(mut bytes: Vec<u8>) -> Self {
        bytes.extend_from_slice(&prefix(0));
        Self { bytes, count: 0 }
    }

    /// Whether two messages like this one fit into a send of `limit` bytes.
    pub fn is_small(header: &Header, limit: usize) -> bool {
        PREFIX_BYTES + 2 * padded_length(header) <= limit
    }

    /// Whether one more message fits into a send of `limit` bytes.
    pub fn has_room_for(&self, header: &Header, limit: usize) -> bool {
        self.bytes.len() + padded_length(header) <= limit
    }

    pub fn push(&mut self, header: &Header, body: &[&[u8]]) {
        assert!(self.count() < BATCH_MESSAGES_MAX, "a full batch is sent at once");
        let end = self.bytes.len() + padded_length(header);
        self.bytes.extend_from_slice(header.as_bytes());
        body.iter().for_each(|part| self.bytes.extend_from_slice(part));
        self.bytes.resize(end, 0);
        self.count += 1;
        self.bytes[..PREFIX_BYTES].copy_from_slice(&prefix(self.count));
    }

    pub fn count(&self) -> usize {
        usize::from(self.count)
    }

    pub fn messages(&self) -> Batch<'_> {
        Batch { rest: &self.bytes[PREFIX_BYTES..], count: self.count() }
    }

    /// Lets `change` rewrite each header. The length of its body must stay.
    pub fn change_headers(&mut self, mut change: impl FnMut(&mut Header)) {
        let mut rest = &mut self.bytes[PREFIX_BYTES..];
        while let Ok((header, after)) = Header::mut_from_prefix(rest) {
            rest = &mut after[padded_length(header) - HEADER_BYTES..];
            change(header);
        }
    }

    pub fn as_bytes(&self) -> &[u8] {
        &self.bytes
    }

    pub fn into_buffer(self) -> Vec<u8> {
        self.bytes
    }
}

fn padded_length(header: &Header) -> usize {
    (HEADER_BYTES + header.body_length()).next_multiple_of(ALIGNMENT)
}
