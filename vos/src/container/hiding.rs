//! What changes hide: the history that their aggregation would give back.
//!
//! # Invariants
//!
//! * A walk reads the groups of its epochs, and consumes nothing. It visits only what has changed, and what that hides.
//! * It ends with a whole epoch, so an epoch is all that its caller has to remember.
//! * What a snapshot shows does not count.
//! * The caller sees to it that no aggregation or discard of these epochs runs meanwhile.

use std::{collections::BTreeSet, ops::Range};

use daos_types::{Cookie, Epoch, EpochRange, ObjectId};
use daos_xstream::{Env, Spawn};

use super::{Container, census::Counted, changed::Recent};
use crate::{
    Error, RECORD_BYTES,
    age::punched_above,
    extents::{self, Holder, compact::MERGED_BYTES_MAX},
    groups::{Entry, Place},
    keys, memory,
    read::View,
    records::{ArrayHead, Extent, KeyRecord, PUNCHED, Version, Versions, key_verified, object_id},
    scrub::Pace,
    tree,
};

/// Entries of one epoch among which a walk finds repetitions.
const SEEN_MAX: usize = 1 << 16;
/// What the entry of a change takes in its group.
const ENTRY_BYTES: u64 = 16;

/// The changes that a walk goes through, oldest first.
#[derive(Clone, Copy, Debug)]
pub struct Stretch<'a> {
    /// Their epochs. Those that were aggregated are left out.
    pub epochs: EpochRange,
    /// The states that stay, oldest first.
    pub snapshots: &'a [Epoch],
    /// The walk ends with the epoch in which it has come to so many bytes.
    pub enough_bytes: u64,
}

/// What a walk has come to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Walked {
    /// The bytes that it has weighed, or freed.
    pub bytes: u64,
    /// Its last epoch.
    pub reached: Epoch,
}

impl Stretch<'_> {
    /// What a change of this epoch can hide that no snapshot shows.
    pub(super) fn before(&self, epoch: Epoch) -> Counted {
        let older = &self.snapshots[..self.snapshots.partition_point(|snapshot| *snapshot < epoch)];
        let since = older.last().map_or(Epoch::ZERO, |snapshot| snapshot.next());
        Counted { at: Epoch(epoch.0 - 1), since, record_bytes: RECORD_BYTES }
    }
}

/// Where a change can hide something.
pub(super) enum Scope {
    /// It is a single value, and so many bytes are history by it.
    Value(u64),
    Object(ObjectId),
    Dkey(ObjectId, Vec<u8>),
    Bytes {
        object: ObjectId,
        keys: Option<[Vec<u8>; 2]>,
        range: Range<u64>,
        /// Aggregation also takes the change's own record, mostly: it is a punch, or small enough to be merged.
        is_passing: bool,
    },
}

impl View<'_> {
    fn id_of(&self, object: u64) -> Result<ObjectId, Error> {
        object_id(memory::read(self.heap, object)?, object)
    }

    fn scope(&self, epoch: Epoch, entry: Entry, counted: Counted) -> Result<Scope, Error> {
        let name = |key: u64| key_verified(self.heap, key).map(<[u8]>::to_vec);
        let (holder, block) = match entry {
            Entry::Single(key) => return self.hidden_version(key, epoch, counted).map(Scope::Value),
            Entry::Object(object) => return self.id_of(object).map(Scope::Object),
            Entry::Dkey(key) => {
                return Ok(Scope::Dkey(self.id_of(keys::object_of_key(self.heap, key)?)?, name(key)?));
            }
            Entry::AkeyExtent(key, block) => (Holder::Akey(key), block),
            Entry::ObjectExtent(object, block) => (Holder::Object(object), block),
        };
        let head: &ArrayHead = memory::read(self.heap, *memory::read(self.heap, holder.head_place())?)?;
        // The entry may be stale.
        let Some(place) = extents::get(self.heap, head.extents, &extents::key_of(block, epoch.0))? else {
            return Ok(Scope::Value(0));
        };
        let (object, keys) = match holder {
            Holder::Object(object) => (object, None),
            Holder::Akey(key) => {
                let dkey = memory::read::<KeyRecord>(self.heap, key)?.parent;
                (keys::object_of_key(self.heap, key)?, Some([name(dkey)?, name(key)?]))
            }
        };
        let extent: &Extent = memory::read(self.heap, place)?;
        let range = extent.start..extent.end;
        let is_passing =
            extent.flags & PUNCHED != 0 || extent.end.wrapping_sub(extent.start) <= MERGED_BYTES_MAX / 2;
        Ok(Scope::Bytes { object: self.id_of(object)?, keys, range, is_passing })
    }

    /// The bytes of the version that the one of `epoch` replaces, and of the latter if it is a punch.
    fn hidden_version(&self, key: u64, epoch: Epoch, counted: Counted) -> Result<u64, Error> {
        let root = memory::read::<KeyRecord>(self.heap, key)?.root;
        let at = |epoch: Epoch| {
            let place = tree::floor(self.heap, Versions, root, epoch.0.into())?;
            place.map(|place| memory::read::<Version>(self.heap, place)).transpose()
        };
        let own = match at(epoch)?.is_some_and(|own| own.flags & PUNCHED != 0) {
            true => counted.with_key(key_verified(self.heap, key)?, RECORD_BYTES),
            false => 0,
        };
        let Some(older) = at(counted.at)?.filter(|older| older.flags & PUNCHED == 0) else { return Ok(own) };
        // Then it counts for the punch.
        let is_punched = punched_above(self.heap, Holder::Akey(key), epoch)? > older.epoch;
        Ok(own + if is_punched { 0 } else { counted.version(older) })
    }
}

impl<E: Env> Container<E> {
    /// Adds up the history that some changes have made. Each record counts as [`RECORD_BYTES`] beside its data, and a removed key as its length.
    pub async fn weigh(&self, stretch: Stretch<'_>) -> Result<Walked, Error> {
        let (mut changes, mut pace) = (self.changes_of(stretch).await?, Pace::urgent(self.pool().env()));
        while let Some((epoch, scope)) = changes.next().await? {
            let (counted, pace) = (stretch.before(epoch), &mut pace);
            changes.bytes += ENTRY_BYTES
                + match scope {
                    Scope::Value(bytes) => bytes,
                    Scope::Object(object) => {
                        RECORD_BYTES + self.visible_in_object(object, counted, pace).await?
                    }
                    Scope::Dkey(object, dkey) => counted.with_key(
                        &dkey,
                        RECORD_BYTES + self.visible_in_keys(object, Some(&dkey), counted, pace).await?,
                    ),
                    Scope::Bytes { object, keys, range, is_passing } => {
                        let keys = keys.as_ref().map(|[dkey, akey]| (&dkey[..], &akey[..]));
                        let hidden = self.visible_in_array((object, keys), range, counted, pace).await?;
                        hidden + if is_passing { RECORD_BYTES } else { 0 }
                    }
                };
        }
        Ok(changes.walked())
    }

    pub(super) async fn changes_of<'a>(&'a self, mut stretch: Stretch<'a>) -> Result<Changes<'a, E>, Error> {
        // The first epoch hides nothing. The oldest readable one takes the records of the target's own, again and again.
        let oldest = self.pool().paged(|| self.oldest_readable()).await?;
        stretch.epochs.low = stretch.epochs.low.max(oldest.max(Epoch(1)).next());
        let next = Some((Epoch::ZERO, Cookie(0), Place::default()));
        let (listed, seen) = Default::default();
        Ok(Changes { container: self, stretch, next, listed, seen, epoch: Epoch::ZERO, bytes: 0 })
    }
}

/// A walk under way.
pub(super) struct Changes<'a, E: Env> {
    container: &'a Container<E>,
    stretch: Stretch<'a>,
    next: Option<Recent>,
    /// Newest first.
    listed: Vec<(Epoch, Entry, Scope)>,
    /// The entries of `epoch` that were given.
    seen: BTreeSet<Entry>,
    epoch: Epoch,
    /// What the walker has added up.
    pub bytes: u64,
}

impl<E: Env> Changes<'_, E> {
    pub async fn next(&mut self) -> Result<Option<(Epoch, Scope)>, Error> {
        loop {
            let Some((epoch, entry, scope)) = self.listed.pop() else {
                let Some(from) = self.next else { return Ok(None) };
                self.list(from).await?;
                continue;
            };
            if epoch != self.epoch && self.bytes >= self.stretch.enough_bytes.max(1) {
                return Ok(None);
            }
            if std::mem::replace(&mut self.epoch, epoch) != epoch || self.seen.len() == SEEN_MAX {
                self.seen.clear();
            }
            if matches!(scope, Scope::Value(_)) || self.seen.insert(entry) {
                return Ok(Some((epoch, scope)));
            }
        }
    }

    async fn list(&mut self, from: Recent) -> Result<(), Error> {
        let (container, stretch) = (self.container, self.stretch);
        let list = || {
            let mut listed = Vec::new();
            let next = container.visit_changes(stretch.epochs, from, |view, epoch, entry| {
                listed.push((epoch, entry, view.scope(epoch, entry, stretch.before(epoch))?));
                Ok(())
            })?;
            Ok::<_, Error>((listed, next))
        };
        (self.listed, self.next) = container.pool().paged_cold(list).await?;
        self.listed.reverse();
        let scheduler = container.pool().env().scheduler();
        if scheduler.should_yield() {
            scheduler.yield_now().await;
        }
        Ok(())
    }

    /// The result, once there is no next change.
    pub fn walked(&self) -> Walked {
        let is_enough = self.bytes >= self.stretch.enough_bytes.max(1);
        Walked { bytes: self.bytes, reached: if is_enough { self.epoch } else { self.stretch.epochs.high } }
    }
}
