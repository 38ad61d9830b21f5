//! Which requests may be under way, for a kernel that cannot send them again.
//!
//! They are numbered in order, and the kernel ignores an answer to one that is not under way. So the successor of a killed server
//! fails all numbers near a mark, and the few older ones that have a record.

use std::{
    cell::{Cell, RefCell},
    collections::HashMap,
};

use rustix::io::Errno;

use crate::{
    fuse::{Device, abi::UNIQUE_STEP},
    state::ledger::{Ledger, Record, Slot},
};

/// The mark is renewed when numbers have come so far beyond it.
const STRIDE: u64 = 1 << 14;
/// So many numbers on each side of the mark are failed. A request may be read later than others, and interrupted ones are never read.
const REACH: u64 = 8 * STRIDE;

#[derive(Default)]
pub struct Requests {
    mark: Cell<(u64, Slot)>,
    /// Those that were under way at the last renewal.
    old: RefCell<HashMap<u64, Slot>>,
}

impl Requests {
    /// A request was read. `waiting` gives the numbers of the earlier ones that have no answer yet.
    #[inline]
    pub fn note<I: Iterator<Item = u64>>(&self, ledger: &Ledger, unique: u64, waiting: impl FnOnce() -> I) {
        let (mark, slot) = self.mark.get();
        if slot != Slot::default() && unique < mark + STRIDE || !ledger.is_on() {
            return;
        }
        let mut before = self.old.take();
        let slot_of = |unique| {
            (
                unique,
                before
                    .remove(&unique)
                    .unwrap_or_else(|| ledger.put(Slot::default(), || Record::Request(unique))),
            )
        };
        self.old.replace(waiting().map(slot_of).collect());
        before.into_values().for_each(|slot| ledger.free(slot));
        self.mark.set((unique, ledger.put(slot, || Record::Reached(unique))));
    }
}

/// Fails the requests that a killed server may have left according to a record. Returns the numbers of those that it has left.
pub fn fail(device: &Device, record: &Record) -> Vec<u64> {
    let numbers = match *record {
        Record::Reached(mark) => mark.saturating_sub(REACH).max(UNIQUE_STEP as u64)..mark + REACH,
        Record::Request(unique) => unique..unique + 1,
        _ => 0..0,
    };
    let aborted = Err(Errno::CONNABORTED.raw_os_error());
    numbers.step_by(UNIQUE_STEP).filter(|unique| device.answer(*unique, aborted).is_ok()).collect()
}
