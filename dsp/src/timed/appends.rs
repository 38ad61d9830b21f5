//! Appends in a timed container.
//!
//! # Invariants
//!
//! * Each part of an append is one transaction: its bytes and the size come together. So none leaves a gap, and nobody sees the size without the bytes.
//! * A part overwrites nothing. Its conditions are the entry and, while others may write to the array, the end of its shards.
//! * The parts of an append follow each other in the file. Between them the file is marked, which keeps it from the leases of mounts, and its
//!   vpool holds up other appends. If the file has another end all the same, the append returns a short count.

use std::ops::Range;

use daos_dsr::client::{Change, Condition};
use daos_types::Epoch;
use daos_xstream::Defect;

use crate::{
    APPEND_BYTES_MAX, FsError,
    error::shown,
    file::{FILE_BYTES_MAX, OpenFile, state::Event},
    fs::Store,
    timed::entry_change::EntryChange,
};

/// A canary: an append overwrites what another client has written since the size was asked for.
pub const BLIND_APPEND: Defect = Defect::Named("blind-append");

/// Most bytes that one call appends. Other appends wait meanwhile.
const CALL_BYTES_MAX: usize = 16 << 20;

impl<T: Store> OpenFile<T> {
    /// Writes the first bytes of `data` where the file ends, and tells where they are.
    pub(crate) async fn append_timed(&self, data: &[u8]) -> Result<Range<u64>, FsError> {
        let data = &data[..data.len().min(CALL_BYTES_MAX)];
        let is_long = data.len() > APPEND_BYTES_MAX;
        let (_write, number) = match is_long {
            true => (
                Some(self.begin_array_write().await?.or_else(Event::Wrote(0))),
                self.shared.uses.user_or_new(0),
            ),
            false => (None, 0),
        };
        let mut written: Option<Range<u64>> = None;
        for (index, part) in data.chunks(APPEND_BYTES_MAX).enumerate() {
            let turn = Condition::Appends(number, (index + 1) * APPEND_BYTES_MAX < data.len());
            match self.append_part(part, turn, written.as_ref().map(|written| written.end)).await {
                Ok(Some(offset)) => written.get_or_insert(offset..offset).end = offset + part.len() as u64,
                Ok(None) => break,
                Err(FsError::Storage(error)) if !error.nothing_changed() => return Err(error.into()),
                // The caller must not append again what is in the file already.
                Err(_) if written.is_some() => break,
                Err(error) => return Err(error),
            }
        }
        let written = written.expect("an append has bytes");
        if written.end - written.start < data.len() as u64 {
            // Otherwise the turn runs out.
            let _ = Box::pin(self.leave_turn(number)).await;
        }
        Ok(written)
    }

    /// Ends the turn of an append that has broken off.
    async fn leave_turn(&self, number: u64) -> Result<(), FsError> {
        let at = self.entry().await?.at.clone();
        let step = at.document.step(&at.dkey, vec![Condition::Appends(number, false)], Change::Nothing)?;
        Ok(self.targets().transact(&[step]).await?)
    }

    /// Returns where the part lies. `None`: the file does not end where the part `before` did.
    async fn append_part(
        &self,
        data: &[u8],
        turn: Condition<'static>,
        before: Option<u64>,
    ) -> Result<Option<u64>, FsError> {
        let (first_block, mut knows_end) = (self.first_block(), before.is_some());
        loop {
            // A stale size must not refuse the append.
            let entry = self
                .basis(|inode| {
                    (knows_end || !inode.is_being_written())
                        && inode.size + data.len() as u64 <= FILE_BYTES_MAX
                })
                .await?;
            let offset = match entry.inode.is_being_written() && !std::mem::take(&mut knows_end) {
                true => entry.inode.size.max(self.array().size(Epoch::MAX).await?),
                false => entry.inode.size,
            };
            if before.is_some_and(|end| end != offset) {
                return Ok(None);
            }
            let end = offset + data.len() as u64;
            if end > FILE_BYTES_MAX {
                return Err(FsError::TooLarge(shown(&entry.at.dkey)));
            }
            let (head, tail) =
                data.split_at(first_block.saturating_sub(offset).min(data.len() as u64) as usize);
            let (mut change, mut first) =
                (EntryChange::of(&entry).size(end).modified(self.now()).only_if(turn), Vec::new());
            if !head.is_empty() {
                first.extend_from_slice(entry.stored.first());
                first.resize(offset as usize, 0);
                first.extend_from_slice(head);
                change = change.edited_first(&first);
            }
            let mut steps = match tail {
                [] => Vec::new(),
                _ => self.array().steps_to_write(offset + head.len() as u64, tail).await?,
            };
            if entry.inode.is_being_written() && !self.targets().has_defect(BLIND_APPEND) {
                steps.iter_mut().for_each(|step| step.conditions.push(Condition::EndsBy(offset)));
            }
            if self.try_write(&change, steps, &[]).await? {
                return Ok(Some(offset));
            }
        }
    }
}
