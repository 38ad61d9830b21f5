//! Which vpool a folder holds.
//!
//! The heap of a vpool has a UUID that follows from its pool and its target. Super-blocks and log frames carry it, and it
//! seeds the checksum of every page.
//!
//! # Invariants
//!
//! * A folder is checked before anything is written to it. The first write would resync its replicas from it.
//! * Heaps stored by release 0.1.0 have the UUID of their pool. They open at any target of that pool.

use daos_dsm::pool_map::TargetId;
use daos_dsm_base::refusal::Refusal;
use daos_xstream::rpc::Status;
use uuid::Uuid;

/// The low half of the difference between a heap's UUID and its pool's. Rank and index are the high half.
const MARK: u64 = u64::from_be_bytes(*b"vpool\0\0\0");

/// The UUID of the heap that `target` makes for `pool`.
pub(crate) fn heap_uuid(pool: Uuid, target: TargetId) -> Uuid {
    let (high, low) = pool.as_u64_pair();
    Uuid::from_u64_pair(high ^ (u64::from(target.rank) << 32 | u64::from(target.index)), low ^ MARK)
}

/// The target that has made a heap, if it is one of `pool`.
fn maker(pool: Uuid, heap: Uuid) -> Option<TargetId> {
    let (high, low) = Uuid::from_u128(pool.as_u128() ^ heap.as_u128()).as_u64_pair();
    (low == MARK).then_some(TargetId { rank: (high >> 32) as u32, index: high as u32 })
}

/// Refuses the heap in `directory` unless it is that of `target` in `pool`.
pub(crate) fn check(pool: Uuid, target: TargetId, directory: &str, heap: Uuid) -> Result<(), Refusal> {
    let owner = match maker(pool, heap) {
        _ if heap == pool => return Ok(()),
        Some(maker) if maker == target => return Ok(()),
        Some(maker) => format!("target {} of engine {}", maker.index, maker.rank),
        None => "another pool".to_owned(),
    };
    let text = format!(
        "{directory} of engine {} holds the files of {owner}; stop the engine, and move the right folder there",
        target.rank
    );
    Err(Refusal::new(Status::CORRUPT, text))
}

#[cfg(test)]
mod tests {
    use super::*;

    const POOL: Uuid = Uuid::from_u128(0x0123_4567_89ab_cdef_0011_2233_4455_6677);
    const TARGET: TargetId = TargetId { rank: 3, index: 1 };

    /// Stored heaps have this UUID.
    #[test]
    fn the_uuid_of_a_heap_never_changes() {
        assert_eq!(heap_uuid(POOL, TARGET).to_string(), "01234564-89ab-cdee-7661-4d5c28556677");
    }

    #[test]
    fn a_target_opens_only_its_own_heap_or_one_of_the_release() {
        let refusal = |heap| check(POOL, TARGET, "folder", heap).err().map(|refusal| refusal.message);
        assert_eq!((refusal(heap_uuid(POOL, TARGET)), refusal(POOL)), (None, None));
        let other = Uuid::from_u128(POOL.as_u128() + 1);
        for (heap, owner) in [
            (heap_uuid(POOL, TargetId { rank: 0, index: 0 }), "target 0 of engine 0"),
            (heap_uuid(POOL, TargetId { rank: 1, index: 3 }), "target 3 of engine 1"),
            (heap_uuid(other, TARGET), "another pool"),
            (other, "another pool"),
        ] {
            assert!(refusal(heap).is_some_and(|text| text.contains(owner)), "{owner}");
        }
    }
}
