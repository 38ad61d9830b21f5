//! The nodes of a mount, and what its leases let it believe of their names and inodes.

use std::{
    cell::{Cell, RefCell},
    rc::Rc,
    time::Duration,
};

use daos_dsr::client::Container;
use daos_types::ObjectId;
use daos_xstream::{Clock, Env, Time};

use super::{
    Node,
    lookup::Known,
    node::{Name, State},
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
    /// The stamp of the last change of any node that was dropped.
    pub(super) dropped_at: Rc<Cell<u64>>,
}

impl<E: Env> Cache<E> {
    pub(super) fn new(env: &E, shared: &Rc<Shared<Container<E>>>, leases: &Rc<Leases<E>>) -> Self {
        let (nodes, dropped_at) = Default::default();
        Self { env: env.clone(), shared: shared.clone(), leases: leases.clone(), nodes, dropped_at }
    }

    fn now(&self) -> Time {
        self.env.clock().now()
    }

    /// The lease of a whole document of a folder.
    pub(super) async fn lease_of(&self, place: &Place<Container<E>>, mode: Mode) -> Option<Rc<Lease>> {
        let at =
            place.address().ok().filter(|at| layout::is_folder(at.object) && has_one_shard(at.object))?;
        self.leases.acquire(at, None, mode).await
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

    /// The node of an inode that was found under a name.
    pub(super) fn node_of(
        &self,
        parent: &Node<E>,
        name: &[u8],
        inode: &Inode,
        at: &Place<Container<E>>,
    ) -> Result<Node<E>, FsError> {
        let known = self.nodes.borrow().get(&inode.object).map(Node);
        let node = match known {
            Some(node) => node,
            None => {
                let is_folder = inode.file_type == FileType::Directory;
                let directory = is_folder.then(|| parent.directory()?.child(name, inode)).transpose()?;
                let node = Node::new(inode.object, at.clone(), directory, &self.dropped_at);
                self.nodes.borrow_mut().insert(inode.object, Rc::downgrade(&node.0));
                node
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
        node.0.changing.get() == 0 && node.under(Mode::Write, self.now(), |_| ()).is_some()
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
