//! Tells a handle that was evicted for its silence from one that somebody wanted closed. Only the first may be resumed.
//!
//! Nothing is stored of a closed handle. A pool and each container count their evictions on request instead, and a client shows the count
//! of its open.
//!
//! # Invariant
//!
//! * An eviction is counted before it lists its handles. So a resumed handle is either on that list, or refused.

use daos_dsm::rpc::handles::Standing;
use daos_dsm_base::{handle_canaries::UNCOUNTED_EVICTION, refusal::Refusal};
use daos_xstream::{Env, rpc::Status};
use uuid::Uuid;

use super::Handles;
use crate::pool_service::{
    command::Command,
    state::{PoolState, Tables},
};

/// No handle can be resumed below this feature level.
const FEATURE_LEVEL: u32 = 4;

impl<E: Env> Handles<E> {
    /// Keeps all handles that a container has had from being resumed. Nil: all of the pool.
    pub(super) fn count_eviction(&self, pool: &PoolState<E>, container: Uuid) -> Result<(), Refusal> {
        if !self.leadership.has_feature_level(FEATURE_LEVEL)? || self.env.has_defect(UNCOUNTED_EVICTION) {
            return Ok(());
        }
        match self.commands.apply(pool, &Command::Eviction { container }) {
            // A full pool must not stop an eviction. Its count holds for as long as this leader does.
            Err(refusal) if refusal.status == Status::NO_SPACE => {
                *pool.tables.borrow_mut().evictions.entry(container).or_default() += 1;
                Ok(())
            }
            counted => counted.map(drop),
        }
    }
}

impl Tables {
    /// The standing of a handle that is opened now. `resumes` is the count of the handle whose place it takes.
    pub(super) fn standing(
        &self,
        pool_handle: Uuid,
        container: Uuid,
        resumes: Option<u64>,
    ) -> Result<Standing, Refusal> {
        let evictions = [Uuid::nil(), container].iter().filter_map(|of| self.evictions.get(of)).sum();
        if resumes.is_some_and(|then| then != evictions) {
            return Err(Refusal::new(
                Status::NOT_PERMITTED,
                "handles of the container were evicted on request",
            ));
        }
        Ok(Standing { user: self.handles.get(&pool_handle).ok_or(Status::BAD_HANDLE)?.identity, evictions })
    }
}
