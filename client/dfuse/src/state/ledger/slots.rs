//! Records in a file in memory, each of which is written in one step.
//!
//! A slot has its size and the length of its record, two bytes each, and then the record. A length of 0 means a free slot. A size of 0
//! means that the rest of the page has no slot.
//!
//! # Invariant
//!
//! * No slot crosses the border of a page. A kill can end a write only there.

use std::{fs::File, io, os::unix::fs::FileExt};

const PAGE_BYTES: u64 = 4096;
const HEAD_BYTES: usize = 4;
/// Sizes and offsets of slots are multiples of it.
const UNIT_BYTES: usize = 16;

/// Where a record lies. The default is nowhere.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Slot {
    unit: u32,
    units: u16,
}

pub struct Slots {
    pub file: File,
    end: u64,
    /// By their units.
    free: Vec<Vec<u32>>,
    buffer: Vec<u8>,
}

impl Slots {
    /// Gives each record to `take`.
    pub fn open(file: File, mut take: impl FnMut(Slot, &[u8]) -> io::Result<()>) -> io::Result<Self> {
        let mut bytes = vec![0; file.metadata()?.len().try_into().map_err(io::Error::other)?];
        file.read_exact_at(&mut bytes, 0)?;
        let free = vec![Vec::new(); PAGE_BYTES as usize / UNIT_BYTES + 1];
        let mut slots = Self { file, end: 0, free, buffer: Vec::new() };
        while let Some([a, b, c, d, rest @ ..]) = bytes.get(slots.end as usize..) {
            let (size, length) = (u16::from_le_bytes([*a, *b]), usize::from(u16::from_le_bytes([*c, *d])));
            let slot = Slot { unit: (slots.end / UNIT_BYTES as u64) as u32, units: size / UNIT_BYTES as u16 };
            match (slot.units, length) {
                (0, _) => slots.end = (slots.end + 1).next_multiple_of(PAGE_BYTES),
                (_, 0) => slots.free[usize::from(slot.units)].push(slot.unit),
                _ => take(slot, rest.get(..length).ok_or(io::ErrorKind::UnexpectedEof)?)?,
            }
            slots.end += u64::from(size);
        }
        Ok(slots)
    }

    /// Replaces the record in a slot by what `encode` appends. If that needs another slot, both are there for a moment.
    pub fn put(&mut self, old: Slot, encode: impl FnOnce(&mut Vec<u8>)) -> io::Result<Slot> {
        self.buffer.resize(HEAD_BYTES, 0);
        encode(&mut self.buffer);
        assert!(
            (HEAD_BYTES + 1..=PAGE_BYTES as usize).contains(&self.buffer.len()),
            "a record has bytes, and fits into a page"
        );
        let units = self.buffer.len().div_ceil(UNIT_BYTES) as u16;
        let slot = if units <= old.units { old } else { self.allocate(units)? };
        let head = head_of(slot, self.buffer.len() - HEAD_BYTES);
        self.buffer[..HEAD_BYTES].copy_from_slice(&head);
        self.file.write_all_at(&self.buffer, offset_of(slot))?;
        if slot != old {
            self.free(old)?;
        }
        Ok(slot)
    }

    pub fn free(&mut self, slot: Slot) -> io::Result<()> {
        if slot.units > 0 {
            self.file.write_all_at(&head_of(slot, 0), offset_of(slot))?;
            self.free[usize::from(slot.units)].push(slot.unit);
        }
        Ok(())
    }

    fn allocate(&mut self, units: u16) -> io::Result<Slot> {
        if let Some(unit) = self.free[usize::from(units)].pop() {
            return Ok(Slot { unit, units });
        }
        let size = u64::from(units) * UNIT_BYTES as u64;
        let start = if self.end % PAGE_BYTES + size > PAGE_BYTES {
            self.end.next_multiple_of(PAGE_BYTES)
        } else {
            self.end
        };
        if start + size > u64::from(u32::MAX) * UNIT_BYTES as u64 {
            return Err(io::ErrorKind::FileTooLarge.into());
        }
        self.end = start + size;
        Ok(Slot { unit: (start / UNIT_BYTES as u64) as u32, units })
    }
}

fn offset_of(slot: Slot) -> u64 {
    u64::from(slot.unit) * UNIT_BYTES as u64
}

fn head_of(slot: Slot, length: usize) -> [u8; HEAD_BYTES] {
    ((u32::from(slot.units) * UNIT_BYTES as u32) | ((length as u32) << 16)).to_le_bytes()
}

#[cfg(test)]
mod tests {
    use rustix::fs::{MemfdFlags, memfd_create};

    use super::*;

    #[test]
    fn a_successor_finds_the_last_records_and_reuses_the_room_of_the_others() {
        let file = File::from(memfd_create("test", MemfdFlags::CLOEXEC).expect("a file"));
        let open = || {
            let mut found = Vec::new();
            let slots = Slots::open(file.try_clone().expect("a descriptor"), |slot, record| {
                found.push((slot, record.to_vec()));
                Ok(())
            });
            (slots.expect("read"), found)
        };
        let (mut slots, mut kept, mut random) = (open().0, vec![(Slot::default(), Vec::new()); 100], 1u64);
        for step in 1..=5000 {
            random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            let (slot, record) = &mut kept[(random >> 33) as usize % 100];
            *record = vec![step as u8; ((random >> 45) as usize % 400).saturating_sub(100)];
            *slot = match record.is_empty() {
                true => slots.free(*slot).map(|()| Slot::default()),
                false => slots.put(*slot, |buffer| buffer.extend(&*record)),
            }
            .expect("written");
            assert!(offset_of(*slot) % PAGE_BYTES + u64::from(slot.units) * UNIT_BYTES as u64 <= PAGE_BYTES);
            if step % 250 == 0 {
                let mut expected =
                    Vec::from_iter(kept.iter().filter(|(_, record)| !record.is_empty()).cloned());
                expected.sort_by_key(|(slot, _)| slot.unit);
                let found;
                (slots, found) = open();
                assert_eq!(found, expected);
            }
        }
        assert!(slots.end < 100 * 1000, "{} bytes", slots.end);
    }
}
