//! Keeps the pages of a shared mapping from overwriting direct writes.
//!
//! The kernel locks no page during a direct write. So a mapping can read a page just before the write, and store into it.
//! The whole page is then written back, with old bytes in the place of the write.
//!
//! # Invariants
//!
//! * A direct write and a transfer of the page cache that overlap take effect in the order of their arrival. So each page was read
//!   either before a write or after it.
//! * A write-back leaves out the bytes that were written directly since its page was read.
//! * Those bytes are remembered until the kernel has dropped their pages. No transfer waits for that, since the kernel needs them to
//!   drop a page.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeSet,
    ops::Range,
    rc::Rc,
    time::Duration,
};

use daos_xstream::{Class, Env, Spawn, sync::Notify, timeout};

use crate::state::tree::Tree;

/// How long a write waits for its pages to be dropped. Their write-back may in turn wait for this write: if it was given up, or if
/// asynchronous writes take all background requests of the kernel.
const DROP_PATIENCE: Duration = Duration::from_millis(200);

/// How bytes travel between the kernel and the mount.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Route {
    /// A write that passes the page cache by.
    Direct,
    /// A read into the page cache, or a write-back from it.
    Cache,
}

enum State {
    /// It waits for its turn, or is being carried out.
    Moving(Route, Range<u64>),
    /// A direct write has taken effect. Cached pages may lack these bytes.
    Written(Vec<Range<u64>>),
}

struct Record {
    number: u64,
    node: u64,
    state: State,
}

/// The transfers of a mount that are under way.
#[derive(Default)]
pub struct Transfers {
    /// In the order of their arrival.
    records: RefCell<Vec<Record>>,
    count: Cell<u64>,
    moved: Notify,
}

/// A transfer, which ends when this is dropped.
pub struct Transfer {
    all: Rc<Transfers>,
    number: u64,
    node: u64,
    bytes: Range<u64>,
}

impl Transfers {
    /// Returns when no earlier transfer of these bytes is moving on the other route.
    pub async fn begin(self: &Rc<Self>, node: u64, route: Route, bytes: Range<u64>) -> Transfer {
        let number = self.count.replace(self.count.get() + 1);
        self.records.borrow_mut().push(Record { number, node, state: State::Moving(route, bytes.clone()) });
        let transfer = Transfer { all: self.clone(), number, node, bytes };
        while transfer.must_wait(route) {
            self.moved.notified().await;
        }
        transfer
    }
}

impl Transfer {
    fn follows(&self, other: &Record) -> bool {
        other.node == self.node && other.number < self.number
    }

    fn must_wait(&self, own: Route) -> bool {
        self.all.records.borrow().iter().filter(|other| self.follows(other)).any(|other| match &other.state {
            State::Moving(route, bytes) => {
                *route != own && bytes.start < self.bytes.end && self.bytes.start < bytes.end
            }
            State::Written(_) => false,
        })
    }

    /// Of a read into the page cache: its pages will have all earlier writes.
    pub fn renew_pages(&self) {
        for other in self.all.records.borrow_mut().iter_mut().filter(|other| self.follows(other)) {
            if let State::Written(lacking) = &mut other.state {
                *lacking = without(lacking, &self.bytes);
            }
        }
    }

    /// Of a write-back: the parts that no direct write has outdated, in order.
    pub fn current_parts(&self) -> Vec<Range<u64>> {
        let mut parts = vec![self.bytes.clone()];
        for other in self.all.records.borrow().iter().filter(|other| self.follows(other)) {
            if let State::Written(lacking) = &other.state {
                parts = lacking.iter().fold(parts, |parts, outdated| without(&parts, outdated));
            }
        }
        parts
    }

    /// Of a direct write whose first `length` bytes have taken effect: protects them until their pages are dropped.
    pub async fn drop_pages(self, tree: &Tree, length: u64) {
        let written = self.bytes.start..self.bytes.start + length;
        self.note_written(written.clone());
        let invalidator = tree.invalidator.clone();
        let mut dropped = Box::pin(async move {
            invalidator.drop_range(self.node, written).await;
            drop(self);
        });
        if timeout(tree.env.clock(), tree.now() + DROP_PATIENCE, &mut dropped).await.is_err() {
            tree.env.scheduler().spawn(Class::Foreground, "drop pages", dropped);
        }
    }

    fn note_written(&self, written: Range<u64>) {
        let mut records = self.all.records.borrow_mut();
        let own = records.iter_mut().find(|own| own.number == self.number).expect("a transfer has a record");
        assert!(matches!(own.state, State::Moving(Route::Direct, _)), "only a direct write outdates pages");
        own.state = State::Written(vec![written]);
        self.all.moved.notify_all();
    }
}

impl Drop for Transfer {
    fn drop(&mut self) {
        self.all.records.borrow_mut().retain(|other| other.number != self.number);
        self.all.moved.notify_all();
    }
}

fn without(parts: &[Range<u64>], cut: &Range<u64>) -> Vec<Range<u64>> {
    let sides = |part: &Range<u64>| [part.start..part.end.min(cut.start), part.start.max(cut.end)..part.end];
    parts.iter().flat_map(sides).filter(|side| !side.is_empty()).collect()
}

/// Makes the kernel drop the pages of the `chosen` nodes, if they allow a writable mapping. It does not wait for that.
pub fn drop_mapped_pages(tree: &Tree, chosen: impl Fn(u64) -> bool) {
    let files = tree.files.all().into_iter().filter_map(|handle| tree.files.get(handle).ok());
    let mapped = files.filter(|file| file.entry.pages.may_be_mapped()).map(|file| file.entry.number);
    let nodes = BTreeSet::from_iter(mapped.filter(|node| chosen(*node)));
    let invalidator = tree.invalidator.clone();
    tree.env.scheduler().spawn(Class::Foreground, "drop mapped pages", async move {
        for node in nodes {
            invalidator.drop_pages(node).await;
        }
    });
}
