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

use std::{collections::BTreeMap, rc::Rc, time::Duration};

use bytes::Bytes;
use daos_dsr::client::{Array, Change, DsrError, TargetObjects};
use daos_types::Epoch;
use daos_xstream::{Clock, Env, IoBuffer, boxed, join_all, rpc::Status};

use super::{
    Inner, Node, STORES_AT_ONCE,
    gathered::{Extent, room_of, weight_of},
    new_folders::cause_of,
    node::{Contents, Pending},
};
use crate::{
    FsError,
    directory::making::beside,
    error::shown,
    file::state::{Action, Event, Proof},
    format::{inode::InodeInternals, layout::akey, shrinking::shrunk},
    lease::Lease,
};

/// The pause before a step is repeated whose call has failed.
const PAUSE: Duration = Duration::from_millis(100);
const PARENT_IS_KEPT: &str = "a folder with gathered names is dirty, and so is kept";

/// Whether a call has failed because its target is away.
pub(super) fn is_away(error: &DsrError) -> bool {
    const AWAY: [Status; 3] = [Status::TIMED_OUT, Status::TRY_AGAIN, Status::SHUTTING_DOWN];
    matches!(error, DsrError::Target { status, .. } if AWAY.contains(&Status(*status)))
}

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

impl<E: Env> Inner<E> {
    pub(super) fn is_dirty(&self, node: &Node<E>) -> bool {
        self.dirty.borrow().contains_key(&node.object())
    }

    /// The same, but the gathered names of a folder do not count.
    pub(super) fn is_inode_dirty(&self, node: &Node<E>) -> bool {
        self.is_dirty(node)
            && (node.is_unmade()
                || self.with_gathered_names(node, |pending| pending.changes.is_some()) != Some(false))
    }

    fn with_gathered_names<R>(&self, node: &Node<E>, look: impl FnOnce(&mut Pending<E>) -> R) -> Option<R> {
        node.0.folder.as_ref()?.pending.borrow_mut().as_mut().map(look)
    }

    pub(super) fn has_pending_names(&self, node: &Node<E>) -> bool {
        self.with_gathered_names(node, |pending| !pending.created.is_empty() || !pending.removed.is_empty())
            == Some(true)
    }

    pub(super) fn is_pending(&self, parent: &Node<E>, name: &[u8]) -> bool {
        self.with_gathered_names(parent, |pending| {
            pending.created.contains_key(name) || pending.removed.contains(name)
        }) == Some(true)
    }

    /// Stores the gathered create or unlink of a name.
    pub(super) async fn store_name(self: &Rc<Self>, parent: &Node<E>, name: &[u8]) {
        if !self.is_pending(parent, name) {
            return;
        }
        match self.with_gathered_names(parent, |pending| pending.created.get(name)?.upgrade()).flatten() {
            Some(created) => self.store(&Node(created), Reach::Data).await,
            None => self.store(parent, Reach::All).await,
        }
    }

    pub(super) async fn store_names(self: &Rc<Self>, node: &Node<E>) {
        if self.has_pending_names(node) {
            self.store(node, Reach::All).await;
        }
    }

    pub(super) async fn store_each(self: &Rc<Self>, nodes: &[Node<E>], reach: Reach) {
        each_at_once(nodes, STORES_AT_ONCE, async |node| self.store(node, reach).await).await;
    }

    /// Stores what a node has gathered until now. A failure is noted in the node.
    pub(super) async fn store(self: &Rc<Self>, node: &Node<E>, reach: Reach) {
        if self.is_dirty(node) {
            // Boxed: the futures of calls on clean nodes stay small, and a folder stores its files.
            Box::pin(self.store_dirty(node, reach)).await;
        }
    }

    async fn store_dirty(self: &Rc<Self>, node: &Node<E>, reach: Reach) {
        // Not within the node's turn: a write may need that for its mark.
        while reach == Reach::Final && node.0.data.state.has_writes_in_flight() {
            self.stored.notified().await;
        }
        let _one = node.0.storing.acquire().await;
        node.0.is_storing.set(true);
        // Later changes keep their room until a later store.
        let is_whole = reach >= Reach::All || node.0.folder.is_some();
        let further_room = if is_whole { node.0.further_room.take() } else { 0 };
        let store = async {
            match node.0.folder {
                Some(_) => self.store_folder(node).await,
                None => self.store_file(node, reach).await,
            }
        };
        if let Err(error) = self.on_credit(store).await {
            self.fail(node, cause_of(node, error));
        }
        node.0.is_storing.set(false);
        self.gathered_room.update(|all| all - further_room);
        node.0.changed_at.set(self.leases.stamp());
        if self.is_clean(node) {
            node.0.folder.iter().for_each(|folder| drop(folder.pending.take()));
            node.0.has_gathered.set(false);
            self.note_clean(node);
        } else if further_room > 0 {
            self.stored.notify_all();
        }
    }

    /// A node has nothing to store any more.
    pub(super) fn note_clean(&self, node: &Node<E>) {
        self.dirty.borrow_mut().remove(&node.object());
        self.gathered_room.update(|all| all - node.0.further_room.take());
        self.stored.notify_all();
    }

    fn is_clean(&self, node: &Node<E>) -> bool {
        let data = &node.0.data;
        !data.state.has_writes_in_flight()
            && data.gathered.borrow().is_empty()
            && !node.is_unmade()
            && !self.has_pending_names(node)
            && self.with_gathered_names(node, |pending| pending.changes.is_some()) != Some(true)
            && node.with_cached(|cached| cached.stored.as_ref() == Some(&cached.now)) != Some(false)
    }

    /// Repeats a step while it fails because its targets are away.
    pub(super) async fn patiently<R>(
        &self,
        step: impl AsyncFn() -> Result<R, FsError>,
    ) -> Result<R, FsError> {
        loop {
            match step().await {
                Err(FsError::Storage(DsrError::StaleMap { .. })) => {}
                Err(FsError::Storage(error)) if is_away(&error) => self.pause().await,
                done => return done,
            }
        }
    }

    pub(super) async fn pause(&self) {
        self.env.clock().sleep_until(self.now() + PAUSE).await;
    }

    async fn store_file(self: &Rc<Self>, node: &Node<E>, reach: Reach) -> Result<(), FsError> {
        let data = &node.0.data;
        let current = || node.with_cached(|cached| (cached.now.clone(), cached.stored.clone()));
        let Some((mut now, stored)) = current() else { return Ok(()) };
        let extents = data.gathered.borrow_mut().take();
        if !extents.is_empty() || reach == Reach::Mark {
            data.in_flight
                .replace(extents.iter().map(|(start, bytes)| *start..start + bytes.len() as u64).collect());
            let (marking, mut marked) = (data.state.begin(Event::Mark), Ok(()));
            if stored
                .as_ref()
                .is_none_or(|stored| !stored.inode.is_being_written() || stored.first != now.first)
            {
                let mut entry = now.clone();
                entry.inode.size = stored.map_or(0, |stored| stored.inode.size).max(now.first.len() as u64);
                entry.inode.set_writing(true);
                entry.inode.set_dense(false);
                marked = self.put_entry(node, entry).await;
            }
            marking.end(if marked.is_ok() { Event::Marked(Some(Proof::WriteLease)) } else { Event::Failed });
            let written = self.write_extents(node, extents, marked).await;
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
            stored.first == now.first
                && (stored.inode.is_being_written() || stored.inode.size == now.inode.size)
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
            now.inode.mark_changed(self.shared.now());
        }
        debug_assert_eq!(
            now.inode.is_being_written(),
            data.state.holds_mark(),
            "the state of a file contradicts its entry"
        );
        if stored.as_ref() != Some(&now) {
            self.put_entry(node, now).await?;
        }
        closing.into_iter().for_each(|closing| closing.end(Event::Closed));
        Ok(())
    }

    /// Writes extents, several at once, unless `marked` is an error. Their memory is given back in any case.
    async fn write_extents(
        &self,
        node: &Node<E>,
        extents: BTreeMap<u64, Extent>,
        marked: Result<(), FsError>,
    ) -> Result<(), FsError> {
        // The array of an open file remembers its width, so it need not ask to widen in each round.
        let array = marked.and_then(|()| match node.handle() {
            Some(file) => Ok(file.0.array.clone()),
            None => Ok(Rc::new(Array::open(&self.shared.targets, node.object())?)),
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
            let written = self.patiently(write).await;
            self.gathered_bytes.update(|all| all - weight);
            self.gathered_room.update(|all| all - room);
            self.stored.notify_all();
            written
        };
        each_at_once(extents, self.cells_at_once(), write)
            .await
            .into_iter()
            .collect::<Result<(), _>>()
            .and(array.map(drop))
    }

    /// Makes the stored entry of a file this one.
    async fn put_entry(&self, node: &Node<E>, entry: Contents) -> Result<(), FsError> {
        let at = node.0.at.borrow().clone();
        let Some(before) = node.with_cached(|cached| cached.stored.clone()).flatten() else {
            self.store_way(&node.parent().expect(PARENT_IS_KEPT)).await;
            self.insert_entry(node, &entry).await?;
            node.with_cached(|cached| cached.stored = Some(entry));
            return Ok(());
        };
        let encoded = entry.inode.encode();
        let mut records = encoded.all().to_vec();
        records.retain(|(akey, _)| *akey != akey::EXTRA || !entry.inode.has_same_extra(&before.inode));
        records.extend(entry.inode.link.as_deref().map(|target| (akey::LINK, target)));
        records.extend((entry.first != before.first).then_some((akey::DATA, &entry.first[..])));
        records.extend((entry.xattrs != before.xattrs).then_some((akey::XATTRS, &entry.xattrs[..])));
        let written = self.shared.form().new_entry(&records);
        let records = written.records();
        // As a transaction: values that come by bulk would go to the block tier, where no condition can compare them.
        let put = async || {
            let cleared =
                shrunk([&before.first, &before.xattrs], &records).map(|akeys| at.step_to_clear(akeys));
            let mut steps = Vec::from_iter(cleared.transpose()?);
            steps.push(at.document.step(&at.dkey, Vec::new(), Change::Set(&records))?);
            Ok(self.shared.targets.transact(&steps).await?)
        };
        self.patiently(put).await?;
        node.with_cached(|cached| cached.stored = Some(entry.clone()));
        Ok(())
    }

    /// Stores a gathered create, in a folder that is stored.
    pub(super) async fn insert_entry(&self, node: &Node<E>, entry: &Contents) -> Result<(), FsError> {
        let name = node.0.at.borrow().dkey.clone();
        let parent = node.parent().expect(PARENT_IS_KEPT);
        let touch =
            self.with_gathered_names(&parent, |pending| pending.touch).expect("the create is pending");
        let (directory, extra) = (parent.directory()?, beside(&entry.inode, &entry.first, &entry.xattrs));
        let insert =
            async || match directory.insert_timed(&name, &entry.inode, (&extra, &[]), (None, touch)).await {
                // An earlier attempt has made it.
                Err(FsError::Exists(_))
                    if directory.existing(Epoch::MAX, &name).await?.object == node.object() =>
                {
                    Ok(())
                }
                inserted => inserted.map(drop),
            };
        self.patiently(insert).await?;
        self.with_gathered_names(&parent, |pending| pending.created.remove(&name));
        Ok(())
    }

    async fn store_folder(self: &Rc<Self>, node: &Node<E>) -> Result<(), FsError> {
        self.store_way(node).await;
        let take = |pending: &mut Pending<E>| {
            let created: Vec<Node<E>> =
                pending.created.values().filter_map(|created| created.upgrade()).map(Node).collect();
            (created, pending.removed.clone(), pending.touch, pending.changes.clone())
        };
        let Some((created, removed, touch, changes)) = self.with_gathered_names(node, take) else {
            return Ok(());
        };
        let directory = node.directory()?;
        let remove = async |name: Vec<u8>| {
            let unlink = async || match directory.unlink_timed(&name, touch, None).await {
                // An earlier attempt has removed it.
                Err(FsError::NotFound(_)) => Ok(()),
                unlinked => unlinked.map(drop),
            };
            let unlinked = self.patiently(unlink).await;
            self.with_gathered_names(node, |pending| pending.removed.remove(&name));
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
        let changed = self
            .patiently(async || self.shared.change_timed(&at, Some(node.object()), &changes, time).await)
            .await;
        self.with_gathered_names(node, |pending| pending.changes.take_if(|(_, newest)| *newest == time));
        unlinked.and(changed)
    }

    /// Forgets the data that a file has gathered.
    pub(super) fn drop_gathered(&self, node: &Node<E>) {
        let gathered = node.0.data.gathered.take();
        self.gathered_bytes.update(|all| all - gathered.weight());
        self.gathered_room.update(|all| all - gathered.room());
        self.stored.notify_all();
    }

    /// A store has failed for good. The node shows what the targets have from now on.
    pub(super) fn fail(&self, node: &Node<E>, error: FsError) {
        self.drop_gathered(node);
        node.0.data.state.handle(Event::Abandon);
        let was_created =
            node.0.cached.take().is_some_and(|cached| cached.stored.is_none()) || node.is_unmade();
        let changed = if was_created { node.parent() } else { Some(node.clone()) };
        if let Some((changed, folder)) =
            changed.as_ref().and_then(|changed| Some((changed, changed.folder().ok()?)))
        {
            self.with_gathered_names(changed, |pending| {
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
        let (dirty, young) = (under(&self.dirty.borrow()), under(&self.young.borrow()));
        self.store_each(&dirty, Reach::Final).await;
        each_at_once(&young, STORES_AT_ONCE, async |node| {
            self.patiently(async || self.claim(node).await).await
        })
        .await;
        self.store_locks(lease).await;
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
