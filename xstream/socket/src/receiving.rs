//! The incoming direction of a connection. One `recv` reads ahead, and the rest of bulk data goes straight to its place.

use std::{borrow::Cow, io::IoSliceMut, rc::Rc};

use daos_xstream::{Access, FabricError, IoBuffer};
use rustix::{
    io::Errno,
    net::{RecvAncillaryBuffer, RecvFlags, recv, recvmsg},
};

use crate::{
    connection::{Connection, Stage},
    eager::Eager,
    endpoint::{End, Shared},
    exposures::Memory,
    frame::{Frame, Item, Lie, Parser},
};

/// Bytes that are read ahead.
pub(crate) const AHEAD_BYTES: usize = 64 << 10;
/// The same behind bulk data: a head, or a short message. More would be bulk data again, and be copied twice.
const AHEAD_OF_BULK_BYTES: usize = 1024;

/// Where the body of the current bulk frame goes.
#[derive(Default)]
enum Target {
    #[default]
    Nowhere,
    /// Exposed memory, up to this byte.
    Exposure(Memory, usize),
    /// The buffer of a transfer, up to this byte.
    Read {
        tag: u64,
        index: usize,
        end: usize,
    },
    Eager(u64, IoBuffer),
}

#[derive(Default)]
pub(crate) struct Incoming {
    parser: Parser,
    target: Target,
    /// Bytes that were read ahead when a poll reached its limit.
    pub unparsed: Vec<u8>,
    pub eager: Eager,
}

/// What one read of a socket has brought.
pub(crate) struct Received {
    pub bytes: usize,
    /// So many of them lie in the buffer for reading ahead.
    pub ahead: usize,
    /// The socket may have more.
    pub is_cut: bool,
}

impl Incoming {
    /// Discards what is still to come for this memory.
    pub fn revoke(&mut self, memory: &Memory) {
        if matches!(&self.target, Target::Exposure(own, _) if Rc::ptr_eq(own, memory)) {
            self.target = Target::Nowhere;
        }
    }

    pub fn release(&mut self, shared: &mut Shared) {
        self.eager.release(shared);
    }

    /// Shows the place of the last `left` bytes of the frame, if they have one.
    #[inline]
    fn with_room<T>(
        &mut self,
        shared: &mut Shared,
        left: usize,
        fill: impl FnOnce(&mut [u8]) -> T,
    ) -> Option<T> {
        let fill = |buffer: &mut IoBuffer, end: usize| fill(&mut buffer.as_mut_slice()[end - left..end]);
        Some(match &mut self.target {
            Target::Nowhere => return None,
            Target::Exposure(memory, end) => fill(&mut memory.borrow_mut(), *end),
            Target::Read { index, end, .. } => fill(&mut shared.transfers[*index].buffer, *end),
            Target::Eager(_, buffer) => {
                let end = buffer.len();
                fill(buffer, end)
            }
        })
    }
}

impl Connection {
    /// Reads the socket once.
    #[inline]
    pub fn receive(&mut self, shared: &mut Shared, ahead: &mut [u8]) -> Result<Received, End> {
        if !self.incoming.unparsed.is_empty() {
            let unparsed = std::mem::take(&mut self.incoming.unparsed);
            ahead[..unparsed.len()].copy_from_slice(&unparsed);
            return Ok(Received { bytes: unparsed.len(), ahead: unparsed.len(), is_cut: false });
        }
        let (left, socket) = (self.incoming.parser.bulk_left(), &self.socket);
        let straight = self.incoming.with_room(shared, left, |room| {
            let mut slices = [room, &mut ahead[..AHEAD_OF_BULK_BYTES]].map(IoSliceMut::new);
            recvmsg(socket, &mut slices, &mut RecvAncillaryBuffer::default(), RecvFlags::empty())
        });
        let (result, placed_max, wanted) = match straight {
            Some(result) => (result.map(|received| received.bytes), left, left + AHEAD_OF_BULK_BYTES),
            None => (recv(socket, &mut *ahead, RecvFlags::empty()).map(|(bytes, _)| bytes), 0, ahead.len()),
        };
        let bytes = match result {
            Err(Errno::AGAIN | Errno::INTR) => return Ok(Received { bytes: 0, ahead: 0, is_cut: false }),
            Ok(0) => return Err(End::Broken(Errno::CONNRESET)),
            result => result.map_err(End::Broken)?,
        };
        self.life.hear(shared.now);
        let placed = bytes.min(placed_max);
        if placed > 0 {
            self.incoming.parser.skip(placed);
            self.end_bulk(shared);
        }
        Ok(Received { bytes, ahead: bytes - placed, is_cut: bytes == wanted })
    }

    /// Takes frames from `input` up to the next message.
    #[inline]
    pub fn next_message<'a>(
        &mut self,
        shared: &mut Shared,
        input: &mut &'a [u8],
    ) -> Result<Option<Cow<'a, [u8]>>, End> {
        loop {
            let left = self.incoming.parser.bulk_left();
            match self.incoming.parser.next(input)? {
                None => return Ok(None),
                Some(Item::Head(frame)) if !self.is_peer() => self.open(shared, frame)?,
                Some(_) if !self.is_peer() => return Err(Lie("it sends before its hello").into()),
                Some(Item::Head(frame)) => self.take_head(shared, frame)?,
                Some(Item::Bulk(bytes)) => {
                    self.incoming.with_room(shared, left, |room| room[..bytes.len()].copy_from_slice(bytes));
                    self.end_bulk(shared);
                }
                Some(Item::Message(message)) => {
                    shared.counters.messages_received += 1;
                    shared.counters.message_bytes_received += message.len() as u64;
                    return Ok(Some(message));
                }
            }
        }
    }

    fn take_head(&mut self, shared: &mut Shared, frame: Frame) -> Result<(), End> {
        const UNASKED: Lie = Lie("it answers a read that was not asked for");
        self.incoming.target = match frame {
            Frame::Ping => return self.send_control(shared, Frame::Pong),
            Frame::Pong => return Ok(()),
            Frame::Full => return Err(End::Full),
            Frame::Get { tag, key, skip, length } => {
                return self.serve_read(shared, tag, (key, skip, length));
            }
            Frame::Refused { tag } => {
                let (index, _) = self.reads.open.remove(&tag).ok_or(UNASKED)?;
                shared.finish(index, Err(FabricError::NotExposed));
                return Ok(());
            }
            Frame::Data { tag, length } => {
                let (index, got) = self.reads.open.get_mut(&tag).ok_or(UNASKED)?;
                *got += length as usize;
                if *got > shared.transfers[*index].buffer.len() {
                    return Err(UNASKED.into());
                }
                Target::Read { tag, index: *index, end: *got }
            }
            Frame::Put { key, skip, length } => match self.exposures.find(key, Access::Write, skip, length) {
                Some((memory, range)) => Target::Exposure(memory.clone(), range.end),
                None if self.exposures.is_abandoned(key) => Target::Nowhere,
                // The reply that follows would vouch for these bytes.
                None => return Err(Lie("it writes to memory that is not exposed").into()),
            },
            Frame::Eager { key, length } if matches!(self.stage, Stage::Open) => {
                let buffer = self.incoming.eager.reserve(shared, length as usize);
                buffer.map_or(Target::Nowhere, |buffer| Target::Eager(key, buffer))
            }
            Frame::Eager { .. } => Target::Nowhere,
            Frame::Hello { .. } | Frame::Welcome | Frame::Message { .. } => {
                return Err(Lie("it greets again").into());
            }
        };
        Ok(())
    }

    /// Does what follows a bulk frame, if all of it has come.
    fn end_bulk(&mut self, shared: &mut Shared) {
        if self.incoming.parser.bulk_left() > 0 {
            return;
        }
        match std::mem::take(&mut self.incoming.target) {
            Target::Read { tag, index, end } if end == shared.transfers[index].buffer.len() => {
                self.reads.open.remove(&tag);
                shared.finish(index, Ok(()));
            }
            Target::Eager(key, buffer) => self.incoming.eager.keep(key, buffer, shared.now),
            _ => {}
        }
    }
}
