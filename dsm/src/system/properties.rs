//! Properties of the system. They are records of the metadata, so they outlive the leader.

use std::time::Duration;

use daos_xstream::{Env, rpc::Status};

use super::System;
use crate::{
    refusal::Refusal,
    rpc::properties::{SystemProperties, SystemProperty},
};

/// How long the leader waits for an absent engine, before other engines take its part.
#[derive(Clone, Copy, Debug)]
pub(super) struct RepairDelays {
    /// For its own storage and its cells.
    pub own: Duration,
    /// For its replicas of other storages. One that only restarts lacks little.
    pub held: Duration,
    /// The same, once it is back and its own storage is being resynced.
    pub held_while_resyncing: Duration,
}

impl RepairDelays {
    const DEFAULT: Self = Self {
        own: Duration::from_secs(600),
        held: Duration::from_secs(15),
        held_while_resyncing: Duration::from_secs(60),
    };
}

impl<E: Env> System<E> {
    /// Makes a change, if there is one, and returns all properties. The caller settles it.
    pub(super) fn properties(
        &self,
        change: Option<SystemProperty>,
        request: u64,
    ) -> Result<SystemProperties, Refusal> {
        if let Some(SystemProperty::RepairDelaySeconds(seconds)) = change {
            if self.session.is_none() {
                return Err(Refusal::new(
                    Status::INVALID,
                    "this engine is alone, so nothing is repaired elsewhere",
                ));
            }
            if seconds.is_some_and(|seconds| !SystemProperties::REPAIR_DELAY_SECONDS.contains(&seconds)) {
                return Err(Refusal::new(
                    Status::INVALID,
                    "repair_delay is out of range; choose from 10s to 30d",
                ));
            }
            self.change_system_once(request, || self.register.note_repair_delay(seconds))?;
        }
        Ok(SystemProperties { repair_delay_seconds: self.register.repair_delay()? })
    }

    pub(super) fn repair_delays(&self) -> Result<RepairDelays, Refusal> {
        let set = |delay: Duration| RepairDelays {
            own: delay,
            held: delay,
            held_while_resyncing: delay.max(RepairDelays::DEFAULT.held_while_resyncing),
        };
        Ok(self.register.repair_delay()?.map(Duration::from_secs).map_or(RepairDelays::DEFAULT, set))
    }
}
