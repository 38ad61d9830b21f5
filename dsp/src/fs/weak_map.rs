//! A map of open files that forgets the closed ones.

use std::{
    collections::BTreeMap,
    rc::{Rc, Weak},
};

/// Entries below which none is removed.
const PRUNE_MIN: usize = 64;

/// Values that others keep alive, by key. It has at most twice as many entries as were alive at one time, or [`PRUNE_MIN`].
pub(crate) struct WeakMap<K, V> {
    entries: BTreeMap<K, Weak<V>>,
    /// Dead entries are removed when there are so many entries.
    prune_at: usize,
}

impl<K, V> Default for WeakMap<K, V> {
    fn default() -> Self {
        Self { entries: BTreeMap::new(), prune_at: PRUNE_MIN }
    }
}

impl<K: Ord, V> WeakMap<K, V> {
    pub(crate) fn get(&self, key: &K) -> Option<Rc<V>> {
        self.entries.get(key)?.upgrade()
    }

    pub(crate) fn insert(&mut self, key: K, value: Weak<V>) {
        if self.entries.len() >= self.prune_at {
            self.entries.retain(|_, value| value.strong_count() > 0);
            self.prune_at = PRUNE_MIN.max(2 * self.entries.len());
        }
        self.entries.insert(key, value);
    }

    pub(crate) fn remove(&mut self, key: &K) -> Option<Weak<V>> {
        self.entries.remove(key)
    }

    pub(crate) fn values(&self) -> impl Iterator<Item = &Weak<V>> {
        self.entries.values()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A client kept 330 bytes for each file that it had ever made.
    #[test]
    fn closed_files_are_forgotten_and_open_ones_stay() {
        let (mut map, mut open) = (WeakMap::default(), Vec::new());
        for number in 0..10_000 {
            let file = Rc::new(number);
            map.insert(number, Rc::downgrade(&file));
            open.extend((number % 100 == 0).then_some(file));
        }
        assert!(map.values().count() <= 2 * open.len());
        assert!(open.iter().all(|file| map.get(file).as_ref() == Some(file)));
    }
}
