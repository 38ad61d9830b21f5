//! What handles of all object types have in common: layout, and listing across shards.

use std::cell::{Ref, RefCell};

use daos_types::{Epoch, ObjectId, ObjectType};
use daos_xstream::rpc::Status;

use super::{
    Change, Condition, DsrError, Enumeration, Listing, ObjectAddress, Punch, Step, TargetObjects, all,
};
use crate::{
    class::Schema,
    placement::{Layout, Placement},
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
    layout: RefCell<Layout>,
}

impl<T: TargetObjects> Object<T> {
    /// A handle. No request is made: an object exists as soon as something is written to it.
    pub(crate) fn open(targets: &T, id: ObjectId, wanted: ObjectType) -> Result<Self, DsrError> {
        let found = id.object_type();
        if found != wanted {
            return Err(DsrError::WrongType { object: id, found, wanted });
        }
        let schema = Schema::served(id.class())?;
        let object = Self { targets: targets.clone(), id, schema, layout: RefCell::new(Layout::new()) };
        object.current_layout()?;
        Ok(object)
    }

    pub(crate) fn id(&self) -> ObjectId {
        self.id
    }

    pub(crate) fn targets(&self) -> &T {
        &self.targets
    }

    fn current_layout(&self) -> Result<Ref<'_, Layout>, DsrError> {
        let placement = self.targets.placement();
        if self.layout.borrow().map_version() != placement.map_version() {
            placement.compute(self.id, &self.schema, &mut self.layout.borrow_mut())?;
        }
        Ok(self.layout.borrow())
    }

    /// How the object is striped at the moment.
    pub(crate) fn striping(&self) -> Result<Striping, DsrError> {
        let groups = self.current_layout()?.group_count();
        Ok(Striping::new(self.id, groups, self.schema.cell_bytes))
    }

    /// The shard that serves `group`.
    pub(crate) fn shard(&self, group: u32) -> Result<ObjectAddress, DsrError> {
        let layout = self.current_layout()?;
        let shard = layout.group(group)[0];
        if !shard.available {
            return Err(lost(&self.targets.placement(), self.id, shard.ordinal));
        }
        Ok(ObjectAddress { ordinal: shard.ordinal, map_version: layout.map_version(), object: self.id })
    }

    /// The shard that holds a distribution key.
    pub(crate) fn shard_of_key(&self, key: &[u8]) -> Result<ObjectAddress, DsrError> {
        let group = self.striping()?.group_of_key(key);
        self.shard(group)
    }

    /// Every shard.
    pub(crate) fn shards(&self) -> Result<Vec<ObjectAddress>, DsrError> {
        (0..self.striping()?.groups()).map(|group| self.shard(group)).collect()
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

    /// Removes the whole object.
    pub(crate) async fn punch(&self, epoch: Epoch) -> Result<(), DsrError> {
        self.repeat(async || {
            let shards = self.shards()?;
            let punches =
                shards.into_iter().map(|shard| self.targets.punch(shard, epoch, Punch::Object)).collect();
            all(punches).await.into_iter().collect()
        })
        .await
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
        match self.repeat(step).await {
            Ok(()) => Ok(true),
            // A repetition of a call that was carried out is told so, and not that its own change is in its way.
            Err(DsrError::Target { status, .. })
                if matches!(Status(status), Status::CHANGED | Status::EXISTS | Status::NOT_EMPTY) =>
            {
                Ok(false)
            }
            Err(error) => Err(error),
        }
    }

    /// The steps of a transaction that remove the whole object.
    pub(crate) fn steps_to_remove(&self) -> Result<Vec<Step<'static>>, DsrError> {
        let step = |at| Step { at, dkey: b"", conditions: Vec::new(), change: Change::Remove(Punch::Object) };
        Ok(self.shards()?.into_iter().map(step).collect())
    }

    /// Lists keys, shard after shard; one page comes from one shard.
    pub(crate) async fn list(
        &self,
        epoch: Epoch,
        listing: Listing<'_>,
        anchor: &Anchor,
        keys_max: u32,
    ) -> Result<Page<Vec<u8>>, DsrError> {
        if let Some(at) = self.shard(0).ok().filter(|at| at.ordinal == crate::placement::UNKNOWN_TARGET) {
            // That brings the newer map, by which the anchor was made.
            self.targets.query(at, epoch).await?;
        }
        let groups = self.striping()?.groups();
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

fn lost(placement: &Placement, object: ObjectId, ordinal: u32) -> DsrError {
    let target = placement.targets()[ordinal as usize];
    DsrError::ShardLost { object, rank: target.rank, target: target.target }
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
    let (placement, mut layout) = (targets.placement(), Layout::new());
    placement.compute(object, &Schema::served(object.class())?, &mut layout)?;
    let place = |shard: &crate::placement::Shard| {
        let target = placement.targets().get(shard.ordinal as usize);
        let target = target.ok_or(DsrError::StaleMap { version: placement.map_version() })?;
        Ok(ShardPlace { rank: target.rank, target: target.target, is_there: shard.available })
    };
    layout.shards().iter().map(place).collect()
}

/// Lists the objects of the container, target after target. An object with several shards is listed once: by the first
/// target of its layout that holds something of it.
pub async fn enumerate_objects<T: TargetObjects>(
    targets: &T,
    epoch: Epoch,
    anchor: &Anchor,
    objects_max: u32,
) -> Result<Page<ObjectId>, DsrError> {
    loop {
        // By the new map who was asked first may have nothing to say any more.
        match page_of_objects(targets, epoch, anchor, objects_max).await {
            Err(DsrError::StaleMap { .. }) => {}
            done => return done,
        }
    }
}

async fn page_of_objects<T: TargetObjects>(
    targets: &T,
    epoch: Epoch,
    anchor: &Anchor,
    objects_max: u32,
) -> Result<Page<ObjectId>, DsrError> {
    let placement = targets.placement();
    let count = placement.targets().len() as u32;
    let (ordinal, rest) = anchor.split(count)?;
    let (found, next) = targets.enumerate_objects(ordinal, epoch, rest, objects_max).await?;
    let mut items = Vec::with_capacity(found.len());
    for object in found {
        if is_first_holder(targets, &placement, epoch, ordinal, object).await? {
            items.push(object);
        }
    }
    let next = match next {
        Some(next) => Some(Anchor::new(ordinal, &next)),
        None => (ordinal + 1..count)
            .find(|ordinal| {
                placement.targets()[*ordinal as usize].standing == crate::placement::Standing::Placed
            })
            .map(|ordinal| Anchor::new(ordinal, &[])),
    };
    Ok(Page { items, next })
}

async fn is_first_holder<T: TargetObjects>(
    targets: &T,
    placement: &Placement,
    epoch: Epoch,
    ordinal: u32,
    object: ObjectId,
) -> Result<bool, DsrError> {
    let mut layout = Layout::new();
    placement.compute(object, &Schema::served(object.class())?, &mut layout)?;
    for shard in layout.shards() {
        if shard.ordinal == ordinal {
            return Ok(true);
        }
        let at = ObjectAddress { ordinal: shard.ordinal, map_version: layout.map_version(), object };
        if shard.available && targets.query(at, epoch).await?.exists {
            return Ok(false);
        }
    }
    // Not a place where the object belongs by this map: whoever holds it there is being rebuilt or left over.
    Ok(false)
}
