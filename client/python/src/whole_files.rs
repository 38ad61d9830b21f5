//! Calls that open, read and close files in one go, and copy what an entry has beside its bytes.

use std::collections::{BTreeMap, BTreeSet};

use daos::{
    ClientEnv, FsError, IoBuffer, Objects,
    fs::{Changes, Directory, ExtendedAttributes, FileType, Inode, OpenFlags, Opened, Presence, acl},
};
use daos_xstream::join_all;

use crate::{files::FileSystem, memory::has_room, open_files::OpenFile};

/// Files, and ranges of one file, that are read at the same time.
const AT_ONCE: usize = 64;

/// Start and end as in a slice of Python: either may be absent, or count from the end.
pub type Slice = (Option<i64>, Option<i64>);
pub type Read = Result<IoBuffer, FsError>;

/// The path of a folder, and the last name.
fn split(path: &[u8]) -> (&[u8], &[u8]) {
    path.split_at(path.iter().rposition(|byte| *byte == b'/').map_or(0, |slash| slash + 1))
}

async fn read_slice(file: &OpenFile, size: u64, (start, end): Slice) -> Read {
    let offset = |index: i64| {
        if index < 0 { size.saturating_add_signed(index) } else { size.min(index.unsigned_abs()) }
    };
    let start = start.map_or(0, offset);
    let length = end.map_or(size, offset).saturating_sub(start) as usize;
    if !has_room(length) {
        return Err(FsError::TooLarge(format!("{length} bytes, to be read at once")));
    }
    let (mut bytes, read) = file.read(start, IoBuffer::for_overwrite(length)).await;
    bytes.set_len(read?);
    Ok(bytes)
}

/// Reads one slice of a file.
pub async fn read_one(fs: &FileSystem, path: &[u8], slice: Slice) -> Read {
    let file = fs.open_with(path, OpenFlags::default()).await?;
    let read = async { read_slice(&file, file.size().await?, slice).await }.await;
    file.close().await.and(read)
}

/// Reads slices of files at the same time. Each folder and each file is opened once.
pub async fn read_all(fs: &FileSystem, wanted: &[(&[u8], Slice)]) -> Vec<Read> {
    let mut by_path: BTreeMap<&[u8], Vec<usize>> = BTreeMap::new();
    wanted.iter().enumerate().for_each(|(index, (path, _))| by_path.entry(path).or_default().push(index));
    let (mut folders, mut outcomes) = (BTreeMap::new(), BTreeMap::new());
    for batch in Vec::from_iter(by_path).chunks(AT_ONCE) {
        let needed = BTreeSet::from_iter(batch.iter().map(|(path, _)| split(path).0));
        folders.retain(|folder, _| needed.contains(folder));
        let new = Vec::from_iter(needed.into_iter().filter(|folder| !folders.contains_key(folder)));
        let opened = join_all(new.iter().map(|folder| fs.open_directory([b"/", *folder].concat()))).await;
        folders.extend(new.into_iter().zip(opened));
        let read = async |(path, indexes): &(&[u8], Vec<usize>)| {
            let file = open_in(fs, folders[split(path).0].as_ref().map_err(Clone::clone)?, path).await?;
            let (size, mut slices) = (file.size().await?, Vec::new());
            for some in indexes.chunks(AT_ONCE) {
                slices.extend(
                    join_all(some.iter().map(|index| read_slice(&file, size, wanted[*index].1))).await,
                );
            }
            Ok::<_, FsError>((file, slices))
        };
        let mut files = Vec::new();
        for ((_, indexes), read) in batch.iter().zip(join_all(batch.iter().map(read)).await) {
            match read {
                Ok((file, slices)) => {
                    files.push(file);
                    outcomes.extend(indexes.iter().copied().zip(slices));
                }
                Err(error) => outcomes.extend(indexes.iter().map(|index| (*index, Err(error.clone())))),
            }
        }
        // Together, so that one request tells each target. The bytes are right whatever comes of it.
        join_all(files.into_iter().map(OpenFile::close)).await;
    }
    outcomes.into_values().collect()
}

async fn open_in(
    fs: &FileSystem,
    folder: &Directory<Objects<ClientEnv>>,
    path: &[u8],
) -> Result<OpenFile, FsError> {
    match folder.open(split(path).1).await {
        // The name is a link, or no name: the whole path decides.
        Err(FsError::Loop(_) | FsError::Invalid(_)) => fs.open_with(path, OpenFlags::default()).await,
        opened => opened,
    }
}

async fn describe(fs: &FileSystem, path: &[u8]) -> Result<(Inode, ExtendedAttributes), FsError> {
    let (opened, inode) = fs.open_any(path, true).await?;
    let xattrs = match opened {
        Opened::Directory(directory) => directory.extended_attributes().await?,
        Opened::File(file) => {
            let xattrs = file.extended_attributes().await;
            file.close().await.and(xattrs)?
        }
        Opened::Symlink => unreachable!("links are followed"),
    };
    Ok((inode, xattrs))
}

/// Gives an entry the mode, group, times, ACLs and user attributes of another, as a move between two disks does. Root keeps the owner, too.
/// A file loses its set-ID bits, because others may have written its container.
pub async fn copy_attributes(
    (from, source): (&FileSystem, &[u8]),
    (to, target): (&FileSystem, &[u8]),
) -> Result<(), FsError> {
    let ((inode, xattrs), (_, inherited)) = (describe(from, source).await?, describe(to, target).await?);
    let is_copied = |name: &[u8]| name.starts_with(b"user.") || name == acl::ACCESS || name == acl::DEFAULT;
    let names = BTreeSet::from_iter(xattrs.keys().chain(inherited.keys()).filter(|name| is_copied(name)));
    let mut changes = Changes::default();
    changes.permissions =
        Some(inode.permissions & if inode.file_type == FileType::Directory { 0o3777 } else { 0o1777 });
    (changes.uid, changes.gid) = ((to.user().0 == 0).then_some(inode.uid), Some(inode.gid));
    (changes.accessed, changes.modified) = (Some(inode.access_time()), Some(inode.modification_time()));
    changes.xattrs =
        names.into_iter().map(|name| (name.clone(), xattrs.get(name).cloned(), Presence::Any)).collect();
    to.apply(target, &changes).await
}
