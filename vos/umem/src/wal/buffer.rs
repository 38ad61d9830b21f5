//! The log in memory: sealed transactions on their way to media.
//!
//! # Invariants
//!
//! * Positions grow by the bytes written; the byte at position `p` lies at `p % log_bytes` of the log file.
//! * What lies between `tail` and the end of the newest frame never exceeds the log, so no frame overwrites one that a
//!   recovery would need.
//! * Transactions go into frames, and frames to media, in the order in which they were sealed.

use std::{collections::VecDeque, rc::Rc, time::Duration};

use daos_xstream::IoBuffer;

use crate::{
    HeapError,
    arena::Arena,
    signal::Signal,
    wal::{
        BLOCK, Claim,
        dirty::DirtyPages,
        frame::{
            ClaimRecord, FrameHeader, HEADER_BYTES, LogIdentity, RANGE_BYTES_MAX, RANGE_HEADER_BYTES,
            TRANSACTION_HEADER_BYTES, frame_bytes, range_of, range_word,
        },
        pace::Course,
    },
};
use zerocopy::IntoBytes;

/// Frames aim at this size; under load everything that gathered during a write goes out in frames of up to this.
const FRAME_BYTES: u64 = 1 << 20;
/// A frame's buffer begins with this size, and grows with the frame. So a quiet log takes little memory.
const SMALL_BUFFER_BYTES: u64 = 16 << 10;
/// An open frame of this size goes out without being asked for.
const EAGER_BYTES: u64 = 256 << 10;
/// Closed frames in memory beyond which writers should wait.
const BACKLOG_FRAMES_MAX: usize = 4;
/// Ranges closer than this are written as one: the bytes between cost less than another range's head.
const GAP_BYTES_MAX: u64 = RANGE_HEADER_BYTES as u64;

/// What a claim takes in a frame.
const CLAIM_BYTES: usize = RANGE_HEADER_BYTES + size_of::<ClaimRecord>();
/// An open frame with so many claims, or so many bytes in them, goes out without being asked for.
const EAGER_CLAIMS: (usize, u32) = (32, 4 << 20);

/// A frame that is being filled, or waits to be written.
pub(crate) struct Frame {
    pub position: u64,
    buffer: IoBuffer,
    used: usize,
    transactions: u32,
    claims: Vec<Rc<Claim>>,
}

impl Frame {
    fn new(position: u64, buffer: IoBuffer) -> Self {
        Self { position, buffer, used: HEADER_BYTES, transactions: 0, claims: Vec::new() }
    }
}

/// Where the log stands, to begin or continue it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LogStart {
    pub identity: LogIdentity,
    pub log_bytes: u64,
    pub generation: u64,
    /// The oldest position that recovery needs.
    pub tail: u64,
    /// Where the next frame goes, and its number.
    pub head: u64,
    pub sequence: u64,
}

/// Which transactions the log takes, and the error of the others.
pub(super) enum Admission {
    All,
    /// Those that may use the heap's reserve, while the log has room.
    Reserved(HeapError),
    Nothing(HeapError),
}

/// Sealed transactions on their way to media, and what else a seal must tell the tasks behind it.
pub(crate) struct LogBuffer {
    identity: LogIdentity,
    log_bytes: u64,
    generation: u64,
    tail: u64,
    open: Frame,
    closed: VecDeque<Frame>,
    spare: Vec<IoBuffer>,
    /// The number of the next frame that goes to media.
    sequence: u64,
    pub dirty: DirtyPages,
    pub(super) admission: Admission,
    /// The running seal's ranges, as the words that they have in the log.
    ranges: Vec<u64>,
    /// The claims of the running transaction.
    pub claiming: Vec<Rc<Claim>>,
    /// Of the checkpoint that runs.
    course: Option<Course>,
    /// Raised when there is something to write, or to write at once.
    pub flush: Rc<Signal>,
    /// Raised when a checkpoint is due.
    pub checkpoint: Rc<Signal>,
}

impl LogBuffer {
    pub fn new(start: LogStart, dirty: DirtyPages, flush: Rc<Signal>, checkpoint: Rc<Signal>) -> Self {
        let mut log = Self {
            identity: start.identity,
            log_bytes: start.log_bytes,
            generation: start.generation,
            tail: start.tail,
            open: Frame::new(start.head, IoBuffer::zeroed(0)),
            claiming: Vec::new(),
            closed: VecDeque::new(),
            spare: Vec::new(),
            sequence: start.sequence,
            dirty,
            admission: Admission::All,
            ranges: Vec::with_capacity(64),
            course: None,
            flush,
            checkpoint,
        };
        log.open.buffer = log.frame_buffer();
        log
    }

    /// The most bytes that one transaction may put into the log.
    fn transaction_bytes_max(&self) -> u64 {
        self.log_bytes / 8 - BLOCK
    }

    /// The most bytes of a frame, unless its first transaction alone has more.
    fn frame_bytes_max(&self) -> u64 {
        FRAME_BYTES.min((self.log_bytes / 16).next_multiple_of(BLOCK))
    }

    fn frame_buffer(&mut self) -> IoBuffer {
        let small = SMALL_BUFFER_BYTES.min(self.frame_bytes_max());
        let mut buffer = self.spare.pop().unwrap_or_else(|| IoBuffer::zeroed(small as usize));
        buffer.set_len(buffer.capacity());
        buffer
    }

    /// Makes room for a transaction of so many bytes in the open frame, or in the next one if it does not `join` the open one.
    #[cold]
    fn make_room(&mut self, bytes: u64, joins: bool) {
        if !joins {
            self.close();
        }
        let (used, capacity) = (self.open.used, self.open.buffer.capacity() as u64);
        let needed = (used as u64 + bytes).next_multiple_of(BLOCK);
        if needed <= capacity {
            return;
        }
        let mut larger = IoBuffer::zeroed(needed.max((4 * capacity).min(self.frame_bytes_max())) as usize);
        larger.as_mut_slice()[..used].copy_from_slice(&self.open.buffer.as_slice()[..used]);
        let smaller = std::mem::replace(&mut self.open.buffer, larger);
        if needed > self.frame_bytes_max() {
            self.recycle(smaller);
        }
    }

    /// Bytes of the buffers that wait for transactions.
    fn ready_bytes(&self) -> u64 {
        self.spare.iter().chain([&self.open.buffer]).map(|buffer| buffer.capacity() as u64).sum()
    }

    /// Whether [`shrink`](Self::shrink) has much to give back.
    pub fn has_grown(&self) -> bool {
        self.ready_bytes() > 4 * SMALL_BUFFER_BYTES
    }

    /// Gives back the memory that a busy time has needed.
    pub fn shrink(&mut self) {
        self.spare.clear();
        if self.open.transactions == 0 {
            self.open.buffer = self.frame_buffer();
        }
    }

    /// Appends a transaction: the present content of these ranges (offset, length; any order, overlapping or not).
    /// Gives its position. On an error nothing happened.
    pub fn append(
        &mut self,
        arena: &Arena,
        changed: impl Iterator<Item = (u64, u64)>,
        is_reserved: bool,
    ) -> Result<u64, HeapError> {
        match &self.admission {
            Admission::All => {}
            Admission::Reserved(_) if is_reserved => {}
            Admission::Reserved(error) | Admission::Nothing(error) => return Err(*error),
        }
        let bytes = self.gather(changed) + (self.claiming.len() * CLAIM_BYTES) as u64;
        let whole = bytes + TRANSACTION_HEADER_BYTES as u64;
        if whole > self.transaction_bytes_max() {
            return Err(HeapError::TransactionTooLarge);
        }
        let fits = self.open.used as u64 + whole <= self.open.buffer.capacity() as u64;
        let joins =
            fits || self.open.transactions == 0 || self.open.used as u64 + whole <= self.frame_bytes_max();
        let (position, used) = if joins {
            (self.open.position, self.open.used as u64)
        } else {
            (self.open.position + frame_bytes((self.open.used - HEADER_BYTES) as u64), HEADER_BYTES as u64)
        };
        if (position + used + whole).next_multiple_of(BLOCK) - self.tail > self.log_bytes {
            self.checkpoint.raise();
            return Err(match &self.admission {
                Admission::Reserved(error) => *error,
                _ => HeapError::LogFull,
            });
        }
        if !fits {
            self.make_room(whole, joins);
        }
        self.copy(arena, bytes);
        if !self.claiming.is_empty() {
            self.copy_claims();
        }
        // Once when a frame gets its first transaction, and once when it is worth a write of its own.
        if self.open.transactions == 1 || (self.open.used as u64 >= EAGER_BYTES && used < EAGER_BYTES) {
            self.flush.raise();
        }
        if self.used() > self.checkpoint_due() || self.course.is_none() && self.dirty.wants_checkpoint() {
            self.checkpoint.raise();
        }
        Ok(self.open.position + self.open.used as u64)
    }

    /// Sorts and joins the ranges; gives the bytes that they take in a frame.
    fn gather(&mut self, changed: impl Iterator<Item = (u64, u64)>) -> u64 {
        self.ranges.clear();
        for (mut offset, mut length) in changed {
            while length > 0 {
                let part = length.min(RANGE_BYTES_MAX);
                self.ranges.push(range_word(offset, part));
                (offset, length) = (offset + part, length - part);
            }
        }
        // As words they are compared and moved as one number each.
        self.ranges.sort_unstable();
        let (mut kept, mut bytes) = (0, 0);
        let (mut start, mut end) = (0, 0);
        for index in 0..self.ranges.len() {
            let (offset, length) = range_of(self.ranges[index]);
            let joined = end.max(offset + length);
            if kept > 0 && offset <= end + GAP_BYTES_MAX && joined - start <= RANGE_BYTES_MAX {
                bytes += joined - end;
                end = joined;
            } else {
                // Too far away, or the two are too long together: then this one goes on where that ends, and ends beyond it.
                (start, end) = (offset.max(end), joined);
                bytes += end - start + RANGE_HEADER_BYTES as u64;
                kept += 1;
            }
            self.ranges[kept - 1] = range_word(start, end - start);
        }
        self.ranges.truncate(kept);
        bytes
    }

    #[inline]
    fn copy(&mut self, arena: &Arena, bytes: u64) {
        let Self { open, ranges, dirty, claiming, .. } = self;
        let end = open.used + TRANSACTION_HEADER_BYTES + bytes as usize;
        let (head, mut room) =
            open.buffer.as_mut_slice()[open.used..end].split_at_mut(TRANSACTION_HEADER_BYTES);
        for &word in ranges.iter() {
            let (offset, length) = range_of(word);
            dirty.mark(offset, length);
            let (place, rest) = room.split_at_mut(RANGE_HEADER_BYTES);
            let (data, rest) = rest.split_at_mut(length as usize);
            place.copy_from_slice(&word.to_le_bytes());
            data.copy_from_slice(arena.values(0, offset, length).expect("a range that was changed"));
            room = rest;
        }
        head[..4].copy_from_slice(&(bytes as u32).to_le_bytes());
        head[4..].copy_from_slice(&((ranges.len() + claiming.len()) as u32).to_le_bytes());
        open.used = end;
        open.transactions += 1;
    }

    /// Fills the room that the newest transaction has left at its end.
    fn copy_claims(&mut self) {
        let Self { open, claiming, .. } = self;
        let room = open.buffer.as_mut_slice()[..open.used].rchunks_exact_mut(CLAIM_BYTES);
        for (claim, room) in claiming.iter().zip(room) {
            let (word, record) = room.split_at_mut(RANGE_HEADER_BYTES);
            word.copy_from_slice(&range_word(0, record.len() as u64).to_le_bytes());
            record.copy_from_slice(claim.record.as_bytes());
        }
        open.claims.append(claiming);
        if self.is_eager() {
            self.flush.raise();
        }
    }

    /// From so many bytes in use on a checkpoint is due. It writes pages once that change often, so it should not come too soon.
    /// But the next one is to begin when one ends, not when the log is fuller than half.
    fn checkpoint_due(&self) -> u64 {
        self.log_bytes / 16 * 7
    }

    /// Begins a checkpoint, which covers everything sealed so far. Gives where the next frame begins, and its number.
    pub fn begin_checkpoint(&mut self) -> (u64, u64) {
        let next = self.close();
        self.dirty.begin_checkpoint();
        self.course = Some(Course::new(next.0, self.log_bytes - self.used()));
        next
    }

    /// The checkpoint has done this much of its work, and this much is left, in whatever unit.
    pub fn advance_checkpoint(&mut self, done: u64, left: u64) {
        if let Some(course) = &mut self.course {
            course.advance(done, left);
        }
    }

    /// How long a change should wait that comes now.
    #[inline]
    pub fn pause(&self) -> Duration {
        let (used, due) = (self.used(), self.checkpoint_due());
        let for_log = match self.course {
            Some(course) => course.pause(self.tail + used),
            None if used <= due => Duration::ZERO,
            // It is about to begin.
            None => Course::new(self.tail + due, self.log_bytes - due).pause(self.tail + used),
        };
        self.dirty.cache().map_or(for_log, |cache| for_log.max(cache.pause()))
    }

    /// Ends the open frame, if it has anything, and begins the next. Gives where that begins, and its number.
    #[inline]
    pub fn close(&mut self) -> (u64, u64) {
        if self.open.transactions > 0 {
            let position = self.open.position + frame_bytes((self.open.used - HEADER_BYTES) as u64);
            let buffer = self.frame_buffer();
            let next = Frame::new(position, buffer);
            self.closed.push_back(std::mem::replace(&mut self.open, next));
        }
        (self.open.position, self.sequence + self.closed.len() as u64)
    }

    /// Adds an empty frame if the log still ends at `position`, and no checkpoint runs or has covered all. Returns the end that
    /// needs no further one; `None`: not now.
    pub fn end_at(&mut self, position: u64) -> Option<u64> {
        if self.open.position != position || !self.is_empty() || self.course.is_some() || !self.has_room() {
            return None;
        }
        if self.used() > 0 {
            self.add_empty_frame();
        }
        Some(self.open.position)
    }

    /// Adds an empty frame, unless another one waits, or the log needs a checkpoint first.
    pub fn add_empty_frame(&mut self) {
        if self.is_empty() && self.has_room() {
            self.closed.push_back(Frame::new(self.open.position, IoBuffer::zeroed(BLOCK as usize)));
            self.open.position += BLOCK;
            self.flush.raise();
        }
    }

    /// The next frame for media, complete, with its positions and its claims.
    pub fn take(&mut self) -> Option<(std::ops::Range<u64>, IoBuffer, Vec<Rc<Claim>>)> {
        if self.closed.is_empty() {
            self.close();
        }
        let Frame { position, mut buffer, used, transactions, claims } = self.closed.pop_front()?;
        let whole = used.next_multiple_of(BLOCK as usize);
        buffer.set_len(whole);
        let bytes = buffer.as_mut_slice();
        bytes[used..].fill(0);
        let numbers = (position, self.sequence, self.generation);
        let header = FrameHeader::new(&self.identity, numbers, transactions, &bytes[HEADER_BYTES..used]);
        bytes[..HEADER_BYTES].copy_from_slice(header.as_bytes());
        self.sequence += 1;
        Some((position..position + whole as u64, buffer, claims))
    }

    /// Takes a frame's buffer back for the next one.
    pub fn recycle(&mut self, buffer: IoBuffer) {
        let usual = SMALL_BUFFER_BYTES.min(self.frame_bytes_max())..=self.frame_bytes_max();
        if usual.contains(&(buffer.capacity() as u64)) && self.spare.len() < BACKLOG_FRAMES_MAX {
            self.spare.push(buffer);
        }
    }

    /// Whether nothing waits to be written.
    pub fn is_empty(&self) -> bool {
        self.closed.is_empty() && self.open.transactions == 0
    }

    /// Whether the heap file has everything.
    pub fn is_at_home(&self) -> bool {
        self.used() == 0 && self.dirty.count() == 0
    }

    /// Whether there is enough to write without being asked.
    pub fn is_eager(&self) -> bool {
        !self.closed.is_empty()
            || self.open.used as u64 >= EAGER_BYTES
            || self.open.claims.len() >= EAGER_CLAIMS.0
            || self.open.claims.iter().map(|claim| claim.record.length).sum::<u32>() >= EAGER_CLAIMS.1
    }

    /// Whether a transaction of any size that is allowed fits, and the writes have not fallen behind.
    pub fn has_room(&self) -> bool {
        self.log_bytes - self.used() >= self.log_bytes / 4 && self.closed.len() <= BACKLOG_FRAMES_MAX
    }

    /// Bytes of the log in use, those of the open frame included.
    #[inline]
    pub fn used(&self) -> u64 {
        let open =
            if self.open.transactions == 0 { 0 } else { (self.open.used as u64).next_multiple_of(BLOCK) };
        self.open.position + open - self.tail
    }

    /// Bytes of the log.
    pub fn bytes(&self) -> u64 {
        self.log_bytes
    }

    /// Whose frames these are, and where a replay would begin.
    pub fn replay_start(&self) -> (LogIdentity, u64) {
        (self.identity, self.tail)
    }

    /// Ends a checkpoint: the log before `tail` is free.
    pub fn trim(&mut self, tail: u64) {
        self.tail = tail;
        self.course = None;
    }

    /// From now on nothing can be sealed.
    pub fn fail(&mut self) {
        self.admission = Admission::Nothing(HeapError::ReadOnly);
        // No checkpoint will write them, so other heaps must not wait for one.
        self.dirty.count_in(None);
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::wal::frame::apply_payload;

    const ARENA_BYTES: u64 = 4 << 20;

    fn log() -> LogBuffer {
        let start = LogStart {
            identity: LogIdentity { uuid: [7; 16], key: 7 },
            log_bytes: 64 << 20,
            generation: 1,
            tail: 0,
            head: 0,
            sequence: 1,
        };
        LogBuffer::new(start, DirtyPages::default(), Rc::default(), Rc::default())
    }

    /// What the log holds of changes to these ranges: each range's offset and length.
    fn logged(arena: &Arena, changed: &[(u64, u64)]) -> Vec<(u64, u64)> {
        let mut log = log();
        log.append(arena, changed.iter().copied(), false).expect("room");
        let (_, frame, _) = log.take().expect("a frame");
        let used =
            FrameHeader::parse(&log.identity, frame.as_slice()).expect("a frame").payload_bytes as usize;
        let mut ranges = Vec::new();
        let applied = apply_payload(1, &frame.as_slice()[HEADER_BYTES..][..used], |offset, bytes| {
            assert_eq!(arena.values::<u8>(0, offset, bytes.len() as u64), Ok(bytes));
            ranges.push((offset, bytes.len() as u64));
            Some(())
        });
        assert_eq!(applied, Some(()), "{changed:?}");
        ranges
    }

    fn arena() -> Arena {
        let mut arena = Arena::reserve(ARENA_BYTES).expect("memory");
        for (index, byte) in arena.as_mut_slice().iter_mut().enumerate() {
            *byte = (index % 251) as u8;
        }
        arena
    }

    #[test]
    fn near_ranges_are_joined_and_long_ones_divided() {
        let arena = arena();
        let max = RANGE_BYTES_MAX;
        for (changed, expected) in [
            (
                &[(100, 8), (40, 8), (44, 8), (60, 0), (60, 4), (200, 1)][..],
                &[(40, 24), (100, 8), (200, 1)][..],
            ),
            (&[(10, 8), (27, 1)], &[(10, 8), (27, 1)]),
            (&[(10, 8), (26, 1)], &[(10, 17)]),
            (&[(10, 100), (20, 5)], &[(10, 100)]),
            (&[(10, 2 * max + 3)], &[(10, max), (10 + max, max), (10 + 2 * max, 3)]),
            (&[(10, max), (10 + max + 8, 5)], &[(10, max), (10 + max + 8, 5)]),
            (&[(10, max), (100, max)], &[(10, max), (10 + max, 90)]),
            (&[(10, max), (11, 4), (10 + max - 1, 2)], &[(10, max), (10 + max, 1)]),
        ] {
            assert_eq!(logged(&arena, changed), expected, "{changed:?}");
        }
    }

    #[test]
    fn buffers_grow_with_their_frames_and_shrink_again() {
        let (arena, mut log) = (arena(), log());
        assert_eq!(log.ready_bytes(), SMALL_BUFFER_BYTES);
        for number in 0..300 {
            log.append(&arena, [(number * 10_000, 5000)].into_iter(), false).expect("room");
        }
        let mut counts = Vec::new();
        while let Some((_, frame, _)) = log.take() {
            let header = FrameHeader::parse(&log.identity, frame.as_slice()).expect("a frame");
            let payload = &frame.as_slice()[HEADER_BYTES..][..header.payload_bytes as usize];
            let same =
                |offset, bytes: &[u8]| (arena.values::<u8>(0, offset, 5000) == Ok(bytes)).then_some(());
            assert_eq!(apply_payload(header.transactions, payload, same), Some(()));
            counts.push(header.transactions);
            log.recycle(frame);
        }
        assert_eq!(counts, [209, 91], "the first frame is full");
        assert!(log.has_grown());
        log.shrink();
        assert_eq!(log.ready_bytes(), SMALL_BUFFER_BYTES);
    }

    /// Up to sixty ranges, some of them long, in a part of the arena that may be crowded.
    fn changes() -> impl Strategy<Value = Vec<(u64, u64)>> {
        let length = prop_oneof![9 => 1..300u64, 1 => 1..600_000u64];
        (10..22u32).prop_flat_map(move |bits| prop::collection::vec((1..1u64 << bits, length.clone()), 1..60))
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 100, failure_persistence: None, ..ProptestConfig::default() })]

        #[test]
        fn whatever_changed_is_logged_once(mut changed in changes()) {
            for (offset, length) in &mut changed {
                *length = (*length).min(ARENA_BYTES - *offset);
            }
            let ranges = logged(&arena(), &changed);
            prop_assert!(ranges.is_sorted_by(|a, b| a.0 + a.1 <= b.0));
            let mut is_logged = vec![false; ARENA_BYTES as usize];
            for &(offset, length) in &ranges {
                is_logged[offset as usize..(offset + length) as usize].fill(true);
            }
            for &(offset, length) in &changed {
                prop_assert!(is_logged[offset as usize..(offset + length) as usize].iter().all(|&is| is));
            }
        }
    }
}
