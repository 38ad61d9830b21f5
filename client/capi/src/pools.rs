//! Pools.

use std::{
    collections::BTreeSet,
    ffi::{c_char, c_int, c_void},
    rc::Rc,
};

use daos::{Capabilities, Folding, Pool as Open, System, TargetId, TargetSpace};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::{
    calls::{begin, wait},
    events::Event,
    fault::{Fault, Style},
    global::{Parcel, unpack},
    gurt::Ranks,
    library,
    memory::{self, Out, Piece},
    world::{NOBODY, World},
};

/// A connection to a pool.
pub struct Pool {
    pub open: Open,
    system: System,
    is_writable: bool,
}

impl Pool {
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
struct Global {
    system: System,
    pool: Uuid,
    is_writable: bool,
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

/// `daos_pool_info_t`. Values of two are for the two kinds of media.
#[repr(C)]
#[derive(Default)]
struct Info {
    uuid: [u8; 16],
    targets: u32,
    nodes: u32,
    disabled: u32,
    map_version: u32,
    leader: u32,
    bits: u64,
    space: Space,
}

#[repr(C)]
#[derive(Default)]
struct Space {
    total: [u64; 2],
    free: [u64; 2],
    free_min: [u64; 2],
    free_max: [u64; 2],
    free_mean: [u64; 2],
    targets: u32,
    padding: u32,
}

const SPACE: u64 = 1;

impl Space {
    fn of(targets: &[TargetSpace]) -> Self {
        let both = |kind: fn(&TargetSpace) -> [u64; 2], fold: fn(u64, u64) -> u64| {
            let values = targets.iter().map(kind);
            values.reduce(|a, b| [fold(a[0], b[0]), fold(a[1], b[1])]).unwrap_or_default()
        };
        let free = |target: &TargetSpace| [target.scm_bytes_free, target.block_bytes_free];
        let sum = both(free, |a, b| a + b);
        let count = targets.len() as u64;
        Self {
            total: both(|target| [target.scm_bytes, target.block_bytes], |a, b| a + b),
            free: sum,
            free_min: both(free, u64::min),
            free_max: both(free, u64::max),
            free_mean: sum.map(|sum| sum.checked_div(count).unwrap_or(0)),
            targets: targets.len() as u32,
            padding: 0,
        }
    }
}

/// Where the answer to a query goes.
struct Answer {
    info: Out<Info>,
    bits: u64,
    ranks: Out<*mut Ranks>,
}

impl Answer {
    async fn fill(&self, pool: &Open) -> Result<(), Fault> {
        if !self.info.is_wanted() && !self.ranks.is_wanted() {
            return Ok(());
        }
        let reply = pool.query(true).await?;
        let ids = reply.space.iter().map(|space| TargetId { rank: space.rank, index: space.index });
        let targets = Folding::of(ids, pool.vpools_per_target().await?).space(&reply.space);
        let engines: BTreeSet<u32> = reply.space.iter().map(|target| target.rank).collect();
        self.info.set(Info {
            uuid: reply.uuid.into_bytes(),
            targets: targets.len() as u32,
            nodes: engines.len() as u32,
            disabled: 0,
            map_version: pool.handle().map().version(),
            leader: 0,
            bits: self.bits,
            space: if self.bits & SPACE != 0 { Space::of(&targets) } else { Space::default() },
        });
        if self.ranks.is_wanted() {
            let ranks = Ranks::given(engines.into_iter().collect());
            if ranks.is_null() {
                return Err(Fault::NOMEM);
            }
            self.ranks.set(ranks);
        }
        Ok(())
    }
}

async fn connect(world: &World, system: System, name: &str, is_writable: bool) -> Result<Pool, Fault> {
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
    info: *mut c_void,
    event: *mut Event,
) -> c_int {
    let prepare = || {
        // SAFETY: C says that they are strings.
        let (name, system) =
            unsafe { (memory::text(pool)?, (!system.is_null()).then(|| memory::text(system)).transpose()?) };
        let (is_writable, handle) = (is_writable(flags)?, Out::needed(handle)?);
        // What the caller has in there may be anything.
        let answer =
            Answer { info: Out::wanted(info.cast()), bits: SPACE, ranks: Out::wanted(std::ptr::null_mut()) };
        let system = library::start(system.as_deref())?;
        Ok(async move |world: Rc<World>| {
            let pool = connect(&world, system, &name, is_writable).await?;
            if let Err(fault) = answer.fill(&pool.open).await {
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

#[unsafe(no_mangle)]
unsafe extern "C" fn daos_pool_query(
    pool: u64,
    ranks: *mut *mut Ranks,
    info: *mut c_void,
    _properties: *mut c_void,
    event: *mut Event,
) -> c_int {
    let prepare = || {
        let info: *mut Info = info.cast();
        // SAFETY: if it is not null it is there, and says what is asked for.
        let bits = if info.is_null() { 0 } else { unsafe { (&raw const (*info).bits).read_unaligned() } };
        let answer = Answer { info: Out::wanted(info), bits, ranks: Out::wanted(ranks) };
        Ok(async move |world: Rc<World>| answer.fill(&world.get::<Pool>(pool)?.open).await)
    };
    // SAFETY: the event is the caller's.
    unsafe { begin(Style::Daos, event, prepare) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn daos_pool_local2global(pool: u64, global: *mut Piece) -> c_int {
    wait(Style::Daos, || {
        // SAFETY: it is there while this lasts.
        let parcel = unsafe { Parcel::at(global) }?;
        Ok(async move |world: Rc<World>| {
            let pool = world.get::<Pool>(pool)?;
            let (system, is_writable) = (pool.system.clone(), pool.is_writable);
            parcel.fill(&Global { system, pool: pool.open.handle().pool(), is_writable })
        })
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
