//! Makes and removes entries, under the locks of their names.

use daos_dsr::client::{Anchor, Array, Record};
use daos_types::{Epoch, ObjectId};
use daos_xstream::{both, boxed};

use super::locks::Turn;
use crate::{
    Directory, FileType, FsError, Inode, directory::Place, error::shown, format::layout::akey, fs::Store,
};

impl<T: Store> Directory<T> {
    /// Adds an entry with the `extra` records beside its attributes. With `is_free` it does not check whether the name exists.
    #[boxed]
    pub(crate) async fn insert_transactional(
        &self,
        name: &[u8],
        inode: &Inode,
        extra: &[Record<'_>],
        is_free: bool,
    ) -> Result<Place<T>, FsError> {
        let turn = self.lock_entry(name).await?;
        self.check_alive()?;
        if !is_free && self.inode(turn.epoch(), name).await?.is_some() {
            return Err(FsError::Exists(shown(name)));
        }
        let encoded = inode.encode();
        let mut records = encoded.records();
        records.extend_from_slice(extra);
        self.change(&turn, self.document.update(turn.epoch(), name, &records)).await?;
        Ok(self.place_of(name))
    }

    /// Removes a file or link. Returns false, and removes nothing, if the name belongs to another object than `expected`.
    #[boxed]
    pub(crate) async fn unlink_transactional(
        &self,
        name: &[u8],
        expected: Option<ObjectId>,
    ) -> Result<bool, FsError> {
        let turn = self.lock_entry(name).await?;
        let inode = self.existing(turn.epoch(), name).await?;
        if expected.is_some_and(|object| object != inode.object) {
            return Ok(false);
        }
        if inode.file_type == FileType::Directory {
            return Err(FsError::IsADirectory(shown(name)));
        }
        self.change(&turn, self.document.remove_dkey(turn.epoch(), name)).await?;
        self.remove_content(&turn, name, &inode).await.map(|()| true)
    }

    /// Removes an empty directory.
    #[boxed]
    pub(crate) async fn rmdir_transactional(&self, name: &[u8]) -> Result<(), FsError> {
        loop {
            let inode = self.existing(self.read_epoch(), name).await?;
            let child = self.child(name, &inode)?;
            let keys = vec![
                ((self.object(), None), false),
                ((self.object(), Some(name.to_vec())), true),
                ((child.object(), None), true),
            ];
            let turn = self.shared.turn(keys).await?;
            // Which directory has the name could change until the locks were held.
            if self.inode(turn.epoch(), name).await?.map(|inode| inode.object) != Some(child.object()) {
                continue;
            }
            child.check_empty(turn.epoch(), name).await?;
            self.change(&turn, self.document.remove_dkey(turn.epoch(), name)).await?;
            child.set_removed();
            return Ok(());
        }
    }

    /// Removes the data of something that is no directory, whose entry is gone. A file that is open under that name can be
    /// read and written no more.
    pub(super) async fn remove_content(
        &self,
        turn: &Turn,
        name: &[u8],
        inode: &Inode,
    ) -> Result<(), FsError> {
        self.forget_open(name);
        if inode.is_being_written() || inode.size > self.shared.first_block() {
            Array::open(&self.shared.targets, inode.object)?.punch(turn.epoch()).await?;
        }
        Ok(())
    }

    /// A file that is open under this name is gone.
    fn forget_open(&self, name: &[u8]) {
        let open = self.shared.transactional.open_files.borrow_mut().remove(&(self.object(), name.to_vec()));
        if let Some(open) = open.and_then(|open| open.upgrade()) {
            open.forget();
        }
    }

    /// A file that is open under `name` has another place.
    pub(super) fn move_open(&self, name: &[u8], to: &Self, to_name: &[u8]) {
        let open = self.shared.transactional.open_files.borrow_mut().remove(&(self.object(), name.to_vec()));
        if let Some(open) = open {
            if let Some(file) = open.upgrade() {
                file.move_to(to, to_name);
            }
            self.shared.transactional.open_files.borrow_mut().insert((to.object(), to_name.to_vec()), open);
        }
    }

    /// Refuses a directory that has entries.
    pub(super) async fn check_empty(&self, epoch: Epoch, name: &[u8]) -> Result<(), FsError> {
        let mut anchor = Some(Anchor::default());
        while let Some(from) = anchor {
            let page = self.document.list_dkeys(epoch, &from, 16).await?;
            for entry in &page.items {
                if self.inode(epoch, entry).await?.is_some() {
                    return Err(FsError::NotEmpty(shown(name)));
                }
            }
            anchor = page.next;
        }
        Ok(())
    }

    /// Notes that the directory is gone.
    pub(super) fn set_removed(&self) {
        self.shared.transactional.removed.borrow_mut().insert(self.object());
        self.shared.transactional.moves.set(self.shared.transactional.moves.get() + 1);
    }

    pub(super) fn check_alive(&self) -> Result<(), FsError> {
        if self.shared.transactional.removed.borrow().contains(&self.object()) {
            return Err(FsError::NotFound(shown(&self.place.dkey)));
        }
        Ok(())
    }

    pub(super) async fn lock_entry(&self, name: &[u8]) -> Result<Turn, FsError> {
        let keys = vec![((self.object(), None), false), ((self.object(), Some(name.to_vec())), true)];
        self.shared.turn(keys).await
    }

    /// Changes an entry, and the directory's own times with it.
    pub(super) async fn change(
        &self,
        turn: &Turn,
        change: impl Future<Output = Result<(), daos_dsr::client::DsrError>>,
    ) -> Result<(), FsError> {
        if !self.shared.options.directory_times || self.moves() != self.shared.transactional.moves.get() {
            // Where the directory's attributes are now is not known any more; its next opening finds out.
            return Ok(change.await?);
        }
        let now = self.shared.now().to_le_bytes();
        let times: [Record<'_>; 2] = [(akey::MTIME, &now), (akey::CTIME, &now)];
        let touch = self.place.document.update(turn.epoch(), &self.place.dkey, &times);
        let (changed, touched) = both(change, touch).await;
        changed?;
        Ok(touched?)
    }
}
