//! The metadata store under the pool and container services.
//!
//! # Invariants
//!
//! * A batch is one transaction: all of its changes, or none, whatever fails.
//! * [`Rdb::submit`] makes a batch visible; [`Rdb::settled`] returns when it, and every batch before it, survives any crash.
//!   A service answers nobody, also no query, before what the answer rests on is settled.
//! * A handler is: queries, then one batch, then [`settled`](Rdb::settled), then the reply. So batches can be the entries of a
//!   replicated log.
//!
//! # Two kinds
//!
//! * A development engine is alone. The records of a pool lie in the pool's own vpool, and are written at once.
//! * In a system of several engines a [`group`] of replicas agrees on batches before they count.

#![forbid(unsafe_code)]

pub mod encoding;
pub mod group;
mod store;

use std::cell::Cell;

use daos_dsm_base::{refusal::Refusal, reserved::METADATA};
use daos_types::{KeyOrder, ObjectClass, ObjectId, ObjectType};
use daos_vos::{Pool, Sealed};
use daos_xstream::{Env, rpc::Status};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use group::Session;
use store::{Change, Store};

/// What a record takes beside its key and value: a header, a checksum and places in trees.
const RECORD_BYTES: usize = 512;

/// Which table a record is in.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Table {
    /// The pool, its handles, its containers, their handles and snapshots.
    Main,
    /// Attributes of one container.
    Attributes(Uuid),
    /// Attributes of the pool.
    PoolAttributes,
}

impl Table {
    fn object(self) -> ObjectId {
        let caller = match self {
            Self::Main => (0, 0, 0),
            Self::Attributes(container) => {
                let (high, low) = container.as_u64_pair();
                (1, high, low)
            }
            Self::PoolAttributes => (2, 0, 0),
        };
        ObjectId::new(ObjectType::KeyValue, KeyOrder::Lexical, KeyOrder::Hashed, ObjectClass(0), caller)
    }

    fn in_object(object: ObjectId) -> Option<Self> {
        let (_, high, low) = object.caller();
        let tables = [Self::Main, Self::PoolAttributes, Self::Attributes(Uuid::from_u64_pair(high, low))];
        tables.into_iter().find(|table| table.object() == object)
    }
}

/// Changes that are made together.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Batch {
    changes: Vec<(Table, Vec<u8>, Option<Vec<u8>>)>,
}

impl Batch {
    /// Sets a record.
    pub fn put(&mut self, table: Table, key: Vec<u8>, value: Vec<u8>) {
        self.changes.push((table, key, Some(value)));
    }

    /// Removes a record, if it is there.
    pub fn remove(&mut self, table: Table, key: Vec<u8>) {
        self.changes.push((table, key, None));
    }

    /// Makes the changes of another batch, too.
    pub fn add(&mut self, other: Self) {
        self.changes.extend(other.changes);
    }

    /// The changes, in their order. Those without a value remove a record.
    pub fn changes(&self) -> impl Iterator<Item = (Table, &[u8], Option<&[u8]>)> {
        self.changes.iter().map(|(table, key, value)| (*table, &key[..], value.as_deref()))
    }

    /// Bytes that the changes take in a store's log, at most.
    pub fn weight(&self) -> usize {
        self.bytes() + RECORD_BYTES * self.changes.len()
    }

    /// Bytes of all keys and values.
    pub fn bytes(&self) -> usize {
        self.changes.iter().map(|(_, key, value)| key.len() + value.as_ref().map_or(0, Vec::len)).sum()
    }
}

/// What more room for metadata is wanted for. A store that fills refuses them in this order. Its last room is for the system's own records,
/// and for removals.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Room {
    /// Something that stays until somebody removes it.
    ToAdd,
    /// A handle of a user who has many.
    ToOpenMany,
    /// Something that stays, for a user who holds little, or a pool or key.
    ToAddLittle,
    /// A handle of a user who has few.
    ToOpen,
    /// One of a user's first handles, or an administrator's connection. That is enough to destroy containers.
    ToRemove,
}

/// The metadata store of one pool.
pub struct Rdb<E: Env>(Kind<E>);

enum Kind<E: Env> {
    /// Records in the pool's own vpool.
    Own { store: Store<E>, last: Cell<Option<Sealed>> },
    /// Records that replicas agree on.
    Agreed { session: Session<E>, pool: Uuid },
}

impl<E: Env> Rdb<E> {
    /// Makes the store of a new pool in its vpool.
    pub fn create(pool: &Pool<E>) -> Result<Self, Refusal> {
        let store = Store::create(pool, METADATA)?;
        Ok(Self(Kind::Own { store, last: Cell::new(Some(pool.changed())) }))
    }

    /// Opens the store in the vpool of a pool.
    pub fn open(pool: &Pool<E>) -> Result<Self, Refusal> {
        Ok(Self(Kind::Own { store: Store::open(pool, METADATA)?, last: Cell::new(None) }))
    }

    /// What replicas agree on about a pool (nil: about the system), for as long as this one leads.
    pub fn agreed(session: Session<E>, pool: Uuid) -> Self {
        Self(Kind::Agreed { session, pool })
    }

    /// A record.
    pub fn get(&self, table: Table, key: &[u8]) -> Result<Option<Vec<u8>>, Refusal> {
        match &self.0 {
            Kind::Own { store, .. } => Ok(store.get(table.object(), key)?),
            Kind::Agreed { session, pool } => session.get(*pool, table, key),
        }
    }

    /// All keys of a table that begin with `prefix`, in their order. For what is bounded by a small limit.
    pub fn keys(&self, table: Table, prefix: &[u8]) -> Result<Vec<Vec<u8>>, Refusal> {
        match &self.0 {
            Kind::Own { store, .. } => Ok(store.keys(table.object(), prefix)?),
            Kind::Agreed { session, pool } => session.keys(*pool, table, prefix),
        }
    }

    /// Visits all records of a table whose keys begin with `prefix`, in the order of their keys, and lets others have their turn
    /// in between. Nobody may change them meanwhile.
    pub async fn for_each<Failure: From<Refusal>>(
        &self,
        table: Table,
        prefix: &[u8],
        visit: impl FnMut(&[u8], &[u8]) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        match &self.0 {
            Kind::Own { store, .. } => store.for_each(table.object(), prefix, visit).await,
            Kind::Agreed { session, pool } => session.for_each(*pool, table, prefix, visit).await,
        }
    }

    /// Visits the attributes of the pool and of all its containers, with their names and values. Nobody may change them meanwhile.
    pub async fn for_each_attribute(
        &self,
        mut visit: impl FnMut(Table, &[u8], &[u8]),
    ) -> Result<(), Refusal> {
        let tables = match &self.0 {
            Kind::Own { store, .. } => store.objects()?.into_iter().filter_map(Table::in_object).collect(),
            Kind::Agreed { session, pool } => {
                session.for_each_container_attribute(*pool, &mut visit).await?;
                vec![Table::PoolAttributes]
            }
        };
        for table in tables.into_iter().filter(|table| *table != Table::Main) {
            self.for_each(table, b"", |name, value| {
                visit(table, name, value);
                Ok::<(), Refusal>(())
            })
            .await?;
        }
        Ok(())
    }

    /// All records that lie in the pool's own vpool, each as a batch. Nobody may change them meanwhile.
    pub async fn export(&self) -> Result<Vec<Batch>, Refusal> {
        let Kind::Own { store, .. } = &self.0 else { unreachable!("only a lone engine exports") };
        let mut batches = Vec::new();
        for object in store.objects()? {
            let Some(table) = Table::in_object(object) else { continue };
            let add = |key: &[u8], value: &[u8]| {
                batches.push(Batch { changes: vec![(table, key.to_vec(), Some(value.to_vec()))] });
                Ok::<(), Refusal>(())
            };
            store.for_each(object, b"", add).await?;
        }
        Ok(batches)
    }

    /// Keys that were looked at since the store was opened, wanted or not: what something costs.
    pub fn visited(&self) -> u64 {
        match &self.0 {
            Kind::Own { store, .. } => store.visited(),
            Kind::Agreed { .. } => 0,
        }
    }

    /// Refuses what would make the metadata grow beyond the room that there is. What is there can still be changed and removed.
    pub fn check_room(&self, room: Room) -> Result<(), Refusal> {
        match &self.0 {
            Kind::Own { .. } if matches!(room, Room::ToOpen | Room::ToOpenMany | Room::ToRemove) => Ok(()),
            Kind::Own { store, .. }
                if store.pool().usage()?.arena_bytes_free < self.last_room(store.pool())? =>
            {
                Err(Refusal::new(
                    Status::NO_SPACE,
                    "the pool is full; remove something, or enlarge it with dmg pool resize",
                ))
            }
            Kind::Own { .. } => Ok(()),
            Kind::Agreed { session, .. } => session.check_room(room),
        }
    }

    /// The room of the vpool, if the records share one with data.
    pub fn room_beside_data(&self) -> Result<Option<u64>, Refusal> {
        match &self.0 {
            Kind::Own { store, .. } => Ok(Some(store.pool().sure_room()?)),
            Kind::Agreed { .. } => Ok(None),
        }
    }

    /// Records may use the reserve of their vpool: a 64th, and less of a large one. This half of it stays for handles and removals.
    fn last_room(&self, vpool: &Pool<E>) -> Result<u64, Refusal> {
        Ok((self.size()? / 128).min(vpool.reserve_bytes() / 2))
    }

    /// Refuses records of so many bytes in all, if they share their vpool with data and would leave that too little.
    pub fn check_share(&self, room: Room, bytes: u64) -> Result<(), Refusal> {
        let eighths = if room == Room::ToAdd { 4 } else { 5 };
        if matches!(self.0, Kind::Agreed { .. }) || bytes <= self.size()? / 8 * eighths {
            return Ok(());
        }
        let text = "the metadata of the pool is full: remove containers, snapshots or attributes that nobody needs, \
                    or enlarge it with dmg pool resize; dmg pool list-quotas shows who holds how much";
        Err(Refusal::new(Status::NO_SPACE, text))
    }

    /// Bytes of the vpool that holds the records, as far as they can use it.
    pub fn size(&self) -> Result<u64, Refusal> {
        let usage = match &self.0 {
            Kind::Own { store, .. } => store.pool().usage()?,
            Kind::Agreed { session, .. } => session.usage()?,
        };
        Ok(if usage.shared_bytes > 0 { usage.shared_bytes } else { usage.arena_bytes })
    }

    /// Makes all changes of a batch, visible at once. After an error none is made.
    pub fn submit(&self, batch: Batch) -> Result<(), Refusal> {
        if batch.changes.is_empty() {
            return Ok(());
        }
        match &self.0 {
            Kind::Own { store, last } => {
                let change =
                    |(table, key, value): (Table, _, _)| Change { object: table.object(), key, value };
                let changes: Vec<Change> = batch.changes.into_iter().map(change).collect();
                last.set(Some(store.write(&changes)?));
                Ok(())
            }
            Kind::Agreed { session, pool } => session.submit(*pool, batch),
        }
    }

    /// Returns when every batch so far survives: any crash of this engine, or the loss of any minority of the replicas.
    pub async fn settled(&self) -> Result<(), Refusal> {
        match &self.0 {
            Kind::Own { store, last } => {
                if let Some(sealed) = last.get() {
                    let _ = store.pool().persisted(sealed).await?;
                }
                Ok(store.sweep().await?)
            }
            Kind::Agreed { session, .. } => session.settled().await,
        }
    }
}

#[cfg(test)]
mod tests {
    use daos_vos::{MediaKind, PoolOptions};
    use daos_xstream_sim::{Config, Simulation};

    use super::*;

    /// A vpool of 10 TiB took data, but no container or snapshot, once less than 80 GiB were free.
    #[test]
    fn records_find_room_as_long_as_data_does() {
        let sim = Simulation::new(1, Config::default());
        let run = sim.block_on(&sim.add_node(1), |env| async move {
            let options = PoolOptions {
                uuid: Uuid::from_u128(1),
                media: MediaKind::Wal,
                heap_bytes: 64 << 20,
                log_bytes: 16 << 20,
                block_bytes: 16 << 20,
            };
            let vpool = Pool::create(&env, "pool", options).await.expect("a vpool");
            let rdb = Rdb::create(&vpool).expect("a store");
            for bytes in [16 << 30, 10 << 40] {
                vpool.resize(bytes).await.expect("resized");
                assert_eq!(rdb.last_room(&vpool), Ok(vpool.reserve_bytes() / 2));
            }
        });
        run.expect("ends");
    }
}
