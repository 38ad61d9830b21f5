//! Properties of the system. They are records of the metadata, so they outlive the leader.

use std::{cell::Cell, rc::Rc, time::Duration};

use daos_dsm::rpc::properties::{SystemProperties, SystemProperty};
use daos_dsm_base::refusal::Refusal;
use daos_xstream::{Env, rpc::Status};

use super::roster::Roster;
use crate::{
    pool_service::PoolService,
    system::register::{self, Register},
};

/// How long the leader waits for an absent engine, before other engines get its replicas and cells. That is longer than a reboot.
const REPAIR_DELAY: Duration = Duration::from_secs(600);

/// Reads and changes the properties of the system.
pub struct Properties<E: Env> {
    service: Rc<PoolService<E>>,
    register: Rc<Register<E>>,
    roster: Rc<Roster<E>>,
    /// The property, once it was read.
    known_resync_rate: Cell<Option<Option<u64>>>,
}

impl<E: Env> Properties<E> {
    pub fn new(service: &Rc<PoolService<E>>, register: &Rc<Register<E>>, roster: &Rc<Roster<E>>) -> Rc<Self> {
        Rc::new(Self {
            service: service.clone(),
            register: register.clone(),
            roster: roster.clone(),
            known_resync_rate: Cell::default(),
        })
    }

    /// Makes a change, if there is one, and returns all properties. The caller settles it.
    pub fn update(&self, change: Option<SystemProperty>, request: u64) -> Result<SystemProperties, Refusal> {
        if let Some(SystemProperty::RepairDelaySeconds(seconds)) = change {
            if self.service.leadership.session.is_none() {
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
            self.service.admission.change_system_once(request, || {
                self.register.note_property(register::REPAIR_DELAY, seconds)
            })?;
        }
        if let Some(SystemProperty::EngineTimeoutSeconds(seconds)) = change {
            self.service.admission.change_system_once(request, || self.roster.timeout.set(seconds))?;
        }
        if let Some(SystemProperty::ResyncRate(rate)) = change {
            self.check_resync_rate(rate).map_err(|text| Refusal::new(Status::INVALID, text))?;
            self.service
                .admission
                .change_system_once(request, || self.register.note_property(register::RESYNC_RATE, rate))?;
            self.known_resync_rate.take();
        }
        let engines = self.register.engines()?.values().filter(|storage| !storage.is_nil()).count();
        let mut properties = SystemProperties::default();
        properties.repair_delay_seconds = self.register.property(register::REPAIR_DELAY)?;
        properties.feature_level = self.roster.features.feature_level()?;
        properties.engines_upgraded = (engines - self.roster.features.engines_behind()?.len()) as u32;
        Ok(properties)
    }

    fn check_resync_rate(&self, rate: Option<u64>) -> Result<(), &'static str> {
        match rate {
            _ if self.service.leadership.session.is_none() => {
                Err("this engine is alone, so nothing is resynced")
            }
            Some(rate) if !SystemProperties::RESYNC_RATE.contains(&rate) => {
                Err("resync_rate is out of range; choose from 1MiB to 100GiB")
            }
            _ => Ok(()),
        }
    }

    /// The planner asks for each vpool, so the record is read once.
    pub fn resync_rate(&self) -> Option<u64> {
        self.known_resync_rate
            .update(|known| known.or_else(|| self.register.property(register::RESYNC_RATE).ok()));
        self.known_resync_rate.get().flatten()
    }

    pub fn repair_delay(&self) -> Result<Duration, Refusal> {
        Ok(self.register.property(register::REPAIR_DELAY)?.map_or(REPAIR_DELAY, Duration::from_secs))
    }
}
