//! Commands about the pool itself: its map, its size, its replica sets and its access list.

use daos_dsm::{
    access::{Acl, Capabilities, Resource},
    pool_map::PoolMap,
};
use daos_dsm_base::{
    refusal::Refusal,
    replication::{
        floor::Floor,
        table::{Replica, Row},
    },
};
use daos_dsm_rdb::{Batch, Table};
use daos_xstream::Env;
use uuid::Uuid;

use crate::{
    pool_service::{
        map_records,
        state::{PoolState, Tables, with_acl},
    },
    records::{self, Kind, PoolRecord, TableRecord},
};

/// Writes rows of a pool's table into a batch.
pub fn put_rows<'a>(rows: impl Iterator<Item = (u32, &'a Row)>, batch: &mut Batch) {
    rows.for_each(|(ordinal, row)| batch.put(Table::Main, records::row_key(ordinal), records::encode(row)));
}

impl<E: Env> PoolState<E> {
    pub(super) fn set_map(&self, tables: &mut Tables, map: &PoolMap) -> Result<(), Refusal> {
        let changed = self.changed_parts(tables, map)?;
        self.store(|batch| changed.into_iter().for_each(|part| batch.add(part)))?;
        tables.map = map.clone();
        Ok(())
    }

    pub(super) fn grow(
        &self,
        tables: &mut Tables,
        map: &PoolMap,
        bytes: u64,
        rows: &[Row],
    ) -> Result<(), Refusal> {
        let changed = self.changed_parts(tables, map)?;
        let record = PoolRecord { bytes, ..tables.record.clone() };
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
        Ok(())
    }

    pub(super) fn set_rows(
        &self,
        tables: &mut Tables,
        rows: &[(u32, Row)],
        floors: &[(u32, Floor)],
        map: Option<&PoolMap>,
    ) -> Result<(), Refusal> {
        let changed = map.map(|map| self.changed_parts(tables, map)).transpose()?;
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
        if let Some(map) = map {
            tables.map.clone_from(map);
        }
        Ok(())
    }

    pub(super) fn change_strays(
        &self,
        tables: &mut Tables,
        added: &[(u32, Replica)],
        removed: &[(u32, u32)],
    ) -> Result<(), Refusal> {
        let place = |(ordinal, stray): &(u32, Replica)| (*ordinal, stray.engine);
        self.store(|batch| {
            for stray in added {
                batch.put(Table::Main, records::stray_key(place(stray)), records::encode(stray));
            }
            removed.iter().for_each(|place| batch.remove(Table::Main, records::stray_key(*place)));
        })?;
        tables.strays.extend(added.iter().map(|stray| (place(stray), stray.1)));
        tables.strays.retain(|place, _| !removed.contains(place));
        Ok(())
    }

    pub(super) fn set_redundancy(&self, tables: &mut Tables, record: &TableRecord) -> Result<(), Refusal> {
        self.store(|batch| batch.put(Table::Main, records::TABLE.to_vec(), records::encode(record)))?;
        tables.redundancy = Some(*record);
        Ok(())
    }

    pub(super) fn resize(&self, tables: &mut Tables, bytes: u64) -> Result<(), Refusal> {
        let record = PoolRecord { bytes, is_one_space: true, ..tables.record.clone() };
        self.store(|batch| batch.put(Table::Main, records::POOL.to_vec(), records::encode(&record)))?;
        tables.record = record;
        Ok(())
    }

    pub(super) fn lose(&self, tables: &mut Tables, rank: u32) -> Result<(), Refusal> {
        let key = records::key(Kind::Lost, &[&rank.to_be_bytes()]);
        self.store(|batch| batch.put(Table::Main, key, Vec::new()))?;
        tables.lost.insert(rank);
        Ok(())
    }

    pub(super) fn set_pool_acl(&self, tables: &mut Tables, asking: Uuid, acl: &Acl) -> Result<(), Refusal> {
        let user = tables.pool_handle(asking, Capabilities::NONE)?.user();
        let mut record = tables.record.clone();
        record.ownership = with_acl(user, Resource::Pool, &record.ownership, acl)?;
        self.store(|batch| batch.put(Table::Main, records::POOL.to_vec(), records::encode(&record)))?;
        tables.record = record;
        Ok(())
    }

    pub(super) fn migrate_list(&self, tables: &mut Tables) -> Result<(), Refusal> {
        // With `w`, each member of the group could destroy every container.
        let former = Capabilities::READ.with(Capabilities::WRITE).with(Capabilities::GET_PROPERTIES);
        let mut record = tables.record.clone();
        if record.ownership.acl == Acl::with_group(former) {
            tracing::info!(pool = %self.uuid, "the pool's group may no longer destroy the containers of others");
            record.ownership.acl = Acl::of_new_pool();
        }
        self.store(|batch| {
            batch.put(Table::Main, records::POOL.to_vec(), records::encode(&record));
            batch.put(Table::Main, records::LIST_MIGRATED.to_vec(), Vec::new());
        })?;
        tables.record = record;
        Ok(())
    }

    /// What to write so that the pool has this map.
    pub(in crate::pool_service) fn changed_parts(
        &self,
        tables: &Tables,
        map: &PoolMap,
    ) -> Result<Vec<Batch>, Refusal> {
        Ok(map_records::put(map, map_records::is_in_parts(&self.rdb)?.then_some(&tables.map)))
    }
}
