//! Directories: entries by name.

use std::{cell::Cell, rc::Rc};

use daos_dsr::client::{Anchor, Change, Document, ObjectAddress, Page, Punch, Step, TargetObjects};
use daos_types::{Epoch, ObjectId};
use daos_xstream::{boxed, join_all};

use crate::{
    ExtendedAttributes, File, FileType, FsError, Inode,
    attributes::{flags::Access, xattrs},
    directory::path::check_name,
    error::shown,
    format::{
        folder::OWN_DKEY,
        inode::{AKEYS, ALL, akeys_without_data},
        layout::FileOptions,
    },
    fs::{Shared, Store},
    namespace::in_namespace,
    timed::spread,
};

pub(crate) mod attributes;
mod entries;
pub(crate) mod entry;
pub(crate) mod making;
pub(crate) mod opened;
mod parents;
pub(crate) mod path;
mod removal;
pub(crate) mod rules;
pub(crate) mod stat;
pub(crate) mod visited;
mod whereabouts;

/// Where attributes are stored: a dkey of a document.
pub(crate) struct Place<T> {
    pub(crate) document: Rc<Document<T>>,
    pub(crate) dkey: Vec<u8>,
}

impl<T> Clone for Place<T> {
    fn clone(&self) -> Self {
        Self { document: self.document.clone(), dkey: self.dkey.clone() }
    }
}

impl<T: TargetObjects> Place<T> {
    /// The shard that has it.
    pub(crate) fn address(&self) -> Result<ObjectAddress, FsError> {
        Ok(self.document.step(&self.dkey, Vec::new(), Change::Nothing)?.at)
    }

    /// The step that removes akeys. It precedes the one that writes them again.
    pub(crate) fn step_to_clear(&self, akeys: &'static [&'static [u8]]) -> Result<Step<'_>, FsError> {
        Ok(self.document.step(&self.dkey, Vec::new(), Change::Remove(Punch::Akeys(&self.dkey, akeys)))?)
    }
}

/// An entry of a directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// Its name.
    pub name: Vec<u8>,
    /// Its attributes. The size of a file that is being written may be more.
    pub inode: Inode,
}

/// An open directory.
pub struct Directory<T> {
    pub(crate) shared: Rc<Shared<T>>,
    pub(crate) document: Rc<Document<T>>,
    /// Where the directory's own attributes are, as long as no directory has moved since.
    pub(crate) place: Place<T>,
    moves: u64,
    /// See [`handed_on`](Self::handed_on).
    options: Cell<FileOptions>,
    rules: rules::KnownRules,
}

impl<T> Clone for Directory<T> {
    fn clone(&self) -> Self {
        Self {
            shared: self.shared.clone(),
            document: self.document.clone(),
            place: self.place.clone(),
            moves: self.moves,
            options: self.options.clone(),
            rules: self.rules.clone(),
        }
    }
}

impl<T: Store> Directory<T> {
    pub(crate) fn new(shared: &Rc<Shared<T>>, object: ObjectId, place: Place<T>) -> Result<Self, FsError> {
        let document = Rc::new(Document::open(&shared.targets, object)?);
        let (shared, moves) = (shared.clone(), shared.transactional.moves());
        let is_root = Rc::ptr_eq(&place.document, &shared.superblock_document);
        let rules = if is_root { shared.root_rules.clone() } else { Rc::default() };
        Ok(Self { shared, document, place, moves, options: Cell::default(), rules })
    }

    /// What it hands on to what is made in it, as far as this handle knows. No lookup leads to the root, so its handles know that together.
    pub(crate) fn handed_on(&self) -> &Cell<FileOptions> {
        if self.is_root() { &self.shared.root_options } else { &self.options }
    }

    fn is_root(&self) -> bool {
        Rc::ptr_eq(&self.place.document, &self.shared.superblock_document)
    }

    /// The document that holds the entries.
    pub fn object(&self) -> ObjectId {
        self.document.id()
    }

    /// The epoch that it shows, if that is not the present.
    pub fn read_at(&self) -> Option<Epoch> {
        self.shared.options.read_at
    }

    /// How many moves of directories there had been when this handle was made.
    pub(crate) fn moves(&self) -> u64 {
        self.moves
    }

    pub(crate) fn read_epoch(&self) -> Epoch {
        self.shared.read_epoch()
    }

    /// The directory that an entry of this one is, as its attributes were just read. No request is made.
    pub fn child(&self, name: &[u8], inode: &Inode) -> Result<Self, FsError> {
        if inode.file_type != FileType::Directory {
            return Err(FsError::NotADirectory(shown(name)));
        }
        let place = Place { document: self.document.clone(), dkey: name.to_vec() };
        let child = Self::new(&self.shared, inode.object, place)?;
        child.options.set(inode.options);
        child.note_rules(inode, None);
        Ok(child)
    }

    /// The same directory, after somebody has moved it to `name` in `parent`.
    #[must_use]
    pub fn moved(&self, parent: &Self, name: &[u8]) -> Self {
        let place = Place { document: parent.document.clone(), dkey: name.to_vec() };
        Self { place, ..self.clone() }
    }

    /// The place of a name. In a folder that has spread, [`Shared::read`] finds the part.
    pub(crate) fn place_of(&self, name: &[u8]) -> Place<T> {
        Place { document: self.document.clone(), dkey: name.to_vec() }
    }

    /// Where the inode lies that a name has led to.
    pub(crate) fn place_of_inode(&self, name: &[u8], inode: &Inode) -> Place<T> {
        if inode.is_in_table() { self.shared.linked_place(inode.object) } else { self.place_of(name) }
    }

    /// What is stored under a name.
    pub(crate) async fn inode(&self, epoch: Epoch, name: &[u8]) -> Result<Option<Inode>, FsError> {
        Ok(self
            .shared
            .read(&self.place_of(name), epoch, akeys_without_data())
            .await?
            .map(|found| found.inode))
    }

    pub(crate) async fn existing(&self, epoch: Epoch, name: &[u8]) -> Result<Inode, FsError> {
        self.inode(epoch, name).await?.ok_or_else(|| FsError::NotFound(shown(name)))
    }

    /// Attributes of the directory itself, wherever others have moved it.
    #[boxed]
    pub async fn own_inode(&self) -> Result<Inode, FsError> {
        let inode = self.own_entry(akeys_without_data()).await?.inode;
        self.handed_on().set(inode.options);
        stat::with_own_times(self, inode).await
    }

    /// Attributes of an entry; links are not followed.
    #[boxed]
    pub async fn stat(&self, name: &[u8]) -> Result<Inode, FsError> {
        check_name(name)?;
        let found = stat::exact_entry(self, name, akeys_without_data()).await?;
        found.map(|found| found.inode).ok_or_else(|| FsError::NotFound(shown(name)))
    }

    /// The same in one request, but the size of a file that is being written may be more, and a directory's times later.
    #[boxed]
    pub async fn peek(&self, name: &[u8]) -> Result<Inode, FsError> {
        check_name(name)?;
        self.existing(self.read_epoch(), name).await
    }

    /// Opens a directory in this one.
    #[boxed]
    pub async fn open_directory(&self, name: &[u8]) -> Result<Self, FsError> {
        check_name(name)?;
        self.child(name, &self.existing(self.read_epoch(), name).await?)
    }

    /// Opens the directory that a path leads to from this one, as `openat` does. Links are followed.
    #[boxed]
    pub async fn open_path(&self, path: &[u8]) -> Result<Self, FsError> {
        path::walk_to_directory(self.clone(), path).await
    }

    /// Opens a file in this directory.
    #[boxed]
    pub async fn open(&self, name: &[u8]) -> Result<File<T>, FsError> {
        check_name(name)?;
        match opened::look_up_to_open(self, name).await? {
            (_, Some(file)) => Ok(file),
            (inode, None) => Ok(opened::open_found(self, name, inode).await?.0),
        }
    }

    /// Attributes and first block of an entry, in one request. If a file has more than that it comes open, so that the rest
    /// belongs to the same file whatever others do to its name.
    #[boxed]
    pub async fn open_and_read(&self, name: &[u8]) -> Result<(Inode, Vec<u8>, Option<File<T>>), FsError> {
        let (inode, first, _) = opened::read_entry(self, name, AKEYS).await?;
        opened::open_rest(self, name, inode, first).await
    }

    /// The same, with the extended attributes.
    #[boxed]
    pub async fn open_and_read_all(
        &self,
        name: &[u8],
    ) -> Result<(Inode, Vec<u8>, Option<File<T>>, ExtendedAttributes), FsError> {
        loop {
            let (found, first, xattrs) = opened::read_entry(self, name, &ALL).await?;
            let object = found.object;
            let (inode, first, file) = opened::open_rest(self, name, found, first).await?;
            if inode.object == object {
                return Ok((inode, first, file, xattrs));
            }
        }
    }

    /// The bytes of a file of at most 1 GiB: one request if it is small.
    #[boxed]
    pub async fn read_file(&self, name: &[u8]) -> Result<Vec<u8>, FsError> {
        let (inode, first, _) = opened::read_entry(self, name, AKEYS).await?;
        match inode.file_type {
            FileType::Directory => Err(FsError::IsADirectory(shown(name))),
            FileType::Symlink => Err(FsError::Invalid(format!("{}: a symbolic link", shown(name)))),
            FileType::File if inode.size <= first.len() as u64 => Ok(first),
            FileType::File if self.shared.tells_uses() => self.open(name).await?.read_whole(name, None).await,
            FileType::File => {
                File::open(self, name, &inode)?.read_whole(name, Some((inode.size, first))).await
            }
        }
    }

    /// Removes a file or link. Who has the file open works on in it. In a transactional container that ends with this call.
    #[boxed]
    pub async fn unlink(&self, name: &[u8]) -> Result<(), FsError> {
        check_name(name)?;
        self.admit(Access::Change).await?;
        in_namespace!(self.shared, unlink(self, name, None).await).map(drop)
    }

    /// The same, but only if the name is still that of `object`. False: another file has it, and stays.
    #[boxed]
    pub async fn unlink_of(&self, name: &[u8], object: ObjectId) -> Result<bool, FsError> {
        check_name(name)?;
        self.admit(Access::Change).await?;
        in_namespace!(self.shared, unlink(self, name, Some(object)).await)
    }

    /// Removes an empty directory.
    #[boxed]
    pub async fn rmdir(&self, name: &[u8]) -> Result<(), FsError> {
        check_name(name)?;
        self.admit(Access::Change).await?;
        in_namespace!(self.shared, rmdir(self, name).await)
    }

    /// Lists names in lexical order (a directory over several shards: shard after shard), at most `names_max` at once.
    #[boxed]
    pub async fn list(&self, anchor: &Anchor, names_max: u32) -> Result<Page<Vec<u8>>, FsError> {
        let mut page = spread::list_keys(self, anchor, names_max).await?;
        // What a directory keeps of itself is no entry.
        page.items.retain(|name| name != OWN_DKEY);
        Ok(page)
    }

    /// Lists entries with their attributes, about a hundred in one request. A folder, and a file that is being written, take more.
    #[boxed]
    pub async fn list_with_attributes(
        &self,
        anchor: &Anchor,
        entries_max: u32,
    ) -> Result<Page<Entry>, FsError> {
        let page = self.list(anchor, entries_max).await?;
        let names = Vec::from_iter(page.items.iter().map(Vec::as_slice));
        let entries = self.entries_of(&names, akeys_without_data()).await?;
        let read = self.shared.inodes_of(entries, akeys_without_data()).await?;
        let complete = async |(name, read): (&Vec<u8>, Option<entry::Read<T>>)| match read {
            Some(read) if self.shared.is_timed() => stat::with_own_times(self, read.inode).await.map(Some),
            Some(read) => Ok(Some(read.inode)),
            None => in_namespace!(self.shared, listed(self, name).await),
        };
        let inodes = join_all(page.items.iter().zip(read).map(complete)).await;
        let mut items = Vec::with_capacity(page.items.len());
        for (name, inode) in page.items.into_iter().zip(inodes) {
            // A name that was removed meanwhile is none.
            if let Some(inode) = inode? {
                items.push(Entry { name, inode });
            }
        }
        Ok(Page { items, next: page.next })
    }
}
