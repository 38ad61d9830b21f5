//! Cells of a file that are read before a stream comes to them. The window grows with the stream, until it spans all targets.

use std::{cell::OnceCell, collections::BTreeMap, ops::Range, rc::Rc};

use bytes::Bytes;
use daos_dsr::class::CELL_BYTES;
use daos_xstream::sync::{Budget, Notify, Share};

/// Bytes that are read in order before anything is read ahead.
const STREAM_FROM_BYTES: u64 = 64 << 10;
/// The window is so many times what was read in order.
const GROWTH: u64 = 4;

/// Bytes of one cell that are read, or are being read.
pub(super) struct Chunk {
    pub(super) range: Range<u64>,
    /// `None` if the read has failed. A reader then asks for itself, and hears why.
    data: OnceCell<Option<Bytes>>,
    arrived: Notify,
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

/// The stream of one file.
#[derive(Default)]
pub(super) struct ReadAhead {
    /// By cell.
    chunks: BTreeMap<u64, Rc<Chunk>>,
    /// Where the last read has ended, and how many bytes were read in order before.
    next: u64,
    streak: u64,
}

impl ReadAhead {
    /// Takes note of a read of the array of a file of `size` bytes. Returns the chunks that the caller has to fill.
    pub(super) fn plan(
        &mut self,
        read: &Range<u64>,
        size: u64,
        cells_max: u64,
        memory: &Rc<Budget>,
    ) -> Vec<Rc<Chunk>> {
        let first = read.start / CELL_BYTES;
        // The kernel's own read-ahead has several reads under way, which may change places.
        let is_in_order = read.start == self.next || self.chunks.contains_key(&first);
        let streak = if is_in_order { self.streak } else { 0 };
        (self.next, self.streak) = (read.end, streak + read.end - read.start);
        if streak < STREAM_FROM_BYTES {
            return Vec::new();
        }
        let end = size.min(read.end + streak.saturating_mul(GROWTH).min(cells_max * CELL_BYTES));
        self.chunks.retain(|cell, _| (first.saturating_sub(1)..=first + cells_max + 1).contains(cell));
        let mut new = Vec::new();
        for cell in (first..end.div_ceil(CELL_BYTES)).filter(|cell| !self.chunks.contains_key(cell)) {
            let range = read.start.max(cell * CELL_BYTES)..size.min((cell + 1) * CELL_BYTES);
            let Some(_memory) = memory.try_take(range.end - range.start) else { break };
            new.push(Rc::new(Chunk { range, data: OnceCell::new(), arrived: Notify::new(), _memory }));
        }
        self.chunks.extend(new.iter().map(|chunk| (chunk.range.start / CELL_BYTES, chunk.clone())));
        new
    }

    /// The chunks that hold a range, if they hold all of it.
    pub(super) fn covering(&self, range: &Range<u64>) -> Option<Vec<Rc<Chunk>>> {
        let holds = |cell: u64| {
            self.chunks
                .get(&cell)
                .filter(|chunk| chunk.range.start <= range.start.max(cell * CELL_BYTES))
                .cloned()
        };
        (range.start / CELL_BYTES..range.end.div_ceil(CELL_BYTES)).map(holds).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stream_gets_a_growing_window_and_scattered_reads_get_none() {
        const READ: u64 = 128 << 10;
        let (memory, size) = (Budget::new(1 << 30), 100 * CELL_BYTES + 5);
        let mut scattered = ReadAhead::default();
        for cell in (0..100).rev() {
            assert!(
                scattered.plan(&(cell * CELL_BYTES..cell * CELL_BYTES + READ), size, 8, &memory).is_empty()
            );
        }
        let (mut stream, mut planned, mut widest) = (ReadAhead::default(), 0, 0);
        for start in (0..size).step_by(READ as usize) {
            let read = start..size.min(start + READ);
            planned += stream
                .plan(&read, size, 8, &memory)
                .iter()
                .map(|chunk| chunk.range.end - chunk.range.start)
                .sum::<u64>();
            assert_eq!(stream.covering(&read).is_some(), start > 0);
            widest = widest.max(stream.chunks.len());
        }
        assert_eq!(
            (planned, widest),
            (size - READ, 10),
            "each byte is read once, and the window has its limit"
        );
    }
}
