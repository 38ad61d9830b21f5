//! Document objects.

use std::collections::BTreeMap;

use daos_types::{Epoch, ObjectId, ObjectType};
use daos_xstream::boxed;

use super::{
    Anchor, Change, Condition, DsrError, Fetched, Listing, ObjectAddress, Page, Punch, Record, Step,
    TargetObjects, all, object::Object, targets::Values,
};

pub(super) mod ordered;
pub(super) mod records;
pub(super) mod scan;

/// A document: distribution key → attribute key → value. A dkey and all that it holds is on one shard.
#[derive(Debug)]
pub struct Document<T>(Object<T>);

impl<T: TargetObjects> Document<T> {
    /// A handle of the document `id`. No request is made.
    pub fn open(targets: &T, id: ObjectId) -> Result<Self, DsrError> {
        Object::open(targets, id, ObjectType::Document).map(Self)
    }

    /// Its ID.
    pub fn id(&self) -> ObjectId {
        self.0.id()
    }

    /// How many shards it has.
    pub fn shard_count(&self) -> u32 {
        self.0.striping().shards()
    }

    /// Writes values of one dkey in one atomic step. Its other akeys stay.
    pub async fn update(&self, epoch: Epoch, dkey: &[u8], records: &[Record<'_>]) -> Result<(), DsrError> {
        self.0
            .repeat(async || self.0.targets().update(self.shard(dkey)?, epoch, Some(dkey), records).await)
            .await
    }

    /// The same for values that are moved or shortened. A quota does not refuse these, so that a full container can be tidied.
    #[boxed]
    pub async fn rewrite(&self, epoch: Epoch, dkey: &[u8], records: &[Record<'_>]) -> Result<(), DsrError> {
        Self::open(&self.0.targets().replacing(), self.id())?.update(epoch, dkey, records).await
    }

    /// Reads akeys of one dkey; one answer per akey, in order.
    pub async fn fetch(&self, epoch: Epoch, dkey: &[u8], akeys: &[&[u8]]) -> Result<Vec<Fetched>, DsrError> {
        self.0
            .repeat(async || self.0.targets().fetch(self.shard(dkey)?, epoch, Some(dkey), akeys).await)
            .await
    }

    /// Reads the same short akeys below many dkeys, with few requests. `None`: that dkey has to be [fetched](Self::fetch).
    #[doc(hidden)]
    #[boxed]
    pub async fn fetch_keys(
        &self,
        epoch: Epoch,
        dkeys: &[&[u8]],
        akeys: &[&[u8]],
    ) -> Result<Vec<Option<Values>>, DsrError> {
        let mut by_shard = BTreeMap::<u32, (Vec<usize>, Vec<&[u8]>)>::new();
        for (index, dkey) in dkeys.iter().enumerate() {
            by_shard.entry(self.0.striping().shard_of_key(dkey)).or_default().extend([(index, *dkey)]);
        }
        let fetch = async |shard: &u32| {
            let dkeys = &by_shard[shard].1;
            self.0
                .repeat(async || {
                    self.0.targets().fetch_keys(self.0.shard(*shard)?, epoch, dkeys, akeys).await
                })
                .await
        };
        let mut found = vec![None; dkeys.len()];
        for ((indices, _), fetched) in by_shard.values().zip(all(by_shard.keys().map(fetch).collect()).await)
        {
            indices.iter().zip(fetched?).for_each(|(index, values)| found[*index] = values);
        }
        Ok(found)
    }

    /// Removes akeys of one dkey.
    #[boxed]
    pub async fn remove(&self, epoch: Epoch, dkey: &[u8], akeys: &[&[u8]]) -> Result<(), DsrError> {
        self.0
            .repeat(async || {
                self.0.targets().punch(self.shard(dkey)?, epoch, Punch::Akeys(dkey, akeys)).await
            })
            .await
    }

    /// Removes a dkey with all that it holds.
    #[boxed]
    pub async fn remove_dkey(&self, epoch: Epoch, dkey: &[u8]) -> Result<(), DsrError> {
        self.0
            .repeat(async || self.0.targets().punch(self.shard(dkey)?, epoch, Punch::Dkey(dkey)).await)
            .await
    }

    /// Makes a change below one dkey if all conditions hold. False if one does not: nothing was changed then. Only in timed
    /// containers.
    #[boxed]
    pub async fn change_if(
        &self,
        dkey: &[u8],
        conditions: &[Condition<'_>],
        change: Change<'_>,
    ) -> Result<bool, DsrError> {
        self.0.change_if(dkey, dkey, conditions, change).await
    }

    /// A step of a transaction: something that happens below one dkey.
    pub fn step<'a>(
        &self,
        dkey: &'a [u8],
        conditions: Vec<Condition<'a>>,
        change: Change<'a>,
    ) -> Result<Step<'a>, DsrError> {
        Ok(Step { at: self.shard(dkey)?, dkey, conditions, change })
    }

    /// The steps that remove everything.
    pub fn steps_to_remove(&self) -> Result<Vec<Step<'static>>, DsrError> {
        self.0.steps_to_punch(0..self.0.striping().shards(), Punch::Object)
    }

    /// Lists dkeys, at most `keys_max` at once: shard after shard, within a shard in the object's dkey order.
    #[boxed]
    pub async fn list_dkeys(
        &self,
        epoch: Epoch,
        anchor: &Anchor,
        keys_max: u32,
    ) -> Result<Page<Vec<u8>>, DsrError> {
        self.0.repeat(async || self.0.list(epoch, Listing::Dkeys, anchor, keys_max).await).await
    }

    /// Lists the akeys of one dkey, in the object's akey order.
    #[boxed]
    pub async fn list_akeys(
        &self,
        epoch: Epoch,
        dkey: &[u8],
        anchor: &Anchor,
        keys_max: u32,
    ) -> Result<Page<Vec<u8>>, DsrError> {
        self.0
            .repeat(async || {
                let enumeration =
                    super::Enumeration { listing: Listing::Akeys(dkey), anchor: anchor.to_bytes(), keys_max };
                let page = self.0.targets().enumerate(self.shard(dkey)?, epoch, enumeration).await?;
                Ok(Page { items: page.keys, next: page.next.map(|next| Anchor::from_bytes(&next)) })
            })
            .await
    }

    /// Removes everything. Earlier epochs keep it.
    #[boxed]
    pub async fn punch(&self, epoch: Epoch) -> Result<(), DsrError> {
        self.0.punch(epoch).await
    }

    fn shard(&self, dkey: &[u8]) -> Result<ObjectAddress, DsrError> {
        self.0.shard_of_key(dkey)
    }
}
