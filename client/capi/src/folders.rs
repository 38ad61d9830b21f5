//! Folders and their entries.

use std::{
    ffi::{c_char, c_int},
    rc::Rc,
};

use daos::{FsError, ObjectId, fs::RenameMode};

use crate::{
    calls::wait,
    classes,
    fault::{Fault, Style},
    files::{Directory, Entry},
    memory::{self, Out},
    mounts::Mount,
    world::World,
};

/// A folder in which a call does something.
#[derive(Clone)]
pub struct Folder {
    pub mount: Rc<Mount>,
    pub directory: Directory,
    /// The way to it when it was opened; empty for the root.
    pub path: Vec<u8>,
}

impl Folder {
    /// The folder that a call names: 0 is the root.
    pub fn of(world: &World, mount: u64, folder: u64) -> Result<Self, Fault> {
        let mount = world.get::<Mount>(mount)?;
        if folder == 0 {
            let directory = mount.fs.root();
            return Ok(Self { mount, directory, path: Vec::new() });
        }
        let entry = world.get::<Entry>(folder)?;
        if entry.mount.container != mount.container {
            return Err(Fault::INVAL);
        }
        Ok(Self { mount, directory: entry.folder()?, path: entry.path.borrow().clone() })
    }

    pub fn path_of(&self, name: &[u8]) -> Vec<u8> {
        [&self.path, &b"/"[..], name].concat()
    }

    /// Fails if its path leads elsewhere by now.
    pub async fn check_path(&self) -> Result<(), Fault> {
        let found = self.mount.fs.open_directory(self.path_of(b"")).await?;
        if found.object() == self.directory.object() { Ok(()) } else { Err(Fault::NONEXIST) }
    }

    /// Removes an entry; a folder with entries only with `force`.
    pub async fn remove(&self, name: &[u8], force: bool, object: &Out<[u64; 2]>) -> Result<(), Fault> {
        self.mount.check_writable()?;
        if object.is_wanted() {
            object.set(object_id(self.directory.peek(name).await?.object));
        }
        match self.directory.unlink(name).await {
            Err(FsError::IsADirectory(_)) => {}
            removed => return Ok(removed?),
        }
        match self.directory.rmdir(name).await {
            Err(FsError::NotEmpty(_)) if force => Ok(self.directory.remove_tree(name).await.map(drop)?),
            removed => Ok(removed?),
        }
    }
}

/// A name within a folder.
///
/// # Safety
///
/// It is null, or ends with a zero.
pub unsafe fn entry_name(name: *const c_char) -> Result<Vec<u8>, Fault> {
    // SAFETY: the caller says so.
    let name = unsafe { memory::bytes(name) }?;
    if name.is_empty() || name.contains(&b'/') { Err(Fault::INVAL) } else { Ok(name) }
}

/// The same where null means the folder itself.
///
/// # Safety
///
/// As for [`entry_name`].
pub unsafe fn entry_or_folder(name: *const c_char) -> Result<Option<Vec<u8>>, Fault> {
    // SAFETY: the caller says so.
    (!name.is_null()).then(|| unsafe { entry_name(name) }).transpose()
}

#[unsafe(no_mangle)]
unsafe extern "C" fn dfs_mkdir(mount: u64, parent: u64, name: *const c_char, mode: u32, class: u32) -> c_int {
    wait(Style::Posix, || {
        // SAFETY: C says that it is a string.
        let name = unsafe { entry_name(name) }?;
        // All folders of a container have one class; another one has to be right all the same.
        classes::class_of(class)?;
        Ok(async move |world: Rc<World>| {
            let folder = Folder::of(&world, mount, parent)?;
            folder.mount.check_writable()?;
            folder.directory.mkdir_and_stat(&name, daos::own_attributes(&folder.mount.fs, mode)).await?;
            Ok(())
        })
    })
}

/// What C is told of the object of an entry: its type, and 120 bits that differ from those of others.
pub fn object_id(object: ObjectId) -> [u64; 2] {
    let (high, middle, low) = object.in_span(0).to_parts();
    [low, high >> 56 << 56 | middle << 8 >> 8]
}

#[unsafe(no_mangle)]
unsafe extern "C" fn dfs_remove(
    mount: u64,
    parent: u64,
    name: *const c_char,
    force: bool,
    object: *mut [u64; 2],
) -> c_int {
    wait(Style::Posix, || {
        // SAFETY: C says that it is a string.
        let name = unsafe { entry_name(name) }?;
        let object = Out::wanted(object);
        Ok(async move |world: Rc<World>| {
            Folder::of(&world, mount, parent)?.remove(&name, force, &object).await
        })
    })
}

#[unsafe(no_mangle)]
unsafe extern "C" fn dfs_move(
    mount: u64,
    parent: u64,
    name: *const c_char,
    new_parent: u64,
    new_name: *const c_char,
    object: *mut [u64; 2],
) -> c_int {
    wait(Style::Posix, || {
        // SAFETY: C says that they are strings.
        let (name, new_name) = unsafe { (entry_name(name)?, entry_name(new_name)?) };
        let object = Out::wanted(object);
        Ok(async move |world: Rc<World>| {
            let (from, to) = (Folder::of(&world, mount, parent)?, Folder::of(&world, mount, new_parent)?);
            from.mount.check_writable()?;
            if object.is_wanted() {
                // Of what is replaced.
                object.set(match to.directory.peek(&new_name).await {
                    Ok(inode) => object_id(inode.object),
                    Err(FsError::NotFound(_)) => [0; 2],
                    Err(error) => return Err(error.into()),
                });
            }
            let fs = &from.mount.fs;
            let moved = match from.mount.is_timed {
                true => {
                    let way = if to.path.is_empty() { b"/" } else { &to.path[..] };
                    let (from, to) = ((&from.directory, &name[..]), (&to.directory, &new_name[..]));
                    fs.rename_between(from, to, way, true).await
                }
                false => {
                    from.check_path().await?;
                    to.check_path().await?;
                    fs.rename(from.path_of(&name), to.path_of(&new_name)).await
                }
            };
            match moved {
                Err(FsError::IsADirectory(_)) => Err(Fault::INVAL),
                moved => Ok(moved?),
            }
        })
    })
}

#[unsafe(no_mangle)]
unsafe extern "C" fn dfs_exchange(
    mount: u64,
    parent: u64,
    name: *const c_char,
    other_parent: u64,
    other_name: *const c_char,
) -> c_int {
    wait(Style::Posix, || {
        // SAFETY: C says that they are strings.
        let (name, other_name) = unsafe { (entry_name(name)?, entry_name(other_name)?) };
        Ok(async move |world: Rc<World>| {
            let (one, other) = (Folder::of(&world, mount, parent)?, Folder::of(&world, mount, other_parent)?);
            one.mount.check_writable()?;
            for folder in [&one, &other] {
                folder.check_path().await?;
            }
            let paths = (one.path_of(&name), other.path_of(&other_name));
            Ok(one.mount.fs.rename_with(paths.0, paths.1, RenameMode::Exchange).await?)
        })
    })
}
