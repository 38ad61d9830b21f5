//! The space that the replicas of a pool reserve on engines.
//!
//! # Invariant
//!
//! * A replica reserves the full size of its vpool, from before its first byte is sent until its files are removed.

use std::collections::BTreeMap;

use daos_dsm_base::{
    refusal::Refusal,
    replication::table::{Row, View},
};
use daos_xstream::Env;

use super::views::Views;
use crate::{
    pool_service::state::{PoolState, Tables},
    system::pools::bytes_by_engine,
};

/// How many replicas each engine has, by rank.
pub fn replica_counts<'a>(rows: impl IntoIterator<Item = &'a Row>) -> BTreeMap<u32, u64> {
    let mut counts = BTreeMap::new();
    rows.into_iter()
        .flat_map(|row| &row.replicas)
        .for_each(|replica| *counts.entry(replica.engine).or_default() += 1);
    counts
}

/// Bytes that a pool reserves on each engine, by rank.
pub fn reserved_by(tables: &Tables) -> BTreeMap<u32, u64> {
    if tables.rows.is_empty() {
        return bytes_by_engine(&tables.map, tables.record.bytes);
    }
    let each = tables.record.bytes / tables.rows.len() as u64;
    let mut counts = replica_counts(&tables.rows);
    tables.strays.values().for_each(|stray| *counts.entry(stray.engine).or_default() += 1);
    counts.into_iter().map(|(rank, count)| (rank, count.saturating_mul(each))).collect()
}

/// The largest size of a vpool that fits, and the engine that sets this limit; `None` if no engine has one.
///
/// `with_reserve`: the pool's other engines have room for the replicas of any one of them.
pub fn largest_vpool(view: &View, rows: &[Row], with_reserve: bool) -> Option<(u64, u32)> {
    let staying = view.engines.iter().filter(|(_, engine)| !engine.is_drained);
    let weights = staying.clone().map(|(_, engine)| u64::from(engine.targets));
    let (engines, counts) = (staying.clone().count(), replica_counts(rows));
    // A vpool without copies, or with a replica on each engine, is repaired nowhere.
    let (repaired, others): (Vec<usize>, Vec<usize>) =
        (0..rows.len()).partition(|ordinal| (2..engines).contains(&view.wanted(*ordinal)));
    let replicas: u64 = repaired.iter().map(|ordinal| view.wanted(*ordinal) as u64).sum();
    let unmoved = replica_counts(others.iter().map(|ordinal| &rows[*ordinal]));
    let survivors = weights.clone().sum::<u64>() - weights.max().unwrap_or(0);
    let limits = staying.filter_map(|(rank, engine)| {
        let count = counts.get(rank).copied().unwrap_or_default();
        let after_a_loss = match with_reserve && !repaired.is_empty() {
            true => {
                let share = (replicas * u64::from(engine.targets)).div_ceil(survivors);
                share.min(repaired.len() as u64) + unmoved.get(rank).copied().unwrap_or_default()
            }
            false => 0,
        };
        let room = engine.free_bytes?.saturating_add(count.saturating_mul(view.replica_bytes));
        Some((room.checked_div(count.max(after_a_loss))?, *rank))
    });
    limits.min()
}

/// Whether a pool has room for the repair of one engine when it gets these further rows.
pub fn keeps_reserve(view: &View, further: &[Row]) -> bool {
    let mut view = view.clone();
    for (rank, count) in replica_counts(further) {
        let taken = count.saturating_mul(view.replica_bytes);
        view.engines.entry(rank).and_modify(|engine| {
            engine.free_bytes = engine.free_bytes.map(|free| free.saturating_sub(taken));
        });
    }
    view.rows.extend_from_slice(further);
    largest_vpool(&view, &view.rows, true).is_none_or(|(bytes, _)| bytes >= view.replica_bytes)
}

impl<E: Env> Views<E> {
    /// The bytes that each vpool of a pool can gain, and the engine that sets this limit.
    pub fn vpool_headroom(
        &self,
        pool: &PoolState<E>,
        with_reserve: bool,
    ) -> Result<Option<(u64, u32)>, Refusal> {
        let view = self.view(pool, &self.totals())?;
        let largest = largest_vpool(&view, &view.rows, with_reserve);
        Ok(largest.map(|(bytes, engine)| (bytes.saturating_sub(view.replica_bytes), engine)))
    }
}
