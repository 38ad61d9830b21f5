//! Lists of properties, as programs hold them. All their memory is that of the C library.

use std::{
    ffi::{c_char, c_int, c_void},
    mem,
    ops::RangeInclusive,
    ptr,
};

use crate::{
    acl::{self, Acl},
    calls::{guarded, unless_panic},
    fault::{Fault, Style},
    memory::{self, Memory, Out},
};

/// Kinds of properties.
pub mod kind {
    pub const POOL_LABEL: u32 = 1;
    pub const POOL_ACL: u32 = 2;
    pub const POOL_OWNER: u32 = 6;
    pub const POOL_GROUP: u32 = 7;
    pub const POOL_REDUNDANCY: u32 = 11;
    pub const LABEL: u32 = 0x1001;
    pub const LAYOUT: u32 = 0x1002;
    pub const LAYOUT_VERSION: u32 = 0x1003;
    pub const CHECKSUM: u32 = 0x1004;
    pub const CHECKSUM_VERIFY: u32 = 0x1006;
    pub const REDUNDANCY: u32 = 0x1007;
    pub const REDUNDANCY_LEVEL: u32 = 0x1008;
    pub const SNAPSHOTS_MAX: u32 = 0x1009;
    pub const ACL: u32 = 0x100a;
    pub const OWNER: u32 = 0x100d;
    pub const GROUP: u32 = 0x100e;
    pub const ROOTS: u32 = 0x1011;
    pub const ALLOCATED_IDS: u32 = 0x1013;
    pub const CELL_BYTES: u32 = 0x1014;
}

const ENTRIES_MAX: u32 = 128;
/// The flag of an entry without a value.
const NOT_SET: u16 = 1;
/// Of `struct daos_prop_co_roots`.
pub const ROOTS_BYTES: usize = 64;

/// `struct daos_prop_entry`.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct Entry {
    kind: u32,
    flags: u16,
    reserved: u16,
    /// A number, or a pointer.
    value: u64,
}

/// `daos_prop_t`.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct Properties {
    count: u32,
    reserved: u32,
    entries: *mut Entry,
}

/// What an entry holds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Value {
    Unset,
    Number(u64),
    Text(String),
    Acl(Acl),
    Roots(Vec<u8>),
}

pub type Values = Vec<(u32, Value)>;

fn is_text(kind: u32) -> bool {
    matches!(
        kind,
        kind::POOL_LABEL | kind::POOL_OWNER | kind::POOL_GROUP | kind::LABEL | kind::OWNER | kind::GROUP
    )
}

fn is_pointer(kind: u32) -> bool {
    is_text(kind) || matches!(kind, kind::POOL_ACL | kind::ACL | kind::ROOTS)
}

impl Entry {
    fn new(kind: u32, value: &Value) -> Result<Self, Fault> {
        let given = |bytes: &[u8]| memory::allocated(bytes).map(|place| place.expose_provenance() as u64);
        let (flags, value) = match value {
            Value::Unset => (NOT_SET, 0),
            Value::Number(number) => (0, *number),
            Value::Text(text) => (0, given(text.as_bytes())?),
            Value::Acl(acl) => (0, given(&acl.encode())?),
            Value::Roots(bytes) => (0, given(bytes)?),
        };
        Ok(Self { kind, flags, reserved: 0, value })
    }

    fn pointer(self) -> *mut c_void {
        ptr::with_exposed_provenance_mut(self.value as usize)
    }

    /// # Safety
    ///
    /// What it points to is there.
    unsafe fn value(self) -> Result<Value, Fault> {
        // SAFETY: the caller says so.
        Ok(unsafe {
            match self.kind {
                kind if self.flags & NOT_SET != 0 || is_pointer(kind) && self.value == 0 => Value::Unset,
                kind if is_text(kind) => Value::Text(memory::text(self.pointer().cast())?),
                kind::POOL_ACL | kind::ACL => Value::Acl(acl::read(self.pointer())?),
                kind::ROOTS => Value::Roots(Memory::at(self.pointer(), ROOTS_BYTES)?.to_vec()),
                _ => Value::Number(self.value),
            }
        })
    }

    /// # Safety
    ///
    /// What it points to is memory of the C library, and nobody uses it any more.
    unsafe fn free(self) {
        if is_pointer(self.kind) {
            // SAFETY: the caller says so.
            unsafe { libc::free(self.pointer()) };
        }
    }
}

/// The entries of a list; null has none.
///
/// # Safety
///
/// It is null, or there.
unsafe fn entries_of(list: *const Properties) -> Result<Vec<Entry>, Fault> {
    // SAFETY: the caller says so.
    match unsafe { list.as_ref() } {
        None => Ok(Vec::new()),
        Some(list) if list.count > ENTRIES_MAX => Err(Fault::INVAL),
        // SAFETY: the caller says so.
        Some(list) => unsafe { memory::array(list.entries, list.count as usize) },
    }
}

/// The values of a list.
///
/// # Safety
///
/// It is null, or there with all that it points to.
pub unsafe fn read(list: *const Properties) -> Result<Values, Fault> {
    // SAFETY: the caller says so.
    unsafe { entries_of(list)?.into_iter().map(|entry| Ok((entry.kind, entry.value()?))).collect() }
}

/// New entries with these values: all of them, or none.
fn new_entries(values: &Values) -> Result<Vec<Entry>, Fault> {
    let entries: Vec<_> = values.iter().map_while(|(kind, value)| Entry::new(*kind, value).ok()).collect();
    if entries.len() < values.len() {
        // SAFETY: they were just made.
        entries.into_iter().for_each(|entry| unsafe { entry.free() });
        return Err(Fault::NOMEM);
    }
    Ok(entries)
}

/// A new list with these values, for the program.
pub fn given(values: &Values) -> Result<*mut Properties, Fault> {
    let list = daos_prop_alloc(values.len() as u32);
    let entries = Out::needed(list).map_err(|_| Fault::NOMEM).and_then(|_| new_entries(values));
    // SAFETY: the list is null, or new and has room for so many.
    unsafe {
        let entries = entries.inspect_err(|_| daos_prop_free(list))?;
        memory::Outs::at((*list).entries, entries.len()).set(entries);
    }
    Ok(list)
}

/// The list of a query: it names kinds, or is empty and gets all.
pub struct Asked {
    list: Out<Properties>,
    /// The program's entries, if it has named kinds.
    room: memory::Outs<Entry>,
    pub kinds: Vec<u32>,
}

impl Asked {
    /// # Safety
    ///
    /// It is null, or there until the call is done.
    pub unsafe fn of(list: *mut Properties, all: RangeInclusive<u32>) -> Result<Option<Self>, Fault> {
        // SAFETY: the caller says so.
        let Some(given) = (unsafe { list.as_ref() }) else { return Ok(None) };
        let kinds: Vec<u32> = match given.entries.is_null() {
            true => all.clone().collect(),
            // SAFETY: the caller says so.
            false => unsafe { entries_of(list) }?.iter().map(|entry| entry.kind).collect(),
        };
        if kinds.is_empty() {
            return Ok(None);
        }
        let room = memory::Outs::at(given.entries, kinds.len());
        kinds
            .iter()
            .all(|kind| *kind == 0 || all.contains(kind))
            .then(|| Some(Self { list: Out::wanted(list), room, kinds }))
            .ok_or(Fault::INVAL)
    }

    /// Takes one value for each kind.
    pub fn fill(&self, values: Vec<Value>) -> Result<(), Fault> {
        let values: Values = self.kinds.iter().copied().zip(values).collect();
        if self.room.count() > 0 {
            self.room.set(new_entries(&values)?);
            return Ok(());
        }
        let new = given(&values)?;
        // SAFETY: it was just made. Its entries go to the program's list.
        unsafe {
            self.list.set(*new);
            libc::free(new.cast());
        }
        Ok(())
    }
}

#[unsafe(no_mangle)]
extern "C" fn daos_prop_alloc(count: u32) -> *mut Properties {
    if count > ENTRIES_MAX {
        return ptr::null_mut();
    }
    // SAFETY: any size may be asked for, and zeros are an empty list or entry.
    unsafe {
        let list = libc::calloc(1, size_of::<Properties>()).cast::<Properties>();
        if count > 0
            && let Some(new) = list.as_mut()
        {
            (new.count, new.entries) = (count, libc::calloc(count as usize, size_of::<Entry>()).cast());
            if new.entries.is_null() {
                libc::free(list.cast());
                return ptr::null_mut();
            }
        }
        list
    }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn daos_prop_fini(list: *mut Properties) {
    // SAFETY: it is null, or a list whose memory is that of the C library.
    unsafe {
        entries_of(list).into_iter().flatten().for_each(|entry| entry.free());
        if let Some(list) = list.as_mut() {
            list.count = 0;
            libc::free(mem::replace(&mut list.entries, ptr::null_mut()).cast());
        }
    }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn daos_prop_free(list: *mut Properties) {
    // SAFETY: it is null, or came from `daos_prop_alloc`.
    unsafe {
        daos_prop_fini(list);
        libc::free(list.cast());
    }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn daos_prop_entry_get(list: *mut Properties, kind: u32) -> *mut Entry {
    // SAFETY: it is null, or there with its entries.
    unsafe {
        let index =
            entries_of(list).ok().and_then(|entries| entries.iter().position(|entry| entry.kind == kind));
        index.map_or(ptr::null_mut(), |index| (*list).entries.add(index))
    }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn daos_prop_entry_set_str(entry: *mut Entry, text: *const c_char, length: u64) -> c_int {
    guarded(Style::Daos, || {
        // SAFETY: it is null, or there.
        let (old, place) = unsafe { memory::in_and_out(entry) }?;
        if !is_text(old.kind) || text.is_null() {
            return Err(Fault::INVAL);
        }
        // SAFETY: the text ends with a zero, or has so many bytes.
        let bytes = unsafe { Memory::at(text.cast(), libc::strnlen(text, length as usize)) }?.to_vec();
        place.set(Entry::new(old.kind, &Value::Text(String::from_utf8(bytes).map_err(|_| Fault::INVAL)?))?);
        // SAFETY: its text was null, or memory of the C library.
        unsafe { old.free() };
        Ok(())
    })
}

#[unsafe(no_mangle)]
unsafe extern "C" fn daos_prop_set_str(
    list: *mut Properties,
    kind: u32,
    text: *const c_char,
    length: u64,
) -> c_int {
    // SAFETY: C says what they are.
    unsafe {
        match daos_prop_entry_get(list, kind) {
            entry if entry.is_null() => Fault::NONEXIST.code(Style::Daos),
            entry => daos_prop_entry_set_str(entry, text, length),
        }
    }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn daos_prop_entry_set_ptr(entry: *mut Entry, start: *const c_void, length: u64) -> c_int {
    guarded(Style::Daos, || {
        // SAFETY: it is null, or there.
        let (old, place) = unsafe { memory::in_and_out(entry) }?;
        if !is_pointer(old.kind) || is_text(old.kind) {
            return Err(Fault::INVAL);
        }
        let value = match start.is_null() || length == 0 {
            true => 0,
            // SAFETY: so many bytes are there.
            false => memory::allocated(&unsafe { Memory::at(start, length as usize) }?.to_vec())?
                .expose_provenance(),
        };
        place.set(Entry { flags: 0, value: value as u64, ..old });
        // SAFETY: what it had was null, or memory of the C library.
        unsafe { old.free() };
        Ok(())
    })
}

#[unsafe(no_mangle)]
unsafe extern "C" fn daos_prop_set_ptr(
    list: *mut Properties,
    kind: u32,
    start: *const c_void,
    length: u64,
) -> c_int {
    // SAFETY: C says what they are.
    unsafe {
        match daos_prop_entry_get(list, kind) {
            entry if entry.is_null() => Fault::NONEXIST.code(Style::Daos),
            entry => daos_prop_entry_set_ptr(entry, start, length),
        }
    }
}

/// # Safety
///
/// As for [`read`].
unsafe fn merge(old: *const Properties, new: *const Properties) -> Result<*mut Properties, Fault> {
    if old.is_null() || new.is_null() {
        return Err(Fault::INVAL);
    }
    // SAFETY: the caller says so.
    let (mut values, new) = unsafe { (read(old)?, read(new)?) };
    for (kind, value) in new {
        match values.iter_mut().find(|(known, _)| *known == kind) {
            Some((_, known)) => *known = value,
            None => values.push((kind, value)),
        }
    }
    given(&values)
}

#[unsafe(no_mangle)]
unsafe extern "C" fn daos_prop_merge(old: *const Properties, new: *const Properties) -> *mut Properties {
    // SAFETY: C says what they are.
    unless_panic(|| unsafe { merge(old, new) }).unwrap_or(ptr::null_mut())
}

#[unsafe(no_mangle)]
unsafe extern "C" fn daos_prop_merge2(
    old: *const Properties,
    new: *const Properties,
    merged: *mut *mut Properties,
) -> c_int {
    guarded(Style::Daos, || {
        // SAFETY: C says what they are.
        Out::needed(merged)?.set(unsafe { merge(old, new) }?);
        Ok(())
    })
}
