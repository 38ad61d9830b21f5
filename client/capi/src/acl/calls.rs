//! What programs do with access lists in their own memory, which is that of the C library.

use std::{
    ffi::{c_char, c_int, c_void},
    ptr,
};

use super::{Ace, Acl, ENTRIES_BYTES_MAX, ENTRY_BYTES, Principal, entries_at, read, read_entry};
use crate::{
    calls::{guarded, unless_panic},
    fault::{Fault, Style},
    memory::{self, Memory, Out},
};

/// Memory with what `encode` makes; null if that fails.
fn given(encode: impl FnOnce() -> Result<Vec<u8>, Fault>) -> *mut c_void {
    unless_panic(encode).map_or(ptr::null_mut(), |bytes| memory::given(&bytes).cast())
}

/// The same into a place of the caller.
fn give(place: *mut *mut c_void, encode: impl FnOnce() -> Result<Vec<u8>, Fault>) -> c_int {
    guarded(Style::Daos, || {
        Out::needed(place)?.set(memory::allocated(&encode()?)?.cast());
        Ok(())
    })
}

/// The length of what `encode` makes, or an error.
fn size(encode: impl FnOnce() -> Result<Vec<u8>, Fault>) -> isize {
    unless_panic(encode)
        .map_or_else(|fault| fault.code(Style::Daos) as isize, |bytes| bytes.len().cast_signed())
}

/// Replaces a list by a changed one.
///
/// # Safety
///
/// The place is null, or has a list whose memory is that of the C library.
unsafe fn replace(place: *mut *mut c_void, change: impl FnOnce(Acl) -> Result<Acl, Fault>) -> c_int {
    // SAFETY: the caller says so.
    guarded(Style::Daos, || unsafe {
        let (old, place) = memory::in_and_out(place)?;
        place.set(memory::allocated(&change(read(old)?)?.encode())?.cast());
        libc::free(old);
        Ok(())
    })
}

#[unsafe(no_mangle)]
unsafe extern "C" fn daos_ace_create(kind: u32, name: *const c_char) -> *mut c_void {
    // SAFETY: C says that it is a string.
    given(|| Ok(Ace::new(Principal::new(kind, || unsafe { memory::text(name) })?).encode()))
}

#[unsafe(no_mangle)]
unsafe extern "C" fn daos_ace_free(entry: *mut c_void) {
    // SAFETY: it is null, or memory of the C library.
    unsafe { libc::free(entry) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn daos_ace_get_size(entry: *const c_void) -> isize {
    // SAFETY: C says that it is an entry.
    size(|| Ok(unsafe { read_entry(entry) }?.encode()))
}

#[unsafe(no_mangle)]
unsafe extern "C" fn daos_ace_is_valid(entry: *const c_void) -> bool {
    // SAFETY: C says that it is an entry.
    unless_panic(|| unsafe { read_entry(entry) }?.check()).is_ok()
}

#[unsafe(no_mangle)]
unsafe extern "C" fn daos_ace_from_str(text: *const c_char, entry: *mut *mut c_void) -> c_int {
    // SAFETY: C says that it is a string.
    give(entry, || Ok(unsafe { memory::text(text) }?.parse::<Ace>()?.encode()))
}

#[unsafe(no_mangle)]
unsafe extern "C" fn daos_ace_to_str(entry: *const c_void, buffer: *mut c_void, length: usize) -> c_int {
    guarded(Style::Daos, || {
        // SAFETY: C says what they are.
        let (text, room) = unsafe { (read_entry(entry)?.text()?, Memory::at(buffer, length)?) };
        if room.write_names([text.as_bytes()]) > room.length() { Err(Fault::TRUNC) } else { Ok(()) }
    })
}

#[unsafe(no_mangle)]
unsafe extern "C" fn daos_acl_create(entries: *const *const c_void, count: u16) -> *mut c_void {
    given(|| {
        // SAFETY: C says that so many entries are there.
        let entries =
            unsafe { memory::array(entries, count.into())?.into_iter().map(|entry| read_entry(entry)) };
        Ok(Acl::new(entries.collect::<Result<_, _>>()?)?.encode())
    })
}

#[unsafe(no_mangle)]
unsafe extern "C" fn daos_acl_dup(list: *const c_void) -> *mut c_void {
    // SAFETY: C says that it is a list.
    given(|| Ok(unsafe { read(list) }?.encode()))
}

#[unsafe(no_mangle)]
unsafe extern "C" fn daos_acl_free(list: *mut c_void) {
    // SAFETY: it is null, or memory of the C library.
    unsafe { libc::free(list) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn daos_acl_get_size(list: *const c_void) -> isize {
    // SAFETY: C says that it is a list.
    size(|| Ok(unsafe { read(list) }?.encode()))
}

#[unsafe(no_mangle)]
unsafe extern "C" fn daos_acl_validate(list: *const c_void) -> c_int {
    // SAFETY: C says that it is a list.
    guarded(Style::Daos, || unsafe { read(list) }?.check())
}

#[unsafe(no_mangle)]
unsafe extern "C" fn daos_acl_get_next_ace(list: *mut c_void, current: *mut c_void) -> *mut c_void {
    // SAFETY: C says that it is a list.
    let entries = unless_panic(|| unsafe { entries_at(list) }).unwrap_or_default();
    let mut places = entries.iter().map(|(offset, _)| list.wrapping_byte_add(*offset));
    if !current.is_null() {
        places.find(|place| *place == current);
    }
    places.next().unwrap_or(ptr::null_mut())
}

#[unsafe(no_mangle)]
unsafe extern "C" fn daos_acl_get_ace_for_principal(
    list: *mut c_void,
    kind: u32,
    name: *const c_char,
    entry: *mut *mut c_void,
) -> c_int {
    guarded(Style::Daos, || {
        // SAFETY: C says what they are.
        let (entries, principal) =
            unsafe { (entries_at(list)?, Principal::new(kind, || memory::text(name))?) };
        let (entry, found) =
            (Out::needed(entry)?, entries.iter().find(|(_, entry)| entry.principal == principal));
        entry.set(found.map_or(ptr::null_mut(), |(offset, _)| list.wrapping_byte_add(*offset)));
        found.map(drop).ok_or(Fault::NONEXIST)
    })
}

#[unsafe(no_mangle)]
unsafe extern "C" fn daos_acl_add_ace(list: *mut *mut c_void, entry: *const c_void) -> c_int {
    // SAFETY: C says what they are.
    unsafe { replace(list, |acl| acl.updated(Acl(vec![read_entry(entry)?]))) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn daos_acl_remove_ace(list: *mut *mut c_void, kind: u32, name: *const c_char) -> c_int {
    // SAFETY: C says what they are.
    unsafe { replace(list, |acl| acl.without(&Principal::new(kind, || memory::text(name))?)) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn daos_acl_from_strs(
    texts: *const *const c_char,
    count: usize,
    list: *mut *mut c_void,
) -> c_int {
    give(list, || {
        if !(1..=ENTRIES_BYTES_MAX / ENTRY_BYTES).contains(&count) {
            return Err(Fault::INVAL);
        }
        // SAFETY: C says that so many strings are there.
        let entries =
            unsafe { memory::array(texts, count)?.into_iter().map(|text| memory::text(text)?.parse()) };
        let acl = Acl::new(entries.collect::<Result<_, _>>()?)?;
        acl.check().map(|()| acl.encode())
    })
}

#[unsafe(no_mangle)]
unsafe extern "C" fn daos_acl_to_strs(
    list: *const c_void,
    texts: *mut *mut *mut c_char,
    count: *mut usize,
) -> c_int {
    guarded(Style::Daos, || {
        let (texts, count) = (Out::needed(texts)?, Out::needed(count)?);
        // SAFETY: C says that it is a list.
        let lines = unsafe { read(list) }?.0.iter().map(Ace::text).collect::<Result<Vec<_>, _>>()?;
        let places: Vec<_> = lines.iter().map(|line| memory::given(line.as_bytes())).collect();
        let array = memory::given(&vec![0; size_of_val(&places[..])]);
        if places.iter().chain([&array]).any(|place| place.is_null()) {
            // SAFETY: they are null, or were just made.
            places.into_iter().chain([array]).for_each(|place| unsafe { libc::free(place.cast()) });
            return Err(Fault::NOMEM);
        }
        memory::Outs::at(array.cast(), lines.len()).set(places);
        texts.set(array.cast());
        count.set(lines.len());
        Ok(())
    })
}
