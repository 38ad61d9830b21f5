//! A frame of the log and the blocks that it claims, as one step: one message, and one flush at the secondary.

use std::rc::Rc;

use daos_dsm_service::is_log;
use daos_xstream::{BLOCK_BYTES, Commit, Defect, Env, FileCommit, IoBuffer, MediaError, MediaFile, Payload};
use serde::{Deserialize, Serialize};

use super::{
    Step,
    held::{Session, WRITE_BYTES_MAX},
    line::Part,
};

/// Canary: a secondary confirms a commit that has failed.
pub const UNTOLD_FAILURE: Defect = Defect::Named("untold-failure");

/// A secondary's log begins as a hole. It is filled with zeros in steps of this size, because each write into a hole costs one more.
const ZEROED_BYTES: u64 = 256 << 10;

/// What a commit does to one file, as it travels.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct FileStep {
    pub path: String,
    writes: Vec<Write>,
    flushes: bool,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct Write {
    offset: u64,
    length: u32,
    /// So many bytes travel. The others are zeros.
    sent: u32,
}

impl FileStep {
    pub fn parts(&self) -> impl Iterator<Item = Part> {
        let bytes = |write: &Write| write.offset..write.offset.saturating_add(write.length.into());
        self.writes.iter().map(move |write| Part { path: self.path.clone(), bytes: bytes(write) })
    }
}

/// A commit as one step. `None` if its description may not fit a message of so many bytes.
pub fn as_one_step(commit: &Commit, bytes_max: usize) -> Option<(Step, Option<Rc<Payload>>)> {
    let described: usize =
        commit.files.iter().map(|part| part.file.len() + 20 * (1 + part.writes.len())).sum();
    let (lengths, payload) = (described < bytes_max / 2).then(|| commit.packed())?;
    let mut lengths = lengths.iter();
    let describe = |part: &FileCommit<Rc<str>>| {
        let writes = part.writes.iter().zip(&mut lengths);
        let writes = writes.map(|((offset, bytes), sent)| Write {
            offset: *offset,
            length: bytes.len() as u32,
            sent: *sent as u32,
        });
        FileStep { path: part.file.to_string(), writes: writes.collect(), flushes: part.flushes }
    };
    Some((Step::Commit { files: commit.files.iter().map(describe).collect() }, Some(payload.clone())))
}

/// What it does to one file, as steps that any holder knows. They may be applied in any order.
pub fn as_single_steps(part: &FileCommit<Rc<str>>) -> impl Iterator<Item = (Step, Option<Rc<Payload>>)> {
    let writes = part.writes.iter().map(|(offset, bytes)| {
        let step =
            Step::Write { offset: *offset, length: bytes.len() as u64, durable: true, is_change: true };
        (step, Some(Payload::new(bytes.whole())))
    });
    writes.chain(part.flushes.then_some((Step::Flush, None)))
}

/// How many bytes come with these steps. `None` if they make no sense.
pub fn sent_bytes(files: &[FileStep]) -> Option<u64> {
    let writes = || files.iter().flat_map(|file| &file.writes);
    let is_sound = files.iter().all(|file| file.path.split('/').all(|name| name != ".."))
        && writes()
            .all(|write| write.sent <= write.length && (write.length as usize).is_multiple_of(BLOCK_BYTES))
        && writes().map(|write| u64::from(write.length)).sum::<u64>() <= WRITE_BYTES_MAX;
    is_sound.then(|| writes().map(|write| u64::from(write.sent)).sum())
}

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
