//! Names and inodes: from the cache, or from the targets and into the cache.
//!
//! # Invariant
//!
//! * An answer is cached only if its lease was held before it was asked for, and no change of this mount has overlapped it.

use std::rc::Rc;

use daos_dsr::client::{Anchor, Container, Page};
use daos_xstream::{Clock, Env, Time, boxed, join_all};

use super::{
    Inner, Mount, Node, Seen,
    node::{Cached, Contents, Name},
    storing::Reach,
};
use crate::{
    FsError, Kind,
    directory::{Place, entry::Read, path::check_name},
    format::inode::{ALL, WITH_XATTRS},
    lease::{Lease, Mode},
};

/// Names that are listed at once. A folder of fewer is cached as a whole.
const PAGE_NAMES: u32 = 1024;
/// The same in a folder that has spread. Each page of it takes requests to all parts.
const SPREAD_PAGE_NAMES: u32 = 2048;
/// After so many lookups of absent names a folder is listed. In a small one that answers all further such lookups.
const MISSES_MAX: u32 = 8;

/// An inode, and the lease under which it is cached.
pub(super) type Known = (Contents, Option<Rc<Lease>>);

/// What has a name, if anything has.
type Found<E> = Option<(Node<E>, Known)>;

/// How much of an entry is wanted, or was read.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Extent {
    /// All but the first block.
    Attributes,
    Whole,
}

impl<E: Env> Mount<E> {
    /// What has a name in a folder. Also tells until when no other client changes that.
    #[boxed]
    pub async fn lookup(
        &self,
        parent: &Node<E>,
        name: &[u8],
    ) -> Result<(Option<(Node<E>, Seen)>, Time), FsError> {
        let inner = &self.0;
        let found = loop {
            let asked = inner.env.clock().recent();
            let Some((node, known)) = inner.find(parent, name).await? else { break None };
            let is_marked = known.0.inode.is_being_written();
            match inner.seen(&node, known, asked).await {
                // It has lost its name while its size was asked for.
                Err(FsError::NotFound(_)) if is_marked => {}
                seen => break Some((node, seen?)),
            }
        };
        let until = inner.cache.promise_name(parent, name, found.as_ref().map(|(node, _)| node.object()));
        Ok((found, until))
    }

    /// Lists the names of a folder, as [`Directory::list`] does.
    #[boxed]
    pub async fn list(&self, node: &Node<E>, anchor: &Anchor) -> Result<Page<Vec<u8>>, FsError> {
        self.0.list(node, anchor).await
    }

    /// Caches the attributes of listed names, with few requests. Their lookups make none while the caller keeps these nodes.
    #[boxed]
    pub async fn preload(&self, folder: &Node<E>, names: &[Vec<u8>]) -> Vec<Node<E>> {
        let mut nodes = Vec::with_capacity(names.len());
        // The lookups report what has failed.
        let _ = self.0.preload(folder, names, &mut nodes).await;
        nodes
    }
}

impl<E: Env> Inner<E> {
    /// The node that has a name, and its inode.
    pub(super) async fn find(self: &Rc<Self>, parent: &Node<E>, name: &[u8]) -> Result<Found<E>, FsError> {
        check_name(name)?;
        // It may have rested, and has no other holder yet.
        let _node = match self.find_cached(parent, name) {
            Ok(found) => return Ok(found),
            Err(node) => node,
        };
        // Boxed: the futures of calls that the cache answers stay small.
        Box::pin(self.fetch(parent, name)).await
    }

    /// The same from the cache. The error has the node of the name, if only its inode is not known.
    fn find_cached(&self, parent: &Node<E>, name: &[u8]) -> Result<Found<E>, Option<Node<E>>> {
        let node = match self.cache.cached_name(parent, name) {
            Some((Name::Absent, _)) => return Ok(None),
            Some((Name::Of(object), _)) => self.cache.node(object, name).ok_or(None)?,
            _ => return Err(None),
        };
        node.set_name(parent, name);
        match self.cache.known(&node) {
            Some(known) => Ok(Some((node, known))),
            None => Err(Some(node)),
        }
    }

    /// The same once the leases of the folder were asked for, and may have resumed. So may that of an inode in the table of links.
    async fn find_resumed(&self, parent: &Node<E>, name: &[u8]) -> Option<Found<E>> {
        let node = match self.find_cached(parent, name) {
            Ok(found) => return Some(found),
            Err(node) => node?,
        };
        let at = Some(node.0.at.borrow().clone()).filter(|at| at.document.id() == self.shared.links.id())?;
        self.cache.lease_of(&at, Mode::Read).await?;
        self.find_cached(parent, name).ok()
    }

    async fn preload(
        self: &Rc<Self>,
        folder: &Node<E>,
        names: &[Vec<u8>],
        nodes: &mut Vec<Node<E>>,
    ) -> Result<(), FsError> {
        let (directory, mut wanted) = (folder.directory()?, Vec::new());
        self.cache.lease_with_parts(&directory).await;
        let is_leased = |name| {
            self.cache
                .covering(&self.shared.parts.place_of_new(&directory.place_of(name)), u64::MAX)
                .is_some()
        };
        for name in names.iter().filter(|name| check_name(name).is_ok()) {
            match self.find_resumed(folder, name).await {
                Some(found) => nodes.extend(found.map(|(node, _)| node)),
                None => wanted.extend(is_leased(name).then_some(&name[..])),
            }
        }
        if wanted.is_empty() || folder.is_unmade() || folder.has_pending_names() {
            return Ok(());
        }
        let stamp = self.leases.stamp();
        let entries = directory.entries_of(&wanted, WITH_XATTRS).await?;
        let linked = Vec::from_iter(entries.iter().filter_map(|entry| self.shared.place_behind(entry)));
        join_all(linked.iter().map(|at| self.cache.lease_of(at, Mode::Read))).await;
        let linked_stamp = self.leases.stamp();
        let inodes = self.shared.inodes_of(entries, WITH_XATTRS).await?;
        if !folder.is_quiet_since(stamp) {
            return Ok(());
        }
        for (name, read) in wanted.into_iter().zip(inodes) {
            let Some(read) = read else { continue };
            self.cache.remember_name(
                folder,
                (read.name_at().document.id(), name),
                Name::Of(read.inode.object),
                stamp,
            );
            let node = self.cache.node_of(folder, name, &read.inode, &read.at)?;
            if !self.unstored.is_dirty(&node) {
                self.learn(
                    &node,
                    (&read, Extent::Attributes),
                    if read.pointer.is_some() { linked_stamp } else { stamp },
                );
            }
            nodes.push(node);
        }
        Ok(())
    }

    async fn fetch(self: &Rc<Self>, parent: &Node<E>, name: &[u8]) -> Result<Found<E>, FsError> {
        let place = parent.directory()?.place_of(name);
        self.cache.lease_of(&place, Mode::Read).await;
        self.cache.lease_of(&self.shared.parts.place_of_new(&place), Mode::Read).await;
        if let Some(found) = self.find_resumed(parent, name).await {
            return Ok(found);
        }
        self.store_way(parent).await;
        self.store_name(parent, name).await;
        let stamp = self.leases.stamp();
        let read = self.shared.read(&place, self.shared.read_epoch(), &ALL).await?;
        if parent.is_quiet_since(stamp) {
            // In a folder that has spread, a name that is absent can only come in its part.
            let (at, value) = match &read {
                Some(read) => (read.name_at().clone(), Name::Of(read.inode.object)),
                None => (self.shared.parts.place_of_new(&place), Name::Absent),
            };
            self.cache.remember_name(parent, (at.document.id(), name), value, stamp);
        }
        let Some(read) = read else {
            self.note_miss(parent, stamp).await;
            return Ok(None);
        };
        let node = self.cache.node_of(parent, name, &read.inode, &read.at)?;
        if self.unstored.is_dirty(&node) || node.0.changed_at.get() >= stamp {
            // The answer may lack a change that had returned before this call.
            match self.contents(&node).await {
                Err(FsError::NotFound(_)) => {}
                known => return Ok(Some((node, known?))),
            }
        }
        let known = self.learn(&node, (&read, Extent::Whole), stamp);
        // Only now is it known which shard of the table of links to lease. That pays for all other inodes in it.
        let is_newly_leased = async || {
            self.cache.lease_of(&read.at, Mode::Read).await.is_some_and(|lease| !lease.is_held_since(stamp))
        };
        if known.1.is_none() && read.pointer.is_some() && is_newly_leased().await {
            match self.contents(&node).await {
                Err(FsError::NotFound(_)) => {}
                known => return Ok(Some((node, known?))),
            }
        }
        Ok(Some((node, known)))
    }

    /// A lookup after `stamp` has found no such name in a folder.
    async fn note_miss(self: &Rc<Self>, parent: &Node<E>, stamp: u64) {
        let (Ok(folder), Some(lease)) = (parent.folder(), self.leases.covering(parent.object(), None, stamp))
        else {
            return;
        };
        let is_due = folder.with_names(parent.object(), &lease, |names| {
            names.misses = names.misses.saturating_add(1);
            names.misses == MISSES_MAX && !names.was_listed
        });
        // A listing would store the gathered names first, and that of a spread folder is never cached.
        if is_due && !parent.has_pending_names() && self.shared.parts.known(parent.object()).is_none() {
            // It only fills the cache.
            let _ = Box::pin(self.list(parent, &Anchor::default())).await;
        }
    }

    /// Takes in what was read of a node after `stamp`.
    fn learn(&self, node: &Node<E>, (read, extent): (&Read<Container<E>>, Extent), stamp: u64) -> Known {
        if let Some(known) = self.known(node, extent) {
            return known;
        }
        let contents = Contents::of(read);
        let name = &read.name_at().dkey;
        let is_moving = node.parent().is_some_and(|parent| {
            parent.is_pending(name) || parent.folder().is_ok_and(|folder| folder.is_busy(name))
        });
        if node.0.changing.get() > 0
            || node.0.changed_at.get() >= stamp
            || self.unstored.is_dirty(node) && node.0.folder.is_none()
        {
            return (contents, None);
        }
        node.0.at.replace(read.at.clone());
        if let Ok(folder) = node.folder() {
            folder.directory.borrow().handed_on().set(read.inode.options);
        }
        // The data of a file that others write changes without its entry.
        let is_stable = !read.inode.is_being_written() && !is_moving;
        let lease = self.cache.covering(&read.at, stamp).filter(|_| is_stable);
        let is_partial = extent == Extent::Attributes && read.inode.kind() == Kind::File;
        node.0.cached.replace(
            lease.clone().map(|lease| Cached { is_partial, ..Cached::new(lease, contents.clone(), true) }),
        );
        (contents, lease)
    }

    fn known(&self, node: &Node<E>, extent: Extent) -> Option<Known> {
        self.cache.known(node).filter(|_| extent == Extent::Attributes || !node.is_partial())
    }

    /// The inode of a node, wherever others have moved it while it is open.
    pub(super) async fn contents(self: &Rc<Self>, node: &Node<E>) -> Result<Known, FsError> {
        match self.cache.known(node) {
            Some(known) => Ok(known),
            None => Box::pin(self.load(node, Extent::Attributes)).await,
        }
    }

    pub(super) async fn load(self: &Rc<Self>, node: &Node<E>, extent: Extent) -> Result<Known, FsError> {
        self.store(node, Reach::Final).await;
        let at = node.0.at.borrow().clone();
        // A lease of one entry costs a request, which pays for an open file, and for the root.
        if node.0.data.opens.get() > 0 || node.object() == self.root.object() {
            self.leases.acquire(at.address()?, Some(&at.dkey), Mode::Read).await;
        } else {
            self.cache.lease_of(&at, Mode::Read).await;
        }
        if let Some(resumed) = self.known(node, extent) {
            return Ok(resumed);
        }
        if let Some(parent) = node.parent() {
            // Its unlink may be gathered.
            self.store_name(&parent, &at.dkey).await;
        }
        let (stamp, epoch) = (self.leases.stamp(), self.shared.read_epoch());
        let read = async |at: &Place<Container<E>>| {
            self.shared.read_existing(at, Some(node.object()), epoch, &ALL).await
        };
        let at = node.0.at.borrow().clone();
        let found = match (read(&at).await, node.handle()) {
            (Err(FsError::NotFound(_)), Some(file)) => file.0.tracker.wherever(read).await?,
            (found, _) => found?,
        };
        Ok(self.learn(node, (&found, Extent::Whole), stamp))
    }

    pub(super) async fn list(
        self: &Rc<Self>,
        node: &Node<E>,
        anchor: &Anchor,
    ) -> Result<Page<Vec<u8>>, FsError> {
        let (folder, directory, is_start) = (node.folder()?, node.directory()?, anchor.to_bytes().is_empty());
        let lease = self.cache.folder_lease(&directory, Mode::Read).await.filter(|_| is_start);
        let cached = lease.as_ref().and_then(|lease| {
            folder.with_names(node.object(), lease, |names| {
                let is_whole = names.is_complete && !names.known.values().any(|name| *name == Name::Unknown);
                is_whole.then(|| names.known.keys().cloned().collect())
            })
        });
        if let Some(items) = cached {
            return Ok(Page { items, next: None });
        }
        self.store_way(node).await;
        self.store_names(node).await;
        let stamp = self.leases.stamp();
        let is_spread = self.shared.parts.known(node.object()).is_some();
        let page = directory.list(anchor, if is_spread { SPREAD_PAGE_NAMES } else { PAGE_NAMES }).await?;
        if let Some(lease) = lease.filter(|lease| lease.is_held_since(stamp)) {
            let is_whole = page.next.is_none() && self.shared.parts.known(node.object()).is_none();
            folder.with_names(node.object(), &lease, |names| {
                names.was_listed = true;
                if is_whole && node.is_quiet_since(stamp) && !node.has_pending_names() {
                    let known =
                        |name: &Vec<u8>| Some(names.get(name)).filter(|known| matches!(known, Name::Of(_)));
                    names.known = page
                        .items
                        .iter()
                        .map(|name| (name.clone(), known(name).unwrap_or(Name::Listed)))
                        .collect();
                    names.is_complete = true;
                }
            });
        }
        Ok(page)
    }
}
