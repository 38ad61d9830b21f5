//! Pools that grow on the targets that they have.
//!
//! # Invariants
//!
//! * The new size is agreed on before a target hears of it. So no target has more than its engine has promised.
//! * An engine is told the size of its shares whenever it is taken in. That completes a resize which a failure cut short, or
//!   which the engine missed.
//! * A pool never shrinks, so orders may be repeated or late.

use std::collections::BTreeMap;

use daos_dsm::rpc::{
    control::PoolEntry,
    sizes::{PoolResize, PoolSize},
    target::Order,
};
use daos_dsm_base::refusal::Refusal;
use daos_types::show_size;
use daos_xstream::{Env, rpc::Status};

use super::{provisioner::Provisioner, shares::check_share};
use crate::{
    pool_service::{command::Command, state::PoolState},
    system::management::entry,
};

/// The most that a pool can grow.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Headroom {
    /// Bytes that each target can gain.
    bytes_per_target: u64,
    /// The engine that sets this limit.
    engine: u32,
}

impl<E: Env> Provisioner<E> {
    /// Makes a pool larger, and one space if it had fixed tiers.
    pub async fn pool_resize(&self, request: &PoolResize) -> Result<PoolEntry, Refusal> {
        let pool = self.service.pools.named(&request.pool)?;
        self.service.pools.unless_busy(pool.uuid)?;
        self.accounts.unless_growing(pool.uuid)?;
        self.unless_pool_awaits_drive()?;
        let bytes = self.new_size(&pool, request.size)?;
        // The record reserves the room from here on.
        pool.apply(&Command::Resize { bytes }, &self.service.leadership.config.limits)?;
        let resized = entry(&pool);
        tracing::info!(pool = %pool.uuid, size = show_size(bytes), "a pool is resized");
        let order = Order::PoolResize {
            pool: pool.uuid,
            bytes: bytes / pool.tables.borrow().map.targets().len() as u64,
        };
        self.accounts.begin_growth(pool.uuid);
        let told = async {
            pool.rdb.settled().await?;
            pool.targets().tell_those_there(order).await.map_err(|Refusal { status, message }| {
                let text = format!(
                    "the pool has its new size, but a target has not grown ({message}); resize it again"
                );
                Refusal::new(status, text)
            })
        };
        let told = told.await;
        assert_eq!(entry(&pool).bytes, resized.bytes, "a pool keeps its size while targets are told of it");
        self.accounts.end_growth(pool.uuid);
        told.map(|_| resized)
    }

    /// The bytes that `size` means for a pool, if it can have them.
    fn new_size(&self, pool: &PoolState<E>, size: PoolSize) -> Result<u64, Refusal> {
        let (present, targets) = (entry(pool).bytes, pool.tables.borrow().map.targets().len() as u64);
        let largest = |room: Headroom| {
            (present / targets).saturating_add(room.bytes_per_target).saturating_mul(targets).max(present)
        };
        let invalid = |text: String| Err(Refusal::new(Status::INVALID, text));
        let bytes = match size {
            PoolSize::Bytes(bytes) => bytes,
            PoolSize::Percent(percent @ 1..=100) => match self.headroom(pool, true)? {
                Some(room) => (u128::from(largest(room)) * u128::from(percent) / 100) as u64,
                None => {
                    return invalid(
                        "the engines have no limit on their space; name the size in bytes".into(),
                    );
                }
            },
            PoolSize::Percent(percent) => {
                return invalid(format!("{percent} % is no size; name 1 % to 100 %"));
            }
            _ => return invalid("this kind of size is not supported; name the size in bytes".into()),
        };
        if bytes < present {
            return invalid(format!(
                "a pool cannot shrink: it has {} ({present} bytes), and {} is less; name a larger size, or copy its \
                 containers into a smaller pool",
                show_size(present),
                show_size(bytes)
            ));
        }
        if bytes > present
            && let Some(room) = self.headroom(pool, false)?.filter(|room| bytes > largest(*room))
        {
            let text = format!(
                "engine {} has room for a pool of {} at most, not {}; use --size 100%, {}, or add engines with dmg pool extend",
                room.engine,
                show_size(largest(room)),
                show_size(bytes),
                self.roster.how_to_enlarge(Some(room.engine))
            );
            return Err(Refusal::new(Status::NO_SPACE, text));
        }
        check_share(bytes / targets)?;
        Ok(bytes)
    }

    /// How far a pool can grow. `None`: no engine has a limit.
    ///
    /// `with_reserve`: a pool that has a table keeps room for its repair.
    fn headroom(&self, pool: &PoolState<E>, with_reserve: bool) -> Result<Option<Headroom>, Refusal> {
        if pool.has_table() {
            let room = self.steering.views.vpool_headroom(pool, with_reserve)?;
            return Ok(room.map(|(bytes_per_target, engine)| Headroom { bytes_per_target, engine }));
        }
        let mut shares = BTreeMap::<u32, u64>::new();
        pool.targets().ids.iter().for_each(|id| *shares.entry(id.rank).or_default() += 1);
        let (taken, mut rooms) = (self.accounts.bytes_taken(), Vec::new());
        for (engine, count) in shares {
            let offered = self.accounts.bytes_offered(engine)?;
            if offered > 0 {
                let free = offered.saturating_sub(taken.get(&engine).copied().unwrap_or_default());
                rooms.push(Headroom { bytes_per_target: free / count, engine });
            }
        }
        Ok(rooms.into_iter().min())
    }
}
