//! The stream of `daos container send`: a snapshot, or what it has changed since an older one. `docs/dev/format.md` has its bytes.
//!
//! # Invariants
//!
//! * A frame is given out only when its checksum is right. That checksum covers all frames before it.
//! * A stream is a header, any number of attributes and patches, and an end. Nothing follows the end.
//! * A reader holds one frame at a time, of [`FRAME_BYTES_MAX`] at most.

mod bodies;

use std::io::{self, Read, Write};

use bytes::Bytes;
use daos_dsm::rpc::control::{ContainerKind, History, Label, Schedule};
use daos_types::Epoch;
use uuid::Uuid;
use xxhash_rust::xxh3::Xxh3;

use crate::client::Patch;

/// The first bytes of a stream.
pub const MAGIC: [u8; 8] = *b"DAOSSEND";
/// The version that is written.
pub const VERSION: u32 = 1;
/// The longest body of a frame. It holds the longest value with its keys.
pub const FRAME_BYTES_MAX: usize = 17 << 20;
/// Patches are gathered up to this length.
const FRAME_BYTES: usize = 1 << 20;

/// What a stream is of.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Header {
    /// The container that was sent.
    pub source: Uuid,
    /// The epoch that the receiver must have; 0 for a full stream.
    pub base: Epoch,
    /// The epoch that was sent.
    pub epoch: Epoch,
    /// When the source was in that state, in milliseconds since 1970.
    pub taken_ms: u64,
    /// The name of the snapshot, if it has one.
    pub name: Option<Label>,
    /// Whether the container is timed or transactional.
    pub kind: ContainerKind,
    /// Layout of the upper layer, such as `POSIX`.
    pub layout: String,
    /// Class of objects whose maker chooses none.
    pub object_class: u16,
    /// How much of the past is kept.
    pub history: History,
    /// Bytes that the container may hold; 0: no limit.
    pub quota: u64,
    /// When snapshots are taken by themselves.
    pub schedule: Option<Schedule>,
}

/// A part of a stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Frame {
    /// The first one.
    Header(Header),
    /// An attribute of the container: name and value.
    Attribute(String, Vec<u8>),
    /// Changes of objects.
    Patches(Vec<Patch>),
    /// The last one.
    End,
}

/// Why bytes are no stream.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StreamError {
    /// They are something else.
    #[error("this is no stream of daos container send")]
    Foreign,
    /// A newer release has written them.
    #[error(
        "the stream has version {0}, and this release reads version {VERSION}; receive it with a newer one"
    )]
    Version(u32),
    /// They end too early.
    #[error("the stream is cut off after {0} bytes; send it again")]
    Cut(u64),
    /// The frame at this offset is not what was written, or no sender writes such a one.
    #[error("the stream is damaged in the frame at byte {0}: {1}; send it again")]
    Damaged(u64, &'static str),
    /// They cannot be read.
    #[error("the stream cannot be read: {0}")]
    Io(#[from] io::Error),
}

/// The checksum of a frame, which follows one with the checksum `last`.
fn checksum<'a>(last: u64, pieces: impl IntoIterator<Item = &'a [u8]>) -> u64 {
    let mut hash = Xxh3::with_seed(last);
    pieces.into_iter().for_each(|piece| hash.update(piece));
    hash.digest()
}

/// Writes frames as bytes.
pub struct StreamWriter<W> {
    sink: W,
    checksum: u64,
    bytes: u64,
}

impl<W: Write> StreamWriter<W> {
    /// Nothing is written yet. The sink should have a buffer.
    pub fn new(sink: W) -> Self {
        Self { sink, checksum: VERSION.into(), bytes: 0 }
    }

    /// Bytes that were written.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Writes the next frame; many patches become several. The sink is flushed after the end.
    pub fn write(&mut self, frame: &Frame) -> io::Result<()> {
        if self.bytes == 0 {
            self.put(&MAGIC)?;
            self.put(&VERSION.to_le_bytes())?;
        }
        for (kind, pieces) in bodies::encode(frame, FRAME_BYTES) {
            let length = pieces.iter().map(Bytes::len).sum::<usize>();
            assert!(length <= FRAME_BYTES_MAX, "a value and its keys fit into a frame");
            let head = [kind, length as u32].map(u32::to_le_bytes).concat();
            let all = || [&head[..]].into_iter().chain(pieces.iter().map(|piece| &piece[..]));
            self.checksum = checksum(self.checksum, all());
            all().try_for_each(|piece| self.put(piece))?;
            self.put(&self.checksum.to_le_bytes())?;
        }
        if *frame == Frame::End { self.sink.flush() } else { Ok(()) }
    }

    fn put(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.bytes += bytes.len() as u64;
        self.sink.write_all(bytes)
    }
}

/// What a reader expects next.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Expected {
    Header,
    Content,
    /// The end was read, or an error was.
    Nothing,
}

/// Reads frames from bytes that nobody vouches for. It ends after [`Frame::End`], or after an error.
pub struct StreamReader<R> {
    source: R,
    expected: Expected,
    checksum: u64,
    bytes: u64,
}

impl<R: Read> StreamReader<R> {
    /// Nothing is read yet.
    pub fn new(source: R) -> Self {
        Self { source, expected: Expected::Header, checksum: VERSION.into(), bytes: 0 }
    }

    /// The next `length` bytes, or fewer at the end.
    fn some(&mut self, length: usize) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::with_capacity(length);
        self.bytes += (&mut self.source).take(length as u64).read_to_end(&mut bytes)? as u64;
        Ok(bytes)
    }

    fn number<const BYTES: usize>(&mut self) -> Result<[u8; BYTES], StreamError> {
        self.some(BYTES)?.try_into().map_err(|_| StreamError::Cut(self.bytes))
    }

    fn frame(&mut self, expected: Expected) -> Result<Frame, StreamError> {
        if expected == Expected::Header {
            if !MAGIC.starts_with(&self.some(MAGIC.len())?) {
                return Err(StreamError::Foreign);
            }
            match u32::from_le_bytes(self.number()?) {
                VERSION => {}
                other => return Err(StreamError::Version(other)),
            }
        }
        let start = self.bytes;
        let damaged = |what| StreamError::Damaged(start, what);
        let head = [self.number()?, self.number()?];
        let [kind, length] = head.map(u32::from_le_bytes);
        if length as usize > FRAME_BYTES_MAX {
            return Err(damaged("it is too long"));
        }
        let body = self.some(length as usize)?;
        self.checksum = checksum(self.checksum, [head.as_flattened(), &body]);
        if self.checksum != u64::from_le_bytes(self.number()?) {
            return Err(damaged("its checksum is wrong"));
        }
        let frame = bodies::decode(kind, body.into()).map_err(damaged)?;
        if matches!(frame, Frame::Header(_)) != (expected == Expected::Header) {
            return Err(damaged("it is out of order"));
        }
        if frame != Frame::End {
            self.expected = Expected::Content;
        } else if !self.is_used_up()? {
            return Err(damaged("bytes follow the end; receive one stream at a time"));
        }
        Ok(frame)
    }

    /// Whether only zeros follow, with which a tape fills its last block.
    fn is_used_up(&mut self) -> io::Result<bool> {
        let rest = self.some(FRAME_BYTES_MAX)?;
        Ok(rest.len() < FRAME_BYTES_MAX && rest.iter().all(|byte| *byte == 0))
    }
}

impl<R: Read> Iterator for StreamReader<R> {
    type Item = Result<Frame, StreamError>;

    fn next(&mut self) -> Option<Self::Item> {
        let expected = std::mem::replace(&mut self.expected, Expected::Nothing);
        (expected != Expected::Nothing).then(|| self.frame(expected))
    }
}

#[cfg(test)]
mod tests;
