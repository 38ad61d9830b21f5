//! The keys that optimistic transactions have read in one vpool, for as long as nobody changes them.
//!
//! Epochs cannot tell that: all changes of a tick have the same one.
//!
//! # Invariants
//!
//! * A watch is forgotten in the step that changes its key. It may be forgotten sooner, which only restarts a transaction.
//! * No stamp is given twice. Each opening of a vpool begins at a random one.
//! * All transactions that read a key share its watch. So nobody has to end one.

use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, BTreeSet},
};

use daos_dsm::rpc::object::Watched;
use daos_types::ObjectId;
use daos_xstream::{Rng, rpc::Status};
use uuid::Uuid;

use super::holds::{HoldKey, hold_key};
use crate::{refusal::Refusal, target::settling::Part};

/// Memory for the watches of a vpool. The oldest of the container that has most give way, so no user restarts the transactions of all others.
const BYTES_MAX: usize = 4 << 20;
/// What a watch takes beside its key.
const WATCH_BYTES: usize = 200;

/// Container, object, and what is watched there.
pub(in crate::target) type WatchKey = (Uuid, ObjectId, Watched);

/// The intact watches of one vpool.
#[derive(Default)]
pub(in crate::target) struct Watches {
    stamps: RefCell<BTreeMap<WatchKey, u64>>,
    /// The same, by container and oldest first.
    keys: RefCell<BTreeMap<(Uuid, u64), WatchKey>>,
    /// The bytes of each container that has some.
    shares: RefCell<BTreeMap<Uuid, usize>>,
    /// The same, smallest first.
    by_size: RefCell<BTreeSet<(usize, Uuid)>>,
    last: Cell<Option<u64>>,
    bytes: Cell<usize>,
}

fn bytes_of((_, _, watched): &WatchKey) -> usize {
    WATCH_BYTES + 2 * watched.key().map_or(0, <[u8]>::len)
}

/// What has to be held so that a watch cannot break.
pub(in crate::target) fn to_hold((container, object, watched): &WatchKey) -> HoldKey {
    hold_key(*container, *object, watched.key().map_or(Part::Object, Part::Key))
}

impl Watches {
    /// The stamp of a watch, which begins now unless it is there.
    pub fn begin(&self, key: WatchKey, rng: &impl Rng) -> u64 {
        if let Some(stamp) = self.stamps.borrow().get(&key) {
            return *stamp;
        }
        while self.bytes.get() + bytes_of(&key) > BYTES_MAX {
            let (_, largest) = *self.by_size.borrow().last().expect("only watches take bytes");
            let oldest = self.keys.borrow().range((largest, 0)..).next().map(|(_, key)| key.clone());
            self.forget(&oldest.expect("a share is made of watches"));
        }
        let stamp = self.last.get().unwrap_or_else(|| rng.next_u64() >> 1) + 1;
        self.last.set(Some(stamp));
        self.count(key.0, |bytes| bytes + bytes_of(&key));
        self.stamps.borrow_mut().insert(key.clone(), stamp);
        self.keys.borrow_mut().insert((key.0, stamp), key);
        stamp
    }

    /// What a watch is about. Refuses one that is broken.
    pub fn key_of(&self, container: Uuid, stamp: u64) -> Result<WatchKey, Refusal> {
        let key = self.keys.borrow().get(&(container, stamp)).cloned();
        key.ok_or_else(|| Refusal::new(Status::CHANGED, "what the transaction has read may have changed"))
    }

    /// Breaks the watches that a change concerns.
    #[inline]
    pub fn changed(
        &self,
        container: Uuid,
        object: ObjectId,
        part: Part<'_>,
        changes_heads: impl Fn() -> bool,
    ) {
        if self.bytes.get() == 0 || self.first_of(container, object).is_none() {
            return;
        }
        let Part::Key(key) = part else {
            while let Some(stamp) = self.first_of(container, object) {
                let key = self.keys.borrow()[&(container, stamp)].clone();
                self.forget(&key);
            }
            return;
        };
        let heads = changes_heads().then(|| Watched::Heads(key.to_vec()));
        for watched in [Watched::Shard, Watched::Key(key.to_vec())].into_iter().chain(heads) {
            self.forget(&(container, object, watched));
        }
    }

    fn first_of(&self, container: Uuid, object: ObjectId) -> Option<u64> {
        let stamps = self.stamps.borrow();
        let (key, stamp) = stamps.range((container, object, Watched::Shard)..).next()?;
        ((key.0, key.1) == (container, object)).then_some(*stamp)
    }

    fn forget(&self, key: &WatchKey) {
        if let Some(stamp) = self.stamps.borrow_mut().remove(key) {
            self.keys.borrow_mut().remove(&(key.0, stamp));
            self.count(key.0, |bytes| bytes - bytes_of(key));
        }
    }

    /// Changes the bytes of a container, and those of all.
    fn count(&self, container: Uuid, change: impl Fn(usize) -> usize) {
        let (mut by_container, mut by_size) = (self.shares.borrow_mut(), self.by_size.borrow_mut());
        let before = by_container.remove(&container).unwrap_or(0);
        by_size.remove(&(before, container));
        if let after @ 1.. = change(before) {
            by_container.insert(container, after);
            by_size.insert((after, container));
        }
        self.bytes.update(change);
    }
}

#[cfg(test)]
mod tests {
    use daos_types::{KeyOrder, ObjectClass, ObjectType};
    use daos_xstream::SplitMix64;

    use super::*;

    const CONTAINER: Uuid = Uuid::from_u128(1);

    fn object(low: u64) -> ObjectId {
        ObjectId::new(ObjectType::KeyValue, KeyOrder::Hashed, KeyOrder::Hashed, ObjectClass(1), (0, 0, low))
    }

    #[test]
    fn a_change_breaks_the_watches_of_its_key_and_of_its_object() {
        let (watches, rng) = (Watches::default(), SplitMix64::new(1));
        let [a, b] = [b"a", b"b"].map(|key| Watched::Key(key.to_vec()));
        let all = [(1, a.clone()), (1, Watched::Shard), (1, Watched::Heads(b"a".to_vec())), (1, b), (2, a)];
        let begin =
            || all.clone().map(|(low, watched)| watches.begin((CONTAINER, object(low), watched), &rng));
        let stamps = begin();
        let broken = || stamps.iter().take_while(|stamp| watches.key_of(CONTAINER, **stamp).is_err()).count();
        assert_eq!((begin(), broken()), (stamps, 0));
        assert!(watches.key_of(Uuid::from_u128(2), stamps[0]).is_err());
        for (part, changes_heads, count) in
            [(Part::Key(b"a"), false, 2), (Part::Key(b"a"), true, 3), (Part::Object, false, 4)]
        {
            watches.changed(CONTAINER, object(1), part, || changes_heads);
            // New watches do not mend the old ones.
            begin();
            assert_eq!(broken(), count);
        }
    }

    /// 32 watches of the longest keys used to break all others of the vpool.
    #[test]
    fn a_container_that_floods_the_table_breaks_only_its_own_watches() {
        let (watches, rng, other) = (Watches::default(), SplitMix64::new(1), Uuid::from_u128(2));
        let modest = watches.begin((CONTAINER, object(1), Watched::Shard), &rng);
        let flood = |low| watches.begin((other, object(low), Watched::Key(vec![0; 64 << 10])), &rng);
        let stamps: Vec<u64> = (0..100).map(flood).collect();
        assert!(watches.key_of(CONTAINER, modest).is_ok() && watches.key_of(other, stamps[0]).is_err());
    }

    #[test]
    fn the_oldest_give_way() {
        let (watches, rng) = (Watches::default(), SplitMix64::new(1));
        let begin = |low| watches.begin((CONTAINER, object(low), Watched::Key(vec![0; 10_000])), &rng);
        let stamps: Vec<u64> = (0..1000).map(begin).collect();
        let intact =
            stamps.iter().rev().take_while(|stamp| watches.key_of(CONTAINER, **stamp).is_ok()).count();
        assert_eq!((intact, watches.keys.borrow().len()), (BYTES_MAX / 20_200, intact));
    }
}
