//! What the allocator knows of each zone without reading its tables.
//!
//! # Invariants
//!
//! * Every change of a summary is noted, so that an aborted transaction restores it.
//! * The totals are the sums over all summaries.
//! * A zone is listed if it has a free chunk, and for each class whose bit it has. The lists may name others, too.

use zerocopy::{FromBytes, Immutable, IntoBytes, KnownLayout};

use super::CLASS_COUNT;
use crate::layout::{SUMMARY_BYTES, ZONE_CHUNKS};

/// The summary of a zone. That of an added zone is stored in the arena; the others are derived when the heap is opened.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, FromBytes, IntoBytes, Immutable, KnownLayout)]
#[repr(C)]
pub(super) struct Zone {
    /// A bit for each free chunk.
    pub free: u64,
    /// A bit for each run with a free block.
    pub partial: u64,
    /// A bit for each class that such a run may have.
    pub classes: u64,
    /// Bytes of blocks in use, and of the free blocks of runs.
    pub used_bytes: u32,
    pub spare_bytes: u32,
}

const _: () = assert!(size_of::<Zone>() as u64 == SUMMARY_BYTES && CLASS_COUNT <= 64);

/// Sums over all zones.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Totals {
    pub free_chunks: u64,
    pub used_bytes: u64,
    pub spare_bytes: u64,
}

/// The zone of a chunk, and the chunk's bit there.
#[inline]
pub(super) fn bit_of(chunk: u32) -> (u32, u64) {
    (chunk / ZONE_CHUNKS, 1 << (chunk % ZONE_CHUNKS))
}

/// The chunks of `zone` whose bits are set.
pub(super) fn chunks_of(zone: u32, mut bits: u64) -> impl Iterator<Item = u32> {
    std::iter::from_fn(move || {
        let bit = (bits != 0).then(|| bits.trailing_zeros())?;
        bits &= bits - 1;
        Some(zone * ZONE_CHUNKS + bit)
    })
}

/// A set of zones.
#[derive(Default)]
pub(crate) struct ZoneSet {
    words: Vec<u64>,
    /// No member lies in a word before this one.
    first_word: usize,
}

impl ZoneSet {
    pub fn insert(&mut self, zone: u32) {
        let word = zone as usize / 64;
        if word >= self.words.len() {
            self.words.resize(word + 1, 0);
        }
        self.words[word] |= 1 << (zone % 64);
        self.first_word = self.first_word.min(word);
    }

    pub fn remove(&mut self, zone: u32) {
        if let Some(word) = self.words.get_mut(zone as usize / 64) {
            *word &= !(1 << (zone % 64));
        }
    }

    /// The lowest member.
    pub fn first(&mut self) -> Option<u32> {
        while *self.words.get(self.first_word)? == 0 {
            self.first_word += 1;
        }
        Some(self.first_word as u32 * 64 + self.words[self.first_word].trailing_zeros())
    }
}

/// The summaries of all zones.
pub(super) struct Zones {
    all: Vec<Zone>,
    totals: Totals,
    with_free_chunks: ZoneSet,
    by_class: [ZoneSet; CLASS_COUNT],
    /// What the running transaction has changed, as it was before.
    before: Vec<(u32, Zone)>,
    /// Zones when that transaction began.
    count_before: usize,
}

impl Zones {
    pub fn new(all: Vec<Zone>) -> Self {
        let mut zones = Self {
            all: vec![Zone::default(); all.len()],
            totals: Totals::default(),
            with_free_chunks: ZoneSet::default(),
            by_class: std::array::from_fn(|_| ZoneSet::default()),
            before: Vec::with_capacity(16),
            count_before: all.len(),
        };
        (0..).zip(all).for_each(|(number, zone)| zones.replace(number, zone));
        zones
    }

    pub fn count(&self) -> u32 {
        self.all.len() as u32
    }

    #[inline]
    pub fn get(&self, zone: u32) -> &Zone {
        &self.all[zone as usize]
    }

    /// A summary as it was before the running transaction. All zeros for a zone that did not exist.
    pub fn sealed(&self, zone: u32) -> Zone {
        let changed = self.before.iter().find(|(number, _)| *number == zone).map(|(_, before)| before);
        changed.or(self.all.get(zone as usize)).copied().unwrap_or_default()
    }

    #[inline]
    pub fn totals(&self) -> Totals {
        self.totals
    }

    /// Adds a zone without any free chunk.
    pub fn add(&mut self) -> u32 {
        self.all.push(Zone::default());
        self.count() - 1
    }

    /// Changes a summary, as a part of the running transaction.
    #[inline]
    pub fn change(&mut self, number: u32, change: impl FnOnce(&mut Zone)) {
        let mut zone = *self.get(number);
        if !self.before.iter().rev().any(|(other, _)| *other == number) {
            self.before.push((number, zone));
        }
        change(&mut zone);
        self.replace(number, zone);
    }

    #[inline]
    fn replace(&mut self, number: u32, new: Zone) {
        let old = std::mem::replace(&mut self.all[number as usize], new);
        let totals = &mut self.totals;
        totals.used_bytes = totals.used_bytes + u64::from(new.used_bytes) - u64::from(old.used_bytes);
        totals.spare_bytes = totals.spare_bytes + u64::from(new.spare_bytes) - u64::from(old.spare_bytes);
        if new.free != old.free {
            totals.free_chunks += u64::from(new.free.count_ones());
            totals.free_chunks -= u64::from(old.free.count_ones());
            self.with_free_chunks.insert(number);
        }
        for class in chunks_of(0, new.classes & !old.classes & ((1 << CLASS_COUNT) - 1)) {
            self.by_class[class as usize].insert(number);
        }
    }

    /// The zones that the running transaction has changed: number, before, now.
    #[inline]
    pub fn changed(&self) -> impl Iterator<Item = (u32, &Zone, &Zone)> {
        self.before.iter().map(|(number, before)| (*number, before, self.get(*number)))
    }

    /// Ends a transaction that was sealed.
    #[inline]
    pub fn keep(&mut self) {
        self.before.clear();
        self.count_before = self.all.len();
    }

    /// Ends a transaction that was aborted. Returns whether it had changed anything.
    pub fn undo(&mut self) -> bool {
        let has_changed = !self.before.is_empty();
        while let Some((number, zone)) = self.before.pop() {
            self.replace(number, zone);
        }
        self.all.truncate(self.count_before);
        has_changed
    }

    /// The lowest zone that may have a run of `class` with a free block.
    pub fn first_of_class(&mut self, class: u8) -> Option<u32> {
        let has_class = |zone: &Zone| zone.classes >> class & 1 == 1;
        first_where(&mut self.by_class[usize::from(class)], &self.all, has_class)
    }

    /// The lowest `count` free chunks in a row.
    pub fn find_chunks(&mut self, count: u32) -> Option<u32> {
        let first = first_where(&mut self.with_free_chunks, &self.all, |zone| zone.free != 0)?;
        self.free_rows(first).find(|&(_, length)| length >= count).map(|(end, _)| end - count)
    }

    /// The length of the longest row of free chunks.
    pub fn longest_row(&self) -> u32 {
        self.free_rows(0).map(|(_, length)| length).max().unwrap_or(0)
    }

    /// For each free chunk from this zone on: its end, and how many free chunks in a row end there.
    fn free_rows(&self, first: u32) -> impl Iterator<Item = (u32, u32)> {
        let free = (first..self.count()).flat_map(|zone| chunks_of(zone, self.get(zone).free));
        free.scan((0, 0), |(end, length), chunk| {
            (*end, *length) = (chunk + 1, if chunk == *end { *length + 1 } else { 1 });
            Some((*end, *length))
        })
    }
}

/// The lowest zone of a list that is wanted. Those before it leave the list.
fn first_where(list: &mut ZoneSet, all: &[Zone], is_wanted: impl Fn(&Zone) -> bool) -> Option<u32> {
    loop {
        let zone = list.first()?;
        if all.get(zone as usize).is_some_and(&is_wanted) {
            return Some(zone);
        }
        list.remove(zone);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_are_found_across_zones_and_come_back_with_an_abort() {
        let with = |free| Zone { free, ..Zone::default() };
        let mut zones = Zones::new(vec![with(1 << 3 | 0xf << 60), with(0x3f), with(0), with(0x3ff << 54)]);
        assert_eq!((zones.totals().free_chunks, zones.longest_row()), (21, 10));
        assert_eq!([1, 2, 10].map(|count| zones.find_chunks(count)), [Some(3), Some(60), Some(60)]);
        zones.change(0, |zone| zone.free = 0);
        assert_eq!([1, 10, 11].map(|count| zones.find_chunks(count)), [Some(64), Some(246), None]);
        assert!(zones.undo());
        assert_eq!((zones.find_chunks(1), zones.totals().free_chunks), (Some(3), 21));
    }
}
