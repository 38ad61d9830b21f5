//! Files that somebody has open, in a timed container: others remove and move them, and he works on.
//!
//! # Invariants
//!
//! * A mount tells a file's [home](crate::format::layout::number_with_home) before it opens or makes the file, and after it has closed it. So no data goes
//!   away that somebody still reads.
//! * Who removes or moves a file that nobody uses, says so in the transaction. It is refused if somebody does. Then the file is
//!   moved to the [orphans](crate::format::layout::orphans_object) instead of removed, and a note says where it is now.
//! * The use of a writer is stored no later than its first write is acknowledged, or its write lease ends. So no crash forgets it.
//! * The target removes an orphan when its last user has closed it, or is dead.

use std::rc::Rc;

use daos_dsr::client::{Change, Condition, Document, DsrError, Punch, Record};
use daos_types::ObjectId;
use daos_xstream::rpc::Status;

use crate::{
    FileType, FsError, Inode,
    directory::{Place, entry::Read},
    errno,
    file::OpenFile,
    format::{
        inode::{ALL, akeys_without_data},
        layout,
    },
    fs::{Shared, Store},
    timed::{PLACE, has_status, transaction::Transaction},
};

impl<T: Store> OpenFile<T> {
    /// Keeps others from removing the data of a file that was found. False if it has gone meanwhile.
    pub(crate) async fn begin_use(&self) -> Result<bool, FsError> {
        Ok(self.begin_use_and_read().await?.is_some())
    }

    /// The same with `None` for false. Otherwise it returns the entry, if it has had to read it.
    pub(crate) async fn begin_use_and_read(&self) -> Result<Option<Option<Rc<Read<T>>>>, FsError> {
        if !self.shared.tells_uses() || self.tracker.is_protected() {
            return Ok(Some(None));
        }
        if !self.tracker.tell_use().await? {
            return Ok(None);
        }
        let found = self.entry().await;
        match &found {
            // It was linked before the use began, so no note says where its inode is.
            Ok(found) if found.pointer.is_some() => *self.tracker.place.borrow_mut() = Some(found.at.clone()),
            Ok(_) => {}
            // A claim has come in between.
            Err(FsError::NotFound(_)) if self.tracker.is_protected() => {}
            Err(FsError::NotFound(_)) => {
                self.tracker.in_use.borrow_mut().take();
                return Ok(None);
            }
            Err(error) => return Err(error.clone()),
        }
        self.tracker.may_be_gone.set(false);
        Ok(Some(found.ok()))
    }
}

/// Whether a transaction was refused because somebody has a file open.
pub(crate) fn is_in_use(error: &DsrError) -> bool {
    matches!(error, DsrError::Target { status, .. } if Status(*status) == Status::IN_USE)
}

/// What a note tells the users of a file that has moved: the directory's document, and the name in it.
fn encode_place<T: Store>(place: &Place<T>) -> Vec<u8> {
    [&place.document.id().to_bytes()[..], &place.dkey].concat()
}

impl<T: Store> Shared<T> {
    /// Whether targets know what this mount has open.
    pub(crate) fn tells_uses(&self) -> bool {
        self.is_timed() && self.options.read_at.is_none()
    }

    /// Adds the step that moves a file for its users, this mount among them: refused if there are some, unless they are told the new place.
    pub(crate) fn tell_move(
        &self,
        transaction: &mut Transaction<'_>,
        inode: &Inode,
        told: Option<&Place<T>>,
    ) -> Result<(), FsError> {
        if inode.file_type == FileType::File {
            self.step_to_yield(inode.object)?.iter().for_each(|step| transaction.add(step));
            let place = told.map(encode_place);
            transaction.add(&match &place {
                None => {
                    self.uses.step_for_users(inode.object, vec![Condition::Unused(0)], Change::Nothing)?
                }
                Some(place) => {
                    self.uses.step_for_users(inode.object, Vec::new(), Change::Note(place, &[]))?
                }
            });
        }
        Ok(())
    }

    pub(crate) fn is_orphan(&self, place: &Place<T>) -> bool {
        place.document.id() == layout::orphans_object(self.superblock.options.directory_class)
    }

    /// After an attempt to name a file has met `refusal`: refuses for good an orphan that is removed, or whose removal has begun.
    pub(crate) async fn check_not_leaving(
        self: &Rc<Self>,
        entry: &Read<T>,
        refusal: &DsrError,
    ) -> Result<(), FsError> {
        if !self.is_orphan(&entry.at) || !has_status(refusal, Status::CHANGED) {
            return Ok(());
        }
        // An orphan has a note for as long as it lasts.
        let has_note = match self.uses.begin_use(entry.inode.object).await {
            Err(error) if error.errno() == errno::ENOENT => Ok(false),
            begun => begun.map(|(_, place)| place.is_some()),
        };
        self.uses.end_uses_soon();
        has_note?
            .then_some(())
            .ok_or_else(|| FsError::NotFound("the file without a name was removed".to_owned()))
    }

    /// Adds the steps that keep a file with these records for its users. Returns its place among the orphans.
    pub(crate) fn keep_orphan(
        &self,
        transaction: &mut Transaction<'_>,
        file: ObjectId,
        records: &[Record<'_>],
    ) -> Result<Place<T>, FsError> {
        let orphans = layout::orphans_object(self.superblock.options.directory_class);
        let at = Place {
            document: Rc::new(Document::open(&self.targets, orphans)?),
            dkey: file.to_string().into_bytes(),
        };
        transaction.at(&at, Vec::new(), Change::Set(records))?;
        let entry = at.document.step(&at.dkey, Vec::new(), Change::Remove(Punch::Dkey(&at.dkey)))?;
        self.free_after_last_use(transaction, (file, &encode_place(&at)), entry)?;
        Ok(at)
    }

    /// Adds the steps that remove a name, and with the last name its inode. They are refused while a file is in use, unless the
    /// caller expects that and has read [`akeys_to_move`].
    pub(crate) async fn remove_name(
        &self,
        transaction: &mut Transaction<'_>,
        entry: &Read<T>,
        in_use: bool,
    ) -> Result<(), FsError> {
        let inode = &entry.inode;
        self.step_to_yield(inode.object)?.iter().for_each(|step| transaction.add(step));
        if entry.pointer.is_some() {
            transaction.remove(entry.name_at(), entry.same_name(&[]))?;
            if inode.links() > 1 {
                return self.count_links(transaction, entry, inode.links() - 1).map(drop);
            }
        }
        transaction.remove(&entry.at, entry.stored.same(if in_use { &ALL } else { PLACE }))?;
        match inode.file_type {
            FileType::Directory => self.end_folder(transaction, inode.object).await,
            FileType::Symlink => Ok(()),
            FileType::File if in_use => {
                self.keep_orphan(transaction, inode.object, &entry.stored.records()).map(drop)
            }
            FileType::File => self.remove_data(transaction, entry).await,
        }
    }

    /// After a name was removed: a handle of this mount that is no use finds the file no more.
    pub(crate) fn note_removed(&self, inode: &Inode, in_use: bool) {
        if let Some(open) = self.opened(inode.object).filter(|_| !in_use && inode.links() == 1) {
            open.tracker.forget();
        }
    }
}

/// Akeys to read of an entry that is to go. All of them if it goes to the orphans.
pub(crate) fn akeys_to_move(in_use: bool) -> &'static [&'static [u8]] {
    if in_use { &ALL } else { akeys_without_data() }
}
