//! Questions about space that go to all vpools of a pool. In a wide pool they share rounds.
//!
//! # Invariants
//!
//! * Up to [`EXACT_VPOOLS_MAX`] vpools each request has a round of its own.
//! * Above that, one round of a kind is under way at a time, and the next one begins [`INTERVAL`] after it at the earliest.
//! * A request that names no age gets a round that began after its arrival.

use std::{cell::RefCell, rc::Rc, time::Duration};

use daos_dsm::{
    access::Capabilities,
    pool_map::{PoolMap, TargetId},
    rpc::{
        control::{ContainerSpace, TargetSpace},
        space::{EXACT_VPOOLS_MAX, FULLEST_MAX, LevelSpace, PART_WHOLE, PoolSpace, SpaceRequest},
        target::{Order, Space},
    },
};
use daos_dsm_base::refusal::Refusal;
use daos_xstream::{Clock, Env, Time, sync::Semaphore};
use uuid::Uuid;

use super::{Ask, admission::Admission, pools::Pools, state::PoolState};

const INTERVAL: Duration = Duration::from_millis(250);
/// No answer is older, whatever its request allows.
const AGE_MAX: Duration = Duration::from_secs(10);
/// With fixed tiers, the memory tier counts as full when less than one part of so many is free.
const FULL_PART: u64 = 64;

/// The rounds of one kind.
pub struct Rounds<T> {
    turn: Rc<Semaphore>,
    /// When the last one began, and what it has found.
    last: RefCell<Option<(Time, Result<T, Refusal>)>>,
}

impl<T> Default for Rounds<T> {
    fn default() -> Self {
        Self { turn: Semaphore::new(1), last: RefCell::default() }
    }
}

impl<T: Clone> Rounds<T> {
    /// What a `round` finds. In a wide pool one serves that began less than `age` ago. A failure serves only those who waited for it.
    pub async fn shared<E: Env>(
        &self,
        (env, pool): (&E, &PoolState<E>),
        age: Duration,
        round: impl Future<Output = Result<T, Refusal>>,
    ) -> Result<T, Refusal> {
        if pool.tables.borrow().map.targets().len() <= EXACT_VPOOLS_MAX {
            return round.await;
        }
        self.always_shared(env, age, round).await
    }

    /// The same, however small the system is.
    pub async fn always_shared<E: Env>(
        &self,
        env: &E,
        age: Duration,
        round: impl Future<Output = Result<T, Refusal>>,
    ) -> Result<T, Refusal> {
        let (clock, arrived) = (env.clock(), env.clock().now());
        let known = || {
            let last = self.last.borrow();
            let (began, found) = last.as_ref()?;
            (*began > arrived || found.is_ok() && *began + age > arrived).then(|| found.clone())
        };
        if let Some(found) = known() {
            return found;
        }
        let _turn = self.turn.acquire().await;
        if let Some(found) = known() {
            return found;
        }
        let next = self.last.borrow().as_ref().map(|(began, _)| *began + INTERVAL);
        clock.sleep_until(next.unwrap_or_default()).await;
        let (began, found) = (clock.now(), round.await);
        let before = self.last.replace(Some((began, found.clone())));
        assert!(
            before.map(|(began, _)| began + INTERVAL) == next,
            "one round of a kind is under way at a time"
        );
        found
    }
}

/// What one round has found of the vpools.
pub struct Survey {
    pub vpools: Vec<(TargetId, Space)>,
    summary: PoolSpace,
}

/// The rounds of a pool.
pub struct Surveys {
    space: Rounds<Rc<Survey>>,
    /// One round about margins at a time.
    pub margins: Rc<Semaphore>,
}

impl Default for Surveys {
    fn default() -> Self {
        Self { space: Rounds::default(), margins: Semaphore::new(1) }
    }
}

/// Small data and large data have a room each, and either may be used up first.
fn part_free(space: &Space) -> u16 {
    let part = |(bytes, free): (u64, u64)| {
        u128::from(free.min(bytes)) * u128::from(PART_WHOLE) / u128::from(bytes.max(1))
    };
    part(space.scm).min(part(space.block)) as u16
}

fn summary(map: &PoolMap, is_one_space: bool, vpools: &[(TargetId, Space)]) -> PoolSpace {
    let mut levels: Vec<_> =
        [0].into_iter().chain(map.levels().into_iter().map(|(level, _)| level)).collect();
    levels.sort_unstable();
    levels.dedup();
    let of_level = |level: u8| {
        let spaces = || vpools.iter().filter(|(id, _)| id.level() == level).map(|(_, space)| space);
        let sum = |field: fn(&Space) -> u64| spaces().map(field).sum::<u64>();
        let (bytes, bytes_free) = (sum(|space| space.block.0), sum(|space| space.block.1));
        if is_one_space || bytes == 0 {
            let (bytes, bytes_free) =
                (bytes + sum(|space| space.scm.0), bytes_free + sum(|space| space.scm.1));
            return LevelSpace { level, bytes, bytes_free };
        }
        let is_full = spaces().any(|space| space.scm.1 < space.scm.0 / FULL_PART);
        LevelSpace { level, bytes, bytes_free: if is_full { 0 } else { bytes_free } }
    };
    // A vpool that is lost has nothing.
    let mut parts = vec![0; map.targets().len()];
    for (id, space) in vpools {
        map.ordinal(*id).into_iter().for_each(|ordinal| parts[ordinal as usize] = part_free(space));
    }
    let mut fullest: Vec<(u32, u16)> =
        (0..).zip(parts.iter().copied()).filter(|(_, part)| *part < PART_WHOLE / 8).collect();
    fullest.sort_by_key(|(_, part)| *part);
    fullest.truncate(FULLEST_MAX);
    fullest.iter().for_each(|(ordinal, _)| parts[*ordinal as usize] = PART_WHOLE);
    // Every second span has the vpools that came together.
    let least = |span: std::ops::Range<u32>| {
        (span.end, parts[span.start as usize..span.end as usize].iter().copied().min().unwrap_or(0))
    };
    let ranges = map.spans().into_iter().step_by(2).map(least).collect();
    PoolSpace { levels: levels.into_iter().map(of_level).collect(), fullest, ranges }
}

/// Asks the vpools about space.
pub struct Surveyor<E: Env> {
    env: E,
    pools: Rc<Pools<E>>,
    admission: Rc<Admission<E>>,
}

impl<E: Env> Surveyor<E> {
    pub fn new(env: &E, pools: &Rc<Pools<E>>, admission: &Rc<Admission<E>>) -> Rc<Self> {
        Rc::new(Self { env: env.clone(), pools: pools.clone(), admission: admission.clone() })
    }

    /// The space of each vpool, from a round that began less than `age` ago.
    async fn survey(&self, pool: &PoolState<E>, age: Duration) -> Result<Rc<Survey>, Refusal> {
        let round = async {
            let vpools = pool.targets().space(pool.uuid).await?;
            let tables = pool.tables.borrow();
            Ok(Rc::new(Survey { summary: summary(&tables.map, tables.record.is_one_space, &vpools), vpools }))
        };
        pool.surveys.space.shared((&self.env, pool), age, round).await
    }

    /// Answers [`SPACE`](daos_dsm::rpc::pool::SPACE).
    pub async fn space_summary(&self, ask: &Ask<E>) -> Result<PoolSpace, Refusal> {
        let SpaceRequest { age_ms_max } = ask.body()?;
        let pool = self.pools.pool_of(ask.handle, &ask.responder)?;
        pool.tables.borrow().pool_handle(ask.handle, Capabilities::READ)?;
        let age = Duration::from_millis(age_ms_max.into()).min(AGE_MAX);
        Ok(self.survey(&pool, age).await?.summary.clone())
    }

    /// What all vpools hold of a container.
    pub async fn held(&self, pool: &PoolState<E>, container: Uuid) -> Result<ContainerSpace, Refusal> {
        let sharing = pool.tables.borrow_mut().container(container)?.sharing.clone();
        let round = async { pool.targets_for(container).held(pool.uuid, container).await };
        sharing.counts.shared((&self.env, pool), Duration::ZERO, round).await
    }

    /// Space of a pool on every target.
    pub async fn space(&self, pool: &PoolState<E>) -> Result<Vec<TargetSpace>, Refusal> {
        let survey = Box::pin(self.survey(pool, Duration::ZERO)).await?;
        let spaces = survey.vpools.iter().map(|(target, space)| TargetSpace {
            rank: target.rank,
            index: target.index,
            scm_bytes: space.scm.0,
            scm_bytes_free: space.scm.1,
            block_bytes: space.block.0,
            block_bytes_free: space.block.1,
            history_bytes: space.history,
        });
        Ok(spaces.collect())
    }

    /// Has the targets count a container again.
    pub async fn recount(&self, ask: &Ask<E>) -> Result<ContainerSpace, Refusal> {
        let (pool, container) = self.pools.open_container(ask, Capabilities::WRITE)?;
        let order = Order::Recount { pool: pool.uuid, container };
        let _place = self.admission.slow_order_place(ask, &pool).await?;
        pool.targets_for(container).sum_held(order).await
    }
}
