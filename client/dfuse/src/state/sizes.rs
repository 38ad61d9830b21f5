//! What the mount knows of the size that the kernel has cached for a file.
//!
//! The mount cannot ask for that size. The kernel takes it from answers with attributes, and raises it after a write. But it silently
//! discards an answer if another answer, a write or a notification has reached the inode since the request was made.

use std::{cell::Cell, time::Duration};

use daos_xstream::Time;

/// How long the kernel may keep discarding the answers that tell a new size.
const SETTLES: Duration = Duration::from_millis(200);

/// In place of the newest size: a killed server has told that.
pub const UNKNOWN: u64 = u64::MAX;

/// The size that the kernel has for one inode.
#[derive(Default)]
pub struct KernelSize {
    /// The kernel's size if it has discarded nothing.
    newest: Cell<u64>,
    /// The sizes before the newest, the later ones first. The kernel has one of them if it has discarded the answers since.
    earlier: Cell<[Option<u64>; 3]>,
    /// The end of the last write that began at the kernel's size. The kernel may discard any number of answers during such a write.
    extended_to: Cell<Option<u64>>,
    min: Cell<u64>,
    max: Cell<u64>,
    /// Until when an answer with the newest size may have been discarded.
    settles_at: Cell<Time>,
    /// Until when the kernel may have kept its size from before a truncation.
    shrinks_until: Cell<Time>,
}

impl KernelSize {
    pub fn newest(&self) -> u64 {
        self.newest.get()
    }

    /// The kernel's size is at least this.
    pub fn min(&self) -> u64 {
        self.min.get()
    }

    /// The kernel's size is at most this.
    pub fn max(&self, now: Time) -> u64 {
        if now < self.shrinks_until.get() { self.max.get() } else { self.newest() }
    }

    pub fn may_be(&self, size: u64) -> bool {
        [size, UNKNOWN].contains(&self.newest())
            || self.earlier.get().contains(&Some(size))
            || self.extended_to.get() == Some(size)
    }

    /// Stops taking an earlier size for one that the kernel may have.
    pub fn rule_out(&self, size: u64) {
        self.earlier.update(|earlier| earlier.map(|one| one.filter(|one| *one != size)));
        self.extended_to.update(|end| end.filter(|end| *end != size));
    }

    pub fn is_settled(&self, now: Time) -> bool {
        now >= self.settles_at.get()
    }

    /// An answer tells a size. The kernel may discard it.
    pub fn note_told(&self, size: u64, now: Time) {
        self.max.set(self.max(now).max(size));
        if size != self.newest() {
            self.settles_at.set(now + SETTLES);
            self.earlier.update(|[first, second, _]| [Some(self.newest()), first, second]);
        }
        if size < self.newest() {
            self.shrinks_until.set(now + SETTLES);
        }
        self.newest.set(size);
        self.min.update(|min| min.min(size));
    }

    /// The kernel raises its size to `end` if it is less: after a write, an allocation or a stored byte.
    pub fn note_reached(&self, end: u64) {
        for size in [&self.newest, &self.min, &self.max] {
            size.update(|size| size.max(end));
        }
        self.earlier.update(|earlier| earlier.map(|one| one.map(|one| one.max(end))));
    }

    /// A write that began at the kernel's size, or beyond it, has reached `end`.
    pub fn note_extended(&self, end: u64) {
        self.extended_to.set(Some(end));
    }

    /// The kernel takes this size in any case, as it does after its own truncation.
    pub fn note_set(&self, size: u64) {
        for known in [&self.newest, &self.min, &self.max] {
            known.set(size);
        }
        self.earlier.take();
        self.extended_to.take();
    }
}
