//! Where the shards of an object live: computed from object ID, class and pool map, never looked up.
//!
//! This is consistent hashing without stored ring points. Every slot of the layout draws targets until it meets one
//! that its redundancy group can take. It draws them from a consistent hash over the pool map's ordinals
//! ([`hash::bucket`]). Compared with a ring of virtual points, this
//!
//! * balances exactly; a ring needs about a thousand points a target to come within 10 %,
//! * needs no memory beside the pool map,
//! * costs the same at 10^5 targets as at 10^3,
//! * spreads the neighbours of a target over the whole pool, so that all of it takes part in a rebuild.
//!
//! # Invariants
//!
//! * The same (object ID, class, map) gives the same layout in every process, for ever.
//! * No two shards of an object are on one target; an object has at most as many shards as there are targets. No two of
//!   a redundancy group share a fault domain, while there are as many domains as the group has shards (an object that
//!   takes nearly all targets of uneven domains has groups for which none is left).
//! * Ordinals are for ever: targets are appended to a map and never removed, a failed one keeps its ordinal.
//! * An object lies within its **span**, a range of ordinals that its ID names. So nothing moves when a pool grows.
//! * A target that is out of service keeps its place until a rebuild elsewhere is decided. If it returns before that, no
//!   layout has changed.
//! * Computing into a [`Layout`] that has been used before does not allocate.

pub mod hash;
pub mod room;

#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
};

use daos_types::ObjectId;

use crate::class::{Family, Groups, Schema};

/// How often a slot draws before it takes the next target that fits in map order.
const DRAWS_MAX: u64 = 64;

/// Layouts up to so many shards look for a target by comparing; larger ones by a stamp per target.
const COMPARED_MAX: usize = 16;

/// Stands for the ordinal of a target that only a newer map has.
pub const UNKNOWN_TARGET: u32 = u32::MAX;

/// Whether a target has its place in layouts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Standing {
    /// It has. It may be out of service for a while: its shards wait for it.
    Placed,
    /// Others have it, by a decision of the pool's administration. A target that returns later has it again only once it
    /// is filled.
    Replaced {
        /// The map version of that decision, which orders it among others.
        version: u32,
    },
    /// It never had one: it is being added. Such targets are the last of a map, as a rule.
    Joining,
}

/// A target as placement sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PlacedTarget {
    /// The engine.
    pub rank: u32,
    /// Its target.
    pub target: u32,
    /// The fault domain, any number that is the same for the targets of one domain.
    pub domain: u32,
    /// Whether it has its place.
    pub standing: Standing,
}

/// One shard of a layout.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Shard {
    /// Ordinal of its target in the map.
    pub ordinal: u32,
    /// Whether the target holds the shard's data, or brings it back when it returns. If not, the shard is lost (no
    /// redundancy, or no spare left).
    pub available: bool,
    /// Whether the target is a replacement, which has the shard's data only once it is rebuilt.
    pub replacement: bool,
}

/// Where the shards of an object live: groups of [`Layout::group_size`] shards, one after the other.
#[derive(Clone, Debug, Default)]
pub struct Layout {
    shards: Vec<Shard>,
    group_size: u32,
    map_version: u32,
    span: Span,
    /// Stamp of each target: equal to `generation` if the layout under construction has it. A new layout takes a new
    /// generation instead of clearing the stamps.
    stamps: Vec<u32>,
    generation: u32,
    lost: Vec<(u32, u32)>,
}

/// Why an object cannot be placed. Nothing was changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum PlacementError {
    /// The pool has fewer targets than a redundancy group of the class has shards. A retry helps once it has more.
    #[error("object class {class} needs {needed} targets, and the pool has {targets}")]
    TooFewTargets {
        /// Name of the class.
        class: String,
        /// Targets that it needs.
        needed: u32,
        /// Targets of the pool.
        targets: u32,
    },
}

/// Targets among which an object chooses.
#[derive(Clone, Debug, Default)]
struct Span {
    ordinals: Range<u32>,
    /// Fault domains that these targets are in.
    domains: u32,
}

impl Span {
    fn len(&self) -> u32 {
        self.ordinals.end - self.ordinals.start
    }
}

/// A pool map, prepared for computing layouts.
#[derive(Clone, Debug)]
pub struct Placement {
    map_version: u32,
    targets: Vec<PlacedTarget>,
    spans: Vec<Span>,
    /// The place in `spans` of that of objects whose ID names none.
    own: usize,
    replacements: bool,
    /// Ordinals such that neighbours are in different domains: the first target of each domain, then the second, …
    across_domains: Vec<u32>,
}

impl Placement {
    /// Prepares the targets of a map, in the order in which they were added. All of them are one span, but for those that join at the end.
    pub fn new(map_version: u32, targets: Vec<PlacedTarget>) -> Self {
        let had_place = |target: &PlacedTarget| target.standing != Standing::Joining;
        let placed = targets.iter().rposition(had_place).map_or(0, |last| last + 1);
        let mut seen = BTreeMap::new();
        let mut across: Vec<(u32, u32, u32)> = (0..)
            .zip(&targets[..placed])
            .map(|(ordinal, target)| {
                let row = seen.entry(target.domain).or_insert(0u32);
                *row += 1;
                (*row, target.domain, ordinal)
            })
            .collect();
        across.sort_unstable();
        Self {
            map_version,
            spans: vec![Span { ordinals: 0..placed as u32, domains: seen.len() as u32 }],
            own: 0,
            replacements: targets[..placed].iter().any(|target| target.standing != Standing::Placed),
            across_domains: across.into_iter().map(|(_, _, ordinal)| ordinal).collect(),
            targets,
        }
    }

    /// The same for a pool that has grown: with these spans of it. Objects whose ID names none are in that of number `own`.
    pub fn with_spans(self, spans: Vec<Range<u32>>, own: u8) -> Self {
        // The container may be newer than this map.
        let own = usize::from(own);
        if spans.len() == 1 {
            return Self { own, ..self };
        }
        let span = |ordinals: Range<u32>| {
            let targets = &self.targets[ordinals.start as usize..ordinals.end as usize];
            let domains: BTreeSet<u32> = targets.iter().map(|target| target.domain).collect();
            Span { ordinals, domains: domains.len() as u32 }
        };
        let spans: Vec<Span> = spans.into_iter().map(span).collect();

        Self { spans, own, ..self }
    }

    /// Version of the map.
    pub fn map_version(&self) -> u32 {
        self.map_version
    }

    /// The spans of the pool.
    pub fn spans(&self) -> impl ExactSizeIterator<Item = &Range<u32>> + Clone {
        self.spans.iter().map(|span| &span.ordinals)
    }

    /// The targets, by ordinal.
    pub fn targets(&self) -> &[PlacedTarget] {
        &self.targets
    }

    /// Computes the layout of `object` into `layout`. An object that was made with a newer map has one shard, on [`UNKNOWN_TARGET`].
    pub fn compute(
        &self,
        object: ObjectId,
        schema: &Schema,
        layout: &mut Layout,
    ) -> Result<(), PlacementError> {
        let number = match object.span() {
            0 => self.own,
            named => usize::from(named) - 1,
        };
        let Some(span) = self.spans.get(number) else {
            layout.begin(self, &Span::default(), 1);
            layout.shards.push(Shard::first_choice(UNKNOWN_TARGET));
            return Ok(());
        };
        let group_size = schema.group_size();
        let groups = schema.group_count(span.len());
        if groups == 0 {
            return Err(PlacementError::TooFewTargets {
                class: schema.to_string(),
                needed: group_size,
                targets: span.len(),
            });
        }
        layout.begin(self, span, group_size);
        let seed = hash::hash_object(object);
        match (schema.groups, group_size) {
            (Groups::All, 1) => {
                layout.shards.extend(span.ordinals.clone().map(Shard::first_choice));
            }
            (Groups::All, _) => self.walk_groups(seed, groups, layout),
            // Groups that take nearly every target can paint themselves into a corner.
            (Groups::Fixed(_), _) => {
                if !self.draw_groups(seed, groups, layout) {
                    self.walk_groups(seed, groups, layout);
                }
            }
        }
        if self.replacements {
            self.replace(seed, schema, layout);
        }
        Ok(())
    }

    /// Takes neighbours of the order across domains, from a place that the object ID decides.
    fn walk_groups(&self, seed: u64, groups: u32, layout: &mut Layout) {
        let start = hash::bucket(seed, layout.span.len());
        let all = || self.across_domains.iter().filter(|ordinal| layout.span.ordinals.contains(ordinal));
        let ordinals = all().skip(start as usize).chain(all()).take((groups * layout.group_size) as usize);
        layout.shards.clear();
        layout.shards.extend(ordinals.map(|ordinal| Shard::first_choice(*ordinal)));
    }

    /// Draws a target for every slot; false if a slot found none in a domain of its own.
    fn draw_groups(&self, seed: u64, groups: u32, layout: &mut Layout) -> bool {
        let total = (groups * layout.group_size) as usize;
        let by_stamp = total > COMPARED_MAX;
        let distinct_domains = layout.group_size > 1 && layout.span.domains >= layout.group_size;
        for slot in 0..total {
            let group = slot - slot % layout.group_size as usize;
            let drawn =
                self.draw(stream(seed, slot as u64), group, by_stamp, distinct_domains, layout, |_| true);
            let Some(ordinal) = drawn else { return false };
            if by_stamp {
                layout.stamps[ordinal as usize] = layout.generation;
            }
            layout.shards.push(Shard::first_choice(ordinal));
        }
        true
    }

    /// The first target of a stream that the layout does not have yet and that is `fit`. With `distinct_domains` it
    /// must also be in a domain that the group which starts at `group` does not have yet.
    fn draw(
        &self,
        stream: u64,
        group: usize,
        by_stamp: bool,
        distinct_domains: bool,
        layout: &Layout,
        fit: impl Fn(&PlacedTarget) -> bool,
    ) -> Option<u32> {
        let members = &layout.shards[group..layout.shards.len().min(group + layout.group_size as usize)];
        let takes = |ordinal: u32| {
            let target = &self.targets[ordinal as usize];
            let used = if by_stamp {
                layout.stamps[ordinal as usize] == layout.generation
            } else {
                layout.shards.iter().any(|shard| shard.ordinal == ordinal)
            };
            let apart = || {
                let domain = |shard: &Shard| self.targets[shard.ordinal as usize].domain;
                !distinct_domains || members.iter().all(|shard| domain(shard) != target.domain)
            };
            !used && fit(target) && apart()
        };
        let (all, mut ordinal) = (&layout.span.ordinals, 0);
        for turn in 0..DRAWS_MAX {
            let drawn = hash::bucket(stream.wrapping_add(turn.wrapping_mul(TURN)), layout.span.len());
            ordinal = all.start + drawn;
            if takes(ordinal) {
                return Some(ordinal);
            }
        }
        (ordinal..all.end).chain(all.start..ordinal).find(|next| takes(*next))
    }

    /// Gives the shards of replaced targets to spares, earliest decision first. A spare that was replaced later is replaced in
    /// turn. So a client with any map in between finds the data where that map puts it.
    ///
    /// Whether a target is in service does not count: a spare that is out for a while, and comes back, must not move shards.
    fn replace(&self, seed: u64, schema: &Schema, layout: &mut Layout) {
        let replaced_in = |ordinal: u32| match self.targets[ordinal as usize].standing {
            Standing::Placed => None,
            Standing::Replaced { version } => Some(version),
            Standing::Joining => Some(0),
        };
        let mut lost = std::mem::take(&mut layout.lost);
        lost.clear();
        for (slot, shard) in (0..).zip(&mut layout.shards) {
            if let Some(version) = replaced_in(shard.ordinal) {
                shard.available = false;
                lost.push((version, slot));
            }
        }
        if layout.group_size > 1 && schema.family != Family::Affinity {
            let mut turn = 0;
            while let Some(next) =
                lost.iter().enumerate().min_by_key(|(_, entry)| **entry).map(|(next, _)| next)
            {
                let (version, slot) = lost.swap_remove(next);
                let group = slot as usize - slot as usize % layout.group_size as usize;
                turn += 1;
                let spares = stream(!seed, u64::from(slot) << 32 | turn);
                let fit = |spare: &PlacedTarget| match spare.standing {
                    Standing::Placed => true,
                    Standing::Replaced { version: later } => later > version,
                    Standing::Joining => false,
                };
                // A spare in a domain of its own, or else any.
                let spare = self
                    .draw(spares, group, false, true, layout, fit)
                    .or_else(|| self.draw(spares, group, false, false, layout, fit));
                let Some(ordinal) = spare else { continue };
                let available = match replaced_in(ordinal) {
                    None => true,
                    Some(later) => {
                        lost.push((later, slot));
                        false
                    }
                };
                layout.shards[slot as usize] = Shard { ordinal, available, replacement: true };
            }
        }
        layout.lost = lost;
    }
}

const TURN: u64 = 0xd1b5_4a32_d192_ed03;

/// The stream of draws of one slot. Each slot has its own, so that a collision in one does not move the others.
fn stream(seed: u64, slot: u64) -> u64 {
    hash::mix(seed ^ slot.wrapping_mul(0x8cb9_2ba7_2f3d_8dd7))
}

impl Shard {
    fn first_choice(ordinal: u32) -> Self {
        Self { ordinal, available: true, replacement: false }
    }
}

impl Layout {
    /// An empty layout, to compute into.
    pub fn new() -> Self {
        Self::default()
    }

    /// All shards: group by group.
    pub fn shards(&self) -> &[Shard] {
        &self.shards
    }

    /// Shards of one redundancy group.
    pub fn group_size(&self) -> u32 {
        self.group_size
    }

    /// How many redundancy groups there are.
    pub fn group_count(&self) -> u32 {
        self.shards.len() as u32 / self.group_size.max(1)
    }

    /// The shards of one redundancy group.
    ///
    /// # Panics
    ///
    /// If there is no such group.
    pub fn group(&self, group: u32) -> &[Shard] {
        let size = self.group_size as usize;
        &self.shards[group as usize * size..][..size]
    }

    /// Version of the map from which it was computed.
    pub fn map_version(&self) -> u32 {
        self.map_version
    }

    fn begin(&mut self, placement: &Placement, span: &Span, group_size: u32) {
        self.shards.clear();
        self.span.clone_from(span);
        self.group_size = group_size;
        self.map_version = placement.map_version;
        if self.stamps.len() < placement.targets.len() {
            self.stamps.resize(placement.targets.len(), 0);
        }
        self.generation = self.generation.wrapping_add(1);
        if self.generation == 0 {
            self.stamps.fill(0);
            self.generation = 1;
        }
    }
}
