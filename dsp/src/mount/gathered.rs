//! Written bytes of one file that are not stored yet.

use std::{
    collections::BTreeMap,
    ops::{Deref, Range},
};

use bytes::Bytes;
use daos_dsm::rpc::credits::room_for;
use daos_dsr::class::CELL_BYTES;
use daos_xstream::IoBuffer;

/// What an extent counts for beside its bytes: it takes a request.
const EXTENT_BYTES: u64 = 4096;

/// The bytes of a write, and the memory that they lie in if that may be kept.
#[derive(Clone, Copy)]
pub(super) struct Source<'a> {
    pub(super) bytes: &'a [u8],
    memory: Option<&'a Bytes>,
}

impl<'a> From<&'a [u8]> for Source<'a> {
    fn from(bytes: &'a [u8]) -> Self {
        Self { bytes, memory: None }
    }
}

impl<'a> From<&'a Bytes> for Source<'a> {
    fn from(memory: &'a Bytes) -> Self {
        Self { bytes: memory, memory: Some(memory) }
    }
}

impl Source<'_> {
    /// All but the first bytes.
    pub(super) fn after(self, count: usize) -> Self {
        Self { bytes: &self.bytes[count..], ..self }
    }

    fn shared(self) -> Option<Bytes> {
        self.memory.map(|memory| memory.slice_ref(self.bytes))
    }

    pub(super) fn to_buffer(self) -> IoBuffer {
        self.shared().map_or_else(|| IoBuffer::copy_of(self.bytes), IoBuffer::from)
    }
}

/// Gathered bytes. Only a whole cell stays in its writer's memory: a smaller extent could hold far more than its weight.
pub(super) enum Extent {
    Copied(Vec<u8>),
    Cell(Bytes),
}

impl Deref for Extent {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        match self {
            Self::Copied(bytes) => bytes,
            Self::Cell(bytes) => bytes,
        }
    }
}

impl From<Extent> for Bytes {
    fn from(extent: Extent) -> Self {
        match extent {
            Extent::Copied(bytes) => bytes.into(),
            Extent::Cell(bytes) => bytes,
        }
    }
}

/// Extents by offset. Each lies within one cell, and no two of a cell touch.
#[derive(Default)]
pub(super) struct Gathered {
    extents: BTreeMap<u64, Extent>,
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
    pub(super) fn write(&mut self, mut offset: u64, mut data: Source<'_>) {
        while !data.bytes.is_empty() {
            let length = data.bytes.len().min((CELL_BYTES - offset % CELL_BYTES) as usize);
            let piece = Source { bytes: &data.bytes[..length], ..data };
            match (length as u64 == CELL_BYTES).then(|| piece.shared()).flatten() {
                Some(cell) => self.replace_cell(offset, cell),
                None => self.write_in_cell(offset, piece.bytes),
            }
            (offset, data) = (offset + length as u64, data.after(length));
        }
    }

    fn replace_cell(&mut self, offset: u64, cell: Bytes) {
        while let Some(start) =
            self.extents.range(offset..offset + CELL_BYTES).next().map(|(start, _)| *start)
        {
            self.remove(start);
        }
        self.insert(offset, Extent::Cell(cell));
    }

    fn write_in_cell(&mut self, offset: u64, data: &[u8]) {
        let (cell, end) = (offset / CELL_BYTES * CELL_BYTES, offset + data.len() as u64);
        let before = self.extents.range(cell..=offset).next_back();
        let start = before
            .filter(|(start, bytes)| *start + bytes.len() as u64 >= offset)
            .map_or(offset, |(start, _)| *start);
        let mut bytes = match self.remove(start) {
            None => Vec::new(),
            Some(Extent::Copied(bytes)) => bytes,
            Some(Extent::Cell(bytes)) => bytes.to_vec(),
        };
        let at = (offset - start) as usize;
        let (over, beyond) = data.split_at(data.len().min(bytes.len() - at));
        bytes[at..at + over.len()].copy_from_slice(over);
        bytes.extend_from_slice(beyond);
        while let Some(next) =
            self.extents.range(offset..=end.min(cell + CELL_BYTES - 1)).next().map(|(next, _)| *next)
        {
            let later = self.remove(next).expect("it was just found");
            bytes.extend_from_slice(later.get((end - next) as usize..).unwrap_or_default());
        }
        self.insert(start, Extent::Copied(bytes));
    }

    fn insert(&mut self, start: u64, extent: Extent) {
        self.weight += weight_of(&extent);
        self.room += room_of(&extent);
        self.extents.insert(start, extent);
    }

    fn remove(&mut self, start: u64) -> Option<Extent> {
        let extent = self.extents.remove(&start)?;
        self.weight -= weight_of(&extent);
        self.room -= room_of(&extent);
        Some(extent)
    }

    /// Takes all extents.
    pub(super) fn take(&mut self) -> BTreeMap<u64, Extent> {
        std::mem::take(self).extents
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_whole_cell_stays_in_its_writers_memory() {
        let (mut gathered, cell) = (Gathered::default(), CELL_BYTES as usize);
        let data = Bytes::from(vec![1; 2 * cell]);
        gathered.write(CELL_BYTES + 5, [9; 3][..].into());
        gathered.write(CELL_BYTES - 10, (&data).into());
        let is_kept = |extent: &Extent| data.as_ptr_range().contains(&extent.as_ptr());
        assert_eq!(Vec::from_iter(gathered.extents.values().map(is_kept)), [false, true, false]);
        assert_eq!(gathered.weight(), 2 * CELL_BYTES + 3 * EXTENT_BYTES);

        gathered.write(CELL_BYTES + 1, [2][..].into());
        let changed = &gathered.extents[&CELL_BYTES];
        assert_eq!((&changed[..7], changed.len()), (&[1, 2, 1, 1, 1, 1, 1][..], cell));
        assert!(data.iter().all(|byte| *byte == 1));
    }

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
                gathered.write(offset, vec![value; length as usize][..].into());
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
