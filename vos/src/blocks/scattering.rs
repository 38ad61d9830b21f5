//! An extent for which the block tier has enough free blocks, but not in a row. It becomes several extents.

use daos_types::Checksum;
use daos_xstream::{BLOCK_BYTES, Env, IoBuffer, join_all};

use super::{BlockTier, Due, Reservation, StoredExtent};
use crate::{
    ARRAY_BYTES_MAX, Checksums, Error, Pool,
    extents::{check_inline, chunk_range, chunks_of},
};

/// What the record of a piece may add to a transaction, with its share of the tree.
const LOG_BYTES_OF_PIECE: u64 = 1024;
/// The most pieces of an update on media without a log.
const PIECES_WITHOUT_LOG: usize = 256;
/// A search in vain reads the whole bitmap. So the next one asks for only this part of the blocks.
const SHORTER_PART: usize = 4;
/// Writes that are under way together.
const WRITES_MAX: usize = 64;

impl<E: Env> Pool<E> {
    /// How many pieces one update can publish.
    pub fn pieces_max(&self) -> usize {
        match self.log_usage().bytes {
            0 => PIECES_WITHOUT_LOG,
            bytes => (bytes / 8 / LOG_BYTES_OF_PIECE) as usize,
        }
    }

    /// As [`store`](Self::store), in up to `pieces_max` pieces. Each belongs right after the one before.
    /// `None` if the free blocks do not suffice for that.
    pub async fn store_scattered(
        &self,
        bytes: &[u8],
        offset: u64,
        checksums: Checksums<'_>,
        pieces_max: usize,
    ) -> Result<Option<Vec<StoredExtent>>, Error> {
        let end = offset.saturating_add(bytes.len() as u64);
        if bytes.is_empty() || end > ARRAY_BYTES_MAX {
            return Err(Error::Invalid("an extent is empty or reaches beyond 2^63"));
        }
        let Some(blocks) = &self.0.blocks else { return Ok(None) };
        let Some(mut pieces) = self.reserve_pieces(blocks, bytes, pieces_max).await? else { return Ok(None) };
        check_inline(&(offset..end), &checksums, Some(bytes))?;
        let (mut stored, mut next, chunk_bytes) = (Vec::new(), offset, checksums.chunk_bytes);
        while !pieces.is_empty() {
            let writes = pieces.drain(..pieces.len().min(WRITES_MAX)).map(|(reservation, piece)| {
                let range = next..next + piece.len() as u64;
                next = range.end;
                let sums = (0..chunks_of(&range, chunk_bytes)).map(|index| {
                    let chunk = chunk_range(&range, chunk_bytes, index);
                    Checksum(daos_crc::crc32c(
                        &bytes[(chunk.start - offset) as usize..(chunk.end - offset) as usize],
                    ))
                });
                let chunk = (chunk_bytes, range.start % u64::from(chunk_bytes));
                let (world, buffer) = ((&self.0.env, &self.0.store), IoBuffer::copy_of(piece));
                blocks.write(world, (reservation, Due::WithRecord), buffer, chunk, sums.collect())
            });
            for (_, written) in join_all(writes).await {
                stored.push(written?);
            }
        }
        Ok(Some(stored))
    }

    /// Divides bytes among free rows of blocks, the long ones first.
    async fn reserve_pieces<'a>(
        &self,
        blocks: &BlockTier<E>,
        mut left: &'a [u8],
        pieces_max: usize,
    ) -> Result<Option<Vec<(Reservation, &'a [u8])>>, Error> {
        let (mut pieces, mut row) = (Vec::new(), usize::MAX);
        while !left.is_empty() {
            let count = left.len().div_ceil(BLOCK_BYTES);
            row = row.min(count);
            if pieces.len() + count.div_ceil(row) > pieces_max {
                return Ok(None);
            }
            let reserve = || match self.has_room_for(blocks, count as u64)? {
                true => blocks.reserve(&self.0.store.heap(), row as u64).map(|found| (true, found)),
                false => Ok((false, None)),
            };
            match self.0.store.walk(reserve).await? {
                (_, Some(reservation)) => {
                    let (piece, rest) = left.split_at(left.len().min(row * BLOCK_BYTES));
                    pieces.push((reservation, piece));
                    left = rest;
                }
                (true, None) if row > 1 => row = row.div_ceil(SHORTER_PART),
                (_, None) => return Ok(None),
            }
        }
        Ok(Some(pieces))
    }
}
