//! Making and removing entries by path.

use std::{
    ffi::{c_char, c_int},
    rc::Rc,
};

use daos::fs::{FileOptions, Kind, NewEntry};

use crate::{
    calls::{Call, wait},
    classes,
    data::punch,
    fault::{Fault, Style},
    files::requested,
    memory::{self, Out},
    mounts::Mount,
    subjects::Place,
    world::World,
};

fn make(mount: u64, path: Vec<u8>, mut new: NewEntry) -> impl Call {
    async move |world: Rc<World>| {
        let Place { folder, name, has_slash } = Place::of_path(&world, mount, &path).await?;
        folder.mount.check_writable()?;
        let name = name.ok_or(Fault::EXIST)?;
        if has_slash && new.kind != Kind::Directory {
            folder.directory.peek(&name).await?;
            return Err(Fault::EXIST);
        }
        new.attributes = folder.mount.own(new.attributes);
        Ok(folder.directory.make(&name, &new).await.map(drop)?)
    }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn dfs_sys_mknod(
    mount: u64,
    path: *const c_char,
    mode: u32,
    class: u32,
    chunk_bytes: u64,
) -> c_int {
    wait(Style::Posix, || {
        let (kind, options) = match Kind::of_mode(mode) {
            Some(kind @ (Kind::File | Kind::Directory | Kind::Fifo | Kind::Socket)) => {
                (kind, classes::options(class, chunk_bytes)?)
            }
            _ => return Err(Fault::INVAL),
        };
        let new = NewEntry::new(kind, requested(mode, options));
        // SAFETY: C says that it is a string.
        Ok(make(mount, unsafe { memory::bytes(path) }?, new))
    })
}

#[unsafe(no_mangle)]
unsafe extern "C" fn dfs_sys_mkdir(mount: u64, path: *const c_char, mode: u32, class: u32) -> c_int {
    wait(Style::Posix, || {
        classes::class_of(class)?;
        // SAFETY: C says that it is a string.
        Ok(make(
            mount,
            unsafe { memory::bytes(path) }?,
            NewEntry::new(Kind::Directory, requested(mode, FileOptions::default())),
        ))
    })
}

#[unsafe(no_mangle)]
unsafe extern "C" fn dfs_sys_symlink(mount: u64, target: *const c_char, path: *const c_char) -> c_int {
    wait(Style::Posix, || {
        let mut new = NewEntry::new(Kind::Symlink, requested(0o777, FileOptions::default()));
        let way;
        // SAFETY: C says that they are strings.
        (new.target, way) = unsafe { (memory::bytes(target)?, memory::bytes(path)?) };
        Ok(make(mount, way, new))
    })
}

#[unsafe(no_mangle)]
unsafe extern "C" fn dfs_sys_mkdir_p(mount: u64, path: *const c_char, mode: u32, class: u32) -> c_int {
    wait(Style::Posix, || {
        classes::class_of(class)?;
        // SAFETY: C says that it is a string.
        let path = unsafe { memory::bytes(path) }?;
        Ok(async move |world: Rc<World>| {
            let mount = world.get::<Mount>(mount)?;
            mount.check_writable()?;
            Ok(mount
                .fs
                .mkdir_all(mount.path(&path)?, daos::own_attributes(&mount.fs, mode))
                .await
                .map(drop)?)
        })
    })
}

#[unsafe(no_mangle)]
unsafe extern "C" fn dfs_sys_remove(
    mount: u64,
    path: *const c_char,
    force: bool,
    object: *mut [u64; 2],
) -> c_int {
    // SAFETY: C says what they are.
    unsafe { dfs_sys_remove_type(mount, path, force, 0, object) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn dfs_sys_remove_type(
    mount: u64,
    path: *const c_char,
    force: bool,
    mode: u32,
    object: *mut [u64; 2],
) -> c_int {
    wait(Style::Posix, || {
        // SAFETY: C says that it is a string.
        let (path, object) = (unsafe { memory::bytes(path) }?, Out::wanted(object));
        Ok(async move |world: Rc<World>| {
            let Place { folder, name, has_slash } = Place::of_path(&world, mount, &path).await?;
            let (name, wanted) = (name.ok_or(Fault::INVAL)?, mode & libc::S_IFMT);
            if has_slash && folder.directory.peek(&name).await?.kind() != Kind::Directory {
                return Err(Fault::NOTDIR);
            }
            if wanted != 0 && folder.directory.peek(&name).await?.kind().mode_bits() != wanted {
                return Err(Fault::INVAL);
            }
            folder.remove(&name, force, &object).await
        })
    })
}

#[unsafe(no_mangle)]
unsafe extern "C" fn dfs_sys_punch(mount: u64, path: *const c_char, offset: u64, length: u64) -> c_int {
    wait(Style::Posix, || {
        // SAFETY: C says that it is a string.
        let path = unsafe { memory::bytes(path) }?;
        Ok(async move |world: Rc<World>| {
            let mount = world.get::<Mount>(mount)?;
            mount.check_writable()?;
            let file = match mount.fs.open(mount.path(&path)?).await {
                Err(daos::FsError::IsADirectory(_)) => return Err(Fault::INVAL),
                opened => opened?,
            };
            let punched = punch(&file, offset, length).await;
            punched.and(file.close().await.map_err(Fault::from))
        })
    })
}
