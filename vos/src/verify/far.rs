//! Blocks of the far tier that records name, against those that regions have in use.

use std::collections::BTreeMap;

use super::Checker;
use crate::{
    Error, FarPlace, RegionShape,
    far::regions,
    memory,
    records::{FarRoot, Region, Regions},
};

/// Blocks in use that no record has named yet, by region.
#[derive(Default)]
pub(super) struct Unnamed(BTreeMap<u64, (RegionShape, Vec<u64>)>);

impl Checker<'_> {
    /// Walks the regions, before any record.
    pub(super) fn regions(&mut self) -> Result<(), Error> {
        let Some((place, root)) = regions::root_of(self.heap)? else { return Ok(()) };
        self.reach(place, size_of::<FarRoot>() as u64);
        let mut charge = 0;
        self.tree(Regions, root.regions, |checker, place| {
            let region: &Region = checker.read(place)?;
            let (shape, rows) = (region.shape, u64::from(region.shape.rows));
            let used: &[u64] = memory::read_slice(checker.heap, region.used, rows)?;
            let rows_used = used.iter().filter(|word| **word != 0).count() as u64;
            if !shape.is_sound() || region.number >= root.made || rows_used != region.rows_used {
                return Err(Error::Corrupt { place: "region", position: place });
            }
            checker.reach(place, size_of::<Region>() as u64);
            checker.reach(region.used, rows * 8);
            checker.reach(region.checksums, shape.checksum_bytes());
            checker.reach(region.note, region.note_bytes);
            checker.far.0.insert(region.number, (shape, used.to_vec()));
            charge += rows_used * u64::from(shape.price);
            Ok(())
        });
        if charge != root.charge {
            self.fault(format!("regions count as {charge} blocks, their root says {}", root.charge));
        }
        Ok(())
    }

    /// A record names these bytes.
    pub(super) fn name_far(&mut self, at: FarPlace, bytes: u64) {
        let are_in_use = self.far.0.get_mut(&at.region).and_then(|(shape, unnamed)| {
            shape.masks(at.offset, bytes)?.try_for_each(|(row, mask)| {
                let word = &mut unnamed[row as usize];
                (*word & mask == mask).then(|| *word ^= mask)
            })
        });
        match are_in_use {
            Some(()) => self.report.far_bytes += bytes,
            None => self.corrupt("far blocks that are free, or another record's,", at.position()),
        }
    }

    /// All records are walked.
    pub(super) fn compare_far(&mut self) {
        for (number, (_, unnamed)) in std::mem::take(&mut self.far.0) {
            if unnamed.iter().any(|word| *word != 0) {
                self.fault(format!("nothing names some blocks in use of region {number}"));
            }
        }
    }
}
