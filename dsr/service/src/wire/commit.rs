//! A frame of the log and the blocks that it claims, as one step: one message, and one flush at the secondary.

use std::rc::Rc;

use daos_xstream::{BLOCK_BYTES, Commit, FileCommit, Payload};
use serde::{Deserialize, Serialize};

use super::Step;
use crate::{records::part::Part, secondary::held::WRITE_BYTES_MAX};

/// What a commit does to one file, as it travels.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct FileStep {
    pub path: String,
    pub writes: Vec<Write>,
    pub flushes: bool,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Write {
    pub offset: u64,
    pub length: u32,
    /// So many bytes travel. The others are zeros.
    pub sent: u32,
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
