//! Whether the pools can do without the engines that an administrator wants to drain.

use daos_dsm_base::{refusal::Refusal, replication::table::Engine};
use daos_xstream::{Env, rpc::Status};

use super::views::Views;
use crate::pool_service::state::PoolState;

impl<E: Env> Views<E> {
    /// Refuses to drain engines without which a pool would have too few.
    pub fn check_enough_left(&self, going: &[u32]) -> Result<(), Refusal> {
        for pool in self.service.pools.with_table() {
            self.check_levels_stay(&pool, going)?;
            let (totals, delay) = (self.totals(), self.properties.repair_delay()?);
            let mut view = self.view(&pool, &totals)?;
            let is_staying = |rank: &u32, engine: &Engine| !engine.is_drained && !going.contains(rank);
            if view.engines.iter().filter(|(rank, engine)| is_staying(rank, engine)).count()
                <= usize::from(view.rd_fac)
            {
                // It borrows other engines then.
                for rank in self.register.engines()?.keys() {
                    view.engines.insert(*rank, self.engine_view(*rank, delay, &totals)?);
                }
            }
            let staying = view.engines.iter().filter(|(rank, engine)| is_staying(rank, engine));
            let (name, wanted) = (pool.name(), usize::from(view.rd_fac) + 1);
            if staying.clone().count() < wanted {
                let text = format!(
                    "each vpool of pool {name} lies on {wanted} engines, and {} would be left; add an engine with dmg pool extend first",
                    staying.count()
                );
                return Err(Refusal::new(Status::INVALID, text));
            }
            // A move that is under way has a replica at both ends. One of them needs no room in the end.
            let (mut moving, mut surplus) = (0, 0);
            for (ordinal, row) in view.rows.iter().enumerate() {
                let stays =
                    |rank: u32| view.engines.get(&rank).is_some_and(|engine| is_staying(&rank, engine));
                let placed = row.replicas.iter().filter(|replica| stays(replica.engine)).count();
                let leaving = row.kept().filter(|replica| going.contains(&replica.engine)).count();
                moving += leaving.min(view.wanted(ordinal).saturating_sub(placed)) as u64;
                surplus += placed.saturating_sub(view.wanted(ordinal)) as u64;
            }
            let fitting = staying
                .map(|(_, engine)| engine.free_bytes.map_or(u64::MAX, |bytes| bytes / view.replica_bytes));
            let room = fitting.fold(surplus, u64::saturating_add);
            if moving > room {
                let text = format!(
                    "{moving} replicas of pool {name} would move, and its other engines have room for {room}; add an engine with dmg pool extend first"
                );
                return Err(Refusal::new(Status::NO_SPACE, text));
            }
        }
        Ok(())
    }

    /// Refuses to drain engines without which a level of the pool would have too few.
    fn check_levels_stay(&self, pool: &PoolState<E>, going: &[u32]) -> Result<(), Refusal> {
        let engines = self.roster.own_engines(pool);
        let left = engines.iter().filter(|rank| !going.contains(rank)).count();
        match pool.tables.borrow().map.levels().iter().map(|(level, _)| usize::from(*level)).max() {
            Some(level) if left <= level && left < engines.len() => {
                let text = format!(
                    "pool {} has data with rd_fac:{level}, and {left} engines would be left; add an engine with dmg pool extend first",
                    pool.name()
                );
                Err(Refusal::new(Status::INVALID, text))
            }
            _ => Ok(()),
        }
    }
}
