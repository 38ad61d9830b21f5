//! Media whose changes also go somewhere else.
//!
//! # Invariants
//!
//! * A call ends when both have done it, so a copy has all that was acknowledged.
//! * Who copies decides when a change is made here, too. So he can read a part of a file while nobody changes it.

use std::{
    cell::{Cell, RefCell},
    future::Future,
    ops::Range,
    pin::Pin,
    rc::Rc,
};

use crate::{
    Bytes, Capacity, Choose, Commit, Durability, FileCommit, IoBuffer, Media, MediaError, MediaFile, Mounted,
    MountedFile, OpenOptions,
};

/// What happens to a file, or to a folder with all it holds.
#[derive(Clone)]
pub enum Change {
    /// It is made, and reads as zeros.
    Make {
        /// Its size in bytes.
        bytes: u64,
    },
    /// Bytes are written.
    Write {
        /// Where they begin.
        offset: u64,
        /// How many.
        length: u64,
        /// The bytes.
        bytes: Bytes,
        /// When that counts as done.
        durability: Durability,
    },
    /// It and other files of its folder get a [commit](MediaFile::commit).
    Commit(Rc<Commit>),
    /// Every write that has completed is to survive any crash.
    Flush,
    /// Blocks are given back.
    Discard {
        /// Where they begin.
        offset: u64,
        /// Bytes.
        length: u64,
    },
    /// It is gone.
    Remove,
    /// It has another name.
    Rename {
        /// The new one.
        to: String,
    },
    /// Nobody has it open any more.
    Close,
}

/// Something that is being done to media.
pub type Doing = Pin<Box<dyn Future<Output = Result<(), MediaError>>>>;

/// Bytes that are mended, and then whether they are right; or that are compared, and whether there is something else elsewhere.
pub type Mending = Pin<Box<dyn Future<Output = (IoBuffer, bool)>>>;

/// Whoever brings changes to a copy.
pub trait Copier {
    /// Whether there is a copy of what is at `path`.
    fn is_copied(&self, path: &str) -> bool;

    /// Does to the copy what happens to `path`, and has it done here by `own`. Completes when both are, and fails if one has. It goes on
    /// when its future is dropped.
    fn carry_out(&self, path: &str, change: Change, own: Box<dyn FnOnce() -> Doing>) -> Doing;

    /// Mends bytes of `path` that cannot be right by what `choose` takes from the copy. Then they are written here by `own`.
    fn mend(
        &self,
        path: &str,
        offset: u64,
        damaged: IoBuffer,
        choose: Choose,
        own: Rc<dyn Fn(IoBuffer) -> Doing>,
    ) -> Mending;

    /// Compares what the copy of `path` has at `offset` with these bytes, and writes those there that differ and are `right`.
    fn compare(&self, path: &str, offset: u64, bytes: IoBuffer, right: Range<usize>) -> Mending;

    /// See [`MediaFile::are_replicas_in_sync`].
    fn is_in_sync(&self, _path: &str) -> bool {
        false
    }

    /// See [`MediaFile::awaits_resync`]. The file at `path` has `bytes` bytes.
    fn awaits_resync(&self, _path: &str, _bytes: u64) -> Vec<Range<u64>> {
        Vec::new()
    }
}

/// The media of a world, and who copies their changes, if anybody does.
#[derive(Clone)]
pub struct Copied<M> {
    own: Mounted<M>,
    copier: Rc<RefCell<Option<Rc<dyn Copier>>>>,
}

/// An open file, whose changes may be copied.
#[derive(Clone)]
pub struct CopiedFile<F> {
    own: MountedFile<F>,
    copy: Option<Rc<Copy>>,
}

/// The copy of an open file.
struct Copy {
    copier: Rc<dyn Copier>,
    path: Rc<str>,
}

impl Copy {
    fn carry_out(
        &self,
        change: Change,
        own: impl Future<Output = Result<(), MediaError>> + 'static,
    ) -> Doing {
        self.copier.carry_out(&self.path, change, Box::new(move || Box::pin(own)))
    }
}

impl Drop for Copy {
    fn drop(&mut self) {
        drop(self.carry_out(Change::Close, async { Ok(()) }));
    }
}

impl<M> Copied<M> {
    /// Media of which nothing is copied yet.
    pub fn new(own: M) -> Self {
        Self { own: Mounted::new(own), copier: Rc::default() }
    }

    /// These media without their copies.
    pub fn own(&self) -> &Mounted<M> {
        &self.own
    }

    /// Lets go of the copier and the volume, which hold these media. For worlds that end before their process does.
    pub fn forget_copier(&self) {
        self.copier.take();
        self.own.unmount();
    }

    /// Has `copier` copy what changes from now on, in files that are opened from now on.
    pub fn copy_to(&self, copier: Rc<dyn Copier>) {
        *self.copier.borrow_mut() = Some(copier);
    }

    fn copy(&self, path: &str) -> Option<Copy> {
        let copier = self.copier.borrow().clone().filter(|copier| copier.is_copied(path))?;
        Some(Copy { copier, path: path.into() })
    }
}

impl<M: Media> Copied<M> {
    /// Does something to names, here and at the copy.
    async fn change<T: 'static>(
        &self,
        path: &str,
        change: Change,
        own: impl Future<Output = Result<T, MediaError>> + 'static,
    ) -> Result<T, MediaError> {
        let copier = self.copier.borrow().clone().filter(|copier| copier.is_copied(path));
        let Some(copier) = copier else { return own.await };
        let result = Rc::new(Cell::new(None));
        let place = result.clone();
        let own = async move {
            place.set(Some(own.await?));
            Ok(())
        };
        copier.carry_out(path, change, Box::new(move || Box::pin(own))).await?;
        result.take().ok_or_else(|| MediaError::Failed(format!("{path}: the engine is ending")))
    }
}

impl<M: Media> Media for Copied<M> {
    type File = CopiedFile<M::File>;

    async fn open(&self, path: &str, options: OpenOptions) -> Result<Self::File, MediaError> {
        let (media, name) = (self.own.clone(), path.to_owned());
        let opening = async move { media.open(&name, options).await };
        let own = match options.create_new {
            true => self.change(path, Change::Make { bytes: options.size }, opening).await?,
            false => opening.await?,
        };
        Ok(CopiedFile { own, copy: self.copy(path).map(Rc::new) })
    }

    async fn remove(&self, path: &str) -> Result<(), MediaError> {
        let (media, name) = (self.own.clone(), path.to_owned());
        self.change(path, Change::Remove, async move { media.remove(&name).await }).await
    }

    async fn rename(&self, from: &str, to: &str) -> Result<(), MediaError> {
        let (media, names) = (self.own.clone(), (from.to_owned(), to.to_owned()));
        let own = async move { media.rename(&names.0, &names.1).await };
        self.change(from, Change::Rename { to: to.to_owned() }, own).await
    }

    async fn list(&self, path: &str) -> Result<Vec<String>, MediaError> {
        self.own.list(path).await
    }

    fn progress(&self) -> Option<u64> {
        self.own.progress()
    }

    fn room(&self) -> Option<u64> {
        self.own.room()
    }

    fn capacity(&self) -> Option<Capacity> {
        self.own.capacity()
    }
}

/// Something that has begun, here alone or at both places.
enum Begun<F> {
    Own(F),
    Both(Doing),
}

impl<F: Future<Output = Result<(), MediaError>>> Begun<F> {
    async fn end(self) -> Result<(), MediaError> {
        match self {
            Self::Own(own) => own.await,
            Self::Both(doing) => doing.await,
        }
    }
}

impl<F: MediaFile> MediaFile for CopiedFile<F> {
    fn size(&self) -> u64 {
        self.own.size()
    }

    fn read(
        &self,
        offset: u64,
        buffer: IoBuffer,
    ) -> impl Future<Output = (IoBuffer, Result<(), MediaError>)> + 'static {
        self.own.read(offset, buffer)
    }

    fn read_blocking(&self, offset: u64, buffer: &mut IoBuffer) -> Result<(), MediaError> {
        self.own.read_blocking(offset, buffer)
    }

    fn is_hole(&self, bytes: Range<u64>) -> bool {
        self.own.is_hole(bytes)
    }

    fn allocated_bytes(&self) -> u64 {
        self.own.allocated_bytes()
    }

    fn is_replicated(&self) -> bool {
        self.copy.is_some()
    }

    fn are_replicas_in_sync(&self) -> bool {
        self.copy.as_ref().is_some_and(|copy| copy.copier.is_in_sync(&copy.path))
    }

    fn awaits_resync(&self) -> Vec<Range<u64>> {
        self.copy.as_ref().map(|copy| copy.copier.awaits_resync(&copy.path, self.size())).unwrap_or_default()
    }

    fn write(
        &self,
        offset: u64,
        buffer: IoBuffer,
        durability: Durability,
    ) -> impl Future<Output = (IoBuffer, Result<(), MediaError>)> + 'static {
        let (returned, begun) = match &self.copy {
            None => (None, Begun::Own(self.own.write(offset, buffer, durability))),
            Some(copy) => {
                // If they are never written here they go back to the caller, too.
                let (length, bytes, file) = (buffer.len() as u64, Bytes::new(buffer), self.own.clone());
                let written = bytes.clone();
                let own = async move {
                    let (buffer, result) = file.write(offset, written.take(), durability).await;
                    written.give_back(buffer);
                    result
                };
                let change = Change::Write { offset, length, bytes: bytes.clone(), durability };
                (Some(bytes), Begun::Both(copy.carry_out(change, own)))
            }
        };
        async move {
            match begun {
                Begun::Own(own) => own.await,
                Begun::Both(doing) => {
                    let result = doing.await;
                    (returned.map_or_else(|| IoBuffer::zeroed(0), |bytes| bytes.take()), result)
                }
            }
        }
    }

    fn commit(mut files: Vec<FileCommit<Self>>) -> impl Future<Output = Result<(), MediaError>> + 'static {
        let share = |part: &mut FileCommit<Self>| {
            let file = part.file.copy.as_ref()?.path.clone();
            part.writes =
                part.writes.drain(..).map(|(offset, bytes)| (offset, bytes.into_shared())).collect();
            let writes = part.writes.iter().map(|(offset, bytes)| (*offset, bytes.whole())).collect();
            Some(FileCommit { file, writes, flushes: part.flushes })
        };
        let copied: Vec<_> = files.iter_mut().filter_map(share).collect();
        let copy = files.iter().find_map(|part| part.file.copy.clone());
        let own = MountedFile::commit(files.into_iter().map(|part| part.map(|file| file.own)).collect());
        let begun = match copy {
            None => Begun::Own(own),
            Some(copy) => Begun::Both(copy.carry_out(Change::Commit(Commit::new(copied)), own)),
        };
        begun.end()
    }

    fn drive_at(&self, offset: u64) -> u8 {
        self.own.drive_at(offset)
    }

    fn is_on_drives(&self) -> bool {
        self.own.is_on_drives()
    }

    fn is_in_memory(&self) -> bool {
        self.own.is_in_memory()
    }

    fn flushes_durable_writes(&self) -> bool {
        self.own.flushes_durable_writes()
    }

    fn allocate(&self, bytes: Range<u64>) -> impl Future<Output = bool> + 'static {
        self.own.allocate(bytes)
    }

    fn flush(&self) -> impl Future<Output = Result<(), MediaError>> + 'static {
        let begun = match &self.copy {
            None => Begun::Own(self.own.flush()),
            Some(copy) => {
                let own = self.own.clone();
                Begun::Both(copy.carry_out(Change::Flush, async move { own.flush().await }))
            }
        };
        begun.end()
    }

    fn discard(&self, offset: u64, length: u64) -> impl Future<Output = Result<(), MediaError>> + 'static {
        let begun = match &self.copy {
            None => Begun::Own(self.own.discard(offset, length)),
            Some(copy) => {
                let own = self.own.clone();
                let discarded = async move { own.discard(offset, length).await };
                Begun::Both(copy.carry_out(Change::Discard { offset, length }, discarded))
            }
        };
        begun.end()
    }

    fn mend(
        &self,
        offset: u64,
        damaged: IoBuffer,
        choose: Choose,
    ) -> impl Future<Output = (IoBuffer, bool)> + 'static {
        let Some(copy) = &self.copy else {
            return Box::pin(std::future::ready((damaged, false))) as Mending;
        };
        let own = self.own.clone();
        let write = move |mended| -> Doing {
            let writing = own.write(offset, mended, Durability::Durable);
            Box::pin(async move { writing.await.1 })
        };
        copy.copier.mend(&copy.path, offset, damaged, choose, Rc::new(write))
    }

    fn compare_copies(
        &self,
        offset: u64,
        bytes: IoBuffer,
        right: Range<usize>,
    ) -> impl Future<Output = (IoBuffer, bool)> + 'static {
        match &self.copy {
            None => Box::pin(std::future::ready((bytes, false))) as Mending,
            Some(copy) => copy.copier.compare(&copy.path, offset, bytes, right),
        }
    }
}
