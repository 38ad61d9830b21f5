//! A pool's state from the records of the metadata store.

use std::{collections::BTreeMap, rc::Rc};

use daos_dsm::{
    epochs::{ContainerEpochs, ContainerHce},
    rpc::{
        control::Schedule,
        quotas::{QuotaLimit, QuotaSubject},
    },
};
use daos_dsm_base::{refusal::Refusal, replication::table::Replica, reserved::is_reserved};
use daos_dsm_rdb::{Batch, Rdb, Table};
use daos_types::Epoch;
use daos_xstream::{Env, Time, rpc::Status};
use uuid::Uuid;

use super::{
    PoolState, Tables,
    containers::{ContainerState, Destruction},
    handles::{OpenHandle, Owner},
    incomplete, map_records,
};
use crate::{
    pool_service::{
        Reach,
        admission::Calls,
        budgets::{Accounts, POOL_ACCOUNT},
        credits::Book,
    },
    records::{self, ContainerRecord, ContainerSettings, HandleRecord, Kind, SnapshotRecord},
};

impl<E: Env> PoolState<E> {
    /// Loads what the metadata store holds, in one pass over it. Every handle counts as unused since `now`.
    pub async fn load(uuid: Uuid, rdb: Rdb<E>, reach: Reach<E>, now: Time) -> Result<Rc<Self>, Refusal> {
        let record = records::decode_grown(&rdb.get(Table::Main, records::POOL)?.ok_or_else(incomplete)?)?;
        let mut tables = Tables::new(record, map_records::load(&rdb).await?);
        let unused = Owner { peer: None, verified: false, gone_since: Some(now) };
        load_vpools(&rdb, &mut tables).await?;
        rdb.for_each(Table::Main, &of_kind(Kind::PoolHandle), |key, value| {
            let handle = records::uuid_at(key, 0)?;
            tables.add_pool_handle(handle, records::PoolHandleRecord::decode(value)?);
            tables.owners.insert(handle, unused);
            Ok::<(), Refusal>(())
        })
        .await?;
        let mut accounts = Accounts::default();
        accounts.open(POOL_ACCOUNT, tables.record.ownership.owner.uid);
        let mut found = find_containers(&rdb, &mut accounts).await?;
        for key in rdb.keys(Table::Main, &of_kind(Kind::Lost))? {
            tables.lost.extend(key.last_chunk().map(|rank| u32::from_be_bytes(*rank)));
        }
        complete_containers(&rdb, &mut found, &mut accounts).await?;
        load_container_marks(&rdb, &mut tables, &mut accounts, now).await?;
        complete_accounts(uuid, &rdb, &mut accounts).await?;
        rdb.for_each(Table::Main, &of_kind(Kind::Budget), |_, value| {
            tables.budgets.extend([records::decode::<(QuotaSubject, QuotaLimit)>(value)?]);
            Ok::<(), Refusal>(())
        })
        .await?;
        tables.ledger.load(&rdb).await?;
        let mut calls = Calls::new(of_kind(Kind::Request), now);
        rdb.for_each(Table::Main, &of_kind(Kind::Request), |key, value| calls.load(key, value)).await?;
        for (uuid, found) in found {
            for (handle, record) in &found.handles {
                tables.add_open(*handle, uuid, record.pool_handle);
                tables.owners.insert(*handle, unused);
            }
            tables.add_container(uuid, found.state()?);
        }
        for (handle, record) in Book::load(&rdb).await? {
            if tables.container_of.contains_key(&handle) && record.bytes > 0 {
                tables.credits.grant(handle, record);
            }
        }
        let pool = Self::with(uuid, (rdb, reach), tables, calls);
        pool.accounts.replace(accounts);
        Ok(pool)
    }
}

/// What the keys of all records of a kind begin with.
fn of_kind(kind: Kind) -> Vec<u8> {
    records::key(kind, &[])
}

/// Loads the redundancy, and the replicas and floors of the vpools.
async fn load_vpools<E: Env>(rdb: &Rdb<E>, tables: &mut Tables) -> Result<(), Refusal> {
    tables.redundancy =
        rdb.get(Table::Main, records::TABLE)?.map(|bytes| records::decode(&bytes)).transpose()?;
    rdb.for_each(Table::Main, &of_kind(Kind::Row), |_, value| {
        tables.rows.extend(tables.redundancy.map(|_| records::decode(value)).transpose()?);
        Ok::<(), Refusal>(())
    })
    .await?;
    if tables.redundancy.is_some() && tables.rows.len() != tables.map.targets().len() {
        return Err(incomplete());
    }
    rdb.for_each(Table::Main, &of_kind(Kind::Floor), |_, value| {
        let (ordinal, floor) = records::decode(value)?;
        tables.floors.insert(ordinal, floor);
        Ok::<(), Refusal>(())
    })
    .await?;
    rdb.for_each(Table::Main, &of_kind(Kind::Stray), |_, value| {
        let (ordinal, stray): (u32, Replica) = records::decode(value)?;
        tables.strays.insert((ordinal, stray.engine), stray);
        Ok::<(), Refusal>(())
    })
    .await
}

/// Finds the containers, and opens their accounts.
async fn find_containers<E: Env>(
    rdb: &Rdb<E>,
    accounts: &mut Accounts,
) -> Result<BTreeMap<Uuid, Found>, Refusal> {
    let mut found = BTreeMap::new();
    let mut payers: BTreeMap<Uuid, u32> = BTreeMap::new();
    rdb.for_each(Table::Main, &of_kind(Kind::Payer), |key, value| {
        payers.insert(records::uuid_at(key, 0)?, records::decode(value)?);
        Ok::<(), Refusal>(())
    })
    .await?;
    rdb.for_each(Table::Main, &of_kind(Kind::Container), |key, value| {
        let (container, record) = (records::uuid_at(key, 0)?, records::decode::<ContainerRecord>(value)?);
        accounts.open(container, payers.remove(&container).unwrap_or(record.ownership.owner.uid));
        accounts.load(container, Table::Main, key, value);
        found.insert(container, Found::new(record));
        Ok::<(), Refusal>(())
    })
    .await?;
    if let Some(container) = found.keys().copied().find(|container| is_reserved(*container)) {
        rdb.submit(records_of_reserved(rdb, container)?)?;
        found.remove(&container);
        accounts.close(container);
    }
    Ok(found)
}

/// Adds the epochs, settings, handles, snapshots and schedules to the containers that were found.
async fn complete_containers<E: Env>(
    rdb: &Rdb<E>,
    found: &mut BTreeMap<Uuid, Found>,
    accounts: &mut Accounts,
) -> Result<(), Refusal> {
    rdb.for_each(Table::Main, &of_kind(Kind::Hce), |key, value| {
        if let Some(container) = found.get_mut(&records::uuid_at(key, 0)?) {
            container.hce = Some(records::decode(value)?);
        }
        Ok::<(), Refusal>(())
    })
    .await?;
    rdb.for_each(Table::Main, &of_kind(Kind::Settings), |key, value| {
        if let Some(container) = found.get_mut(&records::uuid_at(key, 0)?) {
            container.settings = Some(ContainerSettings::decode(value)?);
        }
        Ok::<(), Refusal>(())
    })
    .await?;
    rdb.for_each(Table::Main, &of_kind(Kind::Handle), |key, value| {
        if let Some(container) = found.get_mut(&records::uuid_at(key, 0)?) {
            container.handles.push((records::uuid_at(key, 1)?, records::decode(value)?));
        }
        Ok::<(), Refusal>(())
    })
    .await?;
    rdb.for_each(Table::Main, &of_kind(Kind::Snapshot), |key, value| {
        accounts.load(records::uuid_at(key, 0)?, Table::Main, key, value);
        if let Some(container) = found.get_mut(&records::uuid_at(key, 0)?) {
            container.snapshots.insert(records::epoch_of(key)?, SnapshotRecord::decode(value)?);
        }
        Ok::<(), Refusal>(())
    })
    .await?;
    rdb.for_each(Table::Main, &of_kind(Kind::Schedule), |key, value| {
        if let Some(container) = found.get_mut(&records::uuid_at(key, 0)?) {
            container.schedule = Some(records::decode(value)?);
        }
        Ok::<(), Refusal>(())
    })
    .await
}

/// Loads which containers are read-only copies, exported or being destroyed, and their last activity.
async fn load_container_marks<E: Env>(
    rdb: &Rdb<E>,
    tables: &mut Tables,
    accounts: &mut Accounts,
    now: Time,
) -> Result<(), Refusal> {
    rdb.for_each(Table::Main, &of_kind(Kind::Copy), |key, value| {
        accounts.load(records::uuid_at(key, 0)?, Table::Main, key, value);
        tables.copies.insert(records::uuid_at(key, 0)?, records::decode(value)?);
        Ok::<(), Refusal>(())
    })
    .await?;
    rdb.for_each(Table::Main, &of_kind(Kind::Export), |key, value| {
        tables.exports.insert(records::uuid_at(key, 0)?, records::decode(value)?);
        Ok::<(), Refusal>(())
    })
    .await?;
    rdb.for_each(Table::Main, &of_kind(Kind::Activity), |key, value| {
        tables.activities.insert(records::uuid_at(key, 0)?, records::decode(value)?);
        Ok::<(), Refusal>(())
    })
    .await?;
    rdb.for_each(Table::Main, &of_kind(Kind::Evictions), |key, value| {
        tables.evictions.insert(records::uuid_at(key, 0)?, records::decode(value)?);
        Ok::<(), Refusal>(())
    })
    .await?;
    rdb.for_each(Table::Main, &of_kind(Kind::Destroying), |key, _| {
        tables.mark(records::uuid_at(key, 0)?, Destruction { under_way: false, failures: 0, due: now });
        Ok::<(), Refusal>(())
    })
    .await
}

/// Counts the records that are not kept in memory, and then moves the shares of guests to them.
async fn complete_accounts<E: Env>(uuid: Uuid, rdb: &Rdb<E>, accounts: &mut Accounts) -> Result<(), Refusal> {
    rdb.for_each(Table::Main, &of_kind(Kind::Identities), |key, value| {
        accounts.load(records::uuid_at(key, 0)?, Table::Main, key, value);
        Ok::<(), Refusal>(())
    })
    .await?;
    let counted = rdb.for_each_attribute(|table, name, value| match table {
        Table::Attributes(container) => accounts.load(container, table, name, value),
        _ => accounts.load(POOL_ACCOUNT, table, name, value),
    });
    match counted.await {
        // Only budgets need them here. The pool serves without a damaged one, or one that awaits its repair.
        Err(refusal)
            if matches!(
                refusal.status,
                Status::CORRUPT | Status::BAD_CHECKSUM | Status::MEDIA_FAILED | Status::TRY_AGAIN
            ) =>
        {
            tracing::warn!(pool = %uuid, error = refusal.message, "an attribute cannot be read, so budgets count too little");
        }
        counted => counted?,
    }
    rdb.for_each(Table::Main, &of_kind(Kind::Share), |key, value| {
        accounts.load_share(records::uuid_at(key, 0)?, records::decode(value)?);
        Ok::<(), Refusal>(())
    })
    .await
}

/// What the records say of a container.
struct Found {
    record: ContainerRecord,
    settings: Option<ContainerSettings>,
    hce: Option<ContainerHce>,
    handles: Vec<(Uuid, HandleRecord)>,
    snapshots: BTreeMap<Epoch, SnapshotRecord>,
    schedule: Option<Schedule>,
}

impl Found {
    fn new(record: ContainerRecord) -> Self {
        let (handles, snapshots) = (Vec::new(), BTreeMap::new());
        Self { record, settings: None, hce: None, handles, snapshots, schedule: None }
    }

    fn state(self) -> Result<ContainerState, Refusal> {
        let hce = self.hce.ok_or_else(incomplete)?;
        let epochs = self.handles.iter().map(|(handle, record)| (*handle, record.epochs));
        let epochs = ContainerEpochs::load(hce, epochs, self.snapshots.keys().copied());
        let open = |record: HandleRecord| {
            let HandleRecord { pool_handle, capabilities, flags, .. } = record;
            OpenHandle::new(pool_handle, capabilities, flags)
        };
        let handles = self.handles.into_iter().map(|(handle, record)| (handle, open(record))).collect();
        let settings = self.settings.unwrap_or(ContainerSettings::BEFORE);
        let (snapshots, schedule) = (self.snapshots, self.schedule);
        let state = ContainerState::new(self.record, settings, epochs);
        Ok(ContainerState { handles, snapshots, schedule, ..state })
    }
}

/// Removes what the records say of a container that has the UUID of the pool's own. A client could make one once; nobody
/// could ever open it, or destroy it. The container itself is the metadata store, and stays.
fn records_of_reserved<E: Env>(rdb: &Rdb<E>, container: Uuid) -> Result<Batch, Refusal> {
    tracing::warn!(%container, "forgetting a container that has the UUID of the pool's own");
    let mut batch = Batch::default();
    const KINDS: [Kind; 7] = [
        Kind::Container,
        Kind::Hce,
        Kind::Settings,
        Kind::Schedule,
        Kind::Handle,
        Kind::Snapshot,
        Kind::Destroying,
    ];
    for kind in KINDS {
        for key in rdb.keys(Table::Main, &records::key(kind, &[container.as_bytes()]))? {
            batch.remove(Table::Main, key);
        }
    }
    Ok(batch)
}
