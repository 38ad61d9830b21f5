//! The size of a marked file: the larger of what its entry has stored, and of where its array ends.
//!
//! These are two reads, and a cut may come between them. The old entry and the new array together then tell a size that the file has never had.
//!
//! # Invariants
//!
//! * The entry is read again after the array, unless each shard says that it has punched nothing since before the first read.
//! * If the entry may have been cut meanwhile, the array is asked again. After [`ROUNDS_MAX`] the result lies between two sizes that the file has had.

use daos_dsr::client::Array;
use daos_xstream::{Defect, Time, boxed};

use crate::{
    FsError, Inode,
    directory::{Place, entry::Read},
    format::inode::akeys_without_data,
    fs::{Shared, Store},
};

/// A canary: the size of a marked file rests on an entry from before a cut, and an array from after it.
pub const UNNOTICED_CUT: Defect = Defect::Named("unnoticed-cut");

/// How often the array is asked while others keep changing the entry.
const ROUNDS_MAX: usize = 4;

/// What an entry says about the size of its file.
#[derive(Clone, Copy)]
pub(crate) struct StoredSize {
    pub(crate) size: u64,
    pub(crate) changed: u64,
    pub(crate) is_marked: bool,
}

impl StoredSize {
    pub(crate) fn of(inode: &Inode) -> Self {
        Self { size: inode.size, changed: inode.changed, is_marked: inode.writing }
    }
}

impl<T: Store> Shared<T> {
    /// The size of a file whose marked entry was asked for after the moment `asked`. `again` reads that entry again.
    #[boxed]
    pub(crate) async fn size_of_marked(
        &self,
        array: &Array<T>,
        (mut stored, mut asked): (StoredSize, Time),
        again: impl AsyncFn() -> Result<StoredSize, FsError>,
    ) -> Result<u64, FsError> {
        let mut size = stored.size;
        for _ in 0..ROUNDS_MAX {
            let end = array.end(self.read_epoch()).await?;
            size = stored.size.max(end.size);
            if end.uncut_since <= asked || !self.tells_uses() || self.targets.has_defect(UNNOTICED_CUT) {
                break;
            }
            asked = self.targets.moment();
            let before = std::mem::replace(&mut stored, again().await?);
            if stored.changed == before.changed || stored.size >= size {
                return Ok(size.max(stored.size));
            }
            if !stored.is_marked {
                return Ok(stored.size);
            }
        }
        Ok(size)
    }

    /// The same for an inode that `place` has led to. [`FsError::NotFound`] if it has left that place meanwhile.
    pub(crate) async fn size_at(
        &self,
        place: &Place<T>,
        (inode, asked): (&Inode, Time),
    ) -> Result<u64, FsError> {
        let (array, epoch) = (Array::open(&self.targets, inode.object)?, self.read_epoch());
        let again = async || {
            let entry = self.read_existing(place, Some(inode.object), epoch, akeys_without_data()).await?;
            Ok(StoredSize::of(&entry.inode))
        };
        self.size_of_marked(&array, (StoredSize::of(inode), asked), again).await
    }

    /// Like [`read`](Self::read), but a marked inode has the size of its file.
    pub(crate) async fn read_with_size(
        &self,
        place: &Place<T>,
        akeys: &[&'static [u8]],
    ) -> Result<Option<Read<T>>, FsError> {
        loop {
            let asked = self.targets.moment();
            let mut found = self.read(place, self.read_epoch(), akeys).await?;
            if let Some(inode) = found.as_mut().map(|found| &mut found.inode).filter(|inode| inode.writing) {
                inode.size = match self.size_at(place, (inode, asked)).await {
                    Err(FsError::NotFound(_)) => continue,
                    size => size?,
                };
            }
            return Ok(found);
        }
    }
}
