//! Engines of several releases in one system.
//!
//! # Invariants
//!
//! * The system works at one feature level. Each of its engines has that level or a higher one. So each release opens the systems of all earlier ones.
//! * That level rises when every engine whose storage is not given up has joined with a higher one. It never falls.

use std::rc::Rc;

use daos_dsm::rpc::engine::Join;
use daos_dsm_base::refusal::Refusal;
use daos_xstream::{Bug, Env, rpc::Status};

use crate::{
    pool_service::{FIRST_FEATURE_LEVEL, PoolService},
    system::register::Register,
};

/// The refusal of an engine whose release does not fit its system. That engine ends.
pub const MISFIT: Status = Status::BAD_PROTOCOL;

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
        Ok(self.register.feature_level(None)?.unwrap_or(FIRST_FEATURE_LEVEL))
    }

    /// For a new leader, before it reads anything else. A new system begins at the level of its first leader.
    pub fn begin(&self) -> Result<(), Refusal> {
        if self.register.feature_level(None)?.is_none() && self.register.engines()?.is_empty() {
            self.register.note_feature_level(None, self.service.leadership.config.feature_level())?;
        }
        self.check(self.service.leadership.config.feature_level())
    }

    /// Refuses an engine that has this feature level, unless it can work in the system.
    pub(super) fn check(&self, own: u32) -> Result<(), Refusal> {
        let level = self.feature_level()?;
        if own >= level {
            return Ok(());
        }
        let text = format!(
            "this engine's release has feature level {own}, and the system works at {level}; \
             all its engines were upgraded, so upgrade this one, too"
        );
        Err(Refusal::new(MISFIT, text))
    }

    /// Notes the feature level of an engine that is being taken in. The session settles it.
    pub fn note(&self, join: &Join) -> Result<(), Refusal> {
        self.check(join.feature_level)?;
        if self.register.feature_level(Some(join.rank))? != Some(join.feature_level) {
            self.register.note_feature_level(Some(join.rank), join.feature_level)?;
        }
        self.raise()
    }

    /// Switches on each further feature level that all engines have. The session settles it.
    pub fn raise(&self) -> Result<(), Refusal> {
        for level in self.feature_level()? + 1..=self.service.leadership.config.feature_level() {
            if !self.engines_behind()?.is_empty() && !self.service.env.planted(Bug::EarlyFeatures) {
                break;
            }
            tracing::info!(level, "all engines have the new release; its features are switched on");
            self.register.note_feature_level(None, level)?;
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
