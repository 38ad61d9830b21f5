//! The space of a pool, in a reply whose size does not grow with the pool.

use serde::{Deserialize, Serialize};

/// Up to so many vpools each question about space goes to all of them. In a wider pool the questions share rounds.
pub const EXACT_VPOOLS_MAX: usize = 64;
/// [`PoolSpace::fullest`] names at most so many vpools.
pub const FULLEST_MAX: usize = 64;
/// Stands for a vpool that is all free.
pub const PART_WHOLE: u16 = u16::MAX;

/// The body of [`SPACE`](super::pool::SPACE).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SpaceRequest {
    /// The answer may rest on a round that began so long ago.
    pub age_ms_max: u32,
}

/// The reply.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PoolSpace {
    /// The sums of each level.
    pub levels: Vec<LevelSpace>,
    /// The vpools with less than an eighth free, the fullest first: ordinal and free part, of [`PART_WHOLE`].
    pub fullest: Vec<(u32, u16)>,
    /// One for the vpools that the pool began with, and one for each growth. It has the end of their ordinals, and the least free
    /// part of those that are not named above.
    pub ranges: Vec<(u32, u16)>,
}

/// The space for files in the vpools of one level.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LevelSpace {
    /// The level.
    pub level: u8,
    /// Its size: of both tiers in one space, and otherwise of the block tier.
    pub bytes: u64,
    /// What is free of that. With fixed tiers nothing is, once a vpool's memory tier is full.
    pub bytes_free: u64,
}

impl PoolSpace {
    /// What each of the first `vpools` has free at least, as a part of its size.
    pub fn parts_free(&self, vpools: usize) -> Vec<f64> {
        let fraction = |part: u16| f64::from(part) / f64::from(PART_WHOLE);
        let mut parts = Vec::with_capacity(vpools);
        for (end, part) in &self.ranges {
            parts.resize((*end as usize).clamp(parts.len(), vpools), fraction(*part));
        }
        // Those of a later growth are new.
        parts.resize(vpools, 1.0);
        for (ordinal, part) in &self.fullest {
            if let Some(place) = parts.get_mut(*ordinal as usize) {
                *place = fraction(*part);
            }
        }
        parts
    }
}
