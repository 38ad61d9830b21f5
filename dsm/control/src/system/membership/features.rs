//! Engines of several releases in one system.
//!
//! # Invariants
//!
//! * The system works at one feature level. Each of its running engines has that level or a higher one.
//! * No engine serves below [`FEATURE_LEVEL_MIN`]. A leader raises a lower stored level, so each release opens the systems of all earlier ones.
//! * The level rises further when every engine has joined with a higher one, or is given up. Absent engines count only until a client needs that level.
//! * The level never falls.

use std::rc::Rc;

use daos_dsm::rpc::engine::{FEATURE_LEVEL_MIN, Grant, Join};
use daos_dsm_base::refusal::Refusal;
use daos_xstream::{Bug, Env, rpc::Status};

use super::{listed, roster::Roster};
use crate::{pool_service::PoolService, system::register::Register};

/// The refusal of an engine whose release does not fit its system. That engine ends.
pub const MISFIT: Status = Status::BAD_PROTOCOL;

/// The feature level of a grant. Refuses one at which this engine cannot work.
pub fn granted_level(grant: &Grant) -> Result<u32, Refusal> {
    let text = "the system has not finished its upgrade to release 0.4.0, so this newer engine cannot join it; \
                finish that upgrade first, or stop all engines and upgrade all of them";
    grant.feature_level.filter(|level| *level >= FEATURE_LEVEL_MIN).ok_or_else(|| Refusal::new(MISFIT, text))
}

/// The feature levels of the system and of its engines.
pub struct Features<E: Env> {
    service: Rc<PoolService<E>>,
    register: Rc<Register<E>>,
}

impl<E: Env> Features<E> {
    pub fn new(service: &Rc<PoolService<E>>, register: &Rc<Register<E>>) -> Self {
        Self { service: service.clone(), register: register.clone() }
    }

    /// The feature level at which the system works.
    pub fn feature_level(&self) -> Result<u32, Refusal> {
        Ok(self.register.feature_level(None)?.unwrap_or(FEATURE_LEVEL_MIN))
    }

    /// For a new leader, before it reads anything else. A new system begins at the level of its first leader.
    pub fn begin(&self) -> Result<(), Refusal> {
        let own = self.service.leadership.config.feature_level();
        match self.register.feature_level(None)? {
            None if self.register.engines()?.is_empty() => self.register.note_feature_level(None, own)?,
            Some(FEATURE_LEVEL_MIN..) => {}
            _ => self.register.note_feature_level(None, FEATURE_LEVEL_MIN.min(own))?,
        }
        self.check(own)
    }

    /// Refuses an engine that has this feature level, unless it can work in the system.
    pub(super) fn check(&self, own: u32) -> Result<(), Refusal> {
        let level = self.feature_level()?;
        if own >= level {
            return Ok(());
        }
        let text = format!(
            "this engine's release has feature level {own}, and the system works at {level}; \
             other engines were upgraded, so upgrade this one, too"
        );
        Err(Refusal::new(MISFIT, text))
    }

    /// Notes the feature level of an engine that is being taken in. The session settles it.
    pub fn note(&self, join: &Join) -> Result<(), Refusal> {
        self.check(join.feature_level)?;
        if self.register.feature_level(Some(join.rank))? != Some(join.feature_level) {
            self.register.note_feature_level(Some(join.rank), join.feature_level)?;
        }
        Ok(())
    }

    /// The engines that the next feature level waits for.
    pub(super) fn engines_behind(&self) -> Result<Vec<u32>, Refusal> {
        let (level, mut behind) = (self.feature_level()?, Vec::new());
        for (rank, _) in self.register.engines()?.iter().filter(|(_, storage)| !storage.is_nil()) {
            if self.register.feature_level(Some(*rank))?.is_none_or(|own| own <= level) {
                behind.push(*rank);
            }
        }
        Ok(behind)
    }
}

impl<E: Env> Roster<E> {
    /// Switches on each further feature level that all engines have. The session settles it.
    pub(super) fn raise_feature_level(&self) -> Result<(), Refusal> {
        self.raise_feature_level_to(self.service.leadership.config.feature_level(), |_| true)
    }

    fn raise_feature_level_to(&self, most: u32, is_awaited: impl Fn(u32) -> bool) -> Result<(), Refusal> {
        for level in self.features.feature_level()? + 1..=most {
            let waits = self.features.engines_behind()?.into_iter().any(&is_awaited);
            if waits && !self.service.env.planted(Bug::EarlyFeatures) {
                break;
            }
            tracing::info!(level, "the engines have the new release; its features are switched on");
            self.register.note_feature_level(None, level)?;
        }
        Ok(())
    }

    /// Refuses a client that needs a higher feature level than the running engines have.
    ///
    /// It could reach no data without that level, so the system no longer waits for absent engines. These return with the new release.
    pub fn check_level_for_client(&self, needed: u32) -> Result<(), Refusal> {
        let leadership = &self.service.leadership;
        let may_run =
            |rank: u32| self.engines.borrow().contains_key(&rank) || !self.gone.borrow().contains_key(&rank);
        let which = if needed <= leadership.config.feature_level() {
            if !leadership.has_feature_level(needed)? {
                self.raise_feature_level_to(needed, may_run)?;
            }
            if leadership.has_feature_level(needed)? {
                return Ok(());
            }
            let behind =
                Vec::from_iter(self.features.engines_behind()?.into_iter().filter(|rank| may_run(*rank)));
            if behind.iter().all(|rank| self.life_of(*rank).is_none()) {
                return Err(Refusal::new(Status::TRY_AGAIN, "not all engines have reported yet"));
            }
            format!("engine {}", listed(&behind))
        } else {
            "all engines".to_owned()
        };
        let text = format!(
            "this program is newer than the system, and needs feature level {needed}; upgrade {which}, \
             or use the clients of the last release until then"
        );
        Err(Refusal::new(Status::NO_SUCH_PROCEDURE, text))
    }
}
