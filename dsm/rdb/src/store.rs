//! Records on media: KV objects of a container that no client can reach.
//!
//! # Invariants
//!
//! * Changes that are written together are one transaction: all of them, or none, whatever fails.
//! * Records are overwritten in place (one epoch, one writer), so no history grows.

use std::cell::Cell;

use daos_dsm_base::refusal::Refusal;
use daos_types::{Checksum, Cookie, Epoch, EpochRange, ObjectId, Writer, WriterKind};
use daos_vos::{
    Anchor, Conflict, Container, Data, Error, FetchRequest, Fetched, KeyUpdate, Pool, Sealed, Update, Value,
};
use daos_xstream::{Env, Spawn};
use uuid::Uuid;

const EPOCH: Epoch = Epoch(1);
const WRITER: Writer = Writer { cookie: Cookie(1), map_version: 0, kind: WriterKind::Application };
/// Removed records after which the room of their negative entries is given back.
const REMOVALS_BEFORE_SWEEP: u32 = 1024;
const SCAN_LIMIT: usize = 128;

/// What a record holds from now on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    /// The object that it is in.
    pub object: ObjectId,
    /// Its key there.
    pub key: Vec<u8>,
    /// Its value; `None` if it goes.
    pub value: Option<Vec<u8>>,
}

/// The records of one container.
pub struct Store<E: Env> {
    container: Container<E>,
    removals: Cell<u32>,
    visited: Cell<u64>,
}

/// A way over the keys of an object that begin with a prefix, and over hardly any others.
struct Walk<'p> {
    object: ObjectId,
    prefix: &'p [u8],
    anchor: Anchor,
}

impl<'p> Walk<'p> {
    fn new(object: ObjectId, prefix: &'p [u8]) -> Self {
        // No key is empty, and none is one of our prefixes.
        let anchor = if prefix.is_empty() { Anchor::default() } else { Anchor::after(prefix) };
        Self { object, prefix, anchor }
    }

    /// Adds the next keys, and says whether there may be more.
    fn slice<E: Env>(&mut self, store: &Store<E>, keys: &mut Vec<Vec<u8>>) -> Result<bool, Error> {
        let (mut visited, mut past) = (0, false);
        store.container.enumerate_keys(self.object, EPOCH, &mut self.anchor, SCAN_LIMIT, |key| {
            visited += 1;
            match key.starts_with(self.prefix) {
                true => keys.push(key.to_vec()),
                false => past = true,
            }
        })?;
        store.visited.set(store.visited.get() + visited);
        Ok(!past && !self.anchor.at_end())
    }
}

impl<E: Env> Store<E> {
    /// Makes the container. It is there for good once [`Pool::changed`] is persisted.
    pub fn create(pool: &Pool<E>, container: Uuid) -> Result<Self, Error> {
        let _ = pool.container_create(container)?;
        Self::open(pool, container)
    }

    /// Opens the container.
    pub fn open(pool: &Pool<E>, container: Uuid) -> Result<Self, Error> {
        let container = pool.container_open(container)?;
        Ok(Self { container, removals: Cell::new(0), visited: Cell::new(0) })
    }

    /// The vpool that holds it.
    pub fn pool(&self) -> &Pool<E> {
        self.container.pool()
    }

    /// A record.
    pub fn get(&self, object: ObjectId, key: &[u8]) -> Result<Option<Vec<u8>>, Error> {
        let request = FetchRequest { object, dkey: key, akey: None };
        self.container.fetch(&request, EPOCH, |fetched| match fetched {
            Fetched::Value(value) => match value.data {
                Data::Inline(bytes) => Ok(Some(bytes.to_vec())),
                Data::Stored(_) => Err(Error::WrongType("a metadata record on the block tier")),
            },
            Fetched::Punched(_) | Fetched::Miss => Ok(None),
        })?
    }

    /// All keys of an object that begin with `prefix`, in their order. For what is bounded by a small limit.
    pub fn keys(&self, object: ObjectId, prefix: &[u8]) -> Result<Vec<Vec<u8>>, Error> {
        let (mut keys, mut walk) = (Vec::new(), Walk::new(object, prefix));
        while walk.slice(self, &mut keys)? {}
        Ok(keys)
    }

    /// Visits all records of an object whose keys begin with `prefix`, in the order of their keys, and lets others have their turn in
    /// between. Nobody may change them meanwhile.
    pub async fn for_each<Failure: From<Refusal>>(
        &self,
        object: ObjectId,
        prefix: &[u8],
        mut visit: impl FnMut(&[u8], &[u8]) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let (mut keys, mut walk, mut more) = (Vec::new(), Walk::new(object, prefix), true);
        while more {
            more = walk.slice(self, &mut keys).map_err(Refusal::from)?;
            for key in keys.drain(..) {
                if let Some(value) = self.get(object, &key).map_err(Refusal::from)? {
                    visit(&key, &value)?;
                }
            }
            let scheduler = self.pool().env().scheduler();
            if scheduler.should_yield() {
                scheduler.yield_now().await;
            }
        }
        Ok(())
    }

    /// All objects that hold something.
    pub fn objects(&self) -> Result<Vec<ObjectId>, Error> {
        let (mut objects, mut anchor) = (Vec::new(), Anchor::default());
        while !anchor.at_end() {
            self.container
                .enumerate_objects(EPOCH, &mut anchor, SCAN_LIMIT, |object| objects.push(object))?;
        }
        Ok(objects)
    }

    /// Keys that were looked at since the store was opened, wanted or not: what something costs.
    pub fn visited(&self) -> u64 {
        self.visited.get()
    }

    /// Makes all changes, visible at once. After an error none is made.
    pub fn write(&self, changes: &[Change]) -> Result<Sealed, Error> {
        // What fills a target up must not keep its handles from being closed.
        let ((), sealed) = self.container.reserved_transaction(|tx| {
            for Change { object, key, value } in changes {
                let value = value.as_ref().map(|bytes| Value::Inline(bytes, Checksum(crc32c::crc32c(bytes))));
                let update = [KeyUpdate { key, value }];
                tx.update(*object, EPOCH, WRITER, Conflict::LastWins, &Update::KeyValue(&update))?;
            }
            Ok::<(), Error>(())
        })?;
        let removals = changes.iter().filter(|change| change.value.is_none()).count();
        self.removals.set(self.removals.get().saturating_add(removals as u32));
        Ok(sealed)
    }

    /// Gives the room of what was removed back, if that is worth it.
    pub async fn sweep(&self) -> Result<(), Error> {
        if self.removals.get() >= REMOVALS_BEFORE_SWEEP {
            self.removals.set(0);
            let _ = self.container.aggregate(EpochRange { low: EPOCH, high: EPOCH }).await?;
        }
        Ok(())
    }
}
