//! Which drive a file lies on. This is all that the layer knows of the engine's paths.
//!
//! # Invariant
//!
//! * The files of a replica lie on as few drives as roles and free space allow: losing any of those loses the replica.

use std::collections::BTreeSet;

use crate::{Roles, table::Table};

/// The folders whose files lie on the drives.
pub const FOLDERS: [&str; 4] = ["pools", "vpools", "copies", CELLS];
const CELLS: &str = "cells";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    Wal,
    Meta,
    Data,
}

impl Role {
    pub fn of(path: &str) -> Self {
        match path.rsplit('/').next().and_then(|name| name.split('.').next()) {
            _ if is_column(path) => Self::Data,
            Some("log") => Self::Wal,
            Some("blocks" | "aside") => Self::Data,
            _ => Self::Meta,
        }
    }

    pub fn is_in(self, roles: Roles) -> bool {
        match self {
            Self::Wal => roles.wal,
            Self::Meta => roles.meta,
            Self::Data => roles.data,
        }
    }
}

/// A drive in use, and its clusters.
#[derive(Clone, Copy)]
pub struct Offer {
    pub drive: u8,
    pub roles: Roles,
    pub clusters: u32,
    pub free: u32,
}

impl Offer {
    /// The clusters that a role may take. The last ones are for heaps: their updates are acknowledged before a checkpoint writes them.
    pub fn free_for(&self, role: Role) -> u32 {
        if role == Role::Meta { self.free } else { self.free.saturating_sub((self.clusters / 32).max(3)) }
    }
}

pub fn is_column(path: &str) -> bool {
    path.starts_with(CELLS)
}

/// The replica that a file belongs to: its folder, beside which its stamp lies.
fn replica_of(path: &str) -> &str {
    path.split_once(".stamp").or(path.rsplit_once('/')).map_or(path, |(replica, _)| replica)
}

/// The drives that have room for a role. Logs and heaps overflow to drives for data, but data to no others.
fn eligible(offers: &[Offer], role: Role) -> Vec<Offer> {
    let with = |wanted: Role| {
        offers.iter().filter(move |offer| offer.free_for(role) > 0 && wanted.is_in(offer.roles))
    };
    with(if with(role).next().is_some() { role } else { Role::Data }).copied().collect()
}

/// The home of a new file; `None` if no drive has room.
pub fn home(table: &Table, offers: &[Offer], path: &str, dice: u64) -> Option<u8> {
    let offers = eligible(offers, Role::of(path));
    if is_column(path) {
        // Each column is repaired alone. So columns go where there is room, and level the drives.
        let mut left = dice.checked_rem(offers.iter().map(|offer| u64::from(offer.free)).sum())?;
        let is_drawn = |offer: &&Offer| left.checked_sub(offer.free.into()).map(|rest| left = rest).is_none();
        return offers.iter().find(is_drawn).map(|offer| offer.drive);
    }
    let replica = replica_of(path);
    let siblings = ["/", "."].into_iter().flat_map(|mark| table.with_prefix(format!("{replica}{mark}")));
    let mut homes = siblings.map(|(_, file)| table.files[file].home);
    homes
        .find(|home| offers.iter().any(|offer| offer.drive == *home))
        .or_else(|| least_loaded(table, &offers, replica))
}

/// The drive with the fewest replicas for its size: of the same pool first, then of all.
fn least_loaded(table: &Table, offers: &[Offer], replica: &str) -> Option<u8> {
    let files = FOLDERS.iter().filter(|folder| **folder != CELLS).flat_map(|folder| table.below(folder));
    let placed: BTreeSet<_> = files.map(|(path, file)| (table.files[file].home, replica_of(path))).collect();
    let pool = replica.rsplit_once('/').map_or(replica, |(pool, _)| pool);
    let load = |offer: &Offer, prefix: &str| {
        let there = placed
            .range((offer.drive, prefix)..)
            .take_while(|(drive, other)| *drive == offer.drive && other.starts_with(prefix));
        ((2 * there.count() as u64 + 1) << 32) / u64::from(offer.clusters)
    };
    let key = |offer: &&Offer| (offer.free < offer.clusters / 8, load(offer, pool), load(offer, ""));
    offers.iter().min_by_key(key).map(|offer| offer.drive)
}

/// The drive for the next clusters of a file: its home, else one that it has used, else the emptiest.
pub fn next_drive(offers: &[Offer], role: Role, home: u8, used: u64) -> Option<Offer> {
    eligible(offers, role)
        .into_iter()
        .max_by_key(|offer| (offer.drive == home, used >> offer.drive & 1, offer.free))
}
