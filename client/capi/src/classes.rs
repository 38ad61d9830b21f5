//! Classes of objects, as C numbers them: the redundancy in the upper byte, and over how many groups an object lies.

use std::ffi::{c_char, c_int};

use daos::{
    ObjectClass,
    class::{Family, Groups, Schema, class_by_name, class_name},
    fs::FileOptions,
};

use crate::{fault::Fault, memory};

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
/// What a file's chunks may have.
const CHUNK_BYTES: (u64, u64) = (4 << 10, 1 << 30);

/// The class of a number; `None` is the default.
pub fn class_of(number: u32) -> Result<Option<ObjectClass>, Fault> {
    if number == 0 {
        return Ok(None);
    }
    let (_, family) = SCHEMES.iter().find(|(scheme, _)| *scheme == number >> 24).ok_or(Fault::INVAL)?;
    let groups = match number & 0xff_ffff {
        ALL_GROUPS => "X".to_owned(),
        groups => groups.to_string(),
    };
    served(&format!("{family}{groups}")).map(Some)
}

fn served(name: &str) -> Result<ObjectClass, Fault> {
    let class = class_by_name(name).map_err(|_| Fault::INVAL)?;
    // C has no numbers for the other families.
    Schema::of(class)
        .ok()
        .filter(|schema| schema.family == Family::Computed)
        .map(|_| class)
        .ok_or(Fault::INVAL)
}

/// The size that a file's chunks get: the next power of two.
pub fn chunk_of(bytes: u64) -> Option<u32> {
    let (min, max) = CHUNK_BYTES;
    (bytes > 0).then(|| bytes.clamp(min, max).next_power_of_two() as u32)
}

/// What the maker of a file has chosen.
pub fn options(class: u32, chunk_bytes: u64) -> Result<FileOptions, Fault> {
    Ok(FileOptions { class: class_of(class)?, chunk_bytes: chunk_of(chunk_bytes), ..FileOptions::default() })
}

/// The number of a class; 0 if C has none for it.
pub fn number_of(class: ObjectClass) -> u32 {
    let Ok(Schema { groups, .. }) = Schema::of(class) else { return 0 };
    let Some((scheme, _)) = SCHEMES.iter().find(|(_, start)| class_name(class).starts_with(start)) else {
        return 0;
    };
    let groups = match groups {
        Groups::All => ALL_GROUPS,
        Groups::Fixed(groups) => u32::from(groups),
    };
    scheme << 24 | groups
}

#[unsafe(no_mangle)]
unsafe extern "C" fn daos_oclass_name2id(name: *const c_char) -> c_int {
    // SAFETY: C says that it is a string.
    unsafe { memory::text(name) }.and_then(|name| served(&name)).map_or(0, number_of).cast_signed()
}
