//! Files that are known and not in use. They rest without a node, and without their first block.
//!
//! # Invariant
//!
//! * Whatever asks for the node of such a file wakes it. So the mount's own changes have only nodes to keep right.

use std::rc::Rc;

use bytes::Bytes;
use daos_dsr::client::{Container, Document};
use daos_types::ObjectId;
use daos_xstream::Env;

use super::{
    Mount, Node,
    node::{Cached, Contents},
};
use crate::{Directory, FsError, Inode, directory::Place, fs::Shared, lease::Lease};

/// What was cached of a file.
pub(super) struct Resting<E: Env> {
    lease: Rc<Lease>,
    document: Rc<Document<Container<E>>>,
    inode: Inode,
    xattrs: Box<[u8]>,
    stored_bytes: Option<u64>,
}

impl<E: Env> Resting<E> {
    /// Where the inode of the file of this name lies, and its cache.
    pub(super) fn wake(self, shared: &Shared<Container<E>>, name: &[u8]) -> (Place<Container<E>>, Cached) {
        let Self { lease, document, inode, xattrs, stored_bytes } = self;
        let at = if inode.is_in_table() {
            shared.linked_place(inode.object)
        } else {
            Place { document, dkey: name.to_vec() }
        };
        let contents = Contents { inode, first: Bytes::new(), xattrs: xattrs.into() };
        (at, Cached { is_partial: true, stored_bytes, ..Cached::new(lease, contents, true) })
    }
}

/// Where a node was seen last.
pub struct Whereabouts<'a, E: Env> {
    /// Its folder and its name, unless it has lost that.
    pub name: Option<(&'a Node<E>, &'a [u8])>,
    /// If its folder has no node: the [document](Node::document) of its entry, and its name.
    pub entry: Option<(ObjectId, &'a [u8])>,
    /// It has had several names.
    pub is_linked: bool,
}

impl<E: Env> Default for Whereabouts<'_, E> {
    fn default() -> Self {
        Self { name: None, entry: None, is_linked: false }
    }
}

impl<E: Env> Node<E> {
    /// The folder, the part of a folder or the table that has its inode.
    pub fn document(&self) -> ObjectId {
        self.0.at.borrow().document.id()
    }
}

impl<E: Env> Mount<E> {
    /// Shrinks what is cached of a file, if the caller has the only handle of its node. The caller then drops that handle, and later
    /// asks for [another one](Self::node_at). The rest ends with that.
    pub fn rest(&self, node: &Node<E>) -> bool {
        let (state, cache) = (&node.0, &self.0.cache);
        if Rc::strong_count(state) > 1 || state.folder.is_some() || state.has_lost.get() {
            return false;
        }
        assert!(!self.0.unstored.is_dirty(node), "the mount has no handle of a dirty node");
        cache.nodes.borrow_mut().remove(&node.object());
        if let Some(Cached { lease, now, stored_bytes, .. }) = state.cached.take() {
            let (document, xattrs) = (state.at.borrow().document.clone(), now.xattrs[..].into());
            let resting = Resting { lease, document, inode: now.inode, xattrs, stored_bytes };
            cache.resting.borrow_mut().insert(node.object(), Box::new(resting));
        }
        true
    }

    /// The node of an object that this mount or an earlier one has found. No request is made, so it may have gone since.
    pub fn node_at(
        &self,
        object: ObjectId,
        is_folder: bool,
        seen: Whereabouts<'_, E>,
    ) -> Result<Node<E>, FsError> {
        let (inner, name) = (
            &self.0,
            seen.name.map(|(_, name)| name).or(seen.entry.map(|(_, name)| name)).unwrap_or(b"(no name)"),
        );
        if object == inner.root.object() {
            return Ok(self.root());
        }
        if let Some(node) = inner.cache.nodes.borrow().get(&object) {
            return Ok(Node(node));
        }
        let node = match (inner.cache.node(object, name), seen.name.filter(|_| !seen.is_linked)) {
            (Some(node), _) => node,
            (None, named) => {
                // A file without a name is in the table of links, or nowhere.
                let at = match (named, seen.entry.filter(|_| !seen.is_linked)) {
                    (Some((parent, name)), _) => parent.directory()?.place_of(name),
                    (None, Some((document, name))) => Place {
                        document: Rc::new(Document::open(&inner.shared.targets, document)?),
                        dkey: name.to_vec(),
                    },
                    (None, None) => inner.shared.linked_place(object),
                };
                let directory = is_folder.then(|| Directory::new(&inner.shared, object, at.clone()));
                inner.cache.add(object, at, directory.transpose()?)
            }
        };
        node.0.name.replace((
            seen.name.map(|(parent, _)| Rc::downgrade(&parent.0)).unwrap_or_default(),
            name.to_vec(),
        ));
        Ok(node)
    }
}
