//! Listing folders: by anchors, and as streams.

use std::{
    cell::{Cell, UnsafeCell},
    collections::VecDeque,
    ffi::{c_char, c_int, c_void},
    rc::Rc,
    sync::mpsc::channel,
};

use daos::{
    Anchor, FsError,
    class::{Groups, Schema},
};
use daos_xstream::join_all;

use crate::{
    calls::{guarded, wait},
    fault::{Fault, Style},
    files::{Directory, Entry, stat_of},
    folders::entry_name,
    library::new_number,
    memory::{self, Out, Outs},
    subjects::Place,
    world::World,
};

/// Names that are asked for at once.
const PAGE_NAMES: u32 = 512;

/// Names of a folder that were asked for and not given yet.
pub struct Listing {
    names: VecDeque<Vec<u8>>,
    /// Where to go on; `None` at the end.
    next: Option<Anchor>,
}

/// `daos_anchor_t`.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct Position {
    pub kind: u16,
    shard: u16,
    flags: u32,
    /// Within a folder, the number of its listing.
    pub number: u64,
    rest: [u8; 104],
}

pub const AT_BEGINNING: u16 = 0;
pub const WITHIN: u16 = 2;
pub const AT_END: u16 = 3;

impl Position {
    pub fn new(kind: u16, number: u64) -> Self {
        Self { kind, shard: 0, flags: 0, number, rest: [0; 104] }
    }

    /// A place that these bytes describe, if there is room for them.
    pub fn holding(bytes: &[u8]) -> Option<Self> {
        let mut position = Self { flags: bytes.len() as u32, ..Self::new(WITHIN, 0) };
        position.rest.get_mut(..bytes.len())?.copy_from_slice(bytes);
        Some(position)
    }

    /// Those bytes.
    pub fn held(&self) -> Result<&[u8], Fault> {
        self.rest.get(..self.flags as usize).ok_or(Fault::INVAL)
    }
}

impl Listing {
    fn new() -> Self {
        Self { names: VecDeque::new(), next: Some(Anchor::default()) }
    }

    async fn take(&mut self, directory: &Directory, names_max: usize) -> Result<Vec<Vec<u8>>, FsError> {
        while self.names.len() < names_max
            && let Some(from) = &self.next
        {
            let page = directory.list(from, PAGE_NAMES).await?;
            self.names.extend(page.items);
            self.next = page.next;
        }
        let count = self.names.len().min(names_max);
        Ok(self.names.drain(..count).collect())
    }
}

/// The next names of an open folder, as a program asks for them.
struct Step {
    folder: u64,
    from: Position,
    anchor: Out<Position>,
    names_max: usize,
}

impl Step {
    /// Also returns the place for the number of names.
    ///
    /// # Safety
    ///
    /// Anchor and count are null, or there.
    unsafe fn new(folder: u64, anchor: *mut Position, count: *mut u32) -> Result<(Self, Out<u32>), Fault> {
        // SAFETY: the caller says so.
        let ((from, anchor), (names_max, count)) =
            unsafe { (memory::in_and_out(anchor)?, memory::in_and_out(count)?) };
        Ok((Self { folder, from, anchor, names_max: names_max as usize }, count))
    }

    /// Has `finish` turn the names into the answer. If anything fails, the same anchor gives the same names again.
    async fn run<R>(
        self,
        world: &World,
        finish: impl AsyncFnOnce(&Directory, &[Vec<u8>]) -> Result<R, Fault>,
    ) -> Result<R, Fault> {
        let entry = world.get::<Entry>(self.folder)?;
        let directory = entry.folder()?;
        let (number, mut listing) = match self.from.kind {
            AT_BEGINNING => (new_number(), Listing::new()),
            WITHIN => {
                (self.from.number, entry.listings.borrow_mut().remove(&self.from.number).ok_or(Fault::INVAL)?)
            }
            _ => return finish(&directory, &[]).await,
        };
        let answer = async {
            let names = listing.take(&directory, self.names_max).await?;
            let answer = finish(&directory, &names).await;
            if answer.is_err() {
                names.into_iter().rev().for_each(|name| listing.names.push_front(name));
            }
            answer
        };
        let answer = answer.await;
        let is_end = answer.is_ok() && listing.names.is_empty() && listing.next.is_none();
        if !is_end {
            entry.listings.borrow_mut().insert(number, listing);
        }
        self.anchor.set(Position::new(if is_end { AT_END } else { WITHIN }, number));
        answer
    }
}

fn dirent_of(name: &[u8]) -> libc::dirent {
    let mut entry = libc::dirent {
        d_ino: 0,
        d_off: 0,
        d_reclen: size_of::<libc::dirent>() as u16,
        d_type: libc::DT_UNKNOWN,
        d_name: [0; 256],
    };
    entry.d_name.iter_mut().zip(name).for_each(|(place, byte)| *place = *byte as c_char);
    entry
}

#[unsafe(no_mangle)]
unsafe extern "C" fn dfs_readdir(
    mount: u64,
    folder: u64,
    anchor: *mut Position,
    count: *mut u32,
    entries: *mut libc::dirent,
) -> c_int {
    // SAFETY: C says what they are.
    unsafe { dfs_readdirplus(mount, folder, anchor, count, entries, std::ptr::null_mut()) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn dfs_readdirplus(
    _mount: u64,
    folder: u64,
    anchor: *mut Position,
    count: *mut u32,
    entries: *mut libc::dirent,
    stats: *mut libc::stat,
) -> c_int {
    wait(Style::Posix, || {
        Out::needed(entries)?;
        // SAFETY: C says that they are there.
        let (step, count) = unsafe { Step::new(folder, anchor, count) }?;
        let (entries, stats) = (Outs::at(entries, step.names_max), Outs::at(stats, step.names_max));
        Ok(async move |world: Rc<World>| {
            let fill = async |directory: &Directory, names: &[Vec<u8>]| {
                let (mut found, mut attributes) = (Vec::new(), Vec::new());
                for names in names.chunks(PAGE_NAMES as usize) {
                    if stats.count() == 0 {
                        found.extend(names);
                        continue;
                    }
                    let stat = async |name: &Vec<u8>| {
                        let inode = directory.stat(name).await?;
                        Ok(stat_of(&inode, directory.stored_bytes_of(name, &inode).await?))
                    };
                    for (name, stat) in names.iter().zip(join_all(names.iter().map(stat)).await) {
                        match stat {
                            // It was removed meanwhile.
                            Err(FsError::NotFound(_)) => continue,
                            stat => attributes.push(stat?),
                        }
                        found.push(name);
                    }
                }
                count.set(found.len() as u32);
                entries.set(found.into_iter().map(|name| dirent_of(name)));
                stats.set(attributes);
                Ok(())
            };
            step.run(&world, fill).await
        })
    })
}

/// `dfs_filler_cb_t`.
type Visit = unsafe extern "C" fn(u64, u64, *const c_char, *mut c_void) -> c_int;

#[unsafe(no_mangle)]
unsafe extern "C" fn dfs_iterate(
    mount: u64,
    folder: u64,
    anchor: *mut Position,
    count: *mut u32,
    name_bytes_max: usize,
    visit: Option<Visit>,
    argument: *mut c_void,
) -> c_int {
    let (listed, names) = channel();
    let code = wait(Style::Posix, || {
        // SAFETY: C says that they are there.
        let (step, count) = unsafe { Step::new(folder, anchor, count) }?;
        Ok(async move |world: Rc<World>| {
            let send = async |_: &Directory, names: &[Vec<u8>]| {
                if names.iter().any(|name| name.len() > name_bytes_max) {
                    return Err(Fault::Posix(libc::E2BIG));
                }
                count.set(names.len() as u32);
                listed.send(names.to_vec()).map_err(|_| Fault::MISC)
            };
            step.run(&world, send).await
        })
    });
    // On the caller's thread, and outside the call: the function may make calls of its own.
    let Some(visit) = visit else { return code };
    // SAFETY: C says that it is such a function. The name lasts until it returns.
    let visited = |name: Vec<u8>| unsafe { visit(mount, folder, dirent_of(&name).d_name.as_ptr(), argument) };
    names.try_iter().flatten().map(visited).find(|code| *code != 0).unwrap_or(code)
}

#[unsafe(no_mangle)]
unsafe extern "C" fn dfs_dir_anchor_set(folder: u64, name: *const c_char, anchor: *mut Position) -> c_int {
    wait(Style::Posix, || {
        // SAFETY: C says that it is a string.
        let (name, anchor) = (unsafe { entry_name(name) }?, Out::needed(anchor)?);
        Ok(async move |world: Rc<World>| {
            let entry = world.get::<Entry>(folder)?;
            let directory = entry.folder()?;
            if !Schema::of(directory.object().class()).is_ok_and(|schema| schema.groups == Groups::Fixed(1)) {
                return Err(Fault::NOTSUPPORTED);
            }
            directory.peek(&name).await?;
            let (number, next) = (new_number(), Some(Anchor::after_key(&name)));
            entry.listings.borrow_mut().insert(number, Listing { names: [name].into(), next });
            anchor.set(Position::new(WITHIN, number));
            Ok(())
        })
    })
}

/// A listing is not divided: the only anchor is that of the beginning.
fn only_anchor(folder: u64, anchor: Out<Position>) -> c_int {
    wait(Style::Posix, || {
        Ok(async move |world: Rc<World>| {
            world.get::<Entry>(folder)?.folder()?;
            anchor.set(Position::new(AT_BEGINNING, 0));
            Ok(())
        })
    })
}

#[unsafe(no_mangle)]
unsafe extern "C" fn dfs_obj_anchor_split(folder: u64, count: *mut u32, anchors: *mut Position) -> c_int {
    let code = guarded(Style::Posix, || {
        // SAFETY: C says that it is there.
        let (wanted, count) = unsafe { memory::in_and_out(count) }?;
        count.set(1);
        if wanted > 1 { Err(Fault::NOTSUPPORTED) } else { Ok(()) }
    });
    if code == 0 { only_anchor(folder, Out::wanted(anchors)) } else { code }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn dfs_obj_anchor_set(folder: u64, index: u32, anchor: *mut Position) -> c_int {
    if index != 0 || anchor.is_null() { libc::EINVAL } else { only_anchor(folder, Out::wanted(anchor)) }
}

/// What a `DIR *` of `dfs_sys_opendir` stands for.
struct Stream {
    directory: Directory,
    /// `None` while a call has it.
    listing: Cell<Option<Listing>>,
    /// The program reads this until its next call.
    entry: UnsafeCell<libc::dirent>,
}

#[unsafe(no_mangle)]
unsafe extern "C" fn dfs_sys_opendir(
    mount: u64,
    path: *const c_char,
    flags: c_int,
    stream: *mut u64,
) -> c_int {
    wait(Style::Posix, || {
        // SAFETY: C says that it is a string.
        let (path, stream) = (unsafe { memory::bytes(path) }?, Out::needed(stream)?);
        Ok(async move |world: Rc<World>| {
            let place = Place::of_path(&world, mount, &path).await?;
            let Place { folder, name, .. } = place.followed(flags & libc::O_NOFOLLOW == 0).await?;
            let directory = match name {
                Some(name) => folder.directory.open_directory(&name).await?,
                None => folder.directory,
            };
            let (listing, entry) = (Cell::new(Some(Listing::new())), UnsafeCell::new(dirent_of(b"")));
            stream.set(world.keep(folder.mount.container, Stream { directory, listing, entry })?);
            Ok(())
        })
    })
}

#[unsafe(no_mangle)]
unsafe extern "C" fn dfs_sys_readdir(_mount: u64, stream: u64, entry: *mut *mut libc::dirent) -> c_int {
    wait(Style::Posix, || {
        let entry = Out::needed(entry)?;
        Ok(async move |world: Rc<World>| {
            let stream = world.get::<Stream>(stream)?;
            let mut listing = stream.listing.take().ok_or(Fault::BUSY)?;
            let names = listing.take(&stream.directory, 1).await;
            stream.listing.set(Some(listing));
            entry.set(names?.first().map_or(std::ptr::null_mut(), |name| {
                Out::wanted(stream.entry.get()).set(dirent_of(name));
                stream.entry.get()
            }));
            Ok(())
        })
    })
}

#[unsafe(no_mangle)]
extern "C" fn dfs_sys_closedir(stream: u64) -> c_int {
    wait(Style::Posix, || Ok(async move |world: Rc<World>| world.release::<Stream>(stream).map(drop)))
}
