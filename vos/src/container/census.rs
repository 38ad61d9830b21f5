//! How much of a container is history: what nobody sees who reads the newest state.
//!
//! # Invariants
//!
//! * Nothing is kept up to date for it: who asks has the newest state walked, in slices. Others run, and change what they like, between
//!   two of them; so the answer is exact for a container that nobody changes, and near for others.
//! * A slice looks at few keys or extents, however many there are, and reads no data.

use std::ops::Range;

use daos_types::{Epoch, ObjectId, ObjectType};
use daos_xstream::Env;

use super::{ArrayKeys, Container};
use crate::{
    ARRAY_BYTES_MAX, Anchor, Error, FetchRequest, Fetched, ScrubRate,
    extents::{Windows, hollow::is_hollow},
    memory,
    records::{Extent, Extents, PUNCHED, Version},
    scrub::Pace,
    tree,
};

/// Entries that are listed at once.
const PAGE: usize = 64;

/// What a container holds, in bytes of values and extents.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Census {
    /// Of the newest state.
    pub visible_bytes: u64,
    /// Of all states, as far as they are kept: that of [`ContainerUsage`](crate::ContainerUsage).
    pub data_bytes: u64,
}

impl Census {
    /// What only older states show, and what aggregation has not given back yet.
    pub fn history_bytes(&self) -> u64 {
        self.data_bytes.saturating_sub(self.visible_bytes)
    }
}

/// What a walk adds up: the records that one state shows.
#[derive(Clone, Copy)]
pub(super) struct Counted {
    /// The state.
    pub at: Epoch,
    /// Older records are left out.
    pub since: Epoch,
    /// What each record counts as, beside its data.
    pub record_bytes: u64,
}

impl Counted {
    const NEWEST: Self = Self { at: Epoch::MAX, since: Epoch::ZERO, record_bytes: 0 };

    /// What a key adds to the `bytes` below it.
    pub fn with_key(&self, key: &[u8], bytes: u64) -> u64 {
        if bytes == 0 || self.record_bytes == 0 { bytes } else { bytes + key.len() as u64 }
    }

    pub fn version(&self, version: &Version) -> u64 {
        if version.epoch < self.since.0 { 0 } else { self.record_bytes + u64::from(version.length) }
    }
}

impl<E: Env> Container<E> {
    /// Finds out how much is history. Each record that is looked at counts as [`ScrubRate::RECORD_BYTES`] against `rate`. Ends early, with
    /// [`Error::NotFound`], when the container is destroyed.
    pub async fn census(&self, rate: ScrubRate) -> Result<Census, Error> {
        let mut pace = Pace::new(self.pool().env(), rate);
        let (mut visible_bytes, mut anchor) = (0, Anchor::default());
        while !anchor.at_end() {
            let began = pace.now();
            let list = |anchor: &mut Anchor| {
                let mut objects = Vec::new();
                self.enumerate_objects(Epoch::MAX, anchor, PAGE, |object| objects.push(object))?;
                Ok(objects)
            };
            let objects = self.walk_step(&mut anchor, list).await?;
            pace.spend_records(began, objects.len()).await;
            for object in objects {
                visible_bytes += self.visible_in_object(object, Counted::NEWEST, &mut pace).await?;
            }
        }
        Ok(Census { visible_bytes, data_bytes: self.pool().paged(|| self.usage()).await?.data_bytes })
    }

    pub(super) async fn visible_in_object(
        &self,
        object: ObjectId,
        counted: Counted,
        pace: &mut Pace<'_, E>,
    ) -> Result<u64, Error> {
        match object.object_type() {
            ObjectType::Array => {
                self.visible_in_array((object, None), 0..ARRAY_BYTES_MAX, counted, pace).await
            }
            ObjectType::KeyValue => self.visible_in_keys(object, None, counted, pace).await,
            ObjectType::Document => self.visible_in_document(object, counted, pace).await,
        }
    }

    /// Does a step of the walk. It works on a copy of `position`, so that an absent page restarts it from the same place.
    pub(super) async fn walk_step<P: Clone, R>(
        &self,
        position: &mut P,
        step: impl Fn(&mut P) -> Result<R, Error>,
    ) -> Result<R, Error> {
        let attempt = || {
            let mut next = position.clone();
            step(&mut next).map(|found| (found, next))
        };
        let (found, next) = self.pool().paged_cold(attempt).await?;
        *position = next;
        Ok(found)
    }

    /// The next keys of a KV or a document, or the next akeys of a dkey.
    fn next_keys(
        &self,
        object: ObjectId,
        dkey: Option<&[u8]>,
        at: Epoch,
        anchor: &mut Anchor,
    ) -> Result<Vec<Vec<u8>>, Error> {
        let mut keys = Vec::new();
        let found = |key: &[u8]| keys.push(key.to_vec());
        match dkey {
            None => self.enumerate_keys(object, at, anchor, PAGE, found)?,
            Some(dkey) => self.enumerate_akeys(object, dkey, at, anchor, PAGE, found)?,
        }
        Ok(keys)
    }

    async fn visible_in_document(
        &self,
        object: ObjectId,
        counted: Counted,
        pace: &mut Pace<'_, E>,
    ) -> Result<u64, Error> {
        let (mut bytes, mut anchor) = (0, Anchor::default());
        while !anchor.at_end() {
            let began = pace.now();
            let dkeys = self
                .walk_step(&mut anchor, |anchor| self.next_keys(object, None, counted.at, anchor))
                .await?;
            pace.spend_records(began, dkeys.len()).await;
            for dkey in dkeys {
                bytes +=
                    counted.with_key(&dkey, self.visible_in_keys(object, Some(&dkey), counted, pace).await?);
            }
        }
        Ok(bytes)
    }

    /// Bytes of the values of a KV, or of the akeys of a dkey.
    pub(super) async fn visible_in_keys(
        &self,
        object: ObjectId,
        dkey: Option<&[u8]>,
        counted: Counted,
        pace: &mut Pace<'_, E>,
    ) -> Result<u64, Error> {
        let (mut bytes, mut anchor) = (0, Anchor::default());
        while !anchor.at_end() {
            let (began, mut arrays) = (pace.now(), Vec::new());
            let keys = self
                .walk_step(&mut anchor, |anchor| self.next_keys(object, dkey, counted.at, anchor))
                .await?;
            for key in &keys {
                let request = match dkey {
                    None => FetchRequest { object, dkey: key, akey: None },
                    Some(dkey) => FetchRequest { object, dkey, akey: Some(key) },
                };
                match self.pool().paged_cold(|| self.visible_in_value(&request, counted)).await {
                    Ok(length) => bytes += counted.with_key(key, length),
                    Err(Error::WrongType(_)) => arrays.push(key),
                    Err(error) => return Err(error),
                }
            }
            pace.spend_records(began, keys.len()).await;
            for akey in arrays {
                let array = (object, dkey.map(|dkey| (dkey, &akey[..])));
                bytes += self.visible_in_array(array, 0..ARRAY_BYTES_MAX, counted, pace).await?;
            }
        }
        Ok(bytes)
    }

    fn visible_in_value(&self, request: &FetchRequest<'_>, counted: Counted) -> Result<u64, Error> {
        self.view(|view| match view.version(request, counted.at)? {
            Fetched::Value(place) => Ok(counted.version(memory::read(view.heap, place)?)),
            Fetched::Punched(_) | Fetched::Miss => Ok(0),
        })
    }

    pub(super) async fn visible_in_array(
        &self,
        (object, keys): (ObjectId, ArrayKeys<'_>),
        range: Range<u64>,
        counted: Counted,
        pace: &mut Pace<'_, E>,
    ) -> Result<u64, Error> {
        let next_window = |left: &mut Option<Windows>| {
            self.view(|view| {
                let (Some(head), hidden) = view.array(object, keys, counted.at)? else { return Ok(None) };
                let written = tree::summary(view.heap, Extents, head.extents)?;
                let windows = left.get_or_insert_with(|| {
                    Windows::new(written.start.max(range.start)..written.end.min(range.end))
                });
                let (mut scratch, mut bytes) = (self.0.scratch.borrow_mut(), 0);
                if windows
                    .next(view.heap, head, (hidden.max(counted.since.0), counted.at.0), &mut scratch)?
                    .is_none()
                {
                    return Ok(None);
                }
                for segment in scratch.segments.iter().filter(|segment| segment.extent != 0) {
                    if memory::read::<Extent>(view.heap, segment.extent)?.flags & PUNCHED == 0 {
                        let data = if is_hollow(view.heap, segment.extent)? {
                            0
                        } else {
                            segment.end - segment.start
                        };
                        bytes += counted.record_bytes + data;
                    }
                }
                Ok(Some((bytes, scratch.segments.len())))
            })
        };
        let (mut bytes, mut left) = (0, None);
        loop {
            let began = pace.now();
            match self.walk_step(&mut left, next_window).await {
                Ok(Some((more, records))) => {
                    bytes += more;
                    pace.spend_records(began, records).await;
                }
                // It may have gone meanwhile, or be another thing now.
                Ok(None) | Err(Error::WrongType(_)) => return Ok(bytes),
                Err(error) => return Err(error),
            }
        }
    }
}
