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

use daos_dsm::{
    access::{Acl, Capabilities, Identity, Ownership, Resource},
    epochs::ContainerEpochs,
    pool_map::PoolMap,
    rpc::{
        control::{ContainerKind, PropertiesSet},
        history::CopyState,
        quotas::{QuotaLimit, QuotaSubject},
    },
};
use daos_types::{Cookie, Epoch, EpochRange};
use daos_xstream::{Env, rpc::Status};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::{
    Limits,
    credits::{Book, CreditRecord},
    limits::one_more,
    map_records,
    quotas::{Debt, Ledger, QuotaRecord},
    state::{ContainerState, PoolState, Removal, Tables, with_acl},
};
use crate::{
    floor::Floor,
    rdb::{
        Batch, Table,
        records::{
            self, ContainerRecord, ContainerSettings, HandleFlags, Kind, PoolHandleRecord, PoolRecord,
            SnapshotRecord, TableRecord,
        },
    },
    refusal::Refusal,
    table::{Replica, Row},
};

mod activity;
mod applying;
mod containers;
mod handles;
mod strangers;

pub use applying::Commands;
pub use strangers::{Mark, stranger_of};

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
    /// A subject of hard quotas has these limits.
    Quota { subject: QuotaSubject, record: QuotaRecord },
    /// The overdraft of a subject begins here.
    Debt { subject: QuotaSubject, debt: Debt },
    /// A container handle has this credit, or none.
    Credit { handle: Uuid, record: Option<CreditRecord> },
    /// A user has this budget of metadata.
    Budget { subject: QuotaSubject, limit: QuotaLimit },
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

impl<E: Env> PoolState<E> {
    /// Applies a command. Of one that removes a handle, returns the removal.
    pub fn apply(&self, command: &Command, limits: &Limits) -> Result<Option<Removal>, Refusal> {
        let tables = &mut *self.tables.borrow_mut();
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
                // Their next requests have the new vpools keep a margin.
                tables.credits.wake_all();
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
                let Ownership { owner: before, acl } = tables.container(*container)?.record.ownership.clone();
                let owner = Identity { uid: uid.unwrap_or(before.uid), gid: gid.unwrap_or(before.gid) };
                if owner.uid != before.uid {
                    tables.ledger.check_container(owner.uid, limits)?;
                }
                self.set_ownership(tables.container(*container)?, *container, Ownership { owner, acl })?;
                tables.ledger.own(*container, owner);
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
                tables.ledger.check_connection(record.identity.uid, limits)?;
                let key = records::key(Kind::PoolHandle, &[handle.as_bytes()]);
                self.store(|batch| batch.put(Table::Main, key, records::encode(record)))?;
                tables.add_pool_handle(*handle, record.clone());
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
                    const KINDS: [Kind; 11] = [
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
                    tables.ledger.put_record(
                        QuotaSubject::Container(*container),
                        QuotaRecord::default(),
                        batch,
                    );
                })?;
                tables.remove_container(*container);
                self.attributes.borrow_mut().remove(&Some(*container));
                self.accounts.borrow_mut().close(*container);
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
                self.end_credit(tables, *handle)?;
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
            Command::Quota { subject, record } => {
                if let QuotaSubject::Container(container) = subject {
                    tables.container(*container)?;
                }
                self.store(|batch| tables.ledger.put_record(*subject, *record, batch))?;
                tables.ledger.set_record(*subject, *record);
            }
            Command::Debt { subject, debt } => {
                self.store(|batch| Ledger::put_debt(*subject, *debt, batch))?;
                tables.ledger.debts.insert(*subject, *debt);
            }
            Command::Credit { handle, record: Some(record) } => {
                self.store(|batch| Book::put(*handle, Some(*record), batch))?;
                tables.credits.grant(*handle, *record);
            }
            Command::Credit { handle, record: None } => self.end_credit(tables, *handle)?,
            Command::Budget { subject, limit } => {
                let own = (*limit != QuotaLimit::Inherited).then_some((*subject, *limit));
                let key = records::key(Kind::Budget, &[&records::encode(subject)]);
                self.store(|batch| match &own {
                    Some(own) => batch.put(Table::Main, key, records::encode(own)),
                    None => batch.remove(Table::Main, key),
                })?;
                tables.budgets.remove(subject);
                tables.budgets.extend(own);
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

    fn end_credit(&self, tables: &mut Tables, handle: Uuid) -> Result<(), Refusal> {
        if tables.credits.bytes_of(handle) > 0 {
            self.store(|batch| Book::put(handle, None, batch))?;
            tables.end_credit(handle);
        }
        Ok(())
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
        if let Some(mark) = self.mark.take() {
            mark.put(&mut batch);
        }
        self.submit_charged(batch, |batch| match self.request.take() {
            Some((request, now)) => {
                self.calls.borrow_mut().store(request, now, batch, |batch| self.rdb.submit(batch))
            }
            None => self.rdb.submit(batch),
        })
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
