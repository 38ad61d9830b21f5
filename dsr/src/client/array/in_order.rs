//! Writes of several cells that leave a prefix when they fail, as a file needs them.
//!
//! Each target accepts or refuses its cell alone. If a full target refused one cell and another target accepted the next, the array would grow
//! over a gap that reads as zeros. So cells are written one after the other. Writing them at once and punching those behind a failure is no
//! way out: the punch would also remove what another process has written there meanwhile.
//!
//! Only the updates wait for each other. The data of the next cells is [staged](TargetObjects::stage) on their targets meanwhile.

use std::ops::Range;

use daos_types::Epoch;
use daos_xstream::{Bug, IoBuffer, both, boxed};

use super::{Array, DsrError, TargetObjects, all, end_of};
use crate::client::StagedWrite;

/// Cells that are staged at once.
const CELLS_AT_ONCE: usize = 8;

/// The bytes of a cell, and their write if it is staged.
type Cell = (Range<u64>, Option<StagedWrite>);

impl<T: TargetObjects> Array<T> {
    /// Like [`write`](Self::write), but also returns how many bytes from the start were written. After an error the other bytes are unchanged,
    /// if the error says that [nothing changed](DsrError::nothing_changed).
    #[boxed]
    pub async fn write_in_order(
        &self,
        epoch: Epoch,
        offset: u64,
        data: IoBuffer,
    ) -> (IoBuffer, usize, Result<(), DsrError>) {
        let end = end_of(offset, data.len() as u64);
        let has_order = |end: &u64| {
            self.0.striping().pieces(offset..*end).nth(1).is_some()
                && !self.0.targets().planted(Bug::UnorderedCells)
        };
        let Some(end) = end.ok().filter(has_order) else {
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
        let offset = range.start;
        let part =
            |cell: &Range<u64>| data.part((cell.start - offset) as usize..(cell.end - offset) as usize);
        let cells: Vec<_> = self.0.striping().pieces(range).map(|piece| piece.range).collect();
        let stage = async |cells: &[Range<u64>]| {
            let (start, end) = (cells[0].start, cells[cells.len() - 1].end);
            // If their targets cannot be told now, the writes themselves will say why.
            let pieces = self.pieces_to_write(start, end - start).await.unwrap_or_default();
            let staging = pieces.iter().map(|(piece, shard)| {
                self.0.targets().stage(*shard, epoch, piece.range.start, part(&piece.range))
            });
            let mut staged = all(staging.collect()).await.into_iter();
            cells.iter().map(|cell| (cell.clone(), staged.next().flatten())).collect()
        };
        let write = async |cells: Vec<Cell>| {
            for (cell, staged) in cells {
                let made = match staged {
                    Some(staged) => Some(self.0.targets().write_staged(staged).await),
                    None => None,
                };
                let result = match made {
                    None | Some(Err(DsrError::StaleMap { .. })) => {
                        self.write(epoch, cell.start, part(&cell)).await.1
                    }
                    Some(result) => result,
                };
                result.map_err(|error| (cell.start, error))?;
            }
            Ok(())
        };
        let mut ready = vec![(cells[0].clone(), None)];
        for next in cells[1..].chunks(CELLS_AT_ONCE) {
            let (written, staged) = both(write(ready), stage(next)).await;
            written?;
            ready = staged;
        }
        write(ready).await
    }
}
