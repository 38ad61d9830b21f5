//! Users and groups as access lists name them: `name@`. The system keeps their numbers, and `1000@` names one.

use std::{
    ffi::{CStr, CString, c_char, c_int},
    mem::MaybeUninit,
    ptr,
};

use crate::{
    calls::guarded,
    fault::{Fault, Style},
    memory::{self, Out},
};

/// Most bytes of a record of the user database. A group lists all its members.
const RECORD_BYTES_MAX: usize = 16 << 20;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Who {
    User,
    Group,
}

/// Calls a function such as `getpwnam_r`, and reads the record that it has found.
fn look_up<T, R>(
    call: impl Fn(*mut T, *mut c_char, usize, *mut *mut T) -> c_int,
    read: impl FnOnce(&T) -> R,
) -> Result<Option<R>, Fault> {
    let mut room: Vec<c_char> = vec![0; 4096];
    loop {
        let (mut record, mut found) = (MaybeUninit::uninit(), ptr::null_mut());
        match call(record.as_mut_ptr(), room.as_mut_ptr(), room.len(), &mut found) {
            libc::ERANGE if room.len() < RECORD_BYTES_MAX => room.resize(4 * room.len(), 0),
            // SAFETY: it is null, or the record, which the function has filled.
            0 | libc::ENOENT => return Ok(unsafe { found.as_ref() }.map(read)),
            error => return Err(Fault::Posix(error)),
        }
    }
}

impl Who {
    /// The number of a principal of this machine.
    pub fn id_of(self, principal: &str) -> Result<u32, Fault> {
        let name = principal.strip_suffix('@').filter(|name| !name.is_empty()).ok_or(Fault::INVAL)?;
        if let Ok(id) = name.parse() {
            return Ok(id);
        }
        let name = CString::new(name).map_err(|_| Fault::INVAL)?;
        let name = name.as_ptr();
        // SAFETY: `look_up` gives room for a record and its strings.
        let id = unsafe {
            match self {
                Self::User => look_up(
                    |to, room, size, found| libc::getpwnam_r(name, to, room, size, found),
                    |user| user.pw_uid,
                ),
                Self::Group => look_up(
                    |to, room, size, found| libc::getgrnam_r(name, to, room, size, found),
                    |group| group.gr_gid,
                ),
            }
        };
        id?.ok_or(Fault::NONEXIST)
    }

    /// The principal of a number: by name, if this machine knows one.
    pub fn principal_of(self, id: u32) -> String {
        // SAFETY: `look_up` gives room for a record and its strings, which last while the record is read.
        let name = unsafe {
            let text = |name: *const c_char| CStr::from_ptr(name).to_str().ok().map(str::to_owned);
            match self {
                Self::User => look_up(
                    |to, room, size, found| libc::getpwuid_r(id, to, room, size, found),
                    |user| text(user.pw_name),
                ),
                Self::Group => look_up(
                    |to, room, size, found| libc::getgrgid_r(id, to, room, size, found),
                    |group| text(group.gr_name),
                ),
            }
        };
        // Such a name would be read back as another principal.
        let is_plain = |name: &String| name.parse::<u32>().is_err() && !name.contains(['@', ':']);
        name.ok()
            .flatten()
            .flatten()
            .filter(is_plain)
            .map_or_else(|| format!("{id}@"), |name| format!("{name}@"))
    }
}

fn to_principal(who: Who, id: u32, principal: *mut *mut c_char) -> c_int {
    guarded(Style::Daos, || {
        Out::needed(principal)?.set(memory::allocated(who.principal_of(id).as_bytes())?);
        Ok(())
    })
}

/// # Safety
///
/// The principal is null, or ends with a zero.
unsafe fn to_id(who: Who, principal: *const c_char, id: *mut u32) -> c_int {
    guarded(Style::Daos, || {
        // SAFETY: the caller says so.
        Out::needed(id)?.set(who.id_of(&unsafe { memory::text(principal) }?)?);
        Ok(())
    })
}

#[unsafe(no_mangle)]
unsafe extern "C" fn daos_acl_uid_to_principal(uid: u32, principal: *mut *mut c_char) -> c_int {
    to_principal(Who::User, uid, principal)
}

#[unsafe(no_mangle)]
unsafe extern "C" fn daos_acl_gid_to_principal(gid: u32, principal: *mut *mut c_char) -> c_int {
    to_principal(Who::Group, gid, principal)
}

#[unsafe(no_mangle)]
unsafe extern "C" fn daos_acl_principal_to_uid(principal: *const c_char, uid: *mut u32) -> c_int {
    // SAFETY: C says that it is a string.
    unsafe { to_id(Who::User, principal, uid) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn daos_acl_principal_to_gid(principal: *const c_char, gid: *mut u32) -> c_int {
    // SAFETY: C says that it is a string.
    unsafe { to_id(Who::Group, principal, gid) }
}
