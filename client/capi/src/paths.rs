//! Making and removing entries by path.

use std::{
    ffi::{c_char, c_int},
    rc::Rc,
};

use daos::{
    FsError,
    fs::{Attributes, Kind, NewEntry},
};

use crate::{
    calls::{Call, wait},
    classes,
    data::punch,
    fault::{Fault, Style},
    files::own_attributes,
    memory::{self, Out},
    mounts::Mount,
    subjects::Place,
    world::World,
};

fn make(mount: u64, path: Vec<u8>, mut new: NewEntry) -> impl Call {
    async move |world: Rc<World>| {
        let Place { folder, name } = Place::of_path(&world, mount, &path).await?;
        folder.mount.check_writable()?;
        new.attributes.options = folder.mount.fitted(new.attributes.options);
        Ok(folder.directory.make(&name.ok_or(Fault::EXIST)?, &new).await.map(drop)?)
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
        let new = NewEntry::new(kind, Attributes { options, ..own_attributes(mode) });
        // SAFETY: C says that it is a string.
        Ok(make(mount, unsafe { memory::bytes(path) }?, new))
    })
}

#[unsafe(no_mangle)]
unsafe extern "C" fn dfs_sys_mkdir(mount: u64, path: *const c_char, mode: u32, class: u32) -> c_int {
    wait(Style::Posix, || {
        classes::class_of(class)?;
        // SAFETY: C says that it is a string.
        Ok(make(mount, unsafe { memory::bytes(path) }?, NewEntry::new(Kind::Directory, own_attributes(mode))))
    })
}

#[unsafe(no_mangle)]
unsafe extern "C" fn dfs_sys_symlink(mount: u64, target: *const c_char, path: *const c_char) -> c_int {
    wait(Style::Posix, || {
        let mut new = NewEntry::new(Kind::Symlink, own_attributes(0o777));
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
        let (path, attributes) = (unsafe { memory::bytes(path) }?, own_attributes(mode));
        Ok(async move |world: Rc<World>| {
            let mount = world.get::<Mount>(mount)?;
            mount.check_writable()?;
            let (path, mut way) = (mount.path(&path)?, Vec::new());
            if path.len() > daos::fs::PATH_BYTES_MAX {
                return Err(Fault::Posix(libc::ENAMETOOLONG));
            }
            for name in path.split(|byte| *byte == b'/').filter(|name| !name.is_empty()) {
                way.extend([b"/", name].concat());
                match mount.fs.mkdir(&way, attributes).await {
                    Ok(_) | Err(FsError::Exists(_)) => {}
                    Err(error) => return Err(error.into()),
                }
            }
            match mount.fs.open_directory(&path).await {
                // A file on the way has failed above, so it is the last name.
                Err(FsError::NotADirectory(_)) => Err(Fault::EXIST),
                opened => Ok(opened.map(drop)?),
            }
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
            let Place { folder, name } = Place::of_path(&world, mount, &path).await?;
            let (name, wanted) = (name.ok_or(Fault::INVAL)?, mode & libc::S_IFMT);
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
