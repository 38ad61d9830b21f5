//! Commands: every change of a pool's metadata.
//!
//! ```text
//! applying.rs    the way of a request's command to its pool
//! activity.rs    what was last done to a container, stored in the batch of the command
//! strangers.rs   the mark of a stranger, stored in the same way
//! pool.rs        commands about the map, the size, the replica sets and the access list
//! containers.rs  commands about containers
//! handles.rs     commands that open and close handles
//! epochs.rs      commands that hold and commit epochs
//! snapshots.rs   commands about snapshots
//! quotas.rs      commands about hard quotas, debts, credits and budgets
//! ```
//!
//! # Invariants
//!
//! * A command is checked against the state when it is applied, and not when somebody asks for it. So two requests that
//!   both found a label free cannot both have it.
//! * A command names all that it needs. It reads no clock and no random number: applied to the same state it gives the
//!   same state, wherever. So commands can be the entries of a replicated log.
//! * What a command changes is stored in one batch, and then changed in memory. If it cannot be stored nothing changes.
//!   Only the close of a handle with a credit has two: the end of the credit comes first.
//! * A command that was applied before succeeds again: the answer to its request may have been lost.

use daos_dsm::{
    access::{Acl, Capabilities},
    pool_map::PoolMap,
    rpc::{
        clients::ClientDescription,
        control::PropertiesSet,
        history::CopyState,
        quotas::{QuotaLimit, QuotaSubject},
    },
};
use daos_dsm_base::{
    refusal::Refusal,
    replication::{
        floor::Floor,
        table::{Replica, Row},
    },
};
use daos_dsm_rdb::{Batch, Table};
use daos_types::{Cookie, Epoch, EpochRange};
use daos_xstream::Env;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::{
    Limits,
    credits::CreditRecord,
    quotas::{Debt, QuotaRecord},
    state::{PoolState, Removal},
};
use crate::records::{
    self, ContainerRecord, ContainerSettings, HandleFlags, Kind, PoolHandleRecord, SnapshotRecord,
    TableRecord,
};

mod activity;
mod applying;
mod containers;
mod epochs;
mod handles;
mod pool;
mod quotas;
mod snapshots;
mod strangers;

pub use applying::Commands;
pub use epochs::unless_timed;
pub use pool::put_rows;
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
    /// Replaces the pool's list if it is the default that releases up to 0.4.0 have stored, and notes that this was checked.
    MigrateList,
    /// A pool handle is open.
    Connect { handle: Uuid, record: PoolHandleRecord },
    /// The client of a pool handle has this description.
    Describe { handle: Uuid, client: ClientDescription },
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
    /// Handles of a container are about to be evicted on request. Nil: of the pool.
    Eviction { container: Uuid },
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
        let (tables, mut removal) = (&mut *self.tables.borrow_mut(), None);
        match *command {
            Command::Map(ref map) => self.set_map(tables, map)?,
            Command::Grow { ref map, bytes, ref rows } => self.grow(tables, map, bytes, rows)?,
            Command::Rows { ref rows, ref floors, ref map } => {
                self.set_rows(tables, rows, floors, map.as_ref())?
            }
            Command::Strays { ref added, ref removed } => self.change_strays(tables, added, removed)?,
            Command::Redundancy(ref record) => self.set_redundancy(tables, record)?,
            Command::Resize { bytes } => self.resize(tables, bytes)?,
            Command::Lose { rank } => self.lose(tables, rank)?,
            Command::Acl { asking, ref acl } => self.set_pool_acl(tables, asking, acl)?,
            Command::ContainerAcl { asking, ref acl } => self.set_container_acl(tables, asking, acl)?,
            Command::MigrateList => self.migrate_list(tables)?,
            Command::Connect { handle, ref record } => self.connect(tables, handle, record, limits)?,
            Command::Describe { handle, ref client } => self.describe(tables, handle, client)?,
            Command::Disconnect { handle } => removal = Some(self.disconnect(tables, handle)?),
            Command::Create { container, ref record, settings } => {
                self.create(tables, container, (record, settings), limits)?
            }
            Command::Mark { asking, container, force } => self.mark(tables, asking, container, force)?,
            Command::Forget { ref records } => self.forget(records)?,
            Command::Remove { container } => self.remove(tables, container)?,
            Command::Eviction { container } => self.count_eviction(tables, container)?,
            Command::Open(ref open) => self.open(tables, open, limits)?,
            Command::Leave { container, handle } => self.leave(tables, container, handle)?,
            Command::Close { container, handle } => removal = Some(self.close(tables, container, handle)?),
            Command::Hold { container, handle, epoch, discarded } => {
                self.hold(tables, container, handle, epoch, discarded)?
            }
            Command::Slip { container, handle, epoch } => self.slip(tables, container, handle, epoch)?,
            Command::Commit { ref commits } => self.commit(tables, commits)?,
            Command::Snapshot { container, epoch, ref record } => {
                self.snapshot(tables, container, (epoch, record), limits)?
            }
            Command::Release { container, epoch } => self.release(tables, container, epoch)?,
            Command::Properties { container, ref set } => self.set_properties(tables, container, set)?,
            Command::Attributes { container, ref attributes } => {
                self.set_attributes(container, attributes, limits)?
            }
            Command::Owner { container, asking, uid, gid } => {
                self.set_owner(tables, container, asking, uid, gid, limits)?
            }
            Command::Copy { container, ref state } => self.set_copy(tables, container, state.as_ref())?,
            Command::Identities { container, ref remembered } => {
                self.set_identities(container, remembered)?
            }
            Command::Past(number) => self.set_past(number)?,
            Command::Export { container, since } => self.set_export(tables, container, since)?,
            Command::Quota { subject, record } => self.set_quota(tables, subject, record)?,
            Command::Debt { subject, debt } => self.set_debt(tables, subject, debt)?,
            Command::Credit { handle, record } => self.set_credit(tables, handle, record)?,
            Command::Budget { subject, limit } => self.set_budget(tables, subject, limit)?,
        }
        tables.assert_counted();
        Ok(removal)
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
        let left = self.request.replace((request != 0).then_some(((request, outcome), now)));
        assert!(left.is_none(), "a request is logged in the batch of its own command");
        let applied = self.apply(command, limits);
        self.request.set(None);
        applied.map(drop)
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
