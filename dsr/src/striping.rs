//! Which shard of an object holds what.
//!
//! # Invariants
//!
//! * Every byte of an array and every dkey belongs to exactly one shard.
//! * Shards of an array keep the array's own offsets: a shard is the array with gaps where the cells of others are. So the
//!   size of an array is the maximum over its shards.
//! * The stripes of a dynamic array get wider with the offset. What was written stays where it is.

use std::ops::Range;

use daos_dsm::rpc::object::REQUEST_DATA_BYTES_MAX;
use daos_types::ObjectId;

use crate::{
    class::{Family, Schema},
    placement::hash,
};

/// Cells of a dynamic array that lie on its first shard alone. Four times as many lie on four times as many shards, and so on.
const NARROW_CELLS: u64 = 16;

/// How one object is striped over its shards.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Striping {
    seed: u64,
    shards: u32,
    family: Family,
    cell_bytes: u64,
}

/// A part of an array that lies in one cell.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Piece {
    /// The shard that holds it.
    pub shard: u32,
    /// The array's bytes.
    pub range: Range<u64>,
}

impl Striping {
    /// Striping of `object` over so many shards.
    ///
    /// # Panics
    ///
    /// If there are no shards, or cells are empty.
    #[inline]
    pub fn new(object: ObjectId, shards: u32, &Schema { family, cell_bytes, .. }: &Schema) -> Self {
        assert!(shards > 0 && cell_bytes > 0, "striping over {shards} shards in cells of {cell_bytes} bytes");
        Self { seed: hash::hash_object(object), shards, family, cell_bytes }
    }

    /// How many shards there are.
    pub fn shards(&self) -> u32 {
        self.shards
    }

    /// The hash of a distribution key. The object takes part, or else equal keys of many objects that are striped over
    /// all targets would meet on one target.
    pub fn hash_of_key(&self, key: &[u8]) -> u64 {
        hash::hash_key(key) ^ self.seed
    }

    /// The shard of a distribution key.
    #[inline]
    pub fn shard_of_key(&self, key: &[u8]) -> u32 {
        if self.shards == 1 { 0 } else { hash::bucket(self.hash_of_key(key), self.shards) }
    }

    /// How many shards hold the bytes of an array that lie before `end`. They are its first ones.
    pub fn width_before(&self, end: u64) -> u32 {
        if self.family != Family::Dynamic {
            return self.shards;
        }
        match (end.saturating_sub(1) / self.cell_bytes / NARROW_CELLS).checked_ilog(4) {
            None => 1,
            Some(stage) => 4u32.saturating_pow(stage + 1).min(self.shards),
        }
    }

    /// The shard of an array's offset. Cells go round robin.
    pub fn shard_of_offset(&self, offset: u64) -> u32 {
        let width = u64::from(self.width_before(offset.saturating_add(1)));
        // A layout over all targets is the same for all objects. The others begin where their first cell belongs.
        let first = if self.family == Family::Computed { self.seed % width } else { 0 };
        ((offset / self.cell_bytes % width + first) % width) as u32
    }

    /// The shards that hold the bytes before `end`: the first one, and how many follow each other from there, round robin.
    pub(crate) fn run_before(&self, end: u64) -> (u32, u32) {
        let shards = u64::from(self.width_before(end)).min(end.div_ceil(self.cell_bytes));
        (self.shard_of_offset(0), shards as u32)
    }

    /// The cells that `range` touches, in order. With one shard it is one piece, if a request can carry that.
    pub fn pieces(&self, range: Range<u64>) -> impl Iterator<Item = Piece> + use<> {
        let is_whole = self.shards == 1 && range.end.saturating_sub(range.start) <= REQUEST_DATA_BYTES_MAX;
        let (striping, mut start) = (*self, range.start);
        std::iter::from_fn(move || {
            if start >= range.end {
                return None;
            }
            let cell_end =
                (start / striping.cell_bytes).saturating_add(1).saturating_mul(striping.cell_bytes);
            let end = if is_whole { range.end } else { cell_end.min(range.end) };
            let piece = Piece { shard: striping.shard_of_offset(start), range: start..end };
            start = end;
            Some(piece)
        })
    }

    /// Which of the first `width` shards may hold bytes of a range, in order.
    pub fn shards_of(&self, range: Range<u64>, width: u32) -> Vec<u32> {
        let mut shards: Vec<u32> =
            self.pieces(range).take(width as usize + 1).map(|piece| piece.shard).collect();
        if shards.len() > width as usize {
            return (0..width).collect();
        }
        shards.retain(|shard| *shard < width);
        shards.sort_unstable();
        shards.dedup();
        shards
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn striping(class: &str, low: u64, shards: u32, cell_bytes: u64) -> Striping {
        let object = ObjectId::from_parts(0x0200_0000_0000_0000, 0, low).expect("an array's ID");
        Striping::new(object, shards, &Schema { cell_bytes, ..class.parse().expect("a class") })
    }

    /// These widths are part of the format.
    #[test]
    fn a_dynamic_array_gets_wider_with_its_offsets() {
        let striping = striping("DYN_SX", 1, 100, 10);
        let widths = [0, 160, 161, 640, 641, 2560, 2561, 10_240, 10_241, u64::MAX]
            .map(|end| striping.width_before(end));
        assert_eq!(widths, [1, 1, 4, 4, 16, 16, 64, 64, 100, 100]);
        let shards: Vec<u32> = striping.pieces(140..220).map(|piece| piece.shard).collect();
        assert_eq!(shards, [0, 0, 0, 1, 2, 3, 0, 1]);
        // The first cells of a range do not tell all its shards.
        assert_eq!(striping.shards_of(0..u64::MAX, 4), [0, 1, 2, 3]);
        assert_eq!(striping.shards_of(170..190, 4), [1, 2]);
        assert_eq!(striping.shards_of(690..700, 4), [0u32; 0]);
    }

    #[test]
    fn pieces_cover_the_range_and_go_round() {
        for low in 0..20 {
            let striping = striping("SX", low, 4, 100);
            let pieces: Vec<Piece> = striping.pieces(250..1020).collect();
            assert_eq!(pieces[0].range, 250..300);
            assert_eq!(pieces.last().map(|piece| piece.range.clone()), Some(1000..1020));
            for pair in pieces.windows(2) {
                assert_eq!(pair[0].range.end, pair[1].range.start);
                assert_eq!((pair[0].shard + 1) % 4, pair[1].shard);
            }
            assert!(pieces.iter().all(|piece| piece.shard == striping.shard_of_offset(piece.range.end - 1)));
        }
    }

    #[test]
    fn the_ends_of_the_offsets_are_reached() {
        let striping = self::striping("SX", 1, 3, 1 << 20);
        assert_eq!(striping.pieces(7..7).count(), 0);
        let last: Vec<Piece> = striping.pieces(u64::MAX - 5..u64::MAX).collect();
        assert_eq!(last.len(), 1);
        assert_eq!(last[0].range, u64::MAX - 5..u64::MAX);
        let lone = self::striping("SX", 1, 1, 1 << 20);
        assert_eq!(lone.pieces(u64::MAX - REQUEST_DATA_BYTES_MAX..u64::MAX).count(), 1);
        assert_eq!(lone.pieces(0..REQUEST_DATA_BYTES_MAX + 1).count(), 17);
        assert_eq!(lone.shards_of(0..u64::MAX, 1), [0]);
    }

    #[test]
    fn keys_and_first_cells_spread_over_shards() {
        let mut by_key = [0; 8];
        let mut by_first_cell = [0; 8];
        for low in 0..8000u64 {
            let striping = striping("SX", low, 8, 1 << 20);
            by_key[striping.shard_of_key(b"the same key") as usize] += 1;
            by_first_cell[striping.shard_of_offset(0) as usize] += 1;
        }
        for count in by_key.iter().chain(&by_first_cell) {
            assert!((850..1150).contains(count), "{by_key:?} {by_first_cell:?}");
        }
    }
}
