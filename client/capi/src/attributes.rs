//! Attributes of files, folders and links: by handle, by name and by path.

use std::{
    ffi::{c_char, c_int, c_void},
    ptr,
    rc::Rc,
};

use daos::fs::{Changes, FileType, Inode, Presence, Timestamp};
use rustix::process::getgroups;

use crate::{
    calls::{Call, unless_panic, wait},
    fault::{Fault, Style},
    files::Entry,
    memory::{self, Memory, Out},
    subjects::Subject,
    world::World,
};

/// Longest value of an extended attribute.
const XATTR_BYTES_MAX: u64 = 64 << 10;
const NANOSECONDS: i64 = 1_000_000_000;

fn stat(subject: Subject, stat: *mut libc::stat) -> Result<impl Call, Fault> {
    let stat = Out::needed(stat)?;
    Ok(async move |world: Rc<World>| {
        stat.set(subject.find(&world).await?.1.full_stat().await?);
        Ok(())
    })
}

#[unsafe(no_mangle)]
unsafe extern "C" fn dfs_stat(mount: u64, parent: u64, name: *const c_char, out: *mut libc::stat) -> c_int {
    // SAFETY: C says that it is a string.
    wait(Style::Posix, || stat(unsafe { Subject::child((mount, parent), name, libc::O_NOFOLLOW) }?, out))
}

#[unsafe(no_mangle)]
unsafe extern "C" fn dfs_sys_stat(
    mount: u64,
    path: *const c_char,
    flags: c_int,
    out: *mut libc::stat,
) -> c_int {
    // SAFETY: C says that it is a string.
    wait(Style::Posix, || stat(unsafe { Subject::path(mount, path, flags) }?, out))
}

/// Whether this process, with this user and group, may do what a mask of `access` says.
fn permits((uid, own_gid): (u32, u32), inode: &Inode, mask: c_int) -> bool {
    const EXECUTE: u32 = 1;
    let wanted = mask.cast_unsigned() & 7;
    if uid == 0 {
        let is_executable = inode.file_type == FileType::Directory || inode.permissions & 0o111 != 0;
        return wanted & EXECUTE == 0 || is_executable;
    }
    let is_group = |gid: u32| {
        own_gid == gid || getgroups().unwrap_or_default().iter().any(|group| group.as_raw() == gid)
    };
    let shift = match inode {
        inode if inode.uid == uid => 6,
        inode if is_group(inode.gid) => 3,
        _ => 0,
    };
    inode.permissions >> shift & wanted == wanted
}

fn access(subject: Subject, mask: c_int) -> impl Call {
    async move |world: Rc<World>| {
        let (mount, what) = subject.find(&world).await?;
        if mask & libc::W_OK != 0 {
            mount.check_writable()?;
        }
        if permits(mount.fs.user(), &what.stat().await?, mask) {
            Ok(())
        } else {
            Err(Fault::Posix(libc::EACCES))
        }
    }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn dfs_access(mount: u64, parent: u64, name: *const c_char, mask: c_int) -> c_int {
    // SAFETY: C says that it is a string.
    wait(Style::Posix, || Ok(access(unsafe { Subject::child((mount, parent), name, 0) }?, mask)))
}

#[unsafe(no_mangle)]
unsafe extern "C" fn dfs_sys_access(mount: u64, path: *const c_char, mask: c_int, flags: c_int) -> c_int {
    // SAFETY: C says that it is a string.
    wait(Style::Posix, || Ok(access(unsafe { Subject::path(mount, path, flags) }?, mask)))
}

/// Makes the changes that `edit` says, in one step. `stat` gets the attributes afterwards, unless it is null.
fn change(
    subject: impl FnOnce() -> Result<Subject, Fault>,
    stat: *mut libc::stat,
    edit: impl FnOnce(&mut Changes) -> Result<(), Fault>,
) -> c_int {
    let prepare = || {
        let mut changes = Changes::default();
        edit(&mut changes)?;
        Ok((subject()?, changes))
    };
    apply(unless_panic(prepare), Out::wanted(stat))
}

/// Not generic, so that all these calls share their code.
fn apply(prepared: Result<(Subject, Changes), Fault>, stat: Out<libc::stat>) -> c_int {
    wait(Style::Posix, || {
        let (subject, changes) = prepared?;
        Ok(async move |world: Rc<World>| {
            // Only `dfs_osetattr` wants the answer, and a handle that is open for writing.
            if let (Subject::Open(entry), true) = (&subject, stat.is_wanted()) {
                world.get::<Entry>(*entry)?.check_writable()?;
            }
            let (mount, what) = subject.find(&world).await?;
            mount.check_writable()?;
            if changes != Changes::default() {
                what.apply(&changes).await?;
            }
            if stat.is_wanted() {
                stat.set(what.full_stat().await?);
            }
            Ok(())
        })
    })
}

fn timestamp(seconds: i64, nanoseconds: i64) -> Result<Timestamp, Fault> {
    let nanoseconds = (0..NANOSECONDS).contains(&nanoseconds).then_some(nanoseconds as u32);
    Ok(Timestamp { seconds, nanoseconds: nanoseconds.ok_or(Fault::INVAL)? })
}

/// Takes the fields of a `struct stat` that the flags `DFS_SET_ATTR_…` name.
///
/// # Safety
///
/// It is null, or there. Only those fields have to be set.
unsafe fn take_fields(changes: &mut Changes, stat: *const libc::stat, flags: c_int) -> Result<(), Fault> {
    if stat.is_null() || flags >> 6 != 0 {
        return Err(Fault::INVAL);
    }
    let [mode, accessed, modified, size, uid, gid] = [0, 1, 2, 3, 4, 5].map(|bit| flags >> bit & 1 == 1);
    // SAFETY: the caller says so.
    unsafe {
        changes.permissions = mode.then(|| (*stat).st_mode & 0o7777);
        changes.accessed =
            accessed.then(|| timestamp((*stat).st_atime, (*stat).st_atime_nsec)).transpose()?;
        changes.modified =
            modified.then(|| timestamp((*stat).st_mtime, (*stat).st_mtime_nsec)).transpose()?;
        changes.size = size.then(|| u64::try_from((*stat).st_size).map_err(|_| Fault::INVAL)).transpose()?;
        (changes.uid, changes.gid) = (uid.then(|| (*stat).st_uid), gid.then(|| (*stat).st_gid));
    }
    Ok(())
}

#[unsafe(no_mangle)]
unsafe extern "C" fn dfs_osetattr(_mount: u64, entry: u64, stat: *mut libc::stat, flags: c_int) -> c_int {
    // SAFETY: C says that it is there.
    change(|| Ok(Subject::Open(entry)), stat, |changes| unsafe { take_fields(changes, stat, flags) })
}

#[unsafe(no_mangle)]
unsafe extern "C" fn dfs_sys_setattr(
    mount: u64,
    path: *const c_char,
    stat: *mut libc::stat,
    fields: c_int,
    flags: c_int,
) -> c_int {
    // SAFETY: C says what they are.
    unsafe {
        change(|| Subject::path(mount, path, flags), stat, |changes| take_fields(changes, stat, fields))
    }
}

fn chmod(subject: impl FnOnce() -> Result<Subject, Fault>, mode: u32) -> c_int {
    change(subject, ptr::null_mut(), |changes| {
        changes.permissions = Some(mode & 0o7777);
        Ok(())
    })
}

#[unsafe(no_mangle)]
unsafe extern "C" fn dfs_chmod(mount: u64, parent: u64, name: *const c_char, mode: u32) -> c_int {
    // SAFETY: C says that it is a string.
    chmod(|| unsafe { Subject::child((mount, parent), name, 0) }, mode)
}

#[unsafe(no_mangle)]
unsafe extern "C" fn dfs_sys_chmod(mount: u64, path: *const c_char, mode: u32) -> c_int {
    // SAFETY: C says that it is a string.
    chmod(|| unsafe { Subject::path(mount, path, 0) }, mode)
}

/// A user or group ID; -1 is none.
pub fn given_id(id: u32) -> Option<u32> {
    Some(id).filter(|id| *id != u32::MAX)
}

fn chown(subject: impl FnOnce() -> Result<Subject, Fault>, uid: u32, gid: u32) -> c_int {
    change(subject, ptr::null_mut(), |changes| {
        (changes.uid, changes.gid) = (given_id(uid), given_id(gid));
        Ok(())
    })
}

#[unsafe(no_mangle)]
unsafe extern "C" fn dfs_chown(
    mount: u64,
    parent: u64,
    name: *const c_char,
    uid: u32,
    gid: u32,
    flags: c_int,
) -> c_int {
    // SAFETY: C says that it is a string.
    chown(|| unsafe { Subject::child((mount, parent), name, flags) }, uid, gid)
}

#[unsafe(no_mangle)]
unsafe extern "C" fn dfs_sys_chown(
    mount: u64,
    path: *const c_char,
    uid: u32,
    gid: u32,
    flags: c_int,
) -> c_int {
    // SAFETY: C says that it is a string.
    chown(|| unsafe { Subject::path(mount, path, flags) }, uid, gid)
}

/// A time of `utimensat`; `None` stays.
fn time_to_set(mut time: libc::timespec) -> Result<Option<Timestamp>, Fault> {
    if time.tv_nsec == libc::UTIME_NOW {
        // SAFETY: it fills the time.
        unsafe { libc::clock_gettime(libc::CLOCK_REALTIME, &mut time) };
    }
    (time.tv_nsec != libc::UTIME_OMIT).then(|| timestamp(time.tv_sec, time.tv_nsec)).transpose()
}

#[unsafe(no_mangle)]
unsafe extern "C" fn dfs_sys_utimens(
    mount: u64,
    path: *const c_char,
    times: *const [libc::timespec; 2],
    flags: c_int,
) -> c_int {
    let now = libc::timespec { tv_sec: 0, tv_nsec: libc::UTIME_NOW };
    // SAFETY: C says that they are null, or there.
    let (subject, times) = unsafe { (|| Subject::path(mount, path, flags), times.as_ref()) };
    change(subject, ptr::null_mut(), |changes| {
        let [accessed, modified] = *times.unwrap_or(&[now; 2]);
        (changes.accessed, changes.modified) = (time_to_set(accessed)?, time_to_set(modified)?);
        Ok(())
    })
}

/// Sets an extended attribute, or without a value removes it.
///
/// # Safety
///
/// Name and value are null, or there.
unsafe fn set_xattr(
    subject: impl FnOnce() -> Result<Subject, Fault>,
    (name, value): (*const c_char, Option<(*const c_void, u64)>),
    flags: c_int,
) -> c_int {
    change(subject, ptr::null_mut(), |changes| {
        let presence = match flags {
            0 => Presence::Any,
            libc::XATTR_CREATE => Presence::Absent,
            libc::XATTR_REPLACE => Presence::Present,
            _ => return Err(Fault::INVAL),
        };
        if value.is_some_and(|(_, size)| size > XATTR_BYTES_MAX) {
            return Err(Fault::Posix(libc::E2BIG));
        }
        // SAFETY: the caller says so.
        let (name, value) = unsafe {
            (memory::bytes(name)?, value.map(|(start, size)| Memory::at(start, size as usize)).transpose()?)
        };
        changes.xattrs.push((name, value.as_ref().map(Memory::to_vec), presence));
        Ok(())
    })
}

#[unsafe(no_mangle)]
unsafe extern "C" fn dfs_setxattr(
    _mount: u64,
    entry: u64,
    name: *const c_char,
    value: *const c_void,
    size: u64,
    flags: c_int,
) -> c_int {
    // SAFETY: C says what they are.
    unsafe { set_xattr(|| Ok(Subject::Open(entry)), (name, Some((value, size))), flags) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn dfs_sys_setxattr(
    mount: u64,
    path: *const c_char,
    name: *const c_char,
    value: *const c_void,
    size: u64,
    presence: c_int,
    flags: c_int,
) -> c_int {
    // SAFETY: C says what they are.
    unsafe { set_xattr(|| Subject::path(mount, path, flags), (name, Some((value, size))), presence) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn dfs_removexattr(_mount: u64, entry: u64, name: *const c_char) -> c_int {
    // SAFETY: C says that it is a string.
    unsafe { set_xattr(|| Ok(Subject::Open(entry)), (name, None), 0) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn dfs_sys_removexattr(
    mount: u64,
    path: *const c_char,
    name: *const c_char,
    flags: c_int,
) -> c_int {
    // SAFETY: C says that they are strings.
    unsafe { set_xattr(|| Subject::path(mount, path, flags), (name, None), 0) }
}

/// Bytes that a call asks for.
enum Wanted {
    Xattr(Vec<u8>),
    /// The names of all extended attributes. With `true` too little room is an error.
    XattrNames(bool),
    Link,
}

/// Fills a buffer whose length `size` has, and sets that to the length of the whole answer.
///
/// # Safety
///
/// Both are null, or there.
unsafe fn get(
    subject: Subject,
    wanted: Wanted,
    buffer: *mut c_void,
    size: *mut u64,
) -> Result<impl Call, Fault> {
    // SAFETY: the caller says so.
    let (length, size) = unsafe { memory::in_and_out(size) }?;
    // SAFETY: the caller says so.
    let room = unsafe { Memory::room(buffer, length as usize) }?;
    Ok(async move |world: Rc<World>| {
        let (_, what) = subject.find(&world).await?;
        let (length, must_fit) = match wanted {
            Wanted::Xattr(name) => {
                let value = what.xattrs().await?.remove(&name).ok_or(Fault::Posix(libc::ENODATA))?;
                room.write(&value);
                (value.len() as u64, true)
            }
            Wanted::XattrNames(must_fit) => {
                (room.write_names(what.xattrs().await?.keys().map(Vec::as_slice)), must_fit)
            }
            Wanted::Link => {
                let link = what.stat().await?.link.ok_or(Fault::INVAL)?;
                room.write_names([&link[..link.len().min(room.length().saturating_sub(1) as usize)]]);
                (link.len() as u64 + 1, false)
            }
        };
        size.set(length);
        if must_fit && (1..length).contains(&room.length()) {
            Err(Fault::Posix(libc::ERANGE))
        } else {
            Ok(())
        }
    })
}

/// The calls of `dfs_sys` give the size -1 when they fail. Callers hand it on as the result of `getxattr` or `readlink`.
fn with_size(code: c_int, size: *mut u64) -> c_int {
    if code != 0 {
        Out::wanted(size).set(u64::MAX);
    }
    code
}

#[unsafe(no_mangle)]
unsafe extern "C" fn dfs_getxattr(
    _mount: u64,
    entry: u64,
    name: *const c_char,
    value: *mut c_void,
    size: *mut u64,
) -> c_int {
    // SAFETY: C says what they are.
    wait(Style::Posix, || unsafe {
        get(Subject::Open(entry), Wanted::Xattr(memory::bytes(name)?), value, size)
    })
}

#[unsafe(no_mangle)]
unsafe extern "C" fn dfs_sys_getxattr(
    mount: u64,
    path: *const c_char,
    name: *const c_char,
    value: *mut c_void,
    size: *mut u64,
    flags: c_int,
) -> c_int {
    // SAFETY: C says what they are.
    let code = wait(Style::Posix, || unsafe {
        get(Subject::path(mount, path, flags)?, Wanted::Xattr(memory::bytes(name)?), value, size)
    });
    with_size(code, size)
}

#[unsafe(no_mangle)]
unsafe extern "C" fn dfs_listxattr(_mount: u64, entry: u64, list: *mut c_void, size: *mut u64) -> c_int {
    // SAFETY: C says what they are.
    wait(Style::Posix, || unsafe { get(Subject::Open(entry), Wanted::XattrNames(false), list, size) })
}

#[unsafe(no_mangle)]
unsafe extern "C" fn dfs_sys_listxattr(
    mount: u64,
    path: *const c_char,
    list: *mut c_void,
    size: *mut u64,
    flags: c_int,
) -> c_int {
    // SAFETY: C says what they are.
    let code = wait(Style::Posix, || unsafe {
        get(Subject::path(mount, path, flags)?, Wanted::XattrNames(true), list, size)
    });
    with_size(code, size)
}

#[unsafe(no_mangle)]
unsafe extern "C" fn dfs_get_symlink_value(entry: u64, buffer: *mut c_void, size: *mut u64) -> c_int {
    // SAFETY: C says what they are.
    wait(Style::Posix, || unsafe { get(Subject::Open(entry), Wanted::Link, buffer, size) })
}

#[unsafe(no_mangle)]
unsafe extern "C" fn dfs_sys_readlink(
    mount: u64,
    path: *const c_char,
    buffer: *mut c_void,
    size: *mut u64,
) -> c_int {
    // SAFETY: C says what they are.
    let code = wait(Style::Posix, || unsafe {
        get(Subject::path(mount, path, libc::O_NOFOLLOW)?, Wanted::Link, buffer, size)
    });
    with_size(code, size)
}
