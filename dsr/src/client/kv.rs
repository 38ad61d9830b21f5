//! Key-value objects.

use std::{collections::BTreeMap, pin::Pin};

use bytes::Bytes;
use daos_types::{Epoch, ObjectId, ObjectType};
use daos_xstream::{Env, boxed, compiled::on_heap};

use super::{
    Anchor, Change, Condition, Container, DsrError, Fetched, Listing, Page, Punch, Record, TargetObjects,
    all,
    object::Object,
    splitting::{Known, Splitting},
};

/// A key-value object: key → value. Keys are striped over the shards, or spread with time if its class is dynamic.
#[derive(Debug)]
pub struct Kv<T> {
    object: Object<T>,
    /// If it splits.
    known: Option<Box<Known>>,
}

/// A call of a store that splits. It is boxed, so that the futures of other stores stay small.
type Boxed<'a, R> = Pin<Box<dyn Future<Output = Result<R, DsrError>> + 'a>>;

impl<E: Env> Kv<Container<E>> {
    /// The epoch in which a key was last written or removed, if the store knows one.
    ///
    /// A store that splits moves only values, so it reports no removals. A value that has moved has the epoch of the move.
    #[boxed]
    pub async fn version(&self, key: &[u8]) -> Result<Option<Epoch>, DsrError> {
        let (object, targets) = (&self.object, self.object.targets());
        let look = async || match self.split(async |store| store.locate(key).await) {
            Some(located) => {
                let (shard, stored) = located.await?;
                Ok(targets.version(object.shard(shard)?, &stored).await?.filter(|(_, is_value)| *is_value))
            }
            None => targets.version(object.shard_of_key(key)?, key).await,
        };
        Ok(object.repeat(look).await?.map(|(epoch, _)| epoch))
    }
}

impl<T: TargetObjects> Kv<T> {
    /// A handle of the KV `id`. No request is made.
    pub fn open(targets: &T, id: ObjectId) -> Result<Self, DsrError> {
        let object = Object::open(targets, id, ObjectType::KeyValue)?;
        let known = object.grows().then(|| Known::new(id).map(Box::new)).transpose()?;
        Ok(Self { object, known })
    }

    /// The same handle, which splits a shard of a dynamic class when that has more than so many keys. The usual number is 4,096.
    #[must_use]
    pub fn splitting_beyond(mut self, keys: u32) -> Self {
        self.known.iter_mut().for_each(|known| known.shard_keys = keys);
        self
    }

    /// Its ID.
    pub fn id(&self) -> ObjectId {
        self.object.id()
    }

    /// Makes a call if the store splits.
    fn split<'a, R>(
        &'a self,
        call: impl AsyncFnOnce(Splitting<'a, T>) -> Result<R, DsrError> + 'a,
    ) -> Option<Boxed<'a, R>> {
        let known = self.known.as_deref()?;
        Some(on_heap(move || async move { call(Splitting::new(&self.object, known).await?).await }))
    }

    /// The same for a change, which takes no epoch there.
    fn split_change<'a>(
        &'a self,
        epoch: Epoch,
        call: impl AsyncFnOnce(Splitting<'a, T>) -> Result<(), DsrError> + 'a,
    ) -> Option<Boxed<'a, ()>> {
        self.split(async move |store| match epoch {
            Epoch::MAX => call(store).await,
            _ => Err(DsrError::Invalid("the container gives epochs by itself: write without one".to_owned())),
        })
    }

    /// Writes one value.
    pub async fn put(&self, epoch: Epoch, key: &[u8], value: &[u8]) -> Result<(), DsrError> {
        let (object, records) = (&self.object, [(key, value)]);
        if let Some(call) = self.split_change(epoch, async |store| store.put_all(&records).await) {
            return call.await;
        }
        object
            .repeat(async || object.targets().update(object.shard_of_key(key)?, epoch, None, &records).await)
            .await
    }

    /// Writes one value without copying it, unless the store splits.
    pub async fn put_bytes(&self, epoch: Epoch, key: &[u8], value: &Bytes) -> Result<(), DsrError> {
        if self.known.is_some() {
            return self.put(epoch, key, value).await;
        }
        let object = &self.object;
        object
            .repeat(async || {
                object.targets().put_bytes(object.shard_of_key(key)?, epoch, key, value.clone()).await
            })
            .await
    }

    /// Writes many values. Those of one shard are written in one atomic step.
    #[boxed]
    pub async fn put_all(&self, epoch: Epoch, records: &[Record<'_>]) -> Result<(), DsrError> {
        if let Some(call) = self.split_change(epoch, async |store| store.put_all(records).await) {
            return call.await;
        }
        self.object
            .repeat(async || {
                let by_shard = self.by_shard(records, |record| record.0);
                let mut updates = Vec::with_capacity(by_shard.len());
                for (shard, records) in &by_shard {
                    updates.push(self.object.targets().update(
                        self.object.shard(*shard)?,
                        epoch,
                        None,
                        records,
                    ));
                }
                all(updates).await.into_iter().collect()
            })
            .await
    }

    /// Reads one value.
    pub async fn get(&self, epoch: Epoch, key: &[u8]) -> Result<Fetched, DsrError> {
        if let Some(call) = self.split(async |store| store.get(epoch, key).await) {
            return call.await;
        }
        self.object
            .repeat(async || {
                let shard = self.object.shard_of_key(key)?;
                let fetched = self.object.targets().fetch(shard, epoch, None, &[key]).await?;
                Ok(fetched.into_iter().next().unwrap_or(Fetched::Miss))
            })
            .await
    }

    /// Reads one value without copying it, unless the store splits.
    pub async fn get_bytes(&self, epoch: Epoch, key: &[u8]) -> Result<Option<Bytes>, DsrError> {
        if self.known.is_some() {
            return Ok(self.get(epoch, key).await?.value().map(Bytes::from));
        }
        let object = &self.object;
        object.repeat(async || object.targets().get_bytes(object.shard_of_key(key)?, epoch, key).await).await
    }

    /// Removes keys. Those that are not there are no error.
    #[boxed]
    pub async fn remove(&self, epoch: Epoch, keys: &[&[u8]]) -> Result<(), DsrError> {
        if let Some(call) = self.split_change(epoch, async |store| store.remove(keys).await) {
            return call.await;
        }
        self.object
            .repeat(async || {
                let by_shard = self.by_shard(keys, |key| key);
                let mut punches = Vec::with_capacity(by_shard.len());
                for (shard, keys) in &by_shard {
                    punches.push(self.object.targets().punch(
                        self.object.shard(*shard)?,
                        epoch,
                        Punch::Keys(keys),
                    ));
                }
                all(punches).await.into_iter().collect()
            })
            .await
    }

    /// Gives a key the value `new` if it has `old`; `None` is no value. False if it has not: nothing was changed then. Only in timed
    /// containers.
    #[boxed]
    pub async fn swap(&self, key: &[u8], old: Option<&[u8]>, new: Option<&[u8]>) -> Result<bool, DsrError> {
        if let Some(call) = self.split(async |store| store.swap(key, old, new).await) {
            return call.await;
        }
        let records = [(key, new.unwrap_or_default())];
        let condition = old.map_or(Condition::Free(key), |old| Condition::Holds(key, old));
        let change = if new.is_some() { Change::Set(&records) } else { Change::Remove(Punch::Key(key)) };
        self.object.change_if(key, b"", &[condition], change).await
    }

    /// Lists keys, at most `keys_max` at once: shard after shard, within a shard in the object's key order. A dynamic class has no order.
    #[boxed]
    pub async fn list(
        &self,
        epoch: Epoch,
        anchor: &Anchor,
        keys_max: u32,
    ) -> Result<Page<Vec<u8>>, DsrError> {
        if let Some(call) = self.split(async |store| store.list(epoch, anchor, keys_max).await) {
            return call.await;
        }
        self.object.repeat(async || self.object.list(epoch, Listing::Keys, anchor, keys_max).await).await
    }

    /// Removes all keys. Earlier epochs keep them.
    #[boxed]
    pub async fn punch(&self, epoch: Epoch) -> Result<(), DsrError> {
        match self.split_change(epoch, async |store| store.punch().await) {
            Some(call) => call.await,
            None => self.object.punch(epoch).await,
        }
    }

    /// The shards that it uses at `epoch`, in order.
    #[boxed]
    pub async fn shards(&self, epoch: Epoch) -> Result<Vec<u32>, DsrError> {
        match self.split(async |store| store.shards(epoch).await) {
            Some(call) => call.await,
            None => self.object.learn_layout().await.map(|()| (0..self.object.striping().shards()).collect()),
        }
    }

    fn by_shard<R: Copy>(
        &self,
        items: &[R],
        key: impl for<'r> Fn(&'r R) -> &'r [u8],
    ) -> BTreeMap<u32, Vec<R>> {
        let (striping, mut shards) = (self.object.striping(), BTreeMap::<u32, Vec<R>>::new());
        for item in items {
            shards.entry(striping.shard_of_key(key(item))).or_default().push(*item);
        }
        shards
    }
}
