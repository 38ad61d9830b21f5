//! Adds and removes names, each in one transaction.

use bumpalo::Bump;
use daos_dsr::client::{Array, Change, Document, Record};
use daos_types::{Epoch, ObjectId};
use daos_xstream::rpc::Status;

use crate::{
    Directory, FileType, FsError, Inode,
    directory::{Place, entry::fetch_entry},
    error::shown,
    format::{
        folder::{ALIVE, NEW_FOLDER, NameChange, OWN_DKEY, PARTS, Touch, UP, subfolder, up_to},
        inode::akeys_without_data,
        layout::akey,
    },
    fs::Store,
    timed::{
        attempts::Attempts,
        in_use::{akeys_to_move, is_in_use},
        spread,
        transaction::Transaction,
        uses::{InUse, UseState},
    },
};

use crate::timed::{Taken, has_status, is_not_empty, is_outdated};

/// Refuses a directory that was removed.
pub(crate) async fn check_there<T: Store>(directory: &Directory<T>) -> Result<(), FsError> {
    let mut own = directory.document.fetch(directory.read_epoch(), OWN_DKEY, &[ALIVE, PARTS]).await?;
    directory.shared.parts.check(directory.object(), own.pop().and_then(|parts| parts.value()).as_deref());
    match own.into_iter().any(|fetched| fetched.value().is_some()) {
        true => Ok(()),
        false => Err(FsError::NotFound("the folder was removed".to_owned())),
    }
}

/// Where a new entry of this name goes. Refuses a name that a folder has from before it spread.
pub(crate) async fn place_to_add<T: Store>(
    directory: &Directory<T>,
    name: &[u8],
) -> Result<Place<T>, FsError> {
    let Some(parts) = directory.shared.parts.known(directory.object()) else {
        return Ok(directory.place_of(name));
    };
    if parts.old_names().may_have(&directory.document, name).await? {
        let own = fetch_entry(directory.shared.form(), &directory.document, Epoch::MAX, name, &[akey::MODE])
            .await?;
        if own.get(akey::MODE).is_some() {
            return Err(FsError::Exists(shown(name)));
        }
    }
    Ok(parts.place_of(name))
}

/// After a transaction that adds a name was refused: refuses for good if the name is taken, or the folder has gone.
pub(crate) async fn check_free<T: Store>(directory: &Directory<T>, name: &[u8]) -> Result<(), FsError> {
    match directory.inode(directory.read_epoch(), name).await? {
        Some(_) => Err(FsError::Exists(shown(name))),
        None => check_there(directory).await,
    }
}

/// Makes an entry; there must be none of this name. A file may be in use from the beginning, and have `data` behind its first block.
/// Returns where the entry lies.
pub(crate) async fn insert<T: Store>(
    directory: &Directory<T>,
    name: &[u8],
    inode: &Inode,
    contents: (&[Record<'_>], &[u8]),
    manner: (Option<&InUse>, Touch),
) -> Result<Place<T>, FsError> {
    insert_unless_taken(directory, name, inode, contents, manner, Taken::Checked).await
}

/// The same with a choice of when the name counts as taken.
pub(crate) async fn insert_unless_taken<T: Store>(
    directory: &Directory<T>,
    name: &[u8],
    inode: &Inode,
    (extra, data): (&[Record<'_>], &[u8]),
    (mut in_use, touch): (Option<&InUse>, Touch),
    taken: Taken,
) -> Result<Place<T>, FsError> {
    let shared = &directory.shared;
    shared.check_writable()?;
    let encoded = inode.encode();
    let mut records = encoded.records();
    records.extend_from_slice(extra);
    let written = shared.form().new_entry(&records);
    let mut attempts = Attempts::default();
    let at = loop {
        let (at, arena) = (place_to_add(directory, name).await?, Bump::new());
        let mut transaction = Transaction::new(&arena);
        let change = NameChange { is_new: true, comes: subfolder(inode), ..NameChange::default() };
        shared.touch(&mut transaction, &at, touch, change)?;
        transaction.at(&at, vec![shared.form().absent()], Change::Set(&written.records()))?;
        if inode.file_type == FileType::Directory {
            let document = Document::open(&shared.targets, inode.object)?;
            let up = up_to(directory.object(), name);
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
            transaction.add(&writer.step_to_store(&shared.uses)?);
        } else if let Some(begins) = in_use {
            let step = begins.step(&shared.uses)?;
            begins.state.set(UseState::Held);
            // Where one target has both, one request is enough. Otherwise the use begins first.
            match transaction.is_at(step.at.ordinal) {
                true => transaction.add(&step),
                false => {
                    begins.tell(&shared.uses).await?;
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
                let is_refused = has_status(&error, Status::EXISTS) || has_status(&error, Status::CHANGED);
                if let Some(in_use) = in_use.filter(|_| is_refused && writer.is_none()) {
                    in_use.state.set(UseState::Void);
                }
                if taken == Taken::Presumed && has_status(&error, Status::EXISTS) {
                    return Err(FsError::Exists(shown(name)));
                }
                check_free(directory, name).await?;
                attempts.note_refusal(name, &transaction, &error)?;
            }
            Err(error) => return Err(error.into()),
        }
    };
    spread::spread_if_due(directory, inode.object).await;
    Ok(at)
}

/// Removes a name of anything but a directory. False if it is not that of the `expected` inode.
pub(crate) async fn unlink<T: Store>(
    directory: &Directory<T>,
    name: &[u8],
    touch: Touch,
    expected: Option<ObjectId>,
) -> Result<bool, FsError> {
    let (shared, place, mut in_use) = (&directory.shared, directory.place_of(name), false);
    let mut attempts = Attempts::default();
    loop {
        let entry = shared.read_existing(&place, None, Epoch::MAX, akeys_to_move(in_use)).await?;
        if expected.is_some_and(|object| object != entry.inode.object) {
            return Ok(false);
        }
        shared.protection.check_change(&entry.inode, name)?;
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
            Err(error) if is_in_use(&error) => in_use = !shared.uses.end_use(entry.inode.object).await,
            Err(error) if is_outdated(&error) => attempts.note_refusal(name, &transaction, &error)?,
            Err(error) => return Err(error.into()),
        }
    }
}

/// The same for an empty directory.
pub(crate) async fn rmdir<T: Store>(
    directory: &Directory<T>,
    name: &[u8],
    touch: Touch,
    expected: Option<ObjectId>,
) -> Result<bool, FsError> {
    let (shared, place) = (&directory.shared, directory.place_of(name));
    let mut attempts = Attempts::default();
    loop {
        let entry = shared.read_existing(&place, None, Epoch::MAX, akeys_without_data()).await?;
        if expected.is_some_and(|object| object != entry.inode.object) {
            return Ok(false);
        }
        shared.protection.check_change(&entry.inode, name)?;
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
