//! Commands that keep snapshots, give them up, and change their identities.

use daos_dsm::rpc::control::ContainerKind;
use daos_dsm_base::refusal::Refusal;
use daos_dsm_rdb::Table;
use daos_types::Epoch;
use daos_xstream::{Env, rpc::Status};
use uuid::Uuid;

use crate::{
    pool_service::{
        Limits,
        limits::one_more,
        state::{PoolState, Tables},
    },
    records::{self, Kind, SnapshotRecord},
};

impl<E: Env> PoolState<E> {
    pub(super) fn snapshot(
        &self,
        tables: &mut Tables,
        container: Uuid,
        (epoch, record): (Epoch, &SnapshotRecord),
        limits: &Limits,
    ) -> Result<(), Refusal> {
        let state = tables.container(container)?;
        if let Some(name) = &record.name
            && state
                .snapshots
                .iter()
                .any(|(other, found)| *other != epoch && found.name.as_ref() == Some(name))
        {
            let message =
                format!("there is a snapshot {name} already; destroy it first, or take another name");
            return Err(Refusal::new(Status::EXISTS, message));
        }
        if let Some(found) = state.snapshots.get(&epoch) {
            return match &record.name {
                Some(name) if found.name.as_ref() != Some(name) => {
                    let known = found.name.as_ref().map_or_else(String::new, |name| format!(" {name}"));
                    let message = format!("there is a snapshot{known} of epoch {epoch} already");
                    Err(Refusal::new(Status::EXISTS, message))
                }
                // A user relies on it now, so the end of a backup must not destroy it.
                _ if found.is_administrators && !record.is_administrators => {
                    let shared = SnapshotRecord { is_administrators: false, ..found.clone() };
                    let key = records::snapshot_key(container, epoch);
                    self.store(|batch| batch.put(Table::Main, key, records::encode(&shared)))?;
                    state.snapshots.insert(epoch, shared);
                    Ok(())
                }
                _ => Ok(()),
            };
        }
        let count = state.epochs.snapshots().count();
        one_more(count, limits.snapshots, "snapshots of the container", "destroy some")?;
        let mut epochs = state.epochs.clone();
        match state.settings.kind {
            ContainerKind::Transactional => epochs.snapshot_create(epoch)?,
            ContainerKind::Timed => epochs.snapshot_keep(epoch),
        }
        let key = records::snapshot_key(container, epoch);
        self.store(|batch| batch.put(Table::Main, key, records::encode(record)))?;
        state.epochs = epochs;
        state.snapshots.insert(epoch, record.clone());
        Ok(())
    }

    pub(super) fn release(&self, tables: &mut Tables, container: Uuid, epoch: Epoch) -> Result<(), Refusal> {
        tables.unless_shown(container, epoch)?;
        let state = tables.container(container)?;
        let key = records::snapshot_key(container, epoch);
        self.store(|batch| batch.remove(Table::Main, key))?;
        state.epochs.snapshot_destroy(epoch);
        state.snapshots.remove(&epoch);
        Ok(())
    }

    pub(super) fn set_identities(&self, container: Uuid, remembered: &[(Epoch, u64)]) -> Result<(), Refusal> {
        let key = records::key(Kind::Identities, &[container.as_bytes()]);
        self.store(|batch| batch.put(Table::Main, key, records::encode(&remembered)))
    }

    pub(super) fn set_past(&self, number: u64) -> Result<(), Refusal> {
        self.store(|batch| batch.put(Table::Main, records::PAST.to_vec(), records::encode(&number)))
    }
}
