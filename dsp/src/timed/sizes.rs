//! The size of a marked file: the larger of what its entry has stored, and of where its array ends.
//!
//! These are two reads, and a cut may come between them. It raises the stored size to its own, and may leave the array ending before that.
//! Then the old entry and the new array both tell less than the file has ever had.
//!
//! # Invariant
//!
//! * The entry is read again after the array, unless each shard says that it has punched nothing since before the first read.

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

impl<T: Store> Shared<T> {
    /// The size of a file whose marked `inode` was asked for after the moment `asked`. `stored_size` reads its entry again.
    #[boxed]
    pub(crate) async fn size_of_marked(
        &self,
        (inode, asked): (&Inode, Time),
        stored_size: impl AsyncFnOnce() -> Result<u64, FsError>,
    ) -> Result<u64, FsError> {
        let end = Array::open(&self.targets, inode.object)?.end(self.read_epoch()).await?;
        let is_uncut =
            end.uncut_since <= asked || !self.tells_uses() || self.targets.has_defect(UNNOTICED_CUT);
        Ok(inode.size.max(end.size).max(if is_uncut { 0 } else { stored_size().await? }))
    }

    /// The same for an inode that `place` has led to. [`FsError::NotFound`] if it has left that place meanwhile.
    pub(crate) async fn size_at(&self, place: &Place<T>, seen: (&Inode, Time)) -> Result<u64, FsError> {
        let (object, epoch) = (Some(seen.0.object), self.read_epoch());
        let again =
            async || Ok(self.read_existing(place, object, epoch, akeys_without_data()).await?.inode.size);
        self.size_of_marked(seen, again).await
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
