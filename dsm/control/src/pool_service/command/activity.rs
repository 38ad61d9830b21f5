//! What was last done to a container. The record is stored in the batch of the command that it tells of.

use daos_dsm::access::{Capabilities, Resource, Rights};
use daos_dsm_base::refusal::Refusal;
use daos_dsm_target::TICK_MS;
use daos_types::Epoch;
use daos_xstream::Env;
use uuid::Uuid;

use super::{Command, applying::Commands};
use crate::{
    pool_service::state::{PoolState, Tables},
    records::Activity,
};

impl<E: Env> Commands<E> {
    /// Calls `apply`, which applies `command`.
    pub(super) fn noting_activity<T>(
        &self,
        pool: &PoolState<E>,
        command: &Command,
        apply: impl FnOnce() -> Result<T, Refusal>,
    ) -> Result<T, Refusal> {
        let next = pool.tables.borrow().activity_after(command, self.time.epoch_now());
        if next.is_none() {
            return apply();
        }
        pool.activity.set(next);
        let applied = apply();
        // A repetition stores nothing.
        if pool.activity.take().is_none() && applied.is_ok() {
            pool.tables.borrow_mut().activities.extend(next);
        }
        applied
    }
}

impl Tables {
    /// The container that a command is about, and its record if the command succeeds.
    fn activity_after(&self, command: &Command, now: Epoch) -> Option<(Uuid, Activity)> {
        let container = match command {
            Command::Open(open) if !open.flags.is_quiet() => open.container,
            Command::ContainerAcl { asking, .. } => *self.container_of.get(asking)?,
            Command::Create { container, .. }
            | Command::Close { container, .. }
            | Command::Snapshot { container, .. }
            | Command::Release { container, .. }
            | Command::Properties { container, .. }
            | Command::Attributes { container: Some(container), .. }
            | Command::Owner { container, .. } => *container,
            _ => return None,
        };
        let mut activity = self.activities.get(&container).copied().unwrap_or_default();
        let is_quiet = match command {
            Command::Close { handle, .. } => {
                self.containers.get(&container)?.handles.get(handle)?.flags.is_quiet()
            }
            _ => false,
        };
        if !is_quiet {
            let time = if matches!(command, Command::Open(_)) {
                &mut activity.opened
            } else {
                &mut activity.modified
            };
            // Events within one tick get different times, as long as it has some left.
            *time = (*time + 1).clamp(now.0, now.0 + TICK_MS - 1).max(*time);
        }
        let kept_by = |asking| activity.giver.filter(|(giver, _)| *giver == asking);
        activity.giver = match command {
            Command::Owner { asking, .. } => {
                asking.and_then(|asking| kept_by(asking).or_else(|| self.as_giver(asking)))
            }
            Command::ContainerAcl { asking, .. } => kept_by(*asking),
            // Clients choose the UUIDs of handles, and could use this one again.
            Command::Close { handle, .. } if kept_by(*handle).is_some() => None,
            _ => activity.giver,
        };
        Some((container, activity))
    }

    fn as_giver(&self, handle: Uuid) -> Option<(Uuid, Capabilities)> {
        let (ownership, user) = self.container_ownership(handle, Capabilities::NONE).ok()?;
        let granted = Rights::of(user, Resource::Container, ownership).granted();
        self.open_handle(handle).ok()?.1.flags.has_mode().then_some((handle, granted))
    }

    /// What a handle may still do although it has given its container away.
    pub fn kept_by(&self, container: Uuid, handle: Uuid) -> Capabilities {
        match self.activities.get(&container).and_then(|activity| activity.giver) {
            Some((giver, kept)) if giver == handle => kept,
            _ => Capabilities::NONE,
        }
    }
}
