//! Stores the pages that the kernel writes back for a shared mapping.
//!
//! Only bytes that the mapping has changed are stored, so what other clients have written to the same pages stays. Numbers and
//! records often change in thousands of short runs. Those are joined, and the gaps are filled with what the file has now.

use std::{cmp::Reverse, ops::Range};

use daos::FsError;

use crate::state::{files::OpenFile, mappings::Route, tree::Tree};

/// Most writes for one request while another client may write the file. A write of that client is lost if it lands in a filled gap
/// between the read and the write, so the widest gaps stay open.
const SHARED_WRITES_MAX: usize = 32;

/// Stores all changes or fails: the kernel takes a short write-back for a complete one.
pub async fn write_back(tree: &Tree, file: &OpenFile, offset: u64, data: &[u8]) -> Result<usize, FsError> {
    let node = file.entry.number;
    let transfer = tree.transfers.begin(node, Route::Cache, offset..offset + data.len() as u64).await;
    for part in transfer.current_parts() {
        let bytes = &data[within(&part, offset)];
        store(file, part.start, bytes, &tree.originals.changed(node, part.start, bytes)).await?;
    }
    tree.originals.note_written(tree, node, offset, data);
    Ok(data.len())
}

/// Stores some runs of `data`, which begins at `offset`.
async fn store(file: &OpenFile, offset: u64, data: &[u8], runs: &[Range<u64>]) -> Result<(), FsError> {
    let span = match runs {
        [] => return Ok(()),
        [run] => return write_all(file, run.start, &data[within(run, offset)]).await,
        [first, .., last] => first.start..last.end,
    };
    let (fs, length) = (file.fs(), span.end - span.start);
    fs.prepare_write(&file.node, length).await?;
    let was_exclusive = fs.exclusive_size(&file.node).is_some();
    let mut merged = match was_exclusive || runs.len() > SHARED_WRITES_MAX {
        true => fs.read_parts(&file.node, span.start, length as usize).await?.concat(),
        false => Vec::new(),
    };
    merged.resize(length as usize, 0);
    for run in runs {
        merged[within(run, span.start)].copy_from_slice(&data[within(run, offset)]);
    }
    let is_exclusive = was_exclusive && fs.exclusive_size(&file.node).is_some();
    for piece in joined(runs, if is_exclusive { 1 } else { SHARED_WRITES_MAX }) {
        write_all(file, piece.start, &merged[within(&piece, span.start)]).await?;
    }
    Ok(())
}

async fn write_all(file: &OpenFile, mut offset: u64, mut bytes: &[u8]) -> Result<(), FsError> {
    while !bytes.is_empty() {
        let written = file.fs().write(&file.node, offset, bytes).await?;
        (offset, bytes) = (offset + written as u64, &bytes[written..]);
    }
    Ok(())
}

/// Joins ordered runs across their narrowest gaps, until at most `count` are left.
fn joined(runs: &[Range<u64>], count: usize) -> Vec<Range<u64>> {
    let mut borders: Vec<usize> = (1..runs.len()).collect();
    if borders.len() >= count {
        borders.select_nth_unstable_by_key(count - 1, |&next| Reverse(runs[next].start - runs[next - 1].end));
        borders.truncate(count - 1);
    }
    borders.extend([0, runs.len()]);
    borders.sort_unstable();
    borders.windows(2).map(|pair| runs[pair[0]].start..runs[pair[1] - 1].end).collect()
}

/// The place of a range of a file in a buffer that begins at `offset`.
fn within(range: &Range<u64>, offset: u64) -> Range<usize> {
    (range.start - offset) as usize..(range.end - offset) as usize
}
