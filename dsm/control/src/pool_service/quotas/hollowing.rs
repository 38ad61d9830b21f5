//! At a quota, large dead files lose their data before any moment goes.
//!
//! # Invariant
//!
//! * No vpool begins a rung while another one has files of an earlier rung left.

use daos_dsm::rpc::{
    cuts::Rung,
    target::{Answer, Order},
};
use daos_dsm_base::refusal::Refusal;
use daos_xstream::{Clock, Env, Time};
use uuid::Uuid;

use super::{Quotas, loans::CONTAINERS_AT_ONCE};
use crate::pool_service::state::PoolState;

/// The level that has [`Order::Hollow`].
const FEATURE_LEVEL: u32 = 4;
/// One step frees about this part of the quota.
const FREED_PART: u64 = 8;

/// How far the search for room has come.
pub(super) struct Hollowing<'a, E: Env> {
    env: &'a E,
    pool: &'a PoolState<E>,
    containers: Vec<Uuid>,
    quota: u64,
    /// Those that may have files left.
    rungs: &'static [Rung],
}

impl<'a, E: Env> Hollowing<'a, E> {
    pub fn new(
        quotas: &'a Quotas<E>,
        pool: &'a PoolState<E>,
        containers: Vec<Uuid>,
        quota: u64,
    ) -> Result<Self, Refusal> {
        let is_possible = !containers.is_empty() && quotas.leadership.has_feature_level(FEATURE_LEVEL)?;
        Ok(Self {
            env: &quotas.env,
            pool,
            containers,
            quota,
            rungs: if is_possible { &Rung::ALL } else { &[] },
        })
    }

    /// Frees some data. False: none is left. What was removed before the search began can go from `is_old_from` on.
    pub async fn step(&mut self, is_old_from: Time) -> Result<bool, Refusal> {
        let clock = self.env.clock();
        while let [rung, later @ ..] = self.rungs {
            let is_young = clock.now() < is_old_from;
            if self.order(*rung).await? {
                return Ok(true);
            }
            match is_young {
                true => clock.sleep_until(is_old_from).await,
                false => self.rungs = later,
            }
        }
        Ok(false)
    }

    async fn order(&self, rung: Rung) -> Result<bool, Refusal> {
        let targets = self.pool.targets();
        let bytes = self.quota / FREED_PART / targets.ids.len().max(1) as u64;
        for some in self.containers.chunks(CONTAINERS_AT_ONCE) {
            let order = Order::Hollow { pool: self.pool.uuid, containers: some.to_vec(), rung, bytes };
            if targets.ask(order).await?.iter().any(|answer| matches!(answer, Answer::Hollowed(true))) {
                return Ok(true);
            }
        }
        Ok(false)
    }
}
