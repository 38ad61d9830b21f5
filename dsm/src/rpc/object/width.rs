//! The width of an array: on how many shards it lies. Clients store it on the vpool of the array's first shard.
//!
//! It is the value (8 bytes, little-endian) of the array's ID in the [index table](index_table). Without that key the width is 1.

use daos_types::{KeyOrder, ObjectClass, ObjectId, ObjectType};

/// The key-value store in which clients keep what cannot be computed of an object. Each vpool has a shard of it.
pub fn index_table() -> ObjectId {
    const ON_ALL_TARGETS: ObjectClass = ObjectClass(0x01ff);
    let caller = (u32::MAX, u64::MAX, u64::MAX);
    ObjectId::new(ObjectType::KeyValue, KeyOrder::Hashed, KeyOrder::Hashed, ON_ALL_TARGETS, caller)
}

/// The width that a stored value says; `None` if it is none.
pub fn parse_width(value: &[u8]) -> Option<u32> {
    u32::try_from(u64::from_le_bytes(value.try_into().ok()?)).ok().map(|width| width.max(1))
}
