//! Commands: every change of a pool's metadata.
//!
//! # Invariants
//!
//! * A command is checked against the state when it is applied, and not when somebody asks for it. So two requests that
//!   both found a label free cannot both have it.
//! * A command names all that it needs. It reads no clock and no random number: applied to the same state it gives the
//!   same state, wherever. So commands can be the entries of a replicated log.
//! * What a command changes is stored in one batch, and then changed in memory. If it cannot be stored nothing changes.
//! * A command that was applied before succeeds again: the answer to its request may have been lost.

use std::collections::BTreeMap;

use daos_dsm::{
    access::{Acl, Capabilities, Identity, Ownership, Resource, Rights},
    epochs::{Before, ContainerEpochs},
    pool_map::PoolMap,
    rpc::{
        control::{
            ATTRIBUTE_NAME_BYTES_MAX, ATTRIBUTE_VALUE_BYTES_MAX, ContainerKind, Label, Name, PropertiesSet,
        },
        history::{CONFINED, CopyState},
    },
};
use daos_types::{Cookie, Epoch, EpochRange};
use daos_xstream::{Bug, Time, rpc::Status};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::{
    limits::{Limits, one_more},
    map_records,
    permissions::{access_denied, with_acl},
    state::{ContainerState, Destruction, OpenHandle, PoolState, Removal, Tables},
};
use crate::{
    floor::Floor,
    rdb::{
        Batch, Room, Table,
        records::{
            self, ContainerRecord, ContainerSettings, HandleFlags, Kind, PoolHandleRecord, PoolRecord,
            SnapshotRecord, TableRecord,
        },
    },
    refusal::Refusal,
    table::{Replica, Row},
};

/// A change of a pool's metadata.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Command {
    /// The pool has this map.
    Map(PoolMap),
    /// The pool has grown: this is its map now, and it has so many bytes. If it has a table, that gets these rows.
    Grow { map: PoolMap, bytes: u64, rows: Vec<Row> },
    /// Vpools have these rows, and the pool this map if that changes with them.
    Rows { rows: Vec<(u32, Row)>, floors: Vec<(u32, Floor)>, map: Option<PoolMap> },
    /// Vpools without a row get these replicas, each with its ordinal, and lose those of these ordinals and ranks.
    Strays { added: Vec<(u32, Replica)>, removed: Vec<(u32, u32)> },
    /// A pool that has its own redundancy has another one.
    Redundancy(TableRecord),
    /// The pool has this many bytes on the same targets, as one space for both tiers.
    Resize { bytes: u64 },
    /// What the engine of this rank had of the pool is lost for good.
    Lose { rank: u32 },
    /// Whoever has this pool handle replaces the pool's access control list.
    Acl { asking: Uuid, acl: Acl },
    /// Whoever has this container handle replaces the container's access control list.
    ContainerAcl { asking: Uuid, acl: Acl },
    /// A pool handle is open.
    Connect { handle: Uuid, record: PoolHandleRecord },
    /// A pool handle is closed.
    Disconnect { handle: Uuid },
    /// There is a container.
    Create { container: Uuid, record: ContainerRecord, settings: ContainerSettings },
    /// Whoever has this pool handle begins to destroy a container.
    Mark { asking: Uuid, container: Uuid, force: bool },
    /// Some records of a container that is being destroyed are gone.
    Forget { records: Vec<(Table, Vec<u8>)> },
    /// A container is gone.
    Remove { container: Uuid },
    /// A container handle is open.
    Open(Open),
    /// Whoever had a container handle has closed it. An engine is missing that has to give up what it had not committed.
    Leave { container: Uuid, handle: Uuid },
    /// A container handle is closed. What it had not committed was discarded.
    Close { container: Uuid, handle: Uuid },
    /// A handle holds epochs from this one on. What it gives up was discarded.
    Hold { container: Uuid, handle: Uuid, epoch: Epoch, discarded: Option<EpochRange> },
    /// A handle needs nothing before this epoch any more.
    Slip { container: Uuid, handle: Uuid, epoch: Epoch },
    /// Epochs of handles are committed: all or none.
    Commit { commits: Vec<(Uuid, Epoch)> },
    /// An epoch is kept for good.
    Snapshot { container: Uuid, epoch: Epoch, record: SnapshotRecord },
    /// A snapshot is given up.
    Release { container: Uuid, epoch: Epoch },
    /// A container has other properties.
    Properties { container: Uuid, set: PropertiesSet },
    /// The pool (without a container), or a container, has other attributes.
    Attributes { container: Option<Uuid>, attributes: Vec<(String, Option<Vec<u8>>)> },
    /// A container gets another owning user or group. `asking` is a container handle, or `None` for an administrator.
    Owner { container: Uuid, asking: Option<Uuid>, uid: Option<u32>, gid: Option<u32> },
    /// A copy shows something else. With `None` it is a copy no more.
    Copy { container: Uuid, state: Option<CopyState> },
    /// These epochs keep the numbers of their snapshots, also when those are destroyed.
    Identities { container: Uuid, remembered: Vec<(Epoch, u64)> },
    /// All snapshots get new identities, from this random number.
    Past(u64),
    /// S3 gateways serve a container since this time, or no more.
    Export { container: Uuid, since: Option<u64> },
}

impl Command {
    /// What it needs more room for, if it does.
    fn room(&self) -> Option<Room> {
        match self {
            Self::Create { .. } | Self::Snapshot { .. } | Self::Identities { .. } => Some(Room::ToAdd),
            Self::Attributes { attributes, .. } => {
                attributes.iter().any(|(_, value)| value.is_some()).then_some(Room::ToAdd)
            }
            Self::Connect { .. } | Self::Open(_) => Some(Room::ToOpen),
            _ => None,
        }
    }
}

/// Writes rows of a pool's table into a batch.
pub fn put_rows<'a>(rows: impl Iterator<Item = (u32, &'a Row)>, batch: &mut Batch) {
    rows.for_each(|(ordinal, row)| batch.put(Table::Main, records::row_key(ordinal), records::encode(row)));
}

/// How a container handle is opened.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Open {
    /// The handle.
    pub handle: Uuid,
    /// The container.
    pub container: Uuid,
    /// The pool handle that it is opened with.
    pub pool_handle: Uuid,
    /// What it shall permit.
    pub capabilities: Capabilities,
    /// How it is used.
    pub flags: HandleFlags,
    /// The tag of what it writes.
    pub cookie: Cookie,
    /// A claimed handle is opened although others write.
    pub force: bool,
    /// An exclusive handle that admits this one.
    pub beside: Option<Uuid>,
    /// Permissions that need no entry in the container's list.
    pub exempt: Capabilities,
}

impl<E: daos_xstream::Env> PoolState<E> {
    /// Applies a command. Of one that removes a handle, returns the removal.
    pub fn apply(&self, command: &Command, limits: &Limits) -> Result<Option<Removal>, Refusal> {
        let tables = &mut *self.tables.borrow_mut();
        if let Some(room) = command.room() {
            self.rdb.check_room(room)?;
        }
        match command {
            Command::Map(map) => {
                let changed = self.changed_parts(tables, map)?;
                self.store(|batch| changed.into_iter().for_each(|part| batch.add(part)))?;
                tables.map = map.clone();
            }
            Command::Grow { map, bytes, rows } => {
                let changed = self.changed_parts(tables, map)?;
                let record = PoolRecord { bytes: *bytes, ..tables.record.clone() };
                let end = (map.targets().len() as u32, 0);
                self.store(|batch| {
                    for (place, _) in tables.strays.range(..end) {
                        batch.remove(Table::Main, records::stray_key(*place));
                    }
                    changed.into_iter().for_each(|part| batch.add(part));
                    batch.put(Table::Main, records::POOL.to_vec(), records::encode(&record));
                    put_rows((tables.rows.len() as u32..).zip(rows), batch);
                })?;
                (tables.map, tables.record) = (map.clone(), record);
                tables.rows.extend_from_slice(rows);
                tables.strays = tables.strays.split_off(&end);
            }
            Command::Strays { added, removed } => {
                let place = |(ordinal, stray): &(u32, Replica)| (*ordinal, stray.engine);
                self.store(|batch| {
                    for stray in added {
                        batch.put(Table::Main, records::stray_key(place(stray)), records::encode(stray));
                    }
                    removed.iter().for_each(|place| batch.remove(Table::Main, records::stray_key(*place)));
                })?;
                tables.strays.extend(added.iter().map(|stray| (place(stray), stray.1)));
                tables.strays.retain(|place, _| !removed.contains(place));
            }
            Command::Rows { rows, floors, map } => {
                let changed = map.as_ref().map(|map| self.changed_parts(tables, map)).transpose()?;
                self.store(|batch| {
                    changed.into_iter().flatten().for_each(|part| batch.add(part));
                    put_rows(rows.iter().map(|(ordinal, row)| (*ordinal, row)), batch);
                    for floor in floors {
                        batch.put(
                            Table::Main,
                            records::key(Kind::Floor, &[&floor.0.to_be_bytes()]),
                            records::encode(floor),
                        );
                    }
                })?;
                tables.floors.extend(floors.iter().cloned());
                rows.iter().for_each(|(ordinal, row)| tables.rows[*ordinal as usize].clone_from(row));
                map.iter().for_each(|map| tables.map.clone_from(map));
            }
            Command::Redundancy(record) => {
                self.store(|batch| batch.put(Table::Main, records::TABLE.to_vec(), records::encode(record)))?;
                tables.redundancy = Some(*record);
            }
            Command::Resize { bytes } => {
                let record = PoolRecord { bytes: *bytes, is_one_space: true, ..tables.record.clone() };
                self.store(|batch| batch.put(Table::Main, records::POOL.to_vec(), records::encode(&record)))?;
                tables.record = record;
            }
            Command::Lose { rank } => {
                let key = records::key(Kind::Lost, &[&rank.to_be_bytes()]);
                self.store(|batch| batch.put(Table::Main, key, Vec::new()))?;
                tables.lost.insert(*rank);
            }
            Command::Acl { asking, acl } => {
                let user = tables.pool_handle(*asking, Capabilities::NONE)?.user();
                let mut record = tables.record.clone();
                record.ownership = with_acl(user, Resource::Pool, &record.ownership, acl)?;
                self.store(|batch| batch.put(Table::Main, records::POOL.to_vec(), records::encode(&record)))?;
                tables.record = record;
            }
            Command::ContainerAcl { asking, acl } => {
                let (container, open) = tables.open_handle(*asking)?;
                let (before, user) = tables.container_ownership(*asking, Capabilities::SET_ACL)?;
                let after = match open.flags.has_mode() {
                    // DAOS lets users give up their `A`. The owner always has it.
                    true => Ownership { owner: before.owner, acl: acl.clone() },
                    false => with_acl(user, Resource::Container, before, acl)?,
                };
                self.set_ownership(tables.container(container)?, container, after)?;
            }
            Command::Owner { container, asking, uid, gid } => {
                if let Some(handle) = asking {
                    tables.container_ownership(*handle, Capabilities::SET_OWNER)?;
                }
                let state = tables.container(*container)?;
                let Ownership { owner, acl } = state.record.ownership.clone();
                let owner = Identity { uid: uid.unwrap_or(owner.uid), gid: gid.unwrap_or(owner.gid) };
                self.set_ownership(state, *container, Ownership { owner, acl })?;
            }
            Command::Connect { handle, record } => {
                if tables.leaving.contains(handle) {
                    return Err(Refusal::new(Status::BAD_HANDLE, "the pool handle is being closed"));
                }
                if tables.handles.contains_key(handle) {
                    return Ok(None);
                }
                let (count, remedy) = (tables.handles.len(), "close or evict some");
                one_more(count, limits.pool_handles, "connections to the pool", remedy)?;
                let key = records::key(Kind::PoolHandle, &[handle.as_bytes()]);
                self.store(|batch| batch.put(Table::Main, key, records::encode(record)))?;
                tables.handles.insert(*handle, record.clone());
            }
            Command::Disconnect { handle } => {
                let key = records::key(Kind::PoolHandle, &[handle.as_bytes()]);
                self.store(|batch| batch.remove(Table::Main, key))?;
                return Ok(Some(tables.remove_pool_handle(*handle)));
            }
            Command::Create { container, record, settings } => {
                self.create(tables, *container, (record, *settings), limits)?;
            }
            Command::Mark { asking, container, force } => self.mark(tables, *asking, *container, *force)?,
            Command::Forget { records } => {
                self.store(|batch| {
                    records.iter().for_each(|(table, key)| batch.remove(*table, key.clone()));
                })?;
            }
            Command::Remove { container } => {
                self.store(|batch| {
                    const KINDS: [Kind; 9] = [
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
                })?;
                tables.remove_container(*container);
                self.attributes.borrow_mut().remove(&Some(*container));
            }
            Command::Copy { container, state } => {
                tables.check_copy_change(*container, state.as_ref())?;
                let key = records::key(Kind::Copy, &[container.as_bytes()]);
                self.store(|batch| match state {
                    Some(state) => batch.put(Table::Main, key, records::encode(state)),
                    None => batch.remove(Table::Main, key),
                })?;
                tables.copies.remove(container);
                tables.copies.extend(state.clone().map(|state| (*container, state)));
            }
            Command::Open(open) => self.open(tables, open, limits)?,
            Command::Leave { container, handle } => {
                let state = tables.container(*container)?;
                let Some(open) = state.handles.get_mut(handle) else { return Ok(None) };
                let before = open.clone();
                (open.flags, open.revoked, open.closing) = (open.flags.left(), true, false);
                let left =
                    self.change_epochs(tables, *container, *handle, |epochs| Ok(epochs.leave(*handle)?));
                if left.is_err() {
                    tables.container(*container)?.handles.insert(*handle, before);
                }
                left?;
            }
            Command::Close { container, handle } => {
                self.change_epochs(tables, *container, *handle, |epochs| {
                    epochs.close(*handle);
                    Ok(())
                })?;
                return Ok(Some(tables.remove_open(*handle)));
            }
            Command::Hold { container, handle, epoch, discarded } => {
                self.change_epochs(tables, *container, *handle, |epochs| {
                    if let Some(range) = discarded {
                        epochs.discarded(*handle, *range)?;
                    }
                    Ok(epochs.hold(*handle, *epoch).map(drop)?)
                })?;
            }
            Command::Slip { container, handle, epoch } => {
                let slip = |epochs: &mut ContainerEpochs| Ok(epochs.slip(*handle, *epoch).map(drop)?);
                self.change_epochs(tables, *container, *handle, slip)?;
            }
            Command::Commit { commits } => self.commit(tables, commits)?,
            Command::Snapshot { container, epoch, record } => {
                self.snapshot(tables, *container, (*epoch, record), limits)?;
            }
            Command::Identities { container, remembered } => {
                let key = records::key(Kind::Identities, &[container.as_bytes()]);
                self.store(|batch| batch.put(Table::Main, key, records::encode(remembered)))?;
            }
            Command::Export { container, since } => {
                let key = records::key(Kind::Export, &[container.as_bytes()]);
                self.store(|batch| match since {
                    Some(since) => batch.put(Table::Main, key, records::encode(since)),
                    None => batch.remove(Table::Main, key),
                })?;
                tables.exports.remove(container);
                tables.exports.extend(since.map(|since| (*container, since)));
            }
            Command::Past(number) => {
                self.store(|batch| batch.put(Table::Main, records::PAST.to_vec(), records::encode(number)))?;
            }
            Command::Release { container, epoch } => {
                tables.unless_shown(*container, *epoch)?;
                let state = tables.container(*container)?;
                let key = records::snapshot_key(*container, *epoch);
                self.store(|batch| batch.remove(Table::Main, key))?;
                state.epochs.snapshot_destroy(*epoch);
                state.snapshots.remove(epoch);
            }
            Command::Properties { container, set } => self.set_properties(tables, *container, set)?,
            Command::Attributes { container, attributes } => {
                self.set_attributes(*container, attributes, limits)?;
            }
        }
        Ok(None)
    }

    /// The same, if the request of this number (0: it has none) has not been carried out before.
    pub fn apply_once(
        &self,
        (request, now): (u64, daos_xstream::Time),
        command: &Command,
        limits: &Limits,
    ) -> Result<(), Refusal> {
        if self.calls.borrow().outcome(request).is_some() {
            return Ok(());
        }
        let outcome = if let Command::Snapshot { epoch, .. } = command { epoch.0 } else { 0 };
        self.request.set((request != 0).then_some(((request, outcome), now)));
        let applied = self.apply(command, limits);
        self.request.set(None);
        applied.map(drop)
    }

    /// What to write so that the pool has this map.
    pub(super) fn changed_parts(&self, tables: &Tables, map: &PoolMap) -> Result<Vec<Batch>, Refusal> {
        Ok(map_records::put(map, map_records::is_in_parts(&self.rdb)?.then_some(&tables.map)))
    }

    fn store(&self, fill: impl FnOnce(&mut Batch)) -> Result<(), Refusal> {
        let mut batch = Batch::default();
        fill(&mut batch);
        self.submit(batch)
    }

    fn submit(&self, mut batch: Batch) -> Result<(), Refusal> {
        if let Some((container, activity)) = self.activity.take() {
            batch.put(
                Table::Main,
                records::key(Kind::Activity, &[container.as_bytes()]),
                records::encode(&activity),
            );
        }
        match self.request.take() {
            Some((request, now)) => {
                self.calls.borrow_mut().store(request, now, batch, |batch| self.rdb.submit(batch))
            }
            None => self.rdb.submit(batch),
        }
    }

    fn create(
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

    fn mark(&self, tables: &mut Tables, asking: Uuid, container: Uuid, force: bool) -> Result<(), Refusal> {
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

    fn open(&self, tables: &mut Tables, open: &Open, limits: &Limits) -> Result<(), Refusal> {
        let asking = tables.pool_handle(open.pool_handle, Capabilities::READ)?.clone();
        let known = tables.container_of.contains_key(&open.handle);
        if !known {
            let (count, max) = (tables.container_of.len(), limits.container_handles);
            one_more(count, max, "container handles in the pool", "close or evict some")?;
        }
        let state = tables.container(open.container)?;
        let rights = Rights::of(asking.user(), Resource::Container, &state.record.ownership);
        rights.require(open.capabilities.without(open.exempt)).map_err(access_denied)?;
        if let Some(known) = state.handles.get(&open.handle) {
            return match known.closing || known.revoked {
                true => Err(Refusal::new(Status::BAD_HANDLE, "the handle is being closed")),
                false => Ok(()),
            };
        }
        tables.check_exclusion(open)?;
        tables.check_claims(open)?;
        let is_reader = tables.copies.contains_key(&open.container) && !open.flags.is_claimed();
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
    fn change_epochs(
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

    fn commit(&self, tables: &mut Tables, commits: &[(Uuid, Epoch)]) -> Result<(), Refusal> {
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

    fn snapshot(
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

    fn set_properties(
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

    fn set_attributes(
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
