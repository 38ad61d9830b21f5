//! The objects of a container, in the order of their IDs.
//!
//! Each target keeps its own objects in that order, with their history. So a listing merges the targets' lists, and no write pays for it.
//!
//! # Invariants
//!
//! * An object is given out when all targets have come past it. So it is given once, however many shards it has.
//! * A target is asked once for each page of its own, and never about a single object.
//! * Two pages of each target are in memory, at most.

use std::collections::BTreeSet;

use daos_dsm::rpc::object::{anchor_after, last_of_anchor};
use daos_types::{Epoch, ObjectId};
use daos_xstream::boxed;

use super::{DsrError, TargetObjects, all, index};
use crate::placement::Standing;

/// Targets that are asked at once.
const REQUESTS_MAX: usize = 64;
/// Objects in one page of each target, all together.
const BUFFERED: usize = 1 << 21;
const PAGE_OBJECTS: std::ops::RangeInclusive<usize> = 16..=512;

/// A place in the order of IDs: the bytes of one, big-endian. Empty is the beginning.
type Place = Vec<u8>;

fn place_of(object: ObjectId) -> Place {
    let (high, middle, low) = object.to_parts();
    [high, middle, low].into_iter().flat_map(u64::to_be_bytes).collect()
}

/// A target that has more to say.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Source {
    /// Where its last page has ended.
    reached: Place,
    /// Where that began.
    begun: Place,
    ordinal: u32,
}

/// A listing under way. What is there from its beginning to its end is given exactly once.
pub struct ObjectList<T> {
    targets: T,
    epoch: Epoch,
    /// The last object that was given out.
    given: Place,
    /// The first is the one that lags most.
    sources: BTreeSet<Source>,
    /// Targets of the pool that are sources, or have been.
    known: u32,
    found: BTreeSet<ObjectId>,
}

impl<T: TargetObjects> ObjectList<T> {
    /// Lists what is there at `epoch`, behind the ID `after`. So a listing can be resumed, or shared among processes.
    pub fn new(targets: &T, epoch: Epoch, after: Option<ObjectId>) -> Self {
        let given = after.map(place_of).unwrap_or_default();
        Self {
            targets: targets.clone(),
            epoch,
            given,
            sources: BTreeSet::new(),
            known: 0,
            found: BTreeSet::new(),
        }
    }

    /// The next objects: at least one and at most `objects_max`, or none at the end. After an error it may be called again.
    #[boxed]
    pub async fn next(&mut self, objects_max: usize) -> Result<Vec<ObjectId>, DsrError> {
        if self.known == 0 {
            // New targets may have objects before the old ones have heard of them.
            self.targets.refresh_map().await?;
        }
        loop {
            self.follow_growth();
            let lagging = self.sources.first().map(|source| &source.reached);
            let is_passed = |object: &ObjectId| lagging.is_none_or(|reached| place_of(*object) <= *reached);
            let page: Vec<_> =
                self.found.iter().copied().take_while(is_passed).take(objects_max.max(1)).collect();
            if let Some(last) = page.last() {
                self.given = place_of(*last);
                page.iter().for_each(|object| _ = self.found.remove(object));
            } else if lagging.is_some() {
                self.ask().await?;
                continue;
            }
            return Ok(page);
        }
    }

    /// All that are left.
    #[boxed]
    pub async fn rest(mut self) -> Result<Vec<ObjectId>, DsrError> {
        let mut objects = Vec::new();
        while let page @ [_, ..] = &self.next(usize::MAX).await?[..] {
            objects.extend_from_slice(page);
        }
        Ok(objects)
    }

    fn follow_growth(&mut self) {
        let count = self.targets.placement().targets().len() as u32;
        let source = |ordinal| Source { reached: self.given.clone(), begun: Place::new(), ordinal };
        self.sources.extend((self.known..count).map(source));
        self.known = count;
    }

    /// Gets the next page of the targets that lag most.
    async fn ask(&mut self) -> Result<(), DsrError> {
        let placement = self.targets.placement();
        let page_objects = (BUFFERED / self.known as usize).clamp(*PAGE_OBJECTS.start(), *PAGE_OBJECTS.end());
        let lagging = self.sources.first().map(|source| source.reached.clone()).unwrap_or_default();
        let is_needed = |source: &&Source| source.begun <= lagging;
        let asked: Vec<Source> = self.sources.iter().take(REQUESTS_MAX).filter(is_needed).cloned().collect();
        let page = async |&Source { ref reached, ordinal, .. }: &Source| {
            if placement.targets()[ordinal as usize].standing != Standing::Placed {
                return Ok((Vec::new(), None));
            }
            let anchor = if reached.is_empty() { Vec::new() } else { anchor_after(reached) };
            self.targets.enumerate_objects(ordinal, self.epoch, &anchor, page_objects as u32).await
        };
        let pages = all(asked.iter().map(page).collect()).await;
        for (source, page) in asked.into_iter().zip(pages) {
            let (objects, next) = match page {
                Err(DsrError::StaleMap { .. }) => continue,
                page => page?,
            };
            self.sources.remove(&source);
            self.found.extend(objects.into_iter().filter(|object| *object != index::table()));
            let reached = next.map(|anchor| last_of_anchor(&anchor).to_vec());
            self.sources.extend(reached.map(|reached| Source { reached, begun: source.reached, ..source }));
        }
        Ok(())
    }
}
