//! Memory that stays registered with an RDMA card from one transfer to the next.
//!
//! # Invariants
//!
//! * An exposed region is kept only for ciphertext, and only after its request was answered. A peer with a stale key can then make a tag
//!   fail, but can neither read nor forge data. Plain exposures rely on revocation, so they register each time.
//! * Such a region is closed before its memory is freed.
//! * An engine keeps no region that others can write.
//! * A local region is found by the [serial](IoBuffer::memory_serial) of its memory, and never by an address. If that memory is freed, the
//!   region only pins its old pages until it is dropped.

use std::{collections::VecDeque, rc::Rc, time::Duration};

use daos_xstream::{Access, BLOCK_BYTES, FabricError, IoBuffer, Time};

use crate::raw::{Port, Region, Usage};

const CIPHERTEXT_BYTES_MAX: usize = 40 << 20;
const LOCAL_BYTES_MAX: usize = 32 << 20;
/// What one endpoint keeps at most.
pub(crate) const KEPT_BYTES_MAX: u64 = (CIPHERTEXT_BYTES_MAX + LOCAL_BYTES_MAX) as u64;
/// The most regions of each kind.
const REGIONS_MAX: usize = 256;
/// Regions that no transfer has used for so long are closed.
const IDLE: Duration = Duration::from_secs(10);

/// Registered memory for ciphertext.
pub(crate) struct Ciphertext {
    // Dropped before the memory.
    pub region: Region,
    pub memory: IoBuffer,
    pub access: Access,
}

struct Local {
    serial: u64,
    region: Rc<Region>,
}

/// Entries with their bytes and last use, the oldest first.
struct Recent<T>(VecDeque<(T, usize, Time)>);

impl<T> Recent<T> {
    fn take(&mut self, fits: impl Fn(&T) -> bool) -> Option<T> {
        let place = self.0.iter().rposition(|(entry, ..)| fits(entry))?;
        self.0.remove(place).map(|(entry, ..)| entry)
    }

    fn put(&mut self, entry: T, bytes: usize, now: Time, bytes_max: usize) {
        self.0.push_back((entry, bytes, now));
        let mut all: usize = self.0.iter().map(|(_, bytes, _)| bytes).sum();
        while all > bytes_max || self.0.len() > REGIONS_MAX {
            all -= self.0.pop_front().map_or(0, |(_, bytes, _)| bytes);
        }
    }

    fn drop_idle(&mut self, now: Time) {
        while self.0.pop_front_if(|(.., used)| now.since(*used) >= IDLE).is_some() {}
    }
}

/// All kept regions of an endpoint.
pub(crate) struct Kept {
    ciphertext: Recent<Ciphertext>,
    local: Recent<Local>,
}

impl Default for Kept {
    fn default() -> Self {
        Self { ciphertext: Recent(VecDeque::new()), local: Recent(VecDeque::new()) }
    }
}

impl Kept {
    /// Registers memory. If that fails, the kept regions make room for a second try.
    ///
    /// # Safety
    ///
    /// As for [`Port::register`].
    pub unsafe fn register(
        &mut self,
        port: &Rc<Port>,
        (start, length): (*mut u8, usize),
        usage: Usage,
        key: u64,
    ) -> Result<Region, FabricError> {
        // SAFETY: the caller says so.
        let register = || unsafe { port.register(start, length, usage, key) };
        register().or_else(|_| {
            *self = Self::default();
            register()
        })
    }

    /// Kept memory for `length` bytes of ciphertext.
    pub fn take_ciphertext(&mut self, length: usize, access: Access) -> Option<Ciphertext> {
        let fitting = length..=2 * length + BLOCK_BYTES;
        let mut found = self
            .ciphertext
            .take(|kept| kept.access == access && fitting.contains(&kept.memory.capacity()))?;
        found.memory.set_len(length);
        Some(found)
    }

    /// Keeps the memory of an exposure whose request was answered.
    pub fn keep_ciphertext(&mut self, ciphertext: Ciphertext, now: Time) {
        let bytes = ciphertext.memory.capacity();
        self.ciphertext.put(ciphertext, bytes, now, CIPHERTEXT_BYTES_MAX);
    }

    /// The region for a transfer from or to `buffer`. The transfer holds both until it has completed.
    pub fn local_region(
        &mut self,
        port: &Rc<Port>,
        buffer: &mut IoBuffer,
        now: Time,
    ) -> Result<Rc<Region>, FabricError> {
        // First: it gives a shared buffer memory of its own.
        let start = buffer.as_mut_slice().as_mut_ptr();
        let (serial, bytes) = (buffer.memory_serial().filter(|_| port.may_keep_regions()), buffer.capacity());
        let region = match self.local.take(|kept| Some(kept.serial) == serial) {
            Some(kept) => kept.region,
            // SAFETY: so many bytes belong to the buffer, and only transfers that hold it use the region.
            None => Rc::new(unsafe { self.register(port, (start, bytes), Usage::Local, 0) }?),
        };
        if let Some(serial) = serial {
            self.local.put(Local { serial, region: region.clone() }, bytes, now, LOCAL_BYTES_MAX);
        }
        Ok(region)
    }

    pub fn drop_idle(&mut self, now: Time) {
        self.ciphertext.drop_idle(now);
        self.local.drop_idle(now);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_entries_go_when_room_is_short_or_time_has_passed() {
        let (mut recent, at) = (Recent(VecDeque::new()), |seconds| Time(0) + Duration::from_secs(seconds));
        let names = |recent: &Recent<u64>| Vec::from_iter(recent.0.iter().map(|(name, ..)| *name));
        (1..=4).for_each(|name| recent.put(name, 10, at(name), 35));
        assert_eq!(names(&recent), [2, 3, 4]);
        assert_eq!(recent.take(|name| name % 2 == 0), Some(4), "the newest that fits");
        recent.drop_idle(at(12));
        assert_eq!(names(&recent), [3]);
        recent.put(5, 36, at(13), 35);
        assert_eq!(names(&recent), []);
    }
}
