//! From an object to its paths.
//!
//! A folder of a timed container says where its entry is ([`UP`]). Older folders do not, and files never do. Those are searched for
//! among all entries, which costs a scan of the file system.
//!
//! # Invariants
//!
//! * What a folder says, and what is remembered from another epoch, is a hint. It counts only if the entry is there.

use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet},
    rc::Rc,
};

use daos_dsr::client::{Container, Document, Fetched};
use daos_types::{Epoch, ObjectId};
use daos_xstream::{Env, boxed, join_all};

use super::{Named, Spot};
use crate::{
    Fs, FsError, Inode,
    format::{
        folder::{ALIVE, OWN_DKEY, UP},
        inode::akeys_without_data,
        layout,
    },
};

/// Objects whose places, and folders whose paths, are remembered.
const KNOWN_MAX: usize = 1 << 18;
/// The most folders above each other that have a path.
const DEPTH_MAX: usize = 1 << 16;

/// Where entries were found, for the next listing of changes. A file that is written for long then costs one search. Clones share them.
#[derive(Clone, Default)]
pub struct Hints(Rc<RefCell<BTreeMap<ObjectId, Vec<Spot>>>>);

impl Hints {
    pub(super) fn set(&self, object: ObjectId, spots: Vec<Spot>) {
        let mut known = self.0.borrow_mut();
        if known.len() >= KNOWN_MAX {
            known.pop_first();
        }
        known.insert(object, spots);
    }

    fn get(&self, object: ObjectId) -> Vec<Spot> {
        self.0.borrow().get(&object).cloned().unwrap_or_default()
    }
}

/// What is known of the path of a document.
enum Traced {
    Path(Vec<u8>),
    /// This document on the way has to be searched for.
    Lacks(ObjectId),
}

/// Finds paths in one state of a file system.
pub(super) struct Locator<E: Env> {
    pub fs: Fs<Container<E>>,
    hints: Hints,
    paths: RefCell<BTreeMap<ObjectId, Vec<u8>>>,
}

impl<E: Env> Locator<E> {
    pub fn new(fs: Fs<Container<E>>, hints: &Hints) -> Self {
        Self { fs, hints: hints.clone(), paths: RefCell::default() }
    }

    pub fn epoch(&self) -> Epoch {
        self.fs.0.read_epoch()
    }

    /// The inode that the entry of a name in a folder leads to.
    pub async fn inode_at(&self, spot: &Spot) -> Result<Option<Inode>, FsError> {
        let shared = &self.fs.0;
        Ok(shared
            .read(&shared.place_at(spot)?, self.epoch(), akeys_without_data())
            .await?
            .map(|read| read.inode))
    }

    /// Whether it is sure, without a search, that a folder is not there.
    pub async fn lacks_folder(&self, folder: ObjectId) -> Result<bool, FsError> {
        let targets = &self.fs.0.targets;
        if !targets.handle().is_timed() || folder == self.fs.root().object() {
            return Ok(false);
        }
        let alive = Document::open(targets, folder)?.fetch(self.epoch(), OWN_DKEY, &[ALIVE]).await?;
        Ok(alive.into_iter().find_map(Fetched::value).is_none())
    }

    /// The paths of documents, without a slash at the end. Those that no path leads to are left out.
    #[boxed]
    pub async fn paths_of(
        &self,
        mut wanted: BTreeSet<ObjectId>,
    ) -> Result<BTreeMap<ObjectId, Vec<u8>>, FsError> {
        let (mut paths, mut found) = (BTreeMap::new(), BTreeMap::new());
        while !wanted.is_empty() {
            let traced = join_all(wanted.iter().map(|document| self.trace(*document, &found))).await;
            let mut lacking = BTreeSet::new();
            for (document, traced) in std::mem::take(&mut wanted).into_iter().zip(traced) {
                match traced? {
                    Traced::Path(path) => drop(paths.insert(document, path)),
                    Traced::Lacks(above) if !found.contains_key(&above) => {
                        lacking.insert(above);
                        wanted.insert(document);
                    }
                    Traced::Lacks(_) => {}
                }
            }
            found.extend(self.search(&lacking).await?);
        }
        Ok(paths)
    }

    async fn trace(
        &self,
        document: ObjectId,
        found: &BTreeMap<ObjectId, Vec<Spot>>,
    ) -> Result<Traced, FsError> {
        let (mut at, mut names, mut on_the_way) = (document, Vec::new(), BTreeSet::new());
        let mut path = loop {
            if at == self.fs.root().object() {
                break Vec::new();
            } else if let Some(known) = self.paths.borrow().get(&at) {
                break known.clone();
            }
            let spot = match found.get(&at) {
                Some(spots) => spots.first().cloned(),
                None => self.hinted_entry(at).await?,
            };
            match spot {
                Some((above, name)) if names.len() < DEPTH_MAX && on_the_way.insert(at) => {
                    names.push((std::mem::replace(&mut at, above), name))
                }
                _ => return Ok(Traced::Lacks(at)),
            }
        };
        let mut paths = self.paths.borrow_mut();
        if paths.len() >= KNOWN_MAX {
            paths.clear();
        }
        for (document, name) in names.into_iter().rev() {
            if !name.is_empty() {
                path.push(b'/');
                path.extend(name);
            }
            paths.insert(document, path.clone());
        }
        Ok(Traced::Path(path))
    }

    /// The entry of a folder. For a part of a folder it is that folder, and no name.
    pub async fn hinted_entry(&self, document: ObjectId) -> Result<Option<Spot>, FsError> {
        let said = Document::open(&self.fs.0.targets, document)?.fetch(self.epoch(), OWN_DKEY, &[UP]).await?;
        let said = said.into_iter().find_map(Fetched::value).and_then(|bytes| {
            let (above, name) = bytes.split_at_checked(24)?;
            Some((ObjectId::from_bytes(above)?, name.to_vec()))
        });
        for spot in said.into_iter().chain(self.hints.get(document)) {
            // A part belongs to one folder for ever.
            if spot.1.is_empty() || self.inode_at(&spot).await?.is_some_and(|inode| inode.object == document)
            {
                return Ok(Some(spot));
            }
        }
        Ok(None)
    }

    /// All names of some files. A file that has none is left out.
    #[boxed]
    pub async fn names_of(
        &self,
        files: BTreeSet<ObjectId>,
    ) -> Result<BTreeMap<ObjectId, Vec<Spot>>, FsError> {
        let (mut names, mut lacking) = (BTreeMap::new(), BTreeSet::new());
        for (file, hinted) in
            files.iter().zip(join_all(files.iter().map(|file| self.hinted_names(*file))).await)
        {
            match hinted? {
                Some(spots) => drop(names.insert(*file, spots)),
                None => drop(lacking.insert(*file)),
            }
        }
        names.extend(self.search(&lacking).await?);
        Ok(names)
    }

    async fn hinted_names(&self, file: ObjectId) -> Result<Option<Vec<Spot>>, FsError> {
        let (mut spots, mut links) = (Vec::new(), 1);
        for spot in self.hints.get(file) {
            if let Some(inode) = self.inode_at(&spot).await?.filter(|inode| inode.object == file) {
                links = inode.links() as usize;
                spots.push(spot);
            }
        }
        let orphans = layout::orphans_object(self.fs.superblock().options.directory_class);
        let is_complete =
            spots.len() == links || self.inode_at(&(orphans, file.to_string().into_bytes())).await?.is_some();
        Ok(is_complete.then_some(spots))
    }

    /// Scans all entries for those of some objects. It remembers those of all folders on its way.
    async fn search(&self, wanted: &BTreeSet<ObjectId>) -> Result<BTreeMap<ObjectId, Vec<Spot>>, FsError> {
        let mut found: BTreeMap<_, _> = wanted.iter().map(|object| (*object, Vec::new())).collect();
        let mut entries = self.fs.entries();
        while !wanted.is_empty()
            && let Some(page) = entries.next().await?
        {
            for Named { object, is_folder, parent, name } in page {
                match found.get_mut(&object) {
                    Some(spots) => spots.push((parent, name)),
                    None if is_folder => self.hints.set(object, vec![(parent, name)]),
                    None => {}
                }
            }
        }
        found.iter().for_each(|(object, spots)| self.hints.set(*object, spots.clone()));
        Ok(found)
    }
}
