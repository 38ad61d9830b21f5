//! The outgoing direction of a connection. What the socket does not take at once waits here.
//!
//! # Invariants
//!
//! * Frames never mix. A bulk frame that has begun goes first, then the waiting bytes, then the next bulk frame.
//! * A message is taken whole or refused whole. After [`FabricError::Busy`] no byte of it has left.
//! * `epoll` reports room exactly while something waits.

use std::{collections::VecDeque, io::IoSlice, ops::Range, os::fd::OwnedFd, rc::Rc};

use daos_xstream::{Access, FabricError};
use rustix::{
    event::epoll::{self, EventData, EventFlags},
    io::Errno,
    net::{SendAncillaryBuffer, SendFlags, sendmsg, sockopt},
};
use smallvec::SmallVec;

use crate::{
    connection::{Connection, Stage},
    endpoint::{End, Shared},
    exposures::Memory,
    frame::{BULK_BYTES_MAX, Frame, HEAD_BYTES, Lie, MESSAGE_BYTES_MAX},
    transfers::TRANSFERS_MAX,
};

/// Bulk frames that are sent in one go. Then other connections have their turn.
const FRAMES_PER_TURN: usize = 4;
/// Frames without a body that may wait. A peer that keeps to its limits and reads causes fewer.
const CONTROL_FRAMES_MAX: usize = 2 * TRANSFERS_MAX + 64;
/// Those that a caller gets in all until it is admitted.
const STRANGER_FRAMES_MAX: usize = 64;

/// For how many polls the socket may hold bytes back. A task goes on before the next poll, and sends its reply or its next read.
const NOT_CORKED: u8 = 0;
const CORKED_FOR_TASK: u8 = 1;
/// A call that does not wait returns after a few polls. Whoever waits polls on, and so sends the message.
const CORKED_FOR_NEXT_CALL: u8 = 4;

/// Bulk data on its way out.
struct Stream {
    source: Source,
    /// What no finished frame has had.
    rest: Range<usize>,
}

enum Source {
    /// Exposed memory, for the peer's read with this tag.
    Get(Memory, u64),
    /// The buffer of a transfer, for this place in the peer's memory.
    Put { index: usize, key: u64, skip: u64 },
}

impl Stream {
    /// The head of its next frame, and the range of the body.
    fn frame(&self) -> ([u8; HEAD_BYTES], Range<usize>) {
        let body = self.rest.start..self.rest.end.min(self.rest.start + BULK_BYTES_MAX);
        let length = body.len() as u32;
        let frame = match self.source {
            Source::Get(_, tag) => Frame::Data { tag, length },
            Source::Put { key, skip, .. } => Frame::Put { key, skip: skip + body.start as u64, length },
        };
        (frame.to_bytes(), body)
    }
}

/// What is left of a frame after `sent` bytes.
fn unsent<'a>(head: &'a [u8], body: &'a [u8], sent: usize) -> [&'a [u8]; 2] {
    [&head[sent.min(HEAD_BYTES)..], &body[sent.saturating_sub(HEAD_BYTES)..]]
}

#[derive(Default)]
pub(crate) struct Outgoing {
    /// Messages and frames without a body. The first may have begun.
    bytes: Vec<u8>,
    /// Frames without a body that were added since `bytes` was empty.
    control_frames: usize,
    streams: VecDeque<Stream>,
    /// Bytes of the first stream's next frame that have left.
    sent: usize,
    awaits_room: bool,
    /// The socket may hold the last bytes back for those that follow, until so many more polls have begun.
    corked_polls: u8,
    /// It is in the endpoint's list of corked connections.
    is_listed: bool,
    /// See [`Fabric::expect_more`](daos_xstream::Fabric::expect_more).
    pub expects_more: bool,
}

impl Outgoing {
    #[inline]
    fn is_empty(&self) -> bool {
        self.bytes.is_empty() && self.streams.is_empty()
    }

    /// Whether a message would be refused.
    #[inline]
    pub fn is_full(&self) -> bool {
        self.bytes.len() >= MESSAGE_BYTES_MAX
    }

    pub fn stream_count(&self) -> usize {
        self.streams.len()
    }

    /// The transfers that wait here, oldest first.
    pub fn writes(&self) -> impl Iterator<Item = usize> {
        self.streams.iter().filter_map(|stream| match stream.source {
            Source::Put { index, .. } => Some(index),
            Source::Get(..) => None,
        })
    }

    /// Ends the peer's reads of this memory. The rest of a frame that has begun is copied.
    pub fn revoke(&mut self, memory: &Memory) {
        let mut begun = Some(self.sent).filter(|sent| *sent > 0);
        self.streams.retain(|stream| {
            let begun = begun.take();
            let Source::Get(own, tag) = &stream.source else { return true };
            if !Rc::ptr_eq(own, memory) {
                return true;
            }
            let (head, body) = stream.frame();
            if let Some(sent) = begun {
                self.bytes
                    .splice(..0, unsent(&head, &memory.borrow().as_slice()[body.clone()], sent).concat());
                self.sent = 0;
            }
            if begun.is_none() || body.end < stream.rest.end {
                self.bytes.extend_from_slice(&Frame::Refused { tag: *tag }.to_bytes());
            }
            false
        });
    }
}

impl Connection {
    /// Sends a message, behind the eager data that it may name. The outer error ends the connection.
    #[inline]
    pub fn send_message(
        &mut self,
        shared: &mut Shared,
        parts: &[&[u8]],
        length: usize,
    ) -> Result<Result<(), FabricError>, End> {
        if self.outgoing.is_full() {
            shared.counters.sends_refused += 1;
            return Ok(Err(FabricError::Busy));
        }
        self.life.note_use(shared);
        shared.counters.messages_sent += 1;
        shared.counters.message_bytes_sent += length as u64;
        // Behind a queue it would have to be copied, and the peer can ask for it.
        let exposed = self.exposures.announce(if self.outgoing.is_empty() { BULK_BYTES_MAX } else { 0 });
        let with_head = |(key, memory): &'_ (u64, Memory)| {
            Frame::Eager { key: *key, length: memory.borrow().len() as u32 }.to_bytes()
        };
        let eager: SmallVec<_, 2> =
            exposed.iter().map(|exposure| (with_head(exposure), exposure.1.borrow())).collect();
        let head = Frame::Message { length: length as u32 }.to_bytes();
        let mut slices = SmallVec::<IoSlice<'_>, 12>::new();
        eager.iter().for_each(|(head, memory)| slices.extend([head, memory.as_slice()].map(IoSlice::new)));
        slices.push(IoSlice::new(&head));
        slices.extend(parts.iter().map(|part| IoSlice::new(part)));
        let cork =
            if std::mem::take(&mut self.outgoing.expects_more) { CORKED_FOR_NEXT_CALL } else { NOT_CORKED };
        self.send_or_keep(shared, &mut slices, cork).map(Ok)
    }

    /// Sends a frame without a body.
    pub fn send_control(&mut self, shared: &mut Shared, frame: Frame) -> Result<(), End> {
        let outgoing = &mut self.outgoing;
        // What waits in the kernel for a stranger counts too.
        let is_stranger = matches!(self.stage, Stage::Stranger(_));
        outgoing.control_frames += usize::from(is_stranger || !outgoing.bytes.is_empty());
        if outgoing.control_frames > if is_stranger { STRANGER_FRAMES_MAX } else { CONTROL_FRAMES_MAX } {
            return Err(Lie("it asks and does not read").into());
        }
        // The pieces of a long transfer are asked for together.
        let cork = if matches!(frame, Frame::Get { .. }) { CORKED_FOR_TASK } else { NOT_CORKED };
        self.send_or_keep(shared, &mut [IoSlice::new(&frame.to_bytes())], cork)
    }

    #[inline]
    fn send_or_keep(
        &mut self,
        shared: &mut Shared,
        mut slices: &mut [IoSlice<'_>],
        cork: u8,
    ) -> Result<(), End> {
        if self.outgoing.is_empty() {
            let sent = self.write(shared, slices, cork)?;
            IoSlice::advance_slices(&mut slices, sent);
        }
        if slices.is_empty() {
            return Ok(());
        }
        slices.iter().for_each(|slice| self.outgoing.bytes.extend_from_slice(slice));
        self.await_room(shared, true)
    }

    /// Answers a `Get`.
    pub fn serve_read(
        &mut self,
        shared: &mut Shared,
        tag: u64,
        (key, skip, length): (u64, u64, u32),
    ) -> Result<(), End> {
        let Some((memory, rest)) = self.exposures.find(key, Access::Read, skip, length) else {
            return self.send_control(shared, Frame::Refused { tag });
        };
        if self.outgoing.streams.len() >= 2 * TRANSFERS_MAX {
            return Err(Lie("it has too many reads under way").into());
        }
        self.add_stream(shared, Stream { source: Source::Get(memory.clone(), tag), rest })
    }

    pub fn begin_write(
        &mut self,
        shared: &mut Shared,
        (key, skip): (u64, u64),
        index: usize,
    ) -> Result<(), End> {
        let rest = 0..shared.transfers[index].buffer.len();
        self.add_stream(shared, Stream { source: Source::Put { index, key, skip }, rest })
    }

    fn add_stream(&mut self, shared: &mut Shared, stream: Stream) -> Result<(), End> {
        self.outgoing.streams.push_back(stream);
        if self.outgoing.awaits_room { Ok(()) } else { self.pump(shared) }
    }

    /// Sends what waits, for one turn.
    pub fn pump(&mut self, shared: &mut Shared) -> Result<(), End> {
        for _ in 0..FRAMES_PER_TURN {
            if self.outgoing.sent == 0 && !self.send_bytes(shared)? || !self.send_frame(shared)? {
                break;
            }
        }
        self.await_room(shared, !self.outgoing.is_empty())
    }

    /// Returns whether none are left.
    fn send_bytes(&mut self, shared: &mut Shared) -> Result<bool, End> {
        let mut bytes = std::mem::take(&mut self.outgoing.bytes);
        let sent =
            if bytes.is_empty() { 0 } else { self.write(shared, &[IoSlice::new(&bytes)], NOT_CORKED)? };
        if sent < bytes.len() {
            bytes.drain(..sent);
            self.outgoing.bytes = bytes;
        } else if matches!(self.stage, Stage::Open) {
            self.outgoing.control_frames = 0;
        }
        Ok(self.outgoing.bytes.is_empty())
    }

    /// Returns whether a frame has ended.
    fn send_frame(&mut self, shared: &mut Shared) -> Result<bool, End> {
        let Some(stream) = self.outgoing.streams.front() else { return Ok(false) };
        let (head, body) = stream.frame();
        let is_last = body.end == stream.rest.end;
        let cork =
            if is_last && matches!(stream.source, Source::Get(..)) { NOT_CORKED } else { CORKED_FOR_TASK };
        let send = |bytes: &[u8]| {
            let slices = unsent(&head, &bytes[body.clone()], self.outgoing.sent).map(IoSlice::new);
            write(&self.socket, &slices, cork)
        };
        let sent = match &stream.source {
            Source::Put { index, .. } => send(shared.transfers[*index].buffer.as_slice())?,
            Source::Get(memory, _) => send(memory.borrow().as_slice())?,
        };
        self.note_cork(shared, cork, sent);
        let outgoing = &mut self.outgoing;
        outgoing.sent += sent;
        if outgoing.sent < HEAD_BYTES + body.len() {
            return Ok(false);
        }
        (outgoing.sent, outgoing.streams[0].rest.start) = (0, body.end);
        if let Some(Stream { source: Source::Put { index, .. }, .. }) =
            outgoing.streams.pop_front_if(|_| is_last)
        {
            shared.finish(index, Ok(()));
        }
        Ok(true)
    }

    #[inline]
    fn write(&mut self, shared: &mut Shared, slices: &[IoSlice<'_>], cork: u8) -> Result<usize, End> {
        write(&self.socket, slices, cork).inspect(|sent| self.note_cork(shared, cork, *sent))
    }

    #[inline]
    fn note_cork(&mut self, shared: &mut Shared, cork: u8, sent: usize) {
        if sent > 0 {
            self.outgoing.corked_polls = cork;
            if cork > 0 && !std::mem::replace(&mut self.outgoing.is_listed, true) {
                shared.corked.push(self.id);
            }
        }
    }

    /// Counts a poll. With the last one it sends what the socket holds back.
    pub fn stays_corked(&mut self) -> bool {
        let outgoing = &mut self.outgoing;
        if outgoing.corked_polls == 1 {
            // To set the option flushes, also if it is set already: tcp(7). A broken socket shows in its next read.
            let _ = sockopt::set_tcp_nodelay(&self.socket, true);
        }
        outgoing.corked_polls = outgoing.corked_polls.saturating_sub(1);
        outgoing.is_listed = outgoing.corked_polls > 0;
        outgoing.is_listed
    }

    #[inline]
    pub fn await_room(&mut self, shared: &Shared, awaits: bool) -> Result<(), End> {
        if std::mem::replace(&mut self.outgoing.awaits_room, awaits) == awaits {
            return Ok(());
        }
        let flags = if awaits { EventFlags::IN | EventFlags::OUT } else { EventFlags::IN };
        epoll::modify(&shared.epoll, &self.socket, EventData::new_u64(self.id.0), flags).map_err(End::Broken)
    }
}

/// Returns how many bytes the socket has taken.
#[inline]
fn write(socket: &OwnedFd, slices: &[IoSlice<'_>], cork: u8) -> Result<usize, End> {
    let flags = if cork > 0 { SendFlags::NOSIGNAL | SendFlags::MORE } else { SendFlags::NOSIGNAL };
    match sendmsg(socket, slices, &mut SendAncillaryBuffer::default(), flags) {
        Err(Errno::AGAIN | Errno::INTR) => Ok(0),
        sent => sent.map_err(End::Broken),
    }
}
