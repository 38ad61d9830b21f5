//! One pool as its service has it in memory: what the metadata store holds, and who uses it.
//!
//! # Invariants
//!
//! * Memory and the metadata store agree: both are changed in one step without suspension, or neither is.
//! * Who owns a handle (a connection) is volatile. After a restart nobody does, until a request with the handle arrives.

use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, BTreeSet},
    rc::Rc,
};

use daos_dsm::{
    access::Capabilities,
    epochs::ContainerEpochs,
    pool_map::{PoolMap, TargetId},
    rpc::{
        control::{ContainerKind, ContainerProperties, Label, Name, Schedule},
        history::CopyState,
        quotas::{QuotaLimit, QuotaSubject},
        target::HandleInfo,
    },
};
use daos_types::{Cookie, Epoch, EpochRange};
use daos_xstream::{Env, PeerId, Time, rpc::Status, sync::Notify};
use uuid::Uuid;

use super::{
    Reach, Routes, Targets,
    admission::Calls,
    budgets::{Accounts, Charge, HANDLE_BYTES, Tally, weight_of_connection},
    command::{Mark, put_rows},
    credits::Book,
    pools::Index,
    quotas::{Ledger, Locks, Sharing},
    surveys::Surveys,
};
use crate::{
    floor::Floor,
    rdb::{
        Batch, Rdb, Table, is_reserved,
        records::{
            self, ContainerRecord, ContainerSettings, HandleFlags, HandleRecord, Kind, PoolHandleRecord,
            PoolRecord, SnapshotRecord, StoredProperties, TableRecord,
        },
    },
    refusal::{Refusal, reserved},
    table::{Replica, Row},
};

mod history;
mod loading;
pub(crate) mod map_records;
mod permissions;

pub use permissions::{access_denied, open_denied, with_acl};

use history::Ages;

/// The tag of all that is written in timed containers.
const TIMED_COOKIE: Cookie = Cookie(1);
/// A handle that was taken out, and the number of its removal.
pub type Removal = (Uuid, u64);
/// What a closed handle has written and not committed: container, tag and epochs.
pub type Missed = (Uuid, Cookie, EpochRange);

/// One pool.
pub struct PoolState<E: Env> {
    /// The pool.
    pub uuid: Uuid,
    /// Its metadata store.
    pub rdb: Rdb<E>,
    pub(super) reach: Reach<E>,
    /// Where orders go, if the pool has a table.
    pub routes: Rc<Routes>,
    /// What changes.
    pub tables: RefCell<Tables>,
    /// Told whenever a container's HCE may have moved and that is settled.
    pub committed: Notify,
    /// How many attributes the pool has, and containers, as far as somebody has changed them.
    pub(super) attributes: RefCell<BTreeMap<Option<Uuid>, usize>>,
    /// Requests that were carried out.
    pub(super) calls: RefCell<Calls>,
    /// Number and outcome of the request that is being applied, and the time; the next batch takes them into `calls`.
    pub(super) request: Cell<Option<((u64, u64), Time)>>,
    /// The next batch takes this record of a container, too.
    pub(super) activity: Cell<Option<(Uuid, records::Activity)>>,
    /// The next batch takes this mark of a container, too.
    pub(super) mark: Cell<Option<Mark>>,
    /// The charge for the next batch.
    pub(super) charge: Cell<Option<Charge>>,
    /// The payers of its records.
    pub(super) accounts: RefCell<Accounts>,
    /// The locks of its quotas.
    pub(super) locks: Locks,
    /// Its rounds about space.
    pub(super) surveys: Surveys,
}

/// What changes in a pool.
pub struct Tables {
    /// The pool itself.
    pub record: PoolRecord,
    /// Its map.
    pub map: PoolMap,
    /// Ranks of the engines whose shares are lost for good.
    pub lost: BTreeSet<u32>,
    /// Its redundancy, if it has its own.
    pub redundancy: Option<TableRecord>,
    /// Then also the replicas of its vpools, by ordinal.
    pub rows: Vec<Row>,
    /// Replicas of vpools that have no row, by ordinal and rank: a growth is making them, or was cut short.
    pub strays: BTreeMap<(u32, u32), Replica>,
    /// How far the vpools have come, by ordinal.
    pub floors: BTreeMap<u32, Floor>,
    /// Open pool handles.
    pub handles: BTreeMap<Uuid, PoolHandleRecord>,
    /// Pool handles that are being closed: nothing is opened with them any more.
    pub leaving: BTreeSet<Uuid>,
    /// Containers, also those that are being destroyed.
    pub containers: BTreeMap<Uuid, ContainerState>,
    /// Containers that are marked to be destroyed: nobody opens one, no list has it, and it never comes back.
    pub destroying: BTreeMap<Uuid, Destruction>,
    /// Those that are read-only copies.
    pub copies: BTreeMap<Uuid, CopyState>,
    /// What was last done to them.
    pub activities: BTreeMap<Uuid, records::Activity>,
    /// The containers that S3 gateways serve, and since when.
    pub exports: BTreeMap<Uuid, u64>,
    /// Hard quotas, and who holds what.
    pub(super) ledger: Ledger,
    /// The credits of its container handles.
    pub(super) credits: Book,
    /// The budgets of metadata that an administrator has set.
    pub(super) budgets: BTreeMap<QuotaSubject, QuotaLimit>,
    /// What the handles of each user count.
    pub(super) handle_bytes: Tally,
    /// The pool's UUID and the index of its service, while it is served.
    pub(super) index: Option<(Uuid, Rc<Index>)>,
    /// Container of each label, of those that are not being destroyed.
    labels: BTreeMap<Label, Uuid>,
    /// Container of each open container handle.
    pub container_of: BTreeMap<Uuid, Uuid>,
    /// Pool handle and container handle, of each open container handle.
    opened_with: BTreeSet<(Uuid, Uuid)>,
    /// Who uses the handles, pool and container handles alike.
    pub owners: BTreeMap<Uuid, Owner>,
    /// More holds than any earlier leader can have told of: he may have left handles at targets.
    holds_before: u64,
    /// Handles that were taken out, as long as that is not settled, with the number of the removal.
    removed: BTreeMap<Uuid, u64>,
    removals: u64,
}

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
    /// Until when somebody may believe what he has read, see `handles/old_clients.rs`. Volatile.
    pub cached_until: Time,
    /// From when on that may be lent again. Volatile.
    pub lent_from: Time,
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

/// An open container handle, as far as it is not epochs.
#[derive(Clone, Debug)]
pub struct OpenHandle {
    /// The pool handle that it was opened with.
    pub pool_handle: Uuid,
    /// What it permits.
    pub capabilities: Capabilities,
    /// How it was opened.
    pub flags: HandleFlags,
    /// How often its LHE was changed by a hold since the service started: which of two things that targets are told is newer.
    pub holds: u64,
    /// It is being closed.
    pub closing: bool,
    /// Targets have begun to refuse it: it can only be closed, if need be again, for what it wrote may be half discarded.
    pub revoked: bool,
}

impl OpenHandle {
    /// A handle that is open.
    pub fn new(pool_handle: Uuid, capabilities: Capabilities, flags: HandleFlags) -> Self {
        Self { pool_handle, capabilities, flags, holds: 0, closing: false, revoked: flags.is_left() }
    }

    /// Whether its user chooses epochs and has access to data, and so may need the past.
    pub fn keeps_history(&self) -> bool {
        let data = Capabilities::READ.with(Capabilities::WRITE);
        !self.flags.is_automatic() && self.capabilities.within(data) != Capabilities::NONE
    }
}

/// Who uses a handle.
#[derive(Clone, Copy, Debug)]
pub struct Owner {
    /// The connection of the last request; `None` once it is gone.
    pub peer: Option<PeerId>,
    /// Whether the kernel vouches for the peer, so that a lost connection hardly means anything but a dead process.
    pub verified: bool,
    /// Since when nobody has used it.
    pub gone_since: Option<Time>,
}

impl<E: Env> PoolState<E> {
    /// How far a vpool is known to have come.
    pub fn floor(&self, ordinal: u32) -> Floor {
        self.tables.borrow().floors.get(&ordinal).cloned().unwrap_or_default()
    }

    /// The state of a new pool; nothing is stored yet.
    pub fn new(
        uuid: Uuid,
        (rdb, reach): (Rdb<E>, Reach<E>),
        record: PoolRecord,
        map: PoolMap,
        now: Time,
    ) -> Rc<Self> {
        let calls = Calls::new(records::key(Kind::Request, &[]), now);
        Self::with(uuid, (rdb, reach), Tables::new(record, map), calls)
    }

    fn with(uuid: Uuid, (rdb, reach): (Rdb<E>, Reach<E>), tables: Tables, calls: Calls) -> Rc<Self> {
        let tables = Tables { holds_before: reach.term() << 32, ..tables };
        let tables = RefCell::new(tables);
        let (calls, request) = (RefCell::new(calls), Cell::new(None));
        let (committed, attributes) = (Notify::new(), RefCell::default());
        let routes = Rc::default();
        Rc::new(Self {
            uuid,
            rdb,
            reach,
            routes,
            tables,
            committed,
            attributes,
            calls,
            request,
            activity: Cell::new(None),
            mark: Cell::new(None),
            charge: Cell::new(None),
            accounts: RefCell::default(),
            locks: Locks::default(),
            surveys: Surveys::default(),
        })
    }

    /// The targets of the pool.
    pub fn targets(&self) -> Targets<E> {
        let tables = self.tables.borrow();
        let left = tables.map.targets().iter().filter(|target| !target.is_lost());
        self.some_targets(left.map(|target| target.id).filter(|id| !tables.lost.contains(&id.rank)).collect())
    }

    /// The targets on which a container can have objects. One of a level needs none below that, so it outlives their loss.
    pub fn targets_for(&self, container: Uuid) -> Targets<E> {
        let level = self.tables.borrow().containers.get(&container).map_or(0, |state| state.settings.level());
        let mut targets = self.targets();
        targets.ids.retain(|id| id.level() >= level);
        targets
    }

    /// These targets of the pool.
    pub fn some_targets(&self, ids: Vec<TargetId>) -> Targets<E> {
        match self.has_table() {
            true => self.reach.along(self.routes.clone(), ids),
            false => self.reach.to(ids),
        }
    }

    /// Its label, or else its UUID.
    pub fn name(&self) -> String {
        self.tables.borrow().record.label.as_ref().map_or_else(|| self.uuid.to_string(), ToString::to_string)
    }

    /// Whether it has its own redundancy.
    pub fn has_table(&self) -> bool {
        self.tables.borrow().redundancy.is_some()
    }

    /// Does something on all targets, and again if the pool has grown meanwhile. The new ones may have learnt what was true before.
    pub async fn on_all(&self, work: impl AsyncFn() -> Result<(), Refusal>) -> Result<(), Refusal> {
        let count = || self.tables.borrow().map.targets().len();
        loop {
            let before = count();
            work().await?;
            if count() == before {
                return Ok(());
            }
        }
    }

    /// How many of its engines may fail at once without a loss, once all copies are whole.
    pub fn rd_fac(&self) -> u8 {
        let others = u8::try_from(self.reach.engine_count.get().saturating_sub(1)).unwrap_or(u8::MAX);
        self.tables.borrow().redundancy.map_or(0, |own| own.rd_fac.min(others))
    }

    /// Gives a pool that has no table this one, and this map.
    pub fn store_table(&self, record: TableRecord, rows: Vec<Row>, map: PoolMap) -> Result<(), Refusal> {
        /// Rows in one batch. They count only with the record.
        const AT_ONCE: usize = 1024;
        let tables = &mut *self.tables.borrow_mut();
        for (first, some) in (0..).step_by(AT_ONCE).zip(rows.chunks(AT_ONCE)) {
            let mut batch = Batch::default();
            put_rows((first..).zip(some), &mut batch);
            self.rdb.submit(batch)?;
        }
        let mut batch = Batch::default();
        batch.put(Table::Main, records::TABLE.to_vec(), records::encode(&record));
        if map != tables.map {
            self.changed_parts(tables, &map)?.into_iter().for_each(|part| batch.add(part));
        }
        tables
            .lost
            .iter()
            .for_each(|rank| batch.remove(Table::Main, records::key(Kind::Lost, &[&rank.to_be_bytes()])));
        self.rdb.submit(batch)?;
        (tables.redundancy, tables.rows, tables.map, tables.lost) =
            (Some(record), rows, map, BTreeSet::new());
        Ok(())
    }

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

    /// Begins a discard of what a handle wrote in `range`; returns the part of it that may be discarded.
    pub fn begin_discard(
        &self,
        container: Uuid,
        handle: Uuid,
        range: EpochRange,
    ) -> Result<EpochRange, Refusal> {
        Ok(self.tables.borrow_mut().container(container)?.epochs.begin_discard(handle, range)?)
    }

    /// Notes that a discard has failed.
    pub fn discard_failed(&self, container: Uuid, handle: Uuid) {
        if let Ok(state) = self.tables.borrow_mut().container(container) {
            state.epochs.discard_failed(handle);
        }
    }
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
            cached_until: Time(0),
            lent_from: Time(0),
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
    fn new(record: PoolRecord, map: PoolMap) -> Self {
        Self {
            record,
            map,
            lost: BTreeSet::new(),
            redundancy: None,
            rows: Vec::new(),
            strays: BTreeMap::new(),
            floors: BTreeMap::new(),
            handles: BTreeMap::new(),
            leaving: BTreeSet::new(),
            containers: BTreeMap::new(),
            destroying: BTreeMap::new(),
            copies: BTreeMap::new(),
            activities: BTreeMap::new(),
            exports: BTreeMap::new(),
            ledger: Ledger::default(),
            credits: Book::default(),
            budgets: BTreeMap::new(),
            handle_bytes: Tally::default(),
            index: None,
            labels: BTreeMap::new(),
            container_of: BTreeMap::new(),
            opened_with: BTreeSet::new(),
            owners: BTreeMap::new(),
            holds_before: 0,
            removed: BTreeMap::new(),
            removals: 0,
        }
    }

    /// The size of each vpool.
    pub fn vpool_bytes(&self) -> u64 {
        self.record.bytes / (self.map.targets().len() as u64).max(1)
    }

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

    /// The container handles that were opened with a pool handle.
    pub fn opened_with(&self, pool_handle: Uuid) -> impl Iterator<Item = Uuid> {
        let range = (pool_handle, Uuid::nil())..=(pool_handle, Uuid::max());
        self.opened_with.range(range).map(|(_, handle)| *handle)
    }

    /// Adds a pool handle.
    pub fn add_pool_handle(&mut self, handle: Uuid, record: PoolHandleRecord) {
        self.ledger.connections.add(handle, record.identity.uid);
        self.handle_bytes.add(record.identity.uid, weight_of_connection(&record));
        self.index_handle(handle, true);
        self.handles.insert(handle, record);
    }

    /// Adds the container handle that a pool handle has opened.
    pub fn add_open(&mut self, handle: Uuid, container: Uuid, pool_handle: Uuid) {
        self.container_of.insert(handle, container);
        self.index_handle(handle, true);
        self.opened_with.insert((pool_handle, handle));
        if let Some(connection) = self.handles.get(&pool_handle) {
            self.ledger.opens.add(handle, connection.identity.uid);
            self.handle_bytes.add(connection.identity.uid, HANDLE_BYTES);
        }
    }

    /// Takes a container handle out. Returns the [removal](Self::removal).
    pub fn remove_open(&mut self, handle: Uuid) -> Removal {
        if let Some(uid) = self.ledger.opens.holder(handle) {
            self.handle_bytes.subtract(uid, HANDLE_BYTES);
        }
        self.ledger.opens.remove(handle);
        self.forget_holder(handle);
        let container = self.container_of.remove(&handle);
        let open = container
            .and_then(|container| self.containers.get_mut(&container))
            .and_then(|state| state.handles.remove(&handle));
        if let Some(open) = open {
            self.opened_with.remove(&(open.pool_handle, handle));
        }
        self.forget_owner(handle);
        self.removal(handle)
    }

    /// Takes a pool handle out. Returns the [removal](Self::removal).
    pub fn remove_pool_handle(&mut self, handle: Uuid) -> Removal {
        if let Some(record) = self.handles.remove(&handle) {
            self.handle_bytes.subtract(record.identity.uid, weight_of_connection(&record));
        }
        self.ledger.connections.remove(handle);
        self.forget_owner(handle);
        self.removal(handle)
    }

    /// Remembers the removal of a handle until it [is settled](Self::removal_settled): who asks for it once more meanwhile is
    /// answered then.
    fn removal(&mut self, handle: Uuid) -> Removal {
        self.removals += 1;
        self.removed.insert(handle, self.removals);
        (handle, self.removals)
    }

    /// Forgets a removal; not a later one of the same handle.
    pub fn removal_settled(&mut self, (handle, number): Removal) {
        if self.removed.get(&handle) == Some(&number) {
            self.removed.remove(&handle);
        }
    }

    /// Whether the handle was taken out, and that is not settled.
    pub fn is_being_removed(&self, handle: Uuid) -> bool {
        self.removed.contains_key(&handle)
    }

    /// Forgets who used a handle that is gone. Pools made before the UUIDs of handles were checked may have two of one.
    fn forget_owner(&mut self, handle: Uuid) {
        if !self.handles.contains_key(&handle) && !self.container_of.contains_key(&handle) {
            self.owners.remove(&handle);
            self.index_handle(handle, false);
        }
    }

    /// The container of an open handle, and the handle.
    pub fn open_handle(&self, handle: Uuid) -> Result<(Uuid, OpenHandle), Refusal> {
        let bad = || Refusal::new(Status::BAD_HANDLE, "the container handle is not open");
        let container = *self.container_of.get(&handle).ok_or_else(bad)?;
        let open = self.containers.get(&container).and_then(|state| state.handles.get(&handle));
        match open {
            Some(open) if !open.closing && !open.revoked => Ok((container, open.clone())),
            _ => Err(bad()),
        }
    }

    /// Notes that a handle is refused by targets, if it is open: it can only be closed.
    pub fn close_begins(&mut self, handle: Uuid) {
        let container =
            self.container_of.get(&handle).and_then(|container| self.containers.get_mut(container));
        if let Some(open) = container.and_then(|state| state.handles.get_mut(&handle)) {
            open.revoked = true;
        }
    }

    /// Whether closing the handle has failed after it had begun. Nothing else is possible with it.
    pub fn is_half_closed(&self, handle: Uuid) -> bool {
        let container = self.container_of.get(&handle).and_then(|container| self.containers.get(container));
        let open = container.and_then(|state| state.handles.get(&handle));
        open.is_some_and(|open| open.revoked && !open.closing)
    }

    /// All other handles of the container that the user of this one has open to write.
    pub fn others_of_user(&self, container: Uuid, handle: Uuid) -> Vec<Uuid> {
        let Some(state) = self.containers.get(&container) else { return Vec::new() };
        let user =
            |open: &OpenHandle| self.handles.get(&open.pool_handle).map(|connection| connection.identity);
        let own = state.handles.get(&handle).and_then(user);
        let is_other = |(other, open): &(&Uuid, &OpenHandle)| {
            let writes = open.capabilities.permits(Capabilities::WRITE);
            **other != handle && writes && !open.flags.is_left() && user(open) == own
        };
        state.handles.iter().filter(is_other).map(|(other, _)| *other).collect()
    }

    /// Whether a handle is closed but for an engine that is not there.
    pub fn is_left(&self, handle: Uuid) -> bool {
        let container = self.container_of.get(&handle).and_then(|container| self.containers.get(container));
        let open = container.and_then(|state| state.handles.get(&handle));
        open.is_some_and(|open| open.flags.is_left())
    }

    /// What handles have written, and not committed, whose end some target has not heard of.
    pub fn missed_discards(&mut self) -> Result<Vec<Missed>, Refusal> {
        let mut missed = Vec::new();
        for (uuid, state) in
            self.containers.iter_mut().filter(|(_, state)| state.settings.kind != ContainerKind::Timed)
        {
            for handle in state.handles.iter().filter(|(_, open)| open.revoked).map(|(handle, _)| *handle) {
                let range = state.epochs.uncommitted(handle)?;
                missed.push((*uuid, state.epochs.handle(handle)?.cookie, range));
            }
        }
        missed.retain(|(.., range)| !range.is_empty());
        Ok(missed)
    }

    /// Makes what targets are told of a handle's LHE from now on newer than what they were told before.
    pub fn begin_hold(&mut self, handle: Uuid) {
        let container =
            self.container_of.get(&handle).and_then(|container| self.containers.get_mut(container));
        if let Some(open) = container.and_then(|state| state.handles.get_mut(&handle)) {
            open.holds += 1;
        }
    }

    /// What targets are told about an open handle.
    pub fn info(&self, pool: Uuid, handle: Uuid) -> Result<HandleInfo, Refusal> {
        self.open_handle(handle)?;
        self.info_of_any(pool, handle)
    }

    /// The same, of one that may be half closed.
    pub fn info_of_any(&self, pool: Uuid, handle: Uuid) -> Result<HandleInfo, Refusal> {
        let bad = || Refusal::new(Status::BAD_HANDLE, "the container handle is not open");
        let container = *self.container_of.get(&handle).ok_or_else(bad)?;
        let state = self.containers.get(&container).ok_or(Status::NOT_FOUND)?;
        let open = state.handles.get(&handle).ok_or_else(bad)?;
        let epochs = state.epochs.handle(handle)?;
        let timed = state.settings.kind == ContainerKind::Timed;
        Ok(HandleInfo {
            pool,
            container,
            kind: state.settings.kind,
            handle,
            // Nobody chooses epochs there, so two writers may meet in one; the later change counts.
            cookie: if timed { TIMED_COOKIE } else { epochs.cookie },
            capabilities: self.capabilities_at_targets(container, open),
            lhe: epochs.lhe.unwrap_or(Epoch::MAX),
            holds: self.holds_before + open.holds,
            flushed: epochs.flushed,
            quota: self.quota_kind(container),
            uid: self.handles.get(&open.pool_handle).map(|record| record.identity.uid),
            has_table: self.redundancy.is_some(),
        })
    }
}

pub(super) fn incomplete() -> Refusal {
    Refusal::new(Status::CORRUPT, "the pool's metadata is incomplete")
}

pub(super) fn no_container(name: &Name) -> Refusal {
    let message = format!("the pool has no container {name}; daos container list shows its own");
    Refusal::new(Status::NOT_FOUND, message)
}

/// Refuses what clients ask of the container that holds the pool's metadata.
pub(super) fn unless_reserved(name: &Name) -> Result<(), Refusal> {
    match name {
        Name::Uuid(uuid) if is_reserved(*uuid) => Err(reserved()),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod agreed;
#[cfg(test)]
mod tests;
