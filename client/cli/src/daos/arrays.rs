//! `daos array`.

use std::{
    collections::BTreeSet,
    fs::File,
    io::{self, Read, Seek, Write},
    ops::Range,
    path::Path,
};

use daos::{Array, At, Client, Container, DaosError, Epoch, ObjectId, ObjectType};
use daos_program::output::{Answer, Failure, print_value};
use serde_json::json;

use super::{
    arguments::ArrayCommand,
    epochs::{self, Change},
    objects::{at_path, check_json_length, end_value, object_id, value_answer},
};
use crate::input::{ARRAY_STREAM, Input};

/// Bytes that one request moves.
const PIECE_BYTES: usize = 1 << 20;

pub async fn run(client: &Client, command: ArrayCommand, json_wanted: bool) -> Result<Answer, Failure> {
    match command {
        ArrayCommand::Write { object, offset, input, epoch } => {
            let id = object_id(&object.object, ObjectType::Array)?;
            let write = ArrayWrite { id, offset, source: Source::open(input.as_deref())? };
            epochs::write(client, &object.container, epoch, &write).await
        }
        ArrayCommand::Read { object, offset, length, output, epoch } => {
            let id = object_id(&object.object, ObjectType::Array)?;
            let read = async |container: &Container, at| {
                let array = container.array(id)?;
                let end = array.size(at).await?.max(offset);
                let range = offset..length.map_or(end, |length| end.min(offset.saturating_add(length)));
                match &output {
                    Some(path) => read_to_file(&array, at, range, path).await,
                    None if json_wanted => {
                        check_json_length(range.end - range.start)?;
                        let mut all = Vec::new();
                        let collect = |piece: &[u8]| Ok(all.write_all(piece)?);
                        read_pieces(&array, at, range, collect).await?;
                        value_answer(&all, true)
                    }
                    None => {
                        read_pieces(&array, at, range, print_value).await?;
                        end_value().map(|()| Answer::new(json!({}), ""))
                    }
                }
            };
            epochs::read(client, &object.container, epoch, read).await
        }
    }
}

/// The bytes of a write. Their number is known beforehand, so endless input is refused before anything is written.
enum Source {
    Memory(Vec<u8>),
    /// So many bytes of a regular file, which is read in pieces.
    File(Input, u64),
}

impl Source {
    fn open(path: Option<&Path>) -> Result<Self, Failure> {
        let input = Input::open(path)?;
        let metadata = input.file.metadata().map_err(|error| input.failure(&error))?;
        // Small files are read whole, because those of /proc and /sys do not know their length.
        if !metadata.is_file() || metadata.len() <= PIECE_BYTES as u64 {
            return Ok(Self::Memory(input.read_whole(ARRAY_STREAM)?));
        }
        let position = (&input.file).stream_position().map_err(|error| input.failure(&error))?;
        Ok(Self::File(input, metadata.len().saturating_sub(position)))
    }

    fn length(&self) -> u64 {
        match self {
            Self::Memory(bytes) => bytes.len() as u64,
            Self::File(_, length) => *length,
        }
    }
}

struct ArrayWrite {
    id: ObjectId,
    offset: u64,
    source: Source,
}

impl Change for ArrayWrite {
    async fn versions(&self, container: &Container) -> Result<BTreeSet<Epoch>, DaosError> {
        container.array(self.id)?.versions(self.offset, self.source.length()).await
    }

    async fn apply(&self, container: &Container, at: At) -> Result<(), Failure> {
        let (array, mut buffer) = (container.array(self.id)?, Vec::new());
        for (start, length) in pieces(0..self.source.length()) {
            let piece = match &self.source {
                Source::Memory(bytes) => &bytes[start as usize..][..length],
                Source::File(input, _) => {
                    buffer.resize(length, 0);
                    (&input.file).read_exact(&mut buffer).map_err(|error| input.failure(&error))?;
                    &buffer[..]
                }
            };
            array.write_at(at, self.offset.saturating_add(start), piece).await?;
        }
        Ok(())
    }
}

/// The start and length of each request for a range.
fn pieces(range: Range<u64>) -> impl Iterator<Item = (u64, usize)> {
    let end = range.end;
    range.step_by(PIECE_BYTES).map(move |start| (start, (end - start).min(PIECE_BYTES as u64) as usize))
}

/// Hands a range to `take` piece by piece, because an array may be larger than memory.
async fn read_pieces(
    array: &Array,
    at: At,
    range: Range<u64>,
    mut take: impl FnMut(&[u8]) -> Result<(), Failure>,
) -> Result<(), Failure> {
    for (start, length) in pieces(range) {
        take(&array.read_at(at, start, length).await?)?;
    }
    Ok(())
}

async fn read_to_file(array: &Array, at: At, range: Range<u64>, path: &Path) -> Result<Answer, Failure> {
    let (bytes, failed) = (range.end - range.start, |error: io::Error| at_path(path, error));
    // A read may fail half-way. The file gets nothing before all bytes have arrived in a nameless one on the same disk.
    let is_regular = path.metadata().map_or(true, |found| found.is_file());
    let folder = path.parent().filter(|folder| !folder.as_os_str().is_empty()).unwrap_or(Path::new("."));
    match is_regular.then(|| tempfile::tempfile_in(folder)) {
        Some(Ok(mut draft)) => {
            read_pieces(array, at, range, |piece| draft.write_all(piece).map_err(failed)).await?;
            draft.rewind().and_then(|()| io::copy(&mut draft, &mut File::create(path)?)).map_err(failed)?;
        }
        _ => {
            let mut file = File::create(path).map_err(failed)?;
            read_pieces(array, at, range, |piece| file.write_all(piece).map_err(failed)).await?;
        }
    }
    Ok(Answer::new(json!({ "bytes": bytes }), format!("{bytes} bytes in {}", path.display())))
}
