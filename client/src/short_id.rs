//! Object IDs and classes as the C interface numbers them.
//!
//! ```text
//!  hi   63..56   55..48       47..32   31..0          lo
//!       type     redundancy   groups   the caller's   the caller's
//! ```
//!
//! # Invariant
//!
//! * A short ID means one [`ObjectId`] for ever: programs compute the IDs of what they have stored.

use std::fmt;

use daos_dsr::class::{Groups, Schema, class_by_name, class_name};
use daos_types::{
    KeyOrder::{self, Hashed, Integer, Lexical},
    ObjectClass, ObjectId,
    ObjectType::{self, Array, Document, KeyValue},
    ParseError,
};

/// Each redundancy, as C numbers it and as names begin.
const SCHEMES: [(u32, &str); 17] = [
    (1, "S"),
    (8, "RP_2G"),
    (9, "RP_3G"),
    (10, "RP_4G"),
    (11, "RP_5G"),
    (12, "RP_6G"),
    (32, "EC_2P1G"),
    (33, "EC_2P2G"),
    (34, "EC_4P1G"),
    (35, "EC_4P2G"),
    (36, "EC_8P1G"),
    (37, "EC_8P2G"),
    (38, "EC_16P1G"),
    (39, "EC_16P2G"),
    (40, "EC_4P3G"),
    (41, "EC_8P3G"),
    (42, "EC_16P3G"),
];
const ALL_GROUPS: u32 = 0xffff;

/// `enum daos_otype_t`: the number, what it means, and the middle word of its IDs. That keeps the three types of arrays apart.
const TYPES: [(u8, ObjectType, KeyOrder, KeyOrder, u64); 13] = [
    (0, Document, Hashed, Hashed, 0),
    (2, Document, Integer, Hashed, 0),
    (3, Document, Hashed, Integer, 0),
    (4, Document, Integer, Integer, 0),
    (5, Document, Lexical, Hashed, 0),
    (6, Document, Hashed, Lexical, 0),
    (7, Document, Lexical, Lexical, 0),
    (8, KeyValue, Hashed, Hashed, 0),
    (9, KeyValue, Integer, Hashed, 0),
    (10, KeyValue, Lexical, Hashed, 0),
    (13, Array, Hashed, Hashed, 0),
    (11, Array, Hashed, Hashed, 11),
    (12, Array, Hashed, Hashed, 12),
];

/// The class that C means by a number: the redundancy in the upper byte, and the groups below.
pub fn class_of_number(number: u32) -> Option<ObjectClass> {
    let (_, start) = SCHEMES.iter().find(|(scheme, _)| *scheme == number >> 24)?;
    match number & 0xff_ffff {
        ALL_GROUPS => class_by_name(&format!("{start}X")).ok(),
        groups => class_by_name(&format!("{start}{groups}")).ok(),
    }
}

/// The number that C has for a class. It has none for `DYN_…` and `AFF_…`.
pub fn class_number(class: ObjectClass) -> Option<u32> {
    let (Schema { groups, .. }, name) = (Schema::of(class).ok()?, class_name(class));
    let (scheme, _) = SCHEMES.iter().find(|(_, start)| name.starts_with(start))?;
    Some(match groups {
        Groups::All => scheme << 24 | ALL_GROUPS,
        Groups::Fixed(groups) => scheme << 24 | u32::from(groups),
    })
}

/// `daos_obj_id_t`: an object ID of 128 bits, as programs in C have it. They print it as `HI.LO`, in decimal.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
#[repr(C)]
pub struct ShortId {
    /// The caller's lower 64 bits.
    pub lo: u64,
    /// Type, class, and the caller's upper 32 bits.
    pub hi: u64,
}

impl ShortId {
    /// The same bits of the caller's, with this type and the class of this number.
    pub fn with(self, object_type: u8, class: u32) -> Self {
        let (scheme, groups) = (u64::from(class >> 24), u64::from(class & 0xffff));
        Self {
            hi: u64::from(object_type) << 56 | scheme << 48 | groups << 32 | self.hi & 0xffff_ffff,
            ..self
        }
    }

    /// The number of its type.
    pub fn type_number(self) -> u8 {
        (self.hi >> 56) as u8
    }

    /// The number of the type that is nearest to an object's own.
    pub fn type_number_of(id: ObjectId) -> u8 {
        let same = TYPES.iter().filter(|(_, object_type, ..)| *object_type == id.object_type());
        let nearest = same.rev().max_by_key(|(_, _, dkeys, akeys, middle)| {
            ((*dkeys, *akeys) == (id.dkey_order(), id.akey_order()), *middle == id.caller().1)
        });
        nearest.map_or(0, |(number, ..)| *number)
    }

    /// The short ID of an object, if its ID fits. Random ones do not.
    pub fn of(id: ObjectId) -> Option<Self> {
        let (top, _, lo) = id.caller();
        let short = Self { lo, hi: top.into() }.with(Self::type_number_of(id), class_number(id.class())?);
        (short.object_id() == Some(id)).then_some(short)
    }

    /// The object that it means; `None` if type or class are unknown.
    pub fn object_id(self) -> Option<ObjectId> {
        let &(_, object_type, dkeys, akeys, middle) =
            TYPES.iter().find(|(number, ..)| *number == self.type_number())?;
        let class =
            class_of_number(u32::from((self.hi >> 48) as u8) << 24 | u32::from((self.hi >> 32) as u16))?;
        Some(ObjectId::new(object_type, dkeys, akeys, class, (self.hi as u32, middle, self.lo)))
    }
}

impl fmt::Display for ShortId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.hi, self.lo)
    }
}

/// Reads an object ID as it is printed here, or as programs in C print a [`ShortId`].
pub fn parse_object_id(text: &str) -> Result<ObjectId, ParseError> {
    let short = text
        .split_once('.')
        .and_then(|(hi, lo)| Some(ShortId { hi: hi.parse().ok()?, lo: lo.parse().ok()? }));
    let Some(short) = short else { return text.parse() };
    short.object_id().ok_or_else(|| {
        ParseError(format!(
            "{short} is no object ID: its first number has no type and class that C can store"
        ))
    })
}

#[cfg(test)]
mod tests {
    use daos_dsr::class::{SX, object_id};

    use super::*;

    /// Programs compute these IDs: a change here loses their objects.
    #[test]
    fn short_ids_stay() {
        for (number, class, long) in [
            (0, 0x0100_ffff, "30001ff00000005.0.7"),
            (4, 0x0100_0002, "311000200000005.0.7"),
            (5, 0x0800_0001, "320020100000005.0.7"),
            (8, 0x0100_ffff, "10001ff00000005.0.7"),
            (11, 0x2300_ffff, "20013ff00000005.b.7"),
            (12, 0x0100_0001, "200000100000005.c.7"),
            (13, 0x0100_0001, "200000100000005.0.7"),
        ] {
            let short = ShortId { lo: 7, hi: 5 }.with(number, class);
            assert_eq!(parse_object_id(&short.to_string()), long.parse());
            assert_eq!(ShortId::of(parse_object_id(long).unwrap()), Some(short));
        }
    }

    #[test]
    fn every_type_comes_back_and_other_ids_have_no_short_form() {
        for number in 0..=u8::MAX {
            let short = ShortId { lo: u64::MAX, hi: u64::MAX }.with(number, 0x0100_0001);
            let is_known = matches!(number, 0 | 2..=13);
            assert_eq!(short.object_id().and_then(ShortId::of), is_known.then_some(short), "{number}");
        }
        let dynamic = class_by_name("DYN_SX").unwrap();
        let plain = object_id(Array, SX, (0, 0, 1));
        for id in [object_id(Array, SX, (0, 1, 1)), object_id(Array, dynamic, (0, 0, 1)), plain.in_span(1)] {
            assert_eq!(ShortId::of(id), None);
        }
        assert!(parse_object_id("0.1").is_err() && parse_object_id("1.x").is_err());
    }
}
