//! How the map of a pool is stored: in parts, so that a change of one target is a short record, whatever the size of the pool.
//!
//! # Invariant
//!
//! * The record of the map has all that is in no part: the version, and in small pools everything. A part has the same places for as long as
//!   the pool lives.

use daos_dsm::pool_map::{Domain, PoolMap, PoolMapChanges, Target};
use daos_dsm_base::refusal::Refusal;
use daos_dsm_rdb::{Batch, Rdb, Table};
use daos_xstream::{Env, rpc::Status};
use serde::{Deserialize, Serialize};

use super::incomplete;
use crate::records::{self, Kind};

/// Targets, or fault domains, of a part. A pool with no more has no parts.
const PART: usize = 256;

#[derive(PartialEq, Eq, Serialize, Deserialize)]
struct Part {
    domains: Vec<Domain>,
    targets: Vec<(u32, Target)>,
}

fn key(number: usize) -> Vec<u8> {
    records::key(Kind::MapPart, &[&(number as u32).to_be_bytes()])
}

/// The parts of a map; none if it is small.
fn parts(map: &PoolMap) -> Vec<Part> {
    let PoolMapChanges { domains, targets, .. } = map.changes_since(0);
    let count = domains.len().max(targets.len()).div_ceil(PART);
    if count <= 1 {
        return Vec::new();
    }
    let of = |number: usize, length: usize| (number * PART).min(length)..((number + 1) * PART).min(length);
    let part = |number: usize| Part {
        domains: domains[of(number, domains.len())].to_vec(),
        targets: targets[of(number, targets.len())].to_vec(),
    };
    (0..count).map(part).collect()
}

/// What to write for a map, of which `before` is stored. One batch for each part, and one for the rest: a new pool has more than fits into
/// one. What is changed later goes into one, as a whole.
pub fn put(map: &PoolMap, before: Option<&PoolMap>) -> Vec<Batch> {
    let (parts, known) = (parts(map), before.map(parts).unwrap_or_default());
    let mut batches = Vec::new();
    for (number, part) in parts.iter().enumerate().filter(|(number, part)| known.get(*number) != Some(part)) {
        let mut batch = Batch::default();
        batch.put(Table::Main, key(number), records::encode(part));
        batches.push(batch);
    }
    let mut whole = map.changes_since(0);
    if !parts.is_empty() {
        (whole.domains, whole.targets) = (Vec::new(), Vec::new());
    }
    let mut rest = Batch::default();
    rest.put(Table::Main, records::MAP.to_vec(), records::encode(&whole));
    batches.push(rest);
    batches
}

/// Whether the map that is stored is in parts. That of an older pool is not, whatever its size.
pub fn is_in_parts<E: Env>(rdb: &Rdb<E>) -> Result<bool, Refusal> {
    Ok(rdb.get(Table::Main, &key(0))?.is_some())
}

/// Loads a map.
pub async fn load<E: Env>(rdb: &Rdb<E>) -> Result<PoolMap, Refusal> {
    let whole = rdb.get(Table::Main, records::MAP)?.ok_or_else(incomplete)?;
    let mut whole: PoolMapChanges = records::decode_grown(&whole)?;
    rdb.for_each(Table::Main, &records::key(Kind::MapPart, &[]), |_, value| {
        let Part { domains, targets } = records::decode(value)?;
        whole.domains.extend(domains);
        whole.targets.extend(targets);
        Ok::<(), Refusal>(())
    })
    .await?;
    PoolMap::from_changes(&whole).map_err(|error| Refusal::new(Status::CORRUPT, error.to_string()))
}

#[cfg(test)]
mod tests {
    use uuid::Uuid;

    use super::*;
    use daos_dsm::pool_map::{NewTarget, StateChange, TargetId};

    fn map(engines: u32) -> PoolMap {
        let target = |rank| NewTarget {
            id: TargetId { rank, index: 0 },
            fault_domain: format!("rack{}/node{rank}", rank / 16),
            addresses: Vec::new(),
        };
        PoolMap::new(Uuid::from_u128(1), &(0..engines).map(target).collect::<Vec<_>>()).expect("a map")
    }

    #[test]
    fn one_change_of_a_large_pool_is_a_short_record() {
        let bytes = |batches: &[Batch]| batches.iter().map(Batch::bytes).sum::<usize>();
        let before = map(10_000);
        let mut after = before.clone();
        after.change(TargetId { rank: 7777, index: 0 }, StateChange::Exclude).expect("changed");
        let (all, one) = (bytes(&put(&before, None)), bytes(&put(&after, Some(&before))));
        assert!(one < 16 << 10 && all > 20 * one, "{one} of {all}");
        assert_eq!(put(&map(100), None).len(), 1);
    }
}
