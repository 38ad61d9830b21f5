//! The keys that optimistic transactions have read in one vpool, for as long as nobody changes them.
//!
//! Epochs cannot tell that: all changes of a tick have the same one.
//!
//! # Invariants
//!
//! * A watch is forgotten in the step that changes its key. It may be forgotten sooner, which only restarts a transaction.
//! * No stamp is given twice. Each opening of a vpool begins at a random one.
//! * All transactions that read a key share its watch. So nobody has to end one.
//! * Each tenant that has read a key has a claim on its watch, and pays for it in full. A watch gives way only with its last claim.

use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, BTreeSet},
};

use daos_dsm::rpc::object::Watched;
use daos_dsm_base::refusal::Refusal;
use daos_types::ObjectId;
use daos_xstream::{Rng, rpc::Status};
use uuid::Uuid;

use super::holds::{HoldKey, hold_key};
use crate::{fair::TenantName, object::settling::Part};

/// Memory for the watches of a vpool. The oldest claims of the tenant that has most give way, so no user restarts the transactions of all others.
const BYTES_MAX: usize = 4 << 20;
/// What a claim and its watch take beside the key.
const WATCH_BYTES: usize = 200;

/// Container, object, and what is watched there.
pub(crate) type WatchKey = (Uuid, ObjectId, Watched);

struct Watch {
    key: WatchKey,
    /// The tenants with a claim on the watch. Never empty.
    tenants: Vec<TenantName>,
}

/// The intact watches of one vpool.
#[derive(Default)]
pub(crate) struct Watches {
    stamps: RefCell<BTreeMap<WatchKey, u64>>,
    /// The same, by container and stamp.
    keys: RefCell<BTreeMap<(Uuid, u64), Watch>>,
    /// The container of each claim, by tenant and oldest first.
    claims: RefCell<BTreeMap<(TenantName, u64), Uuid>>,
    /// The bytes of each tenant that has some.
    shares: RefCell<BTreeMap<TenantName, usize>>,
    /// The same, smallest first.
    by_size: RefCell<BTreeSet<(usize, TenantName)>>,
    last: Cell<Option<u64>>,
    bytes: Cell<usize>,
}

fn bytes_of((_, _, watched): &WatchKey) -> usize {
    WATCH_BYTES + 2 * watched.key().map_or(0, <[u8]>::len)
}

/// What has to be held so that a watch cannot break.
pub(crate) fn to_hold((container, object, watched): &WatchKey) -> HoldKey {
    hold_key(*container, *object, watched.key().map_or(Part::Object, Part::Key))
}

impl Watches {
    /// The stamp of a watch, which begins now unless it is there.
    pub fn begin(&self, key: WatchKey, tenant: TenantName, rng: &impl Rng) -> u64 {
        let present = || self.stamps.borrow().get(&key).copied();
        if let Some(stamp) = present().filter(|stamp| self.claims.borrow().contains_key(&(tenant, *stamp))) {
            return stamp;
        }
        while self.bytes.get() + bytes_of(&key) > BYTES_MAX {
            self.give_way();
        }
        let stamp = present().unwrap_or_else(|| {
            let stamp = self.last.get().unwrap_or_else(|| rng.next_u64() >> 1) + 1;
            self.last.set(Some(stamp));
            self.stamps.borrow_mut().insert(key.clone(), stamp);
            stamp
        });
        self.count(tenant, |bytes| bytes + bytes_of(&key));
        let before = self.claims.borrow_mut().insert((tenant, stamp), key.0);
        assert!(before.is_none(), "a stamp was given twice");
        let mut keys = self.keys.borrow_mut();
        let watch =
            keys.entry((key.0, stamp)).or_insert_with(|| Watch { key, tenants: Vec::with_capacity(1) });
        watch.tenants.push(tenant);
        stamp
    }

    /// Ends the oldest claim of the tenant that has most.
    fn give_way(&self) {
        let (_, largest) = *self.by_size.borrow().last().expect("only claims take bytes");
        let oldest = self
            .claims
            .borrow()
            .range((largest, 0)..)
            .next()
            .map(|((_, stamp), container)| (*container, *stamp));
        let place = oldest.expect("a share is made of claims");
        let mut keys = self.keys.borrow_mut();
        let watch = keys.get_mut(&place).expect("a claim ends with its watch");
        self.end_claim(largest, place.1, &watch.key);
        watch.tenants.retain(|tenant| *tenant != largest);
        if watch.tenants.is_empty() {
            self.stamps.borrow_mut().remove(&watch.key);
            keys.remove(&place);
        }
    }

    /// What a watch is about. Refuses one that is broken.
    pub fn key_of(&self, container: Uuid, stamp: u64) -> Result<WatchKey, Refusal> {
        let key = self.keys.borrow().get(&(container, stamp)).map(|watch| watch.key.clone());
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
        debug_assert_eq!(
            self.bytes.get() == 0,
            self.stamps.borrow().is_empty(),
            "a watch that nobody pays for would outlive a change of its key"
        );
        if self.bytes.get() == 0 || self.first_of(container, object).is_none() {
            return;
        }
        let Part::Key(key) = part else {
            while let Some(stamp) = self.first_of(container, object) {
                let key = self.keys.borrow()[&(container, stamp)].key.clone();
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
            let watch = self.keys.borrow_mut().remove(&(key.0, stamp)).expect("a stamp has its watch");
            watch.tenants.into_iter().for_each(|tenant| self.end_claim(tenant, stamp, key));
        }
    }

    fn end_claim(&self, tenant: TenantName, stamp: u64, key: &WatchKey) {
        self.claims.borrow_mut().remove(&(tenant, stamp));
        self.count(tenant, |bytes| bytes - bytes_of(key));
    }

    /// Changes the bytes of a tenant, and those of all.
    fn count(&self, tenant: TenantName, change: impl Fn(usize) -> usize) {
        let (mut by_tenant, mut by_size) = (self.shares.borrow_mut(), self.by_size.borrow_mut());
        let before = by_tenant.remove(&tenant).unwrap_or(0);
        by_size.remove(&(before, tenant));
        if let after @ 1.. = change(before) {
            by_tenant.insert(tenant, after);
            by_size.insert((after, tenant));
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
    const USER: TenantName = TenantName::User(1);
    const OTHER: TenantName = TenantName::User(2);

    fn object(low: u64) -> ObjectId {
        ObjectId::new(ObjectType::KeyValue, KeyOrder::Hashed, KeyOrder::Hashed, ObjectClass(1), (0, 0, low))
    }

    #[test]
    fn a_change_breaks_the_watches_of_its_key_and_of_its_object() {
        let (watches, rng) = (Watches::default(), SplitMix64::new(1));
        let [a, b] = [b"a", b"b"].map(|key| Watched::Key(key.to_vec()));
        let all = [(1, a.clone()), (1, Watched::Shard), (1, Watched::Heads(b"a".to_vec())), (1, b), (2, a)];
        let begin =
            || all.clone().map(|(low, watched)| watches.begin((CONTAINER, object(low), watched), USER, &rng));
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

    /// Each container had a share, and all of these are smaller than that of the modest user.
    #[test]
    fn a_user_who_floods_the_table_from_many_containers_breaks_only_his_own_watches() {
        let (watches, rng) = (Watches::default(), SplitMix64::new(1));
        let begin = |container, low, tenant| {
            watches.begin((container, object(low), Watched::Key(vec![0; 10_000])), tenant, &rng)
        };
        let modest: Vec<u64> = (0..50).map(|low| begin(CONTAINER, low, USER)).collect();
        let stamps: Vec<u64> = (2..1000).map(|number| begin(Uuid::from_u128(number), 0, OTHER)).collect();
        assert!(modest.iter().all(|stamp| watches.key_of(CONTAINER, *stamp).is_ok()));
        assert!(watches.key_of(Uuid::from_u128(2), stamps[0]).is_err());
    }

    #[test]
    fn a_shared_watch_outlives_the_claim_of_who_floods_the_table() {
        for tenants in [[USER, OTHER], [OTHER, USER]] {
            let (watches, rng) = (Watches::default(), SplitMix64::new(1));
            let begin = |low, tenant| {
                watches.begin((CONTAINER, object(low), Watched::Key(vec![0; 64 << 10])), tenant, &rng)
            };
            let [first, second] = tenants.map(|tenant| begin(0, tenant));
            (1..100).for_each(|low| _ = begin(low, OTHER));
            assert!(first == second && watches.key_of(CONTAINER, first).is_ok());
            begin(0, OTHER);
            (0..100).for_each(|low| watches.changed(CONTAINER, object(low), Part::Object, || false));
            assert_eq!((watches.bytes.get(), watches.claims.borrow().len()), (0, 0));
        }
    }

    #[test]
    fn the_oldest_give_way() {
        let (watches, rng) = (Watches::default(), SplitMix64::new(1));
        let begin = |low| watches.begin((CONTAINER, object(low), Watched::Key(vec![0; 10_000])), USER, &rng);
        let stamps: Vec<u64> = (0..1000).map(begin).collect();
        let intact =
            stamps.iter().rev().take_while(|stamp| watches.key_of(CONTAINER, **stamp).is_ok()).count();
        assert_eq!((intact, watches.keys.borrow().len()), (BYTES_MAX / 20_200, intact));
    }
}
