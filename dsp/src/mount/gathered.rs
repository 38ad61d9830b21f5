//! Written bytes of one file that are not stored yet.

use std::{collections::BTreeMap, ops::Range};

use daos_dsm::rpc::credits::room_for;
use daos_dsr::class::CELL_BYTES;

/// What an extent counts for beside its bytes: it takes a request.
const EXTENT_BYTES: u64 = 4096;

/// Extents by offset. Each lies within one cell, and no two of a cell touch.
#[derive(Default)]
pub(super) struct Gathered {
    extents: BTreeMap<u64, Vec<u8>>,
    weight: u64,
    room: u64,
}

/// What an extent counts for against the limit of gathered bytes.
pub(super) fn weight_of(extent: &[u8]) -> u64 {
    extent.len() as u64 + EXTENT_BYTES
}

/// What it counts for against the credit.
pub(super) fn room_of(extent: &[u8]) -> u64 {
    room_for(extent.len() as u64, 1)
}

/// The most that a write of so many bytes adds to that: one extent in each cell that it touches.
pub(super) fn room_to_write(bytes: u64) -> u64 {
    let cells = bytes / CELL_BYTES + 2;
    room_for(bytes, cells) + cells * room_for(0, 0)
}

impl Gathered {
    pub(super) fn is_empty(&self) -> bool {
        self.extents.is_empty()
    }

    pub(super) fn weight(&self) -> u64 {
        self.weight
    }

    pub(super) fn room(&self) -> u64 {
        self.room
    }

    pub(super) fn overlaps(&self, range: &Range<u64>) -> bool {
        let last = self.extents.range(..range.end).next_back();
        last.is_some_and(|(start, bytes)| start + bytes.len() as u64 > range.start)
    }

    /// Takes bytes in place of those that it had there.
    pub(super) fn write(&mut self, mut offset: u64, mut data: &[u8]) {
        while !data.is_empty() {
            let (piece, rest) = data.split_at(data.len().min((CELL_BYTES - offset % CELL_BYTES) as usize));
            self.write_in_cell(offset, piece);
            (offset, data) = (offset + piece.len() as u64, rest);
        }
    }

    fn write_in_cell(&mut self, offset: u64, data: &[u8]) {
        let (cell, end) = (offset / CELL_BYTES * CELL_BYTES, offset + data.len() as u64);
        let before = self.extents.range(cell..=offset).next_back();
        let start = before
            .filter(|(start, bytes)| *start + bytes.len() as u64 >= offset)
            .map_or(offset, |(start, _)| *start);
        let mut bytes = self.remove(start);
        let at = (offset - start) as usize;
        let (over, beyond) = data.split_at(data.len().min(bytes.len() - at));
        bytes[at..at + over.len()].copy_from_slice(over);
        bytes.extend_from_slice(beyond);
        while let Some(next) =
            self.extents.range(offset..=end.min(cell + CELL_BYTES - 1)).next().map(|(next, _)| *next)
        {
            let later = self.remove(next);
            bytes.extend_from_slice(later.get((end - next) as usize..).unwrap_or_default());
        }
        self.weight += weight_of(&bytes);
        self.room += room_of(&bytes);
        self.extents.insert(start, bytes);
    }

    fn remove(&mut self, start: u64) -> Vec<u8> {
        let Some(bytes) = self.extents.remove(&start) else { return Vec::new() };
        self.weight -= weight_of(&bytes);
        self.room -= room_of(&bytes);
        bytes
    }

    /// Takes all extents.
    pub(super) fn take(&mut self) -> BTreeMap<u64, Vec<u8>> {
        std::mem::take(self).extents
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn extents_hold_the_last_write_of_each_byte_and_stay_within_their_cells() {
        const BASE: u64 = CELL_BYTES - 100;
        let mut state = 1u64;
        let mut below = |bound: u64| {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            (state >> 33) % bound
        };
        for _ in 0..500 {
            let (mut gathered, mut model) = (Gathered::default(), BTreeMap::new());
            for value in 0..below(12) as u8 {
                let (offset, length) = (BASE + below(200), 1 + below(40));
                let before = gathered.room();
                gathered.write(offset, &vec![value; length as usize]);
                assert!(gathered.room() <= before + room_to_write(length));
                model.extend((offset..offset + length).map(|at| (at, value)));
            }
            let start = BASE + below(240);
            assert_eq!(
                gathered.overlaps(&(start..start + 9)),
                model.range(start..start + 9).next().is_some()
            );
            let (weight, extents) = (gathered.weight(), gathered.take());
            assert_eq!(weight, extents.values().map(|bytes| weight_of(bytes)).sum());
            let bytes: Vec<_> =
                extents.iter().flat_map(|(start, bytes)| (*start..).zip(bytes.iter().copied())).collect();
            assert_eq!(bytes, model.into_iter().collect::<Vec<_>>());
            for (start, bytes) in &extents {
                let end = start + bytes.len() as u64;
                assert!(
                    start / CELL_BYTES == (end - 1) / CELL_BYTES
                        && (end == CELL_BYTES || !extents.contains_key(&end))
                );
            }
        }
    }
}
