//! The dirty nodes of a mount, and what their changes take of its memory and its credit.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    rc::Rc,
};

use daos_types::ObjectId;
use daos_xstream::{Env, Time, sync::Notify};

use super::Node;

pub(super) struct Unstored<E: Env> {
    /// Nodes with changes to store, and since when.
    pub(super) dirty: RefCell<BTreeMap<ObjectId, (Node<E>, Time)>>,
    pub(super) gathered_bytes: Cell<u64>,
    /// The room that the gathered data needs in the pool, and that of the other changes beyond a node's usual room.
    pub(super) gathered_room: Cell<u64>,
    /// Gathered bytes or nodes were stored, a write has ended, or the credit has changed.
    pub(super) stored: Rc<Notify>,
}

impl<E: Env> Unstored<E> {
    pub(super) fn new() -> Self {
        let (dirty, gathered_bytes, gathered_room, stored) = Default::default();
        Self { dirty, gathered_bytes, gathered_room, stored }
    }

    pub(super) fn is_dirty(&self, node: &Node<E>) -> bool {
        self.dirty.borrow().contains_key(&node.object())
    }

    /// The same, but the gathered names of a folder do not count.
    pub(super) fn is_inode_dirty(&self, node: &Node<E>) -> bool {
        self.is_dirty(node)
            && (node.is_unmade()
                || node.with_gathered_names(|pending| pending.changes.is_some()) != Some(false))
    }

    /// A node has nothing to store any more.
    pub(super) fn note_clean(&self, node: &Node<E>) {
        self.dirty.borrow_mut().remove(&node.object());
        self.gathered_room.update(|all| all - node.0.further_room.take());
        self.stored.notify_all();
    }

    /// Forgets the data that a file has gathered.
    pub(super) fn drop_gathered(&self, node: &Node<E>) {
        let gathered = node.0.data.gathered.take();
        self.gathered_bytes.update(|all| all - gathered.weight());
        self.gathered_room.update(|all| all - gathered.room());
        self.stored.notify_all();
    }

    /// Notes room that a dirty node needs until its next whole store.
    pub(super) fn add_room(&self, node: &Node<E>, room: u64) {
        node.0.further_room.update(|further| further + room);
        self.gathered_room.update(|all| all + room);
    }
}
