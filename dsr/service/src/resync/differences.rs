//! The resync of a copy that is whole, and so has no undo log: find the blocks that differ, verify them, and only then send them.
//!
//! # Invariant
//!
//! * A block is sent only if it has not changed since before it was verified. So what decays meanwhile covers nothing.

use std::{cell::RefCell, collections::BTreeMap, ops::Range};

use daos_xstream::{BLOCK_BYTES, Clock, Defect, Env, IoBuffer, Media, MediaError, MediaFile, OpenOptions};

use super::transfer::bring;
use crate::{
    primary::{sender::Inner, session::Session},
    records::{doubts::PIECE_BYTES, part::Part},
    wire::{Step, hash_of, procedure},
};

/// A whole copy gets all that differs after it was verified.
pub const LATE_COMPARISON: Defect = Defect::Named("late-comparison");

/// Offsets and checksums of the blocks of one file that differ, by the number of their piece.
pub type Differences = RefCell<BTreeMap<u64, Vec<(u64, u32)>>>;

/// `None`: these bytes cannot be read.
async fn read(file: &impl MediaFile, bytes: Range<u64>) -> Result<Option<IoBuffer>, MediaError> {
    match file.read(bytes.start, IoBuffer::for_overwrite((bytes.end - bytes.start) as usize)).await {
        (_, Err(error @ MediaError::Lost(_))) => Err(error),
        (buffer, read) => Ok(read.ok().map(|()| buffer)),
    }
}

impl<E: Env> Inner<E> {
    /// Adds what differs in a part of a piece, which nobody changes meanwhile.
    pub async fn find_differences(
        &self,
        session: &Session<E>,
        (path, file): (&str, &impl MediaFile),
        bytes: Range<u64>,
        found: &Differences,
    ) -> Result<(), MediaError> {
        let own = read(file, bytes.clone()).await?;
        if let Some(own) = &own
            && self.is_at_copy(session, path, bytes.start, own).await?
        {
            return Ok(());
        }
        let (offsets, mut blocks) = (bytes.clone().step_by(BLOCK_BYTES), Vec::new());
        if let Some(own) = own
            && let Ok(copy) = session.read(procedure::READ, path, bytes.clone()).await
        {
            let pairs = own.as_slice().chunks(BLOCK_BYTES).zip(copy.as_slice().chunks(BLOCK_BYTES));
            let differing = offsets.zip(pairs).filter(|(_, (own, copy))| own != copy);
            blocks.extend(differing.map(|(offset, (own, _))| (offset, daos_crc::crc32c(own))));
        } else {
            for offset in offsets {
                if let Some(own) = read(file, offset..offset + BLOCK_BYTES as u64).await?
                    && !self.is_at_copy(session, path, offset, &own).await?
                {
                    blocks.push((offset, daos_crc::crc32c(own.as_slice())));
                }
            }
        }
        found.borrow_mut().entry(bytes.start / PIECE_BYTES).or_default().extend(blocks);
        Ok(())
    }

    /// Whether the copy has these bytes.
    pub async fn is_at_copy(
        &self,
        session: &Session<E>,
        path: &str,
        offset: u64,
        own: &IoBuffer,
    ) -> Result<bool, MediaError> {
        let (length, hash) = (own.len() as u64, hash_of(self.endpoint.env(), own.as_slice()).await);
        session.copy(path.to_owned(), Step::Compare { offset, length, hash, may_be_gone: true }, None).await
    }

    /// Verifies the pieces that differ, and sends those of their blocks that are still as they were found.
    pub async fn send_differences(
        &self,
        session: &Session<E>,
        (path, size): (&str, u64),
        found: Differences,
    ) -> Result<(), MediaError> {
        let (found, env) = (found.into_inner(), self.endpoint.env());
        self.verify_blocks((path, size), false, |start| found.contains_key(&(start / PIECE_BYTES)), || false)
            .await?;
        let are_neighbours = |one: u64, next: u64| one + BLOCK_BYTES as u64 == next;
        for run in
            found.values().flat_map(|blocks| blocks.chunk_by(|one, next| are_neighbours(one.0, next.0)))
        {
            let bytes = run[0].0..run[0].0 + (run.len() * BLOCK_BYTES) as u64;
            let lock = self.resync.cursor.lock(Part { path: path.to_owned(), bytes: bytes.clone() }).await;
            let begun = env.clock().now();
            let Some(own) = read(&env.media().open(path, OpenOptions::default()).await?, bytes).await? else {
                continue;
            };
            let mut blocks: Vec<_> = run.iter().zip(own.as_slice().chunks(BLOCK_BYTES)).collect();
            blocks.retain(|((_, checksum), block)| daos_crc::crc32c(block) == *checksum);
            for part in blocks.chunk_by(|(one, _), (next, _)| are_neighbours(one.0, next.0)) {
                let (&(offset, _), _) = part[0];
                let part = &own.as_slice()[(offset - run[0].0) as usize..][..part.len() * BLOCK_BYTES];
                session
                    .copy(path.to_owned(), bring(offset, part.len() as u64), Some(IoBuffer::copy_of(part)))
                    .await?;
            }
            drop(lock);
            self.resync.pace.next(&self.endpoint, env.clock().now().since(begun)).await;
        }
        Ok(())
    }
}
