//! Commands that make, change and destroy containers.

use std::collections::BTreeMap;

use daos_dsm::{
    access::{Capabilities, Ownership, Resource, Rights},
    epochs::ContainerEpochs,
    rpc::{
        control::{
            ATTRIBUTE_NAME_BYTES_MAX, ATTRIBUTE_VALUE_BYTES_MAX, ContainerKind, Label, Name, PropertiesSet,
        },
        history::{CONFINED, CopyState},
    },
};
use daos_types::Epoch;
use daos_xstream::{Bug, Env, Time, rpc::Status};
use uuid::Uuid;

use crate::{
    pool_service::{
        Limits,
        limits::one_more,
        state::{ContainerState, Destruction, PoolState, Tables},
    },
    rdb::{
        Batch, Table,
        records::{self, ContainerRecord, ContainerSettings, Kind, SnapshotRecord},
    },
    refusal::Refusal,
};

impl<E: Env> PoolState<E> {
    pub(super) fn create(
        &self,
        tables: &mut Tables,
        container: Uuid,
        (record, settings): (&ContainerRecord, ContainerSettings),
        limits: &Limits,
    ) -> Result<(), Refusal> {
        if !self.reach.planted(Bug::ForgottenLabel) {
            unless_label_taken(tables, container, record.label.as_ref())?;
        }
        if tables.destroying.contains_key(&container) {
            return Err(Refusal::new(Status::TRY_AGAIN, "the container of this UUID is being destroyed"));
        }
        if tables.containers.contains_key(&container) {
            return Ok(());
        }
        one_more(tables.containers.len(), limits.containers, "containers in the pool", "destroy some")?;
        tables.ledger.check_container(record.ownership.owner.uid, limits)?;
        let epochs = ContainerEpochs::default();
        let copy = (settings.span & CONFINED != 0).then(CopyState::default);
        self.store(|batch| {
            let name = [container.as_bytes().as_slice()];
            batch.put(Table::Main, records::key(Kind::Container, &name), records::encode(record));
            batch.put(Table::Main, records::key(Kind::Hce, &name), records::encode(&epochs.record()));
            batch.put(Table::Main, records::key(Kind::Settings, &name), records::encode(&settings));
            if let Some(copy) = &copy {
                batch.put(Table::Main, records::key(Kind::Copy, &name), records::encode(copy));
            }
        })?;
        tables.copies.extend(copy.map(|copy| (container, copy)));
        tables.add_container(container, ContainerState::new(record.clone(), settings, epochs));
        Ok(())
    }

    pub(super) fn set_ownership(
        &self,
        state: &mut ContainerState,
        container: Uuid,
        ownership: Ownership,
    ) -> Result<(), Refusal> {
        let record = ContainerRecord { ownership, ..state.record.clone() };
        let key = records::key(Kind::Container, &[container.as_bytes()]);
        self.store(|batch| batch.put(Table::Main, key, records::encode(&record)))?;
        state.record = record;
        Ok(())
    }

    pub(super) fn mark(
        &self,
        tables: &mut Tables,
        asking: Uuid,
        container: Uuid,
        force: bool,
    ) -> Result<(), Refusal> {
        let asking = tables.pool_handle(asking, Capabilities::READ)?;
        let Some(state) = tables.containers.get(&container) else { return Ok(()) };
        Rights::of(asking.user(), Resource::Container, &state.record.ownership)
            .destroy(asking.capabilities)?;
        if tables.destroying.contains_key(&container) {
            return Ok(());
        }
        let open = state.handles.values().filter(|open| !open.flags.is_left()).count();
        if open > 0 && !force {
            let message = format!("the container is open {open} times; --force destroys it anyway");
            return Err(Refusal::new(Status::IN_USE, message));
        }
        let key = records::key(Kind::Destroying, &[container.as_bytes()]);
        self.store(|batch| batch.put(Table::Main, key, Vec::new()))?;
        tables.mark(container, Destruction { under_way: false, failures: 0, due: Time(0) });
        Ok(())
    }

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

    pub(super) fn set_properties(
        &self,
        tables: &mut Tables,
        container: Uuid,
        set: &PropertiesSet,
    ) -> Result<(), Refusal> {
        unless_label_taken(tables, container, set.label.as_ref())?;
        let state = tables.container(container)?;
        let (mut record, mut settings) = (state.record.clone(), state.settings);
        let before = record.label.clone();
        record.label = set.label.clone().or(record.label);
        settings.history = set.history.unwrap_or(settings.history);
        settings.quota = set.quota.unwrap_or(settings.quota);
        let schedule = set.schedule.unwrap_or(state.schedule);
        if schedule.is_some_and(|schedule| !schedule.is_possible()) {
            return Err(Refusal::new(Status::INVALID, "a schedule needs a time of at least 10 seconds"));
        }
        self.store(|batch| {
            let name = [container.as_bytes().as_slice()];
            match &schedule {
                Some(schedule) => {
                    batch.put(Table::Main, records::key(Kind::Schedule, &name), records::encode(schedule));
                }
                None => batch.remove(Table::Main, records::key(Kind::Schedule, &name)),
            }
            batch.put(Table::Main, records::key(Kind::Container, &name), records::encode(&record));
            batch.put(Table::Main, records::key(Kind::Settings, &name), records::encode(&settings));
        })?;
        let after = record.label.clone();
        (state.record, state.settings, state.schedule) = (record, settings, schedule);
        tables.relabel(container, before, after);
        Ok(())
    }

    pub(super) fn set_attributes(
        &self,
        container: Option<Uuid>,
        attributes: &[(String, Option<Vec<u8>>)],
        limits: &Limits,
    ) -> Result<(), Refusal> {
        let table = container.map_or(Table::PoolAttributes, Table::Attributes);
        // Counted once: a change must not cost more the more there are.
        let known = self.attributes.borrow().get(&container).copied();
        let mut count = known.map_or_else(|| self.rdb.keys(table, b"").map(|keys| keys.len()), Ok)?;
        let (mut batch, mut changed) = (Batch::default(), BTreeMap::new());
        for (name, value) in attributes {
            let too_long = value.as_ref().is_some_and(|value| value.len() > ATTRIBUTE_VALUE_BYTES_MAX);
            if name.is_empty() || name.len() > ATTRIBUTE_NAME_BYTES_MAX || too_long {
                let message = format!(
                    "an attribute has a name of 1 to {ATTRIBUTE_NAME_BYTES_MAX} bytes and a value of at most \
                     {ATTRIBUTE_VALUE_BYTES_MAX}"
                );
                return Err(Refusal::new(Status::INVALID, message));
            }
            let key = name.clone().into_bytes();
            let was_there = match changed.insert(key.clone(), value.is_some()) {
                Some(was_there) => was_there,
                None => self.rdb.get(table, &key)?.is_some(),
            };
            match value {
                Some(value) => {
                    if !was_there {
                        one_more(count, limits.attributes, "attributes", "remove some")?;
                        count += 1;
                    }
                    batch.put(table, key, value.clone());
                }
                None => {
                    count -= usize::from(was_there);
                    batch.remove(table, key);
                }
            }
        }
        self.submit(batch)?;
        self.attributes.borrow_mut().insert(container, count);
        Ok(())
    }
}

fn unless_label_taken(tables: &Tables, container: Uuid, label: Option<&Label>) -> Result<(), Refusal> {
    let Some(label) = label else { return Ok(()) };
    match tables.container_named(&Name::Label(label.clone())) {
        Some(other) if other != container => {
            Err(Refusal::new(Status::EXISTS, format!("there is a container {label} already")))
        }
        _ => Ok(()),
    }
}
