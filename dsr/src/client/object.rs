//! What handles of all object types have in common: layout, and listing across shards.

use std::{
    cell::{Ref, RefCell},
    rc::Rc,
};

use daos_types::{Epoch, ObjectId, ObjectType};

use super::{
    Change, Condition, DsrError, Enumeration, Listing, ObjectAddress, Punch, Step, TargetObjects, all, held,
    index,
};
use crate::{
    class::{Family, Schema},
    placement::{Layout, Placement, Standing, UNKNOWN_TARGET},
    striping::Striping,
};

/// Where a listing over all shards goes on. Opaque; it can be stored, and stays good for as long as the object's layout.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Anchor(Vec<u8>);

/// A page of a listing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Page<T> {
    /// What was listed.
    pub items: Vec<T>,
    /// Where to go on; `None` at the end.
    pub next: Option<Anchor>,
}

impl Anchor {
    /// The anchor with these bytes, which [`Anchor::to_bytes`] gave. Wrong bytes are refused by the listing.
    pub fn from_bytes(bytes: &[u8]) -> Self {
        Self(bytes.to_vec())
    }

    /// Its bytes. An empty anchor is the start.
    pub fn to_bytes(&self) -> &[u8] {
        &self.0
    }

    /// The place after `key` in the listing of an object with one shard.
    pub fn after_key(key: &[u8]) -> Self {
        Self::new(0, &daos_dsm::rpc::object::anchor_after(key))
    }

    fn new(shard: u32, rest: &[u8]) -> Self {
        Self([&shard.to_le_bytes()[..], rest].concat())
    }

    fn split(&self, shards: u32) -> Result<(u32, &[u8]), DsrError> {
        match self.0.split_first_chunk() {
            Some((shard, rest)) => {
                let shard = u32::from_le_bytes(*shard);
                if shard < shards { Ok((shard, rest)) } else { Err(DsrError::BadAnchor) }
            }
            None if self.0.is_empty() => Ok((0, &[])),
            None => Err(DsrError::BadAnchor),
        }
    }
}

/// An object of any type.
#[derive(Debug)]
pub(crate) struct Object<T> {
    targets: T,
    id: ObjectId,
    schema: Schema,
    /// With the map from which it was computed.
    layout: RefCell<(Rc<Placement>, Layout)>,
}

impl<T: TargetObjects> Object<T> {
    /// A handle. No request is made: an object exists as soon as something is written to it.
    pub(crate) fn open(targets: &T, id: ObjectId, wanted: ObjectType) -> Result<Self, DsrError> {
        let found = id.object_type();
        if found != wanted {
            return Err(DsrError::WrongType { object: id, found, wanted });
        }
        if id == index::table() {
            return Err(DsrError::Invalid(format!("object {id} is the object index table")));
        }
        let (schema, placement) = (Schema::for_type(id.class(), found)?, targets.placement());
        let layout = placement.layout(id, &schema);
        Ok(Self { targets: targets.clone(), id, schema, layout: RefCell::new((placement, layout)) })
    }

    pub(crate) fn id(&self) -> ObjectId {
        self.id
    }

    pub(crate) fn targets(&self) -> &T {
        &self.targets
    }

    pub(crate) fn family(&self) -> Family {
        self.schema.family
    }

    /// Whether it begins with one shard. That takes conditions: in a transactional container it has all from the start.
    pub(crate) fn grows(&self) -> bool {
        self.schema.family == Family::Dynamic && self.targets.is_timed()
    }

    pub(super) fn current_layout(&self) -> Ref<'_, (Rc<Placement>, Layout)> {
        let placement = self.targets.placement();
        if self.layout.borrow().0.map_version() != placement.map_version() {
            let layout = placement.layout(self.id, &self.schema);
            self.layout.replace((placement, layout));
        }
        self.layout.borrow()
    }

    /// How the object is striped at the moment.
    pub(crate) fn striping(&self) -> Striping {
        Striping::new(self.id, self.current_layout().1.shard_count(), &self.schema)
    }

    /// Returns once the map is known that the object was made with.
    pub(crate) async fn learn_layout(&self) -> Result<(), DsrError> {
        while let Ok(at @ ObjectAddress { ordinal: UNKNOWN_TARGET, .. }) = self.shard(0) {
            match self.targets.query(at, Epoch::MAX).await {
                // Nobody has written to its level yet.
                Ok(_) => break,
                Err(DsrError::StaleMap { .. }) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Where a shard is.
    pub(crate) fn shard(&self, shard: u32) -> Result<ObjectAddress, DsrError> {
        let (placement, layout) = &*self.current_layout();
        let ordinal = layout.ordinal(shard);
        match placement.targets().get(ordinal as usize) {
            Some(place) if place.standing != Standing::Placed => {
                Err(DsrError::ShardLost { object: self.id, rank: place.rank, target: place.target })
            }
            _ => Ok(ObjectAddress { ordinal, map_version: placement.map_version(), object: self.id }),
        }
    }

    /// The shard that holds a distribution key.
    pub(crate) fn shard_of_key(&self, key: &[u8]) -> Result<ObjectAddress, DsrError> {
        self.shard(self.striping().shard_of_key(key))
    }

    /// Where these shards are.
    pub(crate) fn shards(
        &self,
        shards: impl IntoIterator<Item = u32>,
    ) -> Result<Vec<ObjectAddress>, DsrError> {
        shards.into_iter().map(|shard| self.shard(shard)).collect()
    }

    /// Does something, and again with a new layout for as long as the pool map changes under it.
    pub(crate) async fn repeat<R>(&self, work: impl AsyncFn() -> Result<R, DsrError>) -> Result<R, DsrError> {
        let mut repeated = false;
        loop {
            match work().await {
                Err(DsrError::StaleMap { .. }) => repeated = true,
                // What the targets of the old map did is not known.
                Err(DsrError::Target { status, message, in_doubt }) => {
                    return Err(DsrError::Target { status, message, in_doubt: in_doubt || repeated });
                }
                done => return done,
            }
        }
    }

    /// Removes everything from the first shards.
    pub(crate) async fn punch_shards(&self, epoch: Epoch, count: u32) -> Result<(), DsrError> {
        let punch = |shard| self.targets.punch(shard, epoch, Punch::Object);
        all(self.shards(0..count)?.into_iter().map(punch).collect()).await.into_iter().collect()
    }

    /// Removes the whole object.
    pub(crate) async fn punch(&self, epoch: Epoch) -> Result<(), DsrError> {
        self.repeat(async || self.punch_shards(epoch, self.striping().shards()).await).await
    }

    /// Makes a change on the shard of `key`, in the same step in which all conditions hold. False if one does not: nothing
    /// was changed then. Only in timed containers.
    pub(crate) async fn change_if(
        &self,
        key: &[u8],
        dkey: &[u8],
        conditions: &[Condition<'_>],
        change: Change<'_>,
    ) -> Result<bool, DsrError> {
        let step = async || {
            let step = Step { at: self.shard_of_key(key)?, dkey, conditions: conditions.to_vec(), change };
            self.targets.transact(&[step]).await
        };
        held(self.repeat(step).await)
    }

    /// The steps of a transaction that remove something from each of these shards.
    pub(crate) fn steps_to_punch(
        &self,
        shards: impl IntoIterator<Item = u32>,
        punch: Punch<'static>,
    ) -> Result<Vec<Step<'static>>, DsrError> {
        let step = |at| Step { at, dkey: b"", conditions: Vec::new(), change: Change::Remove(punch) };
        Ok(self.shards(shards)?.into_iter().map(step).collect())
    }

    /// Lists keys, shard after shard; one page comes from one shard.
    pub(crate) async fn list(
        &self,
        epoch: Epoch,
        listing: Listing<'_>,
        anchor: &Anchor,
        keys_max: u32,
    ) -> Result<Page<Vec<u8>>, DsrError> {
        self.learn_layout().await?;
        let groups = self.striping().shards();
        let (mut group, mut rest) = anchor.split(groups)?;
        loop {
            let shard = self.shard(group)?;
            let enumeration = Enumeration { listing, anchor: rest, keys_max };
            let page = self.targets.enumerate(shard, epoch, enumeration).await?;
            let next = match &page.next {
                Some(next) => Some(Anchor::new(group, next)),
                None if group + 1 < groups => Some(Anchor::new(group + 1, &[])),
                None => None,
            };
            // An empty page of a shard that is through says nothing to the caller: go on with the next shard.
            if !page.keys.is_empty() || page.next.is_some() || next.is_none() {
                return Ok(Page { items: page.keys, next });
            }
            group += 1;
            rest = &[];
        }
    }
}

/// Where a part of an object lies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ShardPlace {
    /// Rank of the engine.
    pub rank: u32,
    /// The target there.
    pub target: u32,
    /// Whether it can be read, now or when its engine is back.
    pub is_there: bool,
}

/// Where the parts of an object lie, in order, by the newest pool map that is known. Nobody is asked: it is computed.
pub fn places_of<T: TargetObjects>(targets: &T, object: ObjectId) -> Result<Vec<ShardPlace>, DsrError> {
    let placement = targets.placement();
    let place = |ordinal: u32| {
        let target = placement.targets().get(ordinal as usize);
        let target = target.ok_or(DsrError::StaleMap { version: placement.map_version() })?;
        Ok(ShardPlace {
            rank: target.rank,
            target: target.target,
            is_there: target.standing == Standing::Placed,
        })
    };
    placement.layout(object, &Schema::of(object.class())?).ordinals().map(place).collect()
}
