//! Commands that change the epochs of handles.

use daos_dsm::{
    epochs::{Before, ContainerEpochs},
    rpc::control::ContainerKind,
};
use daos_dsm_base::refusal::Refusal;
use daos_dsm_rdb::Batch;
use daos_types::{Epoch, EpochRange};
use daos_xstream::{Env, rpc::Status};
use uuid::Uuid;

use crate::pool_service::state::{ContainerState, PoolState, Tables};

impl<E: Env> PoolState<E> {
    pub(super) fn hold(
        &self,
        tables: &mut Tables,
        container: Uuid,
        handle: Uuid,
        epoch: Epoch,
        discarded: Option<EpochRange>,
    ) -> Result<(), Refusal> {
        self.change_epochs(tables, container, handle, |epochs| {
            if let Some(range) = discarded {
                epochs.discarded(handle, range)?;
            }
            Ok(epochs.hold(handle, epoch).map(drop)?)
        })
    }

    pub(super) fn slip(
        &self,
        tables: &mut Tables,
        container: Uuid,
        handle: Uuid,
        epoch: Epoch,
    ) -> Result<(), Refusal> {
        let slip = |epochs: &mut ContainerEpochs| Ok(epochs.slip(handle, epoch).map(drop)?);
        self.change_epochs(tables, container, handle, slip)
    }

    pub(super) fn commit(&self, tables: &mut Tables, commits: &[(Uuid, Epoch)]) -> Result<(), Refusal> {
        let (mut undo, mut batch): (Vec<(Uuid, Before)>, _) = (Vec::new(), Batch::default());
        let outcome = commits.iter().try_for_each(|(handle, epoch)| {
            let container = tables.open_handle(*handle)?.0;
            let state = tables.container(container)?;
            unless_timed(state)?;
            undo.push((container, state.epochs.before(*handle)));
            let hce = state.epochs.hce();
            state.epochs.commit(*handle, *epoch)?;
            assert!(state.epochs.hce() >= hce, "a committed epoch stays committed");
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

    /// Changes the epochs of a handle, and stores them. If they cannot be stored they are as they were.
    pub(super) fn change_epochs(
        &self,
        tables: &mut Tables,
        container: Uuid,
        handle: Uuid,
        change: impl FnOnce(&mut ContainerEpochs) -> Result<(), Refusal>,
    ) -> Result<(), Refusal> {
        let state = tables.container(container)?;
        let (before, hce) = (state.epochs.before(handle), state.epochs.hce());
        let outcome = change(&mut state.epochs)
            .and_then(|()| self.store(|batch| state.put_epochs(container, handle, batch)));
        if outcome.is_err() {
            state.epochs.restore(before);
        }
        assert!(state.epochs.hce() >= hce, "a committed epoch stays committed");
        outcome
    }
}

/// Refuses what only clients of a transactional container do.
pub fn unless_timed(state: &ContainerState) -> Result<(), Refusal> {
    match state.settings.kind {
        ContainerKind::Transactional => Ok(()),
        ContainerKind::Timed => {
            let message = "the container commits by itself; only one made with --transactional has epochs \
                           that its users hold and commit";
            Err(Refusal::new(Status::BAD_EPOCH, message))
        }
    }
}
