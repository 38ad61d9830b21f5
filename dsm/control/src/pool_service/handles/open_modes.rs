//! Handles that are opened with an [`OpenMode`]: with the permissions that their user has, exclusively, or in place of others.
//!
//! # Invariant
//!
//! * The handles of a container are all exclusive, or none is. Those that are left do not count.

use std::rc::Rc;

use daos_dsm::{
    access::{Capabilities, Resource, Rights},
    rpc::{
        control::ContainerOpen,
        handles::{Evicts, OpenMode},
    },
};
use daos_dsm_base::refusal::Refusal;
use daos_xstream::{Env, rpc::Status};
use uuid::Uuid;

use super::Handles;
use crate::pool_service::{
    Ask,
    command::Open,
    state::{OpenHandle, PoolState, Tables, open_denied},
};

const READING: Capabilities =
    Capabilities::READ.with(Capabilities::GET_PROPERTIES).with(Capabilities::GET_ACL);
const CHANGING: Capabilities = Capabilities::WRITE
    .with(Capabilities::SET_PROPERTIES)
    .with(Capabilities::SET_ACL)
    .with(Capabilities::SET_OWNER);

impl<E: Env> Handles<E> {
    /// Closes the handles that the mode asks for. Returns what the new one may do.
    pub(super) async fn prepare_mode(
        &self,
        ask: &Ask<E>,
        (pool, container): (&Rc<PoolState<E>>, Uuid),
        request: &ContainerOpen,
        mode: OpenMode,
    ) -> Result<Capabilities, Refusal> {
        let (capabilities, evicted) = pool.tables.borrow().plan_mode(ask.handle, container, request, mode)?;
        // Also with nothing to close: a handle of a silent client may be about to resume.
        if mode.evicts != Evicts::None && !pool.tables.borrow().container_of.contains_key(&ask.handle) {
            self.count_eviction(pool, container)?;
        }
        if evicted.is_empty() {
            return Ok(capabilities);
        }
        for handle in evicted {
            self.close(pool, handle).await?;
            self.admission.admit(ask)?;
        }
        let tables = pool.tables.borrow();
        let has_newcomers =
            mode.is_exclusive && !tables.plan_mode(ask.handle, container, request, mode)?.1.is_empty();
        if has_newcomers || tables.container_named(&request.container) != Some(container) {
            return Err(Refusal::new(
                Status::TRY_AGAIN,
                "the container was opened or destroyed during the eviction",
            ));
        }
        Ok(capabilities)
    }
}

impl Tables {
    fn plan_mode(
        &self,
        handle: Uuid,
        container: Uuid,
        request: &ContainerOpen,
        mode: OpenMode,
    ) -> Result<(Capabilities, Vec<Uuid>), Refusal> {
        let user = self.pool_handle(request.pool_handle, Capabilities::READ)?.user();
        let state = self.containers.get(&container).ok_or(Status::NOT_FOUND)?;
        let (ownership, uid) = (&state.record.ownership, user.identity.uid);
        let rights = Rights::of(user, Resource::Container, ownership);
        let has_one_of = |some| rights.granted().within(some) != Capabilities::NONE;
        let writes = request.capabilities.permits(Capabilities::WRITE);
        if !has_one_of(READING) || writes && !has_one_of(CHANGING) {
            rights.require(request.capabilities.with(Capabilities::READ)).map_err(open_denied)?;
        }
        if (mode.is_exclusive || mode.evicts == Evicts::All) && uid != ownership.owner.uid {
            let text = "only the container's owner can open it exclusively, or evict other users";
            return Err(Refusal::new(Status::ACCESS_DENIED, text));
        }
        let capabilities = Resource::Container.implied_by(request.capabilities).within(rights.granted());
        // A repetition must not close what was opened since.
        if mode.evicts == Evicts::None || state.handles.contains_key(&handle) {
            return Ok((capabilities, Vec::new()));
        }
        let is_own =
            |open: &OpenHandle| self.handles.get(&open.pool_handle).is_some_and(|of| of.identity.uid == uid);
        let evicted = state
            .handles
            .iter()
            .filter(|(_, open)| !open.flags.is_left() && (mode.evicts == Evicts::All || is_own(open)));
        Ok((capabilities, evicted.map(|(handle, _)| *handle).collect()))
    }

    /// Refuses a handle that would break the invariant.
    pub fn check_exclusion(&self, new: &Open) -> Result<(), Refusal> {
        let Some(state) = self.containers.get(&new.container) else { return Ok(()) };
        let others = || state.handles.iter().filter(|(_, open)| !open.flags.is_left());
        let Some((_, other)) = others().next() else { return Ok(()) };
        let partner = new.beside.and_then(|handle| state.handles.get(&handle));
        let message = match (other.flags.is_exclusive(), new.flags.is_exclusive()) {
            (false, false) => return Ok(()),
            (true, true) if partner.is_some_and(|partner| !partner.flags.is_left()) => return Ok(()),
            (true, _) => "a program has the container open exclusively; wait for its end, or stop it",
            (false, true) => "the container is open, so it cannot be opened exclusively",
        };
        let message = format!("{message}. {}", self.clients_named(others().map(|(_, open)| open)));
        let all_end = others().all(|(handle, open)| self.is_ending(handle, open));
        Err(Refusal::new(if all_end { Status::TRY_AGAIN } else { Status::IN_USE }, message))
    }

    /// Checks a handle that has just been let in.
    pub fn assert_exclusion(&self, new: &Open) {
        let mut handles = self.containers[&new.container].handles.values();
        debug_assert!(
            !new.flags.is_exclusive()
                || handles.all(|open| open.flags.is_exclusive() || open.flags.is_left()),
            "the handles of a container are all exclusive, or none is"
        );
    }

    /// Whether a handle is about to be closed. That of a process that was killed is evicted in a moment.
    pub fn is_ending(&self, handle: &Uuid, open: &OpenHandle) -> bool {
        let is_unused = self.owners.get(handle).is_some_and(|owner| owner.gone_since.is_some());
        open.revoked || is_unused && !open.flags.is_shared()
    }
}
