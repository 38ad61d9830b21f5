//! Scans of a tree, for `find`, `du` and purges. All targets send the entries of many folders at once, with their attributes.
//!
//! ```no_run
//! # use daos_dsp::{Fs, FsError, Timestamp, scan::{GroupBy, ScanOptions}};
//! # async fn tidy<E: daos_xstream::Env>(fs: Fs<daos_dsr::client::Container<E>>, march: Timestamp) -> Result<(), FsError> {
//! let by_user = fs.scan(b"/", ScanOptions::default()).await?.usage(GroupBy::User, |_| {}).await?;
//!
//! let mut options = ScanOptions::default();
//! options.older_than = Some(march);
//! let (mut scan, mut purge) = (fs.scan(b"/tmp", options).await?, fs.purge()?);
//! while let Some(found) = scan.next().await? {
//!     purge.remove(&found).await?;
//! }
//! # Ok(())
//! # }
//! ```
//!
//! # Invariants
//!
//! * A scan reads only the folders below its path, and each of them once, whatever their entries say.
//! * A scan of the present needs no history. It gives every name that stays in place meanwhile, and can miss or repeat one that moves.
//!   A file system of [one epoch](Fs::at) shows one moment.
//! * Its memory grows with the folders, and with the files of which it has seen only some names. Other files cost none.

mod options;
mod purge;
mod usage;

use std::{
    collections::{BTreeMap, BTreeSet},
    rc::Rc,
};

use daos_dsr::client::{Container, DocumentScan, DsrError, ScannedKey, TargetObjects};
use daos_types::{Content, Epoch, ObjectId};
use daos_xstream::{Env, boxed, join_all};

pub use options::{NamePattern, ScanOptions, TimeField};
#[doc(hidden)]
pub use purge::{BLIND_PURGE, UNANCHORED_PURGE};
pub use purge::{Purge, Purged};
pub use usage::{GroupBy, Subject, Usage, UsageReport};

use crate::{
    FileType, Fs, FsError, Inode,
    directory::{
        Place,
        entry::pointer_of,
        path::{Last, check_name, walk},
        stat,
    },
    error::shown,
    format::{
        folder::{OWN_DKEY, PARTS},
        inode::{AKEYS, akeys_without_data},
        layout::akey,
        stored::Stored,
    },
};

/// Holds the attributes with any name, and the parts of a folder. The first bytes of most files are longer, and stay with the target.
const VALUE_BYTES_MAX: u32 = 400;
/// Entries that are asked about at once, where their records do not tell enough.
const REQUESTS_AT_ONCE: usize = 64;

/// The folder below the root in which an S3 gateway keeps settings, versions and uploads.
pub(crate) const S3_FOLDER: &[u8] = b".daos-s3";

/// A name that a scan has found.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Found {
    path: Vec<u8>,
    inode: Inode,
    /// The folder that has the name.
    parent: ObjectId,
    stored_bytes: Option<u64>,
    is_repeated: bool,
    /// It is of [`S3_FOLDER`], and the scan has begun above that.
    is_reserved: bool,
    /// The scan has asked for its kind.
    is_of_asked_kind: bool,
}

impl Found {
    /// Its path, which begins with [that of the scan](Scan::path).
    pub fn path(&self) -> &[u8] {
        &self.path
    }

    /// Its attributes.
    pub fn inode(&self) -> &Inode {
        &self.inode
    }

    /// The space that it takes without its holes, if [the options](ScanOptions::measures) ask for that.
    pub fn stored_bytes(&self) -> Option<u64> {
        self.stored_bytes
    }

    /// Whether the scan has already given another name of this file.
    pub fn is_repeated(&self) -> bool {
        self.is_repeated
    }

    /// The path of its folder with the last slash, and its name.
    fn split(&self) -> (&[u8], &[u8]) {
        self.path.split_at(self.path.iter().rposition(|byte| *byte == b'/').map_or(0, |slash| slash + 1))
    }
}

/// A folder that is being read.
struct Folder {
    object: ObjectId,
    /// Without a slash at the end.
    path: Vec<u8>,
    depth: u32,
    is_reserved: bool,
}

/// An inode, and whether its entry has a first block.
type Attributes = (Inode, bool);

/// What the records of an entry tell.
enum Decoded {
    Inode(Attributes),
    /// The inode is in the table of links.
    Pointer(ObjectId),
    /// Too little: a value is long, or has changed between two requests.
    Unknown,
    /// They are no entry.
    Nothing,
}

/// A file with several names, as it was when the first one was found. So all names agree, also during a purge.
struct Linked {
    attributes: Attributes,
    names_left: u32,
    is_given: bool,
}

/// A scan under way. It follows no symbolic link. Names come in no order, except that a folder comes before what it holds.
pub struct Scan<E: Env> {
    fs: Fs<Container<E>>,
    path: Vec<u8>,
    options: ScanOptions,
    /// The times of a folder cost a request, which sums do not need.
    has_folder_times: bool,
    documents: DocumentScan<E, Rc<Folder>>,
    visited: BTreeSet<ObjectId>,
    linked: BTreeMap<ObjectId, Linked>,
    /// Matches so far, except for size and times, which may cost requests.
    candidates: Vec<(Found, bool)>,
    seen: u64,
}

impl<E: Env> Fs<Container<E>> {
    /// Begins a scan of all that is below a folder. Any other path gives itself alone. Mounts store their gathered changes first.
    #[boxed]
    pub async fn scan(&self, path: &[u8], options: ScanOptions) -> Result<Scan<E>, FsError> {
        let fs = state_to_scan(self).await?;
        let walked = walk(fs.root(), path, Last::Keep).await?;
        let end = path.iter().rposition(|byte| *byte != b'/').map_or(0, |last| last + 1);
        let path = [&b"/"[..usize::from(path[0] != b'/')], &path[..end]].concat();
        let documents = DocumentScan::new(&fs.0.targets, fs.0.read_epoch(), VALUE_BYTES_MAX);
        let (visited, linked, candidates, seen) = Default::default();
        let mut scan =
            Scan { fs, path, options, has_folder_times: true, documents, visited, linked, candidates, seen };
        match (&walked.name, &walked.found) {
            (Some(name), Some(inode)) if inode.file_type != FileType::Directory => {
                if let Some(attributes) = scan.fetch(walked.parent.place_of(name)).await? {
                    scan.consider(scan.path.clone(), (walked.parent.object(), false), attributes);
                }
            }
            _ => {
                let top = Folder {
                    object: walked.directory()?.object(),
                    path: scan.path.clone(),
                    depth: 0,
                    is_reserved: false,
                };
                scan.enter(top.object, &Rc::new(top)).await?;
            }
        }
        Ok(scan)
    }
}

impl<E: Env> Scan<E> {
    /// The path at which it has begun, without a slash at the end. That of the root is empty.
    pub fn path(&self) -> &[u8] {
        &self.path
    }

    /// How many names it has looked at.
    pub fn seen(&self) -> u64 {
        self.seen
    }

    /// The next matches, which may be none; `None` at the end. An error ends the scan.
    #[boxed]
    pub async fn next(&mut self) -> Result<Option<Vec<Found>>, FsError> {
        match self.documents.next().await? {
            Some(keys) => self.take_keys(keys).await?,
            None if self.candidates.is_empty() => return Ok(None),
            None => {}
        }
        self.matches().await.map(Some)
    }

    /// Has a folder, or a part of one, read.
    async fn enter(&mut self, document: ObjectId, folder: &Rc<Folder>) -> Result<(), FsError> {
        if self.options.depth_max.is_none_or(|max| folder.depth < max) && self.visited.insert(document) {
            self.documents.add(document, folder).await?;
        }
        Ok(())
    }

    async fn take_keys(&mut self, keys: Vec<ScannedKey<Rc<Folder>>>) -> Result<(), FsError> {
        let mut unread = Vec::new();
        for ScannedKey { tag: folder, document, dkey: name, akeys } in keys {
            if name == OWN_DKEY {
                if akeys.iter().any(|(akey, _)| akey == PARTS) {
                    self.enter_parts(&folder).await?;
                }
                continue;
            }
            match self.decode(akeys) {
                Decoded::Inode(attributes) => self.take_entry(&folder, &name, attributes).await?,
                Decoded::Pointer(object) => match self.linked.get(&object) {
                    Some(known) => self.take_entry(&folder, &name, known.attributes.clone()).await?,
                    None => unread.push((folder, name, self.fs.0.linked_place(object))),
                },
                Decoded::Unknown => {
                    let place = self.fs.0.place_at(&(document, name.clone()))?;
                    unread.push((folder, name, place));
                }
                Decoded::Nothing => {}
            }
        }
        for entries in unread.chunks(REQUESTS_AT_ONCE) {
            let fetched = join_all(entries.iter().map(|(.., place)| self.fetch(place.clone()))).await;
            for ((folder, name, _), attributes) in entries.iter().zip(fetched) {
                if let Some(attributes) = attributes? {
                    self.take_entry(folder, name, attributes).await?;
                }
            }
        }
        Ok(())
    }

    async fn enter_parts(&mut self, folder: &Rc<Folder>) -> Result<(), FsError> {
        // What the client remembers may be from before a rollback.
        self.fs.0.parts.check(folder.object, None);
        let own = self.fs.0.place_at(&(folder.object, Vec::new()))?.document;
        for part in self.fs.0.parts.of(&own).await?.iter().flat_map(|parts| parts.documents()) {
            self.enter(part.id(), folder).await?;
        }
        Ok(())
    }

    fn decode(&self, akeys: Vec<(Vec<u8>, Content)>) -> Decoded {
        let (mut records, mut has_first) = (Vec::with_capacity(akeys.len()), false);
        for (akey, content) in akeys {
            let known = [akey::ATTRIBUTES].iter().chain(akeys_without_data()).find(|known| **known == akey);
            match (known, content) {
                (Some(akey), Content::Value(value)) => records.push((*akey, value)),
                (Some(_), _) => return Decoded::Unknown,
                (None, content) => has_first |= akey == akey::DATA && content != Content::Value(Vec::new()),
            }
        }
        let Ok(stored) = Stored::new(self.fs.0.form(), records) else { return Decoded::Unknown };
        match pointer_of(&stored) {
            Some(object) => Decoded::Pointer(object),
            None => Inode::decode(&stored).map_or(Decoded::Unknown, |inode| {
                inode.map_or(Decoded::Nothing, |inode| Decoded::Inode((inode, has_first)))
            }),
        }
    }

    /// `None` if the entry was removed meanwhile.
    async fn fetch(&self, place: Place<Container<E>>) -> Result<Option<Attributes>, FsError> {
        let akeys = if self.options.measures { AKEYS } else { akeys_without_data() };
        let read = self.fs.0.read(&place, self.fs.0.read_epoch(), akeys).await?;
        Ok(read.map(|read| (read.inode, !read.stored.first().is_empty())))
    }

    async fn take_entry(
        &mut self,
        folder: &Folder,
        name: &[u8],
        attributes: Attributes,
    ) -> Result<(), FsError> {
        // Writers can store any key, and paths go on to other programs.
        check_name(name)
            .map_err(|error| FsError::Corrupt(format!("in {}/: {error}", shown(&folder.path))))?;
        let (path, inode) = ([&folder.path, &b"/"[..], name].concat(), &attributes.0);
        let is_reserved = folder.is_reserved || name == S3_FOLDER && folder.object == self.fs.root().object();
        if inode.file_type == FileType::Directory {
            let below =
                Folder { object: inode.object, path: path.clone(), depth: folder.depth + 1, is_reserved };
            self.enter(inode.object, &Rc::new(below)).await?;
        }
        self.consider(path, (folder.object, is_reserved), attributes);
        Ok(())
    }

    fn consider(
        &mut self,
        path: Vec<u8>,
        (parent, is_reserved): (ObjectId, bool),
        (inode, has_first): Attributes,
    ) {
        self.seen += 1;
        let is_of_asked_kind = self.options.kind.is_some();
        let mut found = Found {
            path,
            inode,
            parent,
            stored_bytes: None,
            is_repeated: false,
            is_reserved,
            is_of_asked_kind,
        };
        let (object, names_left) = (found.inode.object, found.inode.links());
        let is_candidate = self.options.admits_entry(found.split().1, &found.inode);
        if names_left > 1 {
            let first =
                || Linked { attributes: (found.inode.clone(), has_first), names_left, is_given: false };
            let linked = self.linked.entry(object).or_insert_with(first);
            (found.is_repeated, linked.is_given) = (linked.is_given, linked.is_given || is_candidate);
            linked.names_left -= 1;
            if linked.names_left == 0 {
                self.linked.remove(&object);
            }
        }
        self.candidates.extend(is_candidate.then_some((found, has_first)));
    }

    /// Completes the attributes of the candidates, and returns those that match.
    async fn matches(&mut self) -> Result<Vec<Found>, FsError> {
        let (mut candidates, root) = (std::mem::take(&mut self.candidates), self.fs.root());
        let is_inexact = |inode: &Inode| {
            inode.is_being_written() || self.has_folder_times && inode.file_type == FileType::Directory
        };
        let inexact = candidates.iter_mut().filter(|(found, _)| is_inexact(&found.inode));
        in_batches(inexact, async |(found, _)| {
            found.inode = stat::completed(&root, found.inode.clone()).await?;
            Ok(())
        })
        .await?;
        candidates.retain(|(found, _)| self.options.admits_size_and_time(&found.inode));
        if self.options.measures {
            let unknown = candidates.iter_mut().filter_map(|candidate| {
                candidate.0.stored_bytes = self.fs.0.known_stored_bytes(&candidate.0.inode);
                candidate.0.stored_bytes.is_none().then_some(candidate)
            });
            in_batches(unknown, async |(found, has_first)| {
                found.stored_bytes = Some(self.fs.0.stored_bytes(&found.inode, *has_first).await?.bytes);
                Ok(())
            })
            .await?;
        }
        Ok(candidates.into_iter().map(|(found, _)| found).collect())
    }
}

/// Does `work` for each item, [`REQUESTS_AT_ONCE`] at a time.
async fn in_batches<T>(
    items: impl Iterator<Item = T>,
    work: impl AsyncFn(T) -> Result<(), FsError>,
) -> Result<(), FsError> {
    let mut items = items.peekable();
    while items.peek().is_some() {
        let batch = items.by_ref().take(REQUESTS_AT_ONCE).map(async |item| work(item).await);
        join_all(batch).await.into_iter().collect::<Result<(), _>>()?;
    }
    Ok(())
}

/// The requests of a scan recall no leases, and are not held to the snapshot that a copy shows.
async fn state_to_scan<E: Env>(fs: &Fs<Container<E>>) -> Result<Fs<Container<E>>, FsError> {
    let (targets, handle) = (&fs.0.targets, fs.0.targets.handle());
    targets.refresh_map().await?;
    if fs.0.options.read_at.is_none() {
        if let Some(shown) = handle.shown().await.map_err(DsrError::from)? {
            return fs.at(shown).await;
        }
        if fs.is_timed() {
            handle.settle(Epoch::MAX, true).await.map_err(DsrError::from)?;
        }
    }
    Ok(fs.clone())
}
