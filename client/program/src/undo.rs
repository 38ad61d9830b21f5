//! What `daos` asks a mount about the past, by an `ioctl` on an open folder. So a user needs no key, and learns only of their own files.
//!
//! ```text
//! in    offset, question        postcard
//! out   length of the answer    u32, little-endian; then the answer from the offset on, as far as it fits
//! ```
//!
//! An answer is a `Result` in postcard's encoding. The mount keeps a long one for a while; `EAGAIN` says that it has not.
//! New questions go to the end, so that programs of two releases understand each other.

use std::{io, os::fd::AsFd};

use daos::{
    Container, Epoch,
    history::{FileVersion, RemovalsCursor},
};
use daos_xstream_local::mounts::{Frame, exchange};
use rustix::io::Errno;
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use serde_json::json;

use crate::{
    entries::{attributes, type_name},
    moments::utc,
    output::{Answer, Failure, table},
};

/// Why a transactional container lists no removals.
pub const UNTIMED: &str = "a transactional container has no times of removals; restore with --snap or --epoch, which daos filesystem versions shows";
/// How often a question is asked whose answer the mount has forgotten in the middle.
const ATTEMPTS: usize = 8;

/// A question, with the type of its answer. Paths are those in the container.
#[derive(Debug, Serialize, Deserialize)]
pub enum Question {
    /// The next removals from the open folder, or those of one name: `(Vec<Removal>, Option<RemovalsCursor>)`.
    Removals(Option<Vec<u8>>, RemovalsCursor),
    /// The path that the open folder had at an epoch: `Option<Vec<u8>>`.
    PathAt(Epoch),
    /// The times of epochs, in milliseconds since 1970: `Vec<u64>`.
    Times(Vec<Epoch>),
    /// The epoch at a time with its zone: `Epoch`.
    EpochAt(String),
    /// The epoch of the snapshot that has this name or epoch, and its name in `.snapshots`: `(Epoch, String)`.
    Snapshot(String),
    /// The answer of `daos filesystem versions`, as JSON and as text: `(String, String)`.
    Versions(String),
    /// The epoch of the version to which a restore takes a file: `Option<Epoch>`.
    Previous(String),
    /// How far the history reaches, and why: `String`.
    Reach,
}

/// A failure on its way.
type Refusal = (i32, String, bool);

/// The bytes of an answer.
pub fn encode<T: Serialize>(answer: Result<T, Failure>) -> Vec<u8> {
    let answer: Result<T, Refusal> =
        answer.map_err(|failure| (failure.status, failure.message, failure.is_gone));
    postcard::to_vec(&answer).expect("plain data")
}

/// Asks the mount that has an open folder.
pub fn ask<T: DeserializeOwned>(folder: impl AsFd, question: &Question) -> Result<T, Failure> {
    let mut outcome = Err(Errno::AGAIN.into());
    for _ in 0..ATTEMPTS {
        outcome = whole_answer(&folder, question);
        if !outcome.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock) {
            break;
        }
    }
    let misfit = || {
        Failure::new(
            Errno::PROTO.raw_os_error(),
            "the mount is of another release; dfuse --upgrade renews it",
        )
    };
    let bytes = outcome.map_err(|error| match Errno::from_io_error(&error) {
        Some(Errno::NOTTY | Errno::INVAL) => misfit(),
        _ => error.into(),
    })?;
    let answer: Result<T, Refusal> = postcard::from_bytes(&bytes).map_err(|_| misfit())?;
    answer.map_err(|(status, message, is_gone)| Failure { is_gone, ..Failure::new(status, message) })
}

fn whole_answer(folder: &impl AsFd, question: &Question) -> io::Result<Vec<u8>> {
    let mut answer = Vec::new();
    loop {
        let mut frame: Frame = [0; _];
        postcard::to_slice(&(answer.len() as u32, question), &mut frame).map_err(|_| Errno::NAMETOOLONG)?;
        exchange(folder, &mut frame)?;
        let (length, part) = frame.split_first_chunk().expect("a frame has a length");
        let left = (u32::from_le_bytes(*length) as usize).saturating_sub(answer.len());
        answer.extend_from_slice(&part[..left.min(part.len())]);
        if left <= part.len() {
            return Ok(answer);
        }
    }
}

/// The answer of `daos filesystem versions`. Only those for which `is_shown` is true are listed.
pub async fn versions_answer(
    container: &Container,
    path: &str,
    versions: &[FileVersion],
    is_shown: impl Fn(usize) -> bool,
) -> Result<Answer, Failure> {
    if !(0..versions.len()).any(&is_shown) {
        let message =
            format!("{path}: no such file or directory, neither now nor in the history or a snapshot");
        return Err(Failure::new(Errno::NOENT.raw_os_error(), message));
    }
    let (snapshots, timeline) = (container.snapshot_list().await?, container.timeline().await?);
    let is_timed = container.handle().is_timed();
    let (mut rows, mut list) =
        (vec![["Time", "Size", "Epoch", "Snapshots"].map(str::to_owned).to_vec()], Vec::new());
    for (index, FileVersion { epoch, inode, .. }) in
        versions.iter().enumerate().filter(|(index, _)| is_shown(*index))
    {
        let shows = |snapshot: &&daos::SnapshotEntry| {
            snapshot.epoch >= *epoch && (index == 0 || snapshot.epoch < versions[index - 1].epoch)
        };
        let name = |snapshot: &daos::SnapshotEntry| {
            snapshot.name.as_ref().map_or_else(|| snapshot.epoch.to_string(), ToString::to_string)
        };
        let names = Vec::from_iter(snapshots.iter().filter(shows).map(name));
        let time = is_timed
            .then_some(timeline.time_ms(*epoch) / 1000)
            .or(inode.as_ref().map(|inode| inode.changed / 1_000_000_000))
            .map(utc);
        let size = match inode {
            Some(inode) if inode.file_type == daos::fs::FileType::File => inode.size.to_string(),
            Some(inode) => type_name(inode.file_type).to_owned(),
            None => "removed".to_owned(),
        };
        let some_names = match &names[..] {
            [first, _, _, .., last] => format!("{first} to {last} ({})", names.len()),
            few => few.join(" "),
        };
        rows.push(vec![time.clone().unwrap_or_else(|| "-".to_owned()), size, epoch.to_string(), some_names]);
        let entry = inode.as_ref().map(|inode| attributes(inode, path.as_bytes()));
        list.push(json!({ "epoch": epoch, "time": time, "entry": entry, "snapshots": names }));
    }
    Ok(Answer::new(json!({ "versions": list }), table(&rows)))
}
