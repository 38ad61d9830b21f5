//! Objects: key-value stores, byte arrays, documents.
//!
//! Writing calls take [`At`]: an epoch that the caller holds, or [`At::Auto`]. Reading calls take it too: an epoch whose
//! state is wanted, or the newest state.
//!
//! Conditional calls (`insert`, `replace`, `remove_if`) take none: they look at the newest state and change it in one step. So
//! of many clients that try the same thing, one succeeds. The others get `false`, and have changed nothing. These calls need a
//! timed container, the usual kind; in a transactional one they fail.

use std::collections::BTreeSet;

use bytes::Bytes;
use daos_dsr::client::{
    Anchor, ArrayShape, Change, Condition, Container as Objects, DsrError, Fetched, Found, Page, Punch,
    ReadOutcome, Record, RecordMap, Wanted,
};
use daos_types::{Epoch, ObjectId};
use daos_xstream::{Env, IoBuffer, rpc::Status};

use crate::{At, ClientEnv, Container, DaosError, container::read_epoch};

/// The largest value of a key, in bytes. A class `DYN_…` takes 32 bytes less.
pub const VALUE_BYTES_MAX: u64 = daos_dsm::rpc::object::REQUEST_DATA_BYTES_MAX;

/// A key-value object: key → value.
pub struct Kv<E: Env = ClientEnv> {
    pub(crate) container: Container<E>,
    inner: daos_dsr::client::Kv<Objects<E>>,
}

/// A document: distribution key → attribute key → value. What is below one distribution key changes atomically.
pub struct Document<E: Env = ClientEnv> {
    pub(crate) container: Container<E>,
    inner: daos_dsr::client::Document<Objects<E>>,
}

/// A byte array with offsets of 63 bits.
pub struct Array<E: Env = ClientEnv> {
    pub(crate) container: Container<E>,
    inner: daos_dsr::client::Array<Objects<E>>,
}

/// Writes in the epoch that `at` says. A call that took its epoch by itself, and was overtaken by a commit of that epoch,
/// takes another.
async fn write<E: Env>(
    container: &Container<E>,
    at: At,
    work: impl AsyncFn(Epoch) -> Result<(), DsrError>,
) -> Result<(), DaosError> {
    loop {
        let turn = container.turn(at).await?;
        match work(turn.epoch()).await {
            Err(error) if at == At::Auto && is_overtaken(&error) => {}
            done => return Ok(done?),
        }
        drop(turn);
        container.overtaken().await?;
    }
}

fn holds<'a>(records: &[Record<'a>]) -> Vec<Condition<'a>> {
    records.iter().map(|(akey, value)| Condition::Holds(akey, value)).collect()
}

fn is_overtaken(error: &DsrError) -> bool {
    matches!(error, DsrError::Target { status, .. } if Status(*status) == Status::BAD_EPOCH)
}

impl<E: Env> Kv<E> {
    pub(crate) fn open(container: &Container<E>, id: ObjectId) -> Result<Self, DaosError> {
        let inner = daos_dsr::client::Kv::open(&container.objects, id)?;
        Ok(Self { container: container.clone(), inner })
    }

    /// Its ID.
    pub fn id(&self) -> ObjectId {
        self.inner.id()
    }

    /// Writes one value.
    pub async fn put(&self, at: impl Into<At>, key: &[u8], value: &[u8]) -> Result<(), DaosError> {
        write(&self.container, at.into(), async |epoch| self.inner.put(epoch, key, value).await).await
    }

    /// Writes one value. A large one is not copied, unless the class is dynamic: the fabric takes it from the caller's memory.
    pub async fn put_bytes(&self, at: impl Into<At>, key: &[u8], value: Bytes) -> Result<(), DaosError> {
        write(&self.container, at.into(), async |epoch| self.inner.put_bytes(epoch, key, &value).await).await
    }

    /// Writes many values at once.
    pub async fn put_all(&self, at: impl Into<At>, records: &[Record<'_>]) -> Result<(), DaosError> {
        write(&self.container, at.into(), async |epoch| self.inner.put_all(epoch, records).await).await
    }

    /// Reads one value.
    pub async fn get(&self, at: impl Into<At>, key: &[u8]) -> Result<Fetched, DaosError> {
        Ok(self.inner.get(read_epoch(at.into()), key).await?)
    }

    /// The epoch in which a key was last written or removed, if the store knows one. A class `DYN_…` reports no removals.
    pub async fn version(&self, key: &[u8]) -> Result<Option<Epoch>, DaosError> {
        Ok(self.inner.version(key).await?)
    }

    /// Reads one value, if the key has one. A large one is not copied, unless the class is dynamic.
    pub async fn get_bytes(&self, at: impl Into<At>, key: &[u8]) -> Result<Option<Bytes>, DaosError> {
        Ok(self.inner.get_bytes(read_epoch(at.into()), key).await?)
    }

    /// Removes keys; those that are not there are no error.
    pub async fn remove(&self, at: impl Into<At>, keys: &[&[u8]]) -> Result<(), DaosError> {
        write(&self.container, at.into(), async |epoch| self.inner.remove(epoch, keys).await).await
    }

    /// Writes a value if the key holds none. False if it holds one: nothing was changed then. Fails in a transactional container.
    pub async fn insert(&self, key: &[u8], value: &[u8]) -> Result<bool, DaosError> {
        Ok(self.inner.swap(key, None, Some(value)).await?)
    }

    /// Writes a value if the key still holds `old` (compare and swap). False if it does not: nothing was changed then. Fails in a
    /// transactional container.
    ///
    /// A value above 4 KiB may be stored where it cannot be compared. The call fails then, and changes nothing.
    ///
    /// ```no_run
    /// # async fn count(kv: &daos::Kv) -> Result<(), daos::DaosError> {
    /// // Counts one more visit, however many clients do the same.
    /// kv.insert(b"visits", &0u64.to_le_bytes()).await?;
    /// loop {
    ///     let old = kv.get(daos::At::Auto, b"visits").await?.value().unwrap_or_default();
    ///     let visits = u64::from_le_bytes(old[..].try_into().expect("eight bytes"));
    ///     if kv.replace(b"visits", &old, &(visits + 1).to_le_bytes()).await? {
    ///         return Ok(());
    ///     }
    /// }
    /// # }
    /// ```
    pub async fn replace(&self, key: &[u8], old: &[u8], new: &[u8]) -> Result<bool, DaosError> {
        Ok(self.inner.swap(key, Some(old), Some(new)).await?)
    }

    /// Removes a key if it still holds `old`. False if it does not: nothing was changed then. Fails in a transactional container.
    pub async fn remove_if(&self, key: &[u8], old: &[u8]) -> Result<bool, DaosError> {
        Ok(self.inner.swap(key, Some(old), None).await?)
    }

    /// Lists keys, at most `keys_max` at once.
    pub async fn list(
        &self,
        at: impl Into<At>,
        anchor: &Anchor,
        keys_max: u32,
    ) -> Result<Page<Vec<u8>>, DaosError> {
        Ok(self.inner.list(read_epoch(at.into()), anchor, keys_max).await?)
    }

    /// Removes everything. Earlier epochs keep it.
    pub async fn punch(&self, at: impl Into<At>) -> Result<(), DaosError> {
        write(&self.container, at.into(), async |epoch| self.inner.punch(epoch).await).await
    }
}

impl<E: Env> Document<E> {
    pub(crate) fn open(container: &Container<E>, id: ObjectId) -> Result<Self, DaosError> {
        let inner = daos_dsr::client::Document::open(&container.objects, id)?;
        Ok(Self { container: container.clone(), inner })
    }

    /// Its ID.
    pub fn id(&self) -> ObjectId {
        self.inner.id()
    }

    /// Writes values of one distribution key in one atomic step.
    pub async fn update(
        &self,
        at: impl Into<At>,
        dkey: &[u8],
        records: &[Record<'_>],
    ) -> Result<(), DaosError> {
        write(&self.container, at.into(), async |epoch| self.inner.update(epoch, dkey, records).await).await
    }

    /// Reads attribute keys of one distribution key; one answer per key, in order.
    pub async fn fetch(
        &self,
        at: impl Into<At>,
        dkey: &[u8],
        akeys: &[&[u8]],
    ) -> Result<Vec<Fetched>, DaosError> {
        Ok(self.inner.fetch(read_epoch(at.into()), dkey, akeys).await?)
    }

    /// Reads values and records of one distribution key; one answer for each, in order. Records are written in a
    /// [transaction](crate::Transaction::edit).
    pub async fn read(
        &self,
        at: impl Into<At>,
        dkey: &[u8],
        wanted: &[Wanted<'_>],
    ) -> Result<Vec<Found>, DaosError> {
        Ok(self.inner.read(read_epoch(at.into()), dkey, wanted).await?)
    }

    /// Where an attribute key has records, and their size; `None` if it holds no array.
    pub async fn record_map(
        &self,
        at: impl Into<At>,
        dkey: &[u8],
        akey: &[u8],
    ) -> Result<Option<RecordMap>, DaosError> {
        Ok(self.inner.record_map(read_epoch(at.into()), dkey, akey).await?)
    }

    /// Removes attribute keys of one distribution key.
    pub async fn remove(&self, at: impl Into<At>, dkey: &[u8], akeys: &[&[u8]]) -> Result<(), DaosError> {
        write(&self.container, at.into(), async |epoch| self.inner.remove(epoch, dkey, akeys).await).await
    }

    /// Writes values of one distribution key if none of their attribute keys holds any. False if one does: nothing was changed
    /// then. Fails in a transactional container.
    pub async fn insert(&self, dkey: &[u8], records: &[Record<'_>]) -> Result<bool, DaosError> {
        let free: Vec<_> = records.iter().map(|(akey, _)| Condition::Free(akey)).collect();
        Ok(self.inner.change_if(dkey, &free, Change::Set(records)).await?)
    }

    /// Writes values of one distribution key if it still holds all of `old`. False if it does not: nothing was changed then.
    /// `old` may be about other attribute keys than `new`: a version, for example. Fails in a transactional container.
    pub async fn replace(
        &self,
        dkey: &[u8],
        old: &[Record<'_>],
        new: &[Record<'_>],
    ) -> Result<bool, DaosError> {
        Ok(self.inner.change_if(dkey, &holds(old), Change::Set(new)).await?)
    }

    /// Removes the attribute keys of `old` from one distribution key if it still holds all of `old`. False if it does not:
    /// nothing was changed then. Fails in a transactional container.
    pub async fn remove_if(&self, dkey: &[u8], old: &[Record<'_>]) -> Result<bool, DaosError> {
        let akeys: Vec<_> = old.iter().map(|(akey, _)| *akey).collect();
        let remove = Change::Remove(Punch::Akeys(dkey, &akeys));
        Ok(self.inner.change_if(dkey, &holds(old), remove).await?)
    }

    /// Removes a distribution key with all below it.
    pub async fn remove_dkey(&self, at: impl Into<At>, dkey: &[u8]) -> Result<(), DaosError> {
        write(&self.container, at.into(), async |epoch| self.inner.remove_dkey(epoch, dkey).await).await
    }

    /// Lists distribution keys, at most `keys_max` at once.
    pub async fn list_dkeys(
        &self,
        at: impl Into<At>,
        anchor: &Anchor,
        keys_max: u32,
    ) -> Result<Page<Vec<u8>>, DaosError> {
        Ok(self.inner.list_dkeys(read_epoch(at.into()), anchor, keys_max).await?)
    }

    /// Lists attribute keys below one distribution key.
    pub async fn list_akeys(
        &self,
        at: impl Into<At>,
        dkey: &[u8],
        anchor: &Anchor,
        keys_max: u32,
    ) -> Result<Page<Vec<u8>>, DaosError> {
        Ok(self.inner.list_akeys(read_epoch(at.into()), dkey, anchor, keys_max).await?)
    }

    /// Removes everything. Earlier epochs keep it.
    pub async fn punch(&self, at: impl Into<At>) -> Result<(), DaosError> {
        write(&self.container, at.into(), async |epoch| self.inner.punch(epoch).await).await
    }
}

impl<E: Env> Array<E> {
    pub(crate) fn open(container: &Container<E>, id: ObjectId) -> Result<Self, DaosError> {
        let inner = daos_dsr::client::Array::open(&container.objects, id)?;
        Ok(Self { container: container.clone(), inner })
    }

    /// The container that it is in.
    pub fn container(&self) -> &Container<E> {
        &self.container
    }

    /// Its ID.
    pub fn id(&self) -> ObjectId {
        self.inner.id()
    }

    /// Writes the buffer's bytes in use at `offset` and gives the buffer back. Large data is not copied on its way.
    pub async fn write(
        &self,
        at: impl Into<At>,
        offset: u64,
        data: IoBuffer,
    ) -> (IoBuffer, Result<(), DaosError>) {
        let at = at.into();
        let mut data = data;
        loop {
            let turn = match self.container.turn(at).await {
                Ok(turn) => turn,
                Err(error) => return (data, Err(error)),
            };
            let (back, result) = self.inner.write(turn.epoch(), offset, data).await;
            data = back;
            match result {
                Err(error) if at == At::Auto && is_overtaken(&error) => {}
                done => return (data, done.map_err(DaosError::from)),
            }
            drop(turn);
            if let Err(error) = self.container.overtaken().await {
                return (data, Err(error));
            }
        }
    }

    /// Writes bytes at `offset`.
    pub async fn write_at(&self, at: impl Into<At>, offset: u64, data: &[u8]) -> Result<(), DaosError> {
        self.write(at, offset, IoBuffer::copy_of(data)).await.1
    }

    /// Writes `data` at `offset`. Large data is not copied: the fabric takes it from the caller's memory.
    pub async fn write_bytes(&self, at: impl Into<At>, offset: u64, data: Bytes) -> Result<(), DaosError> {
        self.write(at, offset, data.into()).await.1
    }

    /// Fills the buffer's bytes in use from `offset`; what holds no data becomes zero, and the outcome says which.
    pub async fn read(
        &self,
        at: impl Into<At>,
        offset: u64,
        room: IoBuffer,
    ) -> (IoBuffer, Result<ReadOutcome, DaosError>) {
        let (room, result) = self.inner.read(read_epoch(at.into()), offset, room).await;
        (room, result.map_err(DaosError::from))
    }

    /// Reads `length` bytes at `offset`.
    pub async fn read_at(&self, at: impl Into<At>, offset: u64, length: usize) -> Result<Vec<u8>, DaosError> {
        let (room, result) = self.read(at, offset, IoBuffer::zeroed(length)).await;
        result?;
        Ok(room.as_slice().to_vec())
    }

    /// The epochs in which the `length` bytes at `offset` were last written or removed.
    pub async fn versions(&self, offset: u64, length: u64) -> Result<BTreeSet<Epoch>, DaosError> {
        Ok(self.inner.versions(offset, length).await?)
    }

    /// Reads `length` bytes at `offset`; what holds no data is zero.
    ///
    /// The result is the memory that the fabric has filled.
    pub async fn read_bytes(
        &self,
        at: impl Into<At>,
        offset: u64,
        length: usize,
    ) -> Result<Bytes, DaosError> {
        let (room, result) = self.read(at, offset, IoBuffer::for_overwrite(length)).await;
        result.map(|_| room.into())
    }

    /// How `daos_array_create` of the C interface has divided its bytes, if that has made it.
    pub async fn shape(&self, at: impl Into<At>) -> Result<Option<ArrayShape>, DaosError> {
        Ok(self.inner.shape(read_epoch(at.into())).await?)
    }

    /// One more than the highest offset that holds data.
    pub async fn size(&self, at: impl Into<At>) -> Result<u64, DaosError> {
        Ok(self.inner.size(read_epoch(at.into())).await?)
    }

    /// Removes bytes; they read as zeros from then on.
    pub async fn punch_range(&self, at: impl Into<At>, start: u64, end: u64) -> Result<(), DaosError> {
        write(&self.container, at.into(), async |epoch| self.inner.punch_range(epoch, start, end).await).await
    }

    /// Removes everything. Earlier epochs keep it.
    pub async fn punch(&self, at: impl Into<At>) -> Result<(), DaosError> {
        write(&self.container, at.into(), async |epoch| self.inner.punch(epoch).await).await
    }
}
