//! The vpools of a pool: their size and redundancy, and the way of orders to them.

use std::collections::BTreeSet;

use daos_dsm::pool_map::{PoolMap, TargetId};
use daos_dsm_base::{
    refusal::Refusal,
    replication::{floor::Floor, table::Row},
};
use daos_dsm_rdb::{Batch, Table};
use daos_xstream::Env;
use uuid::Uuid;

use super::{PoolState, Tables};
use crate::{
    pool_service::{Targets, command::put_rows},
    records::{self, Kind, TableRecord},
};

impl<E: Env> PoolState<E> {
    /// How far a vpool is known to have come.
    pub fn floor(&self, ordinal: u32) -> Floor {
        self.tables.borrow().floors.get(&ordinal).cloned().unwrap_or_default()
    }

    /// The targets of the pool.
    pub fn targets(&self) -> Targets<E> {
        let tables = self.tables.borrow();
        let left = tables.map.targets().iter().filter(|target| !target.is_lost());
        self.some_targets(left.map(|target| target.id).filter(|id| !tables.lost.contains(&id.rank)).collect())
    }

    /// Those of its [targets](Self::targets) that `ids` names.
    pub fn targets_among(&self, ids: impl Iterator<Item = TargetId>) -> Targets<E> {
        let tables = self.tables.borrow();
        let left = ids.filter(|id| tables.map.target(*id).is_some_and(|target| !target.is_lost()));
        self.some_targets(left.filter(|id| !tables.lost.contains(&id.rank)).collect())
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

    /// Whether it has its own redundancy.
    pub fn has_table(&self) -> bool {
        self.tables.borrow().redundancy.is_some()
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
}

impl Tables {
    /// The size of each vpool.
    pub fn vpool_bytes(&self) -> u64 {
        self.record.bytes / (self.map.targets().len() as u64).max(1)
    }
}
