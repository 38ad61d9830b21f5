//! The files of the audit log: `DIR/audit/NUMBER.jsonl`, each named by its first line.
//!
//! # Invariants
//!
//! * Files are only appended to, and the engine removes none.
//! * A file holds whole lines. Only a crash leaves a part of one, and the next start cuts that off.
//! * Numbers go on after the highest one in the newest file.

use std::{
    fs::{self, File, OpenOptions},
    io::{self, ErrorKind},
    os::unix::fs::{DirBuilderExt, FileExt, MetadataExt},
    path::{Path, PathBuf},
};

use daos_dsm_control::AuditRecord;
use daos_xstream::{Credentials, WallTime};

use crate::{
    page::now_ms,
    storage::{open_regular, sync_folder},
};

/// Below the engine's folder.
pub const FOLDER: &str = "audit";
/// A file of this size gets no more lines.
const FILE_BYTES_MAX: u64 = 64 << 20;
/// The metadata replica may share the disk. A further file is begun only with this much free space.
const FREE_BYTES_MIN: u64 = 4 * FILE_BYTES_MAX;
/// The end of a file that is searched for its last line: many times the longest one.
const TAIL_BYTES: u64 = 1 << 20;

/// The folder, and the file that lines go to.
pub struct Files {
    folder: PathBuf,
    /// With the length of its whole lines.
    newest: Option<(File, u64)>,
}

impl Files {
    /// Also returns the number of the last line; `None` if there is no folder yet.
    pub fn open(directory: &Path) -> io::Result<(Self, Option<u64>)> {
        let mut files = Self { folder: directory.join(FOLDER), newest: None };
        let entries = match fs::read_dir(&files.folder) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok((files, None)),
            entries => entries?.collect::<io::Result<Vec<_>>>()?,
        };
        let first_line =
            |entry: &fs::DirEntry| entry.file_name().to_str()?.strip_suffix(".jsonl")?.parse::<u64>().ok();
        let Some((first, entry)) = entries
            .iter()
            .filter_map(|entry| Some((first_line(entry)?, entry)))
            .max_by_key(|(first, _)| *first)
        else {
            return Ok((files, Some(0)));
        };
        let file = open_regular(OpenOptions::new().read(true).write(true), &entry.path())?;
        let length = file.metadata()?.len();
        let start = length.saturating_sub(TAIL_BYTES);
        let mut tail = vec![0; (length - start) as usize];
        file.read_exact_at(&mut tail, start)?;
        tail.truncate(tail.iter().rposition(|byte| *byte == b'\n').map_or(0, |end| end + 1));
        let whole = start + tail.len() as u64;
        if whole < length {
            file.set_len(whole)?;
        }
        let last = tail.rsplit(|byte| *byte == b'\n').find_map(number_of).unwrap_or(0);
        files.newest = Some((file, whole));
        Ok((files, Some(last.max(first.saturating_sub(1)))))
    }

    /// Makes whole lines durable. After an error none of them counts as written.
    pub fn append(&mut self, lines: &[u8]) -> io::Result<()> {
        // An administrator may have removed it.
        self.newest.take_if(|(file, _)| !file.metadata().is_ok_and(|found| found.nlink() > 0));
        if self.newest.as_ref().is_some_and(|(_, length)| *length >= FILE_BYTES_MAX) {
            let disk = rustix::fs::statvfs(&self.folder)?;
            if disk.f_bavail.saturating_mul(disk.f_frsize) < FREE_BYTES_MIN {
                let text = "a further file would take the last free space of the disk; remove old files";
                return Err(io::Error::new(ErrorKind::StorageFull, text));
            }
            self.newest = None;
        }
        let (file, length) = match self.newest.take() {
            Some(newest) => self.newest.insert(newest),
            None => self.newest.insert((create(&self.folder, lines)?, 0)),
        };
        file.write_all_at(lines, *length).and_then(|()| file.sync_data()).inspect_err(|_| {
            // If this fails too, the next attempt writes over the rest.
            let _ = file.set_len(*length);
        })?;
        *length += lines.len() as u64;
        Ok(())
    }
}

/// Logs that this process is about to clear the storage, whose lock it holds. Returns whether there is a log.
pub fn note_clearing(directory: &Path) -> io::Result<bool> {
    let (mut files, Some(last)) = Files::open(directory)? else { return Ok(false) };
    let (uid, gid) = (rustix::process::getuid().as_raw(), rustix::process::getgid().as_raw());
    let caller = Credentials { pid: std::process::id(), uid, gid, is_engine: false };
    let mut record = AuditRecord::new("storage_clear", Some(caller));
    record.begin();
    record.set_time(WallTime(now_ms() * 1_000_000));
    files.append((record.line(last + 1) + "\n").as_bytes()).map(|()| true)
}

/// Makes the file that begins with these lines.
fn create(folder: &Path, lines: &[u8]) -> io::Result<File> {
    let first = lines.split(|byte| *byte == b'\n').find_map(number_of).expect("lines are numbered");
    match fs::DirBuilder::new().mode(0o700).create(folder) {
        Err(error) if error.kind() != ErrorKind::AlreadyExists => return Err(error),
        _ => sync_folder(&folder.join(".."))?,
    }
    // A failed attempt may have left it, empty.
    let path = folder.join(format!("{first:012}.jsonl"));
    let file = open_regular(OpenOptions::new().create(true).truncate(false).write(true), &path)?;
    sync_folder(folder).map(|()| file)
}

fn number_of(line: &[u8]) -> Option<u64> {
    serde_json::from_slice::<serde_json::Value>(line).ok()?.get("number")?.as_u64()
}
