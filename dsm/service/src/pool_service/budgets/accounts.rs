//! How much of the metadata each user holds in one pool. Nothing of this is stored: it follows from the records.
//!
//! # Invariants
//!
//! * The shares of an account add up to the weight of its records, and a user's total to that user's shares.
//! * When a pool is loaded, owners pay for all. Afterwards users pay for what they add, in whichever container.

use std::collections::BTreeMap;

use daos_xstream::Env;
use uuid::Uuid;

use crate::{
    rdb::{
        Batch, Rdb, Table,
        records::{self, Kind},
    },
    refusal::Refusal,
};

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

/// Bytes by user.
#[derive(Default)]
pub struct Tally(BTreeMap<u32, u64>);

impl Tally {
    pub fn of(&self, uid: u32) -> u64 {
        self.0.get(&uid).copied().unwrap_or(0)
    }

    pub fn add(&mut self, uid: u32, bytes: u64) {
        if bytes > 0 {
            *self.0.entry(uid).or_default() += bytes;
        }
    }

    /// Takes up to `bytes` from a user. Returns how many that were.
    pub fn take(&mut self, uid: u32, bytes: u64) -> u64 {
        let held = self.0.remove(&uid).unwrap_or(0);
        self.add(uid, held.saturating_sub(bytes));
        held.min(bytes)
    }
}

/// The records of one container.
struct Account {
    /// Pays for what schedules and administrators add.
    payer: u32,
    shares: Tally,
}

/// The accounts of one pool.
#[derive(Default)]
pub struct Accounts {
    all: BTreeMap<Uuid, Account>,
    totals: Tally,
    sum: u64,
}

impl Accounts {
    /// What a user pays for.
    pub fn of(&self, uid: u32) -> u64 {
        self.totals.of(uid)
    }

    /// What all users pay for.
    pub fn sum(&self) -> u64 {
        self.sum
    }

    /// The users who pay for something.
    pub fn users(&self) -> impl Iterator<Item = u32> {
        self.totals.0.keys().copied()
    }

    /// The payer of an account, and that user's share.
    pub fn payer(&self, account: Uuid) -> Option<(u32, u64)> {
        self.all.get(&account).map(|found| (found.payer, found.shares.of(found.payer)))
    }

    /// Opens an account, unless it is open.
    pub fn open(&mut self, account: Uuid, payer: u32) {
        self.all.entry(account).or_insert_with(|| Account { payer, shares: Tally::default() });
    }

    /// Counts a stored record. Those that a destroyed container has left count for nobody.
    pub fn load(&mut self, account: Uuid, table: Table, key: &[u8], value: &[u8]) {
        if let Some((payer, _)) = self.payer(account) {
            self.add(account, payer, weight(table, key, value));
        }
    }

    /// Has a user pay for more of an open account.
    pub fn add(&mut self, account: Uuid, uid: u32, bytes: u64) {
        self.all.get_mut(&account).expect("the account is open").shares.add(uid, bytes);
        self.totals.add(uid, bytes);
        self.sum += bytes;
    }

    /// An account holds less. That relieves `first`, and then the others.
    pub fn subtract(&mut self, account: Uuid, first: u32, mut bytes: u64) {
        let Some(Account { shares, .. }) = self.all.get_mut(&account) else { return };
        let mut next = Some(first);
        while let Some(uid) = next.filter(|_| bytes > 0) {
            let taken = shares.take(uid, bytes);
            assert_eq!(self.totals.take(uid, taken), taken, "a total is the sum of its user's shares");
            (bytes, self.sum) = (bytes - taken, self.sum - taken);
            next = shares.0.keys().next().copied();
        }
    }

    /// Forgets a container that is destroyed.
    pub fn close(&mut self, account: Uuid) {
        self.subtract(account, 0, u64::MAX);
        self.all.remove(&account);
    }

    /// Gives an account another payer, who takes over the share of the last one.
    pub fn hand_over(&mut self, account: Uuid, to: u32) {
        let Some((from, share)) = self.payer(account) else { return };
        self.subtract(account, from, share);
        self.add(account, to, share);
        self.all.entry(account).and_modify(|found| found.payer = to);
    }
}
