//! Bytes by user: in one pool, and summed over the pools of a service.

use std::{cell::RefCell, collections::BTreeMap, rc::Rc};

/// Bytes by user.
#[derive(Default)]
pub struct Tally {
    bytes: BTreeMap<u32, u64>,
    /// The sum that contains this tally, and follows each change of it.
    sum: Option<Rc<RefCell<Tally>>>,
}

impl Tally {
    pub fn of(&self, uid: u32) -> u64 {
        self.bytes.get(&uid).copied().unwrap_or(0)
    }

    /// The users who have some bytes.
    pub fn users(&self) -> impl Iterator<Item = u32> {
        self.bytes.keys().copied()
    }

    pub fn add(&mut self, uid: u32, bytes: u64) {
        if bytes > 0 {
            *self.bytes.entry(uid).or_default() += bytes;
            self.sum.iter().for_each(|sum| sum.borrow_mut().add(uid, bytes));
        }
    }

    /// Takes back bytes that were added.
    pub fn subtract(&mut self, uid: u32, bytes: u64) {
        match self.of(uid).checked_sub(bytes).expect("the bytes were added") {
            0 => self.bytes.remove(&uid),
            rest => self.bytes.insert(uid, rest),
        };
        self.sum.iter().for_each(|sum| sum.borrow_mut().subtract(uid, bytes));
    }

    /// Leaves its sum, and becomes a part of this one.
    pub fn count_in(&mut self, sum: Option<&Rc<RefCell<Tally>>>) {
        for (&uid, &bytes) in &self.bytes {
            self.sum.iter().for_each(|old| old.borrow_mut().subtract(uid, bytes));
            sum.iter().for_each(|new| new.borrow_mut().add(uid, bytes));
        }
        self.sum = sum.cloned();
    }
}
