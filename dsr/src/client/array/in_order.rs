//! Writes of several cells that leave a prefix when they fail, as a file needs them.
//!
//! Each target accepts or refuses its cell alone. If a full target refused one cell and another target accepted the next, the array would grow
//! over a gap that reads as zeros. So cells are written one after the other. Writing them at once and punching those behind a failure is no
//! way out: the punch would also remove what another process has written there meanwhile.

use daos_types::Epoch;
use daos_xstream::IoBuffer;

use super::{Array, DsrError, TargetObjects, end_of};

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
        let cells: Vec<_> = self.0.striping().pieces(offset..end).map(|piece| piece.range).collect();
        for cell in cells {
            let written = (cell.start - offset) as usize;
            let part = data.part(written..(cell.end - offset) as usize);
            // Boxed: the futures of writes within one cell stay small.
            if let (_, Err(error)) = Box::pin(self.write(epoch, cell.start, part)).await {
                return (data, written, Err(error));
            }
        }
        let written = data.len();
        (data, written, Ok(()))
    }
}
