//! How much room a vpool has, and how much of its history has to go for more.

use daos_dsm_base::refusal::Refusal;
use daos_vos::{Pool, Usage};
use daos_xstream::Env;

/// Space is short while less than this part of it is free.
const SHORT_PART: u64 = 8;
/// There is plenty of space while more than this part of it is free.
const PLENTY_PART: u64 = 4;
/// Checks call a vpool nearly full while no more than this part of it is free.
const FULL_PART: u64 = 10;
/// This part of a vpool is for history, whatever else wants it.
const FLOOR_PART: u64 = 64;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Room {
    Short,
    Enough,
    Plenty,
}

/// The space that a vpool's tiers share, or the tier with the least room.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Fill {
    bytes: u64,
    free: u64,
}

impl Fill {
    pub async fn of<E: Env>(vpool: &Pool<E>) -> Result<Self, Refusal> {
        Ok(Self::of_usage(&vpool.paged(|| vpool.usage()).await?))
    }

    pub fn of_usage(usage: &Usage) -> Self {
        let arena = Self { bytes: usage.arena_bytes, free: usage.arena_bytes_free };
        let blocks = Self { bytes: usage.block_bytes, free: usage.block_bytes_free };
        let times = |free: u64, bytes: u64| u128::from(free) * u128::from(bytes);
        match usage.shared_bytes {
            0 if times(blocks.free, arena.bytes) < times(arena.free, blocks.bytes) => blocks,
            0 => arena,
            bytes => Self { bytes, ..arena },
        }
    }

    /// The same once so many bytes have gone.
    pub fn without(self, bytes: u64) -> Self {
        Self { free: self.free.saturating_add(bytes), ..self }
    }

    pub fn room(self) -> Room {
        match self.free {
            free if free < self.bytes / SHORT_PART => Room::Short,
            free if free > self.bytes / PLENTY_PART => Room::Plenty,
            _ => Room::Enough,
        }
    }

    pub fn is_nearly_full(self) -> bool {
        self.free <= self.bytes / FULL_PART
    }

    /// The bytes of history that stay, of all containers together.
    pub fn floor(self) -> u64 {
        self.bytes / FLOOR_PART
    }

    /// The bytes to be freed. `attempts` counts the passes that have not helped a waiting writer.
    pub fn wanted(self, attempts: Option<u32>) -> u64 {
        let goal = (self.bytes / SHORT_PART).midpoint(self.bytes / PLENTY_PART);
        let for_writer = attempts.map_or(0, |attempts| self.floor().saturating_mul(1 << attempts.min(32)));
        goal.saturating_sub(self.free).max(for_writer)
    }
}

/// The greatest weight to which the heavier ones have to be cut, so that no more than `kept` bytes are left of all.
pub(super) fn level(mut weights: Vec<u64>, mut kept: u64) -> u64 {
    weights.sort_unstable();
    for (index, weight) in weights.iter().enumerate() {
        let share = kept / (weights.len() - index) as u64;
        if *weight > share {
            return share;
        }
        kept -= weight;
    }
    u64::MAX
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_heaviest_pay_and_the_light_ones_leave_their_share_to_them() {
        let weights = vec![900, 3, 500, 0, 40];
        let levels = [1443, 1442, 1043, 243, 60, 2, 0].map(|kept| level(weights.clone(), kept));
        assert_eq!(levels, [u64::MAX, 899, 500, 100, 19, 0, 0]);
    }

    #[test]
    fn the_tier_with_the_least_room_counts_unless_both_share_their_space() {
        let (arena_bytes_free, block_bytes_free) = (300, 300);
        let apart = Usage {
            arena_bytes: 8000,
            arena_bytes_free,
            block_bytes: 800,
            block_bytes_free,
            ..Usage::default()
        };
        let room = |usage| Fill::of_usage(&usage).room();
        assert_eq!(room(apart), Room::Short);
        assert_eq!(room(Usage { arena_bytes: 800, ..apart }), Room::Plenty);
        assert_eq!(room(Usage { arena_bytes: 800, block_bytes: 2000, ..apart }), Room::Enough);
        assert_eq!(
            room(Usage { arena_bytes: 800, block_bytes: 0, block_bytes_free: 0, ..apart }),
            Room::Plenty
        );
        assert_eq!(room(Usage { shared_bytes: 1000, ..apart }), Room::Plenty);
    }

    #[test]
    fn a_writer_that_waits_in_vain_gets_all_after_few_passes() {
        let fill = Fill { bytes: 6400, free: 3000 };
        assert_eq!([None, Some(0), Some(6)].map(|attempts| fill.wanted(attempts)), [0, 100, 6400]);
        assert_eq!(Fill { free: 700, ..fill }.wanted(None), 500);
    }
}
