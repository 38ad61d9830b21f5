//! Files, folders and links that are open.

use std::{
    cell::RefCell,
    collections::BTreeMap,
    ffi::{c_char, c_int},
    rc::Rc,
};

use daos::{
    ClientEnv, FsError, ObjectId, Objects,
    fs::{self, Attributes, FileOptions, FilePlace, FileType, Inode, Kind, OpenFlags, Opened, Timestamp},
};
use serde::{Deserialize, Serialize};

use crate::{
    calls::wait,
    classes,
    fault::{Fault, Style},
    folders::{Folder, entry_name, entry_or_folder},
    global::{Parcel, unpack},
    listings::Listing,
    memory::{self, Out, Piece},
    mounts::{Mount, writes},
    subjects::{Place, What, split},
    world::World,
};

pub type File = fs::File<Objects<ClientEnv>>;
pub type Directory = fs::Directory<Objects<ClientEnv>>;
type Found = (Opened<Objects<ClientEnv>>, Inode);

/// An open file, folder or link: `dfs_obj_t`.
pub struct Entry {
    pub mount: Rc<Mount>,
    /// `None` once it is closed.
    what: RefCell<Option<What>>,
    /// The way to it when it was opened; empty for a file that another process has told of.
    pub path: RefCell<Vec<u8>>,
    is_writable: bool,
    /// Type and permissions when it was opened.
    mode: u32,
    /// Listings of a folder that have not ended.
    pub listings: RefCell<BTreeMap<u64, Listing>>,
}

impl Entry {
    fn new(mount: &Rc<Mount>, (what, mode): (What, u32), path: Vec<u8>, flags: c_int) -> Result<Self, Fault> {
        if writes(flags) {
            mount.check_writable()?;
        }
        let (mount, what, path) = (mount.clone(), RefCell::new(Some(what)), RefCell::new(path));
        Ok(Self { mount, what, path, is_writable: writes(flags), mode, listings: RefCell::default() })
    }

    pub fn what(&self) -> Result<What, Fault> {
        self.what.borrow().clone().ok_or(Fault::NO_HDL)
    }

    pub fn file(&self) -> Result<File, Fault> {
        match self.what()? {
            What::File(file) => Ok(file),
            _ => Err(Fault::INVAL),
        }
    }

    pub fn check_writable(&self) -> Result<(), Fault> {
        if self.is_writable { Ok(()) } else { Err(Fault::NO_PERM) }
    }

    /// The file, if it may be changed.
    pub fn file_to_change(&self) -> Result<File, Fault> {
        self.check_writable()?;
        self.file()
    }

    pub fn folder(&self) -> Result<Directory, Fault> {
        match self.what()? {
            What::Folder(directory) => Ok(directory),
            _ => Err(Fault::NOTDIR),
        }
    }

    /// Takes in a clone of its folder that has changed.
    pub fn keep_folder(&self, directory: Directory) {
        if let Some(What::Folder(own)) = &mut *self.what.borrow_mut() {
            *own = directory;
        }
    }

    pub async fn close(&self) -> Result<(), Fault> {
        // Taken out first: the last one to close a file tidies up.
        let Some(What::File(file)) = self.what.take() else { return Ok(()) };
        match file.close().await {
            Err(FsError::NotFound(_)) => Ok(()),
            closed => Ok(closed?),
        }
    }
}

/// `st_mode`, with the true type of pipes, sockets and devices.
pub fn mode_of(inode: &Inode) -> u32 {
    inode.kind().mode_bits() | inode.permissions
}

/// What C calls `struct stat`.
pub fn stat_of(inode: &Inode, stored_bytes: u64) -> libc::stat {
    // SAFETY: all of it are numbers.
    let mut stat: libc::stat = unsafe { std::mem::zeroed() };
    stat.st_mode = mode_of(inode);
    stat.st_ino = inode.number();
    stat.st_nlink = inode.links().into();
    stat.st_rdev = inode.device();
    (stat.st_uid, stat.st_gid) = (inode.uid, inode.gid);
    stat.st_size = inode.size.cast_signed();
    stat.st_blocks = stored_bytes.div_ceil(512).cast_signed();
    stat.st_blksize = inode.block_bytes().into();
    let split = |time: Timestamp| (time.seconds, i64::from(time.nanoseconds));
    (stat.st_atime, stat.st_atime_nsec) = split(inode.access_time());
    (stat.st_mtime, stat.st_mtime_nsec) = split(inode.modification_time());
    (stat.st_ctime, stat.st_ctime_nsec) = split(inode.change_time());
    stat
}

/// The mode and the options that a call asks for. [`Mount::own`] adds the rest.
pub fn requested(mode: u32, options: FileOptions) -> Attributes {
    Attributes { options, ..Attributes::new(mode, 0, 0) }
}

impl Mount {
    /// The attributes of what this process makes here.
    pub fn own(&self, requested: Attributes) -> Attributes {
        Attributes {
            options: self.fitted(requested.options),
            ..daos::own_attributes(&self.fs, requested.permissions)
        }
    }
}

/// Where an open entry and what there is to know of it go.
struct Answer {
    entry: Out<u64>,
    mode: Out<u32>,
    stat: Out<libc::stat>,
}

impl Answer {
    fn at(entry: *mut u64, mode: *mut u32, stat: *mut libc::stat) -> Result<Self, Fault> {
        Ok(Self { entry: Out::needed(entry)?, mode: Out::wanted(mode), stat: Out::wanted(stat) })
    }

    /// Keeps what was found in a folder, or at a path from the root.
    async fn fill(
        &self,
        world: &World,
        mount: &Rc<Mount>,
        (found, inode): Found,
        (path, flags): (Vec<u8>, c_int),
        link: impl FnOnce() -> (Directory, Vec<u8>),
    ) -> Result<(), Fault> {
        let what = match found {
            Opened::File(file) => What::File(file),
            Opened::Directory(directory) => What::Folder(directory),
            Opened::Symlink => {
                let (directory, name) = link();
                What::Link(directory, name, inode.object)
            }
        };
        self.mode.set(mode_of(&inode));
        if self.stat.is_wanted() {
            self.stat.set(what.stat_of(&inode).await?);
        }
        self.entry
            .set(world.keep(mount.container, Entry::new(mount, (what, mode_of(&inode)), path, flags)?)?);
        Ok(())
    }
}

/// Refuses to open a protected file for writing, and empties one with `O_TRUNC`.
async fn truncated((opened, mut inode): Found, flags: c_int) -> Result<Found, Fault> {
    let truncate = flags & libc::O_TRUNC != 0;
    if let Opened::File(file) = &opened
        && writes(flags)
        && (truncate || inode.kind() == Kind::File)
    {
        file.apply_flags(OpenFlags { write: true, truncate, ..OpenFlags::default() }).await?;
        inode.size = if truncate { 0 } else { inode.size };
    }
    Ok((opened, inode))
}

/// Applies the flags of a lookup to what it has found.
async fn looked_up(mount: &Mount, found: Found, flags: c_int) -> Result<Found, Fault> {
    if writes(flags) {
        mount.check_writable()?;
    }
    match truncated(found, flags).await? {
        // Its times and blocks have changed, too.
        (Opened::File(file), _) if flags & libc::O_TRUNC != 0 => {
            let inode = file.stat().await?;
            Ok((Opened::File(file), inode))
        }
        found => Ok(found),
    }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn dfs_lookup(
    mount: u64,
    path: *const c_char,
    flags: c_int,
    entry: *mut u64,
    mode: *mut u32,
    stat: *mut libc::stat,
) -> c_int {
    wait(Style::Posix, || {
        // SAFETY: C says that it is a string.
        let path = unsafe { memory::bytes(path) }?;
        let answer = Answer::at(entry, mode, stat)?;
        Ok(async move |world: Rc<World>| {
            let mount = world.get::<Mount>(mount)?;
            let path = mount.path(&path)?;
            let follows = flags & libc::O_NOFOLLOW == 0;
            let found = match answer.stat.is_wanted() {
                true => mount.fs.open_any(&path, follows).await?,
                false => mount.fs.open_and_peek(&path, follows).await?,
            };
            let link = match found.0 {
                Opened::Symlink => {
                    let Place { folder, name, .. } = Place::within(&mount, &path).await?;
                    Some((folder.directory, name.ok_or(Fault::INVAL)?))
                }
                _ => None,
            };
            let found = looked_up(&mount, found, flags).await?;
            answer.fill(&world, &mount, found, (path, flags), || link.expect("it is one")).await
        })
    })
}

#[unsafe(no_mangle)]
unsafe extern "C" fn dfs_lookup_rel(
    mount: u64,
    parent: u64,
    name: *const c_char,
    flags: c_int,
    entry: *mut u64,
    mode: *mut u32,
    stat: *mut libc::stat,
) -> c_int {
    wait(Style::Posix, || {
        // SAFETY: C says that it is a string.
        let name = unsafe { entry_name(name) }?;
        let answer = Answer::at(entry, mode, stat)?;
        Ok(async move |world: Rc<World>| {
            let folder = Folder::of(&world, mount, parent)?;
            let path = folder.path_of(&name);
            let mut found = folder.directory.open_any(&name).await?;
            if matches!(found.0, Opened::Symlink) && flags & libc::O_NOFOLLOW == 0 {
                let link = Place { folder: folder.clone(), name: Some(name.clone()), has_slash: false };
                found = match link.followed(true).await? {
                    Place { folder, name: Some(name), .. } => folder.directory.open_any(&name).await?,
                    Place { folder: Folder { directory, .. }, .. } => {
                        let inode = directory.own_inode().await?;
                        (Opened::Directory(directory), inode)
                    }
                };
            }
            let found = looked_up(&folder.mount, found, flags).await?;
            answer
                .fill(&world, &folder.mount, found, (path, flags), || (folder.directory.clone(), name))
                .await
        })
    })
}

/// What `dfs_open` opens or makes.
#[derive(Clone)]
struct Wanted {
    /// `None`: whatever is there, or else a new file.
    file_type: Option<FileType>,
    attributes: Attributes,
    flags: c_int,
    /// Of a link.
    target: Vec<u8>,
    /// A link is refused with `ELOOP`, for the caller to follow it.
    follows: bool,
}

impl Wanted {
    /// # Safety
    ///
    /// The target is null, or ends with a zero.
    unsafe fn new(
        (mode, flags): (u32, c_int),
        options: FileOptions,
        target: *const c_char,
    ) -> Result<Self, Fault> {
        let file_type = match mode & libc::S_IFMT {
            0 => None,
            libc::S_IFREG => Some(FileType::File),
            libc::S_IFDIR => Some(FileType::Directory),
            libc::S_IFLNK => Some(FileType::Symlink),
            _ => return Err(Fault::INVAL),
        };
        if flags & libc::O_APPEND != 0 {
            return Err(Fault::NOTSUPPORTED);
        }
        let makes_link = file_type == Some(FileType::Symlink) && flags & libc::O_CREAT != 0;
        // SAFETY: the caller says so.
        let target = if makes_link { unsafe { memory::bytes(target) }? } else { Vec::new() };
        Ok(Self { file_type, attributes: requested(mode, options), flags, target, follows: false })
    }

    /// Opens it under a name, and gives it to the caller.
    async fn keep(
        mut self,
        world: &World,
        (folder, name): (Folder, Vec<u8>),
        answer: &Answer,
    ) -> Result<(), Fault> {
        if self.flags & libc::O_CREAT != 0 || writes(self.flags) {
            folder.mount.check_writable()?;
        }
        if self.flags & libc::O_CREAT != 0 {
            self.attributes = folder.mount.own(self.attributes);
        }
        let found = self.open(&folder.directory, &name).await?;
        let path = folder.path_of(&name);
        answer
            .fill(world, &folder.mount, found, (path, self.flags), || (folder.directory.clone(), name))
            .await
    }

    async fn make(&self, folder: &Directory, name: &[u8]) -> Result<Found, FsError> {
        match self.file_type.unwrap_or(FileType::File) {
            FileType::File => {
                let (file, inode) = folder.create_and_stat(name, self.attributes).await?;
                Ok((Opened::File(file), inode))
            }
            FileType::Directory => {
                let inode = folder.mkdir_and_stat(name, self.attributes).await?;
                Ok((Opened::Directory(folder.child(name, &inode)?), inode))
            }
            FileType::Symlink => {
                Ok((Opened::Symlink, folder.symlink(name, &self.target, self.attributes).await?))
            }
        }
    }

    async fn open(&self, folder: &Directory, name: &[u8]) -> Result<Found, Fault> {
        let (makes, may_exist) = (self.flags & libc::O_CREAT != 0, self.flags & libc::O_EXCL == 0);
        if makes && may_exist && self.file_type.is_none_or(|wanted| wanted == FileType::File) {
            let (opened, inode, is_new) = folder.create_or_open(name, self.attributes).await?;
            return if is_new { Ok((opened, inode)) } else { self.take((opened, inode)).await };
        }
        loop {
            if makes {
                match self.make(folder, name).await {
                    Err(FsError::Exists(_)) if may_exist => {}
                    made => return Ok(made?),
                }
            }
            match folder.open_and_peek(name).await {
                // Somebody has removed it meanwhile.
                Err(FsError::NotFound(_)) if makes => {}
                found => return self.take(found?).await,
            }
        }
    }

    /// Applies type and flags to what was there already. Its size may be more than its inode says.
    async fn take(&self, found: Found) -> Result<Found, Fault> {
        if self.follows && found.1.file_type == FileType::Symlink {
            return Err(Fault::Posix(libc::ELOOP));
        }
        if self.file_type.is_some_and(|wanted| found.1.file_type != wanted) {
            return Err(Fault::INVAL);
        }
        truncated(found, self.flags).await
    }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn dfs_open(
    mount: u64,
    parent: u64,
    name: *const c_char,
    mode: u32,
    flags: c_int,
    class: u32,
    chunk_bytes: u64,
    target: *const c_char,
    entry: *mut u64,
) -> c_int {
    wait(Style::Posix, || {
        if mode & libc::S_IFMT == 0 {
            return Err(Fault::INVAL);
        }
        // SAFETY: C says that they are strings.
        let (wanted, name) = unsafe {
            (Wanted::new((mode, flags), classes::options(class, chunk_bytes)?, target)?, entry_name(name)?)
        };
        let answer = Answer::at(entry, std::ptr::null_mut(), std::ptr::null_mut())?;
        Ok(async move |world: Rc<World>| {
            wanted.keep(&world, (Folder::of(&world, mount, parent)?, name), &answer).await
        })
    })
}

#[unsafe(no_mangle)]
unsafe extern "C" fn dfs_sys_open(
    mount: u64,
    path: *const c_char,
    mode: u32,
    flags: c_int,
    class: u32,
    chunk_bytes: u64,
    target: *const c_char,
    entry: *mut u64,
) -> c_int {
    const ONLY_NEW: c_int = libc::O_CREAT | libc::O_EXCL;
    wait(Style::Posix, || {
        // SAFETY: C says that they are strings.
        let (wanted, path) = unsafe {
            (Wanted::new((mode, flags), classes::options(class, chunk_bytes)?, target)?, memory::bytes(path)?)
        };
        let answer = Answer::at(entry, std::ptr::null_mut(), std::ptr::null_mut())?;
        let is_only_new = flags & ONLY_NEW == ONLY_NEW;
        let follows =
            flags & libc::O_NOFOLLOW == 0 && !is_only_new && wanted.file_type != Some(FileType::Symlink);
        Ok(async move |world: Rc<World>| {
            let makes_file = flags & libc::O_CREAT != 0 && wanted.file_type != Some(FileType::Directory);
            let (wanted, place) = (Wanted { follows, ..wanted }, Place::of_path(&world, mount, &path).await?);
            // Few names are links, and the open tells that without a further request.
            if let Place { folder, name: Some(name), has_slash: false } = &place {
                match wanted.clone().keep(&world, (folder.clone(), name.clone()), &answer).await {
                    Err(Fault::Posix(libc::ELOOP)) => {}
                    kept => return kept,
                }
            }
            match place.followed_to_make(follows, makes_file).await? {
                Place { folder, name: Some(name), .. } => wanted.keep(&world, (folder, name), &answer).await,
                _ if is_only_new => Err(Fault::EXIST),
                _ if wanted.file_type.is_some_and(|wanted| wanted != FileType::Directory) => {
                    Err(Fault::INVAL)
                }
                Place { folder: Folder { mount, directory, path }, .. } => {
                    let mode = directory.own_inode().await?.mode();
                    let opened = Entry::new(&mount, (What::Folder(directory), mode), path, flags)?;
                    answer.entry.set(world.keep(mount.container, opened)?);
                    Ok(())
                }
            }
        })
    })
}

#[unsafe(no_mangle)]
unsafe extern "C" fn dfs_dup(_mount: u64, entry: u64, flags: c_int, copy: *mut u64) -> c_int {
    wait(Style::Posix, || {
        let copy = Out::needed(copy)?;
        Ok(async move |world: Rc<World>| {
            let entry = world.get::<Entry>(entry)?;
            let new =
                Entry::new(&entry.mount, (entry.what()?, entry.mode), entry.path.borrow().clone(), flags)?;
            copy.set(world.keep(entry.mount.container, new)?);
            Ok(())
        })
    })
}

#[unsafe(no_mangle)]
extern "C" fn dfs_release(entry: u64) -> c_int {
    wait(Style::Posix, || Ok(async move |world: Rc<World>| world.release::<Entry>(entry)?.close().await))
}

#[unsafe(no_mangle)]
extern "C" fn dfs_sys_close(entry: u64) -> c_int {
    dfs_release(entry)
}

#[unsafe(no_mangle)]
unsafe extern "C" fn dfs_update_parent(entry: u64, sibling: u64, name: *const c_char) -> c_int {
    wait(Style::Posix, || {
        // SAFETY: C says that it is a string.
        let name = unsafe { entry_or_folder(name) }?;
        Ok(async move |world: Rc<World>| {
            let (entry, sibling) = (world.get::<Entry>(entry)?, world.get::<Entry>(sibling)?);
            let name =
                name.or_else(|| split(&entry.path.borrow()).1.map(<[u8]>::to_vec)).ok_or(Fault::INVAL)?;
            let way = sibling.path.borrow().clone();
            let (Place { folder, name: Some(_), .. }, true) =
                (Place::within(&entry.mount, &way).await?, entry.mount.container == sibling.mount.container)
            else {
                return Err(Fault::INVAL);
            };
            entry.path.replace(folder.path_of(&name));
            entry.what.replace(Some(match entry.what()? {
                What::Folder(directory) => What::Folder(directory.moved(&folder.directory, &name)),
                What::Link(.., object) => What::Link(folder.directory, name, object),
                // It follows its name by itself.
                file => file,
            }));
            Ok(())
        })
    })
}

/// What other processes need to open the same file. A folder has its path as `name`.
#[derive(Serialize, Deserialize)]
struct Global {
    folder: ObjectId,
    name: Vec<u8>,
    file: ObjectId,
    is_writable: bool,
    mode: u32,
}

#[unsafe(no_mangle)]
unsafe extern "C" fn dfs_obj_local2global(_mount: u64, entry: u64, global: *mut Piece) -> c_int {
    wait(Style::Posix, || {
        // SAFETY: it is there while this lasts.
        let parcel = unsafe { Parcel::at(global) }?;
        Ok(async move |world: Rc<World>| {
            let entry = world.get::<Entry>(entry)?;
            let FilePlace { directory, name, object } = match entry.what()? {
                What::File(file) => {
                    // It may have moved since.
                    file.stat().await?;
                    file.place().ok_or(Fault::NONEXIST)?
                }
                What::Folder(folder) => FilePlace {
                    directory: folder.object(),
                    name: entry.path.borrow().clone(),
                    object: folder.object(),
                },
                What::Child(..) | What::Link(..) => return Err(Fault::INVAL),
            };
            let (is_writable, mode) = (entry.is_writable, entry.mode);
            parcel.fill(&Global { folder: directory, name, file: object, is_writable, mode })
        })
    })
}

#[unsafe(no_mangle)]
unsafe extern "C" fn dfs_obj_global2local(mount: u64, flags: c_int, global: Piece, entry: *mut u64) -> c_int {
    wait(Style::Posix, || {
        // SAFETY: it is there while this lasts.
        let global: Global = unsafe { unpack(global) }?;
        let entry = Out::needed(entry)?;
        Ok(async move |world: Rc<World>| {
            let mount = world.get::<Mount>(mount)?;
            let (what, path) = if global.mode & libc::S_IFMT == libc::S_IFDIR {
                let folder = mount.fs.open_directory([&global.name[..], b"/"].concat()).await?;
                if folder.object() != global.file {
                    return Err(Fault::NONEXIST);
                }
                (What::Folder(folder), global.name)
            } else {
                let place = FilePlace { directory: global.folder, name: global.name, object: global.file };
                (What::File(mount.fs.open_placed(&place).await?), Vec::new())
            };
            // No flags inherit those of the other process.
            let flags = if global.is_writable { libc::O_RDWR } else { flags };
            let new = Entry::new(&mount, (what, global.mode), path, flags)?;
            entry.set(world.keep(mount.container, new)?);
            Ok(())
        })
    })
}

#[unsafe(no_mangle)]
unsafe extern "C" fn dfs_ostat(_mount: u64, entry: u64, stat: *mut libc::stat) -> c_int {
    wait(Style::Posix, || {
        let stat = Out::needed(stat)?;
        Ok(async move |world: Rc<World>| {
            stat.set(world.get::<Entry>(entry)?.what()?.full_stat().await?);
            Ok(())
        })
    })
}

#[unsafe(no_mangle)]
unsafe extern "C" fn dfs_get_mode(entry: u64, mode: *mut u32) -> c_int {
    wait(Style::Posix, || {
        let mode = Out::needed(mode)?;
        Ok(async move |world: Rc<World>| {
            mode.set(world.get::<Entry>(entry)?.mode);
            Ok(())
        })
    })
}
