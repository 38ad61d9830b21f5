//! Classes of objects, as C numbers them: the redundancy in the upper byte, and over how many groups an object lies.

use std::ffi::{c_char, c_int};

use daos::{
    ObjectClass,
    class::{S1, class_by_name, class_name},
    fs::FileOptions,
};

use crate::{
    calls::guarded,
    fault::{Fault, Style},
    memory::{self, Memory},
};

/// `MAX_OBJ_CLASS_NAME_LEN`.
const NAME_BYTES: usize = 24;
/// `OC_RP_XSF`. It is one group here, with the copies that its container has.
const ON_ALL_TARGETS: u32 = 80;
/// What a file's chunks may have.
const CHUNK_BYTES: (u64, u64) = (4 << 10, 1 << 30);

/// The class of a number; `None` is the default.
pub fn class_of(number: u32) -> Result<Option<ObjectClass>, Fault> {
    if number == 0 {
        return Ok(None);
    }
    if number == ON_ALL_TARGETS {
        return Ok(Some(S1));
    }
    daos::class_of_number(number).map(Some).ok_or(Fault::INVAL)
}

/// The class with as many groups, and without redundancy of its own.
pub fn with_one_copy(class: ObjectClass) -> ObjectClass {
    const GROUPS: u32 = 0xff_ffff;
    daos::class_of_number(number_of(S1) & !GROUPS | number_of(class) & GROUPS).unwrap_or(class)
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
    daos::class_number(class).unwrap_or(0)
}

#[unsafe(no_mangle)]
unsafe extern "C" fn daos_oclass_name2id(name: *const c_char) -> c_int {
    // SAFETY: C says that it is a string.
    let class = unsafe { memory::text(name) }.ok().and_then(|name| class_by_name(&name).ok());
    class.map_or(0, number_of).cast_signed()
}

#[unsafe(no_mangle)]
unsafe extern "C" fn daos_oclass_id2name(number: u32, name: *mut c_char) -> c_int {
    guarded(Style::Daos, || {
        let class = class_of(number)?.ok_or(Fault::INVAL)?;
        // SAFETY: C says that it has room for any name.
        unsafe { Memory::at(name.cast(), NAME_BYTES) }?.write_names([class_name(class).as_bytes()]);
        Ok(())
    })
}
