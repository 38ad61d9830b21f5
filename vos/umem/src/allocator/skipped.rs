//! What one allocation takes out of the summaries to get past pages that cannot be loaded.
//!
//! If such a page may come back, so does its space, when the allocation ends. Summaries are stored, so it would be lost for good otherwise.

use super::zones::{Zone, Zones};
use crate::{HeapError, ledger::Ledger};

/// After so many pages that may come back, a new run is made. Each of them costs a read.
const PAGES_MAX: usize = 16;

/// Whether an error is about one page, so that other places may do.
#[inline]
pub(super) fn is_of_a_page(error: HeapError) -> bool {
    matches!(error, HeapError::DamagedPage(_) | HeapError::UnreadablePage(_))
}

/// The space behind pages that may come back.
#[derive(Default)]
pub(super) struct Skipped {
    /// Zones, and the bits of their summaries.
    bits: Vec<(u32, Zone)>,
    /// One for each of the first pages.
    errors: Vec<HeapError>,
    /// Why free chunks were skipped, if some were.
    pub of_chunks: Option<HeapError>,
}

impl Skipped {
    /// The caller is about to clear `bits` of a zone's summary because of `error`. That is returned unless it is about a page.
    pub fn note(
        &mut self,
        ledger: &Ledger,
        error: HeapError,
        zone: u32,
        bits: Zone,
    ) -> Result<(), HeapError> {
        match error {
            HeapError::DamagedPage(place) if !ledger.arena.awaits_replica(place) => return Ok(()),
            _ if !is_of_a_page(error) => return Err(error),
            _ if self.are_many() || self.errors.contains(&error) => {}
            _ => self.errors.push(error),
        }
        if bits.free != 0 {
            self.of_chunks = Some(error);
        }
        self.bits.push((zone, bits));
        Ok(())
    }

    /// Whether the search should leave the other runs alone.
    pub fn are_many(&self) -> bool {
        self.errors.len() == PAGES_MAX
    }

    /// Sets the bits again.
    pub fn put_back(self, zones: &mut Zones) {
        for (zone, bits) in self.bits {
            zones.change(zone, |zone| {
                zone.free |= bits.free;
                zone.partial |= bits.partial;
                zone.classes |= bits.classes;
            });
        }
    }
}
