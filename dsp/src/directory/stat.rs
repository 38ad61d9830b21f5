//! Exact attributes: what an entry says, with the size of a marked file and the times that a directory keeps itself.

use daos_xstream::Time;

use crate::{
    Directory, FileType, FsError, Inode, directory::entry::Read, fs::Store, namespace::in_namespace,
};

/// The attributes, with the times that a directory has.
pub(super) async fn with_own_times<T: Store>(
    directory: &Directory<T>,
    mut inode: Inode,
) -> Result<Inode, FsError> {
    if inode.file_type == FileType::Directory {
        in_namespace!(directory.shared, add_own_times(&directory.shared, &mut inode).await)?;
    }
    Ok(inode)
}

/// The same, with the size that a file being written has by now. The entry `name` was asked for after the moment `asked`.
/// [`FsError::NotFound`] if the file has lost that name meanwhile.
pub(crate) async fn exact<T: Store>(
    directory: &Directory<T>,
    name: &[u8],
    mut inode: Inode,
    asked: Time,
) -> Result<Inode, FsError> {
    if inode.is_being_written() {
        directory.shared.size_at(&directory.place_of(name), (&inode, asked)).await?.apply(&mut inode);
    }
    with_own_times(directory, inode).await
}

/// The same without a second look at the entry, for callers that do not mind a cut meanwhile.
pub(crate) async fn completed<T: Store>(directory: &Directory<T>, inode: Inode) -> Result<Inode, FsError> {
    exact(directory, b"", inode, Time::NEVER).await
}

/// The entry of a name, with its [`exact`] attributes.
pub(crate) async fn exact_entry<T: Store>(
    directory: &Directory<T>,
    name: &[u8],
    akeys: &[&'static [u8]],
) -> Result<Option<Read<T>>, FsError> {
    let Some(found) = directory.shared.read_with_size(&directory.place_of(name), akeys).await? else {
        return Ok(None);
    };
    Ok(Some(Read { inode: with_own_times(directory, found.inode).await?, ..found }))
}
