//! The metadata that each user holds in one pool.
//!
//! Each container has an account. Its payer is the owner, or the ordinary user who has given it away. Other users are its guests.
//!
//! # Invariants
//!
//! * The shares of an account add up to the weight of its records. A user's total is the [cost] of that user's shares.
//! * A batch stores the shares of guests that it changes, and a payer who is not the owner.
//! * The payer's share is not stored: it is the rest. So an owner's own changes write no further record.

use std::{collections::BTreeMap, iter::once};

use daos_dsm_base::refusal::Refusal;
use daos_dsm_rdb::{Batch, Rdb, Table};
use daos_xstream::Env;
use uuid::Uuid;

use super::tally::Tally;
use crate::records::{self, Kind};

/// The account of the pool's attributes. No container has this UUID.
pub const POOL_ACCOUNT: Uuid = Uuid::nil();

/// What a record takes beside its key and value.
const RECORD_BYTES: u64 = 200;
/// A container with its records of fixed size.
const CONTAINER_BYTES: u64 = 1024;
/// So much of its label and list is included. An owner without room can still add the permission to destroy it.
const INCLUDED_BYTES: u64 = 256;

/// What a record counts for its container, or for the pool's attributes.
pub fn weight(table: Table, key: &[u8], value: &[u8]) -> u64 {
    let is = |kind| key.starts_with(&records::key(kind, &[]));
    match table {
        Table::Main if is(Kind::Container) => {
            CONTAINER_BYTES + (value.len() as u64).saturating_sub(INCLUDED_BYTES)
        }
        Table::Main if ![Kind::Snapshot, Kind::Copy, Kind::Identities].into_iter().any(is) => 0,
        _ => RECORD_BYTES + (key.len() + value.len()) as u64,
    }
}

/// The weight of the records that a batch changes: before it, and after it.
pub fn weigh<E: Env>(rdb: &Rdb<E>, batch: &Batch) -> Result<(u64, u64), Refusal> {
    let last: BTreeMap<_, _> = batch.changes().map(|(table, key, value)| ((table, key), value)).collect();
    let (mut before, mut after) = (0, 0);
    for ((table, key), value) in last.into_iter().filter(|((table, key), _)| weight(*table, key, &[]) > 0) {
        before += rdb.get(table, key)?.map_or(0, |stored| weight(table, key, &stored));
        after += value.map_or(0, |value| weight(table, key, value));
    }
    Ok((before, after))
}

/// What a share counts. That of a guest has a record of its own.
fn cost(share: u64, is_guest: bool) -> u64 {
    if is_guest && share > 0 { share + RECORD_BYTES } else { share }
}

/// The records of one container.
struct Account {
    /// Pays for what schedules and administrators add.
    payer: u32,
    /// Bytes by user. None is 0.
    shares: BTreeMap<u32, u64>,
}

/// A change of an account that is planned.
pub struct Booking {
    account: Uuid,
    /// The payer before it, and after it.
    payers: (u32, u32),
    /// The shares that it touches: before it, and after it.
    shares: BTreeMap<u32, (u64, u64)>,
}

impl Booking {
    /// How much more a user holds afterwards.
    pub fn growth(&self, uid: u32) -> u64 {
        let (before, after) = self.costs(uid);
        after.saturating_sub(before)
    }

    fn costs(&self, uid: u32) -> (u64, u64) {
        let (before, after) = self.shares.get(&uid).copied().unwrap_or_default();
        (cost(before, uid != self.payers.0), cost(after, uid != self.payers.1))
    }

    /// Puts it into a batch. `owners` are those of the container before the batch, and after it.
    pub fn put(&self, owners: (u32, u32), batch: &mut Batch) {
        let mut has_guests = false;
        for (&uid, &(before, after)) in &self.shares {
            let stored = |share, payer| (uid != payer && share > 0).then_some((uid, share));
            let key = || records::share_key(self.account, uid);
            match (stored(before, self.payers.0), stored(after, self.payers.1)) {
                (before, after) if before == after => {}
                (_, None) => batch.remove(Table::Main, key()),
                (_, Some(share)) => {
                    batch.put(Table::Main, key(), records::encode(&share));
                    has_guests = true;
                }
            }
        }
        let stored = |payer, owner| (payer != owner).then_some(payer);
        let key = || records::key(Kind::Payer, &[self.account.as_bytes()]);
        match (stored(self.payers.0, owners.0), stored(self.payers.1, owners.1)) {
            (Some(_), None) => batch.remove(Table::Main, key()),
            // A gift from before feature level 3 has no record yet, and shares rest on it.
            (before, Some(payer)) if has_guests || before != Some(payer) => {
                batch.put(Table::Main, key(), records::encode(&payer));
            }
            _ => {}
        }
    }
}

/// The accounts of one pool.
#[derive(Default)]
pub struct Accounts {
    all: BTreeMap<Uuid, Account>,
    /// The total of each user.
    pub totals: Tally,
    sum: u64,
}

impl Accounts {
    /// The total of all users.
    pub fn sum(&self) -> u64 {
        self.sum
    }

    /// The payer of an account, and that user's share.
    pub fn payer(&self, account: Uuid) -> Option<(u32, u64)> {
        self.all.get(&account).map(|found| (found.payer, self.share(account, found.payer)))
    }

    /// The users who have a share of an account, but for its payer.
    pub fn guests(&self, account: Uuid) -> impl Iterator<Item = u32> {
        let found = self.all.get(&account).into_iter();
        found.flat_map(|found| found.shares.keys().copied().filter(|uid| *uid != found.payer))
    }

    fn share(&self, account: Uuid, uid: u32) -> u64 {
        self.all.get(&account).and_then(|found| found.shares.get(&uid)).copied().unwrap_or(0)
    }

    /// Opens an account, unless it is open.
    pub fn open(&mut self, account: Uuid, payer: u32) {
        self.all.entry(account).or_insert_with(|| Account { payer, shares: BTreeMap::new() });
    }

    /// Counts a stored record for the payer. Those that a destroyed container has left count for nobody.
    pub fn load(&mut self, account: Uuid, table: Table, key: &[u8], value: &[u8]) {
        if let Some((payer, _)) = self.payer(account) {
            self.book(self.plan(account, (payer, payer), payer, (0, weight(table, key, value))));
        }
    }

    /// Moves a stored share from the payer to its guest. All other records must be loaded.
    pub fn load_share(&mut self, account: Uuid, (guest, bytes): (u32, u64)) {
        let Some((payer, rest)) = self.payer(account) else { return };
        // The rest is smaller if an attribute is damaged, or the container is half destroyed.
        let bytes = bytes.min(rest);
        self.book(self.plan(account, (payer, payer), payer, (bytes, 0)));
        // A guest stays known, so that the record goes with the container.
        self.book(self.plan(account, (payer, payer), guest, (0, bytes.max(1))));
    }

    /// Plans that `uid` replaces records of one weight by records of another. Less weight relieves `uid` first, and then the others.
    /// A new payer takes over the share of the last one.
    pub fn plan(&self, account: Uuid, payers: (u32, u32), uid: u32, (before, after): (u64, u64)) -> Booking {
        let mut shares = BTreeMap::new();
        let mut change = |uid, to: &dyn Fn(u64) -> u64| {
            let share = self.share(account, uid);
            let (_, planned) = shares.entry(uid).or_insert((share, share));
            std::mem::replace(planned, to(*planned))
        };
        change(uid, &|share| share + after.saturating_sub(before));
        let mut less = before.saturating_sub(after);
        let all = self.all.get(&account).into_iter().flat_map(|found| found.shares.keys().copied());
        for user in once(uid).chain(all) {
            if less == 0 {
                break;
            }
            less = less.saturating_sub(change(user, &|share| share.saturating_sub(less)));
        }
        if payers.0 != payers.1 {
            let moved = change(payers.0, &|_| 0);
            change(payers.1, &|share| share + moved);
        }
        Booking { account, payers, shares }
    }

    /// Carries out the last plan. It opens the account if need be.
    pub fn book(&mut self, booking: Booking) {
        self.open(booking.account, booking.payers.1);
        let account = self.all.get_mut(&booking.account).expect("the account is open");
        account.payer = booking.payers.1;
        for (&uid, &(planned_from, share)) in &booking.shares {
            let replaced = match share {
                0 => account.shares.remove(&uid),
                _ => account.shares.insert(uid, share),
            };
            assert_eq!(replaced.unwrap_or(0), planned_from, "a booking rests on the present shares");
            let (before, after) = booking.costs(uid);
            self.totals.add(uid, after);
            self.totals.subtract(uid, before);
            self.sum = self.sum + after - before;
        }
    }

    /// Forgets a container that is destroyed.
    pub fn close(&mut self, account: Uuid) {
        if let Some((payer, _)) = self.payer(account) {
            self.book(self.plan(account, (payer, payer), payer, (u64::MAX, 0)));
            let closed = self.all.remove(&account);
            assert!(
                closed.is_some_and(|closed| closed.shares.is_empty()),
                "a closed account leaves no share in the totals"
            );
            debug_assert_eq!(
                self.totals.users().map(|uid| self.totals.of(uid)).sum::<u64>(),
                self.sum,
                "the totals of all users add up to the sum"
            );
        }
    }
}
