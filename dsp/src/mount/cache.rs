//! The nodes of a mount, and what its leases let it believe of their names and inodes.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    rc::Rc,
    time::Duration,
};

use daos_dsr::client::Container;
use daos_types::ObjectId;
use daos_xstream::{Clock, Env, Time, join_all};

use super::{
    Node,
    lookup::Known,
    node::{Name, State},
    resting::Resting,
};
use crate::{
    Directory, FileType, FsError, Inode,
    directory::Place,
    format::{
        folder::{OWN_DKEY, Touch},
        layout,
    },
    fs::{Shared, weak_map::WeakMap},
    lease::{Lease, Leases, Mode},
    timed::spread::has_one_shard,
};

/// How often a writer looks whether the other writers of its file have gone.
const TIDY_EVERY: Duration = Duration::from_secs(2);

pub(super) struct Cache<E: Env> {
    env: E,
    shared: Rc<Shared<Container<E>>>,
    leases: Rc<Leases<E>>,
    pub(super) nodes: RefCell<WeakMap<ObjectId, State<E>>>,
    /// What is left of the files that have no node for now. No object is in both maps.
    pub(super) resting: RefCell<BTreeMap<ObjectId, Box<Resting<E>>>>,
    /// The stamp of the last change of any node that was dropped.
    pub(super) dropped_at: Rc<Cell<u64>>,
    /// Until then the table of links is not leased.
    linking_until: Cell<Time>,
}

impl<E: Env> Cache<E> {
    pub(super) fn new(env: &E, shared: &Rc<Shared<Container<E>>>, leases: &Rc<Leases<E>>) -> Self {
        let (nodes, resting, dropped_at, linking_until) = Default::default();
        Self {
            env: env.clone(),
            shared: shared.clone(),
            leases: leases.clone(),
            nodes,
            resting,
            dropped_at,
            linking_until,
        }
    }

    fn now(&self) -> Time {
        self.env.clock().now()
    }

    /// The mount makes a hard link. Leases pay only for readers of such files: each shard takes a session.
    pub(super) fn note_linking(&self) {
        self.linking_until.set(self.now() + Duration::from_secs(1));
    }

    /// The lease of a whole document of a folder, or of a shard of the table of links.
    pub(super) async fn lease_of(&self, place: &Place<Container<E>>, mode: Mode) -> Option<Rc<Lease>> {
        let is_leased = |object| match object == self.shared.links.id() {
            true => self.now() >= self.linking_until.get(),
            false => layout::is_folder(object) && has_one_shard(object),
        };
        self.leases.acquire(place.address().ok().filter(|at| is_leased(at.object))?, None, mode).await
    }

    /// Asks for the read leases of a folder's own document, and of the parts that it is known to have.
    pub(super) async fn lease_with_parts(&self, directory: &Directory<Container<E>>) {
        let parts = self.shared.parts.known(directory.object());
        let documents = parts.iter().flat_map(|parts| parts.documents()).chain([&directory.document]);
        let places = Vec::from_iter(
            documents.map(|document| Place { document: document.clone(), dkey: OWN_DKEY.to_vec() }),
        );
        join_all(places.iter().map(|place| self.lease_of(place, Mode::Read))).await;
    }

    /// The strongest lease that has covered a place since before `stamp`.
    pub(super) fn covering(&self, place: &Place<Container<E>>, stamp: u64) -> Option<Rc<Lease>> {
        let document = place.document.id();
        let ordinal = if document == self.shared.links.id() { place.address().ok()?.ordinal } else { 0 };
        self.leases.covering_in((document, ordinal), Some(&place.dkey), stamp)
    }

    pub(super) async fn folder_lease(
        &self,
        directory: &Directory<Container<E>>,
        mode: Mode,
    ) -> Option<Rc<Lease>> {
        self.lease_of(&directory.place_of(OWN_DKEY), mode).await
    }

    /// What is cached of a name, and under which lease.
    pub(super) fn cached_name(&self, parent: &Node<E>, name: &[u8]) -> Option<(Name, Rc<Lease>)> {
        let (folder, now) = (parent.folder().ok()?, self.now());
        let part = self.shared.parts.known(parent.object()).map(|parts| parts.place_of(name).document.id());
        let all = folder.names.borrow();
        let answers = part.into_iter().chain([parent.object()]).filter_map(|document| {
            let names = all.get(&document).filter(|names| names.lease.allows(Mode::Read, now))?;
            Some((names.get(name), names.lease.clone())).filter(|(known, _)| *known != Name::Unknown)
        });
        answers.into_iter().next()
    }

    /// Until when the kernel may believe that a name is that of this object, or of none.
    pub(super) fn promise_name(&self, parent: &Node<E>, name: &[u8], object: Option<ObjectId>) -> Time {
        match self.cached_name(parent, name) {
            Some((known, lease)) if known == object.map_or(Name::Absent, Name::Of) => {
                lease.promise(self.now())
            }
            _ => self.now(),
        }
    }

    /// Caches what has a name, if `document` has been leased since `stamp`.
    pub(super) fn remember_name(
        &self,
        parent: &Node<E>,
        (document, name): (ObjectId, &[u8]),
        value: Name,
        stamp: u64,
    ) {
        if let (Ok(folder), Some(lease)) = (parent.folder(), self.leases.covering(document, None, stamp)) {
            folder.with_names(document, &lease, |names| names.set(name, value));
        }
    }

    /// The node of an object that has this name in its folder, if the mount knows it. One that rests wakes up.
    pub(super) fn node(&self, object: ObjectId, name: &[u8]) -> Option<Node<E>> {
        if let Some(node) = self.nodes.borrow().get(&object) {
            return Some(Node(node));
        }
        let (at, cached) = self.resting.borrow_mut().remove(&object)?.wake(&self.shared, name);
        let node = self.add(object, at, None);
        node.0.cached.replace(Some(cached));
        Some(node)
    }

    pub(super) fn add(
        &self,
        object: ObjectId,
        at: Place<Container<E>>,
        directory: Option<Directory<Container<E>>>,
    ) -> Node<E> {
        let node = Node::new(object, at, directory, &self.dropped_at);
        self.nodes.borrow_mut().insert(object, Rc::downgrade(&node.0));
        node
    }

    /// The node of an inode that was found under a name.
    pub(super) fn node_of(
        &self,
        parent: &Node<E>,
        name: &[u8],
        inode: &Inode,
        at: &Place<Container<E>>,
    ) -> Result<Node<E>, FsError> {
        let node = match self.node(inode.object, name) {
            Some(node) => node,
            None => {
                let is_folder = inode.file_type == FileType::Directory;
                let directory = is_folder.then(|| parent.directory()?.child(name, inode)).transpose()?;
                self.add(inode.object, at.clone(), directory)
            }
        };
        node.set_name(parent, name);
        Ok(node)
    }

    /// The inode of a node, if it is cached under a lease that holds.
    pub(super) fn known(&self, node: &Node<E>) -> Option<Known> {
        node.under(Mode::Read, self.now(), |cached| (cached.now.clone(), Some(cached.lease.clone())))
    }

    /// The lease of a folder that is to be made.
    pub(super) async fn lease_of_new(
        &self,
        parent: &Node<E>,
        name: &[u8],
        inode: &Inode,
        mode: Mode,
    ) -> Result<Option<Rc<Lease>>, FsError> {
        Ok(self.folder_lease(&parent.directory()?.child(name, inode)?, mode).await)
    }

    /// A name of a folder has changed at these times.
    pub(super) fn touch(&self, node: &Node<E>, touch: Touch) {
        let Ok(folder) = node.folder() else { return };
        folder.names_changed_at.set(self.leases.stamp());
        folder.own.borrow_mut().iter_mut().for_each(|own| own.times.touch(touch));
        if let Some(pending) = folder.pending.borrow_mut().as_mut() {
            pending.touch = touch;
            pending.changes.iter_mut().for_each(|(changes, _)| changes.modified = None);
        }
    }

    /// Whether this mount alone may read and change a node, which is cached then.
    pub(super) fn is_exclusive(&self, node: &Node<E>) -> bool {
        node.0.changing.get() == 0
            && node.under(Mode::Write, self.now(), |cached| !cached.is_partial) == Some(true)
    }

    /// Another client is writing a file. For a while its calls go to the library without a look at its entry first.
    pub(super) fn rest_from_leases(&self, node: &Node<E>) {
        node.0.data.tidy_at.set(self.now() + TIDY_EVERY);
    }

    /// Whether a file stays until its lease is given back. An orphan is doomed by the end of its last use, before any recall.
    pub(super) fn is_kept_by_lease(&self, node: &Node<E>) -> bool {
        node.under(Mode::Read, self.now(), |_| ()).is_some() && !self.shared.is_orphan(&node.0.at.borrow())
    }
}
