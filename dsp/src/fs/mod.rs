//! A mounted file system: making one, mounting, syncing, and calls by path.

use std::{
    cell::{Cell, RefCell},
    rc::Rc,
};

use daos_dsr::{
    class::{self, Schema},
    client::{Anchor, Array, ContainerEpochs, Document, Epochs, Page, TargetObjects, Ticket},
};
use daos_types::{Epoch, ObjectClass, ObjectId};
use daos_xstream::boxed;

use crate::{
    Attributes, Changes, Directory, Entry, File, FileType, FsError, Inode, Kind, NewEntry, RenameMode,
    SetAttributes, Superblock,
    attributes::flags::Protection,
    directory::{
        Place,
        entry::fetch_entry,
        opened,
        path::{Last, Walked, walk, walk_to_directory, walk_to_open},
        rules::KnownRules,
    },
    error::shown,
    file::OpenFile,
    format::{
        folder::{NEW_FOLDER, OWN_DKEY},
        inode::WITH_XATTRS,
        layout::{self, FileOptions},
        stored::Form,
        superblock::{DYNAMIC, FormatOptions, NEXT_NUMBER, PARAMETERS},
    },
    fs::weak_map::WeakMap,
    ids::{FIRST_NUMBER, IdAllocator},
    namespace::in_namespace,
    timed::{file_locks::OwnLocks, rename, rename::Manner, spread::KnownParts, uses::Uses},
    transactional,
};

mod file_class;
pub(crate) mod opening;
pub(crate) mod weak_map;

/// What a file system needs of the layers below: objects, and epochs of the container handle.
pub trait Store: TargetObjects + ContainerEpochs {}

impl<T: TargetObjects + ContainerEpochs> Store for T {}

/// What a mount gets from its world, and how it behaves.
#[derive(Clone)]
pub struct Options {
    /// Nanoseconds since 1970.
    pub now: Rc<dyn Fn() -> u64>,
    /// 64 random bits, different for every mount.
    pub random: u64,
    /// Whether a directory's times change with its entries, which costs a request for every change.
    pub directory_times: bool,
    /// Read the tree as it was at this epoch, and change nothing. `None` mounts for reading and writing.
    pub read_at: Option<Epoch>,
    /// The epochs of the container handle, shared with whoever else writes and syncs through it without choosing epochs:
    /// other mounts too.
    pub epochs: Rc<Epochs>,
}

impl Options {
    /// The epoch at which to read.
    pub(crate) fn read_epoch(&self) -> Epoch {
        self.read_at.unwrap_or_else(|| self.epochs.current())
    }
}

/// What all handles of one mount share.
pub(crate) struct Shared<T> {
    pub(crate) targets: T,
    pub(crate) superblock_document: Rc<Document<T>>,
    pub(crate) superblock: Superblock,
    pub(crate) options: Options,
    /// What [`Epochs::given_up`] said when this was mounted: what a mount remembers of its writes is wrong after a change.
    given_up: u64,
    /// What the root hands on, as far as this mount knows.
    pub(crate) root_options: Cell<FileOptions>,
    pub(crate) root_rules: KnownRules,
    /// How often this mount has changed what a folder decides about its entries.
    pub(crate) folder_changes: Cell<u64>,
    pub(crate) protection: Protection,
    pub(crate) own_locks: OwnLocks,
    pub(crate) ids: IdAllocator<T>,
    /// Stays empty in a timed container.
    pub(crate) transactional: transactional::State<T>,
    /// Open files by object, because other clients may rename them.
    pub(crate) open_objects: RefCell<WeakMap<ObjectId, OpenFile<T>>>,
    pub(crate) uses: Rc<Uses<T>>,
    pub(crate) links: Rc<Document<T>>,
    pub(crate) parts: KnownParts<T>,
    /// Whether a create may spread its folder. A [`Mount`](crate::mount::Mount) does that itself, because it caches names.
    pub(crate) spreads_folders: Cell<bool>,
    /// The superblock needs the feature of homes and links before the next change that uses it.
    lacks_homes: Cell<bool>,
    /// The superblock had the akey [`DYNAMIC`] at the mount, or this mount has set it.
    is_dynamic: Cell<bool>,
}

impl<T: Store> Shared<T> {
    /// The epoch at which to read.
    pub(crate) fn read_epoch(&self) -> Epoch {
        self.options.read_epoch()
    }

    /// Whether many processes may change the tree.
    pub(crate) fn is_timed(&self) -> bool {
        self.options.epochs.is_timed()
    }

    /// How the attributes of entries are stored.
    pub(crate) fn form(&self) -> Form {
        self.superblock.options.form()
    }

    /// Whether anything may be changed.
    pub(crate) fn check_writable(&self) -> Result<(), FsError> {
        if self.options.read_at.is_some() {
            return Err(FsError::ReadOnly);
        }
        if self.options.epochs.given_up() != self.given_up {
            return Err(FsError::GivenUp);
        }
        Ok(self.options.epochs.check_whole(Epoch::MAX)?)
    }

    /// The right to change something that needs no lock.
    pub(crate) fn ticket(&self) -> Result<Ticket, FsError> {
        self.check_writable()?;
        Ok(self.options.epochs.ticket())
    }

    /// Sets the feature of homes and links in the stored superblock. To be called before a change that needs it.
    pub(crate) async fn use_features(&self) -> Result<(), FsError> {
        if self.lacks_homes.get() {
            let records = [(PARAMETERS, &self.superblock.encode(true)[..])];
            Box::pin(self.superblock_document.update(Epoch::MAX, layout::SUPERBLOCK_DKEY, &records)).await?;
            self.lacks_homes.set(false);
        }
        Ok(())
    }

    /// The object of a new file whose entry will lie at `at`. The file system decides what `options` leave open.
    pub(crate) async fn new_file(&self, options: FileOptions, at: &Place<T>) -> Result<ObjectId, FsError> {
        let ((stamp, mut number), usual) = (self.new_id().await?, &self.superblock.options);
        if self.is_timed() {
            number = layout::number_with_home(number, at.address()?.ordinal);
        }
        let object = layout::file_object(options.class.unwrap_or_else(|| self.file_class()), stamp, number);
        Ok(self.targets.with_room(object.with_threshold(options.threshold.or(usual.threshold))))
    }

    /// The object of a new directory.
    pub(crate) async fn new_directory(&self) -> Result<ObjectId, FsError> {
        let (stamp, number) = self.new_id().await?;
        let class = self.superblock.options.directory_class;
        Ok(self.targets.with_room(layout::directory_object(class, stamp, number)))
    }

    /// Stamp and number of a new object.
    async fn new_id(&self) -> Result<(u64, u64), FsError> {
        // What is allocated in an epoch may be used in later ones.
        let ticket = self.ticket()?;
        self.use_features().await?;
        self.ids.allocate(ticket.epoch(), self.options.epochs.first_open()).await
    }

    /// The file of a timed container that this mount has open.
    pub(crate) fn opened(&self, object: ObjectId) -> Option<Rc<OpenFile<T>>> {
        self.open_objects.borrow().get(&object)
    }

    pub(crate) fn now(&self) -> u64 {
        (self.options.now)()
    }

    /// Refuses a class of which no file can be made: a folder would hand it on.
    pub(crate) fn check_class(&self, options: FileOptions) -> Result<(), FsError> {
        if let Some(class) = options.class {
            check_copies(&self.targets, class)?;
            Array::open(&self.targets, layout::file_object(class, 0, FIRST_NUMBER))?;
        }
        Ok(())
    }

    /// Bytes of a file that are stored with its entry.
    pub(crate) fn first_block(&self) -> u64 {
        u64::from(self.superblock.options.first_block_bytes)
    }
}

fn check_copies(targets: &impl Store, class: ObjectClass) -> Result<(), FsError> {
    Schema::check_copies(class, targets.rd_fac()).map_err(|error| FsError::Invalid(error.to_string()))
}

/// A mounted file system. Clones share the mount.
pub struct Fs<T>(pub(crate) Rc<Shared<T>>);

impl<T> Clone for Fs<T> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<T: Store> Fs<T> {
    /// Makes an empty file system in a container that holds none, and commits it. `root` are the attributes of its root
    /// directory.
    #[boxed]
    pub async fn format(
        targets: &T,
        mut format: FormatOptions,
        root: Attributes,
        options: &Options,
    ) -> Result<(), FsError> {
        let (is_dynamic, has_homes, root_records) = if options.epochs.is_timed() {
            (format.file_class == class::UNSET, true, NEW_FOLDER)
        } else {
            format.packed_attributes = false;
            (false, false, transactional::NEW_ROOT)
        };
        if format.file_class == class::UNSET {
            format.file_class = class::usual_for_files(targets.rd_fac(), targets.failure_units());
        }
        format.check()?;
        check_copies(targets, format.directory_class)?;
        check_copies(targets, format.file_class)?;
        let document = Document::open(targets, layout::superblock_object())?;
        options.epochs.begin(targets).await?;
        let ticket = options.epochs.ticket();
        let epoch = ticket.epoch();
        let there = document.fetch(epoch, layout::SUPERBLOCK_DKEY, &[PARAMETERS]).await?;
        if there.into_iter().any(|fetched| fetched.value().is_some()) {
            return Err(FsError::Exists("a file system".to_owned()));
        }
        let now = (options.now)();
        let inode = Inode::new(Kind::Directory, root, layout::root_object(format.directory_class), now);
        let attributes = inode.encode();
        let attributes = format.form().new_entry(&attributes.records());
        document.update(epoch, layout::ROOT_DKEY, &attributes.records()).await?;
        let root = Document::open(targets, inode.object)?;
        root.update(epoch, OWN_DKEY, root_records).await?;
        let superblock = Superblock { options: format, created: now }.encode(has_homes);
        let next = FIRST_NUMBER.to_le_bytes();
        let mut records: Vec<(&[u8], &[u8])> = vec![(PARAMETERS, &superblock), (NEXT_NUMBER, &next)];
        records.extend(is_dynamic.then_some(file_class::IS_DYNAMIC));
        document.update(epoch, layout::SUPERBLOCK_DKEY, &records).await?;
        drop(ticket);
        options.epochs.sync(targets).await?;
        Ok(())
    }

    /// Mounts the file system that a container holds. For writing, the next epoch is held unless one is.
    #[boxed]
    pub async fn mount(targets: &T, options: Options) -> Result<Self, FsError> {
        let given_up = options.epochs.given_up();
        let epoch = match options.read_at {
            Some(epoch) => epoch,
            None => {
                options.epochs.begin(targets).await?;
                options.epochs.current()
            }
        };
        let document = Rc::new(Document::open(targets, layout::superblock_object())?);
        let fetched =
            document.fetch(epoch, layout::SUPERBLOCK_DKEY, &[PARAMETERS, NEXT_NUMBER, DYNAMIC]).await?;
        let mut values = fetched.into_iter().map(daos_dsr::client::Fetched::value);
        let parameters = values.next().flatten();
        let parameters = parameters.ok_or_else(|| {
            let message = match options.read_at {
                Some(_) => {
                    "the container held no files at that time: it was made later, or not with type POSIX"
                }
                None => "the container holds no file system: it was not made with type POSIX",
            };
            FsError::NotMountable(message.to_owned())
        })?;
        let superblock = Superblock::decode(&parameters)?;
        let (next, dynamic) = (values.next().flatten(), values.next().flatten());
        let (is_dynamic, lacks_homes) = if options.epochs.is_timed() {
            (dynamic.is_some(), !Superblock::has_homes(&parameters))
        } else {
            transactional::check_mountable(&superblock)?;
            (false, false)
        };
        let next = next.and_then(|bytes| bytes.try_into().ok().map(u64::from_le_bytes));
        let next =
            next.ok_or_else(|| FsError::NotMountable("the allocator's counter is not there".to_owned()))?;
        let stored =
            fetch_entry(superblock.options.form(), &document, epoch, layout::ROOT_DKEY, WITH_XATTRS).await?;
        let root = Inode::decode(&stored)?;
        let fs = Self(Rc::new(Shared {
            root_options: Cell::new(root.as_ref().map(|root| root.options).unwrap_or_default()),
            root_rules: KnownRules::default(),
            folder_changes: Cell::new(0),
            protection: Protection::default(),
            own_locks: OwnLocks::default(),
            targets: targets.clone(),
            ids: IdAllocator::new(document.clone(), options.random, next),
            superblock_document: document,
            links: Rc::new(Document::open(targets, layout::links_object(superblock.options.file_class))?),
            uses: Uses::new(targets.clone(), options.random),
            parts: KnownParts::new(targets.clone(), options.clone()),
            spreads_folders: Cell::new(true),
            lacks_homes: Cell::new(lacks_homes),
            is_dynamic: Cell::new(is_dynamic),
            superblock,
            options,
            given_up,
            transactional: transactional::State::default(),
            open_objects: RefCell::default(),
        }));
        root.inspect(|root| fs.root().note_rules(root, Some(&stored)));
        Ok(fs)
    }

    /// What the file system is like.
    pub fn superblock(&self) -> &Superblock {
        &self.0.superblock
    }

    /// Whether the container is timed: others see each change at once.
    pub fn is_timed(&self) -> bool {
        self.0.is_timed()
    }

    /// The user and the group of the container handle, as the engines know them.
    pub fn user(&self) -> (u32, u32) {
        self.0.targets.user()
    }

    /// Whether a directory's times change with its entries.
    pub fn has_directory_times(&self) -> bool {
        self.0.options.directory_times
    }

    /// The epoch into which changes go at the moment.
    pub fn epoch(&self) -> Epoch {
        self.0.read_epoch()
    }

    /// Makes every change that was complete before the call last: waits for the operations under way, flushes and commits
    /// their epoch. New operations go on meanwhile, in the next epoch. Returns the committed epoch. What else was written
    /// through the container handle without choosing an epoch is committed with it.
    #[boxed]
    pub async fn sync(&self) -> Result<Epoch, FsError> {
        self.0.check_writable()?;
        let mut open = self.0.transactional.open_files();
        open.extend(self.0.open_objects.borrow().values().cloned());
        // One after the other: who closes a file meanwhile shall be the last to have it.
        for file in open {
            if let Some(file) = file.upgrade() {
                file.store_size(false).await?;
            }
        }
        self.0.uses.end_uses().await;
        self.0.check_writable()?;
        Ok(self.0.options.epochs.sync(&self.0.targets).await?)
    }

    /// The root directory.
    pub fn root(&self) -> Directory<T> {
        let place = Place { document: self.0.superblock_document.clone(), dkey: layout::ROOT_DKEY.to_vec() };
        let object = layout::root_object(self.0.superblock.options.directory_class);
        Directory::new(&self.0, object, place).expect("the root's class was checked by the mount")
    }

    async fn walk(&self, path: &[u8], last: Last) -> Result<Walked<T>, FsError> {
        walk(self.root(), path, last).await
    }

    /// Attributes of a file or directory; links are followed.
    pub async fn stat(&self, path: impl AsRef<[u8]>) -> Result<Inode, FsError> {
        inode_at(self, path.as_ref(), Last::Follow).await
    }

    /// Attributes of a file, directory or link; a link at the end is not followed.
    pub async fn lstat(&self, path: impl AsRef<[u8]>) -> Result<Inode, FsError> {
        inode_at(self, path.as_ref(), Last::Keep).await
    }

    /// Opens a directory.
    pub async fn open_directory(&self, path: impl AsRef<[u8]>) -> Result<Directory<T>, FsError> {
        walk_to_directory(self.root(), path.as_ref()).await
    }

    /// Opens a file.
    pub async fn open(&self, path: impl AsRef<[u8]>) -> Result<File<T>, FsError> {
        let mut walked = walk_to_open(self.root(), path.as_ref(), Last::Follow).await?;
        if let Some(file) = walked.file.take() {
            return Ok(file);
        }
        let (parent, name, inode) = walked.existing()?;
        Ok(opened::open_found(&parent, &name, inode).await?.0)
    }

    /// Makes a file; there must be none of this name.
    pub async fn create(&self, path: impl AsRef<[u8]>, attributes: Attributes) -> Result<File<T>, FsError> {
        let walked = self.walk(path.as_ref(), Last::Entry).await?;
        if walked.slash && walked.name.is_some() {
            return Err(FsError::IsADirectory(shown(path.as_ref())));
        }
        let (parent, name) = walked.absent()?;
        parent.create(&name, attributes).await
    }

    /// The bytes of a file of at most 1 GiB.
    pub async fn read_file(&self, path: impl AsRef<[u8]>) -> Result<Vec<u8>, FsError> {
        self.open(&path).await?.read_whole(path.as_ref(), None).await
    }

    /// Makes a directory.
    pub async fn mkdir(
        &self,
        path: impl AsRef<[u8]>,
        attributes: Attributes,
    ) -> Result<Directory<T>, FsError> {
        let (parent, name) = self.walk(path.as_ref(), Last::Entry).await?.absent()?;
        parent.mkdir(&name, attributes).await
    }

    /// Makes an entry of any kind; there must be nothing of this name.
    pub async fn make(&self, path: impl AsRef<[u8]>, new: &NewEntry) -> Result<Inode, FsError> {
        let walked = self.walk(path.as_ref(), Last::Entry).await?;
        let (parent, name) =
            if new.kind == Kind::Directory { walked.absent()? } else { walked.absent_file()? };
        parent.make(&name, new).await
    }

    /// Makes a symbolic link that says `target`.
    pub async fn symlink(
        &self,
        target: impl AsRef<[u8]>,
        path: impl AsRef<[u8]>,
        attributes: Attributes,
    ) -> Result<(), FsError> {
        let (parent, name) = self.walk(path.as_ref(), Last::Entry).await?.absent_file()?;
        parent.symlink(&name, target.as_ref(), attributes).await.map(drop)
    }

    /// What a symbolic link says.
    pub async fn readlink(&self, path: impl AsRef<[u8]>) -> Result<Vec<u8>, FsError> {
        let inode = inode_at(self, path.as_ref(), Last::Keep).await?;
        inode.link.ok_or_else(|| FsError::Invalid(format!("{}: not a symbolic link", shown(path.as_ref()))))
    }

    /// Removes a file or link.
    pub async fn unlink(&self, path: impl AsRef<[u8]>) -> Result<(), FsError> {
        let last = if path.as_ref().ends_with(b"/") { Last::Entry } else { Last::Name };
        let walked = self.walk(path.as_ref(), last).await?;
        let Some(name) = walked.name.clone() else {
            return Err(FsError::IsADirectory(shown(path.as_ref())));
        };
        if let Some(found) = walked.found.filter(|_| walked.slash)
            && found.file_type != FileType::Directory
        {
            return Err(FsError::NotADirectory(shown(&name)));
        }
        walked.parent.unlink(&name).await
    }

    /// Removes an empty directory.
    pub async fn rmdir(&self, path: impl AsRef<[u8]>) -> Result<(), FsError> {
        let walked = self.walk(path.as_ref(), Last::Name).await?;
        let Some(name) = walked.name.clone() else {
            let shown = shown(path.as_ref());
            return Err(match shown.trim_end_matches('/') {
                path if path.ends_with("..") => FsError::NotEmpty(shown),
                path if path.ends_with('.') => FsError::Invalid(format!("{shown}: cannot be removed")),
                _ => FsError::Busy(shown),
            });
        };
        walked.parent.rmdir(&name).await
    }

    /// Moves a file, link or directory, over what is at `to` if that is of the same kind (and empty).
    ///
    /// After a crash it has happened, or it has not. In a transactional container, clients that read uncommitted epochs may see
    /// both names, or the new one without the rest.
    pub async fn rename(&self, from: impl AsRef<[u8]>, to: impl AsRef<[u8]>) -> Result<(), FsError> {
        in_namespace!(self.0, rename(self, from.as_ref(), to.as_ref()).await)
    }

    /// Moves an entry of an open directory into another one, in a timed container. `way` is a path to the second; it is followed
    /// only if a directory moves, which must not end up inside itself. What has the new name already is replaced, or else the
    /// move is refused.
    pub async fn rename_between(
        &self,
        (from, name): (&Directory<T>, &[u8]),
        (to, to_name): (&Directory<T>, &[u8]),
        way: impl AsRef<[u8]>,
        replaces: bool,
    ) -> Result<(), FsError> {
        let mode = if replaces { RenameMode::Replace } else { RenameMode::NoReplace };
        rename::rename_named(self, (from, name, None), (to, to_name, Some(way.as_ref())), Manner::of(mode))
            .await
            .map(drop)
    }

    /// Changes attributes; links are followed.
    pub async fn set_attributes(&self, path: impl AsRef<[u8]>, set: SetAttributes) -> Result<(), FsError> {
        self.apply(path, &set.into()).await
    }

    /// The same for any attributes.
    pub async fn apply(&self, path: impl AsRef<[u8]>, changes: &Changes) -> Result<(), FsError> {
        let walked = self.walk(path.as_ref(), Last::Follow).await?;
        match &walked.name {
            Some(name) => walked.parent.apply(name, changes).await,
            None => walked.parent.apply_own(changes).await,
        }
    }

    /// Cuts or extends a file to `size` bytes; what is new reads as zeros.
    pub async fn truncate(&self, path: impl AsRef<[u8]>, size: u64) -> Result<(), FsError> {
        self.set_attributes(path, SetAttributes { size: Some(size), ..SetAttributes::default() }).await
    }

    /// Lists names in a directory, with attributes.
    pub async fn list(
        &self,
        path: impl AsRef<[u8]>,
        anchor: &Anchor,
        entries_max: u32,
    ) -> Result<Page<Entry>, FsError> {
        self.open_directory(path).await?.list_with_attributes(anchor, entries_max).await
    }
}

async fn inode_at<T: Store>(fs: &Fs<T>, path: &[u8], last: Last) -> Result<Inode, FsError> {
    loop {
        let asked = fs.0.targets.moment();
        if let Some(inode) = fs.walk(path, last).await?.stat(asked).await? {
            return Ok(inode);
        }
    }
}
