//! Bulk data that has come ahead of the request that names it. The read that follows needs no round trip.
//!
//! It is only a cache: without room it is discarded, and the read asks the peer.

use std::{collections::VecDeque, time::Duration};

use daos_xstream::{IoBuffer, Time};

use crate::endpoint::Shared;

/// What is kept for one peer, and for all.
const PEER_BYTES_MAX: usize = 16 << 20;
const PEER_COUNT_MAX: usize = 256;
const ENDPOINT_BYTES_MAX: usize = 64 << 20;
/// Data that nobody has claimed for so long is dropped at the next look at its connection.
const KEPT_FOR: Duration = Duration::from_secs(1);

/// That of one connection, oldest first.
#[derive(Default)]
pub(crate) struct Eager {
    kept: VecDeque<(u64, IoBuffer, Time)>,
    /// With the data that is arriving.
    bytes: usize,
}

impl Eager {
    /// Memory for arriving data, if there is room.
    pub fn reserve(&mut self, shared: &mut Shared, length: usize) -> Option<IoBuffer> {
        let has_room = self.kept.len() < PEER_COUNT_MAX
            && self.bytes + length <= PEER_BYTES_MAX
            && shared.eager_bytes + length <= ENDPOINT_BYTES_MAX;
        let buffer = has_room.then(|| IoBuffer::for_overwrite(length))?;
        self.bytes += buffer.capacity();
        shared.eager_bytes += buffer.capacity();
        Some(buffer)
    }

    pub fn keep(&mut self, key: u64, buffer: IoBuffer, now: Time) {
        self.kept.push_back((key, buffer, now));
    }

    /// Fills `buffer` from the data with this key, if that is here. A read that reaches its end is taken for the last one.
    pub fn claim(&mut self, shared: &mut Shared, (key, skip): (u64, u64), buffer: &mut IoBuffer) -> bool {
        let Some(place) = self.kept.iter().position(|(own, ..)| *own == key) else { return false };
        let (kept, length) = (&self.kept[place].1, buffer.len());
        let rest = usize::try_from(skip).ok().and_then(|skip| kept.as_slice().get(skip..));
        let Some(rest) = rest.filter(|rest| rest.len() >= length) else { return false };
        // A part of a larger buffer has to stay that.
        let swaps = kept.len() == length && buffer.memory_serial().is_some();
        if !swaps {
            buffer.as_mut_slice().copy_from_slice(&rest[..length]);
        }
        if rest.len() == length {
            let kept = self.remove(shared, place);
            if swaps {
                *buffer = kept;
            }
        }
        shared.counters.bulk_bytes_read += length as u64;
        true
    }

    pub fn expire(&mut self, shared: &mut Shared) {
        while self.kept.front().is_some_and(|(.., since)| *since + KEPT_FOR <= shared.now) {
            self.remove(shared, 0);
        }
        self.kept.shrink_to_fit();
    }

    pub fn release(&mut self, shared: &mut Shared) {
        shared.eager_bytes -= std::mem::take(self).bytes;
    }

    fn remove(&mut self, shared: &mut Shared, place: usize) -> IoBuffer {
        let (_, buffer, _) = self.kept.remove(place).expect("it was found");
        self.bytes -= buffer.capacity();
        shared.eager_bytes -= buffer.capacity();
        buffer
    }
}
