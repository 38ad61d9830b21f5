//! The calls of a transactional container.

use std::{ops::Range, rc::Rc};

use daos_dsr::client::Record;
use daos_types::ObjectId;
use daos_xstream::IoBuffer;

use super::{attributes, files, names, rename};
use crate::{
    Attributes, Changes, Directory, File, Fs, FsError, Inode,
    directory::{
        Place,
        making::Free,
        path::{Last, walk},
    },
    file::{
        FILE_BYTES_MAX, OpenFile,
        state::{Event, UnderWay},
    },
    fs::{Shared, Store},
    namespace::{Namespace, Written},
    timed::uses::InUse,
};

pub(crate) struct Transactional;

impl<T: Store> Namespace<T> for Transactional {
    async fn insert(
        parent: &Directory<T>,
        name: &[u8],
        (inode, extra): (&Inode, &[Record<'_>]),
        (free, _in_use): (Free, Option<&InUse>),
    ) -> Result<Place<T>, FsError> {
        names::insert(parent, name, inode, extra, free == Free::Known).await
    }

    async fn create_filled(
        fs: &Fs<T>,
        path: &[u8],
        attributes: Attributes,
        _data: &[u8],
    ) -> Result<(File<T>, usize), FsError> {
        Ok((fs.create(path, attributes).await?, 0))
    }

    async fn unlink(parent: &Directory<T>, name: &[u8], expected: Option<ObjectId>) -> Result<bool, FsError> {
        names::unlink(parent, name, expected).await
    }

    async fn rmdir(parent: &Directory<T>, name: &[u8]) -> Result<(), FsError> {
        names::rmdir(parent, name).await
    }

    async fn rename(fs: &Fs<T>, from: &[u8], to: &[u8]) -> Result<(), FsError> {
        fs.0.check_writable()?;
        // The paths are followed again if a directory moves meanwhile.
        loop {
            let source = walk(fs.root(), from, Last::Entry).await?;
            let target = walk(fs.root(), to, Last::Entry).await?;
            if rename::rename(source, target).await? {
                return Ok(());
            }
        }
    }

    async fn change_entry(
        parent: &Directory<T>,
        name: &[u8],
        object: Option<ObjectId>,
        changes: &Changes,
    ) -> Result<(), FsError> {
        attributes::change_entry(parent, name, object, changes).await
    }

    async fn change_own(directory: &Directory<T>, changes: &Changes) -> Result<(), FsError> {
        attributes::change_own(directory, changes).await
    }

    async fn add_own_times(_shared: &Shared<T>, _inode: &mut Inode) -> Result<(), FsError> {
        Ok(())
    }

    async fn count_indexed(_directory: &Directory<T>) -> Result<Option<usize>, FsError> {
        Ok(None)
    }

    async fn listed(parent: &Directory<T>, name: &[u8]) -> Result<Option<Inode>, FsError> {
        parent.inode(parent.read_epoch(), name).await
    }

    fn open(shared: &Rc<Shared<T>>, place: Place<T>, inode: &Inode) -> Result<File<T>, FsError> {
        let key = (place.document.id(), place.dkey.clone());
        File::find_or_open(shared, (&shared.transactional.open_files, key), place, inode)
    }

    fn adopt(_file: &Rc<OpenFile<T>>) {
        // Its mounts change no files.
    }

    async fn write(file: &OpenFile<T>, offset: u64, data: IoBuffer) -> Written {
        files::write(file, offset, data).await
    }

    async fn begin_chunk(file: &OpenFile<T>) -> Result<UnderWay<'_>, FsError> {
        Ok(file.state.begin(Event::BeginWrite))
    }

    async fn append(file: &File<T>, data: IoBuffer) -> (IoBuffer, Result<Range<u64>, FsError>) {
        let offset = match file.size().await {
            Ok(offset) if data.is_empty() => return (data, Ok(offset..offset)),
            Ok(offset) if offset + data.len() as u64 > FILE_BYTES_MAX => {
                return (data, Err(FsError::TooLarge("an append".to_owned())));
            }
            Ok(offset) => offset,
            Err(error) => return (data, Err(error)),
        };
        let (data, count, written) = files::write(&file.0, offset, data).await;
        let written = written.map_err(|error| error.after_prefix(count, offset));
        let end = offset + data.len() as u64;
        (data, written.map(|()| offset..end))
    }

    async fn refill(file: &File<T>, _data: &[u8]) -> Result<usize, FsError> {
        file.apply(&Changes { size: Some(0), ..Changes::default() }).await.map(|()| 0)
    }

    async fn punch(file: &OpenFile<T>, range: Range<u64>, size_min: u64) -> Result<(), FsError> {
        files::punch(file, range, size_min).await
    }

    async fn punch_end(file: &File<T>, range: Range<u64>) -> Result<(), FsError> {
        file.apply(&Changes { size: Some(range.start), ..Changes::default() }).await
    }

    async fn store_size(file: &OpenFile<T>, _last: bool, _leaves: &dyn Fn() -> bool) -> Result<(), FsError> {
        files::store_size(file).await
    }

    async fn sync(file: &OpenFile<T>) -> Result<(), FsError> {
        Fs(file.shared.clone()).sync().await.map(drop)
    }
}
