//! Attributes of nodes: telling them, and changing them.

use std::{ops::Range, rc::Rc, time::Duration};

use bytes::Bytes;
use daos_dsr::client::Array;
use daos_xstream::{Clock, Env, Time, both, boxed};

use super::{
    Inner, Mount, Node, Seen,
    lookup::{Extent, Known},
    node::{Cached, Contents, Estimate, Own, Spread},
    room::{Way, room_beside_inode},
    storing::Reach,
};
use crate::{
    Changes, ExtendedAttributes, FsError, Inode,
    attributes::xattrs,
    file::{
        FILE_BYTES_MAX,
        stored_bytes::{WINDOW_BYTES, rounded},
    },
    format::folder::{OwnTimes, Touch},
    lease::{Lease, Mode},
    timed::{attributes, sizes::StoredSize},
};

/// How long the times and links of a spread folder are believed without leases. They cost requests to all its parts.
const SPREAD_BELIEVED: Duration = Duration::from_millis(500);
/// How long the estimated stored bytes of a file are believed while it only grows.
const ESTIMATE_BELIEVED: Duration = Duration::from_secs(1);
/// How long those of a large file are believed after this mount's last write to it. That covers a slow sync.
const WRITTEN_BELIEVED: Duration = Duration::from_secs(5);
/// What an extended attribute takes beside its name and value, at most.
const XATTR_HEADER_BYTES: usize = 16;

/// A change of a node by the library. While it lasts, nothing of the node is cached or gathered.
pub(super) struct Through<'a, E: Env> {
    inner: &'a Inner<E>,
    node: &'a Node<E>,
    /// The stored entry and its lease, if they were cached when the change began.
    before: Option<(Contents, Rc<Lease>)>,
}

impl<E: Env> Drop for Through<'_, E> {
    fn drop(&mut self) {
        self.node.0.changing.update(|count| count - 1);
        self.node.0.changed_at.set(self.inner.leases.stamp());
    }
}

impl<E: Env> Mount<E> {
    /// The attributes of a node.
    #[boxed]
    pub async fn stat(&self, node: &Node<E>) -> Result<Seen, FsError> {
        // So that the time of the last change is the same before and after the file is closed. If that fails, there is still a lot to tell.
        let _ = self.0.sync_shared(node).await;
        let asked = self.0.env.clock().recent();
        self.0.seen(node, self.0.contents(node).await?, asked).await
    }

    /// The extended attributes of a node.
    #[boxed]
    pub async fn xattrs(&self, node: &Node<E>) -> Result<ExtendedAttributes, FsError> {
        let (contents, _) = self.0.contents(node).await?;
        xattrs::parse(&node.0.name.borrow().1, &contents.xattrs)
    }

    /// Changes attributes of a node in one step, and returns all of them.
    #[boxed]
    pub async fn change(&self, node: &Node<E>, changes: Changes) -> Result<Seen, FsError> {
        let inner = &self.0;
        inner.shared.check_writable()?;
        inner.shared.check_class(changes.options.unwrap_or_default())?;
        let is_done = match node.0.folder {
            Some(_) => inner.gather_folder_change(node, &changes).await?,
            None => inner.change_cached(node, &changes).await?,
        };
        if !is_done {
            Box::pin(inner.change_through(node, &changes)).await?;
        }
        self.stat(node).await
    }
}

impl<E: Env> Inner<E> {
    /// Prepares a node for a change by the library.
    pub(super) async fn through<'a>(
        self: &'a Rc<Self>,
        node: &'a Node<E>,
    ) -> Result<Through<'a, E>, FsError> {
        let (through, used) = self.begin_through(node).await;
        used.map(|()| through)
    }

    /// The same, also if the use of an open file cannot begin.
    pub(super) async fn begin_through<'a>(
        self: &'a Rc<Self>,
        node: &'a Node<E>,
    ) -> (Through<'a, E>, Result<(), FsError>) {
        node.0.changing.update(|count| count + 1);
        let mut through = Through { inner: self, node, before: None };
        self.store(node, Reach::Final).await;
        let used = self.young.begin_use(node).await;
        let is_exact = |cached: &Cached| {
            !cached.is_partial
                && cached.lease.allows(Mode::Read, self.now())
                && cached.stored.as_ref() == Some(&cached.now)
        };
        through.before = node.0.cached.take().filter(is_exact).map(|cached| (cached.now, cached.lease));
        node.0.folder.iter().for_each(|folder| drop(folder.own.take()));
        (through, used)
    }

    async fn change_through(self: &Rc<Self>, node: &Node<E>, changes: &Changes) -> Result<(), FsError> {
        let mut through = self.through(node).await?;
        node.0.data.estimate.take();
        let (at, stamp) = (node.0.at.borrow().clone(), self.leases.stamp());
        // A cut compares the first block, and the cache cannot tell an empty one from none.
        let is_useful = |before: &Contents| {
            node.0.folder.is_none() && (changes.size.is_none() || !before.first.is_empty())
        };
        let (before, lease) = through.before.take().filter(|(before, _)| is_useful(before)).unzip();
        let known = before.map(|before| before.to_read(self.shared.form(), at.clone()));
        let change = async |known| {
            attributes::change_known(
                &self.shared,
                (&at, Some(node.object())),
                known,
                changes,
                self.shared.now(),
            )
            .await
        };
        let after = match (known, node.handle()) {
            (None, Some(file)) => return file.apply(changes).await,
            (known, file) => match (change(known).await, file) {
                // Its lease has ended, and another client has moved it.
                (Err(FsError::NotFound(_)), Some(file)) => return file.apply(changes).await,
                (after, _) => after?,
            },
        };
        // No other client has changed the entry under the lease, and no other call of this mount has overlapped this one.
        let is_alone = node.0.changing.get() == 1 && node.0.changed_at.get() < stamp;
        if let Some((after, lease)) = after.zip(lease.filter(|lease| is_alone && lease.is_held_since(stamp)))
        {
            node.0.cached.replace(Some(Cached::new(lease, Contents::of(&after), true)));
        }
        Ok(())
    }

    /// Tries to become that. The caller acts on the answer before it waits for anything.
    pub(super) async fn make_exclusive(self: &Rc<Self>, node: &Node<E>) -> Result<bool, FsError> {
        if !self.cache.is_exclusive(node)
            && node.0.changing.get() == 0
            && self.now() >= node.0.data.tidy_at.get()
        {
            Box::pin(self.lease_to_write(node)).await?;
        }
        Ok(self.cache.is_exclusive(node))
    }

    async fn lease_to_write(self: &Rc<Self>, node: &Node<E>) -> Result<(), FsError> {
        let (at, stamp) = (node.0.at.borrow().clone(), self.leases.stamp());
        let Some(lease) = self.leases.acquire(at.address()?, Some(&at.dkey), Mode::Write).await else {
            return Ok(());
        };
        // What is cached has been under one of both leases all the time.
        let is_there = {
            let seen = node.0.at.borrow();
            (seen.document.id(), &seen.dkey) == (at.document.id(), &at.dkey)
        };
        let is_same = is_there && node.0.changed_at.get() < stamp && !self.unstored.is_inode_dirty(node);
        let passes = |cached: &mut Cached| {
            let is_covered = is_same && !cached.is_partial && cached.lease.is_held_since(stamp);
            is_covered.then(|| cached.lease = lease)
        };
        if node.with_cached(passes).flatten().is_some() || self.cache.is_exclusive(node) {
            return Ok(());
        }
        self.store(node, Reach::Final).await;
        if self.unstored.is_dirty(node) {
            return Ok(());
        }
        self.young.begin_use(node).await?;
        if !self.unstored.is_dirty(node) {
            node.0.cached.take();
        }
        let (contents, _) = self.load(node, Extent::Whole).await?;
        if let Some(file) = node.handle().filter(|_| contents.inode.is_being_written()) {
            // The mark goes unless another client has the file open.
            file.0.note_mark(true);
            let through = self.through(node).await?;
            let _ = file.0.store_size(true).await;
            drop(through);
            if self.load(node, Extent::Whole).await?.0.inode.is_being_written() {
                self.cache.rest_from_leases(node);
            }
        }
        Ok(())
    }

    /// Changes a file under its write lease. False: the library has to.
    async fn change_cached(self: &Rc<Self>, node: &Node<E>, changes: &Changes) -> Result<bool, FsError> {
        let weight: usize = changes.xattrs.iter().flat_map(|(_, value, _)| value).map(Vec::len).sum();
        let names: usize = changes.xattrs.iter().map(|(name, ..)| name.len() + XATTR_HEADER_BYTES).sum();
        let room = || {
            let known = node.with_cached(|cached| room_beside_inode(&cached.now, weight + names));
            known.unwrap_or(0)
        };
        let has_room = self.reserve(room()).await;
        // Without write-back a lease would save one read, and cost one request.
        if !if has_room { self.make_exclusive(node).await? } else { self.cache.is_exclusive(node) } {
            return Ok(false);
        }
        let room = room();
        let gathers = match self.way_of(node, has_room, room) {
            Way::Gathered => true,
            // Its store would draw on the credit, which has no room for it.
            Way::Through if !self.credit.is_in_use() => false,
            Way::Through | Way::Later => return Ok(false),
        };
        let (name, failures, first_block) =
            (node.0.name.borrow().1.clone(), node.failures(), self.shared.first_block());
        let change = |cached: &mut Cached| {
            let before = &cached.now;
            let has_array = cached
                .stored
                .iter()
                .chain([before])
                .any(|known| known.inode.is_being_written() || known.inode.size > first_block);
            if changes.size.is_some_and(|size| {
                has_array || size > first_block || node.0.data.state.has_writes_in_flight()
            }) {
                return Ok::<_, FsError>(false);
            }
            let mut inode = changes.applied_coarsely(&name, &before.inode, self.shared.now())?;
            if cached.stored.is_none() {
                inode.drop_stamp();
            }
            if let Some(xattrs) = changes.xattrs_applied(&name, &before.xattrs)? {
                cached.now.xattrs = Bytes::from(xattrs);
            }
            cached.now.first.truncate(inode.size.min(first_block) as usize);
            cached.now.inode = inode;
            Ok(true)
        };
        if !node.with_cached(change).unwrap_or(Ok(false))? {
            return Ok(false);
        }
        self.note_dirty(node, gathers);
        self.unstored.add_room(node, room);
        if !gathers {
            self.store(node, Reach::Tidy).await;
            node.check_stored(failures)?;
        }
        Ok(true)
    }

    /// Gathers a change of a folder's own attributes. False: the library has to make it.
    async fn gather_folder_change(
        self: &Rc<Self>,
        node: &Node<E>,
        changes: &Changes,
    ) -> Result<bool, FsError> {
        if changes.size.is_some() || changes.options.is_some() || !changes.xattrs.is_empty() {
            return Ok(false);
        }
        let Some(lease) = self.lease_to_gather(node, self.credit.node_room()).await else { return Ok(false) };
        if !self.make_exclusive(node).await? || !self.may_gather(node, &lease, self.credit.node_room()) {
            return Ok(false);
        }
        let folder = node.folder()?;
        let (mut own, mut cached) = (folder.own.borrow_mut(), node.0.cached.borrow_mut());
        let (Some(own), Some(cached)) = (own.as_mut(), cached.as_mut()) else { return Ok(false) };
        let mut before = cached.now.inode.clone();
        own.times.apply(&mut before);
        let inode = changes.applied(&node.0.name.borrow().1, &before, self.shared.now())?;
        let touch = Touch { modified: inode.modified, changed: inode.changed };
        own.times.accessed = Some(inode.accessed);
        own.times.touch(touch);
        self.with_pending(node, &lease, touch, |pending| {
            let (earlier, _) = pending.changes.take().unwrap_or_default();
            pending.changes = Some((changes.or(&earlier), inode.changed));
        });
        self.unstored.add_room(node, self.credit.node_room().saturating_sub(node.0.further_room.get()));
        cached.now.inode = inode;
        cached.stored = Some(cached.now.clone());
        Ok(true)
    }

    /// What is told of a node with this inode, which was current after the moment `asked`.
    pub(super) async fn seen(
        self: &Rc<Self>,
        node: &Node<E>,
        (contents, lease): Known,
        asked: Time,
    ) -> Result<Seen, FsError> {
        let (mut inode, mut believed) = (contents.inode, Time::NEVER);
        let (mut links, mut stored_bytes, mut leases) = (inode.links(), 0, vec![lease]);
        if node.0.folder.is_some() {
            let (times, count, own_leases) = self.own(node).await?;
            times.apply(&mut inode);
            links = count;
            leases.extend(own_leases);
        } else if inode.is_being_written() {
            let array = Array::open(&self.shared.targets, inode.object)?;
            let again = async || Ok(StoredSize::of(&self.contents(node).await?.0.inode));
            self.shared
                .size_of_marked(&array, (StoredSize::of(&inode), asked), again)
                .await?
                .apply(&mut inode);
            stored_bytes = rounded(inode.size);
        } else {
            (stored_bytes, believed) = self.stored_bytes(node, &inode, !contents.first.is_empty()).await?;
        }
        if self.shared.is_orphan(&node.0.at.borrow()) || node.handle().is_some_and(|file| file.is_removed()) {
            links = 0;
        }
        let now = self.now();
        let until = match leases.into_iter().collect::<Option<Vec<_>>>() {
            Some(leases) => leases.iter().map(|lease| lease.promise(now)).min().unwrap_or(now),
            None => now,
        };
        let data_version = (!inode.is_being_written()).then(|| inode.changed ^ inode.size.rotate_left(40));
        Ok(Seen { inode, links, stored_bytes, until: until.min(believed), data_version })
    }

    /// The stored bytes of a file, and the time until which they hold if its lease lasts.
    async fn stored_bytes(
        self: &Rc<Self>,
        node: &Node<E>,
        inode: &Inode,
        has_first: bool,
    ) -> Result<(u64, Time), FsError> {
        let is_same = |cached: &&mut Cached| cached.now.inode.changed == inode.changed;
        let cached = || node.with_cached(|cached| Some(cached).filter(is_same)?.stored_bytes).flatten();
        if let Some(known) = self.shared.known_stored_bytes(inode).or_else(cached) {
            return Ok((known, Time::NEVER));
        }
        let estimate = &node.0.data.estimate;
        if let Some(last) = estimate.get().filter(|last| self.now() < last.until && last.size <= inode.size) {
            return Ok((rounded((last.stored_bytes + (inode.size - last.size)).min(inode.size)), last.until));
        }
        let measure = async {
            if node.0.data.has_unstored(&(0..FILE_BYTES_MAX)) {
                self.store(node, Reach::Data).await;
            }
            let has_first =
                has_first || node.is_partial() && !self.load(node, Extent::Whole).await?.0.first.is_empty();
            self.shared.stored_bytes(inode, has_first).await
        };
        // A file with a lost part can still be listed, removed, and read elsewhere.
        let Ok(measured) = Box::pin(measure).await else { return Ok((rounded(inode.size), Time::NEVER)) };
        let (bytes, until) = (measured.bytes, self.now() + ESTIMATE_BELIEVED);
        let until = if measured.is_fragmented { until } else { Time(0) };
        estimate.set(Some(Estimate { stored_bytes: bytes, size: inode.size, until }));
        node.with_cached(|cached| {
            Some(cached).filter(is_same).map(|cached| cached.stored_bytes = Some(bytes))
        });
        Ok((bytes, Time::NEVER))
    }

    /// Counts a write as new bytes of a large file. While this mount keeps writing it, the file is not measured again.
    pub(super) fn estimate_write(&self, node: &Node<E>, written: Range<u64>) {
        let estimate = &node.0.data.estimate;
        if let Some(last) = estimate.get().filter(|last| last.size > WINDOW_BYTES) {
            let (stored_bytes, size) =
                (last.stored_bytes.saturating_add(written.end - written.start), last.size.max(written.end));
            estimate.set(Some(Estimate {
                stored_bytes: stored_bytes.min(size),
                size,
                until: self.now() + WRITTEN_BELIEVED,
            }));
        }
    }

    /// The times and links that a folder keeps of itself, and the leases under which they are cached.
    pub(super) async fn own(
        self: &Rc<Self>,
        node: &Node<E>,
    ) -> Result<(OwnTimes, u32, Vec<Option<Rc<Lease>>>), FsError> {
        let folder = node.folder()?;
        let cached = || {
            folder.own.borrow().as_ref().and_then(|own| Some((own.times, own.links, own.leases(self.now())?)))
        };
        if let Some(cached) = cached() {
            return Ok(cached);
        }
        let fetch = async {
            let directory = node.directory()?;
            self.cache.lease_with_parts(&directory).await;
            if let Some(resumed) = cached() {
                return Ok(resumed);
            }
            self.store(node, Reach::Final).await;
            let (stamp, asked) = (self.leases.stamp(), self.now());
            let (times, links) = both(self.shared.own_times(node.object()), directory.links()).await;
            let (times, links) = (times?, links?);
            let covering = |document| self.leases.covering(document, None, stamp);
            let lease = match times.is_spread {
                true => {
                    let leases = directory.documents().into_iter().map(covering).collect::<Option<Vec<_>>>();
                    // The parts may have been forgotten meanwhile.
                    let leases = leases.filter(|leases| leases.len() > 1);
                    Some(Err(leases.map_or(Spread::Until(asked + SPREAD_BELIEVED), Spread::Leased)))
                }
                false => covering(node.object()).map(Ok),
            };
            let lease = lease.filter(|_| node.is_quiet_since(stamp) && !self.unstored.is_dirty(node));
            let Some(own) = lease.map(|lease| Own { times, links, lease }) else {
                return Ok((times, links, vec![None]));
            };
            let leases = own.leases(self.now()).unwrap_or(vec![None]);
            folder.own.replace(Some(own));
            Ok((times, links, leases))
        };
        Box::pin(fetch).await
    }
}
