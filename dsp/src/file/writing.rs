//! Changing the bytes of an open file, and the size that its entry states.

use daos_types::Epoch;
use daos_xstream::{Defect, IoBuffer};

use super::{
    OpenFile,
    state::{Action, Event, UnderWay},
};
use crate::{FsError, fs::Store, namespace::in_namespace, timed::closing::Times};

/// A canary: a sole writer takes a write that was given up for one that has changed nothing.
pub const ASSUMED_END: Defect = Defect::Named("assumed-end");

impl<T: Store> OpenFile<T> {
    /// Writes data that begins in the first block: in one step, or from front to back. Counts the bytes in `written`.
    pub(crate) async fn write_from_first_block(
        &self,
        offset: usize,
        buffer: &IoBuffer,
        written: &mut usize,
    ) -> Result<(), FsError> {
        let data = buffer.as_slice();
        let (head, tail) = data.split_at(data.len().min(self.first_block() as usize - offset));
        // Until it is sent to the array, it changes nothing that the entry does not tell.
        let write = (!tail.is_empty()).then(|| self.state.begin(Event::BeginWrite).or_else(Event::Wrote(0)));
        {
            let _one = if tail.is_empty() { None } else { Some(self.marking.acquire().await) };
            *written = self.write_first_timed(offset, data, head.len()).await?;
        }
        let Some(write) = write.filter(|_| *written < data.len()) else { return Ok(()) };
        let (_, more, result) = self
            .write_array(write, Epoch::MAX, self.first_block(), buffer.part(head.len()..data.len()))
            .await;
        *written += more;
        result
    }

    /// Writes beyond the first block, once the entry admits that. Returns how many bytes were written, also with an error.
    pub(crate) async fn write_array(
        &self,
        write: UnderWay<'_>,
        epoch: Epoch,
        offset: u64,
        data: IoBuffer,
    ) -> (IoBuffer, usize, Result<(), FsError>) {
        debug_assert!(self.state.holds_mark(), "a write to the array of an unmarked file");
        let write = write.or_else(if self.targets().has_defect(ASSUMED_END) {
            Event::Wrote(0)
        } else {
            Event::WriteInDoubt
        });
        let (data, written, result) =
            self.array().write_ordered(epoch, offset, data, daos_dsr::client::CellOrder::Visible).await;
        if result.is_ok() {
            write.end(Event::Wrote(if written > 0 { offset + written as u64 } else { 0 }));
        }
        if written > 0 {
            self.end.set(self.end.get().max(offset + written as u64));
            self.size_seen.update(|seen| seen.max(offset + written as u64));
            self.note_filled(offset..offset + written as u64);
            self.written_at.set(self.now());
        }
        (data, written, result.map_err(FsError::from))
    }

    pub(crate) fn note_filled(&self, range: std::ops::Range<u64>) {
        self.dense_until.update(|until| if range.start <= until { until.max(range.end) } else { until });
    }

    /// Begins a write that may reach the array, and sees to it that the entry has the mark.
    pub(crate) async fn begin_array_write(&self) -> Result<UnderWay<'_>, FsError> {
        let write = self.state.begin(Event::BeginWrite);
        if write.action == Action::AwaitMark {
            let _one = self.marking.acquire().await;
            self.mark_timed().await?;
        }
        Ok(write)
    }

    /// Stores the size that was reached; if `last`, also that nobody writes any more, unless somebody has begun to.
    pub(crate) async fn store_size(&self, last: bool) -> Result<(), FsError> {
        in_namespace!(self.shared, store_size(self, last, &|| false).await)
    }

    pub(crate) async fn store_reached_size(
        &self,
        last: bool,
        leaves: &dyn Fn() -> bool,
    ) -> Result<(), FsError> {
        let _one = self.marking.acquire().await;
        let reached = self.end.replace(0);
        let stored =
            self.sync_timed(if reached > 0 { Times::Own } else { Times::Others }, last, leaves()).await;
        match stored {
            // Its entry has gone; what was written is where it was written.
            Err(FsError::NotFound(_)) => Ok(()),
            Err(error) => {
                // The next sync has to store this size.
                self.end.set(self.end.get().max(reached));
                Err(error)
            }
            Ok(()) => Ok(()),
        }
    }
}
