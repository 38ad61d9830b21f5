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
    timed::{
        PLACE, has_status,
        transaction::Transaction,
        uses::{InUse, UseState},
    },
};

/// How often a file is looked for that others move all the time.
const MOVES_MAX: usize = 100;

impl<T: Store> OpenFile<T> {
    /// Whether its use has begun, and the file was there then.
    pub(crate) fn is_protected(&self) -> bool {
        self.in_use.borrow().as_ref().is_some_and(|in_use| in_use.state.get() == UseState::Held)
            && !self.may_be_gone.get()
    }

    /// Its use, if that has begun and a crash could forget it.
    pub(crate) fn unstored_use(&self) -> Option<Rc<InUse>> {
        let in_use = self.in_use.borrow();
        in_use
            .as_ref()
            .filter(|in_use| in_use.state.get() == UseState::Held && !in_use.is_stored.get())
            .cloned()
    }

    /// Whether it has a use that no crash forgets.
    pub(crate) fn is_use_stored(&self) -> bool {
        self.in_use
            .borrow()
            .as_ref()
            .is_some_and(|in_use| in_use.state.get() == UseState::Held && in_use.is_stored.get())
    }

    /// The file is opened once more, and was just found at `place`. If a crash may have forgotten its use, that has to begin again.
    pub(crate) fn reopen_at(&self, place: Place<T>) {
        if self.unstored_use().is_some_and(|in_use| in_use.is_doubtful(&self.shared)) {
            self.may_be_gone.set(true);
            self.place.replace(Some(place));
        }
    }

    /// Like [`claim`](Self::claim), and no crash forgets the use.
    pub(crate) async fn claim_to_write(&self) -> Result<(), FsError> {
        if !self.is_use_stored() {
            self.may_be_gone.set(!self.is_protected());
            let in_use = self.shared.use_of(self.object());
            self.in_use.replace(Some(in_use.clone()));
            in_use.store(&self.shared).await?;
        }
        self.may_be_gone.set(false);
        Ok(())
    }

    /// Keeps others from removing the data of a file that was found. False if it has gone meanwhile.
    pub(crate) async fn begin_use(&self) -> Result<bool, FsError> {
        Ok(self.begin_use_and_read().await?.is_some())
    }

    /// The same with `None` for false. Otherwise it returns the entry, if it has had to read it.
    pub(crate) async fn begin_use_and_read(&self) -> Result<Option<Option<Rc<Read<T>>>>, FsError> {
        if !self.shared.tells_uses() || self.is_protected() {
            return Ok(Some(None));
        }
        if !self.tell_use().await? {
            return Ok(None);
        }
        let found = self.entry().await;
        match &found {
            // It was linked before the use began, so no note says where its inode is.
            Ok(found) if found.pointer.is_some() => *self.place.borrow_mut() = Some(found.at.clone()),
            Ok(_) => {}
            // A claim has come in between.
            Err(FsError::NotFound(_)) if self.is_protected() => {}
            Err(FsError::NotFound(_)) => {
                self.in_use.borrow_mut().take();
                return Ok(None);
            }
            Err(error) => return Err(error.clone()),
        }
        self.may_be_gone.set(false);
        Ok(Some(found.ok()))
    }

    /// The same under a lease of its entry, where the file cannot have gone.
    pub(crate) async fn claim(&self) -> Result<(), FsError> {
        if !self.is_protected() && self.tell_use().await? {
            self.may_be_gone.set(false);
        }
        Ok(())
    }

    /// Tells the target of a file that was found. False if the file is on its way out. Somebody may remove it until the target knows,
    /// so it has to be looked for afterwards. From then on a note says where it has gone.
    pub(crate) async fn tell_use(&self) -> Result<bool, FsError> {
        self.may_be_gone.set(!self.is_protected());
        let (in_use, moved) = match self.shared.begin_use(self.object()).await {
            Err(error) if error.errno() == errno::ENOENT => return Ok(false),
            begun => begun?,
        };
        if moved.is_some() {
            *self.place.borrow_mut() = moved;
        }
        *self.in_use.borrow_mut() = Some(in_use);
        Ok(true)
    }

    /// Looks at the entry, and again where it is now if others have moved it.
    pub(crate) async fn wherever<R>(
        &self,
        look: impl AsyncFn(&Place<T>) -> Result<R, FsError>,
    ) -> Result<R, FsError> {
        let mut moves = 0;
        loop {
            let place = self.place()?;
            match look(&place).await {
                Err(FsError::NotFound(_)) if moves < MOVES_MAX && self.look_around(&place).await? => {
                    moves += 1
                }
                looked => return looked,
            }
        }
    }

    /// Whether the file may be found elsewhere than at `from`, or there again.
    async fn look_around(&self, from: &Place<T>) -> Result<bool, FsError> {
        if self.in_use.borrow().is_none() {
            return Ok(false);
        }
        let now = self.place()?;
        if (now.document.id(), &now.dkey) != (from.document.id(), &from.dkey) {
            return Ok(true);
        }
        let moved = match self.shared.begin_use(self.object()).await {
            // An engine that has restarted may have forgotten this use, and removes the file.
            Err(error) if error.errno() == errno::ENOENT => return Ok(false),
            begun => begun?.1,
        };
        let found = moved.is_some();
        if found {
            *self.place.borrow_mut() = moved;
        }
        Ok(found)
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

    /// Uses a file from now on. Also returns its place, if somebody has moved it while others used it.
    pub(crate) async fn begin_use(
        self: &Rc<Self>,
        file: ObjectId,
    ) -> Result<(Rc<InUse>, Option<Place<T>>), FsError> {
        self.end_uses_soon();
        // Made first: if nobody waits for the answer any more the use ends all the same.
        let in_use = self.use_of(file);
        let told = in_use.tell(self).await?;
        if told.is_empty() {
            return Ok((in_use, None));
        }
        let place = told.split_at_checked(24).and_then(|(directory, name)| {
            ObjectId::from_bytes(directory).map(|directory| (directory, name.to_vec()))
        });
        let (directory, dkey) =
            place.ok_or_else(|| FsError::Corrupt("the note about a file makes no sense".to_owned()))?;
        let document = Rc::new(Document::open(&self.targets, directory)?);
        Ok((in_use, Some(Place { document, dkey })))
    }

    /// The number of this mount's use of a file; 0 if it does not use it.
    pub(crate) fn user_of(&self, file: ObjectId) -> u64 {
        self.uses.of(file).map_or(0, |own| own.number)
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
                None => self.step_for_users(inode.object, vec![Condition::Unused(0)], Change::Nothing)?,
                Some(place) => self.step_for_users(inode.object, Vec::new(), Change::Note(place, &[]))?,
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
        let has_note = match self.begin_use(entry.inode.object).await {
            Err(error) if error.errno() == errno::ENOENT => Ok(false),
            begun => begun.map(|(_, place)| place.is_some()),
        };
        self.end_uses_soon();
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
            open.forget();
        }
    }
}

/// Akeys to read of an entry that is to go. All of them if it goes to the orphans.
pub(crate) fn akeys_to_move(in_use: bool) -> &'static [&'static [u8]] {
    if in_use { &ALL } else { akeys_without_data() }
}
