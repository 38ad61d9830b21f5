//! Folders and their entries.

use std::{
    collections::VecDeque,
    ffi::{c_char, c_int},
    rc::Rc,
};

use daos::{
    Anchor, FsError,
    fs::{FileType, Inode},
};
use rustix::process::{getgid, getgroups, getuid};

use crate::{
    calls::wait,
    classes,
    fault::{Fault, Style},
    files::{Directory, Entry, own_attributes, stat_of},
    library::new_number,
    memory::{self, Out},
    mounts::Mount,
    world::World,
};

/// Names that are asked for at once.
const PAGE_NAMES: u32 = 512;

/// A folder in which a call does something.
pub struct Folder {
    pub mount: Rc<Mount>,
    pub directory: Directory,
    path: Vec<u8>,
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
        Ok(Self { mount, directory: entry.folder()?, path: entry.path.clone() })
    }

    pub fn path_of(&self, name: &[u8]) -> Vec<u8> {
        [&self.path, &b"/"[..], name].concat()
    }

    /// Attributes of an entry, or of the folder itself.
    async fn stat(&self, name: Option<&[u8]>) -> Result<Inode, Fault> {
        Ok(match name {
            Some(name) => self.directory.stat(name).await?,
            None => self.directory.own_inode().await?,
        })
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
unsafe fn entry_or_folder(name: *const c_char) -> Result<Option<Vec<u8>>, Fault> {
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
        let attributes = own_attributes(mode);
        Ok(async move |world: Rc<World>| {
            let folder = Folder::of(&world, mount, parent)?;
            folder.mount.check_writable()?;
            folder.directory.mkdir_and_stat(&name, attributes).await?;
            Ok(())
        })
    })
}

/// What C is told of the object of an entry: its type, and 120 bits that differ from those of others.
fn object_id(inode: &Inode) -> [u64; 2] {
    let (high, middle, low) = inode.object.in_span(0).to_parts();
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
            let folder = Folder::of(&world, mount, parent)?;
            folder.mount.check_writable()?;
            if object.is_wanted() {
                object.set(object_id(&folder.directory.peek(&name).await?));
            }
            match folder.directory.unlink(&name).await {
                Err(FsError::IsADirectory(_)) => {}
                removed => return Ok(removed?),
            }
            match folder.directory.rmdir(&name).await {
                Err(FsError::NotEmpty(_)) if force => {
                    Ok(folder.directory.remove_tree(&name).await.map(drop)?)
                }
                removed => Ok(removed?),
            }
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
                    Ok(inode) => object_id(&inode),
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
                false => fs.rename(from.path_of(&name), to.path_of(&new_name)).await,
            };
            match moved {
                Err(FsError::IsADirectory(_)) => Err(Fault::INVAL),
                moved => Ok(moved?),
            }
        })
    })
}

#[unsafe(no_mangle)]
unsafe extern "C" fn dfs_stat(mount: u64, parent: u64, name: *const c_char, stat: *mut libc::stat) -> c_int {
    wait(Style::Posix, || {
        // SAFETY: C says that it is a string.
        let name = unsafe { entry_or_folder(name) }?;
        let stat = Out::needed(stat)?;
        Ok(async move |world: Rc<World>| {
            let inode = Folder::of(&world, mount, parent)?.stat(name.as_deref()).await?;
            stat.set(stat_of(&inode));
            Ok(())
        })
    })
}

/// Whether this process may do what a mask of `access` says.
fn permits(inode: &Inode, mask: c_int) -> bool {
    const EXECUTE: u32 = 1;
    let wanted = mask.cast_unsigned() & 7;
    if getuid().is_root() {
        let is_executable = inode.file_type == FileType::Directory || inode.permissions & 0o111 != 0;
        return wanted & EXECUTE == 0 || is_executable;
    }
    let is_group = |gid: u32| {
        getgid().as_raw() == gid || getgroups().unwrap_or_default().iter().any(|group| group.as_raw() == gid)
    };
    let shift = match inode {
        inode if inode.uid == getuid().as_raw() => 6,
        inode if is_group(inode.gid) => 3,
        _ => 0,
    };
    inode.permissions >> shift & wanted == wanted
}

#[unsafe(no_mangle)]
unsafe extern "C" fn dfs_access(mount: u64, parent: u64, name: *const c_char, mask: c_int) -> c_int {
    wait(Style::Posix, || {
        // SAFETY: C says that it is a string.
        let name = unsafe { entry_or_folder(name) }?;
        Ok(async move |world: Rc<World>| {
            let folder = Folder::of(&world, mount, parent)?;
            if mask & libc::W_OK != 0 {
                folder.mount.check_writable()?;
            }
            let mut inode = folder.stat(name.as_deref()).await?;
            if let (FileType::Symlink, Some(name)) = (inode.file_type, &name) {
                inode = folder.mount.fs.stat(folder.path_of(name)).await?;
            }
            if permits(&inode, mask) { Ok(()) } else { Err(Fault::Posix(libc::EACCES)) }
        })
    })
}

/// Names of a folder that were asked for and not given yet.
pub struct Listing {
    names: VecDeque<Vec<u8>>,
    /// Where to go on; `None` at the end.
    next: Option<Anchor>,
}

/// `daos_anchor_t`.
#[repr(C)]
#[derive(Clone, Copy)]
struct Place {
    kind: u16,
    shard: u16,
    flags: u32,
    listing: u64,
    rest: [u8; 104],
}

const AT_BEGINNING: u16 = 0;
const WITHIN: u16 = 2;
const AT_END: u16 = 3;

impl Listing {
    async fn take(&mut self, directory: &Directory, names_max: usize) -> Result<Vec<Vec<u8>>, FsError> {
        while self.names.len() < names_max
            && let Some(from) = self.next.take()
        {
            let page = match directory.list(&from, PAGE_NAMES).await {
                Ok(page) => page,
                Err(error) => {
                    self.next = Some(from);
                    return Err(error);
                }
            };
            self.names.extend(page.items);
            self.next = page.next;
        }
        let count = self.names.len().min(names_max);
        Ok(self.names.drain(..count).collect())
    }
}

/// Room for entries that a listing gives.
struct Room {
    entries: *mut libc::dirent,
    count: u32,
}

// SAFETY: the caller leaves this memory to one call until that is done.
unsafe impl Send for Room {}

impl Room {
    fn fill(&self, names: &[Vec<u8>]) {
        assert!(names.len() <= self.count as usize, "no more were asked for");
        for (index, name) in names.iter().enumerate() {
            // SAFETY: the caller has room for `count` entries, and a name has at most 255 bytes.
            unsafe {
                let place = &raw mut (*self.entries.add(index)).d_name;
                let place = place.cast::<u8>();
                place.copy_from_nonoverlapping(name.as_ptr(), name.len());
                place.add(name.len()).write(0);
            }
        }
    }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn dfs_readdir(
    _mount: u64,
    folder: u64,
    anchor: *mut Place,
    count: *mut u32,
    entries: *mut libc::dirent,
) -> c_int {
    wait(Style::Posix, || {
        if anchor.is_null() || count.is_null() || entries.is_null() {
            return Err(Fault::INVAL);
        }
        // SAFETY: they are there, and say what is asked for.
        let (mut place, count_max) = unsafe { (anchor.read_unaligned(), count.read_unaligned()) };
        let (anchor, count) = (Out::needed(anchor)?, Out::needed(count)?);
        let room = Room { entries, count: count_max };
        Ok(async move |world: Rc<World>| {
            let entry = world.get::<Entry>(folder)?;
            let directory = entry.folder()?;
            let known = entry.listings.borrow_mut().remove(&place.listing);
            let mut listing = match place.kind {
                AT_BEGINNING => Listing { names: VecDeque::new(), next: Some(Anchor::default()) },
                WITHIN => known.ok_or(Fault::INVAL)?,
                _ => {
                    count.set(0);
                    return Ok(());
                }
            };
            let names = listing.take(&directory, count_max as usize).await;
            let is_end = names.is_ok() && listing.names.is_empty() && listing.next.is_none();
            if place.kind == AT_BEGINNING {
                place.listing = new_number();
            }
            place.kind = if is_end { AT_END } else { WITHIN };
            if !is_end {
                entry.listings.borrow_mut().insert(place.listing, listing);
            }
            anchor.set(place);
            let names = names?;
            room.fill(&names);
            count.set(names.len() as u32);
            Ok(())
        })
    })
}
