//! One pool as its service has it in memory: what the metadata store holds, and who uses it.
//!
//! ```text
//! clients.rs      whose handles they are
//! containers.rs   containers and their labels
//! handles.rs      handles and their users
//! history.rs      which history of a container may go
//! loading.rs      the state from the records of the metadata store
//! map_records.rs  how the map is stored
//! permissions.rs  what a handle permits
//! vpools.rs       the vpools, and the way of orders to them
//! ```
//!
//! # Invariants
//!
//! * Memory and the metadata store agree: both are changed in one step without suspension, or neither is.
//! * Who owns a handle (a connection) is volatile. After a restart nobody does, until a request with the handle arrives.
//! * The ledger counts each pool handle and each container once, and no handle that is closed.

use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, BTreeSet},
    rc::Rc,
};

use daos_dsm::{
    pool_map::PoolMap,
    rpc::{
        control::Label,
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
use daos_dsm_rdb::Rdb;
use daos_xstream::{Env, PeerId, Time, rpc::Status, sync::Notify};
use uuid::Uuid;

use super::{
    Reach, Routes,
    admission::Calls,
    budgets::{Accounts, Charge, Tally},
    command::Mark,
    credits::Book,
    handles::{Askers, Closes},
    pools::Index,
    quotas::{Ledger, Locks},
    surveys::Surveys,
};
use crate::records::{self, Kind, PoolHandleRecord, PoolRecord, TableRecord};

mod clients;
mod containers;
mod handles;
mod history;
mod loading;
pub(crate) mod map_records;
mod permissions;
mod vpools;

pub use containers::{ContainerState, Destruction, no_container, unless_reserved};
pub use handles::{Missed, OpenHandle, Owner, Removal};
pub use permissions::{access_denied, open_denied, with_acl};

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
    /// The vpools that have its container handles.
    pub(super) askers: Askers,
    /// The closes that are not stored yet.
    pub(super) closes: RefCell<Closes>,
    /// Set if the access lists may no longer allow some of its handles, and no request is closing them. It names the pool handle to spare, or is nil.
    pub(super) check_due: Cell<Option<Uuid>>,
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
    /// How often their handles were evicted on request. Nil: those of the whole pool.
    pub evictions: BTreeMap<Uuid, u64>,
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
    /// Each of those that has a connection, by that.
    used_over: BTreeSet<(PeerId, Uuid)>,
    /// More holds than any earlier leader can have told of: he may have left handles at targets.
    holds_before: u64,
    /// Handles that were taken out, as long as that is not settled, with the number of the removal.
    removed: BTreeMap<Uuid, u64>,
    removals: u64,
}

impl<E: Env> PoolState<E> {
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
            askers: Askers::default(),
            closes: RefCell::default(),
            check_due: Cell::new(Some(Uuid::nil())),
        })
    }

    /// Its label, or else its UUID.
    pub fn name(&self) -> String {
        self.tables.borrow().record.label.as_ref().map_or_else(|| self.uuid.to_string(), ToString::to_string)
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
            evictions: BTreeMap::new(),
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
            used_over: BTreeSet::new(),
            holds_before: 0,
            removed: BTreeMap::new(),
            removals: 0,
        }
    }

    /// Checks the state after a command.
    pub(super) fn assert_counted(&self) {
        let [connections, opens, containers] = self.ledger.counts();
        assert_eq!(connections, self.handles.len(), "each pool handle counts for its user");
        // A stored container handle whose pool handle is gone counts for nobody.
        assert!(opens <= self.container_of.len(), "only open container handles count");
        assert_eq!(containers, self.containers.len(), "each container counts for its owner");
    }
}

pub(super) fn incomplete() -> Refusal {
    Refusal::new(Status::CORRUPT, "the pool's metadata is incomplete")
}

#[cfg(test)]
mod agreed;
#[cfg(test)]
mod tests;
