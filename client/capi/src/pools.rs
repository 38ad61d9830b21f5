//! Pools.

use std::{
    ffi::{c_char, c_int},
    rc::Rc,
};

use daos::{Capabilities, Pool as Open, System};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::{
    calls::{begin, wait},
    events::Event,
    fault::{Fault, Style},
    global::{Parcel, unpack},
    library,
    memory::{self, Out, Outs, Piece},
    pool_state::{Answer, Info},
    world::{NOBODY, World},
};

/// A connection to a pool.
pub struct Pool {
    pub open: Open,
    system: System,
    is_writable: bool,
}

impl Pool {
    /// Whether its engine is alone. That keeps one copy of every class.
    pub fn is_lone(&self) -> bool {
        !self.system.secured && self.system.ranks.len() == 1
    }

    /// Refuses a handle of `DAOS_PC_RO`. The service cannot: other clients connect for reading if the pool's list allows no more, and
    /// then destroy containers by the containers' own lists.
    pub async fn container_destroy(&self, name: &str, force: bool) -> Result<(), Fault> {
        if !self.is_writable {
            return Err(Fault::NO_PERM);
        }
        Ok(self.open.container_destroy(name, force).await?)
    }

    pub async fn close(&self) -> Result<(), Fault> {
        match self.open.clone().disconnect().await.map_err(Fault::from) {
            // Somebody has evicted it.
            Err(Fault::NO_HDL) => Ok(()),
            closed => closed,
        }
    }
}

/// What other processes need to connect to the same pool.
#[derive(Serialize, Deserialize)]
pub struct Global {
    pub system: System,
    pub pool: Uuid,
    pub is_writable: bool,
}

impl Global {
    pub fn of(pool: &Pool) -> Self {
        Self { system: pool.system.clone(), pool: pool.open.handle().pool(), is_writable: pool.is_writable }
    }
}

/// Whether a handle is for writing, from the flags of `daos_pool_connect` and `daos_cont_open`.
pub fn is_writable(flags: u32) -> Result<bool, Fault> {
    const READ: u32 = 1;
    const WRITE: u32 = 2;
    const ALONE: u32 = 4;
    match flags & (READ | WRITE | ALONE) {
        READ => Ok(false),
        WRITE => Ok(true),
        ALONE => Err(Fault::NOTSUPPORTED),
        _ => Err(Fault::INVAL),
    }
}

pub async fn connect(world: &World, system: System, name: &str, is_writable: bool) -> Result<Pool, Fault> {
    let capabilities =
        if is_writable { Capabilities::READ.with(Capabilities::WRITE) } else { Capabilities::READ };
    let open = world.client.pool_connect_as(name, capabilities).await?;
    Ok(Pool { open, system, is_writable })
}

#[unsafe(no_mangle)]
unsafe extern "C" fn daos_pool_connect2(
    pool: *const c_char,
    system: *const c_char,
    flags: u32,
    handle: *mut u64,
    info: *mut Info,
    event: *mut Event,
) -> c_int {
    let prepare = || {
        // SAFETY: C says that they are strings.
        let (name, system) = unsafe { (memory::text(pool)?, memory::optional_text(system)?) };
        let (is_writable, handle) = (is_writable(flags)?, Out::needed(handle)?);
        let answer = Answer::of_connect(info);
        let system = library::start(system.as_deref())?;
        Ok(async move |world: Rc<World>| {
            let pool = connect(&world, system, &name, is_writable).await?;
            if let Err(fault) = answer.fill(&world, &pool.open).await {
                let _ = pool.close().await;
                return Err(fault);
            }
            handle.set(world.keep(NOBODY, pool)?);
            Ok(())
        })
    };
    // SAFETY: the event is the caller's.
    unsafe { begin(Style::Daos, event, prepare) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn daos_pool_disconnect(pool: u64, event: *mut Event) -> c_int {
    let prepare = || Ok(async move |world: Rc<World>| world.release::<Pool>(pool)?.close().await);
    // SAFETY: the event is the caller's.
    unsafe { begin(Style::Daos, event, prepare) }
}

/// `struct daos_pool_cont_info`.
#[repr(C)]
struct Listed {
    uuid: [u8; 16],
    label: [u8; 128],
}

#[unsafe(no_mangle)]
unsafe extern "C" fn daos_pool_list_cont(
    pool: u64,
    count: *mut u64,
    room: *mut Listed,
    event: *mut Event,
) -> c_int {
    let prepare = || {
        // SAFETY: C says that it is there.
        let (count_max, count) = unsafe { memory::in_and_out(count) }?;
        let (is_wanted, room) = (!room.is_null(), Outs::at(room, count_max as usize));
        Ok(async move |world: Rc<World>| {
            let containers = world.get::<Pool>(pool)?.open.container_list().await?;
            count.set(containers.len() as u64);
            if is_wanted && containers.len() > room.count() {
                return Err(Fault::TRUNC);
            }
            room.set(containers.iter().map(|container| {
                let (mut label, text) =
                    ([0; 128], container.label.as_ref().map_or("", |label| label.as_str()));
                label[..text.len()].copy_from_slice(text.as_bytes());
                Listed { uuid: container.uuid.into_bytes(), label }
            }));
            Ok(())
        })
    };
    // SAFETY: the event is the caller's.
    unsafe { begin(Style::Daos, event, prepare) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn daos_pool_local2global(pool: u64, global: *mut Piece) -> c_int {
    wait(Style::Daos, || {
        // SAFETY: it is there while this lasts.
        let parcel = unsafe { Parcel::at(global) }?;
        Ok(async move |world: Rc<World>| parcel.fill(&Global::of(&*world.get::<Pool>(pool)?)))
    })
}

#[unsafe(no_mangle)]
unsafe extern "C" fn daos_pool_global2local(global: Piece, handle: *mut u64) -> c_int {
    wait(Style::Daos, || {
        // SAFETY: it is there while this lasts.
        let Global { system, pool, is_writable } = unsafe { unpack(global) }?;
        let handle = Out::needed(handle)?;
        let system = library::start_described(system)?;
        Ok(async move |world: Rc<World>| {
            let pool = connect(&world, system, &pool.to_string(), is_writable).await?;
            handle.set(world.keep(NOBODY, pool)?);
            Ok(())
        })
    })
}
