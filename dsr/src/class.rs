//! Object classes: 16-bit numbers with an immutable schema of redundancy and striping.
//!
//! ```text
//!  15..14   13..9     8..0
//!  family   scheme    redundancy groups (1 to 510; 511 = X, as many as the pool's targets allow)
//! ```
//!
//! # Invariants
//!
//! * A number means one schema for ever: it is part of every object ID, and layouts are computed from it.
//! * A number that has no schema here is refused.
//! * Targets see to copies and parity. So each redundancy group of a class is one shard.

use std::{fmt, str::FromStr};

use daos_types::{KeyOrder, ObjectClass, ObjectId, ObjectType};

/// No class: whoever makes the object chooses one.
pub const UNSET: ObjectClass = ObjectClass(0);
/// One shard, unprotected.
pub const S1: ObjectClass = ObjectClass(1);
/// Two shards, unprotected.
pub const S2: ObjectClass = ObjectClass(2);
/// Four shards, unprotected.
pub const S4: ObjectClass = ObjectClass(4);
/// Eight shards, unprotected.
pub const S8: ObjectClass = ObjectClass(8);
/// A shard on every target, unprotected.
pub const SX: ObjectClass = ObjectClass(GROUPS_ALL);

const GROUPS_BITS: u32 = 9;
const GROUPS_ALL: u16 = (1 << GROUPS_BITS) - 1;
const FAMILY_SHIFT: u32 = 14;

/// Bytes of an array that stay together on one shard before the next shard takes over.
pub const CELL_BYTES: u64 = 1 << 20;

/// How the shards of a redundancy group protect each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Redundancy {
    /// Not at all: a lost shard is lost.
    None,
    /// So many copies.
    Replicas(u8),
    /// `data` cells and `parity` cells of a Reed–Solomon code.
    Erasure {
        /// Data cells of a stripe.
        data: u8,
        /// Parity cells of a stripe.
        parity: u8,
    },
}

impl Redundancy {
    /// How many failures it wants to survive. Names and checksums of encoded data need as many copies.
    pub fn failures(self) -> u8 {
        match self {
            Self::None => 0,
            Self::Replicas(count) => count - 1,
            Self::Erasure { parity, .. } => parity,
        }
    }
}

/// Over how many redundancy groups an object is striped.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Groups {
    /// So many, or as many as the pool's targets allow if those are fewer.
    Fixed(u16),
    /// As many as the pool's targets allow.
    All,
}

/// How targets are chosen, and whether striping changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Family {
    /// Computed from the object ID; striping is fixed.
    Computed,
    /// The first shard is where the maker wants it, and the others are its neighbours.
    Affinity,
    /// Striping grows with the object.
    Dynamic,
}

/// What a class means.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Schema {
    /// How targets are chosen.
    pub family: Family,
    /// Protection within a group.
    pub redundancy: Redundancy,
    /// Striping over groups.
    pub groups: Groups,
    /// Bytes of an array that stay together on one shard.
    pub cell_bytes: u64,
}

/// The redundancy of each scheme number. New ones are appended; none is ever changed.
const SCHEMES: [Redundancy; 17] = [
    Redundancy::None,
    Redundancy::Replicas(2),
    Redundancy::Replicas(3),
    Redundancy::Replicas(4),
    Redundancy::Replicas(5),
    Redundancy::Replicas(6),
    Redundancy::Erasure { data: 2, parity: 1 },
    Redundancy::Erasure { data: 2, parity: 2 },
    Redundancy::Erasure { data: 4, parity: 1 },
    Redundancy::Erasure { data: 4, parity: 2 },
    Redundancy::Erasure { data: 4, parity: 3 },
    Redundancy::Erasure { data: 8, parity: 1 },
    Redundancy::Erasure { data: 8, parity: 2 },
    Redundancy::Erasure { data: 8, parity: 3 },
    Redundancy::Erasure { data: 16, parity: 1 },
    Redundancy::Erasure { data: 16, parity: 2 },
    Redundancy::Erasure { data: 16, parity: 3 },
];

/// Why a class cannot be used. Nothing was changed; a retry cannot help.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ClassError {
    /// The number has no schema.
    #[error("{0:#06x} is the number of no object class")]
    UnknownNumber(u16),
    /// The name has no schema.
    #[error(
        "{0:?} is the name of no object class (S1, S2, S4 … SX; RP_2G1 … RP_6GX; EC_2P1G1 … EC_16P3GX; each also behind AFF_ or DYN_)"
    )]
    UnknownName(String),
    /// Only arrays and key-value stores grow.
    #[error(
        "object class {0} is for arrays, files and key-value stores; a document or folder takes a class without DYN_"
    )]
    NotDynamic(String),
    /// Objects of the class want to survive more failures than this container does.
    #[error(
        "object class {0} wants to survive {1} failures, and this container survives {2} (make one with --properties rd_fac:{1})"
    )]
    NoCopies(String, u8, u8),
}

impl Schema {
    /// The schema of `class`.
    pub fn of(class: ObjectClass) -> Result<Self, ClassError> {
        let unknown = || ClassError::UnknownNumber(class.0);
        let family = match class.0 >> FAMILY_SHIFT {
            0 => Family::Computed,
            1 => Family::Affinity,
            2 => Family::Dynamic,
            _ => return Err(unknown()),
        };
        let scheme = class.0 >> GROUPS_BITS & 0x1f;
        let redundancy = *SCHEMES.get(usize::from(scheme)).ok_or_else(unknown)?;
        let groups = match class.0 & GROUPS_ALL {
            0 => return Err(unknown()),
            GROUPS_ALL => Groups::All,
            count => Groups::Fixed(count),
        };
        Ok(Self { family, redundancy, groups, cell_bytes: CELL_BYTES })
    }

    /// The schema of `class`, if objects of this type can have it.
    pub fn for_type(class: ObjectClass, object_type: ObjectType) -> Result<Self, ClassError> {
        let schema = Self::of(class)?;
        match (schema.family, object_type) {
            (Family::Dynamic, ObjectType::Document) => Err(ClassError::NotDynamic(schema.to_string())),
            _ => Ok(schema),
        }
    }

    /// Refuses a class for new objects that wants to survive more failures than `rd_fac`.
    pub fn check_copies(class: ObjectClass, rd_fac: u8) -> Result<(), ClassError> {
        let schema = Self::of(class)?;
        match schema.redundancy.failures() {
            failures if failures > rd_fac => Err(ClassError::NoCopies(schema.to_string(), failures, rd_fac)),
            _ => Ok(()),
        }
    }

    /// The number of this schema; `None` if it has none.
    pub fn class(&self) -> Option<ObjectClass> {
        let scheme = SCHEMES.iter().position(|redundancy| *redundancy == self.redundancy)? as u16;
        let groups = match self.groups {
            Groups::All => GROUPS_ALL,
            Groups::Fixed(count) if (1..GROUPS_ALL).contains(&count) => count,
            Groups::Fixed(_) => return None,
        };
        let family = match self.family {
            Family::Computed => 0,
            Family::Affinity => 1,
            Family::Dynamic => 2,
        };
        Some(ObjectClass(family << FAMILY_SHIFT | scheme << GROUPS_BITS | groups))
    }

    /// How many shards a new object has among so many targets.
    pub fn first_shards(&self, targets: u32) -> u32 {
        if self.family == Family::Dynamic { 1 } else { self.shard_count(targets) }
    }

    /// How many shards an object has among so many targets, once it is fully grown.
    pub fn shard_count(&self, targets: u32) -> u32 {
        match self.groups {
            Groups::Fixed(count) => targets.min(u32::from(count)),
            Groups::All => targets,
        }
    }
}

impl fmt::Display for Schema {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self.family {
            Family::Computed => "",
            Family::Affinity => "AFF_",
            Family::Dynamic => "DYN_",
        })?;
        match self.redundancy {
            Redundancy::None => f.write_str("S")?,
            Redundancy::Replicas(count) => write!(f, "RP_{count}G")?,
            Redundancy::Erasure { data, parity } => write!(f, "EC_{data}P{parity}G")?,
        }
        match self.groups {
            Groups::Fixed(count) => write!(f, "{count}"),
            Groups::All => f.write_str("X"),
        }
    }
}

impl FromStr for Schema {
    type Err = ClassError;

    fn from_str(name: &str) -> Result<Self, ClassError> {
        parse(name).ok_or_else(|| ClassError::UnknownName(name.to_owned()))
    }
}

fn parse(name: &str) -> Option<Schema> {
    let (family, rest) = if let Some(rest) = name.strip_prefix("AFF_") {
        (Family::Affinity, rest)
    } else if let Some(rest) = name.strip_prefix("DYN_") {
        (Family::Dynamic, rest)
    } else {
        (Family::Computed, name)
    };
    let (redundancy, groups) = if let Some(rest) = rest.strip_prefix("RP_") {
        let (count, groups) = rest.split_once('G')?;
        (Redundancy::Replicas(count.parse().ok()?), groups)
    } else if let Some(rest) = rest.strip_prefix("EC_") {
        let (cells, groups) = rest.split_once('G')?;
        let (data, parity) = cells.split_once('P')?;
        (Redundancy::Erasure { data: data.parse().ok()?, parity: parity.parse().ok()? }, groups)
    } else {
        (Redundancy::None, rest.strip_prefix('S')?)
    };
    let groups = match groups {
        "X" => Groups::All,
        count => Groups::Fixed(count.parse().ok()?),
    };
    let schema = Schema { family, redundancy, groups, cell_bytes: CELL_BYTES };
    // Only what has a number is a class, and only in the one spelling that it prints as.
    (schema.class().is_some() && schema.to_string() == name).then_some(schema)
}

/// The class with this name.
pub fn class_by_name(name: &str) -> Result<ObjectClass, ClassError> {
    let schema: Schema = name.parse()?;
    schema.class().ok_or_else(|| ClassError::UnknownName(name.to_owned()))
}

/// The ID of an object whose maker wants no order of keys.
pub fn object_id(object_type: ObjectType, class: ObjectClass, caller: (u32, u64, u64)) -> ObjectId {
    // A store that splits sorts its keys itself.
    let splits = Schema::of(class).is_ok_and(|schema| schema.family == Family::Dynamic);
    let order = if splits { KeyOrder::Lexical } else { KeyOrder::Hashed };
    ObjectId::new(object_type, order, KeyOrder::Hashed, class, caller)
}

/// A class like this one that a document can have.
pub fn fixed(class: ObjectClass) -> ObjectClass {
    let dynamic = Schema::of(class).ok().filter(|schema| schema.family == Family::Dynamic);
    dynamic.and_then(|schema| Schema { family: Family::Computed, ..schema }.class()).unwrap_or(class)
}

/// The class like this one whose arrays widen as they grow. `None` for an affinity class, whose place would be lost.
pub fn dynamic(class: ObjectClass) -> Option<ObjectClass> {
    let schema = Schema::of(class).ok().filter(|schema| schema.family != Family::Affinity)?;
    Schema { family: Family::Dynamic, ..schema }.class()
}

/// The class of files for which nobody names one, where `rd_fac` of so many `domains` may fail.
///
/// It is the widest code that leaves one domain over for repairs, and has a quarter of parity at least. Without one, files are copied.
pub fn usual_for_files(rd_fac: u8, domains: u32) -> ObjectClass {
    let fits = |data: &u8| u32::from(*data) + u32::from(rd_fac) < domains && data / 4 <= rd_fac;
    let class = |data| {
        let redundancy = Redundancy::Erasure { data, parity: rd_fac };
        Schema { family: Family::Computed, redundancy, groups: Groups::All, cell_bytes: CELL_BYTES }.class()
    };
    [8, 4, 2].into_iter().filter(fits).find_map(class).unwrap_or(SX)
}

/// The name of a class; its number in hexadecimal if it has no schema.
pub fn class_name(class: ObjectClass) -> String {
    Schema::of(class).map_or_else(|_| format!("{:#06x}", class.0), |schema| schema.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_number_is_one_name_or_refused() {
        let mut known = 0;
        for number in 0..=u16::MAX {
            match Schema::of(ObjectClass(number)) {
                Ok(schema) => {
                    known += 1;
                    assert_eq!(schema.class(), Some(ObjectClass(number)));
                    assert_eq!(schema.to_string().parse(), Ok(schema), "{schema}");
                }
                Err(error) => assert_eq!(error, ClassError::UnknownNumber(number)),
            }
        }
        assert_eq!(known, 3 * SCHEMES.len() * 511);
    }

    /// These numbers are on media in every object ID: a change here is a change of format.
    #[test]
    fn numbers_stay() {
        for (name, number) in [
            ("S1", 0x0001),
            ("S8", 0x0008),
            ("SX", 0x01ff),
            ("RP_2G1", 0x0201),
            ("RP_3GX", 0x05ff),
            ("EC_2P1G1", 0x0c01),
            ("EC_4P2G1", 0x1201),
            ("EC_8P2GX", 0x19ff),
            ("EC_16P3G32", 0x2020),
            ("AFF_S1", 0x4001),
            ("DYN_RP_2GX", 0x83ff),
        ] {
            assert_eq!(class_by_name(name), Ok(ObjectClass(number)), "{name}");
            assert_eq!(class_name(ObjectClass(number)), name);
        }
        assert_eq!((S1, S2, S4, S8, SX), {
            let class = |name| class_by_name(name).expect("a class");
            (class("S1"), class("S2"), class("S4"), class("S8"), class("SX"))
        });
    }

    #[test]
    fn what_is_no_class_is_refused() {
        for name in [
            "", "S", "S0", "S01", "S511", "s1", "RP_1G1", "RP_7G1", "RP_2", "EC_3P1G1", "EC_4P2", "XS1",
            "S+1",
        ] {
            assert_eq!(class_by_name(name), Err(ClassError::UnknownName(name.to_owned())));
        }
        let dynamic = class_by_name("DYN_RP_2GX").expect("a class");
        let refused = Schema::for_type(dynamic, ObjectType::Document);
        assert_eq!(refused, Err(ClassError::NotDynamic("DYN_RP_2GX".to_owned())));
        assert_eq!((class_name(fixed(dynamic)), fixed(S4)), ("RP_2GX".to_owned(), S4));
        assert_eq!([fixed(dynamic), dynamic].map(super::dynamic), [Some(dynamic); 2]);
        assert_eq!(super::dynamic(class_by_name("AFF_S1").expect("a class")), None);
    }

    #[test]
    fn files_get_the_widest_code_that_can_be_repaired() {
        for (rd_fac, domains, name) in [
            (0, 100, "SX"),
            (1, 3, "SX"),
            (1, 4, "EC_2P1GX"),
            (1, 6, "EC_4P1GX"),
            (1, 100, "EC_4P1GX"),
            (2, 5, "EC_2P2GX"),
            (2, 7, "EC_4P2GX"),
            (2, 11, "EC_8P2GX"),
            (3, 7, "SX"),
            (3, 100, "EC_8P3GX"),
            (4, 100, "SX"),
        ] {
            assert_eq!(class_name(usual_for_files(rd_fac, domains)), name, "{rd_fac} of {domains}");
        }
    }
}
