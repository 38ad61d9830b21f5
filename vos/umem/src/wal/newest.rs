//! The claims of a log's newest frame. A crash may have left that frame without their blocks.
//!
//! # Invariant
//!
//! * Blocks that were found are written again, durably and to all replicas, before a super-block vouches for their frame. They may have
//!   been in a cache only, or here only.

use std::{
    collections::{BTreeMap, btree_map::Entry},
    rc::Rc,
};

use daos_xstream::{
    Defect, Durability, Env, IoBuffer, Media, MediaError, MediaFile, OpenOptions, open_alone,
};

use crate::{
    StoreError, series, splice,
    wal::{
        BLOCK, File,
        frame::{ClaimRecord, FrameHeader, LogIdentity},
    },
};

/// Canary: the newest frame counts, whatever its blocks hold.
pub const UNCHECKED_CLAIM: Defect = Defect::Named("unchecked-claim");
/// Canary: a super-block vouches for a frame whose blocks were only read.
pub const UNREPEATED_CLAIM: Defect = Defect::Named("unrepeated-claim");

/// A newest frame that was left out although its header has a valid checksum. A crash has torn it, or the device has damaged it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DroppedFrame {
    /// Bytes of its changes in the log. They were acknowledged only if the device is at fault.
    pub log_bytes: u64,
    /// Bytes of the blocks that it claims; 0 if the frame itself is not whole.
    pub block_bytes: u64,
}

impl DroppedFrame {
    pub(super) fn new(header: &FrameHeader, claims: &[ClaimRecord]) -> Self {
        Self {
            log_bytes: header.payload_bytes.into(),
            block_bytes: claims.iter().map(|claim| u64::from(claim.length)).sum(),
        }
    }
}

/// The first of the files that claims name, for the heap in `directory`.
pub fn blocks_path(directory: &str) -> String {
    format!("{directory}/blocks")
}

/// The blocks of a frame's claims: file, offset and bytes.
pub(super) struct Claimed<E: Env>(Vec<(File<E>, u64, IoBuffer)>);

impl<E: Env> Claimed<E> {
    /// `None`: the frame is torn. If the caller `is_writer` of the heap, what is wrong here is taken from replicas.
    pub async fn read(
        env: &E,
        (directory, identity): (&str, LogIdentity),
        claims: &[ClaimRecord],
        is_writer: bool,
    ) -> Result<Option<Self>, StoreError> {
        let (mut files, mut found) = (BTreeMap::new(), Vec::new());
        for &claim in claims.iter().filter(|_| !env.has_defect(UNCHECKED_CLAIM)) {
            let path = series::path_of(&blocks_path(directory), claim.file as usize);
            let file: &File<E> = match files.entry(claim.file) {
                Entry::Occupied(known) => known.into_mut(),
                Entry::Vacant(new) if is_writer => new.insert(open_alone(env, &path).await?),
                Entry::Vacant(new) => new.insert(env.media().open(&path, OpenOptions::default()).await?),
            };
            let length = u64::from(claim.length);
            if !(claim.offset | length).is_multiple_of(BLOCK)
                || claim.offset.saturating_add(length) > file.size()
            {
                let what = "the log names blocks that this file does not have".to_owned();
                return Err(StoreError::Damaged { file: path, offset: claim.offset, what });
            }
            let (mut bytes, read) = file.read(claim.offset, IoBuffer::zeroed(length as usize)).await;
            let mut is_right = read.is_ok() && claim.matches(&identity, bytes.as_slice());
            if !is_right && is_writer {
                let choose = move |own: &mut [u8], copy: &[u8]| {
                    splice(own, copy, 0..copy.len(), |bytes| claim.matches(&identity, bytes))
                };
                (bytes, is_right) = file.mend(claim.offset, bytes, Rc::new(choose)).await;
            }
            if !is_right {
                // Blocks that cannot be read may hold an acknowledged write.
                return match read {
                    Err(MediaError::Failed(why)) => {
                        let remedy = "the newest frame of the log needs these blocks; `ddb TARGET cut-log` gives it up";
                        Err(MediaError::Failed(format!("{why}: {remedy}")).into())
                    }
                    read => Ok(read.map(|()| None)?),
                };
            }
            found.push((file.clone(), claim.offset, bytes));
        }
        Ok(Some(Self(found)))
    }

    pub async fn write_again(self, env: &E) -> Result<(), StoreError> {
        let blocks = self.0.iter().filter(|_| !env.has_defect(UNREPEATED_CLAIM));
        let writes =
            blocks.map(|(file, offset, bytes)| file.write(*offset, bytes.whole(), Durability::Durable));
        Ok(daos_xstream::join_all(writes).await.into_iter().try_for_each(|(_, written)| written)?)
    }
}
