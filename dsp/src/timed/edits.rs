//! Compare-and-swap of names: several entries change in one transaction, if all of them are still as they were seen.
//!
//! Only timed containers have it. A mount stores what it has gathered before the transaction is decided, so its changes count too.

use std::cell::Cell;

use bumpalo::Bump;
use daos_dsm::rpc::object::flags;
use daos_dsr::client::{ARRAY_BYTES_MAX, Array, Change, Condition};
use daos_types::{Epoch, ObjectId};
use daos_xstream::{Defect, boxed, rpc::Status};

use crate::{
    APPEND_BYTES_MAX, Changes, Directory, ExtendedAttributes, File, FileType, Fs, FsError, Inode, Kind,
    NewEntry, Presence, Timestamp,
    attributes::xattrs,
    directory::{Place, entry::Read, making, making::beside, path::check_name},
    error::shown,
    file::{FILE_BYTES_MAX, state::Phase},
    format::{
        folder::{NameChange, OWN_DKEY, PARTS, Touch, alive, subfolder},
        inode::{ALL, InodeInternals, WITH_XATTRS, records_of},
        layout::akey,
    },
    fs::{Shared, Store},
    timed::{
        cuts, has_status, in_use::is_in_use, is_not_empty, is_outdated, names, reserve::is_full, spread,
        transaction::Transaction,
    },
    transactional::TimedOnly,
};

/// A canary: an edit replaces an entry that has changed since it was seen.
pub const BLIND_EDIT: Defect = Defect::Named("blind-edit");

/// A name of a directory, and what it led to when it was seen.
pub struct Seen<T> {
    directory: Directory<T>,
    name: Vec<u8>,
    entry: Option<Read<T>>,
    /// For the next edit.
    reserved: Cell<Option<ObjectId>>,
    /// The size of a file that its [sole writer](crate::file::state::Proof::EntryUnread) has finished, if nobody has read the entry.
    pub(super) sole_size: Option<u64>,
}

/// A part of [`Fs::edit`]. An entry that has a new name already is removed, unless another part moves it away.
pub enum Edit<'a, T> {
    /// The name stays as it is, be it free or taken.
    Keep(&'a Seen<T>),
    /// The entry stays, and its extended attribute of this name gets this value.
    SetXattr(&'a Seen<T>, &'a [u8], &'a [u8]),
    /// The name becomes free. A directory must be empty.
    Remove(&'a Seen<T>),
    /// The name gets a new regular file, with at most [`APPEND_BYTES_MAX`] bytes.
    Create(&'a Seen<T>, &'a NewEntry, &'a [u8]),
    /// The regular file of the first name gets the second one instead.
    Move(&'a Seen<T>, &'a Seen<T>),
    /// The same for a file without hard links whose writers have all finished. It gets these attributes, which include its size.
    Publish(&'a Seen<T>, &'a Seen<T>, &'a Changes),
}

impl<'a, T> Edit<'a, T> {
    fn source(&self) -> Option<&'a Seen<T>> {
        match *self {
            Self::Move(from, _) | Self::Publish(from, ..) => Some(from),
            _ => None,
        }
    }

    fn target(&self) -> &'a Seen<T> {
        match *self {
            Self::Keep(at)
            | Self::SetXattr(at, ..)
            | Self::Remove(at)
            | Self::Create(at, ..)
            | Self::Move(_, at)
            | Self::Publish(_, at, _) => at,
        }
    }
}

impl<T: Store> Seen<T> {
    /// The directory of the name.
    pub fn directory(&self) -> &Directory<T> {
        &self.directory
    }

    /// The name.
    pub fn name(&self) -> &[u8] {
        &self.name
    }

    /// `None` if the name was free. The size of a file that is being written may be more.
    pub fn inode(&self) -> Option<&Inode> {
        self.entry.as_ref().map(|entry| &entry.inode)
    }

    /// The first bytes of a file: those that are stored with its entry.
    pub fn first_bytes(&self) -> &[u8] {
        self.entry.as_ref().map_or(&[], |entry| entry.stored.first())
    }

    /// The extended attributes.
    pub fn xattrs(&self) -> Result<ExtendedAttributes, FsError> {
        xattrs::parse(&self.name, self.entry.as_ref().map_or(&[], |entry| entry.stored.xattrs()))
    }

    /// Opens the file that was seen. `None` if it has lost the name meanwhile.
    #[boxed]
    pub async fn open(&self) -> Result<Option<File<T>>, FsError> {
        let file = File::reopen(&self.directory, &self.name, &self.file()?.inode)?;
        Ok(file.0.begin_use().await?.then_some(file))
    }

    /// The object of the file that the next edit of this name makes, if that is [`Edit::Create`]. Of `new`, only the options count.
    #[boxed]
    pub async fn reserve(&self, new: &NewEntry) -> Result<ObjectId, FsError> {
        let object =
            self.directory.new_inode(&self.name, &NewEntry::new(Kind::File, new.attributes)).await?.object;
        self.reserved.set(Some(object));
        Ok(object)
    }

    fn file(&self) -> Result<&Read<T>, FsError> {
        let entry = self.entry.as_ref().ok_or_else(|| FsError::NotFound(shown(&self.name)))?;
        entry.inode.check_regular(&self.name).map(|()| entry)
    }

    fn is(&self, other: &Self) -> bool {
        (self.directory.object(), &self.name) == (other.directory.object(), &other.name)
    }
}

impl<T: Store> Directory<T> {
    /// Reads all of an entry, in one request if it is there. Symbolic links are not followed.
    #[boxed]
    pub async fn look(&self, name: &[u8]) -> Result<Seen<T>, FsError> {
        let free = self.presume_free(name)?;
        Ok(Seen { entry: self.shared.read(&self.place_of(name), self.read_epoch(), &ALL).await?, ..free })
    }

    /// The same as [`look`](Self::look) finds of a free name, without a request.
    pub fn presume_free(&self, name: &[u8]) -> Result<Seen<T>, FsError> {
        check_name(name)?;
        Ok(Seen {
            directory: self.clone(),
            name: name.to_vec(),
            entry: None,
            reserved: Cell::default(),
            sole_size: None,
        })
    }

    /// The attributes of an entry with its extended ones, or `None` for a free name. A directory's times may be later.
    #[boxed]
    pub async fn describe(&self, name: &[u8]) -> Result<Option<(Inode, ExtendedAttributes)>, FsError> {
        check_name(name)?;
        let Some(found) = self.shared.read_with_size(&self.place_of(name), WITH_XATTRS).await? else {
            return Ok(None);
        };
        Ok(Some((found.inode, xattrs::parse(name, found.stored.xattrs())?)))
    }
}

impl<T: Store> File<T> {
    /// Ends the writing of a file from [`Directory::create_unnamed`], for [`Edit::Publish`]. The file must stay open until then.
    #[boxed]
    pub async fn finish(&self) -> Result<Seen<T>, FsError> {
        let place = self.0.tracker.place()?;
        // It has not been linked.
        let is_there =
            |entry: &Read<T>| (entry.at.document.id(), &entry.at.dkey) == (place.document.id(), &place.dkey);
        // After an edit that was refused, it is finished again. Any write since then has left the phase `Clean`.
        let is_idle = self.0.state.phase() == Phase::Clean && !self.0.state.has_writes_in_flight();
        let again = || self.0.remembered.as_finished().filter(|_| is_idle);
        let sole = self
            .0
            .as_sole_writer()
            .or_else(again)
            .filter(|(entry, _)| self.0.remembered.is_whole() && is_there(entry));
        let (entry, sole_size) = match sole.and_then(|(entry, size)| Some((entry.after(&[])?, size))) {
            Some((entry, size)) => (entry, Some(size)),
            None => (self.0.shared.read_existing(&place, Some(self.object()), Epoch::MAX, &ALL).await?, None),
        };
        self.0.forget_writes();
        self.0.remembered.note_finished(sole_size);
        let (directory, name) = (self.0.parent(&entry.at)?, entry.at.dkey.clone());
        Ok(Seen { directory, name, entry: Some(entry), reserved: Cell::default(), sole_size })
    }
}

/// One attempt at an edit.
struct Attempt<'a, T> {
    shared: &'a Shared<T>,
    transaction: Transaction<'a>,
    now: u64,
    /// One of the files may be open.
    in_use: bool,
    /// The first source has this size if nobody has read its entry, which is a condition of the first step.
    sole: Option<(ObjectId, u64)>,
}

impl<T: Store> Attempt<'_, T> {
    fn touch(&mut self, at: &Place<T>, change: NameChange) -> Result<(), FsError> {
        match self.shared.is_orphan(at) {
            true => Ok(()),
            false => self.shared.touch(&mut self.transaction, at, Touch::at(self.now), change),
        }
    }

    /// Each change of an inode gives it another time of change.
    fn require_unchanged(&mut self, entry: &Read<T>) -> Result<(), FsError> {
        self.transaction.at(&entry.at, entry.stored.same(crate::timed::entry_change::STATE), Change::Nothing)
    }

    fn take_source(&mut self, entry: &Read<T>) -> Result<(), FsError> {
        self.require_unchanged(entry)?;
        self.touch(entry.name_at(), NameChange::default())?;
        self.transaction.take_name(entry)
    }

    /// Frees the target of an edit unless it is kept, and returns its place.
    async fn clear_target(&mut self, edit: &Edit<'_, T>, is_moved_away: bool) -> Result<Place<T>, FsError> {
        let seen = edit.target();
        let Some(entry) = &seen.entry else {
            let at = names::place_to_add(&seen.directory, &seen.name).await?;
            if matches!(edit, Edit::Keep(_) | Edit::Remove(_)) {
                // A folder that has spread could have the name elsewhere.
                let conditions = [alive(), vec![Condition::Free(PARTS)]].concat();
                self.transaction.add(&at.document.step(OWN_DKEY, conditions, Change::Nothing)?);
                self.transaction.at(&at, vec![self.shared.form().absent()], Change::Nothing)?;
            } else {
                self.touch(&at, NameChange { is_new: true, ..NameChange::default() })?;
            }
            return Ok(at);
        };
        match edit {
            _ if is_moved_away => {}
            Edit::Keep(_) | Edit::SetXattr(..) => {
                self.require_unchanged(entry)?;
                if entry.pointer.is_some() {
                    self.transaction.at(entry.name_at(), entry.same_name(&[]), Change::Nothing)?;
                }
            }
            _ if self.shared.targets.has_defect(BLIND_EDIT) => {
                self.transaction.remove(entry.name_at(), Vec::new())?
            }
            Edit::Create(..) | Edit::Move(..) | Edit::Publish(..)
                if entry.inode.file_type == FileType::Directory =>
            {
                return Err(FsError::IsADirectory(shown(&seen.name)));
            }
            _ => {
                self.require_unchanged(entry)?;
                self.touch(
                    entry.name_at(),
                    NameChange { leaves: subfolder(&entry.inode), ..NameChange::default() },
                )?;
                Box::pin(self.shared.remove_name(&mut self.transaction, entry, self.in_use)).await?;
            }
        }
        Ok(entry.name_at().clone())
    }

    /// Gives the target of an edit its entry. Returns the inode of that.
    async fn fill_target(
        &mut self,
        edit: &Edit<'_, T>,
        at: &Place<T>,
        reserved: Option<ObjectId>,
    ) -> Result<Option<Inode>, FsError> {
        let shared = self.shared;
        let absent = edit.target().entry.is_none().then(|| shared.form().absent()).into_iter().collect();
        let (inode, first, xattrs) = match *edit {
            Edit::Keep(_) | Edit::Remove(_) => return Ok(None),
            Edit::SetXattr(seen, name, value) => {
                let entry = seen.entry.as_ref().ok_or_else(|| FsError::NotFound(shown(&seen.name)))?;
                let changes = Changes::of_xattr((name, Some(value)), Presence::Any);
                let mut fields =
                    changes.applied(&seen.name, &entry.inode, self.now)?.fields_unlike(&entry.inode);
                fields.extend(
                    changes.xattrs_applied(&seen.name, entry.stored.xattrs())?.map(|all| (akey::XATTRS, all)),
                );
                let (same, written) = entry.stored.change(&[akey::CTIME, akey::XATTRS], &records_of(&fields));
                return self.transaction.at(&entry.at, same, Change::Set(&written.records())).map(|()| None);
            }
            Edit::Move(from, _) => {
                shared.arrive(&mut self.transaction, from.file()?, (at, absent), (self.now, self.in_use))?;
                return Ok(from.inode().cloned());
            }
            Edit::Create(to, new, data) => {
                if new.kind != Kind::File || data.len() > APPEND_BYTES_MAX || new.size_min > FILE_BYTES_MAX {
                    return Err(FsError::Invalid(format!(
                        "{}: an edit makes only small regular files",
                        shown(&to.name)
                    )));
                }
                let mut inode = making::new_inode_with(&to.directory, &to.name, new, reserved).await?;
                inode.size = new.size_min.max(data.len() as u64);
                inode.set_dense(new.size_min <= data.len() as u64);
                let (first, rest) = data.split_at(data.len().min(shared.first_block() as usize));
                if !rest.is_empty() {
                    let array = Array::open(&shared.targets, inode.object)?;
                    array
                        .steps_to_write(shared.first_block(), rest)
                        .await?
                        .iter()
                        .for_each(|step| self.transaction.add(step));
                }
                (stamped(inode, new.modified), first, xattrs::encode_new(&new.xattrs)?)
            }
            Edit::Publish(from, _, changes) => {
                let entry = from.file()?;
                let Some(size) = changes.size.filter(|_| entry.pointer.is_none()) else {
                    return Err(FsError::Invalid(format!(
                        "{}: publishing needs a size, and no hard link",
                        shown(&from.name)
                    )));
                };
                let mut inode = changes.applied(&from.name, &entry.inode, self.now)?;
                inode.set_writing(false);
                let array = Array::open(&shared.targets, inode.object)?;
                let reached = match self.sole.filter(|(object, _)| *object == inode.object) {
                    Some((_, reached)) => reached,
                    None => array.size(Epoch::MAX).await?,
                };
                if reached > size {
                    let beyond = size.max(shared.first_block())..ARRAY_BYTES_MAX;
                    let steps = cuts::steps_to_cut_at_once((&array, &from.name), beyond).await?;
                    steps.iter().for_each(|step| self.transaction.add(step));
                }
                // The new note takes the place of the one that has an orphan removed.
                shared.tell_move(
                    &mut self.transaction,
                    &inode,
                    (self.in_use || shared.is_orphan(&entry.at)).then_some(at),
                )?;
                let (first, xattrs) = (entry.stored.first(), entry.stored.xattrs());
                let xattrs = changes.xattrs_applied(&from.name, xattrs)?.unwrap_or_else(|| xattrs.to_vec());
                (stamped(inode, changes.modified), first.get(..size as usize).unwrap_or(first), xattrs)
            }
        };
        let encoded = inode.encode();
        let records = [encoded.records(), beside(&inode, first, &xattrs)].concat();
        self.transaction.at(at, absent, Change::Set(&shared.form().new_entry(&records).records()))?;
        Ok(Some(inode))
    }
}

/// A file whose edit states its time of modification gets a stamp. So its version also ends if a client that knows no stamps puts that time back.
fn stamped(mut inode: Inode, modified: Option<Timestamp>) -> Inode {
    if let Some(time) = modified {
        inode.set_content_version(Inode::first_content_version(time));
    }
    inode
}

/// Whether edits need room and quota. Targets would take a replacement for a removal, which may use their reserve.
fn adds<T>(edits: &[Edit<'_, T>]) -> bool {
    // An empty file may go with a name that becomes free, so that a deletion can leave a marker.
    let frees_name = edits
        .iter()
        .any(|edit| edit.source().is_some() || matches!(edit, Edit::Remove(at) if at.entry.is_some()));
    edits.iter().any(|edit| match edit {
        Edit::Create(at, new, data) => {
            !data.is_empty() || !new.xattrs.is_empty() || at.entry.is_none() && !frees_name
        }
        _ => false,
    })
}

/// Whether edits that [add](adds) nothing are a deletion: a name becomes free, and no new bytes get one.
fn deletes<T>(edits: &[Edit<'_, T>]) -> bool {
    let frees_name = |edit: &Edit<'_, T>| match edit {
        Edit::Move(..) => true,
        Edit::Remove(at) => at.entry.is_some(),
        _ => false,
    };
    edits.iter().any(frees_name) && !edits.iter().any(|edit| matches!(edit, Edit::Publish(..)))
}

/// Refuses edits that contradict each other.
fn check<T: Store>(edits: &[Edit<'_, T>]) -> Result<(), FsError> {
    for (index, edit) in edits.iter().enumerate() {
        let collides = |other: &Edit<'_, T>| {
            other.target().is(edit.target())
                || other.source().zip(edit.source()).is_some_and(|(one, other)| one.is(other))
        };
        if edits[..index].iter().any(collides) {
            return Err(FsError::Invalid(format!("{}: two edits of one name", shown(&edit.target().name))));
        }
    }
    Ok(())
}

impl<T: Store> Fs<T> {
    /// Makes all edits at once, and durably. False if a name has changed or its directory has gone: nothing was done, so look again.
    ///
    /// Fails with [`FsError::NotFound`] if a crash of its engine has removed a file that is to be published.
    #[boxed]
    pub async fn edit(&self, edits: &[Edit<'_, T>]) -> Result<bool, FsError> {
        let shared = &*self.0;
        shared.check_writable()?;
        shared.require(TimedOnly::Edits)?;
        check(edits)?;
        shared.use_features().await?;
        let sources = || edits.iter().filter_map(Edit::source);
        let is_moved_away = |edit: &Edit<'_, T>| sources().any(|from| from.is(edit.target()));
        let reserved: Vec<_> = edits.iter().map(|edit| edit.target().reserved.take()).collect();
        let sole = sources().next().and_then(|from| Some((from.inode()?.object, from.sole_size?)));
        let (mut in_use, mut sole) = (false, sole.filter(|_| !adds(edits) && !deletes(edits)));
        loop {
            let arena = Bump::new();
            let mut attempt =
                Attempt { shared, transaction: Transaction::new(&arena), now: shared.now(), in_use, sole };
            sources().try_for_each(|from| attempt.take_source(from.file()?))?;
            let mut filled = Vec::with_capacity(edits.len());
            for (edit, reserved) in edits.iter().zip(&reserved) {
                let at = match attempt.clear_target(edit, is_moved_away(edit)).await {
                    Err(FsError::Exists(_)) => return Ok(false),
                    at => at?,
                };
                filled.push((attempt.fill_target(edit, &at, *reserved).await?, at));
            }
            let outcome = match adds(edits) {
                false if sole.is_some() => {
                    attempt.transaction.commit_sole(&shared.targets, &[flags::UNREAD]).await
                }
                true => attempt.transaction.commit_adding(&shared.targets).await,
                false => match attempt.transaction.commit(&shared.targets).await {
                    Err(error) if is_full(&error) && deletes(edits) => {
                        Box::pin(attempt.transaction.commit_removing(&shared.targets)).await
                    }
                    outcome => outcome,
                },
            };
            match outcome {
                Ok(()) => {}
                Err(error) if is_in_use(&error) && !in_use => {
                    in_use = true;
                    continue;
                }
                Err(error) if has_status(&error, Status::CHANGED) && sole.is_some() => {
                    sole.take()
                        .and_then(|(object, _)| shared.opened(object))
                        .inspect(|open| open.remembered.forget());
                    continue;
                }
                Err(error) if is_not_empty(&error) => {
                    return Err(FsError::NotEmpty(shown(&edits[0].target().name)));
                }
                Err(error) if is_outdated(&error) => {
                    for from in sources() {
                        self.0.check_not_leaving(from.file()?, &error).await?;
                    }
                    break;
                }
                Err(error) => return Err(error.into()),
            }
            for (edit, (_, at)) in edits.iter().zip(&filled) {
                if let Some(gone) = edit
                    .target()
                    .inode()
                    .filter(|_| !is_moved_away(edit) && !matches!(edit, Edit::Keep(_) | Edit::SetXattr(..)))
                {
                    shared.note_removed(gone, in_use);
                }
                edit.source()
                    .and_then(|from| from.entry.as_ref())
                    .inspect(|entry| shared.note_moved(entry, at));
            }
            for (edit, (inode, _)) in edits.iter().zip(&filled) {
                if let Some(inode) = inode.as_ref().filter(|_| edit.target().entry.is_none()) {
                    spread::spread_if_due(&edit.target().directory, inode.object).await;
                }
            }
            return Ok(true);
        }
        // A directory may have spread, or a rollback has taken its parts.
        for free in edits.iter().map(Edit::target).filter(|seen| seen.entry.is_none()) {
            match shared.parts.known(free.directory.object()) {
                None => drop(shared.parts.of(&free.directory.document).await?),
                Some(_) => drop(names::check_there(&free.directory).await),
            }
        }
        Ok(false)
    }
}
