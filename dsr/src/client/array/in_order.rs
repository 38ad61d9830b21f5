//! Writes of several cells that leave a prefix when they fail, as a file needs them.
//!
//! Each target accepts or refuses its cell alone. If a full target refuses one cell and another target accepts the next, the array grows over
//! a gap that reads as zeros.
//!
//! # Invariants
//!
//! * Cells that replace data are written one after the other, because an overwrite cannot be taken back.
//! * Cells that replace nothing are written at once. After a failure, those behind the failed cell are punched.

use std::ops::Range;

use daos_types::Epoch;
use daos_xstream::{IoBuffer, rpc::Status};

use super::{Array, DsrError, TargetObjects, all, end_of};

/// Cells that are written at once. One request per target tells where so many hold data.
const CELLS_AT_ONCE: usize = 16;

impl<T: TargetObjects> Array<T> {
    /// Like [`write`](Self::write), but also returns how many bytes from the start were written. After an error the other bytes are unchanged,
    /// if the error says that [nothing changed](DsrError::nothing_changed).
    pub async fn write_in_order(
        &self,
        epoch: Epoch,
        offset: u64,
        data: IoBuffer,
    ) -> (IoBuffer, usize, Result<(), DsrError>) {
        let end = end_of(offset, data.len() as u64);
        let Some(end) = end.ok().filter(|end| self.0.striping().pieces(offset..*end).nth(1).is_some()) else {
            let (data, result) = self.write(epoch, offset, data).await;
            let written = if result.is_ok() { data.len() } else { 0 };
            return (data, written, result);
        };
        // Boxed: the futures of writes within one cell stay small.
        let (reached, result) = match Box::pin(self.write_cells(epoch, offset..end, &data)).await {
            Ok(()) => (end, Ok(())),
            Err((reached, error)) => (reached, Err(error)),
        };
        (data, (reached - offset) as usize, result)
    }

    /// An error comes with the offset of the first byte that was not written.
    async fn write_cells(
        &self,
        epoch: Epoch,
        range: Range<u64>,
        data: &IoBuffer,
    ) -> Result<(), (u64, DsrError)> {
        let cells: Vec<_> = self.0.striping().pieces(range.clone()).map(|piece| piece.range).collect();
        let write = |cell: &Range<u64>| {
            let part = data.part((cell.start - range.start) as usize..(cell.end - range.start) as usize);
            self.write(epoch, cell.start, part)
        };
        for group in cells.chunks(CELLS_AT_ONCE) {
            // The first cell is never taken back. For two cells the question would cost the round trip that it saves.
            let at_once = match group {
                [first, second, .., last] => {
                    let found = self.places(epoch, second.start..last.end).await;
                    let (found, told) = found.map_err(|error| (first.start, error))?;
                    if found.is_empty() && told == last.end { group.len() } else { 1 }
                }
                _ => 1,
            };
            for some in group.chunks(at_once) {
                let results = all(some.iter().map(&write).collect()).await;
                let mut results = some.iter().zip(results.into_iter().map(|(_, result)| result));
                if let Some((failed, error)) = results.find_map(|(cell, result)| Some((cell, result.err()?)))
                {
                    return Err((failed.start, self.take_back(epoch, results, error).await));
                }
            }
        }
        Ok(())
    }

    /// Punches the cells that may have been written behind one that has failed with `error`. Returns the error to report.
    async fn take_back(
        &self,
        epoch: Epoch,
        behind: impl DoubleEndedIterator<Item = (&Range<u64>, Result<(), DsrError>)>,
        error: DsrError,
    ) -> DsrError {
        let written = behind.filter(|(_, result)| !result.as_ref().is_err_and(DsrError::nothing_changed));
        // From the end, so that no further gap opens meanwhile.
        for (cell, _) in written.rev() {
            if let Err(failure) = self.punch_range(epoch, cell.start, cell.end).await {
                let message = format!(
                    "{error}; data up to offset {} may lie behind a gap and could not be removed ({failure}): write the range again",
                    cell.end
                );
                return DsrError::Target { status: Status::MEDIA_FAILED.0, message, in_doubt: true };
            }
        }
        error
    }
}
