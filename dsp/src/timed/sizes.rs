//! The size of a marked file: the larger of what its entry has stored, and of where its array ends.
//!
//! Its times are those of the array's newest change, if that is later than the entry's. So they move although a writer dies before it stores them.
//!
//! These are two reads, and a cut may come between them. The old entry and the new array together then tell a size that the file has never had.
//!
//! # Invariants
//!
//! * The entry is read again after the array, unless each shard says that it has punched nothing since before the first read.
//! * If the entry may have been cut meanwhile, the array is asked again. After [`ROUNDS_MAX`] the result lies between two sizes that the file has had.

use daos_dsr::client::{Array, DsrError};
use daos_types::Epoch;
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
        Self { size: inode.size, changed: inode.changed, is_marked: inode.is_being_written() }
    }
}

/// How far the writes of a marked file have come.
#[derive(Clone, Copy)]
pub(crate) struct Reached {
    pub(crate) size: u64,
    /// The time of the newest one, in nanoseconds since 1970; 0 if it is not known.
    pub(crate) written_at: u64,
}

impl Reached {
    pub(crate) fn apply(self, inode: &mut Inode) {
        inode.size = self.size;
        if self.written_at > inode.changed {
            (inode.modified, inode.changed) = (self.written_at, self.written_at);
        }
    }
}

impl<T: Store> Shared<T> {
    /// A marked inode with the times that its writes give it. A change of its attributes builds on that, or it would hide those writes.
    pub(crate) async fn with_time_of_writes(&self, inode: &Inode) -> Result<Inode, FsError> {
        let mut inode = inode.clone();
        match Array::open(&self.targets, inode.object)?.end(Epoch::MAX).await {
            Ok(end) => Reached { size: inode.size, written_at: end.written_at }.apply(&mut inode),
            // A file with a lost part can still get another mode or owner.
            Err(DsrError::ShardLost { .. }) => {}
            Err(error) => return Err(error.into()),
        }
        Ok(inode)
    }

    /// The size of a file whose marked entry was asked for after the moment `asked`. `again` reads that entry again.
    #[boxed]
    pub(crate) async fn size_of_marked(
        &self,
        array: &Array<T>,
        (mut stored, mut asked): (StoredSize, Time),
        again: impl AsyncFn() -> Result<StoredSize, FsError>,
    ) -> Result<Reached, FsError> {
        let (mut size, mut written_at) = (stored.size, 0);
        for _ in 0..ROUNDS_MAX {
            let end = array.end(self.read_epoch()).await?;
            (size, written_at) = (stored.size.max(end.size), end.written_at);
            if end.uncut_since <= asked || !self.tells_uses() || self.targets.has_defect(UNNOTICED_CUT) {
                break;
            }
            asked = self.targets.moment();
            let before = std::mem::replace(&mut stored, again().await?);
            if stored.changed == before.changed || stored.size >= size {
                return Ok(Reached { size: size.max(stored.size), written_at });
            }
            if !stored.is_marked {
                return Ok(Reached { size: stored.size, written_at });
            }
        }
        Ok(Reached { size, written_at })
    }

    /// The same for an inode that `place` has led to. [`FsError::NotFound`] if it has left that place meanwhile.
    pub(crate) async fn size_at(
        &self,
        place: &Place<T>,
        (inode, asked): (&Inode, Time),
    ) -> Result<Reached, FsError> {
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
            if let Some(inode) =
                found.as_mut().map(|found| &mut found.inode).filter(|inode| inode.is_being_written())
            {
                match self.size_at(place, (inode, asked)).await {
                    Err(FsError::NotFound(_)) => continue,
                    reached => reached?.apply(inode),
                }
            }
            return Ok(found);
        }
    }
}
