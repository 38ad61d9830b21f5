//! Blocks outside the heap that become durable with the transaction that names them. Only a `wal` heap has such claims.

use std::{ops::Range, rc::Rc};

use daos_xstream::{Env, IoBuffer};

use super::{Store, StoreError};
use crate::{Claim, Series};

impl<E: Env> Store<E> {
    /// Says where claimed blocks lie: in the files at [`blocks_path`](crate::blocks_path).
    pub fn attach_blocks(&self, files: Rc<Series<E>>) {
        if let Some(wal) = &self.0.wal {
            wal.claims.files.get_or_init(|| files);
        }
    }

    /// Lets the heap get format version 3 when a claim is first wanted.
    pub fn allow_claims(&self) {
        self.0.wal.iter().for_each(|wal| wal.claims.allow());
    }

    /// Whether claims can be made. If they are only allowed, this begins to raise the version.
    pub fn takes_claims(&self) -> bool {
        self.0.wal.as_ref().is_some_and(|wal| wal.takes_claims())
    }

    /// A claim of whole blocks in one file; `None` if too many wait already. Unless it `is_deferred`, the caller writes the bytes next,
    /// and need not flush them.
    pub fn new_claim(&self, position: u64, bytes: IoBuffer, is_deferred: bool) -> Option<Rc<Claim>> {
        self.0.wal.as_ref()?.new_claim(position, bytes, is_deferred)
    }

    /// These bytes from memory, if one claim that is not durable yet has them all.
    pub fn claimed_bytes(&self, bytes: &Range<u64>) -> Option<IoBuffer> {
        self.0.wal.as_ref()?.claims.bytes(bytes)
    }

    /// Whether some of these bytes can be read only after a [flush](Self::flush).
    pub fn is_deferred(&self, bytes: &Range<u64>) -> bool {
        self.0.wal.as_ref().is_some_and(|wal| wal.claims.is_deferred(bytes))
    }

    /// Counts the failed writes and flushes of the blocks' files.
    pub fn block_failures(&self) -> u64 {
        self.0.wal.as_ref().map_or(0, |wal| wal.claims.failures.get())
    }

    /// Adds one. All claims that wait are written again.
    pub fn note_block_failure(&self) {
        self.0.wal.iter().for_each(|wal| wal.claims.note_failure());
    }

    /// Whether bytes whose free is durable may be overwritten. If not, the log gets the frames after which they may.
    pub fn may_reuse(&self, bytes: &Range<u64>) -> bool {
        self.0.wal.as_ref().is_none_or(|wal| wal.may_reuse(bytes))
    }

    /// Waits for those frames. Returns whether there were any.
    pub async fn until_reusable(&self) -> Result<bool, StoreError> {
        match &self.0.wal {
            Some(wal) => wal.until_reusable().await,
            None => Ok(false),
        }
    }
}
