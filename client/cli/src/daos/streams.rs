//! `daos filesystem cat` and `put`: files as streams of bytes.

use std::{
    fs::File,
    io::{self, Read},
    path::Path,
    sync::mpsc::{Receiver, TryRecvError, sync_channel},
    thread,
    time::Duration,
};

use daos::{Client, ClientEnv, FsError, IoBuffer, Objects, fs::OpenFlags, own_attributes};
use daos_program::output::{Answer, Failure, print};
use daos_xstream::{Clock, Env};
use serde_json::json;

use super::{
    files::{FileSystem, Remote, failure},
    objects::{at_path, check_json_length, value_answer},
};

/// Bytes that one request moves.
const PIECE_BYTES: usize = 1 << 20;
/// Pieces of the input that are read ahead.
const PIECES_AHEAD: usize = 4;
/// How often a thread is asked whether it has something, or has room.
pub(super) const LOOK_INTERVAL: Duration = Duration::from_millis(1);

type OpenFile = daos::File<Objects<ClientEnv>>;

pub async fn cat(client: &Client, place: &Remote, json_wanted: bool) -> Result<Answer, Failure> {
    let printed = place.read(client, async |fs: &FileSystem| {
        let file = fs.open(&place.path).await.map_err(failure)?;
        if json_wanted {
            check_json_length(file.size().await.map_err(failure)?)?;
        }
        let (mut all, mut offset) = (Vec::new(), 0);
        let mut buffer = IoBuffer::zeroed(PIECE_BYTES);
        loop {
            let (filled, read) = file.read(offset, buffer).await;
            let length = read.map_err(failure)?;
            let piece = &filled.as_slice()[..length];
            if json_wanted {
                all.extend_from_slice(piece);
            } else {
                print(piece)?;
            }
            if length < PIECE_BYTES {
                return Ok(all);
            }
            offset += length as u64;
            buffer = filled;
        }
    });
    let all = printed.await?;
    if json_wanted { value_answer(&all, true) } else { Ok(Answer::new(json!({}), "")) }
}

pub async fn put(
    client: &Client,
    place: &Remote,
    input: Option<&Path>,
    append: bool,
) -> Result<Answer, Failure> {
    // What is wrong with the source is said before anything is opened.
    let source: Box<dyn Read + Send> = match input {
        Some(path) => Box::new(File::open(path).map_err(|error| at_path(path, error))?),
        None => Box::new(io::stdin()),
    };
    let pieces = read_ahead(source)?;
    let written = place.write(client, async |fs: &FileSystem| {
        let found = find(fs, &place.path).await.map_err(failure)?;
        // The file stays as it is until there is something to put into it.
        let mut first = next(client, &pieces).await?.unwrap_or_default();
        let (file, begun) = begin(fs, (&place.path, found), &first, append).await.map_err(failure)?;
        let (mut written, mut waiting) = (begun as u64, Some(first.split_off(begun)));
        while let Some(piece) = waiting {
            let mut rest = &piece[..];
            while !rest.is_empty() {
                let data = IoBuffer::copy_of(rest);
                let done = match append {
                    true => file.append(data).await.1.map(|range| (range.end - range.start) as usize),
                    false => file.write(written, data).await.1.map(|()| rest.len()),
                };
                let done = done.map_err(|error| cut_short(failure(error), written, fs.is_timed()))?;
                rest = &rest[done..];
                written += done as u64;
            }
            waiting = next(client, &pieces).await?;
        }
        file.close().await.map_err(failure)?;
        Ok(written)
    });
    let written = written.await?;
    Ok(Answer::new(json!({ "bytes": written }), ""))
}

/// Opens the file at a path; `None` if only its folder is there.
async fn find(fs: &FileSystem, path: &str) -> Result<Option<OpenFile>, FsError> {
    match fs.open(path).await {
        Err(FsError::NotFound(_) | FsError::NotADirectory(_)) => {
            let folder = path.trim_end_matches('/').trim_end_matches(|letter| letter != '/');
            fs.open_directory(folder).await.map(|_| None)
        }
        opened => opened.map(Some),
    }
}

/// Makes the file, or replaces its bytes unless it is appended to. Returns how many bytes of `first` it has got with that.
async fn begin(
    fs: &FileSystem,
    (path, found): (&str, Option<OpenFile>),
    first: &[u8],
    append: bool,
) -> Result<(OpenFile, usize), FsError> {
    let (path, attributes) = (path.as_bytes(), own_attributes(fs, 0o666));
    let flags = OpenFlags { write: !append, append, create: Some(attributes), ..OpenFlags::default() };
    let file = match found {
        Some(file) => file.apply_flags(flags).await.map(|()| file)?,
        None => match fs.create_filled(path, attributes, first).await {
            // Somebody else was faster; or it is a link that leads nowhere.
            Err(FsError::Exists(_)) => fs.open_with(path, flags).await?,
            made => return made,
        },
    };
    let begun = if append { 0 } else { file.refill(first).await? };
    Ok((file, begun))
}

/// In a timed container each piece is stored when it is written, and stays.
fn cut_short(failure: Failure, written: u64, is_timed: bool) -> Failure {
    match is_timed && written > 0 {
        true => Failure {
            message: format!("{}; the file keeps at least {written} bytes of the input", failure.message),
            ..failure
        },
        false => failure,
    }
}

/// Reads the input on a thread of its own: it may take its time, and a client that says nothing for long is taken for dead.
fn read_ahead(mut source: Box<dyn Read + Send>) -> Result<Receiver<io::Result<Vec<u8>>>, Failure> {
    let (sender, receiver) = sync_channel(PIECES_AHEAD);
    let read = move || {
        loop {
            let mut piece = Vec::new();
            let read = (&mut source).take(PIECE_BYTES as u64).read_to_end(&mut piece).map(|_| piece);
            let is_last = read.as_ref().map_or(true, Vec::is_empty);
            if sender.send(read).is_err() || is_last {
                return;
            }
        }
    };
    thread::Builder::new().name("input".into()).spawn(read)?;
    Ok(receiver)
}

/// The next piece of the input; `None` at its end.
async fn next(client: &Client, pieces: &Receiver<io::Result<Vec<u8>>>) -> Result<Option<Vec<u8>>, Failure> {
    Ok(from_thread(client, pieces).await.transpose()?.filter(|piece| !piece.is_empty()))
}

/// What a thread sends next; `None` once it has ended.
pub(super) async fn from_thread<T>(client: &Client, receiver: &Receiver<T>) -> Option<T> {
    loop {
        match receiver.try_recv() {
            Err(TryRecvError::Empty) => pause(client, LOOK_INTERVAL).await,
            received => return received.ok(),
        }
    }
}

/// Lets the client work for so long.
pub(super) async fn pause(client: &Client, time: Duration) {
    let clock = client.env().clock();
    clock.sleep_until(clock.now() + time).await;
}
