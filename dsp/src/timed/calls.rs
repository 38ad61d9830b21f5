//! The calls of a timed container.

use std::{ops::Range, rc::Rc};

use daos_dsr::client::Record;
use daos_types::ObjectId;
use daos_xstream::IoBuffer;

use crate::{
    Attributes, Changes, Directory, File, Fs, FsError, Inode, RenameMode,
    directory::{Place, making::Free, stat},
    file::{
        OpenFile, contents,
        state::{Phase, UnderWay},
    },
    format::{folder::Touch, inode::akeys_without_data},
    fs::{Shared, Store},
    namespace::{Namespace, Written},
    timed::{Taken, attributes, names, uses::InUse},
};

pub(crate) struct Timed;

impl<T: Store> Namespace<T> for Timed {
    async fn insert(
        parent: &Directory<T>,
        name: &[u8],
        (inode, extra): (&Inode, &[Record<'_>]),
        (free, in_use): (Free, Option<&InUse>),
    ) -> Result<Place<T>, FsError> {
        let taken = if let Free::Unknown(taken) = free { taken } else { Taken::Checked };
        let manner = (in_use, Touch::at(inode.changed));
        names::insert_unless_taken(parent, name, inode, (extra, &[]), manner, taken).await
    }

    async fn create_filled(
        fs: &Fs<T>,
        path: &[u8],
        attributes: Attributes,
        data: &[u8],
    ) -> Result<(File<T>, usize), FsError> {
        contents::create_filled(fs, path, attributes, data).await
    }

    async fn unlink(parent: &Directory<T>, name: &[u8], expected: Option<ObjectId>) -> Result<bool, FsError> {
        parent.shared.check_writable()?;
        names::unlink(parent, name, Touch::at(parent.shared.now()), expected).await
    }

    async fn rmdir(parent: &Directory<T>, name: &[u8]) -> Result<(), FsError> {
        parent.shared.check_writable()?;
        names::rmdir(parent, name, Touch::at(parent.shared.now()), None).await.map(drop)
    }

    async fn rename(fs: &Fs<T>, from: &[u8], to: &[u8]) -> Result<(), FsError> {
        fs.rename_with(from, to, RenameMode::Replace).await
    }

    async fn change_entry(
        parent: &Directory<T>,
        name: &[u8],
        object: Option<ObjectId>,
        changes: &Changes,
    ) -> Result<(), FsError> {
        let shared = &parent.shared;
        shared.check_writable()?;
        attributes::change(shared, &parent.place_of(name), object, changes, shared.now()).await
    }

    async fn change_own(directory: &Directory<T>, changes: &Changes) -> Result<(), FsError> {
        let shared = &directory.shared;
        attributes::change(shared, &directory.place, Some(directory.object()), changes, shared.now()).await
    }

    async fn add_own_times(shared: &Shared<T>, inode: &mut Inode) -> Result<(), FsError> {
        shared.own_times(inode.object).await?.apply(inode);
        Ok(())
    }

    async fn count_indexed(directory: &Directory<T>) -> Result<Option<usize>, FsError> {
        directory.shared.count_indexed(&directory.document).await
    }

    async fn listed(parent: &Directory<T>, name: &[u8]) -> Result<Option<Inode>, FsError> {
        Ok(stat::exact_entry(parent, name, akeys_without_data()).await?.map(|found| found.inode))
    }

    fn open(shared: &Rc<Shared<T>>, place: Place<T>, inode: &Inode) -> Result<File<T>, FsError> {
        File::find_or_open(shared, (&shared.open_objects, inode.object), place, inode)
    }

    fn adopt(file: &Rc<OpenFile<T>>) {
        file.shared.open_objects.borrow_mut().insert(file.object(), Rc::downgrade(file));
    }

    async fn write(file: &OpenFile<T>, offset: u64, data: IoBuffer) -> Written {
        if offset < file.first_block() {
            let (data, mut written) = (data.sharing(), 0);
            let result = file.write_from_first_block(offset as usize, &data, &mut written).await;
            return (data.end(), written, result);
        }
        // The entry first: in no epoch does the array reach beyond what the entry admits.
        match file.begin_array_write().await.and_then(|write| Ok((write, file.shared.ticket()?))) {
            Ok((write, ticket)) => file.write_array(write, ticket.epoch(), offset, data).await,
            Err(error) => (data, 0, Err(error)),
        }
    }

    async fn begin_chunk(file: &OpenFile<T>) -> Result<UnderWay<'_>, FsError> {
        // No mount caches the data of a file whose entry says that it is being written.
        file.begin_array_write().await
    }

    async fn append(file: &File<T>, data: IoBuffer) -> (IoBuffer, Result<Range<u64>, FsError>) {
        let written = match file.0.check_writable() {
            Ok(()) if data.is_empty() => file.size().await.map(|size| size..size),
            Ok(()) => file.0.append_timed(data.as_slice()).await,
            Err(error) => Err(error),
        };
        (data, written)
    }

    async fn refill(file: &File<T>, data: &[u8]) -> Result<usize, FsError> {
        contents::refill(&file.0, data).await
    }

    async fn punch(file: &OpenFile<T>, range: Range<u64>, size_min: u64) -> Result<(), FsError> {
        file.punch_timed(range, |size| size.max(size_min)).await
    }

    async fn punch_end(file: &File<T>, range: Range<u64>) -> Result<(), FsError> {
        let file = &file.0;
        file.forget_size();
        let size_after = |size: u64| if size <= range.end { size.min(range.start) } else { size };
        file.punch_timed(range.clone(), size_after).await.inspect(|()| file.forget_size())
    }

    async fn store_size(file: &OpenFile<T>, last: bool, leaves: &dyn Fn() -> bool) -> Result<(), FsError> {
        let has_written = file.may_have_written();
        let tidies = last && file.state.phase() != Phase::Clean;
        if !(has_written || tidies) || file.tracker.place.borrow().is_none() {
            return Ok(());
        }
        match file.store_reached_size(last, leaves).await {
            // A reader need not store the size that other writers left. Later readers then ask the array.
            Err(_) if !has_written => Ok(()),
            stored => stored,
        }
    }

    async fn sync(file: &OpenFile<T>) -> Result<(), FsError> {
        file.store_size(false).await
    }
}
