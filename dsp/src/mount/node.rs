//! What a mount keeps of one file or folder.

use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    rc::{Rc, Weak},
};

use bytes::Bytes;
use daos_dsr::client::Container;
use daos_types::ObjectId;
use daos_xstream::{Env, Time, sync::Semaphore};

use super::{gathered::Gathered, read_ahead::ReadAhead};
use crate::{
    Changes, Directory, File, FsError, Inode,
    directory::{Place, entry::Read, making::beside},
    error::shown,
    file::state::Writing,
    format::{
        folder::{OwnTimes, Touch},
        stored::Form,
    },
    lease::{Lease, Mode},
};

/// Names that are cached of one document, at most.
const NAMES_MAX: usize = 1 << 17;
/// Deeper paths are taken for a circle, which moves by other clients can make of what this mount knows.
const DEPTH_MAX: usize = 4096;

/// A file or folder of a mount. What the mount caches of it lasts as long as one of these handles.
pub struct Node<E: Env>(pub(super) Rc<State<E>>);

impl<E: Env> Clone for Node<E> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

/// All that the entry of an inode holds.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct Contents {
    pub(super) inode: Inode,
    pub(super) first: Bytes,
    pub(super) xattrs: Bytes,
}

impl Contents {
    pub(super) fn of<T>(read: &Read<T>) -> Self {
        let (first, xattrs) = (read.stored.first(), read.stored.xattrs());
        Self {
            inode: read.inode.clone(),
            first: Bytes::copy_from_slice(first),
            xattrs: Bytes::copy_from_slice(xattrs),
        }
    }

    /// The same as the library would read it at `at`.
    pub(super) fn to_read<E: Env>(&self, form: Form, at: Place<Container<E>>) -> Read<Container<E>> {
        Read::written(form, at, &self.inode, &beside(&self.inode, &self.first, &self.xattrs))
    }
}

/// An inode under a lease. No other client is writing its file.
pub(super) struct Cached {
    pub(super) lease: Rc<Lease>,
    /// What programs see. It never has the mark of a file that is being written.
    pub(super) now: Contents,
    /// What the target has; `None` until the gathered create of a file is stored.
    pub(super) stored: Option<Contents>,
    /// The first block is not known. So it serves reads alone, and none of that block.
    pub(super) is_partial: bool,
    pub(super) stored_bytes: Option<u64>,
    pub(super) ahead: Option<Rc<RefCell<ReadAhead>>>,
}

impl Cached {
    pub(super) fn new(lease: Rc<Lease>, now: Contents, is_stored: bool) -> Self {
        Self {
            lease,
            stored: is_stored.then(|| now.clone()),
            now,
            is_partial: false,
            stored_bytes: None,
            ahead: None,
        }
    }
}

/// What is known of a name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Name {
    Unknown,
    Absent,
    /// A listing had it.
    Listed,
    Of(ObjectId),
}

/// The names of a folder's document or part, under its lease.
pub(super) struct Names {
    pub(super) lease: Rc<Lease>,
    pub(super) known: BTreeMap<Vec<u8>, Name>,
    /// All other names are absent.
    pub(super) is_complete: bool,
    /// A listing was tried under this lease.
    pub(super) was_listed: bool,
    /// Lookups of absent names that the target has answered under this lease.
    pub(super) misses: u32,
}

impl Names {
    pub(super) fn get(&self, name: &[u8]) -> Name {
        self.known.get(name).copied().unwrap_or(if self.is_complete { Name::Absent } else { Name::Unknown })
    }

    pub(super) fn set(&mut self, name: &[u8], value: Name) {
        if self.known.len() >= NAMES_MAX {
            self.known.clear();
            self.is_complete = false;
        }
        self.known.remove(name);
        if self.get(name) != value {
            self.known.insert(name.to_vec(), value);
        }
    }
}

/// What a folder keeps of itself, under its lease.
pub(super) struct Own {
    pub(super) times: OwnTimes,
    pub(super) links: u32,
    pub(super) lease: Result<Rc<Lease>, Spread>,
}

/// On what the times and links of a folder rest that has spread.
pub(super) enum Spread {
    /// The leases of its own document and of all parts.
    Leased(Vec<Rc<Lease>>),
    /// Nothing: they are believed until then.
    Until(Time),
}

impl Own {
    /// Its leases, if it holds now.
    pub(super) fn leases(&self, now: Time) -> Option<Vec<Option<Rc<Lease>>>> {
        let leases = match &self.lease {
            Ok(lease) => std::slice::from_ref(lease),
            Err(Spread::Leased(leases)) => leases,
            Err(Spread::Until(until)) => return (now < *until).then(|| vec![None]),
        };
        leases.iter().map(|lease| lease.allows(Mode::Read, now).then(|| Some(lease.clone()))).collect()
    }
}

/// Changes of a folder that are not stored yet. Its write lease covers them.
pub(super) struct Pending<E: Env> {
    pub(super) lease: Rc<Lease>,
    pub(super) created: BTreeMap<Vec<u8>, Weak<State<E>>>,
    pub(super) removed: BTreeSet<Vec<u8>>,
    /// Its own attributes, and when they were changed.
    pub(super) changes: Option<(Changes, u64)>,
    /// The times that it shows.
    pub(super) touch: Touch,
}

pub(super) struct Folder<E: Env> {
    pub(super) directory: RefCell<Directory<Container<E>>>,
    /// By document.
    pub(super) names: RefCell<BTreeMap<ObjectId, Names>>,
    /// Names that the library is changing.
    pub(super) busy: RefCell<Vec<Vec<u8>>>,
    /// The stamp of this mount's last change of a name.
    pub(super) names_changed_at: Cell<u64>,
    pub(super) own: RefCell<Option<Own>>,
    pub(super) pending: RefCell<Option<Pending<E>>>,
    /// Its entry, until a gathered `mkdir` is stored.
    pub(super) unmade: RefCell<Option<Contents>>,
    /// Why that store has failed.
    pub(super) refusal: RefCell<Option<FsError>>,
    /// One store of that entry at a time.
    pub(super) making: Rc<Semaphore>,
}

impl<E: Env> Folder<E> {
    /// Works on the cached names of a document. Those of an earlier lease are dropped first.
    pub(super) fn with_names<R>(
        &self,
        document: ObjectId,
        lease: &Rc<Lease>,
        work: impl FnOnce(&mut Names) -> R,
    ) -> R {
        let new = || Names {
            lease: lease.clone(),
            known: BTreeMap::new(),
            is_complete: false,
            was_listed: false,
            misses: 0,
        };
        let mut all = self.names.borrow_mut();
        let names = all.entry(document).or_insert_with(new);
        if !Rc::ptr_eq(&names.lease, lease) {
            *names = new();
        }
        work(names)
    }

    pub(super) fn forget_name(&self, name: &[u8]) {
        self.names.borrow_mut().values_mut().for_each(|names| names.set(name, Name::Unknown));
    }

    /// Counts subfolders that were added or removed, unless there are too many to count.
    pub(super) fn add_links(&self, subfolders: i32) {
        if let Some(own) = self.own.borrow_mut().as_mut().filter(|own| own.links > 1) {
            own.links = own.links.saturating_add_signed(subfolders);
        }
    }

    pub(super) fn is_busy(&self, name: &[u8]) -> bool {
        self.busy.borrow().iter().any(|busy| busy == name)
    }
}

/// What a regular file has beside its inode.
pub(super) struct Data<E: Env> {
    pub(super) opens: Cell<u32>,
    /// The library's handle, while the file is open.
    pub(super) handle: RefCell<Option<File<Container<E>>>>,
    /// Bytes beyond the first block that wait for the next round of stores.
    pub(super) gathered: RefCell<Gathered>,
    /// The ranges of the round that is under way.
    pub(super) in_flight: RefCell<Vec<Range<u64>>>,
    /// The mark under the write lease, and the writes that wait for media. Without that lease the library's handle has the state.
    pub(super) state: Writing,
    /// When it was written last since its first open; 0 if never.
    pub(super) written_at: Cell<Time>,
    /// It was written under a lease, so its use has to be stored.
    pub(super) is_written: Cell<bool>,
    pub(super) appending: Rc<Semaphore>,
    /// When the mark of other writers may be looked at again.
    pub(super) tidy_at: Cell<Time>,
    pub(super) estimate: Cell<Option<Estimate>>,
}

/// The last measure of a file's stored bytes. It outlasts leases, and is believed for a while if measuring again would be dear.
#[derive(Clone, Copy)]
pub(super) struct Estimate {
    pub(super) stored_bytes: u64,
    /// The size that the file had.
    pub(super) size: u64,
    pub(super) until: Time,
}

impl<E: Env> Data<E> {
    /// Whether bytes of a range are not stored yet.
    pub(super) fn has_unstored(&self, range: &Range<u64>) -> bool {
        let overlaps = |other: &Range<u64>| other.start < range.end && range.start < other.end;
        self.gathered.borrow().overlaps(range) || self.in_flight.borrow().iter().any(overlaps)
    }
}

pub(super) struct State<E: Env> {
    pub(super) object: ObjectId,
    /// Where its inode was seen last.
    pub(super) at: RefCell<Place<Container<E>>>,
    /// The folder and the name by which it was found last.
    pub(super) name: RefCell<(Weak<Self>, Vec<u8>)>,
    pub(super) cached: RefCell<Option<Cached>>,
    /// Changes that the library is making. Nothing is cached or gathered meanwhile.
    pub(super) changing: Cell<u32>,
    /// The stamp of this mount's last change of its stored inode.
    pub(super) changed_at: Cell<u64>,
    dropped_at: Rc<Cell<u64>>,
    /// One store at a time.
    pub(super) storing: Rc<Semaphore>,
    /// A store has that turn, and not a write that has only waited for its end.
    pub(super) is_storing: Cell<bool>,
    pub(super) is_scheduled: Cell<bool>,
    /// A call has returned whose change is not stored yet.
    pub(super) has_gathered: Cell<bool>,
    /// The room that those changes need beyond that of any dirty node and of its data.
    pub(super) further_room: Cell<u64>,
    /// How many stores have failed, and why the last one has.
    pub(super) failure: RefCell<Option<(u64, FsError)>>,
    /// That failure has lost gathered changes. It is reported until the file's last close.
    pub(super) has_lost: Cell<bool>,
    pub(super) folder: Option<Box<Folder<E>>>,
    pub(super) data: Data<E>,
}

impl<E: Env> Drop for State<E> {
    /// A read that began before the node's last change must not fill the cache of its successor.
    fn drop(&mut self) {
        let names_changed_at = self.folder.as_ref().map_or(0, |folder| folder.names_changed_at.get());
        self.dropped_at.update(|before| before.max(self.changed_at.get()).max(names_changed_at));
    }
}

impl<E: Env> Node<E> {
    pub(super) fn root(directory: Directory<Container<E>>, dropped_at: &Rc<Cell<u64>>) -> Self {
        Self::new(directory.object(), directory.place.clone(), Some(directory), dropped_at)
    }

    pub(super) fn new(
        object: ObjectId,
        at: Place<Container<E>>,
        directory: Option<Directory<Container<E>>>,
        dropped_at: &Rc<Cell<u64>>,
    ) -> Self {
        let folder = directory.map(|directory| {
            let (names, busy, names_changed_at, own, pending, unmade, refusal) = Default::default();
            Box::new(Folder {
                directory: RefCell::new(directory),
                names,
                busy,
                names_changed_at,
                own,
                pending,
                unmade,
                refusal,
                making: Semaphore::new(1),
            })
        });
        let (opens, handle, gathered, in_flight, state, written_at, tidy_at) = Default::default();
        let appending = Semaphore::new(1);
        Self(Rc::new(State {
            object,
            at: RefCell::new(at),
            name: RefCell::default(),
            cached: RefCell::default(),
            changing: Cell::new(0),
            changed_at: Cell::new(dropped_at.get()),
            dropped_at: dropped_at.clone(),
            storing: Semaphore::new(1),
            is_storing: Cell::new(false),
            is_scheduled: Cell::new(false),
            has_gathered: Cell::new(false),
            further_room: Cell::new(0),
            failure: RefCell::default(),
            has_lost: Cell::new(false),
            folder,
            data: Data {
                opens,
                handle,
                gathered,
                in_flight,
                state,
                written_at,
                is_written: Cell::new(false),
                appending,
                tidy_at,
                estimate: Cell::new(None),
            },
        }))
    }

    /// The object of the file or folder.
    pub fn object(&self) -> ObjectId {
        self.0.object
    }

    /// Of an open file in a received container: the version of its bytes that reads insist on. An open that finds another one replaces it.
    pub fn version(&self) -> Option<u64> {
        self.0.data.handle.borrow().as_ref()?.0.version
    }

    /// Whether it is a file that was opened, and found.
    pub fn is_open(&self) -> bool {
        self.0.data.handle.borrow().is_some()
    }

    pub(super) fn folder(&self) -> Result<&Folder<E>, FsError> {
        self.0.folder.as_deref().ok_or_else(|| FsError::NotADirectory(shown(&self.0.name.borrow().1)))
    }

    pub(super) fn directory(&self) -> Result<Directory<Container<E>>, FsError> {
        Ok(self.folder()?.directory.borrow().clone())
    }

    /// Whether it is a folder that no target has yet.
    pub(super) fn is_unmade(&self) -> bool {
        self.0.folder.as_ref().is_some_and(|folder| folder.unmade.borrow().is_some())
    }

    pub(super) fn parent(&self) -> Option<Self> {
        self.0.name.borrow().0.upgrade().map(Self)
    }

    pub(super) fn set_name(&self, parent: &Self, name: &[u8]) {
        self.0.name.replace((Rc::downgrade(&parent.0), name.to_vec()));
    }

    /// Its path, as far as this mount knows.
    pub(super) fn path(&self) -> Vec<u8> {
        let way: Vec<Self> =
            std::iter::successors(Some(self.clone()), Self::parent).take(DEPTH_MAX).collect();
        let names: Vec<Vec<u8>> = way.iter().rev().map(|node| node.0.name.borrow().1.clone()).collect();
        Some(names.join(&b'/')).filter(|path| !path.is_empty()).unwrap_or_else(|| b"/".to_vec())
    }

    pub(super) fn handle(&self) -> Option<File<Container<E>>> {
        self.0.data.handle.borrow().clone()
    }

    /// Works on what is cached, if its lease allows `mode` now.
    pub(super) fn under<R>(&self, mode: Mode, now: Time, work: impl FnOnce(&mut Cached) -> R) -> Option<R> {
        self.0.cached.borrow_mut().as_mut().filter(|cached| cached.lease.allows(mode, now)).map(work)
    }

    /// Works on what is cached, whatever has become of its lease.
    pub(super) fn with_cached<R>(&self, work: impl FnOnce(&mut Cached) -> R) -> Option<R> {
        self.0.cached.borrow_mut().as_mut().map(work)
    }

    pub(super) fn is_partial(&self) -> bool {
        self.with_cached(|cached| cached.is_partial) == Some(true)
    }

    pub(super) fn is_under(&self, lease: &Rc<Lease>) -> bool {
        let pending = self.0.folder.iter().any(|folder| {
            folder.pending.borrow().as_ref().is_some_and(|pending| Rc::ptr_eq(&pending.lease, lease))
        });
        pending || self.with_cached(|cached| Rc::ptr_eq(&cached.lease, lease)) == Some(true)
    }

    pub(super) fn failures(&self) -> u64 {
        self.0.failure.borrow().as_ref().map_or(0, |(count, _)| *count)
    }

    /// Refuses a new name for a file whose gathered changes were lost. A file that is not open reports that once.
    pub(super) fn check_whole(&self) -> Result<(), FsError> {
        let checked = self.check_stored(self.failures());
        self.0.has_lost.update(|has_lost| has_lost && self.0.data.opens.get() > 0);
        checked
    }

    /// Fails if a store has failed since there were `before` failures, or if gathered changes were lost.
    pub(super) fn check_stored(&self, before: u64) -> Result<(), FsError> {
        match &*self.0.failure.borrow() {
            Some((count, error)) if *count > before || self.0.has_lost.get() => Err(error.clone()),
            _ => Ok(()),
        }
    }

    /// Whether no name of a folder has been changed by this mount since `stamp`, or is being changed.
    pub(super) fn is_quiet_since(&self, stamp: u64) -> bool {
        let is_quiet =
            |folder: &Folder<E>| folder.names_changed_at.get() < stamp && folder.busy.borrow().is_empty();
        self.0.changing.get() == 0 && self.0.changed_at.get() < stamp && self.folder().is_ok_and(is_quiet)
    }

    pub(super) fn with_gathered_names<R>(&self, look: impl FnOnce(&mut Pending<E>) -> R) -> Option<R> {
        self.0.folder.as_ref()?.pending.borrow_mut().as_mut().map(look)
    }

    pub(super) fn has_pending_names(&self) -> bool {
        self.with_gathered_names(|pending| !pending.created.is_empty() || !pending.removed.is_empty())
            == Some(true)
    }

    pub(super) fn is_pending(&self, name: &[u8]) -> bool {
        self.with_gathered_names(|pending| {
            pending.created.contains_key(name) || pending.removed.contains(name)
        }) == Some(true)
    }

    pub(super) fn is_clean(&self) -> bool {
        let data = &self.0.data;
        !data.state.has_writes_in_flight()
            && data.gathered.borrow().is_empty()
            && !self.is_unmade()
            && !self.has_pending_names()
            && self.with_gathered_names(|pending| pending.changes.is_some()) != Some(true)
            && self.with_cached(|cached| cached.stored.as_ref() == Some(&cached.now)) != Some(false)
    }

    /// The library's handle of an open file.
    pub(super) fn open_handle(&self) -> Result<File<Container<E>>, FsError> {
        self.handle().ok_or_else(|| FsError::Invalid("the file is not open".to_owned()))
    }

    /// Changes the cached first block.
    pub(super) fn write_first(&self, offset: u64, head: &[u8]) {
        self.with_cached(|cached| {
            if !head.is_empty() {
                let (mut first, end) =
                    (Vec::from(std::mem::take(&mut cached.now.first)), offset as usize + head.len());
                first.resize(first.len().max(end), 0);
                first[offset as usize..end].copy_from_slice(head);
                cached.now.first = Bytes::from(first);
            }
        });
    }
}
