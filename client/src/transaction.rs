//! Optimistic transactions over the objects of a timed container.

use std::ops::Range;

use daos_dsr::client::{self as dsr, Anchor, DsrError, Edit, Fetched, Page, ReadScope, TransactionState};
use daos_types::ObjectId;
use daos_xstream::Env;

use crate::{Array, At, ClientEnv, Container, DaosError, Document, Kv};

/// A key-value store, an array or a document.
pub trait Object<E: Env> {
    /// Its container and ID.
    fn place(&self) -> (&Container<E>, ObjectId);
}

impl<E: Env> Object<E> for Kv<E> {
    fn place(&self) -> (&Container<E>, ObjectId) {
        (&self.container, self.id())
    }
}

impl<E: Env> Object<E> for Array<E> {
    fn place(&self) -> (&Container<E>, ObjectId) {
        (&self.container, self.id())
    }
}

impl<E: Env> Object<E> for Document<E> {
    fn place(&self) -> (&Container<E>, ObjectId) {
        (&self.container, self.id())
    }
}

/// Reads and changes of one container that count as if nobody else had worked meanwhile. It locks nothing.
///
/// * All reads show one moment. They do not show the transaction's own changes, which wait in this process until the commit.
/// * If somebody has changed what it has read, the next read or the commit fails with a [conflict](DaosError::is_conflict).
///   Nothing was changed then.
/// * It holds at most 4,096 reads and changes, and 768 KiB. A change that fails ends it. Dropping it changes nothing.
pub struct Transaction<E: Env = ClientEnv> {
    container: Container<E>,
    inner: dsr::Transaction<E>,
}

impl<E: Env> Container<E> {
    /// Begins an optimistic transaction. No request is made. Fails in a transactional container.
    pub fn begin(&self) -> Result<Transaction<E>, DaosError> {
        Ok(Transaction { container: self.clone(), inner: dsr::Transaction::begin(&self.objects)? })
    }

    /// Calls `work` in a new transaction, and commits that. After a conflict it does both again, for a minute at most.
    ///
    /// ```no_run
    /// # async fn hand_over(container: &daos::Container, waiting: &daos::Kv, taken: &daos::Kv) -> Result<bool, daos::DaosError> {
    /// // Of many workers one gets the job, and it is always in exactly one of the two stores.
    /// container.transact(async |transaction| {
    ///     let Some(job) = transaction.get(waiting, b"job-7").await?.value() else { return Ok(false) };
    ///     transaction.remove(waiting, b"job-7")?;
    ///     transaction.put(taken, b"job-7", &job)?;
    ///     Ok(true)
    /// }).await
    /// # }
    /// ```
    pub async fn transact<R>(
        &self,
        mut work: impl AsyncFnMut(&Transaction<E>) -> Result<R, DaosError>,
    ) -> Result<R, DaosError> {
        let mut transaction = self.begin()?;
        let mut patience = transaction.inner.patience();
        loop {
            let attempt = async {
                let result = work(&transaction).await?;
                transaction.commit().await.map(|()| result)
            };
            match attempt.await {
                Err(error) if error.is_conflict() && patience() => {
                    transaction = transaction.restarted().await
                }
                done => return done,
            }
        }
    }
}

impl<E: Env> Transaction<E> {
    /// The ID of an object. One of another container ends the transaction.
    fn id_of(&self, object: &impl Object<E>) -> Result<ObjectId, DaosError> {
        let (container, id) = object.place();
        if container.handle().container() != self.container.handle().container() {
            self.abort();
            return Err(
                DsrError::Invalid(format!("object {id} is not in the transaction's container")).into()
            );
        }
        Ok(id)
    }

    /// Makes any read a part of the transaction. `read` has not been polled yet, and reads nothing but `scope`, at [`At::Auto`].
    pub async fn read<R>(
        &self,
        object: &impl Object<E>,
        scope: ReadScope<'_>,
        read: impl Future<Output = Result<R, DaosError>>,
    ) -> Result<R, DaosError> {
        self.inner.read(self.id_of(object)?, scope, read).await
    }

    /// As [`Kv::get`].
    pub async fn get(&self, kv: &Kv<E>, key: &[u8]) -> Result<Fetched, DaosError> {
        self.read(kv, ReadScope::Key(key), kv.get(At::Auto, key)).await
    }

    /// As [`Kv::list`]. Any change of the store is a conflict afterwards.
    pub async fn list(&self, kv: &Kv<E>, anchor: &Anchor, keys_max: u32) -> Result<Page<Vec<u8>>, DaosError> {
        self.read(kv, ReadScope::Object, kv.list(At::Auto, anchor, keys_max)).await
    }

    /// As [`Array::read_at`]. Any change of the array on the same targets is a conflict afterwards.
    pub async fn read_at(&self, array: &Array<E>, offset: u64, length: usize) -> Result<Vec<u8>, DaosError> {
        let scope = ReadScope::Bytes(offset..offset.saturating_add(length as u64));
        self.read(array, scope, array.read_at(At::Auto, offset, length)).await
    }

    /// As [`Document::fetch`]. Any change below the distribution key is a conflict afterwards.
    pub async fn fetch(
        &self,
        document: &Document<E>,
        dkey: &[u8],
        akeys: &[&[u8]],
    ) -> Result<Vec<Fetched>, DaosError> {
        self.read(document, ReadScope::Key(dkey), document.fetch(At::Auto, dkey, akeys)).await
    }

    /// Writes one value.
    pub fn put(&self, kv: &Kv<E>, key: &[u8], value: &[u8]) -> Result<(), DaosError> {
        Ok(self.inner.set(self.id_of(kv)?, key, Some(value))?)
    }

    /// Removes a key, whether it is there or not.
    pub fn remove(&self, kv: &Kv<E>, key: &[u8]) -> Result<(), DaosError> {
        Ok(self.inner.set(self.id_of(kv)?, key, None)?)
    }

    /// Writes bytes at `offset`.
    pub async fn write_at(&self, array: &Array<E>, offset: u64, data: &[u8]) -> Result<(), DaosError> {
        Ok(self.inner.write(self.id_of(array)?, offset, data).await?)
    }

    /// Removes bytes.
    pub fn punch_range(&self, array: &Array<E>, range: Range<u64>) -> Result<(), DaosError> {
        Ok(self.inner.punch_range(self.id_of(array)?, range)?)
    }

    /// Changes values and records below one distribution key, in order.
    pub async fn edit(
        &self,
        document: &Document<E>,
        dkey: &[u8],
        edits: &[Edit<'_>],
    ) -> Result<(), DaosError> {
        Ok(self.inner.edit(self.id_of(document)?, dkey, edits).await?)
    }

    /// Removes a distribution key with all below it.
    pub fn remove_dkey(&self, document: &Document<E>, dkey: &[u8]) -> Result<(), DaosError> {
        Ok(self.inner.remove_dkey(self.id_of(document)?, dkey)?)
    }

    /// Removes everything from an object.
    pub fn punch(&self, object: &impl Object<E>) -> Result<(), DaosError> {
        Ok(self.inner.punch(self.id_of(object)?)?)
    }

    /// Makes all changes, and returns when they survive any crash. After a conflict none is made. After another error all may be.
    pub async fn commit(&self) -> Result<(), DaosError> {
        Ok(self.inner.commit().await?)
    }

    /// Drops its changes, unless its commit has begun.
    pub fn abort(&self) {
        self.inner.abort();
    }

    /// Gives it up, and returns a new one after a random pause. The pauses grow with the restarts.
    pub async fn restarted(&self) -> Self {
        Self { container: self.container.clone(), inner: self.inner.restarted().await }
    }

    /// How far it has come.
    pub fn state(&self) -> TransactionState {
        self.inner.state()
    }
}
