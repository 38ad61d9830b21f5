//! Files: the first block with the entry, the rest in an array at the file's own offsets.

use std::{
    cell::{Cell, RefCell},
    ops::Range,
    rc::Rc,
};

use daos_dsr::client::{Array, Record};
use daos_types::{Epoch, ObjectId};
use daos_xstream::{IoBuffer, Time, boxed, sync::Semaphore};

use crate::{
    Changes, Directory, FileType, FsError, Inode, Kind, SetAttributes,
    attributes::flags::Access,
    directory::{Place, attributes, entry::Read, stat},
    error::shown,
    format::{inode::akeys_without_data, layout::FileOptions},
    fs::{Shared, Store, weak_map::WeakMap},
    namespace::in_namespace,
    timed::{
        closing::Times, opening::Promised, remembered::Remembered, sizes::StoredSize, tracker::Tracker,
        uses::InUse,
    },
};

pub(crate) mod contents;
mod file_bytes;
pub(crate) mod gaps;
pub(crate) mod image;
mod lapses;
mod reading;
pub(crate) mod state;
pub(crate) mod stored_bytes;
mod writing;

pub(crate) use crate::format::FILE_BYTES_MAX;
use state::{Event, Phase, Writing};
pub use writing::ASSUMED_END;

/// Largest file that is read as a whole, in bytes: a file may state any size, and hold next to nothing.
pub const WHOLE_FILE_BYTES_MAX: u64 = 1 << 30;
/// Most bytes of an append that come together, or not at all, in a timed container. A longer one appears in parts of this size.
pub const APPEND_BYTES_MAX: usize = 256 << 10;

/// An open file. Clones, and files opened again under the same name, share their state.
pub struct File<T>(pub(crate) Rc<OpenFile<T>>);

impl<T> Clone for File<T> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

/// What the handles of one open file share.
pub(crate) struct OpenFile<T> {
    pub(crate) shared: Rc<Shared<T>>,
    object: ObjectId,
    /// Its changes fail unless the container handle still has the number in `handle`.
    array: RefCell<Rc<Array<T>>>,
    handle: Cell<u128>,
    /// The flags of `chattr` at its last open.
    pub(crate) file_flags: Cell<u32>,
    pub(crate) tracker: Tracker<T>,
    /// What its maker chose.
    pub(crate) options: FileOptions,
    /// Whether this process is writing to the array, and knows where it ends.
    pub(crate) state: Writing,
    /// One more than the highest offset written to the array through this handle and not yet stored as size.
    pub(crate) end: Cell<u64>,
    /// When the last of those writes has ended, in nanoseconds since 1970.
    pub(crate) written_at: Cell<u64>,
    /// Serialises appends, so that the end cannot move between the size query and the write.
    appending: Rc<Semaphore>,
    /// The turn to set or clear the mark.
    marking: Rc<Semaphore>,
    /// The last change that the entry was seen to have.
    changed: Cell<u64>,
    /// For a sole writer or maker: the file has no hole before this offset. 0 if its holes are not known.
    pub(crate) dense_until: Cell<u64>,
    /// The time of change with which this handle has made the file, or 0. While the entry has it, nobody has made a hole.
    pub(crate) made_at: Cell<u64>,
    /// See [`File::size_seen`].
    pub(crate) size_seen: Cell<u64>,
    is_regular: bool,
    /// In a received container: its [version](Shared::version_of) when it was opened.
    pub(crate) version: Option<u64>,
    pub(crate) remembered: Remembered<T>,
    pub(crate) promised: Promised<T>,
}

/// What an entry says about the bytes of its file.
pub(crate) struct Content {
    pub(crate) size: u64,
    pub(crate) writing: bool,
    pub(crate) modified: u64,
    pub(crate) changed: u64,
    pub(crate) first: Vec<u8>,
}

impl Content {
    fn of<T>(entry: &Read<T>, with_first: bool) -> Self {
        let Inode { size, modified, changed, .. } = entry.inode;
        let first = if with_first { entry.stored.first().to_vec() } else { Vec::new() };
        Self { size, writing: entry.inode.is_being_written(), modified, changed, first }
    }

    fn stored_size(&self) -> StoredSize {
        StoredSize { size: self.size, changed: self.changed, is_marked: self.writing }
    }
}

impl<T: Store> File<T> {
    /// Opens the file that an entry of `parent` is, as its attributes were just read. No request is made.
    ///
    /// Until its first write beyond the first block, nobody knows of this handle. If another client moves the file meanwhile, writes may
    /// fail with [`FsError::NotFound`].
    /// A handle from [`Directory::open`] follows its file.
    pub fn open(parent: &Directory<T>, name: &[u8], inode: &Inode) -> Result<Self, FsError> {
        match inode.file_type {
            FileType::Directory => return Err(FsError::IsADirectory(shown(name))),
            FileType::Symlink => return Err(FsError::Loop(shown(name))),
            FileType::File => {}
        }
        Self::at(&parent.shared, parent.place_of_inode(name, inode), inode)
    }

    /// Like [`open`](Self::open), for a caller that begins the file's use next unless it is protected.
    pub(crate) fn reopen(parent: &Directory<T>, name: &[u8], inode: &Inode) -> Result<Self, FsError> {
        let file = Self::open(parent, name, inode)?;
        if Rc::strong_count(&file.0) > 1 {
            file.0.tracker.reopen_at(parent.place_of_inode(name, inode), file.0.has_lapsed());
        }
        Ok(file)
    }

    /// Opens the file whose inode lies at `place`.
    pub(crate) fn at(shared: &Rc<Shared<T>>, place: Place<T>, inode: &Inode) -> Result<Self, FsError> {
        in_namespace!(shared, open(shared, place, inode))
    }

    /// Shares the open file that `table` has under `key`, if that is the file of `inode`. Otherwise opens it, and adds it there.
    pub(crate) fn find_or_open<K: Ord>(
        shared: &Rc<Shared<T>>,
        (table, key): (&RefCell<WeakMap<K, OpenFile<T>>>, K),
        place: Place<T>,
        inode: &Inode,
    ) -> Result<Self, FsError> {
        let open = table.borrow().get(&key);
        let (changed, is_marked) = (inode.changed, inode.is_being_written());
        if let Some(open) =
            open.filter(|open| open.object == inode.object && open.is_of_version(changed, is_marked))
        {
            open.file_flags.set(inode.file_flags());
            return Ok(Self(open));
        }
        let open = OpenFile::new(shared, inode.object, Some(place), inode.options, inode.changed)?;
        open.file_flags.set(inode.file_flags());
        let version = shared.version_of(changed, is_marked);
        let open = Rc::new(OpenFile { is_regular: inode.kind() == Kind::File, version, ..open });
        table.borrow_mut().insert(key, Rc::downgrade(&open));
        Ok(Self(open))
    }

    /// A file that this mount has made.
    pub(crate) fn made(
        shared: &Rc<Shared<T>>,
        place: Place<T>,
        inode: &Inode,
        in_use: Option<Rc<InUse>>,
    ) -> Result<Self, FsError> {
        let file = Self::at(shared, place, inode)?;
        // Another task may have opened it already, and be setting or clearing the mark.
        if inode.is_being_written() {
            file.0.state.handle(if Rc::strong_count(&file.0) == 1 { Event::Join } else { Event::SawMark });
        }
        *file.0.tracker.in_use.borrow_mut() = in_use;
        Ok(file)
    }

    /// The same with the records of its entry beside those of the inode, so that its first change needs no read.
    pub(crate) fn made_with(
        shared: &Rc<Shared<T>>,
        at: Place<T>,
        (inode, beside): (&Inode, &[Record<'_>]),
        in_use: Option<Rc<InUse>>,
    ) -> Result<Self, FsError> {
        let file = Self::made(shared, at.clone(), inode, in_use)?;
        // A file that is complete when it is made has no use, and is seldom changed.
        if file.0.tracker.is_protected() {
            file.0.remembered.note_made(Read::written(shared.form(), at, inode, beside));
        }
        Ok(file)
    }

    /// The array that holds what does not fit into the first block.
    pub fn object(&self) -> ObjectId {
        self.0.object
    }

    /// How far the file has reached at least, by this process's reads and writes since it has last cut the file. No request is made.
    #[doc(hidden)]
    pub fn size_seen(&self) -> u64 {
        self.0.size_seen.get()
    }

    /// Attributes of the file, wherever others have moved it.
    #[boxed]
    pub async fn stat(&self) -> Result<Inode, FsError> {
        let file = &self.0;
        if let Some(promise) = file.promise().filter(|promise| !promise.entry.inode.is_being_written()) {
            return Ok(promise.entry.inode.clone());
        }
        let look = async |place: &Place<T>| {
            let (parent, asked) = (file.parent(place)?, file.targets().moment());
            let inode = parent.inode(file.shared.read_epoch(), &place.dkey).await?;
            match inode.filter(|inode| inode.object == file.object) {
                Some(inode) => stat::exact(&parent, &place.dkey, inode, asked).await,
                None => Err(FsError::NotFound(shown(&place.dkey))),
            }
        };
        file.tracker.wherever(look).await
    }

    /// Whether the file was removed, as far as the last call has seen: it lasts until it is closed.
    pub fn is_removed(&self) -> bool {
        self.0.tracker.place.borrow().as_ref().is_none_or(|place| self.0.shared.is_orphan(place))
    }

    /// Changes attributes of the file, wherever others have moved it.
    #[boxed]
    pub async fn set_attributes(&self, set: SetAttributes) -> Result<(), FsError> {
        self.apply(&set.into()).await
    }

    /// The same for any attributes.
    #[boxed]
    pub async fn apply(&self, changes: &Changes) -> Result<(), FsError> {
        let file = &self.0;
        let change = async |place: &Place<T>| {
            attributes::change_attributes(&file.parent(place)?, &place.dkey, Some(file.object), changes).await
        };
        file.tracker.wherever(change).await
    }

    /// Stores how far the file reaches and when it has changed, and makes it last.
    #[boxed]
    pub async fn sync(&self) -> Result<(), FsError> {
        in_namespace!(self.0.shared, sync(&self.0).await)
    }

    /// Bytes of the file, as written so far.
    #[boxed]
    pub async fn size(&self) -> Result<u64, FsError> {
        let content = match self.0.promise() {
            Some(promise) => Content::of(&promise.entry, false),
            None => self.0.content_now(self.0.shared.read_epoch(), akeys_without_data()).await?,
        };
        self.0.exact_size(&content).await
    }

    /// Writes the buffer's bytes in use at `offset` and gives the buffer back. A write that a full pool refuses may leave a prefix of its data,
    /// and no gap. The error then says how long that is; [`write_some`](Self::write_some) returns the number.
    #[boxed]
    pub async fn write(&self, offset: u64, data: IoBuffer) -> (IoBuffer, Result<(), FsError>) {
        let (data, written, result) = self.write_prefix(offset, data).await;
        let result = result.map_err(|error| error.after_prefix(written, offset));
        (data, result)
    }

    /// Writes like POSIX's `pwrite`: returns how many bytes from the start were written, and fails only if none was.
    #[boxed]
    pub async fn write_some(&self, offset: u64, data: IoBuffer) -> (IoBuffer, Result<usize, FsError>) {
        match self.write_prefix(offset, data).await {
            (data, 0, Err(error)) => (data, Err(error)),
            (data, written, _) => (data, Ok(written)),
        }
    }

    /// Writes bytes at `offset`.
    #[boxed]
    pub async fn write_at(&self, offset: u64, data: &[u8]) -> Result<(), FsError> {
        self.write(offset, IoBuffer::copy_of(data)).await.1
    }

    /// Writes from front to back. Returns how many bytes were written, also with an error. After a lapse it begins again.
    async fn write_prefix(&self, offset: u64, mut data: IoBuffer) -> (IoBuffer, usize, Result<(), FsError>) {
        let file = &self.0;
        loop {
            let place = match file.begin_change(Access::Change).await.and_then(|()| file.tracker.place()) {
                Ok(place) => place,
                Err(error) => return (data, 0, Err(error)),
            };
            if data.is_empty() {
                return (data, 0, Ok(()));
            }
            if offset.checked_add(data.len() as u64).is_none_or(|end| end > FILE_BYTES_MAX) {
                return (data, 0, Err(FsError::TooLarge(shown(&place.dkey))));
            }
            let handle = file.handle.get();
            match in_namespace!(file.shared, write(file, offset, data).await) {
                (again, _, Err(error)) if file.is_lapse(&error, handle) => data = again,
                written => return written,
            }
        }
    }

    /// Writes the buffer's bytes in use where the file ends, gives the buffer back, and tells where they are. No two appends write
    /// to the same place, whoever makes them. In a timed container one call writes up to 16 MiB in one piece. It writes fewer
    /// than it was given if the pool fills, or if a fault lets another append come between. The range says how many.
    #[boxed]
    pub async fn append(&self, data: IoBuffer) -> (IoBuffer, Result<Range<u64>, FsError>) {
        let _one = self.0.appending.acquire().await;
        if let Err(error) = self.0.begin_change(Access::Add).await {
            return (data, Err(error));
        }
        in_namespace!(self.0.shared, append(self, data).await)
    }

    /// Writes beyond the first block of a file that was made with its final size: nothing is noted about the size.
    #[boxed]
    pub async fn write_chunk(&self, offset: u64, data: IoBuffer) -> (IoBuffer, Result<(), FsError>) {
        debug_assert!(offset >= self.0.shared.first_block(), "the first block is not in the array");
        let file = &self.0;
        let begun = match file.begin_change(Access::Change).await {
            Ok(()) => in_namespace!(file.shared, begin_chunk(file).await),
            Err(error) => Err(error),
        };
        let (write, ticket) = match begun.and_then(|write| Ok((write, file.shared.ticket()?))) {
            Ok(begun) => begun,
            Err(error) => return (data, Err(error)),
        };
        let (data, result) = file.array().write(ticket.epoch(), offset, data).await;
        if result.is_ok() {
            write.end(Event::Wrote(if data.is_empty() { 0 } else { offset + data.len() as u64 }));
            file.note_filled(offset..offset + data.len() as u64);
        }
        (data, result.map_err(FsError::from))
    }

    /// Closes the file, and changes its attributes once its size is stored.
    #[boxed]
    pub async fn close_with(self, changes: &Changes) -> Result<(), FsError> {
        self.0.store_size(Rc::strong_count(&self.0) == 1).await?;
        self.apply(changes).await?;
        self.close().await
    }

    /// Stores the size that the file has reached, so that others see it without asking the array.
    #[boxed]
    pub async fn close(self) -> Result<(), FsError> {
        let last = Rc::strong_count(&self.0) == 1;
        let (file, shared) = (self.0.clone(), self.0.shared.clone());
        in_namespace!(shared, store_size(&file, last, &|| Rc::strong_count(&file) == 2).await)?;
        drop(self);
        if last && Rc::strong_count(&file) == 1 && file.state.phase() == Phase::Marked && shared.tells_uses()
        {
            // Somebody else had it open. If he closes it at the same time, one of both finds nobody.
            file.tracker.in_use.borrow_mut().take();
            shared.uses.end_use(file.object).await;
            let _ = file.store_size_timed(Times::Others, true, 0).await;
        }
        // Others wait for the end of a promise, and the last writer of a marked file looks for other uses.
        let (object, may_wait) =
            (file.object, file.state.phase() == Phase::Clean && file.promise().is_none());
        drop(file);
        shared.uses.end_use_at_once(object, may_wait).await;
        Ok(())
    }
}

impl<T> OpenFile<T> {
    /// The array that holds what does not fit into the first block.
    pub(crate) fn object(&self) -> ObjectId {
        self.object
    }

    pub(crate) fn array(&self) -> Rc<Array<T>> {
        self.array.borrow().clone()
    }

    pub(crate) fn targets(&self) -> &T {
        &self.shared.targets
    }

    /// Somebody has set the time of the last change: closing the file does not.
    pub(crate) fn is_unchanged(&self) {
        self.end.set(0);
    }

    /// The caller stores the size and the time, and takes the mark away.
    pub(crate) fn forget_writes(&self) {
        self.is_unchanged();
        self.state.handle(Event::Abandon);
    }

    /// Whether the array was written since the time of the last change was stored.
    pub(crate) fn has_unstored_time(&self) -> bool {
        self.end.get() > 0
    }

    /// Whether this handle may have written to the array since it has stored a size.
    pub(crate) fn may_have_written(&self) -> bool {
        self.has_unstored_time() || self.state.holds_mark()
    }

    /// Whether closing it may change its entry.
    pub(crate) fn is_unsettled(&self) -> bool {
        self.has_unstored_time() || self.state.phase() != Phase::Clean
    }

    /// This process is about to cut the file, or has done so.
    pub(crate) fn forget_size(&self) {
        self.size_seen.set(0);
    }
}

impl<T: Store> OpenFile<T> {
    /// A regular file, whose entry was seen with the time of change `changed`.
    fn new(
        shared: &Rc<Shared<T>>,
        object: ObjectId,
        place: Option<Place<T>>,
        options: FileOptions,
        changed: u64,
    ) -> Result<Self, FsError> {
        Ok(Self {
            shared: shared.clone(),
            object,
            array: RefCell::new(Rc::new(Array::open(&shared.targets.pinned(), object)?)),
            handle: Cell::new(shared.targets.handle_number()),
            file_flags: Cell::new(0),
            tracker: Tracker::new(shared.uses.clone(), object, place),
            options,
            state: Writing::default(),
            end: Cell::new(0),
            written_at: Cell::new(0),
            appending: Semaphore::new(1),
            marking: Semaphore::new(1),
            changed: Cell::new(changed),
            dense_until: Cell::new(0),
            made_at: Cell::new(0),
            size_seen: Cell::new(0),
            is_regular: true,
            version: shared.version_of(changed, false),
            remembered: Remembered::new(changed),
            promised: Promised::default(),
        })
    }

    /// The directory that has the file. Where that one is itself is not known.
    pub(crate) fn parent(&self, place: &Place<T>) -> Result<Directory<T>, FsError> {
        Directory::new(&self.shared, place.document.id(), place.clone())
    }

    pub(crate) fn check_writable(&self) -> Result<(), FsError> {
        self.shared.check_writable()?;
        self.check_regular()
    }

    /// Refuses what the mount, the kind of file or its flags forbid.
    pub(crate) fn check_access(&self, access: Access) -> Result<(), FsError> {
        self.check_writable()?;
        self.shared.protection.check((self.object, self.file_flags.get()), access, b"")
    }

    /// The first step of each change of its bytes.
    pub(crate) async fn begin_change(&self, access: Access) -> Result<(), FsError> {
        self.check_access(access)?;
        if self.has_lapsed() { self.resume().await } else { Ok(()) }
    }

    pub(crate) fn check_regular(&self) -> Result<(), FsError> {
        self.is_regular
            .then_some(())
            .ok_or_else(|| FsError::Invalid("a pipe, socket or device has no bytes".to_owned()))
    }

    /// A read has found the entry with the mark, or without it.
    pub(crate) fn note_mark(&self, is_marked: bool) {
        if is_marked {
            self.state.handle(Event::SawMark);
        }
    }

    pub(crate) fn now(&self) -> u64 {
        self.shared.now()
    }

    /// The time to store for this handle's writes to the array. The `stored` one stays if it is that of a later change.
    pub(crate) fn time_of_writes(&self, stored: u64) -> u64 {
        let written_at = self.written_at.get();
        if (written_at..=self.now()).contains(&stored) { stored } else { written_at }
    }

    pub(crate) fn first_block(&self) -> u64 {
        self.shared.first_block()
    }

    /// What the entry says, wherever others have moved it.
    pub(crate) async fn content_now(
        &self,
        epoch: Epoch,
        akeys: &[&'static [u8]],
    ) -> Result<Content, FsError> {
        self.tracker.wherever(async |place| self.content(place, epoch, akeys).await).await
    }

    pub(crate) async fn content(
        &self,
        place: &Place<T>,
        epoch: Epoch,
        akeys: &[&'static [u8]],
    ) -> Result<Content, FsError> {
        Ok(Content::of(&self.shared.read_existing(place, Some(self.object), epoch, akeys).await?, true))
    }

    /// The [size](crate::timed::sizes) of the file. It fails if the end that the array has told may be that of a removed file.
    pub(crate) async fn exact_size(&self, content: &Content) -> Result<u64, FsError> {
        if !content.writing {
            return Ok(content.size);
        }
        self.note_mark(true);
        let again = async || Ok(self.content_now(Epoch::MAX, akeys_without_data()).await?.stored_size());
        // The content may be that of a promise, and so of any age.
        Ok(self.shared.size_of_marked(&self.array(), (content.stored_size(), Time(0)), again).await?.size)
    }
}
