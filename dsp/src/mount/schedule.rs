//! When gathered changes are stored, and open files become uses, without a call that asks for it.

use std::{rc::Rc, time::Duration};

use daos_dsr::class::CELL_BYTES;
use daos_xstream::{Class, Clock, Env, Spawn};

use super::{Inner, Node, storing::Reach};

const TICK: Duration = Duration::from_millis(100);
/// How long a change is gathered, and a file is open, before the targets hear of it.
const AGE_MAX: Duration = Duration::from_millis(500);

impl<E: Env> Inner<E> {
    /// Notes that a node has something to store. With `is_gathered` its call returns before that.
    pub(super) fn note_dirty(self: &Rc<Self>, node: &Node<E>, is_gathered: bool) {
        node.0.has_gathered.update(|before| before || is_gathered);
        self.unstored.dirty.borrow_mut().entry(node.object()).or_insert_with(|| (node.clone(), self.now()));
        self.tend();
    }

    /// Starts the task that looks after dirty and young nodes, unless it runs. It ends when there are none.
    pub(super) fn tend(self: &Rc<Self>) {
        if self.is_tended.replace(true) {
            return;
        }
        let inner = self.clone();
        self.env.scheduler().spawn(Class::Background, "store what is gathered", async move {
            while !inner.unstored.dirty.borrow().is_empty() || !inner.young.files.borrow().is_empty() {
                inner.env.clock().sleep_until(inner.now() + TICK).await;
                inner.schedule_older_than(AGE_MAX);
                inner.use_old_files();
            }
            inner.is_tended.set(false);
        });
    }

    /// Begins to store the nodes that have been dirty for so long.
    pub(super) fn schedule_older_than(self: &Rc<Self>, age: Duration) {
        let now = self.now();
        for (node, since) in self.unstored.dirty.borrow_mut().values_mut() {
            if now.since(*since) >= age && !node.0.is_scheduled.get() {
                *since = now;
                let is_written =
                    node.0.data.opens.get() > 0 && now.since(node.0.data.written_at.get()) < AGE_MAX;
                self.schedule(node, if is_written { Reach::All } else { Reach::Tidy });
            }
        }
    }

    /// Stores a node in the background. It goes on while a stream has gathered whole cells.
    pub(super) fn schedule(self: &Rc<Self>, node: &Node<E>, reach: Reach) {
        if node.0.is_scheduled.replace(true) {
            return;
        }
        let (inner, node) = (self.clone(), node.clone());
        self.env.scheduler().spawn(Class::Background, "store a node", async move {
            let _turn = inner.stores.acquire().await;
            inner.store(&node, reach).await;
            node.0.is_scheduled.set(false);
            if node.0.data.gathered.borrow().weight() >= CELL_BYTES {
                inner.schedule(&node, Reach::Data);
            }
        });
    }

    /// So a mount that is cut off for longer than its leases last keeps the files that it has had open for a while.
    fn use_old_files(self: &Rc<Self>) {
        self.young.are_uses_refused.update(|before| before && !self.young.files.borrow().is_empty());
        let now = self.now();
        for (node, since) in
            self.young.files.borrow_mut().values_mut().filter(|(_, since)| now.since(*since) >= AGE_MAX)
        {
            *since = now;
            self.young.claims.update(|claims| claims + 1);
            let (inner, node) = (self.clone(), node.clone());
            self.env.scheduler().spawn(Class::Background, "use a file", async move {
                if inner.cache.is_kept_by_lease(&node) || inner.unstored.is_dirty(&node) {
                    drop(inner.young.claim(&node).await);
                } else {
                    drop(inner.young.begin_use(&node).await);
                    // It may have been closed meanwhile.
                    inner.shared.uses.end_uses_soon();
                }
                inner.young.claims.update(|claims| claims - 1);
            });
        }
    }
}
