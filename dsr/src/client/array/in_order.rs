//! Writes of several cells that leave a prefix when they fail, as a file needs them.
//!
//! Each target accepts or refuses its cell alone. If a full target refused one cell and another target accepted the next, the array would grow
//! over a gap that reads as zeros. So cells are written one after the other. Writing them at once and punching those behind a failure is no
//! way out: the punch would also remove what another process has written there meanwhile.
//!
//! Only the updates wait for each other. The data of the next cells is [staged](TargetObjects::stage) on their targets meanwhile.
//! With [`CellOrder::Visible`] an update waits only until the one before is sealed, so all become durable together.

use std::{cell, ops::Range};

use daos_types::Epoch;
use daos_xstream::{Bug, IoBuffer, both, boxed, join_all, sync::Notify};

use super::{Array, DsrError, TargetObjects, end_of};
use crate::client::StagedWrite;

/// Cells that are staged at once.
const CELLS_AT_ONCE: usize = 8;

/// The bytes of a cell, and their write if it is staged.
type Cell = (Range<u64>, Option<StagedWrite>);

/// What the cells of a write become one after the other.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CellOrder {
    /// Not even a crash leaves a gap. Each cell waits for the flush of the one before.
    Durable,
    /// A refusal leaves no gap. A crash may leave one in a write that was not acknowledged.
    Visible,
}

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
        self.write_ordered(epoch, offset, data, CellOrder::Durable).await
    }

    /// The same with a choice of the order.
    #[boxed]
    pub async fn write_ordered(
        &self,
        epoch: Epoch,
        offset: u64,
        data: IoBuffer,
        order: CellOrder,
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
        let data = data.sharing();
        // Boxed: the futures of writes within one cell stay small.
        let (reached, result) = match Box::pin(self.write_cells(epoch, offset..end, &data, order)).await {
            Ok(()) => (end, Ok(())),
            Err((reached, error)) => (reached, Err(error)),
        };
        (data.end(), (reached - offset) as usize, result)
    }

    /// An error comes with the offset of the first byte that was not written.
    async fn write_cells(
        &self,
        epoch: Epoch,
        range: Range<u64>,
        data: &IoBuffer,
        order: CellOrder,
    ) -> Result<(), (u64, DsrError)> {
        let offset = range.start;
        let part =
            |cell: &Range<u64>| data.part((cell.start - offset) as usize..(cell.end - offset) as usize);
        let cells: Vec<_> = self.0.striping().pieces(range).map(|piece| piece.range).collect();
        let stage = async |cells: &[Range<u64>]| {
            let (start, end) = (cells[0].start, cells[cells.len() - 1].end);
            // If their targets cannot be told now, the writes themselves will say why.
            let pieces = self.pieces_to_write(start, end - start).await.unwrap_or_default();
            let stage_cell = async |cell: &Range<u64>| {
                let holds = |piece: &Range<u64>| piece.start <= cell.start && cell.end <= piece.end;
                let (_, shard) = pieces.iter().find(|(piece, _)| holds(&piece.range))?;
                self.0.targets().stage(*shard, epoch, cell.start, part(cell)).await
            };
            cells.iter().cloned().zip(join_all(cells.iter().map(&stage_cell)).await).collect()
        };
        // A transactional container answers at the seal anyway.
        let overlaps = order == CellOrder::Visible && self.0.targets().is_timed();
        let write = async |cells: Vec<Cell>| {
            // How many cells may begin, and whether one has failed.
            let (admitted, has_failed, changed) = (cell::Cell::new(1), cell::Cell::new(false), Notify::new());
            let count = cells.len();
            let write_cell = async |(index, (cell, staged)): (usize, Cell)| {
                while admitted.get() <= index && !has_failed.get() {
                    changed.notified().await;
                }
                if has_failed.get() {
                    return Ok(());
                }
                let admit_next = || {
                    admitted.update(|admitted| admitted.max(index + 2));
                    changed.notify_all();
                };
                let made = match staged {
                    Some(staged) if overlaps && index + 1 < count => {
                        Some(self.0.targets().write_staged_and_tell(staged, admit_next).await)
                    }
                    Some(staged) => Some(self.0.targets().write_staged(staged).await),
                    None => None,
                };
                let result = match made {
                    None | Some(Err(DsrError::StaleMap { .. })) => {
                        self.write(epoch, cell.start, part(&cell)).await.1
                    }
                    Some(result) => result,
                };
                let was_sealed = admitted.get() > index + 1;
                has_failed.set(has_failed.get() || result.is_err());
                admit_next();
                result.map_err(|error| match error {
                    // Its target has lost it, and refuses it now. Later cells may be written.
                    DsrError::Target { status, message, .. } if was_sealed => {
                        (cell.start, DsrError::Target { status, message, in_doubt: true })
                    }
                    error => (cell.start, error),
                })
            };
            join_all(cells.into_iter().enumerate().map(&write_cell))
                .await
                .into_iter()
                .collect::<Result<(), _>>()
        };
        let (first, rest) = cells.split_at(if overlaps { cells.len().min(CELLS_AT_ONCE) } else { 1 });
        let mut ready = if overlaps { stage(first).await } else { vec![(first[0].clone(), None)] };
        for next in rest.chunks(CELLS_AT_ONCE) {
            let (written, staged) = both(write(ready), stage(next)).await;
            written?;
            ready = staged;
        }
        write(ready).await
    }
}
