//! Where the shards of an object live: computed from object ID, class and pool map, never looked up.
//!
//! This is consistent hashing without stored ring points. Every shard draws targets until it meets one that the object
//! does not have yet. It draws them from a consistent hash over the pool map's ordinals ([`hash::bucket`]). Compared with
//! a ring of virtual points, this
//!
//! * balances exactly; a ring needs about a thousand points a target to come within 10 %,
//! * needs no memory beside the pool map,
//! * costs the same at 10^5 targets as at 10^3.
//!
//! Classes over all targets, of affinity, and dynamic ones draw nothing. They walk over the ordinals in equal steps.
//!
//! # Invariants
//!
//! * The same (object ID, map) gives the same layout in every process, for ever.
//! * No two shards of an object are on one target.
//! * Ordinals are for ever: targets are appended to a map and never removed, a failed one keeps its ordinal.
//! * An object lies within its **span**, a range of ordinals that its ID names. So nothing moves when a pool grows.
//! * An object of a [level](daos_dsm::levels) lies in the vpools of that level, whatever span its ID names.
//! * What a target holds does not decide about layouts. Its vpool has replicas, and keeps its ordinal wherever these are.
//! * A layout takes time and memory for the shards that it draws, and none for the targets of the pool.

pub mod hash;
pub mod room;

#[cfg(test)]
mod tests;

use std::{ops::Range, sync::Arc};

use daos_dsm::{levels::Levels, rpc::history::CONFINED};
use daos_types::ObjectId;

use crate::class::{Family, Groups, Schema};

/// How often a shard draws before it takes the next free target in map order.
const DRAWS_MAX: u64 = 64;

/// Stands for the ordinal of a target that only a newer map has.
pub const UNKNOWN_TARGET: u32 = u32::MAX;

/// Whether a target has what belongs there.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Standing {
    /// It has. It may be out of service for a while: its shards wait for it.
    Placed,
    /// It was given up, by a decision of the pool's administration.
    Lost,
    /// It has nothing yet: it is being added. Such targets are the last of a map, as a rule.
    Joining,
}

/// A target as placement sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PlacedTarget {
    /// The engine.
    pub rank: u32,
    /// Its target.
    pub target: u32,
    /// Whether it has what belongs there.
    pub standing: Standing,
}

/// Where the shards of an object live.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Layout {
    span: Range<u32>,
    shard_count: u32,
    /// Places within the span.
    places: Places,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Places {
    Drawn(Vec<u32>),
    /// `step` shares no divisor with the length of the span.
    Walked {
        first: u32,
        step: u32,
    },
}

/// A pool map, prepared for computing layouts. Clones share the targets.
#[derive(Clone, Debug)]
pub struct Placement {
    map_version: u32,
    targets: Arc<[PlacedTarget]>,
    spans: Vec<Range<u32>>,
    /// The place in `spans` of that of objects whose ID names none.
    own: usize,
    /// The container was received from another pool, so the spans and targets that its IDs name mean nothing here.
    is_confined: bool,
    /// The levels that the pool has, each with its ordinals.
    sets: Vec<(u8, Range<u32>)>,
    /// Those of the container.
    levels: Option<Levels>,
}

impl Placement {
    /// Prepares the targets of a map, in the order in which they were added. All of them are one span, but for those that join at the end.
    pub fn new(map_version: u32, targets: Vec<PlacedTarget>) -> Self {
        let had_place = |target: &PlacedTarget| target.standing != Standing::Joining;
        let all = 0..targets.iter().rposition(had_place).map_or(0, |last| last as u32 + 1);
        Self {
            map_version,
            spans: vec![all],
            own: 0,
            is_confined: false,
            targets: targets.into(),
            sets: Vec::new(),
            levels: None,
        }
    }

    /// The same for a pool that has grown: with these spans of it. Objects whose ID names none are in that of number `own`.
    pub fn with_spans(self, spans: Vec<Range<u32>>, own: u8) -> Self {
        // The container may be newer than this map.
        let (own, is_confined) = (usize::from(own & !CONFINED), own & CONFINED != 0);
        if spans.len() == 1 {
            Self { own, is_confined, ..self }
        } else {
            Self { spans, own, is_confined, ..self }
        }
    }

    /// The target that stands for an ordinal which an ID names.
    pub fn named_target(&self, ordinal: u32) -> u32 {
        match self.spans.get(self.own).filter(|span| self.is_confined && !span.is_empty()) {
            Some(span) if !span.contains(&ordinal) => span.start + ordinal % (span.end - span.start),
            None if self.is_confined => UNKNOWN_TARGET,
            _ => ordinal,
        }
    }

    /// The same for a container with these `levels`, in a pool that has these `sets` of vpools for levels.
    pub fn with_levels(self, sets: Vec<(u8, Range<u32>)>, levels: Option<Levels>) -> Self {
        Self { sets, levels, ..self }
    }

    /// The level of objects of a schema; 0: they lie in the pool's usual vpools.
    pub fn level_of(&self, schema: &Schema) -> u8 {
        self.levels.map_or(0, |levels| levels.of(schema.redundancy.failures()))
    }

    /// Whether a span has no vpool of a level.
    pub fn is_plain(&self, span: &Range<u32>) -> bool {
        self.sets.iter().all(|(_, set)| !span.contains(&set.start))
    }

    /// Version of the map.
    pub fn map_version(&self) -> u32 {
        self.map_version
    }

    /// The spans of the pool.
    pub fn spans(&self) -> impl ExactSizeIterator<Item = &Range<u32>> + Clone {
        self.spans.iter()
    }

    /// The targets, by ordinal.
    pub fn targets(&self) -> &[PlacedTarget] {
        &self.targets
    }

    /// The layout of `object`. One that was made with a newer map, or whose level is missing, has one shard, on [`UNKNOWN_TARGET`].
    pub fn layout(&self, object: ObjectId, schema: &Schema) -> Layout {
        let number = match object.span() {
            named @ 1.. if !self.is_confined => usize::from(named) - 1,
            _ => self.own,
        };
        let span = match self.level_of(schema) {
            0 => self.spans.get(number),
            level => self.sets.iter().find(|(other, _)| *other == level).map(|(_, set)| set),
        };
        let Some(span) = span.filter(|span| !span.is_empty()).cloned() else {
            let places = Places::Walked { first: 0, step: 0 };
            return Layout { span: UNKNOWN_TARGET..UNKNOWN_TARGET, shard_count: 1, places };
        };
        let (seed, length) = (hash::hash_object(object), span.end - span.start);
        let shard_count = schema.shard_count(length);
        let places = match (schema.family, schema.groups) {
            (Family::Computed, Groups::Fixed(_)) => Places::Drawn(draw(seed, shard_count, length)),
            (Family::Computed, Groups::All) => Places::Walked { first: 0, step: 1 },
            // The targets of an engine are neighbours.
            (Family::Affinity, _) => Places::Walked { first: object.caller().0 % length, step: 1 },
            // Each object begins elsewhere, and its first shards lie far apart.
            (Family::Dynamic, _) => {
                Places::Walked { first: hash::bucket(seed, length), step: hash::step(seed, length) }
            }
        };
        Layout { span, shard_count, places }
    }

    /// An ID like `object`, of an affinity class, whose first shard is on the target at `ordinal`.
    pub fn anchored(&self, object: ObjectId, ordinal: u32) -> ObjectId {
        if let Some((_, set)) = self.sets.iter().find(|(_, set)| set.contains(&ordinal)) {
            return object.with_top(ordinal - set.start);
        }
        let around =
            (1..).zip(&self.spans).filter(|(_, span)| span.contains(&ordinal) && self.is_plain(span));
        let (number, first) =
            around.max_by_key(|(_, span)| span.len()).map_or((1, 0), |(at, span)| (at, span.start));
        object.in_span(number).with_top(ordinal - first)
    }
}

/// Draws `count` different places among `length`.
fn draw(seed: u64, count: u32, length: u32) -> Vec<u32> {
    const TURN: u64 = 0xd1b5_4a32_d192_ed03;
    let mut places = Vec::with_capacity(count as usize);
    for shard in 0..u64::from(count) {
        // Each shard has a stream of its own, so that a collision in one does not move the others.
        let stream = hash::mix(seed ^ shard.wrapping_mul(0x8cb9_2ba7_2f3d_8dd7));
        let drawn = |turn: u64| hash::bucket(stream.wrapping_add(turn.wrapping_mul(TURN)), length);
        let is_free = |place: &u32| !places.contains(place);
        let place = (0..DRAWS_MAX).map(drawn).find(is_free).or_else(|| {
            let last = drawn(DRAWS_MAX - 1);
            (last..length).chain(0..last).find(is_free)
        });
        places.push(place.expect("there are no more shards than places"));
    }
    places
}

impl Layout {
    /// How many shards there are.
    pub fn shard_count(&self) -> u32 {
        self.shard_count
    }

    /// The ordinal of a shard's target.
    ///
    /// # Panics
    ///
    /// If there is no such shard.
    #[inline]
    pub fn ordinal(&self, shard: u32) -> u32 {
        assert!(shard < self.shard_count, "shard {shard} of {}", self.shard_count);
        let place = match self.places {
            Places::Drawn(ref places) => places[shard as usize],
            Places::Walked { first, step } => {
                let far = u64::from(first) + u64::from(shard) * u64::from(step);
                far.checked_rem(u64::from(self.span.end - self.span.start)).unwrap_or(0) as u32
            }
        };
        self.span.start + place
    }

    /// Its span, and how far each shard lies behind the one before. `None` if the shards are drawn.
    pub(crate) fn stride(&self) -> Option<(Range<u32>, u32)> {
        match self.places {
            Places::Drawn(_) => None,
            Places::Walked { step, .. } => Some((self.span.clone(), step)),
        }
    }

    /// The ordinals of all shards, in order.
    pub fn ordinals(&self) -> impl Iterator<Item = u32> {
        (0..self.shard_count).map(|shard| self.ordinal(shard))
    }
}
