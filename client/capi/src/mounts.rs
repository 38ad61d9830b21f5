//! Mounted containers.

use std::{
    cell::{Cell, RefCell},
    ffi::{c_char, c_int},
    rc::Rc,
};

use daos::{ClientEnv, Epoch, FormatOptions, Fs, Objects, fs::FileOptions};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::{
    calls::{Call, wait},
    classes::{chunk_of, class_of, number_of, with_one_copy},
    container_properties::NewContainer,
    containers::{self, Container},
    fault::{Fault, Style},
    global::{Parcel, unpack},
    memory::{self, Out, Piece},
    pools::Pool,
    properties::{self, Properties},
    snapshots,
    world::World,
};

pub type Tree = Fs<Objects<ClientEnv>>;

/// A mounted container.
pub struct Mount {
    pub fs: Tree,
    /// The container, which has to stay open as long as something in it is.
    pub container: u64,
    pub is_writable: bool,
    pub is_timed: bool,
    /// The snapshot that it shows.
    snapshot: Option<u64>,
    /// It has opened its pool and container, and closes them.
    pub is_connected: Cell<bool>,
    /// Its container was closed before it.
    pub is_orphan: Cell<bool>,
    /// See [`Pool::is_lone`].
    pub is_lone: bool,
    /// How often the program has borrowed the handles of pool and container.
    pub lent: [Cell<u32>; 2],
    /// What every path begins with.
    prefix: RefCell<Vec<u8>>,
}

impl Mount {
    /// Makes what was written last, where that does not happen by itself.
    pub async fn sync(&self) -> Result<(), Fault> {
        if self.is_writable && !self.is_timed && !self.is_orphan.get() {
            self.fs.sync().await?;
        }
        Ok(())
    }

    /// A path from the root of the mount.
    pub fn path(&self, path: &[u8]) -> Result<Vec<u8>, Fault> {
        let prefix = self.prefix.borrow();
        let rest = path.strip_prefix(&prefix[..]).filter(|rest| matches!(rest.first(), None | Some(b'/')));
        match rest {
            Some([]) if !prefix.is_empty() => Ok(b"/".to_vec()),
            Some(rest) if !rest.is_empty() => Ok(rest.to_vec()),
            _ => Err(Fault::INVAL),
        }
    }

    /// What a file gets whose maker has chosen this.
    pub fn fitted(&self, options: FileOptions) -> FileOptions {
        if self.is_lone {
            FileOptions { class: options.class.map(with_one_copy), ..options }
        } else {
            options
        }
    }

    pub fn check_writable(&self) -> Result<(), Fault> {
        if self.is_writable { Ok(()) } else { Err(Fault::NO_PERM) }
    }
}

/// What a mount shows.
#[derive(Clone)]
pub enum View {
    Present {
        is_writable: bool,
    },
    /// By epoch, or else by name.
    Snapshot(u64, Option<String>),
}

impl View {
    pub fn of(flags: c_int) -> Self {
        Self::Present { is_writable: writes(flags) }
    }

    pub fn is_writable(&self) -> bool {
        matches!(self, Self::Present { is_writable: true })
    }
}

/// Mounts an open container.
pub async fn mount_open(world: &World, container: u64, view: View) -> Result<u64, Fault> {
    let opened = world.get::<Container>(container)?;
    // Programs mount for writing whatever they have opened, mpifileutils for one. What they may not do is refused when they try.
    let is_writable = view.is_writable() && opened.is_writable;
    let open = &opened.open;
    let (fs, snapshot) = match view {
        View::Present { .. } if is_writable || open.handle().is_timed() => (open.mount().await?, None),
        View::Present { .. } => (open.mount_newest().await?, None),
        View::Snapshot(epoch, name) => {
            let epoch = snapshots::find(open, epoch, name.as_deref()).await?;
            (open.mount_at(Epoch(epoch)).await?, Some(epoch))
        }
    };
    let (is_timed, (is_connected, is_orphan, lent, prefix)) = (open.handle().is_timed(), Default::default());
    let is_lone = world.get::<Pool>(world.owner_of(container)?)?.is_lone();
    let mount = Mount {
        fs,
        container,
        is_writable,
        is_timed,
        snapshot,
        is_connected,
        is_orphan,
        is_lone,
        lent,
        prefix,
    };
    world.keep(container, mount)
}

/// Ends a mount. `is_connected` says how the caller thinks that it was made.
pub async fn unmount(world: &World, number: u64, is_connected: bool) -> Result<(), Fault> {
    let mount = world.get::<Mount>(number)?;
    if mount.is_connected.get() != is_connected {
        return Err(Fault::INVAL);
    }
    if mount.lent.iter().any(|count| count.get() > 0) {
        return Err(Fault::BUSY);
    }
    // Whatever comes of the rest, the container can be closed.
    world.release::<Mount>(number)?.sync().await
}

/// `dfs_attr_t`.
#[repr(C)]
pub struct Attributes {
    id: u64,
    chunk_size: u64,
    class: u32,
    properties: *mut Properties,
    mode: u32,
    folder_class: u32,
    file_class: u32,
    hints: [c_char; 128],
}

/// The container that attributes ask for; null is the default.
///
/// # Safety
///
/// They are null, or there.
pub unsafe fn new_container(
    label: Option<String>,
    attributes: *const Attributes,
) -> Result<NewContainer, Fault> {
    let (mut format, mut given) = (FormatOptions::default(), Vec::new());
    // SAFETY: the caller says so.
    if let Some(attributes) = unsafe { attributes.as_ref() } {
        let all = class_of(attributes.class)?;
        format.chunk_bytes = chunk_of(attributes.chunk_size).unwrap_or(format.chunk_bytes);
        format.file_class = class_of(attributes.file_class)?.or(all).unwrap_or(format.file_class);
        format.directory_class = class_of(attributes.folder_class)?.unwrap_or(format.directory_class);
        // SAFETY: the caller says so.
        given = unsafe { properties::read(attributes.properties) }?;
    }
    NewContainer::new(label, &given, Some(format))
}

/// Makes a container, and opens and mounts it as far as the caller wants that.
fn create(
    pool: u64,
    new: NewContainer,
    (uuid, container, mounted): (*mut [u8; 16], *mut u64, *mut u64),
) -> Result<impl Call, Fault> {
    let (uuid, container, mounted) = (Out::wanted(uuid), Out::wanted(container), Out::wanted(mounted));
    if mounted.is_wanted() && !container.is_wanted() {
        return Err(Fault::INVAL);
    }
    Ok(async move |world: Rc<World>| {
        let made = new.create(&world, pool).await?;
        uuid.set(made.into_bytes());
        if !container.is_wanted() {
            return Ok(());
        }
        let number =
            world.keep(pool, containers::open(&world, pool, &made.to_string(), true, None).await?)?;
        if mounted.is_wanted() {
            match mount_open(&world, number, View::of(libc::O_RDWR)).await {
                Ok(mount) => mounted.set(mount),
                Err(fault) => return world.release::<Container>(number)?.or_close(Err(fault)).await,
            }
        }
        container.set(number);
        Ok(())
    })
}

#[unsafe(no_mangle)]
unsafe extern "C" fn dfs_cont_create_with_label(
    pool: u64,
    label: *const c_char,
    attributes: *const Attributes,
    uuid: *mut [u8; 16],
    container: *mut u64,
    mounted: *mut u64,
) -> c_int {
    wait(Style::Posix, || {
        // SAFETY: C says what they are.
        let new = unsafe { new_container(Some(memory::text(label)?), attributes) }?;
        create(pool, new, (uuid, container, mounted))
    })
}

#[unsafe(no_mangle)]
unsafe extern "C" fn dfs_cont_create(
    pool: u64,
    uuid: *mut [u8; 16],
    attributes: *const Attributes,
    container: *mut u64,
    mounted: *mut u64,
) -> c_int {
    wait(Style::Posix, || {
        if uuid.is_null() {
            return Err(Fault::INVAL);
        }
        // SAFETY: C says what they are.
        let new = unsafe { new_container(None, attributes) }?;
        create(pool, new, (uuid, container, mounted))
    })
}

/// Whether flags as for `open` ask for writing.
pub fn writes(flags: c_int) -> bool {
    flags & libc::O_ACCMODE != libc::O_RDONLY
}

fn mount(container: u64, view: View, mounted: *mut u64) -> Result<impl Call, Fault> {
    let mounted = Out::needed(mounted)?;
    Ok(async move |world: Rc<World>| {
        mounted.set(mount_open(&world, container, view).await?);
        Ok(())
    })
}

#[unsafe(no_mangle)]
unsafe extern "C" fn dfs_mount(_pool: u64, container: u64, flags: c_int, mounted: *mut u64) -> c_int {
    wait(Style::Posix, || mount(container, View::of(flags), mounted))
}

#[unsafe(no_mangle)]
unsafe extern "C" fn dfs_mount_snap(
    _pool: u64,
    container: u64,
    _flags: c_int,
    epoch: u64,
    name: *const c_char,
    mounted: *mut u64,
) -> c_int {
    wait(Style::Posix, || {
        // SAFETY: C says that it is a string.
        let name = unsafe { memory::optional_text(name) }?;
        mount(container, View::Snapshot(epoch, name), mounted)
    })
}

#[unsafe(no_mangle)]
extern "C" fn dfs_umount(mount: u64) -> c_int {
    wait(Style::Posix, || Ok(async move |world: Rc<World>| unmount(&world, mount, false).await))
}

#[unsafe(no_mangle)]
unsafe extern "C" fn dfs_query(mount: u64, attributes: *mut Attributes) -> c_int {
    wait(Style::Posix, || {
        let attributes = Out::needed(attributes)?;
        Ok(async move |world: Rc<World>| {
            let format = world.get::<Mount>(mount)?.fs.superblock().options;
            attributes.set(Attributes {
                id: 0,
                chunk_size: format.chunk_bytes.into(),
                class: number_of(format.file_class),
                properties: std::ptr::null_mut(),
                mode: 0,
                folder_class: number_of(format.directory_class),
                file_class: number_of(format.file_class),
                hints: [0; 128],
            });
            Ok(())
        })
    })
}

#[unsafe(no_mangle)]
extern "C" fn dfs_sync(mount: u64) -> c_int {
    wait(Style::Posix, || Ok(async move |world: Rc<World>| world.get::<Mount>(mount)?.sync().await))
}

#[unsafe(no_mangle)]
unsafe extern "C" fn dfs_set_prefix(mount: u64, prefix: *const c_char) -> c_int {
    wait(Style::Posix, || {
        // SAFETY: C says that it is a string.
        let mut prefix = if prefix.is_null() { Vec::new() } else { unsafe { memory::bytes(prefix) }? };
        if !prefix.is_empty() && !prefix.starts_with(b"/") {
            return Err(Fault::INVAL);
        }
        while prefix.ends_with(b"/") {
            prefix.pop();
        }
        Ok(async move |world: Rc<World>| {
            world.get::<Mount>(mount)?.prefix.replace(prefix);
            Ok(())
        })
    })
}

/// What other processes need to mount the same container.
#[derive(Serialize, Deserialize)]
pub struct Global {
    pub container: Uuid,
    is_writable: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    snapshot: Option<u64>,
}

impl Global {
    pub fn of(world: &World, mount: &Mount) -> Result<Self, Fault> {
        let container = world.get::<Container>(mount.container)?.open.handle().container();
        Ok(Self { container, is_writable: mount.is_writable, snapshot: mount.snapshot })
    }

    /// No flags inherit those of the other process.
    pub fn view(&self, flags: c_int) -> View {
        let present = View::Present { is_writable: self.is_writable || writes(flags) };
        self.snapshot.map_or(present, |epoch| View::Snapshot(epoch, None))
    }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn dfs_local2global(mount: u64, global: *mut Piece) -> c_int {
    wait(Style::Posix, || {
        // SAFETY: it is there while this lasts.
        let parcel = unsafe { Parcel::at(global) }?;
        Ok(async move |world: Rc<World>| parcel.fill(&Global::of(&world, &*world.get::<Mount>(mount)?)?))
    })
}

#[unsafe(no_mangle)]
unsafe extern "C" fn dfs_global2local(
    _pool: u64,
    container: u64,
    flags: c_int,
    global: Piece,
    mounted: *mut u64,
) -> c_int {
    wait(Style::Posix, || {
        // SAFETY: it is there while this lasts.
        let global: Global = unsafe { unpack(global) }?;
        let mounted = Out::needed(mounted)?;
        Ok(async move |world: Rc<World>| {
            if world.get::<Container>(container)?.open.handle().container() != global.container {
                return Err(Fault::INVAL);
            }
            mounted.set(mount_open(&world, container, global.view(flags)).await?);
            Ok(())
        })
    })
}

/// Makes a call of `dfs_sys` with its flags. They turn off a cache and a lock that this library does not have.
pub fn with_sys_flags(flags: c_int, call: impl FnOnce() -> c_int) -> c_int {
    const NO_CACHE_AND_NO_LOCK: c_int = 3;
    if flags & !NO_CACHE_AND_NO_LOCK == 0 { call() } else { libc::EINVAL }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn dfs_sys_mount(
    pool: u64,
    container: u64,
    flags: c_int,
    sys_flags: c_int,
    mounted: *mut u64,
) -> c_int {
    // SAFETY: C says what they are.
    with_sys_flags(sys_flags, || unsafe { dfs_mount(pool, container, flags, mounted) })
}

#[unsafe(no_mangle)]
extern "C" fn dfs_sys_umount(mount: u64) -> c_int {
    dfs_umount(mount)
}

#[unsafe(no_mangle)]
unsafe extern "C" fn dfs_sys_set_prefix(mount: u64, prefix: *const c_char) -> c_int {
    // SAFETY: C says that it is a string.
    unsafe { dfs_set_prefix(mount, prefix) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn dfs_sys_local2global(mount: u64, global: *mut Piece) -> c_int {
    // SAFETY: C says that it is there.
    unsafe { dfs_local2global(mount, global) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn dfs_sys_global2local(
    pool: u64,
    container: u64,
    flags: c_int,
    sys_flags: c_int,
    global: Piece,
    mounted: *mut u64,
) -> c_int {
    // SAFETY: C says what they are.
    with_sys_flags(sys_flags, || unsafe { dfs_global2local(pool, container, flags, global, mounted) })
}

/// One number stands for both.
#[unsafe(no_mangle)]
unsafe extern "C" fn dfs_sys2base(mount: u64, base: *mut u64) -> c_int {
    wait(Style::Posix, || {
        let base = Out::needed(base)?;
        Ok(async move |world: Rc<World>| world.get::<Mount>(mount).map(|_| base.set(mount)))
    })
}
