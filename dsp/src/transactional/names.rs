//! Makes and removes entries, under the locks of their names.

use daos_dsr::client::{Anchor, Array, Record};
use daos_types::{Epoch, ObjectId};
use daos_xstream::{both, boxed};

use super::locks::Turn;
use crate::{
    Directory, FileType, FsError, Inode, directory::Place, error::shown, format::layout::akey, fs::Store,
    transactional::locks,
};

/// Adds an entry with the `extra` records beside its attributes. With `is_free` it does not check whether the name exists.
#[boxed]
pub(super) async fn insert<T: Store>(
    directory: &Directory<T>,
    name: &[u8],
    inode: &Inode,
    extra: &[Record<'_>],
    is_free: bool,
) -> Result<Place<T>, FsError> {
    let turn = lock_entry(directory, name).await?;
    check_alive(directory)?;
    if !is_free && directory.inode(turn.epoch(), name).await?.is_some() {
        return Err(FsError::Exists(shown(name)));
    }
    let encoded = inode.encode();
    let mut records = encoded.records();
    records.extend_from_slice(extra);
    change_and_touch(directory, &turn, directory.document.update(turn.epoch(), name, &records)).await?;
    Ok(directory.place_of(name))
}

/// Removes a file or link. Returns false, and removes nothing, if the name belongs to another object than `expected`.
#[boxed]
pub(super) async fn unlink<T: Store>(
    directory: &Directory<T>,
    name: &[u8],
    expected: Option<ObjectId>,
) -> Result<bool, FsError> {
    let turn = lock_entry(directory, name).await?;
    let inode = directory.existing(turn.epoch(), name).await?;
    if expected.is_some_and(|object| object != inode.object) {
        return Ok(false);
    }
    directory.shared.protection.check_change(&inode, name)?;
    if inode.file_type == FileType::Directory {
        return Err(FsError::IsADirectory(shown(name)));
    }
    change_and_touch(directory, &turn, directory.document.remove_dkey(turn.epoch(), name)).await?;
    remove_content(directory, &turn, name, &inode).await.map(|()| true)
}

/// Removes an empty directory.
#[boxed]
pub(super) async fn rmdir<T: Store>(directory: &Directory<T>, name: &[u8]) -> Result<(), FsError> {
    loop {
        let inode = directory.existing(directory.read_epoch(), name).await?;
        directory.shared.protection.check_change(&inode, name)?;
        let child = directory.child(name, &inode)?;
        let keys = vec![
            ((directory.object(), None), false),
            ((directory.object(), Some(name.to_vec())), true),
            ((child.object(), None), true),
        ];
        let turn = locks::turn(&directory.shared, keys).await?;
        // Which directory has the name could change until the locks were held.
        if directory.inode(turn.epoch(), name).await?.map(|inode| inode.object) != Some(child.object()) {
            continue;
        }
        check_empty(&child, turn.epoch(), name).await?;
        change_and_touch(directory, &turn, directory.document.remove_dkey(turn.epoch(), name)).await?;
        set_removed(&child);
        return Ok(());
    }
}

/// Removes the data of something that is no directory, whose entry is gone. A file that is open under that name can be
/// read and written no more.
pub(super) async fn remove_content<T: Store>(
    directory: &Directory<T>,
    turn: &Turn,
    name: &[u8],
    inode: &Inode,
) -> Result<(), FsError> {
    forget_open(directory, name);
    if inode.is_being_written() || inode.size > directory.shared.first_block() {
        Array::open(&directory.shared.targets, inode.object)?.punch(turn.epoch()).await?;
    }
    Ok(())
}

/// A file that is open under this name is gone.
fn forget_open<T: Store>(directory: &Directory<T>, name: &[u8]) {
    let open =
        directory.shared.transactional.open_files.borrow_mut().remove(&(directory.object(), name.to_vec()));
    if let Some(open) = open.and_then(|open| open.upgrade()) {
        open.tracker.forget();
    }
}

/// A file that is open under `name` has another place.
pub(super) fn move_open<T: Store>(directory: &Directory<T>, name: &[u8], to: &Directory<T>, to_name: &[u8]) {
    let open =
        directory.shared.transactional.open_files.borrow_mut().remove(&(directory.object(), name.to_vec()));
    if let Some(open) = open {
        if let Some(file) = open.upgrade() {
            file.tracker.move_to(to, to_name);
        }
        directory.shared.transactional.open_files.borrow_mut().insert((to.object(), to_name.to_vec()), open);
    }
}

/// Refuses a directory that has entries.
pub(super) async fn check_empty<T: Store>(
    directory: &Directory<T>,
    epoch: Epoch,
    name: &[u8],
) -> Result<(), FsError> {
    let mut anchor = Some(Anchor::default());
    while let Some(from) = anchor {
        let page = directory.document.list_dkeys(epoch, &from, 16).await?;
        for entry in &page.items {
            if directory.inode(epoch, entry).await?.is_some() {
                return Err(FsError::NotEmpty(shown(name)));
            }
        }
        anchor = page.next;
    }
    Ok(())
}

/// Notes that the directory is gone.
pub(super) fn set_removed<T: Store>(directory: &Directory<T>) {
    directory.shared.transactional.removed.borrow_mut().insert(directory.object());
    directory.shared.transactional.moves.set(directory.shared.transactional.moves.get() + 1);
}

pub(super) fn check_alive<T: Store>(directory: &Directory<T>) -> Result<(), FsError> {
    if directory.shared.transactional.removed.borrow().contains(&directory.object()) {
        return Err(FsError::NotFound(shown(&directory.place.dkey)));
    }
    Ok(())
}

pub(super) async fn lock_entry<T: Store>(directory: &Directory<T>, name: &[u8]) -> Result<Turn, FsError> {
    let keys = vec![((directory.object(), None), false), ((directory.object(), Some(name.to_vec())), true)];
    locks::turn(&directory.shared, keys).await
}

/// Changes an entry, and the directory's own times with it.
pub(super) async fn change_and_touch<T: Store>(
    directory: &Directory<T>,
    turn: &Turn,
    change: impl Future<Output = Result<(), daos_dsr::client::DsrError>>,
) -> Result<(), FsError> {
    if !directory.shared.options.directory_times
        || directory.moves() != directory.shared.transactional.moves.get()
    {
        // Where the directory's attributes are now is not known any more; its next opening finds out.
        return Ok(change.await?);
    }
    let now = directory.shared.now().to_le_bytes();
    let times: [Record<'_>; 2] = [(akey::MTIME, &now), (akey::CTIME, &now)];
    let touch = directory.place.document.update(turn.epoch(), &directory.place.dkey, &times);
    let (changed, touched) = both(change, touch).await;
    changed?;
    Ok(touched?)
}
