//! The containers of a pool in memory, and their labels.

use std::{collections::BTreeMap, rc::Rc};

use daos_dsm::{
    epochs::ContainerEpochs,
    rpc::control::{ContainerProperties, Label, Name, Schedule},
};
use daos_dsm_base::{
    refusal::{Refusal, reserved},
    reserved::is_reserved,
};
use daos_dsm_rdb::{Batch, Table};
use daos_types::Epoch;
use daos_xstream::{Env, Time, rpc::Status};
use uuid::Uuid;

use super::{PoolState, Tables, handles::OpenHandle, history::Ages};
use crate::{
    pool_service::quotas::Sharing,
    records::{
        self, ContainerRecord, ContainerSettings, HandleRecord, Kind, SnapshotRecord, StoredProperties,
    },
};

/// One container.
pub struct ContainerState {
    /// What it is.
    pub record: ContainerRecord,
    /// Who chooses its epochs, and how much of the past it keeps.
    pub settings: ContainerSettings,
    /// Its epochs.
    pub epochs: ContainerEpochs,
    /// What there is to know of its snapshots beside their epochs, which `epochs` has too.
    pub snapshots: BTreeMap<Epoch, SnapshotRecord>,
    /// When snapshots are taken by themselves.
    pub schedule: Option<Schedule>,
    /// Its open handles. Their epochs are in `epochs`, not here.
    pub handles: BTreeMap<Uuid, OpenHandle>,
    /// Which of its past may go. Volatile.
    pub ages: Ages,
    /// How its quota was shared last. Volatile.
    pub sharing: Rc<Sharing>,
}

/// How far the destruction of a container is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Destruction {
    /// It goes on. Otherwise a failure or a restart has ended it, and it has to be taken up again.
    pub under_way: bool,
    /// How often it has failed since the service started.
    pub failures: u32,
    /// When it is to be taken up again, if nobody asks before.
    pub due: Time,
}

impl ContainerState {
    /// A container without handles.
    pub fn new(record: ContainerRecord, settings: ContainerSettings, epochs: ContainerEpochs) -> Self {
        Self {
            record,
            settings,
            epochs,
            snapshots: BTreeMap::new(),
            schedule: None,
            handles: BTreeMap::new(),
            ages: Ages::default(),
            sharing: Rc::default(),
        }
    }

    /// What clients are told of it, in a pool of this `rd_fac`.
    pub fn properties(&self, rd_fac: u8) -> ContainerProperties {
        let StoredProperties { layout, object_class } = self.record.properties.clone();
        let ContainerSettings { kind, history, span, quota, levels: _ } = self.settings;
        let rd_fac = rd_fac.max(self.settings.level());
        ContainerProperties { layout, object_class, kind, history, rd_fac, span, quota }
    }

    /// Puts the container's HCE, and the record of `handle` as it is now, into a batch.
    pub fn put_epochs(&self, container: Uuid, handle: Uuid, batch: &mut Batch) {
        let key = records::key(Kind::Hce, &[container.as_bytes()]);
        batch.put(Table::Main, key, records::encode(&self.epochs.record()));
        let key = records::key(Kind::Handle, &[container.as_bytes(), handle.as_bytes()]);
        match (self.epochs.handle(handle), self.handles.get(&handle)) {
            (Ok(epochs), Some(open)) => {
                let OpenHandle { pool_handle, capabilities, flags, .. } = *open;
                let record = HandleRecord { pool_handle, capabilities, flags, epochs: *epochs };
                batch.put(Table::Main, key, records::encode(&record));
            }
            _ => batch.remove(Table::Main, key),
        }
    }
}

impl Tables {
    /// Adds a container.
    pub fn add_container(&mut self, uuid: Uuid, state: ContainerState) {
        if let Some(label) = &state.record.label
            && !self.destroying.contains_key(&uuid)
        {
            self.labels.insert(label.clone(), uuid);
        }
        self.ledger.own(uuid, state.record.ownership.owner);
        self.containers.insert(uuid, state);
    }

    /// Notes that a container is being destroyed: its label is free.
    pub fn mark(&mut self, uuid: Uuid, how_far: Destruction) {
        self.destroying.insert(uuid, how_far);
        let label = self.containers.get(&uuid).and_then(|state| state.record.label.as_ref());
        if let Some(label) = label
            && self.labels.get(label) == Some(&uuid)
        {
            self.labels.remove(label);
        }
    }

    /// Notes that a container has another label.
    pub fn relabel(&mut self, container: Uuid, before: Option<Label>, after: Option<Label>) {
        if self.destroying.contains_key(&container) {
            return;
        }
        if let Some(before) = before {
            self.labels.remove(&before);
        }
        if let Some(after) = after {
            self.labels.insert(after, container);
        }
    }

    /// Forgets a container that is destroyed.
    pub fn remove_container(&mut self, uuid: Uuid) {
        self.containers.remove(&uuid);
        self.destroying.remove(&uuid);
        self.copies.remove(&uuid);
        self.activities.remove(&uuid);
        self.evictions.remove(&uuid);
        self.exports.remove(&uuid);
        self.ledger.disown(uuid);
    }

    /// A container.
    pub fn container(&mut self, uuid: Uuid) -> Result<&mut ContainerState, Refusal> {
        self.containers
            .get_mut(&uuid)
            .ok_or_else(|| Refusal::new(Status::NOT_FOUND, format!("the pool has no container {uuid}")))
    }

    /// The container of this name. The reserved one has none, and what is being destroyed has none any more.
    pub fn container_named(&self, name: &Name) -> Option<Uuid> {
        let found = match name {
            Name::Uuid(uuid) => self.containers.contains_key(uuid).then_some(*uuid),
            Name::Label(label) => self.labels.get(label).copied(),
        };
        found.filter(|uuid| !is_reserved(*uuid) && !self.destroying.contains_key(uuid))
    }
}

impl<E: Env> PoolState<E> {
    /// The records of a container that are not removed together with its own: of snapshots, shares and attributes.
    pub fn records_below(&self, container: Uuid) -> Result<Vec<(Table, Vec<u8>)>, Refusal> {
        let mut found = Vec::new();
        if let Some(state) = self.tables.borrow().containers.get(&container) {
            let keys = state.epochs.snapshots().map(|epoch| records::snapshot_key(container, epoch));
            found.extend(keys.map(|key| (Table::Main, key)));
        }
        let share = |uid| (Table::Main, records::share_key(container, uid));
        found.extend(self.accounts.borrow().guests(container).map(share));
        let attributes = Table::Attributes(container);
        found.extend(self.rdb.keys(attributes, b"")?.into_iter().map(|key| (attributes, key)));
        Ok(found)
    }
}

pub fn no_container(name: &Name) -> Refusal {
    let message = format!("the pool has no container {name}; daos container list shows its own");
    Refusal::new(Status::NOT_FOUND, message)
}

/// Refuses what clients ask of the container that holds the pool's metadata.
pub fn unless_reserved(name: &Name) -> Result<(), Refusal> {
    match name {
        Name::Uuid(uuid) if is_reserved(*uuid) => Err(reserved()),
        _ => Ok(()),
    }
}
