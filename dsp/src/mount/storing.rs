//! Storing what was changed in memory under a write lease.
//!
//! A file is stored in up to three steps: its entry with the mark, its data, and its entry with size and times. The steps have no
//! conditions, since no other handle touches the entry, and this handle is closed before its lease is broken.
//!
//! # Invariants
//!
//! * The stored entry has the mark whenever the array may reach beyond its size. So a crash leaves no data without a file.
//! * A store waits for no other client's lease, so a recall always ends.
//! * Each step may draw on the mount's credit, so a recall of that always ends.
//! * A step is repeated for as long as its targets are away. Every step may be made twice.

use std::{cell::Cell, collections::BTreeMap, rc::Rc};

use bytes::Bytes;
use daos_dsr::client::{Array, Change, Step, TargetObjects};
use daos_types::Epoch;
use daos_xstream::{Env, IoBuffer, boxed, join_all};

use super::{
    Inner, Node, STORES_AT_ONCE,
    gathered::{Extent, room_of, weight_of},
    new_folders::cause_of,
    node::{Contents, Pending},
    patience::patiently,
};
use crate::{
    FsError,
    directory::making::beside,
    error::shown,
    file::state::{Action, Event, Proof},
    format::{inode::InodeInternals, layout::akey, shrinking::shrunk},
    lease::Lease,
    timed::{attributes, names},
};

const PARENT_IS_KEPT: &str = "a folder with gathered names is dirty, and so is kept";

/// How much of a node is stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Reach {
    /// Its data and the mark, so that the caller may write to its array.
    Mark,
    /// What is needed to read its data.
    Data,
    /// Also its attributes.
    All,
    /// The mark goes, too, unless the file is being written.
    Tidy,
    /// The same after the writes that are under way. The caller has seen to it that no new ones begin.
    Final,
}

/// A write to the array that shares the transaction of its mark. Its steps are all on the entry's vpool.
pub(super) struct Rider<'a> {
    pub steps: Vec<Step<'a>>,
    pub ride: Cell<Ride>,
}

/// What became of a [`Rider`]. Unless it is stored, the caller makes the write by itself.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Ride {
    Missed,
    InDoubt,
    Stored,
}

impl<E: Env> Inner<E> {
    /// Stores the gathered create or unlink of a name.
    pub(super) async fn store_name(self: &Rc<Self>, parent: &Node<E>, name: &[u8]) {
        if !parent.is_pending(name) {
            return;
        }
        match parent.with_gathered_names(|pending| pending.created.get(name)?.upgrade()).flatten() {
            Some(created) => self.store(&Node(created), Reach::Data).await,
            None => self.store(parent, Reach::All).await,
        }
    }

    pub(super) async fn store_names(self: &Rc<Self>, node: &Node<E>) {
        if node.has_pending_names() {
            self.store(node, Reach::All).await;
        }
    }

    pub(super) async fn store_each(self: &Rc<Self>, nodes: &[Node<E>], reach: Reach) {
        each_at_once(nodes, STORES_AT_ONCE, async |node| self.store(node, reach).await).await;
    }

    /// Stores what a node has gathered until now. A failure is noted in the node.
    pub(super) async fn store(self: &Rc<Self>, node: &Node<E>, reach: Reach) {
        if self.unstored.is_dirty(node) {
            // Boxed: the futures of calls on clean nodes stay small, and a folder stores its files.
            Box::pin(self.store_dirty(node, reach, None)).await;
        }
    }

    /// Stores a file's mark for a write to its array.
    pub(super) async fn store_mark(self: &Rc<Self>, node: &Node<E>, rider: Option<&Rider<'_>>) {
        if self.unstored.is_dirty(node) {
            Box::pin(self.store_dirty(node, Reach::Mark, rider)).await;
        }
    }

    async fn store_dirty(self: &Rc<Self>, node: &Node<E>, reach: Reach, rider: Option<&Rider<'_>>) {
        // Not within the node's turn: a write may need that for its mark.
        while reach == Reach::Final && node.0.data.state.has_writes_in_flight() {
            self.unstored.stored.notified().await;
        }
        let _one = node.0.storing.acquire().await;
        node.0.is_storing.set(true);
        // Later changes keep their room until a later store.
        let is_whole = reach >= Reach::All || node.0.folder.is_some();
        let further_room = if is_whole { node.0.further_room.take() } else { 0 };
        let store = async {
            match node.0.folder {
                Some(_) => self.store_folder(node).await,
                None => store_file(self, node, reach, rider).await,
            }
        };
        if let Err(error) = self.credit.cover(store).await {
            self.fail(node, cause_of(node, error));
        }
        node.0.is_storing.set(false);
        self.unstored.gathered_room.update(|all| all - further_room);
        node.0.changed_at.set(self.leases.stamp());
        if node.is_clean() {
            node.0.folder.iter().for_each(|folder| drop(folder.pending.take()));
            node.0.has_gathered.set(false);
            self.unstored.note_clean(node);
        } else if further_room > 0 {
            self.unstored.stored.notify_all();
        }
    }

    /// Stores a gathered create, in a folder that is stored.
    pub(super) async fn insert_entry(&self, node: &Node<E>, entry: &Contents) -> Result<(), FsError> {
        let name = node.0.at.borrow().dkey.clone();
        let parent = node.parent().expect(PARENT_IS_KEPT);
        let touch = parent.with_gathered_names(|pending| pending.touch).expect("the create is pending");
        let (directory, extra) = (parent.directory()?, beside(&entry.inode, &entry.first, &entry.xattrs));
        let insert =
            async || match names::insert(&directory, &name, &entry.inode, (&extra, &[]), (None, touch)).await
            {
                // An earlier attempt has made it.
                Err(FsError::Exists(_))
                    if directory.existing(Epoch::MAX, &name).await?.object == node.object() =>
                {
                    Ok(())
                }
                inserted => inserted.map(drop),
            };
        patiently(&self.env, insert).await?;
        parent.with_gathered_names(|pending| pending.created.remove(&name));
        Ok(())
    }

    async fn store_folder(self: &Rc<Self>, node: &Node<E>) -> Result<(), FsError> {
        self.store_way(node).await;
        let take = |pending: &mut Pending<E>| {
            let created: Vec<Node<E>> =
                pending.created.values().filter_map(|created| created.upgrade()).map(Node).collect();
            (created, pending.removed.clone(), pending.touch, pending.changes.clone())
        };
        let Some((created, removed, touch, changes)) = node.with_gathered_names(take) else {
            return Ok(());
        };
        let directory = node.directory()?;
        let remove = async |name: Vec<u8>| {
            let unlink = async || match names::unlink(&directory, &name, touch, None).await {
                // An earlier attempt has removed it.
                Err(FsError::NotFound(_)) => Ok(()),
                unlinked => unlinked.map(drop),
            };
            let unlinked = patiently(&self.env, unlink).await;
            node.with_gathered_names(|pending| pending.removed.remove(&name));
            unlinked
        };
        let unlinked =
            each_at_once(removed, STORES_AT_ONCE, remove).await.into_iter().collect::<Result<(), _>>();
        // What a new subfolder holds is left to its own store. So stores do not nest as deeply as folders.
        let create = async |created: &Node<E>| match created.0.folder {
            Some(_) => self.store_way(created).await,
            None => self.store(created, Reach::Tidy).await,
        };
        each_at_once(&created, STORES_AT_ONCE, create).await;
        let Some((changes, time)) = changes else { return unlinked };
        let at = node.0.at.borrow().clone();
        let changed = patiently(&self.env, async || {
            attributes::change(&self.shared, &at, Some(node.object()), &changes, time).await
        })
        .await;
        node.with_gathered_names(|pending| pending.changes.take_if(|(_, newest)| *newest == time));
        unlinked.and(changed)
    }

    /// A store has failed for good. The node shows what the targets have from now on.
    pub(super) fn fail(&self, node: &Node<E>, error: FsError) {
        self.unstored.drop_gathered(node);
        node.0.data.state.handle(Event::Abandon);
        let was_created =
            node.0.cached.take().is_some_and(|cached| cached.stored.is_none()) || node.is_unmade();
        let changed = if was_created { node.parent() } else { Some(node.clone()) };
        if let Some((changed, folder)) =
            changed.as_ref().and_then(|changed| Some((changed, changed.folder().ok()?)))
        {
            changed.with_gathered_names(|pending| {
                was_created.then(|| pending.created.remove(&node.0.at.borrow().dkey))
            });
            folder.names_changed_at.set(self.leases.stamp());
            drop((folder.names.take(), folder.own.take()));
        }
        if node.0.has_gathered.get() {
            (self.options.warn)(&format!(
                "{}: changes that were not synced are lost: {error}",
                shown(&node.path())
            ));
            node.0.has_lost.set(node.0.folder.is_none());
            self.unreported.replace(Some(error.clone()));
        }
        node.0.failure.replace(Some((node.failures() + 1, error)));
    }

    /// Makes ready to give a lease back.
    #[boxed]
    pub(super) async fn settle(self: &Rc<Self>, lease: &Rc<Lease>) {
        let under = |nodes: &BTreeMap<_, (Node<E>, _)>| -> Vec<Node<E>> {
            nodes.values().map(|(node, _)| node).filter(|node| node.is_under(lease)).cloned().collect()
        };
        let (dirty, young) = (under(&self.unstored.dirty.borrow()), under(&self.young.files.borrow()));
        self.store_each(&dirty, Reach::Final).await;
        each_at_once(&young, STORES_AT_ONCE, async |node| {
            patiently(&self.env, async || self.young.claim(node).await).await
        })
        .await;
        self.locks.store_locks(lease).await;
    }
}

/// Does `work` for each item, so many at once.
async fn each_at_once<T, R>(
    items: impl IntoIterator<Item = T>,
    at_once: usize,
    work: impl AsyncFn(T) -> R,
) -> Vec<R> {
    let (items, results) = (std::cell::RefCell::new(items.into_iter()), std::cell::RefCell::new(Vec::new()));
    let next = || items.borrow_mut().next();
    let workers = at_once.min(items.borrow().size_hint().1.unwrap_or(at_once));
    let worker = async |_| {
        while let Some(item) = next() {
            let result = work(item).await;
            results.borrow_mut().push(result);
        }
    };
    join_all((0..workers).map(worker)).await;
    results.into_inner()
}

async fn store_file<E: Env>(
    inner: &Rc<Inner<E>>,
    node: &Node<E>,
    reach: Reach,
    rider: Option<&Rider<'_>>,
) -> Result<(), FsError> {
    let data = &node.0.data;
    let current = || node.with_cached(|cached| (cached.now.clone(), cached.stored.clone()));
    let Some((mut now, stored)) = current() else { return Ok(()) };
    let extents = data.gathered.borrow_mut().take();
    if !extents.is_empty() || reach == Reach::Mark {
        data.in_flight
            .replace(extents.iter().map(|(start, bytes)| *start..start + bytes.len() as u64).collect());
        let (marking, mut marked) = (data.state.begin(Event::Mark), Ok(()));
        if stored.as_ref().is_none_or(|stored| !stored.inode.is_being_written() || stored.first != now.first)
        {
            let mut entry = now.clone();
            entry.inode.size = stored.map_or(0, |stored| stored.inode.size).max(now.first.len() as u64);
            entry.inode.set_writing(true);
            entry.inode.set_dense(false);
            marked = put_entry(inner, node, entry, rider).await;
        }
        marking.end(if marked.is_ok() { Event::Marked(Some(Proof::WriteLease)) } else { Event::Failed });
        let written = write_extents(inner, node, extents, marked).await;
        data.in_flight.take();
        written?;
    }
    let Some((newest, stored)) = current() else { return Ok(()) };
    // A later size may rest on data that is not stored yet.
    let is_quiet = data.gathered.borrow().is_empty();
    if is_quiet {
        now = newest;
    }
    let is_readable = |stored: &Contents| {
        stored.first == now.first && (stored.inode.is_being_written() || stored.inode.size == now.inode.size)
    };
    if reach <= Reach::Data && stored.as_ref().is_some_and(is_readable) {
        return Ok(());
    }
    let closing = (reach >= Reach::Tidy && is_quiet).then(|| data.state.begin(Event::Close));
    let unmarks = closing.as_ref().is_some_and(|closing| closing.action != Action::KeepMark);
    let is_marked = !unmarks && stored.as_ref().is_some_and(|stored| stored.inode.is_being_written());
    now.inode.set_writing(is_marked);
    now.inode.set_dense(now.inode.is_dense() && !is_marked);
    if is_marked && now.inode.modified != now.inode.changed {
        // If this mount dies, the time at which its data was stored must not replace one that a program has set.
        now.inode.mark_changed(inner.shared.now());
    }
    debug_assert_eq!(
        now.inode.is_being_written(),
        data.state.holds_mark(),
        "the state of a file contradicts its entry"
    );
    if stored.as_ref() != Some(&now) {
        put_entry(inner, node, now, None).await?;
    }
    closing.into_iter().for_each(|closing| closing.end(Event::Closed));
    Ok(())
}

/// Writes extents, several at once, unless `marked` is an error. Their memory is given back in any case.
async fn write_extents<E: Env>(
    inner: &Inner<E>,
    node: &Node<E>,
    extents: BTreeMap<u64, Extent>,
    marked: Result<(), FsError>,
) -> Result<(), FsError> {
    // The array of an open file remembers its width, so it need not ask to widen in each round.
    let array = marked.and_then(|()| match node.handle() {
        Some(file) => Ok(file.0.array()),
        None => Ok(Rc::new(Array::open(&inner.shared.targets, node.object())?)),
    });
    let write = async |(offset, bytes): (u64, Extent)| {
        let (weight, room, bytes) = (weight_of(&bytes), room_of(&bytes), Bytes::from(bytes));
        let write = async || {
            Ok(array
                .as_ref()
                .map_err(FsError::clone)?
                .write(Epoch::MAX, offset, IoBuffer::from(bytes.clone()))
                .await
                .1?)
        };
        let written = patiently(&inner.env, write).await;
        inner.unstored.gathered_bytes.update(|all| all - weight);
        inner.unstored.gathered_room.update(|all| all - room);
        inner.unstored.stored.notify_all();
        written
    };
    each_at_once(extents, inner.cells_at_once(), write)
        .await
        .into_iter()
        .collect::<Result<(), _>>()
        .and(array.map(drop))
}

/// Makes the stored entry of a file this one.
async fn put_entry<E: Env>(
    inner: &Inner<E>,
    node: &Node<E>,
    entry: Contents,
    rider: Option<&Rider<'_>>,
) -> Result<(), FsError> {
    let at = node.0.at.borrow().clone();
    let Some(before) = node.with_cached(|cached| cached.stored.clone()).flatten() else {
        inner.store_way(&node.parent().expect(PARENT_IS_KEPT)).await;
        inner.insert_entry(node, &entry).await?;
        node.with_cached(|cached| cached.stored = Some(entry));
        return Ok(());
    };
    let encoded = entry.inode.encode();
    let mut records = encoded.all().to_vec();
    records.retain(|(akey, _)| *akey != akey::EXTRA || !entry.inode.has_same_extra(&before.inode));
    records.extend(entry.inode.link.as_deref().map(|target| (akey::LINK, target)));
    records.extend((entry.first != before.first).then_some((akey::DATA, &entry.first[..])));
    records.extend((entry.xattrs != before.xattrs).then_some((akey::XATTRS, &entry.xattrs[..])));
    let written = inner.shared.form().new_entry(&records);
    let records = written.records();
    // As a transaction: values that come by bulk would go to the block tier, where no condition can compare them.
    let put = async |further: &[Step<'_>]| {
        let cleared = shrunk([&before.first, &before.xattrs], &records).map(|akeys| at.step_to_clear(akeys));
        let mut steps = Vec::from_iter(cleared.transpose()?);
        steps.push(at.document.step(&at.dkey, Vec::new(), Change::Set(&records))?);
        steps.extend_from_slice(further);
        Ok(inner.shared.targets.transact(&steps).await?)
    };
    if let Some(rider) = rider {
        rider.ride.set(match put(&rider.steps).await {
            Ok(()) => Ride::Stored,
            Err(FsError::Storage(error)) if error.nothing_changed() => Ride::Missed,
            Err(_) => Ride::InDoubt,
        });
    }
    // After a failure the two go apart, and each meets its own error. So a full pool fails the write, and not the file.
    if rider.is_none_or(|rider| rider.ride.get() != Ride::Stored) {
        patiently(&inner.env, async || put(&[]).await).await?;
    }
    node.with_cached(|cached| cached.stored = Some(entry.clone()));
    Ok(())
}
