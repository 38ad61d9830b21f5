//! The name space of a timed container: many processes change one tree, and do not notice each other.
//!
//! # Invariants
//!
//! * Every call is one transaction: all of its steps are made, or none, whoever dies. So the tree is whole at any moment.
//! * A transaction states what it was built upon. If that has changed meanwhile it is refused, and built anew.
//! * A directory is there as long as its own document says so ([`ALIVE`]). Who makes something in it, sees to that in the
//!   same transaction.

use std::rc::Rc;

use bumpalo::Bump;
use daos_dsr::client::{ARRAY_BYTES_MAX, Array, Change, Document, DsrError, Record};
use daos_types::{Epoch, ObjectId};
use daos_xstream::rpc::Status;

use crate::{
    Changes, Directory, FileType, FsError, Inode,
    directory::Place,
    directory::entry::fetch_entry,
    error::shown,
    format::{
        folder::{ALIVE, NEW_FOLDER, NameChange, OWN_DKEY, PARTS, Touch, UP, alive, subfolder, up_to},
        inode::{ALL, akeys_without_data, records_of},
        layout::{FileOptions, WRITING, akey},
        shrinking::shrunk,
    },
    fs::{Shared, Store},
    timed::{
        attempts::Attempts,
        in_use::{akeys_to_move, is_in_use},
        transaction::Transaction,
        uses::{InUse, UseState},
    },
};

pub(crate) mod appends;
pub(crate) mod attempts;
pub(crate) mod closing;
pub(crate) mod cuts;
pub(crate) mod edits;
pub(crate) mod entry_change;
pub(crate) mod file_locks;
mod folders;
mod freeing;
pub(crate) mod in_use;
pub(crate) mod links;
mod old_names;
pub(crate) mod opening;
pub(crate) mod remembered;
pub(crate) mod rename;
mod reserve;
pub(crate) mod sizes;
pub(crate) mod spread;
pub(crate) mod timed_file;
pub(crate) mod transaction;
pub(crate) mod uses;

/// The akeys that say which file an entry is, and where its bytes lie.
pub(crate) const PLACE: &[&[u8]] = &[akey::OBJECT, akey::SIZE, akey::FLAGS, akey::EXTRA];

/// A time of modification that is so close to the time of its call stands for the present.
const PRESENT_NS: u64 = 1_000_000_000;

/// Whether a transaction has to be built anew, because what it was built upon has changed.
pub(crate) fn is_outdated(error: &DsrError) -> bool {
    match error {
        DsrError::StaleMap { .. } => true,
        DsrError::Target { status, in_doubt, .. } => match Status(*status) {
            Status::CHANGED | Status::EXISTS => true,
            Status::TRY_AGAIN => !in_doubt,
            _ => false,
        },
        _ => false,
    }
}

pub(crate) fn has_status(error: &DsrError, wanted: Status) -> bool {
    matches!(error, DsrError::Target { status, .. } if Status(*status) == wanted)
}

pub(crate) fn is_not_empty(error: &DsrError) -> bool {
    has_status(error, Status::NOT_EMPTY)
}

/// When a name counts as taken, after a transaction that adds it has found some key taken.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Taken {
    /// When its entry was read.
    Checked,
    /// At once, although the folder may only have spread. The caller reads the entry next.
    Presumed,
}

/// The flags of an entry.
pub(crate) fn flags_of(options: FileOptions, writing: bool) -> [u8; 4] {
    (options.to_flags() | if writing { WRITING } else { 0 }).to_le_bytes()
}

impl<T: Store> Directory<T> {
    /// Refuses a directory that was removed.
    pub(crate) async fn check_there(&self) -> Result<(), FsError> {
        let mut own = self.document.fetch(self.read_epoch(), OWN_DKEY, &[ALIVE, PARTS]).await?;
        self.shared.check_parts(self.object(), own.pop().and_then(|parts| parts.value()).as_deref());
        match own.into_iter().any(|fetched| fetched.value().is_some()) {
            true => Ok(()),
            false => Err(FsError::NotFound("the folder was removed".to_owned())),
        }
    }

    /// Where a new entry of this name goes. Refuses a name that a folder has from before it spread.
    pub(crate) async fn place_to_add(&self, name: &[u8]) -> Result<Place<T>, FsError> {
        let Some(parts) = self.shared.known_parts(self.object()) else { return Ok(self.place_of(name)) };
        if parts.old_names().may_have(&self.document, name).await? {
            let own =
                fetch_entry(self.shared.form(), &self.document, Epoch::MAX, name, &[akey::MODE]).await?;
            if own.get(akey::MODE).is_some() {
                return Err(FsError::Exists(shown(name)));
            }
        }
        Ok(parts.place_of(name))
    }

    /// After a transaction that adds a name was refused: refuses for good if the name is taken, or the folder has gone.
    pub(crate) async fn check_free(&self, name: &[u8]) -> Result<(), FsError> {
        match self.inode(self.read_epoch(), name).await? {
            Some(_) => Err(FsError::Exists(shown(name))),
            None => self.check_there().await,
        }
    }

    /// Makes an entry; there must be none of this name. A file may be in use from the beginning, and have `data` behind its first block.
    /// Returns where the entry lies.
    pub(crate) async fn insert_timed(
        &self,
        name: &[u8],
        inode: &Inode,
        contents: (&[Record<'_>], &[u8]),
        manner: (Option<&InUse>, Touch),
    ) -> Result<Place<T>, FsError> {
        self.insert_unless_taken(name, inode, contents, manner, Taken::Checked).await
    }

    /// The same with a choice of when the name counts as taken.
    pub(crate) async fn insert_unless_taken(
        &self,
        name: &[u8],
        inode: &Inode,
        (extra, data): (&[Record<'_>], &[u8]),
        (mut in_use, touch): (Option<&InUse>, Touch),
        taken: Taken,
    ) -> Result<Place<T>, FsError> {
        let shared = &self.shared;
        shared.check_writable()?;
        let encoded = inode.encode();
        let mut records = encoded.records();
        records.extend_from_slice(extra);
        let written = shared.form().new_entry(&records);
        let mut attempts = Attempts::default();
        let at = loop {
            let (at, arena) = (self.place_to_add(name).await?, Bump::new());
            let mut transaction = Transaction::new(&arena);
            let change = NameChange { is_new: true, comes: subfolder(inode), ..NameChange::default() };
            shared.touch(&mut transaction, &at, touch, change)?;
            transaction.at(&at, vec![shared.form().absent()], Change::Set(&written.records()))?;
            if inode.file_type == FileType::Directory {
                let document = Document::open(&shared.targets, inode.object)?;
                let up = up_to(self.object(), name);
                let own = [NEW_FOLDER, &[(UP, &up[..])]].concat();
                transaction.add(&document.step(OWN_DKEY, Vec::new(), Change::Set(&own))?);
            }
            if !data.is_empty() {
                let array = Array::open(&shared.targets, inode.object)?;
                array
                    .steps_to_write(shared.first_block(), data)
                    .await?
                    .iter()
                    .for_each(|step| transaction.add(step));
            }
            // Whoever makes a file with bytes is a writer, whose use may begin although the transaction is refused.
            let writer = in_use.filter(|_| inode.size > 0);
            if let Some(writer) = writer {
                transaction.add(&writer.step_to_store(shared)?);
            } else if let Some(begins) = in_use {
                let step = begins.step(shared)?;
                begins.state.set(UseState::Held);
                // Where one target has both, one request is enough. Otherwise the use begins first.
                match transaction.is_at(step.at.ordinal) {
                    true => transaction.add(&step),
                    false => {
                        begins.tell(shared).await?;
                        in_use = None;
                    }
                }
            }
            match transaction.commit(&shared.targets).await {
                Ok(()) => {
                    writer.inspect(|writer| writer.is_stored.set(true));
                    break at;
                }
                Err(error) if is_outdated(&error) => {
                    // The repetition of a transaction that was made succeeds, so no attempt of this one has begun the use.
                    let is_refused =
                        has_status(&error, Status::EXISTS) || has_status(&error, Status::CHANGED);
                    if let Some(in_use) = in_use.filter(|_| is_refused && writer.is_none()) {
                        in_use.state.set(UseState::Void);
                    }
                    if taken == Taken::Presumed && has_status(&error, Status::EXISTS) {
                        return Err(FsError::Exists(shown(name)));
                    }
                    self.check_free(name).await?;
                    attempts.note_refusal(name, &transaction, &error)?;
                }
                Err(error) => return Err(error.into()),
            }
        };
        self.spread_if_due(inode.object).await;
        Ok(at)
    }

    /// Removes a name of anything but a directory. False if it is not that of the `expected` inode.
    pub(crate) async fn unlink_timed(
        &self,
        name: &[u8],
        touch: Touch,
        expected: Option<ObjectId>,
    ) -> Result<bool, FsError> {
        let (shared, place, mut in_use) = (&self.shared, self.place_of(name), false);
        let mut attempts = Attempts::default();
        loop {
            let entry = shared.read_existing(&place, None, Epoch::MAX, akeys_to_move(in_use)).await?;
            if expected.is_some_and(|object| object != entry.inode.object) {
                return Ok(false);
            }
            if entry.inode.file_type == FileType::Directory {
                return Err(FsError::IsADirectory(shown(name)));
            }
            let arena = Bump::new();
            let mut transaction = Transaction::new(&arena);
            shared.touch(&mut transaction, entry.name_at(), touch, NameChange::default())?;
            shared.remove_name(&mut transaction, &entry, in_use).await?;
            match transaction.commit(&shared.targets).await {
                Ok(()) => {
                    shared.note_removed(&entry.inode, in_use);
                    return Ok(true);
                }
                // If this mount has just closed it, its target may not know yet.
                Err(error) if is_in_use(&error) => in_use = !shared.end_use(entry.inode.object).await,
                Err(error) if is_outdated(&error) => attempts.note_refusal(name, &transaction, &error)?,
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// The same for an empty directory.
    pub(crate) async fn rmdir_timed(
        &self,
        name: &[u8],
        touch: Touch,
        expected: Option<ObjectId>,
    ) -> Result<bool, FsError> {
        let (shared, place) = (&self.shared, self.place_of(name));
        let mut attempts = Attempts::default();
        loop {
            let entry = shared.read_existing(&place, None, Epoch::MAX, akeys_without_data()).await?;
            if expected.is_some_and(|object| object != entry.inode.object) {
                return Ok(false);
            }
            let leaves = subfolder(&entry.inode).ok_or_else(|| FsError::NotADirectory(shown(name)))?;
            let arena = Bump::new();
            let mut transaction = Transaction::new(&arena);
            let change = NameChange { leaves: Some(leaves), ..NameChange::default() };
            shared.touch(&mut transaction, &entry.at, touch, change)?;
            shared.remove_name(&mut transaction, &entry, false).await?;
            match transaction.commit(&shared.targets).await {
                Ok(()) => return Ok(true),
                Err(error) if is_not_empty(&error) => return Err(FsError::NotEmpty(shown(name))),
                Err(error) if is_outdated(&error) => attempts.note_refusal(name, &transaction, &error)?,
                Err(error) => return Err(error.into()),
            }
        }
    }
}

impl<T: Store> Shared<T> {
    /// Changes attributes of the inode that a place leads to, the size of a file among them, at the time `now`.
    pub(crate) async fn change_timed(
        &self,
        place: &Place<T>,
        object: Option<ObjectId>,
        changes: &Changes,
        now: u64,
    ) -> Result<(), FsError> {
        // Only a cut changes the first block.
        let akeys =
            if changes.size.is_some() || !changes.xattrs.is_empty() { &ALL } else { akeys_without_data() };
        let is_cut =
            changes.size.is_some() && *changes == Changes { size: changes.size, ..Changes::default() };
        // The cut of a marked file reads the entry, so that nobody counts as its sole writer any more.
        let mut remembered = object
            .and_then(|object| self.opened(object)?.remembered.entry())
            .filter(|entry| is_cut && !entry.inode.is_being_written());
        let (mut attempts, mut is_first) = (Attempts::default(), true);
        loop {
            let is_remembered = remembered.is_some();
            let entry = match remembered.take() {
                Some(entry) => entry,
                None => Rc::new(self.read_existing(place, object, Epoch::MAX, akeys).await?),
            };
            let before = match entry.inode.is_being_written() && changes.size.is_none() {
                true => Box::pin(self.with_time_of_writes(&entry.inode)).await?,
                false => entry.inode.clone(),
            };
            let after = changes.applied(&place.dkey, &before, now)?;
            let mut fields = after.fields_unlike(&entry.inode);
            let (mut same, arena) = (vec![akey::OBJECT, akey::FLAGS, akey::EXTRA], Bump::new());
            same.extend(if is_remembered { &[akey::CTIME, akey::DATA][..] } else { &[] });
            // The version of the content is taken from it.
            same.extend(
                (changes.modified.is_some() || before.modified != entry.inode.modified)
                    .then_some(akey::MTIME),
            );
            if let Some(xattrs) = changes.xattrs_applied(&place.dkey, entry.stored.xattrs())? {
                same.push(akey::XATTRS);
                fields.push((akey::XATTRS, xattrs));
            }
            if let Some(size) = changes.size {
                same.push(akey::SIZE);
                if let Some(first) =
                    entry.stored.first().get(..size as usize).filter(|first| *first != entry.stored.first())
                {
                    same.push(akey::DATA);
                    fields.push((akey::DATA, first.to_vec()));
                }
            }
            let mut transaction = Transaction::new(&arena);
            let (same, written) = entry.stored.change(&same, &records_of(&fields));
            if let Some(akeys) = shrunk([entry.stored.first(), entry.stored.xattrs()], &written.records()) {
                transaction.add(&entry.at.step_to_clear(akeys)?);
            }
            transaction.at(&entry.at, same, Change::Set(&written.records()))?;
            if let Some(size) = changes.size.filter(|_| entry.has_array(self)) {
                self.opened(after.object).inspect(|open| open.forget_size());
                let array = Array::open(&self.targets, after.object)?;
                let beyond = size.max(self.first_block())..ARRAY_BYTES_MAX;
                let narrow = match std::mem::take(&mut is_first) && !entry.inode.is_being_written() {
                    true => array.steps_to_punch_narrow(beyond.clone(), entry.inode.size).await?,
                    false => None,
                };
                let steps = match narrow {
                    None => self.steps_to_cut(&array, &entry, beyond, &mut attempts).await?,
                    narrow => narrow,
                };
                let Some(steps) = steps else { continue };
                steps.iter().for_each(|step| transaction.add(step));
            }
            self.step_to_yield(after.object)?.iter().for_each(|step| transaction.add(step));
            if after.file_type == FileType::Directory && changes.accessed.or(changes.modified).is_some() {
                // A directory's own times count before those of its entry.
                let mut times = vec![(akey::CTIME, after.changed.to_le_bytes().to_vec())];
                times.extend(changes.accessed.map(|_| (akey::ATIME, after.accessed.to_le_bytes().to_vec())));
                let touch = Touch { modified: after.modified, changed: after.changed };
                times.extend(changes.modified.map(|_| (akey::MTIME, touch.record())));
                let own = Document::open(&self.targets, after.object)?;
                transaction.add(&own.step(OWN_DKEY, alive(), Change::Set(&records_of(&times)))?);
            }
            match transaction.commit(&self.targets).await {
                Ok(()) => {
                    if let Some(open) = self.opened(after.object) {
                        // A read may have seen the old size meanwhile.
                        changes.size.inspect(|_| open.forget_size());
                        open.remembered.forget();
                        open.remembered
                            .note_written(is_cut.then(|| entry.after(&written.records())).flatten());
                        changes.modified.inspect(|_| open.is_unchanged());
                    }
                    // The cut counts as the newest write of a marked file, so a chosen time is set again after it.
                    if after.is_being_written()
                        && changes.size.is_some()
                        && after.modified.abs_diff(now) > PRESENT_NS
                    {
                        let time = Changes { modified: changes.modified, ..Changes::default() };
                        return Box::pin(self.change_timed(place, Some(after.object), &time, now)).await;
                    }
                    return Ok(());
                }
                Err(error) if is_outdated(&error) => {
                    attempts.note_refusal(&place.dkey, &transaction, &error)?
                }
                Err(error) => return Err(error.into()),
            }
        }
    }
}
