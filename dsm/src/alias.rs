//! Public names of handles.
//!
//! A handle gives its rights to anyone who knows it. Its alias identifies it in stored locks and in logs, and gives no right.
//! Aliases are stored, so their derivation never changes.

use std::ops::RangeInclusive;

use blake2::{Blake2s256, Digest};
use uuid::Uuid;

/// Leading bytes that an alias shares with its handle, so that a sorted table finds it. 106 random bits stay secret.
const SHARED_BYTES: usize = 2;

/// The alias of a handle.
pub fn alias_of(handle: Uuid) -> Uuid {
    let mut bytes = handle.into_bytes();
    let hash = Blake2s256::new().chain_update(b"daos handle alias").chain_update(bytes).finalize();
    bytes[SHARED_BYTES..].copy_from_slice(&hash[..16 - SHARED_BYTES]);
    Uuid::from_bytes(bytes)
}

/// The handles that may have this alias.
pub fn candidates(alias: Uuid) -> RangeInclusive<Uuid> {
    let secret = u128::MAX >> (8 * SHARED_BYTES);
    Uuid::from_u128(alias.as_u128() & !secret)..=Uuid::from_u128(alias.as_u128() | secret)
}
