//! Commands that open container handles, and change their epochs.

use daos_dsm::{
    access::{Capabilities, Resource, Rights},
    epochs::{Before, ContainerEpochs},
    rpc::control::ContainerKind,
};
use daos_types::Epoch;
use daos_xstream::{Env, rpc::Status};
use uuid::Uuid;

use super::{Open, unless_timed};
use crate::{
    pool_service::{
        Limits,
        limits::one_more,
        state::{OpenHandle, PoolState, Tables, access_denied, open_denied},
    },
    rdb::Batch,
    refusal::Refusal,
};

impl<E: Env> PoolState<E> {
    pub(super) fn open(&self, tables: &mut Tables, open: &Open, limits: &Limits) -> Result<(), Refusal> {
        let asking = tables.pool_handle(open.pool_handle, Capabilities::READ)?.clone();
        let known = tables.container_of.contains_key(&open.handle);
        if !known {
            let (count, max) = (tables.container_of.len(), limits.container_handles);
            one_more(count, max, "container handles in the pool", "close or evict some")?;
            tables.ledger.check_open(asking.identity.uid, limits)?;
        }
        let state = tables.container(open.container)?;
        let rights = Rights::of(asking.user(), Resource::Container, &state.record.ownership);
        rights.require(open.capabilities.without(open.exempt)).map_err(open_denied)?;
        if rights.granted().with(open.exempt) == Capabilities::NONE {
            // An open that asks for nothing is meant for the list.
            rights.require(Capabilities::GET_ACL).map_err(access_denied)?;
        }
        if let Some(known) = state.handles.get(&open.handle) {
            return match known.closing || known.revoked {
                true => Err(Refusal::new(Status::BAD_HANDLE, "the handle is being closed")),
                false => Ok(()),
            };
        }
        tables.check_exclusion(open)?;
        tables.check_claims(open)?;
        // A hold stops all commits, so only a writer has one.
        let is_reader = !open.capabilities.permits(Capabilities::WRITE)
            || tables.copies.contains_key(&open.container) && !open.flags.is_claimed();
        let state = tables.container(open.container)?;
        // Nobody holds an epoch of a container whose targets give them.
        let holds =
            open.flags.is_automatic() && !is_reader && state.settings.kind == ContainerKind::Transactional;
        let handle = OpenHandle::new(open.pool_handle, open.capabilities, open.flags);
        state.handles.insert(open.handle, handle);
        let opened = self.change_epochs(tables, open.container, open.handle, |epochs| {
            epochs.open(open.handle, open.cookie);
            if holds {
                epochs.hold(open.handle, Epoch::ZERO)?;
            }
            Ok(())
        });
        match opened {
            Ok(()) => tables.add_open(open.handle, open.container, open.pool_handle),
            Err(refusal) => {
                tables.container(open.container)?.handles.remove(&open.handle);
                return Err(refusal);
            }
        }
        Ok(())
    }

    /// Changes the epochs of a handle, and stores them. If they cannot be stored they are as they were.
    pub(super) fn change_epochs(
        &self,
        tables: &mut Tables,
        container: Uuid,
        handle: Uuid,
        change: impl FnOnce(&mut ContainerEpochs) -> Result<(), Refusal>,
    ) -> Result<(), Refusal> {
        let state = tables.container(container)?;
        let before = state.epochs.before(handle);
        let outcome = change(&mut state.epochs)
            .and_then(|()| self.store(|batch| state.put_epochs(container, handle, batch)));
        if outcome.is_err() {
            state.epochs.restore(before);
        }
        outcome
    }

    pub(super) fn commit(&self, tables: &mut Tables, commits: &[(Uuid, Epoch)]) -> Result<(), Refusal> {
        let (mut undo, mut batch): (Vec<(Uuid, Before)>, _) = (Vec::new(), Batch::default());
        let outcome = commits.iter().try_for_each(|(handle, epoch)| {
            let container = tables.open_handle(*handle)?.0;
            let state = tables.container(container)?;
            unless_timed(state)?;
            undo.push((container, state.epochs.before(*handle)));
            state.epochs.commit(*handle, *epoch)?;
            state.put_epochs(container, *handle, &mut batch);
            Ok::<(), Refusal>(())
        });
        let outcome = outcome.and_then(|()| self.submit(batch));
        if outcome.is_err() {
            for (container, before) in undo.into_iter().rev() {
                if let Ok(state) = tables.container(container) {
                    state.epochs.restore(before);
                }
            }
        }
        outcome
    }
}
