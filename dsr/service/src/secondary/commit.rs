//! A secondary applies a [commit](crate::wire::commit): it restores the zeros that have not travelled, and flushes once.

use daos_dsm_target::is_log;
use daos_xstream::{BLOCK_BYTES, Defect, Env, FileCommit, IoBuffer, MediaError, MediaFile};

use super::held::Session;
use crate::wire::commit::{FileStep, Write};

/// Canary: a secondary confirms a commit that has failed.
pub const UNTOLD_FAILURE: Defect = Defect::Named("untold-failure");

/// A secondary's log begins as a hole. It is filled with zeros in steps of this size, because each write into a hole costs one more.
const ZEROED_BYTES: u64 = 256 << 10;

impl<E: Env> Session<E> {
    pub async fn commit(&self, steps: Vec<FileStep>, sent: IoBuffer) -> Result<(), MediaError> {
        let (sent, mut at, mut files) = (sent.into_shared(), 0, Vec::with_capacity(steps.len()));
        for FileStep { path, writes, flushes } in steps {
            let file = self.file(&path).await?;
            // During a resync, others write into the holes.
            let may_zero = is_log(&path) && self.whole.get().is_some() && writes.len() == 1;
            let unpack = |Write { offset, length, sent: count }| {
                let (mut length, used) = (length as usize, at..at + count as usize);
                at = used.end;
                let end = offset.saturating_add(length as u64);
                if may_zero && end < file.size() && offset.next_multiple_of(ZEROED_BYTES) < end {
                    let further = end.next_multiple_of(ZEROED_BYTES).min(file.size());
                    length += if file.is_hole(end..further) { (further - end) as usize } else { 0 };
                }
                if used.len() == length && used.start.is_multiple_of(BLOCK_BYTES) {
                    return (offset, sent.part(used));
                }
                let mut bytes = IoBuffer::for_overwrite(length);
                let (head, zeros) = bytes.as_mut_slice().split_at_mut(used.len());
                head.copy_from_slice(&sent.as_slice()[used]);
                zeros.fill(0);
                (offset, bytes)
            };
            let writes = writes.into_iter().map(unpack).collect();
            files.push(FileCommit { file, writes, flushes });
        }
        match MediaFile::commit(files).await {
            Err(_) if self.env.has_defect(UNTOLD_FAILURE) => Ok(()),
            committed => committed,
        }
    }
}
