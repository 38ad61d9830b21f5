//! The writes of a run, and what a read may find.

use std::{collections::BTreeSet, ops::Range};

use super::Checked;

/// One value for one key. Its number is its place in the model, and decides its bytes.
struct Write {
    vpool: u32,
    key: usize,
    bytes: usize,
    /// It was acknowledged or read. Otherwise it may be there or not.
    is_certain: bool,
}

#[derive(Default)]
pub struct Model {
    writes: Vec<Write>,
    /// All writes below this number have ended.
    pub ended: usize,
}

impl Model {
    /// Draws a write to a vpool. Returns its number and its key.
    pub fn begin(&mut self, vpool: u32, choose: impl Fn(u64) -> u64) -> (usize, usize) {
        let number = self.writes.len();
        // A write in doubt can still land, so its key is not written again.
        let is_settled = |key: &usize| self.of_key(*key).all(|(_, old)| old.is_certain && old.vpool == vpool);
        let earlier = self.writes.get(choose(2 * number as u64 + 1) as usize).map(|write| write.key);
        let key = earlier.filter(is_settled).unwrap_or(number);
        let bytes = if choose(2) == 0 { 8 + choose(2000) } else { 4096 + choose(12_000) } as usize;
        self.writes.push(Write { vpool, key, bytes, is_certain: false });
        (number, key)
    }

    pub fn acknowledge(&mut self, number: usize) {
        (self.writes[number].is_certain, self.ended) = (true, number + 1);
    }

    /// An administrator has given up these writes, as far as they went to this vpool.
    pub fn give_up(&mut self, numbers: Range<usize>, vpool: u32) {
        self.writes[numbers].iter_mut().for_each(|write| write.is_certain &= write.vpool != vpool);
    }

    pub fn value(&self, number: usize) -> Vec<u8> {
        (!(number as u64)).to_le_bytes().repeat(self.writes[number].bytes / 8)
    }

    /// All keys, each behind its vpool.
    pub fn keys(&self) -> BTreeSet<(u32, usize)> {
        self.writes.iter().map(|write| (write.vpool, write.key)).collect()
    }

    fn of_key(&self, key: usize) -> impl DoubleEndedIterator<Item = (usize, &Write)> {
        self.writes.iter().enumerate().filter(move |(_, write)| write.key == key)
    }

    /// A key must hold its last certain write, or a later one. That is certain from now on.
    pub fn compare(&mut self, key: usize, found: Option<Vec<u8>>) -> Checked {
        let least = self.of_key(key).rfind(|(_, write)| write.is_certain).map(|(number, _)| number);
        let seen =
            self.of_key(key).map(|(number, _)| number).find(|number| found == Some(self.value(*number)));
        if seen.is_none() && found.is_some() {
            return Err(format!("key {key} holds bytes that were never written"));
        }
        if seen < least {
            return Err(format!("key {key} has lost write {least:?}, and holds {seen:?}"));
        }
        seen.into_iter().for_each(|number| self.writes[number].is_certain = true);
        Ok(())
    }
}
