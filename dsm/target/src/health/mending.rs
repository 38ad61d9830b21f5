//! Verifying a file of a pool before it goes to a replica, so that damage here does not cover what is right there.

use std::{ops::Range, time::Duration};

use daos_vos::Pool;
use daos_xstream::{Env, MediaError};
use uuid::Uuid;

use crate::Target;

/// Bytes of a heap's file that are asked for, and verified, together.
const PIECE_BYTES: u64 = 1 << 20;

/// The index of the file at `path` in the series of this name: `name`, `name.1`, `name.2`.
fn index_in(path: &str, name: &str) -> Option<usize> {
    match path.rsplit_once('/')?.1.strip_prefix(name)? {
        "" => Some(0),
        suffix => suffix.strip_prefix('.')?.parse().ok(),
    }
}

/// Whether a file of a pool belongs to its block tier. What differs there between a storage and its copy is free space, or has decayed.
pub fn is_block_tier(path: &str) -> bool {
    index_in(path, "blocks").is_some()
}

/// Whether a file of a pool belongs to its heap.
pub fn is_heap(path: &str) -> bool {
    index_in(path, "heap").is_some()
}

/// Whether a file of a pool is its log.
pub fn is_log(path: &str) -> bool {
    index_in(path, "log").is_some()
}

impl<E: Env> Target<E> {
    /// Repairs what has decayed in the `wanted` ranges of the file with this path and size, if it belongs to an open pool: see
    /// [`Pool::mend_blocks`] and [`Pool::mend_heap`]. False: the pool was closed before that was done. An error: the file must not be copied.
    pub async fn mend_file(
        &self,
        (path, size): (&str, u64),
        compares: bool,
        wanted: impl Fn(Range<u64>) -> bool,
        rest: impl AsyncFn(Duration),
    ) -> Result<bool, MediaError> {
        let is_there =
            |pool: &Uuid| path.rsplit_once('/').is_some_and(|(folder, _)| folder == self.directory(*pool));
        let Some(pool) = self.pools.uuids().into_iter().find(is_there) else { return Ok(true) };
        let mend = async |vpool: &Pool<E>| {
            if let Some(start) = index_in(path, "blocks").and_then(|file| vpool.block_file_start(file)) {
                let is_here = |bytes: &Range<u64>| (start..start + size).contains(&bytes.start);
                vpool
                    .mend_blocks(
                        compares,
                        |bytes| is_here(&bytes) && wanted(bytes.start - start..bytes.end - start),
                        &rest,
                    )
                    .await;
            } else if is_log(path) {
                vpool.mend_log().await?;
            } else if let Some(file) = index_in(path, "heap") {
                let pieces =
                    (0..size).step_by(PIECE_BYTES as usize).map(|start| start..size.min(start + PIECE_BYTES));
                for piece in pieces.filter(|piece| wanted(piece.clone())) {
                    vpool.mend_heap(file, piece, &rest).await?;
                }
            }
            Ok(())
        };
        let failed =
            |error: daos_vos::Error| MediaError::Failed(format!("{path} cannot be repaired: {error}"));
        Ok(self.scrubber.visit.of(&self.pools, pool, mend).await.transpose().map_err(failed)?.is_some())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_files_of_a_series_are_known() {
        let names = ["blocks", "blocks.12", "blocks.", "blocksy", "heap", "heap.1", "log"];
        let kinds =
            names.map(|name| format!("pools/p/0/{name}")).map(|path| (is_block_tier(&path), is_heap(&path)));
        let (blocks, heap, other) = ((true, false), (false, true), (false, false));
        assert_eq!(kinds, [blocks, blocks, other, other, heap, heap, other]);
    }
}
