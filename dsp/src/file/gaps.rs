//! Gaps of files: finding them, and making them.

use std::ops::Range;

use daos_dsr::client::ARRAY_BYTES_MAX;
use daos_types::Epoch;
use daos_xstream::boxed;

use crate::{
    File, FsError,
    attributes::flags::Access,
    file::{FILE_BYTES_MAX, OpenFile},
    format::{inode::AKEYS, layout::akey},
    fs::Store,
    namespace::in_namespace,
    timed::entry_change::EntryChange,
};

/// Bytes of which targets are asked at once whether there is data.
const WINDOW_BYTES: u64 = 16 << 20;
/// After so many empty windows a search tries to leap to the end of the gap. That may be 2^38 windows away.
const WINDOWS_BEFORE_LEAP: u64 = 16;

/// What is looked for in a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Seek {
    /// Bytes that were written.
    Data,
    /// A gap. The end of the file begins one.
    Gap,
}

impl<T: Store> File<T> {
    /// The first place from `from` on where there is such a thing; `None` if there is none before the end of the file.
    #[boxed]
    pub async fn seek(&self, from: u64, wanted: Seek) -> Result<Option<u64>, FsError> {
        let (file, epoch) = (&self.0, self.0.shared.read_epoch());
        let content = file.content_now(epoch, AKEYS).await?;
        let size = file.exact_size(&content).await?;
        let (first_block, stored) = (file.first_block(), content.first.len() as u64);
        if from >= size {
            return Ok(None);
        }
        match wanted {
            Seek::Data if from < stored => return Ok(Some(from)),
            Seek::Gap if from < first_block && stored < first_block.min(size) => {
                return Ok(Some(from.max(stored)));
            }
            _ => {}
        }
        // Beyond the last data there is nothing to ask for, however long the file is.
        let end = match content.size > first_block || content.writing {
            true => file.array().size(epoch).await?.min(size),
            false => 0,
        };
        let (mut at, mut windows) = (from.max(first_block), 0);
        while at < end {
            let (data, told) = file.array().places(epoch, at..end.min(at + WINDOW_BYTES)).await?;
            match (wanted, data.first()) {
                (Seek::Data, Some(first)) => return Ok(Some(first.start.max(at))),
                (Seek::Gap, Some(first)) if first.start <= at => {
                    if first.end < told {
                        return Ok(Some(first.end));
                    }
                }
                (Seek::Gap, _) => return Ok(Some(at)),
                (Seek::Data, None) => {}
            }
            if told <= at {
                return Err(FsError::Corrupt("a target tells nothing about a range".to_owned()));
            }
            (at, windows) = (told, windows + 1);
            if wanted == Seek::Data && windows == WINDOWS_BEFORE_LEAP && at < end {
                (at, windows) = (file.array().end_of_gap(epoch, at..end).await?, 0);
            }
        }
        Ok((wanted == Seek::Gap).then_some(at.min(size)))
    }

    /// Removes the bytes of a range, which read as zeros then, and makes the file at least `size_min` bytes long. An end of the range
    /// beyond the end of the file does not make it longer.
    #[boxed]
    pub async fn punch(&self, range: Range<u64>, size_min: u64) -> Result<(), FsError> {
        let file = &self.0;
        file.begin_change(Access::Change).await?;
        if size_min > FILE_BYTES_MAX {
            return Err(FsError::TooLarge("a file".to_owned()));
        }
        in_namespace!(file.shared, punch(file, range, size_min).await)
    }

    /// Removes the bytes of a range that holds the end of the file, which then ends where the range begins. If another process
    /// has written beyond the range meanwhile, its bytes stay, and the range becomes a hole.
    #[boxed]
    pub async fn punch_end(&self, range: Range<u64>) -> Result<(), FsError> {
        let file = &self.0;
        file.begin_change(Access::Change).await?;
        in_namespace!(file.shared, punch_end(self, range).await)
    }
}

/// The first block without the bytes of a range.
pub(crate) fn punched(first: &[u8], range: &Range<u64>) -> Vec<u8> {
    let place = |offset: u64| offset.min(first.len() as u64) as usize;
    let mut first = first.to_vec();
    let (start, end) = (place(range.start), place(range.end));
    first[start..end.max(start)].fill(0);
    if end == first.len() && start < end {
        first.truncate(start);
    }
    first
}

impl<T: Store> OpenFile<T> {
    /// The part of a range that lies in the array.
    pub(crate) fn in_array(&self, range: &Range<u64>) -> Range<u64> {
        range.start.max(self.first_block())..range.end.min(ARRAY_BYTES_MAX)
    }

    /// A range on more shards than one transaction takes is removed from some of them at a time. The last transaction
    /// stores the size that `size_after` makes of the present one.
    pub(crate) async fn punch_timed(
        &self,
        range: Range<u64>,
        size_after: impl Fn(u64) -> u64,
    ) -> Result<(), FsError> {
        let (array, beyond, mut shards_done) = (self.array(), self.in_array(&range), 0);
        loop {
            let found = self.entry().await?;
            let entry = &found;
            let has_array = entry.has_array(&self.shared);
            // Without its last bytes the array would not tell any more how long the file is.
            let reached = if has_array { self.array().size(Epoch::MAX).await? } else { 0 };
            let (punches, next) = match has_array && !beyond.is_empty() {
                true => array.steps_to_punch_some(beyond.clone(), shards_done).await?,
                false => (Vec::new(), None),
            };
            let size_now = entry.inode.size.max(reached);
            let size = if next.is_none() { size_after(size_now) } else { size_now };
            let (first, mut steps) = (punched(entry.stored.first(), &range), Vec::new());
            let change = EntryChange::of(entry).modified(self.now()).marked(entry.inode.is_being_written());
            let mut change = if size < size_now { change.cut_to(size) } else { change.size(size) };
            if first != entry.stored.first() {
                change = change.edited_first(&first);
                steps.push(entry.at.step_to_clear(&[akey::DATA])?);
            }
            steps.extend(punches);
            if self.try_write(&change, steps, &[]).await? {
                let Some(next) = next else { return Ok(()) };
                shards_done = next;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_first_block_loses_what_is_punched() {
        for (range, left) in [
            (0..0, &b"abcdef"[..]),
            (2..4, b"ab\0\0ef"),
            (2..6, b"ab"),
            (0..99, b""),
            (6..9, b"abcdef"),
            (7..9, b"abcdef"),
        ] {
            assert_eq!(punched(b"abcdef", &range), left, "{range:?}");
        }
    }
}
