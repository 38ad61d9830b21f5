//! New folders, which are cached as empty from the start. So a new name in them costs no lookup.
//!
//! A `mkdir` is a transaction of two vpools. With write-back it begins at once, and the caller goes on meanwhile.
//!
//! # Invariants
//!
//! * A folder is stored after the folders above it, and before anything in it is stored or read at its target.
//! * The mount has the lease of a new folder before it has a name. So the mount knows all that is in it.

use std::rc::Rc;

use daos_types::ObjectId;
use daos_xstream::{Class, Env, Spawn};

use super::{
    Inner, Node,
    node::{Contents, Folder, Own},
};
use crate::{FsError, format::folder::OwnTimes, lease::Lease};

/// Folders that are being stored, at most. Those of one parent are stored in turn, and a recall waits for all of them.
const UNMADE_MAX: usize = 32;

/// Why the store of a node has failed. If its folder is missing because that could not be made, the folder's error tells more.
pub(super) fn cause_of<E: Env>(node: &Node<E>, error: FsError) -> FsError {
    let refusal = |node: &Node<E>| node.folder().ok()?.refusal.borrow().clone();
    match error {
        FsError::NotFound(_) => refusal(node).or_else(|| refusal(&node.parent()?)).unwrap_or(error),
        _ => error,
    }
}

impl<E: Env> Folder<E> {
    /// Caches a folder as it is made.
    pub(super) fn note_empty(&self, object: ObjectId, lease: Rc<Lease>) {
        self.with_names(object, &lease, |names| (names.is_complete, names.was_listed) = (true, true));
        let times = OwnTimes { is_alive: true, ..OwnTimes::default() };
        self.own.replace(Some(Own { times, links: 2, lease: Ok(lease) }));
    }
}

impl<E: Env> Inner<E> {
    pub(super) fn may_gather_folder(&self) -> bool {
        self.unmade_folders.get() < UNMADE_MAX
    }

    /// Caches a new folder as empty, and begins to store it.
    pub(super) fn begin_making(
        self: &Rc<Self>,
        node: &Node<E>,
        entry: Contents,
        lease: Rc<Lease>,
    ) -> Result<(), FsError> {
        let folder = node.folder()?;
        folder.unmade.replace(Some(entry));
        folder.note_empty(node.object(), lease);
        self.unmade_folders.update(|count| count + 1);
        let (inner, node) = (self.clone(), node.clone());
        self.env.scheduler().spawn(Class::Background, "store a new folder", async move {
            inner.store_way(&node).await;
            inner.unmade_folders.update(|count| count - 1);
        });
        Ok(())
    }

    /// Stores the gathered `mkdir` of a folder, and of those above it. A failure is noted in the folder that it belongs to.
    pub(super) async fn store_way(&self, node: &Node<E>) {
        let way: Vec<Node<E>> =
            std::iter::successors(Some(node.clone()), Node::parent).take_while(Node::is_unmade).collect();
        for node in way.iter().rev() {
            // Boxed: the futures of calls in stored folders stay small.
            Box::pin(self.store_unmade(node)).await;
        }
    }

    async fn store_unmade(&self, node: &Node<E>) {
        let Ok(folder) = node.folder() else { return };
        let _one = folder.making.acquire().await;
        let Some(entry) = folder.unmade.borrow().clone() else { return };
        if let Err(error) = self.credit.cover(self.insert_entry(node, &entry)).await {
            let error = cause_of(node, error);
            drop((folder.names.take(), folder.own.take(), folder.refusal.replace(Some(error.clone()))));
            self.fail(node, error);
        }
        folder.unmade.take();
    }
}
