//! Commands that make, change and destroy containers.

use std::collections::BTreeMap;

use daos_dsm::{
    access::{Acl, Capabilities, Identity, Ownership, Resource, Rights},
    epochs::ContainerEpochs,
    rpc::{
        control::{ATTRIBUTE_NAME_BYTES_MAX, ATTRIBUTE_VALUE_BYTES_MAX, Label, Name, PropertiesSet},
        history::{CONFINED, CopyState},
        quotas::QuotaSubject,
    },
};
use daos_dsm_base::refusal::Refusal;
use daos_dsm_rdb::{Batch, Table};
use daos_xstream::{Bug, Env, Time, rpc::Status};
use uuid::Uuid;

use crate::{
    pool_service::{
        Limits,
        limits::one_more,
        quotas::QuotaRecord,
        state::{ContainerState, Destruction, PoolState, Tables, with_acl},
    },
    records::{self, ContainerRecord, ContainerSettings, Kind},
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

    pub(super) fn set_container_acl(
        &self,
        tables: &mut Tables,
        asking: Uuid,
        acl: &Acl,
    ) -> Result<(), Refusal> {
        let (container, open) = tables.open_handle(asking)?;
        let (before, user) = tables.container_ownership(asking, Capabilities::SET_ACL)?;
        let after = match open.flags.has_mode() {
            // DAOS lets users give up their `A`. The owner always has it.
            true => Ownership { owner: before.owner, acl: acl.clone() },
            false => with_acl(user, Resource::Container, before, acl)?,
        };
        self.set_ownership(tables.container(container)?, container, after)
    }

    pub(super) fn set_owner(
        &self,
        tables: &mut Tables,
        container: Uuid,
        asking: Option<Uuid>,
        uid: Option<u32>,
        gid: Option<u32>,
        limits: &Limits,
    ) -> Result<(), Refusal> {
        if let Some(handle) = asking {
            tables.container_ownership(handle, Capabilities::SET_OWNER)?;
        }
        let Ownership { owner: before, acl } = tables.container(container)?.record.ownership.clone();
        let owner = Identity { uid: uid.unwrap_or(before.uid), gid: gid.unwrap_or(before.gid) };
        if owner.uid != before.uid {
            tables.ledger.check_container(owner.uid, limits)?;
        }
        self.set_ownership(tables.container(container)?, container, Ownership { owner, acl })?;
        tables.ledger.own(container, owner);
        Ok(())
    }

    fn set_ownership(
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
        Rights::of(asking.user(), Resource::Container, &state.record.ownership).destroy(
            Resource::Pool
                .implied_by(asking.capabilities)
                .within(tables.pool_rights(asking.user()).granted()),
        )?;
        if tables.destroying.contains_key(&container) {
            return Ok(());
        }
        let open = Vec::from_iter(state.handles.values().filter(|open| !open.flags.is_left()));
        if !open.is_empty() && !force {
            let (count, clients) = (open.len(), tables.clients_named(open));
            let message =
                format!("the container is open {count} times; --force destroys it anyway. {clients}");
            return Err(Refusal::new(Status::IN_USE, message));
        }
        let key = records::key(Kind::Destroying, &[container.as_bytes()]);
        self.store(|batch| batch.put(Table::Main, key, Vec::new()))?;
        tables.mark(container, Destruction { under_way: false, failures: 0, due: Time(0) });
        Ok(())
    }

    pub(super) fn forget(&self, records: &[(Table, Vec<u8>)]) -> Result<(), Refusal> {
        self.store(|batch| {
            records.iter().for_each(|(table, key)| batch.remove(*table, key.clone()));
        })
    }

    pub(super) fn remove(&self, tables: &mut Tables, container: Uuid) -> Result<(), Refusal> {
        self.store(|batch| {
            const KINDS: [Kind; 12] = [
                Kind::Evictions,
                Kind::Payer,
                Kind::Stranger,
                Kind::Export,
                Kind::Activity,
                Kind::Container,
                Kind::Hce,
                Kind::Settings,
                Kind::Schedule,
                Kind::Copy,
                Kind::Identities,
                Kind::Destroying,
            ];
            for kind in KINDS {
                batch.remove(Table::Main, records::key(kind, &[container.as_bytes()]));
            }
            tables.ledger.put_record(QuotaSubject::Container(container), QuotaRecord::default(), batch);
        })?;
        tables.remove_container(container);
        self.attributes.borrow_mut().remove(&Some(container));
        self.accounts.borrow_mut().close(container);
        Ok(())
    }

    pub(super) fn set_copy(
        &self,
        tables: &mut Tables,
        container: Uuid,
        state: Option<&CopyState>,
    ) -> Result<(), Refusal> {
        tables.check_copy_change(container, state)?;
        let key = records::key(Kind::Copy, &[container.as_bytes()]);
        self.store(|batch| match state {
            Some(state) => batch.put(Table::Main, key, records::encode(state)),
            None => batch.remove(Table::Main, key),
        })?;
        tables.copies.remove(&container);
        tables.copies.extend(state.map(|state| (container, state.clone())));
        Ok(())
    }

    pub(super) fn set_export(
        &self,
        tables: &mut Tables,
        container: Uuid,
        since: Option<u64>,
    ) -> Result<(), Refusal> {
        let key = records::key(Kind::Export, &[container.as_bytes()]);
        self.store(|batch| match since {
            Some(since) => batch.put(Table::Main, key, records::encode(&since)),
            None => batch.remove(Table::Main, key),
        })?;
        tables.exports.remove(&container);
        tables.exports.extend(since.map(|since| (container, since)));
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
