//! The making of a [level](daos_dsm::levels): a growth of the pool on the engines that it has.
//!
//! # Invariant
//!
//! * The vpools of a level are as large as the pool's others. They get their rows in one step, and no further ones follow.

use std::{cmp::Reverse, rc::Rc};

use daos_dsm::{
    pool_map::{NewTarget, TargetId},
    rpc::container,
};
use daos_dsm_base::refusal::Refusal;
use daos_types::show_size;
use daos_xstream::{Env, rpc::Status};

use super::{making::check_rd_fac, provisioner::Provisioner, shares::further_share};
use crate::{
    pool_service::{Ask, answer, state::PoolState},
    system::replication::keeps_reserve,
};

/// A level gets one vpool for so many of the pool's usual ones, if there is room.
const SHARE: usize = 4;

impl<E: Env> Provisioner<E> {
    /// Answers a request about a container, after making the level that it needs.
    pub async fn container_request(&self, ask: &Ask<E>) -> Result<Vec<u8>, Refusal> {
        if let Some((pool, level)) = self.service.containers.level_needed(ask)? {
            Box::pin(self.make_level(&pool, level)).await?;
        }
        match ask.procedure {
            container::LEVEL_MAKE => answer(&()),
            _ => self.service.container(ask).await,
        }
    }

    async fn make_level(&self, pool: &Rc<PoolState<E>>, level: u8) -> Result<(), Refusal> {
        if pool.tables.borrow().map.has_level(level) {
            return pool.rdb.settled().await;
        }
        self.service.pools.unless_busy(pool.uuid)?;
        self.check_engines_for(pool, level)?;
        if !pool.has_table() {
            self.steering.sets.policy()?;
            // A refusal must leave the pool as it is.
            self.vpools_of_level(pool, level)?;
            self.upgrade_pool(pool, 0).await?;
            self.steering.planner.steer_soon();
        }
        self.accounts.unless_growing(pool.uuid)?;
        self.accounts.begin_growth(pool.uuid);
        let made = async {
            self.steering.strays.remove_strays(pool).await?;
            let each = pool.tables.borrow().vpool_bytes();
            let make = further_share(pool, each).await?;
            self.add_vpools(pool, &self.vpools_of_level(pool, level)?, make).await
        };
        let made = made.await;
        self.accounts.end_growth(pool.uuid);
        made.inspect(
            |()| tracing::info!(pool = %pool.uuid, level, "a pool has got vpools with more replicas"),
        )
    }

    fn check_engines_for(&self, pool: &PoolState<E>, level: u8) -> Result<(), Refusal> {
        let engines = self.roster.own_engines(pool);
        check_rd_fac(level, engines.len())?;
        let (running, wanted) = (
            engines.iter().filter(|rank| self.roster.life_of(**rank).is_some()).count(),
            level.max(pool.rd_fac()),
        );
        if engines.iter().any(|rank| self.roster.is_unknown(*rank)) {
            return Err(Refusal::new(Status::TRY_AGAIN, "not all engines have joined the new leader"));
        }
        if running <= usize::from(wanted) {
            let text = format!(
                "the first use of rd_fac:{level} in a pool needs {} of its engines, and {running} run; see dmg system query",
                wanted + 1
            );
            return Err(Refusal::new(Status::INVALID, text));
        }
        Ok(())
    }

    /// As many vpools as a level should have, or as leave the pool its room for a repair. A single one may take of that room.
    fn vpools_of_level(&self, pool: &PoolState<E>, level: u8) -> Result<Vec<NewTarget>, Refusal> {
        let view = self.steering.views.view(pool, &self.steering.views.totals())?;
        let (mut homes, map) = (self.roster.own_engines(pool), pool.tables.borrow().map.clone());
        homes.retain(|rank| self.roster.life_of(*rank).is_some());
        homes.sort_by_key(|rank| Reverse(view.engines[rank].free_bytes.unwrap_or(u64::MAX)));
        let new_target = |(turn, rank): (usize, &u32)| {
            let first = map.target(TargetId { rank: *rank, index: 0 }).expect("the engine is of the pool");
            let index = u32::from(level) * TargetId::LEVEL_STRIDE + (turn / homes.len()) as u32;
            let addresses = self.roster.engines.borrow()[rank].join.targets[0].clone();
            NewTarget {
                id: TargetId { rank: *rank, index },
                fault_domain: map.domain_path(first.domain),
                addresses,
            }
        };
        let usual = view.homes.iter().filter(|home| home.level() == 0).count();
        let mut count = usual.div_ceil(SHARE).max(homes.len());
        loop {
            let mut new: Vec<NewTarget> =
                homes.iter().cycle().take(count).enumerate().map(new_target).collect();
            new.sort_by_key(|target| target.id);
            match self.place_further(pool, &new)? {
                (view, Some(rows)) if !new.is_empty() && (count == 1 || keeps_reserve(&view, &rows)) => {
                    return Ok(new);
                }
                _ if count > 1 => count = count * 3 / 4,
                (view, _) => {
                    let text = format!(
                        "rd_fac:{level} is more than the pool has, and takes {} of free room on each of {} engines; an administrator adds engines with dmg pool extend, or enlarges them as dmg pool resize --help says",
                        show_size(view.replica_bytes),
                        level.max(view.rd_fac) + 1
                    );
                    return Err(Refusal::new(Status::NO_SPACE, text));
                }
            }
        }
    }
}
