//! Containers.

use std::{
    cell::Cell,
    ffi::{c_char, c_int, c_void},
    rc::Rc,
};

use daos::{Capabilities, Container as Open, Epoch, Evicts, OpenMode, OpenOptions};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::{
    calls::{begin, wait},
    container_properties,
    events::Event,
    fault::{Fault, Style},
    global::{Parcel, unpack},
    memory::{self, Out, Piece},
    pools::{Pool, is_writable},
    properties::{Asked, Properties},
    world::World,
};

/// An open container.
pub struct Container {
    pub open: Open,
    pub is_writable: bool,
    /// What other processes open it with.
    global: Global,
    /// An epoch that is known to be over.
    pub over: Cell<Epoch>,
}

impl Container {
    /// Refuses changes of objects that cannot be made, or would be lost: C has no call that commits an epoch.
    pub fn check_changes(&self) -> Result<(), Fault> {
        match (self.is_writable, self.open.handle().is_timed()) {
            (false, _) => Err(Fault::NO_PERM),
            (true, true) => Ok(()),
            (true, false) => Err(Fault::unsupported(format_args!(
                "objects of a transactional container can only be read from C; use a timed one"
            ))),
        }
    }

    /// Closes it if what came next has failed: nobody would know its number.
    pub async fn or_close<T>(&self, next: Result<T, Fault>) -> Result<T, Fault> {
        if next.is_err() {
            let _ = self.close().await;
        }
        next
    }

    pub async fn close(&self) -> Result<(), Fault> {
        match self.open.clone().close().await.map_err(Fault::from) {
            // Somebody has destroyed it.
            Err(Fault::NO_HDL) => Ok(()),
            closed => closed,
        }
    }
}

/// What other processes need to open the same container.
#[derive(Serialize, Deserialize)]
struct Global {
    container: Uuid,
    is_writable: bool,
    #[serde(default)]
    mode: OpenMode,
}

/// `daos_cont_info_t`.
#[repr(C)]
struct Info {
    uuid: [u8; 16],
    last_snapshot: u64,
    handles: u32,
    snapshots: u32,
    opened: u64,
    modified: u64,
}

async fn fill(info: &Out<Info>, container: &Open) -> Result<(), Fault> {
    if info.is_wanted() {
        let told = container.handle().info().await.map_err(Fault::of)?;
        info.set(Info {
            uuid: container.handle().container().into_bytes(),
            last_snapshot: told.last_snapshot.0,
            handles: told.handles as u32,
            snapshots: told.snapshots as u32,
            opened: told.opened.0,
            modified: told.modified.0,
        });
    }
    Ok(())
}

/// Whether `DAOS_COO_*` ask for writing, and what else they ask for.
fn mode_of(flags: u32) -> Result<(bool, OpenMode), Fault> {
    const KINDS: u32 = 7;
    const EXCLUSIVE: u32 = 4;
    const QUIET: u32 = 16;
    const EVICT: u32 = 32;
    const EVICT_ALL: u32 = 64;
    let is_exclusive = flags & KINDS == EXCLUSIVE;
    let evicts = match (flags & (EVICT | EVICT_ALL), is_exclusive) {
        (0, _) => Evicts::None,
        (EVICT, false) => Evicts::Own,
        (EVICT_ALL, true) => Evicts::All,
        _ => return Err(Fault::INVAL),
    };
    Ok((
        is_exclusive || is_writable(flags)?,
        OpenMode { is_exclusive, beside: None, evicts, is_quiet: flags & QUIET != 0 },
    ))
}

/// Opens a container of a pool. Without a mode the user needs all permissions for its data.
pub async fn open(
    world: &World,
    pool: u64,
    name: &str,
    is_writable: bool,
    mode: Option<OpenMode>,
) -> Result<Container, Fault> {
    let options = if is_writable { OpenOptions::WRITE } else { OpenOptions::READ };
    let pool = &world.get::<Pool>(pool)?.open;
    let open = match mode {
        Some(mode) => pool.container_open_with(name, options, mode).await?,
        None => pool.container_open(name, options).await?,
    };
    let (handle, mode) = (open.handle(), mode.unwrap_or_default());
    let mode = OpenMode { beside: mode.is_exclusive.then(|| handle.handle()), evicts: Evicts::None, ..mode };
    let global = Global { container: handle.container(), is_writable, mode };
    let is_writable = handle.capabilities().permits(Capabilities::WRITE);
    Ok(Container { open, is_writable, global, over: Cell::new(Epoch::ZERO) })
}

#[unsafe(no_mangle)]
unsafe extern "C" fn daos_cont_open2(
    pool: u64,
    container: *const c_char,
    flags: u32,
    handle: *mut u64,
    info: *mut c_void,
    event: *mut Event,
) -> c_int {
    let prepare = || {
        // SAFETY: C says that it is a string.
        let name = unsafe { memory::text(container) }?;
        let ((is_writable, mode), handle) = (mode_of(flags)?, Out::needed(handle)?);
        let info = Out::wanted(info.cast());
        Ok(async move |world: Rc<World>| {
            let container = open(&world, pool, &name, is_writable, Some(mode)).await?;
            container.or_close(fill(&info, &container.open).await).await?;
            handle.set(world.keep(pool, container)?);
            Ok(())
        })
    };
    // SAFETY: the event is the caller's.
    unsafe { begin(Style::Daos, event, prepare) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn daos_cont_close(container: u64, event: *mut Event) -> c_int {
    let prepare = || {
        Ok(async move |world: Rc<World>| {
            world.get::<Container>(container)?;
            let disowned = world.disown(container).await;
            disowned.and(world.release::<Container>(container)?.close().await)
        })
    };
    // SAFETY: the event is the caller's.
    unsafe { begin(Style::Daos, event, prepare) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn daos_cont_destroy2(
    pool: u64,
    container: *const c_char,
    force: c_int,
    event: *mut Event,
) -> c_int {
    let prepare = || {
        // SAFETY: C says that it is a string.
        let name = unsafe { memory::text(container) }?;
        Ok(async move |world: Rc<World>| world.get::<Pool>(pool)?.container_destroy(&name, force != 0).await)
    };
    // SAFETY: the event is the caller's.
    unsafe { begin(Style::Daos, event, prepare) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn daos_cont_query(
    container: u64,
    info: *mut c_void,
    properties: *mut Properties,
    event: *mut Event,
) -> c_int {
    let prepare = || {
        let info = Out::wanted(info.cast());
        // SAFETY: C says that they are there until the call is done.
        let asked = unsafe { Asked::of(properties, container_properties::ALL) }?;
        Ok(async move |world: Rc<World>| {
            let open = &world.get::<Container>(container)?.open;
            fill(&info, open).await?;
            match asked {
                Some(asked) => asked.fill(container_properties::values(open, &asked.kinds).await?),
                None => Ok(()),
            }
        })
    };
    // SAFETY: the event is the caller's.
    unsafe { begin(Style::Daos, event, prepare) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn daos_cont_local2global(container: u64, global: *mut Piece) -> c_int {
    wait(Style::Daos, || {
        // SAFETY: it is there while this lasts.
        let parcel = unsafe { Parcel::at(global) }?;
        Ok(async move |world: Rc<World>| parcel.fill(&world.get::<Container>(container)?.global))
    })
}

#[unsafe(no_mangle)]
unsafe extern "C" fn daos_cont_global2local(pool: u64, global: Piece, handle: *mut u64) -> c_int {
    wait(Style::Daos, || {
        // SAFETY: it is there while this lasts.
        let Global { container, is_writable, mode } = unsafe { unpack(global) }?;
        let handle = Out::needed(handle)?;
        Ok(async move |world: Rc<World>| {
            let container = open(&world, pool, &container.to_string(), is_writable, Some(mode)).await?;
            handle.set(world.keep(pool, container)?);
            Ok(())
        })
    })
}
