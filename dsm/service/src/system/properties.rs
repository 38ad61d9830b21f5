//! Properties of the system. They are records of the metadata, so they outlive the leader.

use std::time::Duration;

use daos_dsm::rpc::properties::{SystemProperties, SystemProperty};
use daos_xstream::{Env, rpc::Status};

use super::roster::Roster;
use crate::refusal::Refusal;

/// How long the leader waits for an absent engine, before other engines get its replicas and cells. That is longer than a reboot.
const REPAIR_DELAY: Duration = Duration::from_secs(600);

impl<E: Env> Roster<E> {
    /// Makes a change, if there is one, and returns all properties. The caller settles it.
    pub(super) fn properties(
        &self,
        change: Option<SystemProperty>,
        request: u64,
    ) -> Result<SystemProperties, Refusal> {
        if let Some(SystemProperty::RepairDelaySeconds(seconds)) = change {
            if self.service.session.is_none() {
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
            self.service.change_system_once(request, || self.register.note_repair_delay(seconds))?;
        }
        if let Some(SystemProperty::EngineTimeoutSeconds(seconds)) = change {
            self.service.change_system_once(request, || self.timeout.set(seconds))?;
        }
        let engines = self.register.engines()?.values().filter(|storage| !storage.is_nil()).count();
        let mut properties = SystemProperties::default();
        properties.repair_delay_seconds = self.register.repair_delay()?;
        properties.feature_level = self.feature_level()?;
        properties.engines_upgraded = (engines - self.engines_behind()?.len()) as u32;
        Ok(properties)
    }

    pub(super) fn repair_delay(&self) -> Result<Duration, Refusal> {
        Ok(self.register.repair_delay()?.map_or(REPAIR_DELAY, Duration::from_secs))
    }
}
