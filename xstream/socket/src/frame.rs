//! What travels in a connection. Each frame is a head of 32 bytes, and for some kinds a body.
//!
//! ```text
//! 0      4        8        16       24       32
//! | kind | length | tag    | key    | skip   |     little-endian; unused fields are 0
//! ```

use std::borrow::Cow;

use zerocopy::{
    FromBytes, Immutable, IntoBytes,
    little_endian::{U32, U64},
};

/// Bytes of a head.
pub const HEAD_BYTES: usize = 32;
/// The longest message: the same as over libfabric, so that a request fits either way.
pub const MESSAGE_BYTES_MAX: usize = (16 << 10) + 496;
/// The longest body of bulk data. Messages pass between such frames, so no heartbeat waits behind a long transfer.
pub const BULK_BYTES_MAX: usize = 256 << 10;

/// The key of a hello and of its answers. Another version of this protocol has another one.
const MAGIC: u64 = u64::from_le_bytes(*b"daos-rs1");

#[derive(FromBytes, IntoBytes, Immutable)]
#[repr(C)]
struct Head {
    kind: U32,
    length: U32,
    tag: U64,
    key: U64,
    skip: U64,
}

/// A head. Keys name exposures, and tags name reads. Both count only within their connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "the fields are those of the head")]
pub enum Frame {
    /// The first frame of a caller, with the [port](crate::SocketConfig::beside) that it means.
    Hello { beside: u16 },
    /// The answer to it.
    Welcome,
    /// The answer of an endpoint without room. It then closes the connection.
    Full,
    /// Asks for a `Pong`.
    Ping,
    /// Shows that the sender lives.
    Pong,
    /// A message of the layer above.
    Message { length: u32 },
    /// Asks for exposed bytes.
    Get { tag: u64, key: u64, skip: u64, length: u32 },
    /// The next bytes for a `Get`.
    Data { tag: u64, length: u32 },
    /// Ends a `Get` whose memory is not exposed, or not any more.
    Refused { tag: u64 },
    /// Bytes for exposed memory.
    Put { key: u64, skip: u64, length: u32 },
    /// All bytes of an exposure, ahead of the message that names it.
    Eager { key: u64, length: u32 },
}

/// The peer has broken the protocol, in this way. Its connection ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lie(pub &'static str);

impl Frame {
    /// Its head.
    #[inline]
    pub fn to_bytes(self) -> [u8; HEAD_BYTES] {
        let (kind, length, tag, key, skip) = match self {
            Self::Hello { beside } => (1, 0, 0, MAGIC, beside.into()),
            Self::Welcome => (2, 0, 0, MAGIC, 0),
            Self::Full => (3, 0, 0, MAGIC, 0),
            Self::Ping => (4, 0, 0, 0, 0),
            Self::Pong => (5, 0, 0, 0, 0),
            Self::Message { length } => (6, length, 0, 0, 0),
            Self::Get { tag, key, skip, length } => (7, length, tag, key, skip),
            Self::Data { tag, length } => (8, length, tag, 0, 0),
            Self::Refused { tag } => (9, 0, tag, 0, 0),
            Self::Put { key, skip, length } => (10, length, 0, key, skip),
            Self::Eager { key, length } => (11, length, 0, key, 0),
        };
        let (kind, length) = (U32::new(kind), U32::new(length));
        zerocopy::transmute!(Head { kind, length, tag: tag.into(), key: key.into(), skip: skip.into() })
    }

    #[inline]
    fn parse(bytes: [u8; HEAD_BYTES]) -> Result<Self, Lie> {
        let head: Head = zerocopy::transmute!(bytes);
        let (length, tag, key, skip) = (head.length.get(), head.tag.get(), head.key.get(), head.skip.get());
        let is_bulk = (1..=BULK_BYTES_MAX).contains(&(length as usize));
        let frame = match head.kind.get() {
            1 => Self::Hello { beside: skip as u16 },
            2 => Self::Welcome,
            3 => Self::Full,
            4 => Self::Ping,
            5 => Self::Pong,
            6 if length as usize <= MESSAGE_BYTES_MAX => Self::Message { length },
            7 if length > 0 => Self::Get { tag, key, skip, length },
            8 if is_bulk => Self::Data { tag, length },
            9 => Self::Refused { tag },
            10 if is_bulk => Self::Put { key, skip, length },
            11 if is_bulk => Self::Eager { key, length },
            _ => return Err(Lie("a frame has an unknown kind or a wrong length")),
        };
        if frame.to_bytes() == bytes { Ok(frame) } else { Err(Lie("a frame has a wrong field")) }
    }
}

/// A part of a stream.
#[derive(Debug, PartialEq, Eq)]
pub enum Item<'a> {
    /// The head of any frame but a message.
    Head(Frame),
    /// A whole message.
    Message(Cow<'a, [u8]>),
    /// The next bytes of bulk data.
    Bulk(&'a [u8]),
}

#[derive(Clone, Copy, Default)]
enum Expected {
    #[default]
    Head,
    Message(usize),
    /// So many bytes, and at least one.
    Bulk(usize),
}

/// Cuts a stream into items, however it arrives. It keeps at most one message.
#[derive(Default)]
pub struct Parser {
    expected: Expected,
    partial: Vec<u8>,
}

impl Parser {
    /// Takes the next item from `input`. `None`: all of it is taken, and more is needed.
    #[inline]
    pub fn next<'a>(&mut self, input: &mut &'a [u8]) -> Result<Option<Item<'a>>, Lie> {
        loop {
            match self.expected {
                Expected::Head => {
                    let Some(head) = self.take(input, HEAD_BYTES) else { return Ok(None) };
                    match Frame::parse((*head).try_into().expect("so many bytes were taken"))? {
                        Frame::Message { length } => self.expected = Expected::Message(length as usize),
                        frame @ (Frame::Data { length, .. }
                        | Frame::Put { length, .. }
                        | Frame::Eager { length, .. }) => {
                            self.expected = Expected::Bulk(length as usize);
                            return Ok(Some(Item::Head(frame)));
                        }
                        frame => return Ok(Some(Item::Head(frame))),
                    }
                }
                Expected::Message(length) => {
                    let message = self.take(input, length).inspect(|_| self.expected = Expected::Head);
                    return Ok(message.map(Item::Message));
                }
                Expected::Bulk(left) => {
                    let bytes;
                    (bytes, *input) = input.split_at(left.min(input.len()));
                    self.skip(bytes.len());
                    return Ok((!bytes.is_empty()).then_some(Item::Bulk(bytes)));
                }
            }
        }
    }

    /// Bytes of bulk data that come next.
    #[inline]
    pub fn bulk_left(&self) -> usize {
        if let Expected::Bulk(left) = self.expected { left } else { 0 }
    }

    /// So many of them have gone straight to their place.
    #[inline]
    pub fn skip(&mut self, bytes: usize) {
        let Expected::Bulk(left) = self.expected else { panic!("only bulk data passes the parser by") };
        self.expected = if left == bytes { Expected::Head } else { Expected::Bulk(left - bytes) };
    }

    #[inline]
    fn take<'a>(&mut self, input: &mut &'a [u8], length: usize) -> Option<Cow<'a, [u8]>> {
        let bytes;
        (bytes, *input) = input.split_at((length - self.partial.len()).min(input.len()));
        if bytes.len() == length {
            return Some(Cow::Borrowed(bytes));
        }
        self.partial.extend_from_slice(bytes);
        (self.partial.len() == length).then(|| Cow::Owned(std::mem::take(&mut self.partial)))
    }
}
