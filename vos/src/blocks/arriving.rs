//! An extent that is checked and written piece by piece, while its later pieces are still on their way.

use std::ops::Range;

use daos_xstream::{BLOCK_BYTES, Durability, Env, IoBuffer, MediaFile};

use super::{BLOCK, StoredExtent, UnderWay};
use crate::{Checksums, Error, Pool, extents::check_inline};

/// Bytes of each piece but the last. It stays in the processor's cache from the socket to the file.
pub const PIECE_BYTES: usize = 128 << 10;

impl<E: Env> Pool<E> {
    /// Whether [`store_arriving`](Self::store_arriving) pays. On a device or with replicas each piece would cost a flush or a message.
    pub fn prefers_pieces(&self) -> bool {
        let file = self.0.blocks.as_ref().map(|tier| tier.series.locate(0).0);
        file.is_some_and(|file| file.is_in_memory() && !file.is_replicated()) && self.far_tier().is_err()
    }

    /// Stores the bytes of `range`, which `next` gives in pieces of [`PIECE_BYTES`].
    ///
    /// `None`: it has asked for no piece, because it has no room or the pieces would cut chunks. [`store_for`](Self::store_for) may succeed.
    pub async fn store_arriving<X: From<Error>>(
        &self,
        range: Range<u64>,
        checksums: Checksums<'_>,
        mut next: impl AsyncFnMut() -> Result<IoBuffer, X>,
    ) -> Result<Option<StoredExtent>, X> {
        let (chunk_bytes, length) = (checksums.chunk_bytes, range.end.saturating_sub(range.start));
        let fits = length > 0
            && range.end <= crate::ARRAY_BYTES_MAX
            && check_inline(&range, &checksums, None).is_ok()
            && (range.start | PIECE_BYTES as u64).is_multiple_of(chunk_bytes.into());
        let Some(tier) = self.0.blocks.as_ref().filter(|_| fits) else { return Ok(None) };
        let Ok(mut reservation) = self.reserve_blocks(tier, length.div_ceil(BLOCK)).await else {
            return Ok(None);
        };
        let position = reservation.position();
        let of_pieces = checksums.chunks.chunks(PIECE_BYTES / chunk_bytes as usize);
        for (chunks, start) in of_pieces.zip(range.clone().step_by(PIECE_BYTES)) {
            let (mut piece, own) = (next().await?, start..range.end.min(start + PIECE_BYTES as u64));
            let bytes = piece.len();
            assert_eq!(bytes as u64, own.end - own.start, "a piece has a wrong length");
            check_inline(&own, &Checksums { chunk_bytes, chunks }, Some(piece.as_slice()))?;
            piece.set_len(bytes.next_multiple_of(BLOCK_BYTES));
            piece.as_mut_slice()[bytes..].fill(0);
            let (under_way, place) = (UnderWay(Some(reservation)), position + (start - range.start));
            let (_, written) =
                tier.write_at((&self.0.env, &self.0.store), place, piece, Durability::Durable).await;
            reservation = under_way.ended();
            written?;
        }
        let checksums = checksums.chunks.into();
        Ok(Some(StoredExtent { position, length, chunk_bytes, chunk_offset: 0, checksums, reservation }))
    }
}
