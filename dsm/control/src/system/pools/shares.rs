//! What engines give to pools, and pools that grow.
//!
//! # Invariants
//!
//! * A pool has equal shares on all of its targets.
//! * A target is in the map of a pool when it has its share, and not before. What a failed attempt has left there is [removed](super::leftovers).
//! * No object changes its ordinal when a pool grows: [`PoolMap::spans`].

use std::{collections::BTreeMap, rc::Rc};

use daos_dsm::{
    pool_map::{NewTarget, PoolMap},
    rpc::{
        control::{PoolCreate, PoolEntry, PoolExtend},
        target::{Order, Share},
    },
};
use daos_dsm_base::refusal::Refusal;
use daos_types::show_size;
use daos_vos::POOL_BYTES_MAX;
use daos_xstream::{Env, rpc::Status};
use uuid::Uuid;

use super::provisioner::Provisioner;
use crate::{
    pool_service::{command::Command, opening::shared_bytes, state::PoolState},
    system::management::entry,
};

/// The smallest share of a target that works, in bytes.
const TARGET_BYTES_MIN: u64 = 16 << 20;
/// The largest share with two fixed tiers: its space map is made in one transaction.
const FIXED_BYTES_MAX: u64 = 1 << 40;
const HEAP_BYTES_MIN: u64 = 8 << 20;
const LOG_BYTES: (u64, u64) = (4 << 20, 256 << 20);
const BLOCK: u64 = 1 << 20;

/// Bytes of a pool on each of its engines, by rank.
pub fn bytes_by_engine(map: &PoolMap, bytes: u64) -> BTreeMap<u32, u64> {
    let each = bytes / (map.targets().len() as u64).max(1);
    let mut by_engine = BTreeMap::new();
    for target in map.targets() {
        *by_engine.entry(target.id.rank).or_default() += each;
    }
    by_engine
}

fn whole_blocks(bytes: u64) -> u64 {
    bytes / BLOCK * BLOCK
}

fn log_bytes(share_bytes: u64) -> u64 {
    (share_bytes / 16).clamp(LOG_BYTES.0, LOG_BYTES.1)
}

/// The order that makes a share of `bytes` with two fixed tiers, of which `heap` are for small data.
fn create_fixed(pool: Uuid, bytes: u64, heap: Option<u64>) -> Order {
    let log_bytes = log_bytes(bytes);
    let heap_bytes = heap.unwrap_or(bytes / 4).clamp(HEAP_BYTES_MIN, bytes - log_bytes);
    let share = Share {
        heap_bytes: whole_blocks(heap_bytes),
        log_bytes: whole_blocks(log_bytes),
        block_bytes: whole_blocks(bytes - log_bytes - heap_bytes),
    };
    Order::PoolCreate { pool, share }
}

/// The order that makes a share of `bytes` as one space.
fn create_shared(pool: Uuid, bytes: u64) -> Order {
    Order::PoolCreateShared { pool, bytes, log_bytes: whole_blocks(log_bytes(bytes)) }
}

/// Refuses a share that is too large for one target.
pub fn check_share(bytes: u64) -> Result<(), Refusal> {
    if bytes <= POOL_BYTES_MAX {
        return Ok(());
    }
    let text = format!(
        "a target can have {} of a pool, not {}; choose a smaller size, or more targets",
        show_size(POOL_BYTES_MAX),
        show_size(bytes)
    );
    Err(Refusal::new(Status::INVALID, text))
}

/// The order that makes one of so many equal shares of a new pool.
pub(super) fn share_order(request: &PoolCreate, targets: u64) -> Result<Order, Refusal> {
    let bytes = request.bytes / targets;
    if bytes < TARGET_BYTES_MIN {
        let least = TARGET_BYTES_MIN * targets;
        let message = format!("{} bytes are too few for {targets} targets: {least} would do", request.bytes);
        return Err(Refusal::new(Status::INVALID, message));
    }
    check_share(bytes)?;
    match request.scm_bytes {
        None => Ok(create_shared(request.uuid, bytes)),
        Some(_) if bytes > FIXED_BYTES_MAX => {
            let text = format!(
                "with a fixed memory tier a target can have {} of a pool, not {}; leave out scm_bytes, so that both tiers \
                 share one space",
                show_size(FIXED_BYTES_MAX),
                show_size(bytes)
            );
            Err(Refusal::new(Status::INVALID, text))
        }
        Some(scm_bytes) => Ok(create_fixed(request.uuid, bytes, Some(scm_bytes / targets))),
    }
}

/// The order that makes one more share of a pool, of `bytes`.
pub(super) async fn further_share<E: Env>(pool: &PoolState<E>, bytes: u64) -> Result<Order, Refusal> {
    if let Some(bytes) = shared_bytes(pool) {
        return Ok(create_shared(pool.uuid, bytes));
    }
    // Others may have had another part for small data than is usual. Those that are away say 0.
    let heap = pool.targets().space(pool.uuid).await?.iter().map(|(_, space)| space.scm.0).max();
    Ok(create_fixed(
        pool.uuid,
        bytes,
        heap.filter(|bytes| *bytes > 0).map(|bytes| bytes.next_multiple_of(BLOCK)),
    ))
}

impl<E: Env> Provisioner<E> {
    /// The order that makes a target's share of a new pool.
    pub(super) fn share_of_new(&self, request: &PoolCreate, on: &[NewTarget]) -> Result<Order, Refusal> {
        if request.bytes / (on.len() as u64).max(1) >= TARGET_BYTES_MIN {
            self.accounts.check_space(request.bytes, on)?;
        }
        share_order(request, (on.len() as u64).max(1))
    }

    /// Has more engines take part in a pool.
    pub async fn pool_extend(&self, request: &PoolExtend) -> Result<PoolEntry, Refusal> {
        let pool = self.service.pools.named(&request.pool)?;
        self.service.pools.unless_busy(pool.uuid)?;
        self.accounts.unless_growing(pool.uuid)?;
        self.accounts.begin_growth(pool.uuid);
        let grown = self.grow(&pool, &request.ranks).await;
        self.accounts.end_growth(pool.uuid);
        grown.map(|()| entry(&pool))
    }

    async fn grow(&self, pool: &Rc<PoolState<E>>, ranks: &[u32]) -> Result<(), Refusal> {
        let mut new = self.roster.targets_on(ranks)?;
        let (before, bytes) = {
            let tables = pool.tables.borrow();
            new.retain(|target| tables.map.targets_of(target.id.rank).next().is_none());
            (tables.map.clone(), tables.record.bytes)
        };
        if new.is_empty() {
            return pool.rdb.settled().await;
        }
        let each = bytes / before.targets().len() as u64;
        if pool.has_table() {
            return self.grow_table(pool, &new, further_share(pool, each).await?).await;
        }
        let more = each * new.len() as u64;
        self.accounts.check_space(more, &new)?;
        let reserved = bytes_by_engine(&PoolMap::new(pool.uuid, &new)?, more);
        let joins = || -> Vec<_> {
            let engines = self.roster.engines.borrow();
            let join =
                |rank| engines.get(rank).filter(|member| member.is_in).map(|member| member.join.clone());
            reserved.keys().map(join).collect()
        };
        let begun = joins();
        self.accounts.reserve_for_growth(pool.uuid, reserved.clone());
        let create = further_share(pool, each).await?;
        let mut map = before;
        map.extend(&new)?;
        self.cleared.borrow_mut().retain(|(other, _)| *other != pool.uuid);
        self.register.note_targets(&map).await?;
        let targets = self.service.reach.to(new.iter().map(|target| target.id).collect());
        targets.tell(Order::PoolClose { pool: pool.uuid }).await?;
        targets.tell(Order::PoolRemove { pool: pool.uuid }).await?;
        targets.tell(create).await?;
        if joins() != begun {
            return Err(Refusal::new(Status::TRY_AGAIN, "an engine has started again meanwhile"));
        }
        assert_eq!(
            pool.tables.borrow().record.bytes,
            bytes,
            "the new shares are as large as the pool's others"
        );
        // Others may have come and gone meanwhile.
        let mut map = pool.tables.borrow().map.clone();
        map.extend(&new)?;
        pool.apply(
            &Command::Grow { map, bytes: bytes + more, rows: Vec::new() },
            &self.service.leadership.config.limits,
        )?;
        pool.rdb.settled().await?;
        if let Err(refusal) = self.maps.tell_map_version(pool).await {
            tracing::info!(pool = %pool.uuid, error = refusal.message, "not everybody knows yet that a pool has grown");
            self.maps.tell_soon(vec![pool.clone()]);
        }
        self.orphans.announce(pool.uuid, targets.ranks()).await;
        Ok(())
    }
}
