//! The state of a pool: its space, its engines, its repair and its properties.
//!
//! Only administrators are told about replicas. Others get what the pool map says.

use std::{collections::BTreeSet, ffi::c_int, ops::RangeInclusive, ptr, rc::Rc};

use daos::{
    DaosError, Folding, Label, MemberState, Pool as Open, PoolHealth, PoolQueryReply, TargetId, TargetSpace,
    TargetState, VpoolState,
};

use crate::{
    acl::Acl,
    calls::begin,
    events::Event,
    fault::{Fault, Style},
    gurt::Ranks,
    memory::Out,
    pools::Pool,
    principals::Who,
    properties::{Asked, Properties, Value, kind},
    world::World,
};

/// All kinds of properties that a pool of DAOS has.
const ALL: RangeInclusive<u32> = kind::POOL_LABEL..=27;

/// What a program asks for in `pi_bits`.
const SPACE: u64 = 1;
const REBUILD: u64 = 2;
const ENABLED: u64 = 4;

/// `daos_pool_info_t` up to its [`Rebuild`], which a connect leaves alone. Values of two are for the two kinds of media.
#[repr(C)]
#[derive(Default)]
pub struct Info {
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

/// `struct daos_rebuild_status`, which follows the [`Info`]. A repair copies whole vpools, and counts no objects or records.
#[repr(C)]
#[derive(Default)]
struct Rebuild {
    version: u32,
    seconds: u32,
    error: i32,
    state: i32,
    layout_version: u16,
    flags: u8,
    reserved: u8,
    failed_rank: i32,
    counts: [u64; 3],
    bytes: u64,
}

const IN_PROGRESS: i32 = 0;
const NOT_STARTED: i32 = 1;
const DEGRADED: u8 = 1;

/// `None` if the caller may not know.
fn if_permitted<T>(answer: Result<T, DaosError>) -> Result<Option<T>, Fault> {
    match answer.map_err(Fault::from) {
        Err(Fault::Posix(libc::EPERM)) => Ok(None),
        answer => answer.map(Some),
    }
}

fn is_in_service(state: TargetState) -> bool {
    matches!(state, TargetState::UpIn | TargetState::Drain)
}

/// The engines of a pool, and its replicas.
struct Engines {
    all: BTreeSet<u32>,
    disabled: BTreeSet<u32>,
    leader: u32,
    health: Option<PoolHealth>,
}

impl Engines {
    fn by_map(pool: &Open) -> Self {
        let map = pool.handle().map();
        let all = map.targets().iter().map(|target| target.id.rank).collect();
        let out = map.targets().iter().filter(|target| !is_in_service(target.state));
        Self { all, disabled: out.map(|target| target.id.rank).collect(), leader: 0, health: None }
    }

    async fn of(world: &World, pool: &Open) -> Result<Self, Fault> {
        let mut engines = Self::by_map(pool);
        let Some(members) = if_permitted(world.client.members().await)? else { return Ok(engines) };
        let vpools = world.client.pool_vpools(&pool.handle().pool().to_string()).await?;
        engines.all.extend(vpools.iter().flat_map(|vpool| &vpool.replicas));
        // The map keeps the ranks of removed engines.
        engines.all.retain(|rank| members.members.binary_search_by_key(rank, |member| member.rank).is_ok());
        engines.disabled.retain(|rank| engines.all.contains(rank));
        let away = members.members.iter().filter(|member| member.state != MemberState::Joined);
        engines.disabled.extend(away.map(|member| member.rank).filter(|rank| engines.all.contains(rank)));
        Ok(Self {
            leader: members.leader,
            health: Some(PoolHealth::of(&vpools, &members.members)),
            ..engines
        })
    }

    fn rebuild(&self, map_version: u32) -> Rebuild {
        let idle = Rebuild { state: NOT_STARTED, failed_rank: -1, ..Rebuild::default() };
        let Some(health) = &self.health else {
            return Rebuild { error: Fault::NO_PERM.code(Style::Daos), ..idle };
        };
        let (moving, repairing) = (health.count(VpoolState::Moving), health.count(VpoolState::Repairing));
        let flags = if health.count(VpoolState::Healthy) + moving < health.vpools() { DEGRADED } else { 0 };
        if moving + repairing == 0 {
            return Rebuild { flags, ..idle };
        }
        let (seconds, bytes) = ((health.resync.elapsed_ms / 1000) as u32, health.resync.done);
        Rebuild { version: map_version, seconds, state: IN_PROGRESS, flags, bytes, ..idle }
    }
}

/// A pool's vpools by target.
async fn folding_of(pool: &Open) -> Result<Folding, Fault> {
    let per_target = pool.vpools_per_target().await?;
    Ok(Folding::of(pool.handle().map().targets().iter().map(|target| target.id), per_target))
}

async fn values(world: &World, reply: &PoolQueryReply, kinds: &[u32]) -> Result<Vec<Value>, Fault> {
    let mut values = Vec::new();
    for kind in kinds {
        values.push(match *kind {
            kind::POOL_LABEL => {
                Value::Text(reply.label.as_ref().map_or("pool_label_not_set", Label::as_str).to_owned())
            }
            kind::POOL_ACL => Value::Acl(Acl::of_system(&reply.acl)?.with_names()?),
            kind::POOL_OWNER => Value::Text(Who::User.principal_of(reply.owner.uid)),
            kind::POOL_GROUP => Value::Text(Who::Group.principal_of(reply.owner.gid)),
            kind::POOL_REDUNDANCY => {
                if_permitted(world.client.pool_properties(&reply.uuid.to_string()).await)?
                    .map_or(Value::Unset, |properties| Value::Number(properties.rd_fac.into()))
            }
            _ => Value::Unset,
        });
    }
    Ok(values)
}

/// Where the answer to a query goes.
pub struct Answer {
    info: Out<Info>,
    bits: u64,
    /// Whether the services are asked about the engines. Otherwise the pool map tells of them.
    asks_engines: bool,
    rebuild: Out<Rebuild>,
    ranks: Out<*mut Ranks>,
    properties: Option<Asked>,
}

impl Answer {
    /// What the caller of a connect has in there may be anything.
    pub fn of_connect(info: *mut Info) -> Self {
        let (rebuild, ranks) = (Out::wanted(ptr::null_mut()), Out::wanted(ptr::null_mut()));
        Self { info: Out::wanted(info), bits: SPACE, asks_engines: false, rebuild, ranks, properties: None }
    }

    pub async fn fill(&self, world: &World, pool: &Open) -> Result<(), Fault> {
        if !self.info.is_wanted() && !self.ranks.is_wanted() && self.properties.is_none() {
            return Ok(());
        }
        let reply = pool.query(self.bits & SPACE != 0).await?;
        let (folding, map) = (folding_of(pool).await?, pool.handle().map());
        let engines = if self.asks_engines { Engines::of(world, pool).await? } else { Engines::by_map(pool) };
        let targets: BTreeSet<TargetId> =
            map.targets().iter().map(|target| folding.target_of(target.id)).collect();
        self.info.set(Info {
            uuid: reply.uuid.into_bytes(),
            targets: targets.len() as u32,
            nodes: engines.all.len() as u32,
            disabled: targets.iter().filter(|target| engines.disabled.contains(&target.rank)).count() as u32,
            map_version: map.version(),
            leader: engines.leader,
            bits: self.bits,
            space: Space::of(&folding.space(&reply.space)),
        });
        self.rebuild.set(if self.bits & REBUILD != 0 {
            engines.rebuild(map.version())
        } else {
            Rebuild::default()
        });
        if let Some(asked) = &self.properties {
            asked.fill(values(world, &reply, &asked.kinds).await?)?;
        }
        if self.ranks.is_wanted() {
            let ranks =
                if self.bits & ENABLED != 0 { &engines.all - &engines.disabled } else { engines.disabled };
            self.ranks.set(
                Some(Ranks::given(ranks.into_iter().collect()))
                    .filter(|list| !list.is_null())
                    .ok_or(Fault::NOMEM)?,
            );
        }
        Ok(())
    }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn daos_pool_query2(
    pool: u64,
    ranks: *mut *mut Ranks,
    info: *mut Info,
    properties: *mut Properties,
    event: *mut Event,
) -> c_int {
    let rebuild = Out::wanted(if info.is_null() { ptr::null_mut() } else { info.wrapping_add(1).cast() });
    let prepare = || {
        // SAFETY: C says that the info is null, or there and says what is asked for.
        let bits = if info.is_null() { 0 } else { unsafe { (&raw const (*info).bits).read_unaligned() } };
        // SAFETY: C says what they are.
        let properties = unsafe { Asked::of(properties, ALL) }?;
        let (info, ranks) = (Out::wanted(info), Out::wanted(ranks));
        let answer = Answer { info, bits, asks_engines: true, rebuild, ranks, properties };
        Ok(async move |world: Rc<World>| answer.fill(&world, &world.get::<Pool>(pool)?.open).await)
    };
    // SAFETY: the event is the caller's.
    unsafe { begin(Style::Daos, event, prepare) }
}

/// `daos_target_info_t`.
#[repr(C)]
struct TargetInfo {
    padding: u32,
    state: u32,
    performance: c_int,
    total: [u64; 2],
    free: [u64; 2],
}

#[unsafe(no_mangle)]
unsafe extern "C" fn daos_pool_query_target(
    pool: u64,
    index: u32,
    rank: u32,
    info: *mut TargetInfo,
    event: *mut Event,
) -> c_int {
    const DOWN: u32 = 2;
    const UP_IN: u32 = 4;
    let prepare = || {
        let (info, wanted) = (Out::needed(info)?, TargetId { rank, index });
        Ok(async move |world: Rc<World>| {
            let pool = &world.get::<Pool>(pool)?.open;
            let (reply, folding) = (pool.query(true).await?, folding_of(pool).await?);
            if !pool.handle().map().targets().iter().any(|target| folding.target_of(target.id) == wanted) {
                return Err(Fault::NONEXIST);
            }
            let mut space = folding.space(&reply.space);
            space.retain(|target| (target.rank, target.index) == (rank, index));
            let (Space { total, free, .. }, engines) = (Space::of(&space), Engines::of(&world, pool).await?);
            let state = if engines.disabled.contains(&rank) { DOWN } else { UP_IN };
            info.set(TargetInfo { padding: 0, state, performance: 0, total, free });
            Ok(())
        })
    };
    // SAFETY: the event is the caller's.
    unsafe { begin(Style::Daos, event, prepare) }
}
