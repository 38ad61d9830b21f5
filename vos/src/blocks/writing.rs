//! How bytes reach their reserved blocks.
//!
//! | Way | When | Before the seal | With the frame |
//! |---|---|---|---|
//! | deferred | short, and the device has set the blocks aside | nothing | write, flush |
//! | ahead | a durable write would cost a flush | write | flush |
//! | durable | else, and without a claim | write, flush | nothing |
//!
//! So a full device refuses an update before it is sealed.

use daos_types::Checksum;
use daos_umem::{DEFERRED_BYTES_MAX, DiskAlarm, Store};
use daos_xstream::{BLOCK_BYTES, CLUSTER_BYTES, Durability, Env, IoBuffer, MediaError, MediaFile};

use super::{BlockTier, Reservation, StoredExtent, UnderWay};
use crate::{Error, FULL_DISK, Pool, error::from_media};

/// When stored bytes have to be durable.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Due {
    /// On return.
    Now,
    /// With the transaction that publishes them.
    WithRecord,
}

impl<E: Env> Pool<E> {
    /// Whether a few claimed blocks are cheaper to write to the block tier than to the log. In a folder they cost another flush, and its metadata.
    pub fn prefers_blocks(&self) -> bool {
        self.0.blocks.as_ref().is_some_and(|tier| tier.series.locate(0).0.is_on_drives())
    }
}

impl<E: Env> BlockTier<E> {
    /// Brings `buffer` into reserved blocks.
    pub async fn write(
        &self,
        (env, store): (&E, &Store<E>),
        (reservation, due): (Reservation, Due),
        mut buffer: IoBuffer,
        (chunk_bytes, chunk_offset): (u32, u64),
        checksums: Box<[Checksum]>,
    ) -> (IoBuffer, Result<StoredExtent, Error>) {
        let position = reservation.position();
        let (length, padded) = (buffer.len(), buffer.len().next_multiple_of(BLOCK_BYTES));
        if length < padded {
            buffer.set_len(padded);
            buffer.as_mut_slice()[length..].fill(0);
        }
        let (mut claim, mut is_deferred, mut written) = (None, false, Ok(()));
        if due == Due::WithRecord && store.takes_claims() {
            buffer = buffer.into_shared();
            is_deferred = padded <= DEFERRED_BYTES_MAX && self.allocate(position, padded as u64).await;
            if is_deferred || self.series.locate(position).0.flushes_durable_writes() {
                claim = store.new_claim(position, buffer.whole(), is_deferred);
            }
        }
        let under_way = UnderWay(Some(reservation));
        if claim.is_none() || !is_deferred {
            let durability = if claim.is_some() { Durability::Volatile } else { Durability::Durable };
            (buffer, written) = self.write_at((env, store), position, buffer, durability).await;
        }
        let reservation = under_way.ended();
        reservation.0.claim.replace(claim);
        buffer.set_len(length);
        let length = length as u64;
        (
            buffer,
            written.map(|()| StoredExtent {
                position,
                length,
                chunk_bytes,
                chunk_offset,
                checksums,
                reservation,
            }),
        )
    }

    /// Has the device set these bytes aside, and the rest of their cluster. False: it has not.
    async fn allocate(&self, position: u64, length: u64) -> bool {
        let (known, trims) = self.allocated.borrow().clone();
        if known.start <= position && position + length <= known.end {
            return true;
        }
        let (file, place) = self.series.locate(position);
        let end = (place + length).next_multiple_of(CLUSTER_BYTES).min(file.size());
        let is_allocated = file.allocate(place..end).await;
        // A trim takes only free blocks, so it has spared those of the caller.
        if is_allocated && self.allocated.borrow().1 == trims {
            let start = if (known.start..=known.end).contains(&position) { known.start } else { position };
            self.allocated.borrow_mut().0 = start..position + (end - place);
        }
        is_allocated
    }

    /// A write that fails takes those with it that are under way: its flush may have covered their bytes. That holds for a full disk
    /// too, because a page cache drops what it could not write.
    pub(super) async fn write_at(
        &self,
        (env, store): (&E, &Store<E>),
        position: u64,
        buffer: IoBuffer,
        durability: Durability,
    ) -> (IoBuffer, Result<(), Error>) {
        let (file, place) = self.series.locate(position);
        let (before, elsewhere) = (self.failures.get().0, store.block_failures());
        let (mut buffer, mut result) = file.write(place, buffer, durability).await;
        // The same holds for a flush of the log's task, or of a mirror. Claims see to that by themselves.
        if result.is_ok()
            && durability == Durability::Durable
            && store.block_failures() != elsewhere
            && self.failures.get().0 == before
        {
            (buffer, result) = file.write(place, buffer, durability).await;
        }
        let (failures, was_full) = self.failures.get();
        match &result {
            Ok(()) if failures == before => {}
            Ok(()) if was_full => return (buffer, Err(Error::NoSpace(FULL_DISK))),
            Ok(()) => return (buffer, Err(Error::ReadOnly)),
            Err(error) => {
                let is_full = matches!(error, MediaError::Full(_));
                if is_full || error.is_failure() {
                    self.failures.set((failures + 1, is_full));
                    store.note_block_failure();
                }
                // A mirror also refuses when its term is over. It raises the alarm by itself.
                if !file.is_replicated() {
                    DiskAlarm::of(env).raise();
                }
            }
        }
        (buffer, result.map_err(from_media))
    }
}
