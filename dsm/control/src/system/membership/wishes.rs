//! What administrators want of engines: that they are drained, and that rebuilds are stopped or started.
//!
//! A wish is a record of the metadata, and no task. The planner of whoever leads takes the next step. So the work goes on after any crash.

use std::collections::BTreeSet;

use daos_dsm::rpc::{
    control::Name,
    members::{Drain, EventKind, Rebuild},
    notices::Finding,
};
use daos_dsm_base::refusal::Refusal;
use daos_xstream::{Defect, Env, rpc::Status};

use super::{maintenance::Maintenance, roster::Wish};

/// A drain overlooks the pools that were being made when it began.
pub const EARLY_DRAIN: Defect = Defect::Named("early-drain");

impl<E: Env> Maintenance<E> {
    /// Takes a wish of an administrator. Returns when replicas have agreed on it.
    pub async fn rebuild(&self, wish: &Rebuild, number: u64) -> Result<(), Refusal> {
        let Some(session) = &self.service.leadership.session else {
            let text = "this engine is alone, and nobody can take over its storage; that takes a system of several engines";
            return Err(Refusal::new(Status::INVALID, text));
        };
        self.service.admission.change_system_once(number, || match wish {
            Rebuild::Drain(ranks) => self.set_drained(ranks, true),
            Rebuild::Reintegrate(ranks) => self.set_drained(ranks, false),
            Rebuild::Stop(pool) => self.set_stopped(pool, true),
            Rebuild::Start(pool) => self.set_stopped(pool, false),
        })?;
        session.settled().await
    }

    fn set_drained(&self, ranks: &[u32], is_drained: bool) -> Result<(), Refusal> {
        self.roster.check_known(ranks)?;
        if is_drained && ranks.iter().any(|rank| !self.roster.wishes.of(*rank).is_drained) {
            self.check_dispensable(ranks)?;
        }
        for &rank in ranks.iter().filter(|rank| !is_drained && self.register.is_vacated(**rank)) {
            self.register.note_vacated(rank, false)?;
        }
        for &rank in ranks.iter().filter(|rank| self.roster.wishes.of(**rank).is_drained != is_drained) {
            self.roster.wish(rank, |wish| Wish { is_drained, ..wish })?;
            self.roster
                .chronicle
                .note(if is_drained { EventKind::Drained } else { EventKind::Reintegrated }, rank);
        }
        Ok(())
    }

    fn set_stopped(&self, pool: &Name, is_stopped: bool) -> Result<(), Refusal> {
        let ranks: BTreeSet<u32> =
            self.service.pools.named(pool)?.targets().ids.iter().map(|id| id.rank).collect();
        let marked = self.list_as_paused(self.service.pools.named(pool)?.uuid, is_stopped)?;
        if is_stopped {
            return ranks
                .into_iter()
                .try_for_each(|rank| self.roster.wish(rank, |wish| Wish { is_stopped, ..wish }));
        }
        self.cells.give_up_failing();
        // The pool for which an engine was marked may be gone. And any engine may hold cells of this one.
        self.register.engines()?.keys().copied().chain(self.register.removed()?).try_for_each(|rank| {
            let is_away = self.service.reach.is_out(rank);
            self.roster.wish(rank, |wish| Wish {
                is_stopped: marked.contains(&rank),
                is_unawaited: wish.is_unawaited || is_away,
                ..wish
            })
        })
    }

    /// Refuses to drain engines without which there would be too few replicas.
    fn check_dispensable(&self, ranks: &[u32]) -> Result<(), Refusal> {
        if let Some(text) = ranks.iter().find_map(|rank| self.fixed_share(*rank)) {
            return Err(Refusal::new(Status::INVALID, text));
        }
        let engines = self.register.engines()?;
        let mut staying =
            engines.keys().filter(|rank| !ranks.contains(rank) && !self.roster.wishes.of(**rank).is_drained);
        if let Some(rank) = staying.find(|rank| self.service.reach.is_out(**rank)) {
            return Err(Refusal::new(
                Status::INVALID,
                format!("engine {rank} is away; start it first, or drain it too"),
            ));
        }
        self.steering.views.check_enough_left(ranks)
    }

    /// Names a pool that cannot leave an engine, and says what to do.
    pub(super) fn fixed_share(&self, rank: u32) -> Option<String> {
        let pools = self.service.pools.served();
        let mut fixed = pools.values().filter(|pool| !pool.has_table());
        let name = fixed.find(|pool| pool.tables.borrow().map.targets_of(rank).next().is_some())?.name();
        Some(format!(
            "the share that engine {rank} has of pool {name} is not copied, and cannot move; dmg pool set-prop {name} rd_fac:1 gives it copies, and rd_fac:0 lets it move without"
        ))
    }

    /// The drains that wait for such a pool. It was being made or grown when they began.
    pub fn stuck_drains(&self) -> Result<Vec<Finding>, Refusal> {
        let engines = self.register.engines()?;
        let drained = engines.keys().filter(|rank| self.roster.wishes.of(**rank).is_drained);
        let reasons = drained.filter_map(|rank| self.fixed_share(*rank));
        Ok(reasons.map(|reason| Finding::fault(&format!("a drain waits: {reason}"))).collect())
    }

    /// How far an engine is drained.
    pub fn drain_of(&self, rank: u32) -> Option<Drain> {
        let is_drained = self.roster.wishes.of(rank).is_drained || self.register.is_vacated(rank);
        let drain = is_drained.then(|| self.steering.status.drain_of_replicas(rank))?;
        let is_needed = self.accounts.is_reserving(rank) || self.fixed_share(rank).is_some();
        let is_needed = is_needed && !self.service.env.has_defect(EARLY_DRAIN);
        Some(if !is_needed && self.cells.is_released(rank) { drain } else { Drain::UnderWay })
    }
}
