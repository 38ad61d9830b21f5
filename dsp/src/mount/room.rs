//! Whether a change may be gathered: the mount has memory for it, and its [credit](super::credit) has room.
//!
//! # Invariants
//!
//! * While anything is gathered, the stores of all dirty nodes fit into the credit. Room is free again when its change is stored.
//! * That is checked in the step that makes the change in memory.
//! * A write that is stored at once makes a node dirty only if the node fits, or the mount has no credit.

use std::{rc::Rc, time::Duration};

use daos_dsm::rpc::credits::room_for;
use daos_dsr::class::CELL_BYTES;
use daos_xstream::{Env, Time, timeout};

use super::{Inner, Node, credit::Phase, node::Contents, storing::Reach};

/// Dirty nodes beyond which callers wait.
const DIRTY_MAX: usize = 2048;
/// A caller that waits for credit has nodes stored again after this time. They may have been in the middle of a store.
const SCHEDULE_AGAIN: Duration = Duration::from_millis(20);
/// How a change is made under a write lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Way {
    Gathered,
    /// It is stored before its call returns.
    Through,
    /// The credit or the node has changed since the caller has waited. It begins again, once the node's store has ended.
    Later,
}

/// The room for the extended attributes and the link of an entry, with `more` bytes. One store may be under way.
pub(super) fn room_beside_inode(contents: &Contents, more: usize) -> u64 {
    match contents.xattrs.len() + contents.inode.link.as_ref().map_or(0, |link| link.len()) + more {
        0 => 0,
        bytes => 2 * room_for(bytes as u64, 1),
    }
}

impl<E: Env> Inner<E> {
    /// Gathered bytes beyond which writers wait: several rounds of a stream.
    fn gathered_bytes_max(&self) -> u64 {
        (self.cells_at_once() as u64 * 4 * CELL_BYTES).clamp(64 << 20, 512 << 20)
    }

    /// The room for all that is to be stored, with such a change.
    fn room_with(&self, further: u64) -> u64 {
        self.unstored.gathered_room.get()
            + self.unstored.dirty.borrow().len() as u64 * self.credit.node_room()
            + self.credit.room_of_change(further)
    }

    /// Whether such a change may be gathered now, after [`reserve`](Self::reserve) has said so.
    pub(super) fn is_covered(&self, further: u64) -> bool {
        self.credit.phase() == Phase::Held && self.room_with(further) <= self.credit.usable()
    }

    /// The way of such a change of a node. `has_room` is what [`reserve`](Self::reserve) has said.
    pub(super) fn way_of(&self, node: &Node<E>, has_room: bool, further: u64) -> Way {
        // The failure of a store that no credit covers would take the change with it.
        let is_exposed = || !node.0.has_gathered.get() && node.0.is_storing.get();
        match self.credit.phase() {
            Phase::Held if has_room && self.is_covered(further) && !is_exposed() => Way::Gathered,
            Phase::Held if !has_room && self.is_covered(0) => Way::Through,
            Phase::Held | Phase::Draining => Way::Later,
            Phase::Absent | Phase::Asking | Phase::Releasing => Way::Through,
        }
    }

    /// Waits until a change fits into memory, and with its `further` room into the credit.
    /// False: it has to be stored before its call returns.
    pub(super) async fn reserve(self: &Rc<Self>, further: u64) -> bool {
        if !self.options.write_back {
            return false;
        }
        let (mut scheduled_at, mut has_asked): (Option<Time>, _) = (None, false);
        loop {
            let is_full = self.unstored.gathered_bytes.get() >= self.gathered_bytes_max()
                || self.unstored.dirty.borrow().len() >= DIRTY_MAX;
            if !has_asked {
                has_asked = self.want_credit(self.room_with(further));
            }
            let (now, is_large) =
                (self.now(), self.credit.room_of_change(further) > self.credit.usable() / 2);
            let mut until = None;
            match self.credit.phase() {
                Phase::Asking | Phase::Draining => {}
                _ if is_full && scheduled_at.replace(now).is_none() => {
                    self.schedule_older_than(Duration::ZERO)
                }
                _ if is_full => {}
                Phase::Absent | Phase::Releasing => return false,
                Phase::Held if self.is_covered(further) => return true,
                // The answer may make room enough.
                Phase::Held if self.credit.is_growing() => {}
                Phase::Held if is_large && self.is_covered(0) => return false,
                Phase::Held => {
                    if scheduled_at.is_none_or(|then| now.since(then) >= SCHEDULE_AGAIN) {
                        scheduled_at = Some(now);
                        self.free_credit();
                    }
                    until = Some(now + SCHEDULE_AGAIN);
                }
            }
            match until {
                None => self.unstored.stored.notified().await,
                Some(until) => {
                    timeout(self.env.clock(), until, self.unstored.stored.notified()).await.unwrap_or(())
                }
            }
        }
    }

    /// Begins to store all dirty nodes.
    fn free_credit(self: &Rc<Self>) {
        if (self.unstored.dirty.borrow().len() as u64 * self.credit.node_room()) < self.credit.usable() / 2 {
            return self.schedule_older_than(Duration::ZERO);
        }
        // Files that are being written would keep their marks, and so their room.
        self.unstored.dirty.borrow().values().for_each(|(node, _)| self.schedule(node, Reach::Tidy));
    }
}
