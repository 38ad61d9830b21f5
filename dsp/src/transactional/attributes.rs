//! Changes attributes, and truncates files.

use daos_dsr::client::{ARRAY_BYTES_MAX, Array, Document, Fetched, Record};
use daos_types::ObjectId;
use daos_xstream::boxed;

use super::locks::Turn;
use crate::{
    Changes, Directory, FsError, Inode,
    directory::{Place, stat},
    error::shown,
    file::FILE_BYTES_MAX,
    format::{
        inode::{akeys_without_data, records_of},
        layout::akey,
        shrinking::shrunk,
    },
    fs::Store,
    transactional::{locks, names},
};

/// Cuts or extends a file; the caller holds the lock of its name.
async fn truncate<T: Store>(
    parent: &Directory<T>,
    turn: &Turn,
    name: &[u8],
    inode: &Inode,
    size: u64,
) -> Result<(), FsError> {
    if size > FILE_BYTES_MAX {
        return Err(FsError::TooLarge(shown(name)));
    }
    let shared = &parent.shared;
    let document: &Document<T> = &parent.document;
    let first_block = shared.first_block();
    let current = stat::completed(parent, inode.clone()).await?.size;
    let cuts_array = size < current && (inode.is_being_written() || current > first_block);
    let stored = document.fetch(turn.epoch(), name, &[akey::DATA]).await?;
    let mut first = stored.into_iter().next().and_then(Fetched::value).unwrap_or_default();
    let bytes = size.to_le_bytes();
    let mut records: Vec<Record<'_>> = vec![(akey::SIZE, &bytes)];
    if size < first.len() as u64 {
        first.truncate(size as usize);
        records.push((akey::DATA, &first));
    }
    // Writing comes first, because it may find no space; removing may use what is kept in reserve.
    let array = cuts_array.then(|| Array::open(&shared.targets, inode.object)).transpose()?;
    let steps = cuts_array.then(|| turn.begin_steps(format!("truncating {}", shown(name))));
    if let Err(error) = document.rewrite(turn.epoch(), name, &records).await {
        if let Some(steps) = steps
            && error.nothing_changed()
        {
            steps.end();
        }
        return Err(error.into());
    }
    if let (Some(steps), Some(array)) = (steps, array) {
        array.punch_range(turn.epoch(), size.max(first_block), ARRAY_BYTES_MAX).await?;
        steps.end();
    }
    let open = shared.transactional.open_files.borrow().get(&(parent.object(), name.to_vec()));
    if let Some(open) = open {
        open.end.set(open.end.get().min(size));
        open.forget_size();
    }
    Ok(())
}

/// Changes attributes of an entry. If `object` is given, the name must still belong to it.
#[boxed]
pub(super) async fn change_entry<T: Store>(
    directory: &Directory<T>,
    name: &[u8],
    object: Option<ObjectId>,
    changes: &Changes,
) -> Result<(), FsError> {
    change_held(
        directory,
        &names::lock_entry(directory, name).await?,
        &directory.place_of(name),
        object,
        changes,
    )
    .await
}

/// Changes attributes of the directory itself.
#[boxed]
pub(super) async fn change_own<T: Store>(directory: &Directory<T>, changes: &Changes) -> Result<(), FsError> {
    let place = &directory.place;
    let turn =
        locks::turn(&directory.shared, vec![((place.document.id(), Some(place.dkey.clone())), true)]).await?;
    change_held(directory, &turn, place, Some(directory.object()), changes).await
}

/// Applies the changes to the entry at `place`, whose lock the caller holds. A file that is cut lies in this directory.
async fn change_held<T: Store>(
    directory: &Directory<T>,
    turn: &Turn,
    place: &Place<T>,
    object: Option<ObjectId>,
    changes: &Changes,
) -> Result<(), FsError> {
    let mut akeys = akeys_without_data().to_vec();
    akeys.extend((!changes.xattrs.is_empty()).then_some(akey::XATTRS));
    let found = directory.shared.read_existing(place, object, turn.epoch(), &akeys).await?;
    directory.shared.admit_change(&found.inode, changes, &place.dkey)?;
    let mut fields =
        changes.applied(&place.dkey, &found.inode, directory.shared.now())?.fields_unlike(&found.inode);
    fields.extend(
        changes.xattrs_applied(&place.dkey, found.stored.xattrs())?.map(|value| (akey::XATTRS, value)),
    );
    if let Some(size) = changes.size {
        truncate(directory, turn, &place.dkey, &found.inode, size).await?;
    }
    let records = records_of(&fields);
    match shrunk([&[], found.stored.xattrs()], &records) {
        Some(_) => place.document.rewrite(turn.epoch(), &place.dkey, &records).await?,
        None => place.document.update(turn.epoch(), &place.dkey, &records).await?,
    }
    Ok(())
}
