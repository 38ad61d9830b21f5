//! Cells of a file that are read before a stream comes to them. The window grows with the stream, until it spans all targets.
//!
//! A file may have several streams, at once or one after the other: a program that loads a model reads its tensors in any order.
//! What was read beyond the end of one stream is kept while there is memory, because another one will probably begin there.

use std::{
    cell::{Cell, OnceCell, RefCell},
    collections::{BTreeMap, VecDeque},
    ops::Range,
    rc::{Rc, Weak},
    time::Duration,
};

use bytes::Bytes;
use daos_dsr::class::CELL_BYTES;
use daos_xstream::{
    Clock,
    sync::{Budget, Notify, Share},
};

use super::READ_AHEAD_BYTES_MAX;

/// Bytes that are read in order before anything is read ahead.
const STREAM_FROM_BYTES: u64 = 64 << 10;
/// The window is so many times what was read in order.
const GROWTH: u64 = 4;
/// In a file with several streams each may end soon. Beyond this its window is half of what it has read.
const CAUTIOUS_BYTES: u64 = 2 * CELL_BYTES;
/// The kernel's own read-ahead has several reads under way, which may change places by so much, or by two of their length.
const DISORDER_BYTES: u64 = 256 << 10;
/// So many streams can go on. With more, random reads would too often continue one by chance.
const LIVE_STREAMS: usize = 16;
/// So many are remembered, so that what the kernel has cached by now is not read again.
const STREAMS_MAX: usize = 256;
/// A stream has ended when the file was read so often elsewhere.
const PASSED_OVER_MAX: u64 = 128;
/// Programs keep a mapped file open. So a file gives its memory back if it is not read for one such interval while memory is short,
/// or else for so many.
const IDLE_INTERVAL: Duration = Duration::from_secs(5);
const IDLE_INTERVALS_MAX: u32 = 12;

/// Bytes of one cell that are read, or are being read.
pub(super) struct Chunk {
    pub(super) range: Range<u64>,
    /// `None` if the read has failed. A reader then asks for itself, and hears why.
    data: OnceCell<Option<Bytes>>,
    arrived: Notify,
    /// Bytes that readers have asked for.
    served: Cell<u64>,
    _memory: Share,
}

impl Chunk {
    pub(super) fn fill(&self, data: Option<Bytes>) {
        assert!(self.data.set(data).is_ok(), "a chunk is read once");
        self.arrived.notify_all();
    }

    /// Its bytes within a range.
    pub(super) async fn bytes(&self, range: &Range<u64>) -> Option<Bytes> {
        while self.data.get().is_none() {
            self.arrived.notified().await;
        }
        let place =
            |offset: u64| (offset.clamp(self.range.start, self.range.end) - self.range.start) as usize;
        Some(self.data.get()?.as_ref()?.slice(place(range.start)..place(range.end)))
    }
}

/// Reads that follow each other.
struct Stream {
    read: Range<u64>,
    /// The first cell that was not asked for. A stream asks for each cell once, so a lack of memory never multiplies reads.
    next_cell: u64,
    /// Without the gaps between its reads.
    bytes: u64,
    /// The number of its last read, and the length of its longest.
    last: u64,
    longest: u64,
}

impl Stream {
    /// Where its next read may begin.
    fn window(&self) -> Range<u64> {
        self.read.end.saturating_sub(DISORDER_BYTES.max(2 * self.longest))..self.next_cell * CELL_BYTES
    }
}

/// What a read leads to.
#[derive(Default)]
pub(super) struct Plan {
    /// The caller has to fill these.
    pub(super) new: Vec<Rc<Chunk>>,
    /// The chunks that hold the read, if they hold all of it.
    pub(super) covering: Option<Vec<Rc<Chunk>>>,
    /// The caller has to start [`expire`].
    pub(super) needs_expiry: bool,
}

/// The streams of one file.
#[derive(Default)]
pub(super) struct ReadAhead {
    /// By cell.
    chunks: BTreeMap<u64, Rc<Chunk>>,
    /// That of the last read comes first.
    streams: VecDeque<Stream>,
    reads: u64,
    /// Streams have ended early, as those of random records do. The next one has to last before it is read ahead.
    has_short_streams: bool,
    has_expiry: bool,
}

impl ReadAhead {
    /// Takes note of a read of the array of a file of `size` bytes.
    pub(super) fn plan(&mut self, read: &Range<u64>, size: u64, cells_max: u64, memory: &Rc<Budget>) -> Plan {
        self.reads += 1;
        let (first, mut new) = (read.start / CELL_BYTES, Vec::new());
        let streak = self.follow(read);
        self.has_short_streams &= streak < CAUTIOUS_BYTES;
        let is_stream = streak >= STREAM_FROM_BYTES && !self.has_short_streams;
        let end = if is_stream { size.min(self.window_end(streak, cells_max)) } else { 0 };
        let wanted = first.max(self.streams[0].next_cell)..end.div_ceil(CELL_BYTES);
        if !wanted.is_empty() {
            self.evict(first..wanted.end, is_short(memory));
        }
        for cell in wanted {
            let range = read.start.max(cell * CELL_BYTES)..size.min((cell + 1) * CELL_BYTES);
            if self.chunks.get(&cell).is_none_or(|chunk| chunk.range.start > range.start) {
                let Some(_memory) = memory.try_take(range.end - range.start) else { break };
                let (data, arrived, served) = (OnceCell::new(), Notify::new(), Cell::new(0));
                let chunk = Rc::new(Chunk { range, data, arrived, served, _memory });
                self.chunks.insert(cell, chunk.clone());
                new.push(chunk);
            }
            self.streams[0].next_cell = cell + 1;
        }
        let needs_expiry = !new.is_empty() && !std::mem::replace(&mut self.has_expiry, true);
        Plan { new, covering: self.serve(read), needs_expiry }
    }

    /// Brings the stream of a read to the front. Returns how many bytes that has read before.
    fn follow(&mut self, read: &Range<u64>) -> u64 {
        let live = || self.streams.iter().take(LIVE_STREAMS);
        let is_near = |stream: &Stream| stream.window().contains(&read.start);
        let index =
            live().position(|stream| stream.read.end == read.start).or_else(|| live().position(is_near));
        let known = index.and_then(|index| self.streams.remove(index));
        let mut stream = known.unwrap_or(Stream {
            read: read.start..read.start,
            next_cell: 0,
            bytes: 0,
            last: 0,
            longest: 0,
        });
        let streak = stream.bytes;
        (stream.bytes, stream.last) = (streak + read.end - read.start, self.reads);
        stream.read.end = stream.read.end.max(read.end);
        stream.longest = stream.longest.max(read.end - read.start);
        self.streams.push_front(stream);
        match self.streams.get(LIVE_STREAMS).filter(|_| index.is_none()) {
            Some(Stream { next_cell: 0, .. }) => drop(self.streams.remove(LIVE_STREAMS)),
            Some(ended) => self.has_short_streams |= ended.bytes < CAUTIOUS_BYTES,
            None => {}
        }
        self.streams.truncate(STREAMS_MAX);
        streak
    }

    /// How far to read for the first stream.
    fn window_end(&self, streak: u64, cells_max: u64) -> u64 {
        let (here, widest) = (self.streams[0].read.end, cells_max * CELL_BYTES);
        let window = streak.saturating_mul(GROWTH).min(widest);
        let mut others = self.streams.iter().skip(1).filter(|other| other.next_cell > 0).peekable();
        if others.peek().is_none() || streak / 2 >= widest {
            return here + window;
        }
        let starts = others.map(|other| other.read.start).filter(|start| *start >= here);
        starts.fold(here + window.min(CAUTIOUS_BYTES.max(streak / 2)), u64::min)
    }

    /// Forgets the chunks that no stream awaits: those that have served, or all if memory `is_short`.
    fn evict(&mut self, spared: Range<u64>, is_short: bool) {
        let live = self
            .streams
            .iter()
            .take(LIVE_STREAMS)
            .filter(|stream| stream.last + PASSED_OVER_MAX > self.reads);
        self.chunks.retain(|cell, chunk| {
            !is_short && chunk.served.get() < (chunk.range.end - chunk.range.start) / 2
                || spared.contains(cell)
                || live.clone().any(|stream| stream.window().contains(&(chunk.range.end - 1)))
        });
    }

    /// The chunks that hold a read, if they hold all of it.
    fn serve(&self, read: &Range<u64>) -> Option<Vec<Rc<Chunk>>> {
        let serve = |cell: u64| {
            let start = read.start.max(cell * CELL_BYTES);
            let chunk = self.chunks.get(&cell).filter(|chunk| chunk.range.start <= start)?;
            chunk.served.update(|served| served + read.end.min(chunk.range.end).saturating_sub(start));
            Some(chunk.clone())
        };
        (read.start / CELL_BYTES..read.end.div_ceil(CELL_BYTES)).map(serve).collect()
    }
}

fn is_short(memory: &Budget) -> bool {
    memory.free() < READ_AHEAD_BYTES_MAX / 2
}

/// Forgets all of a file's streams once it is idle.
pub(super) async fn expire(file: Weak<RefCell<ReadAhead>>, memory: &Budget, clock: &impl Clock) {
    let (reads, mut idle) = (|| file.upgrade().map(|file| file.borrow().reads), 0);
    while idle < if is_short(memory) { 1 } else { IDLE_INTERVALS_MAX } {
        let Some(before) = reads() else { return };
        clock.sleep_until(clock.now() + IDLE_INTERVAL).await;
        idle = if reads() == Some(before) { idle + 1 } else { 0 };
    }
    file.upgrade().inspect(|file| drop(file.take()));
}

#[cfg(test)]
mod tests;
