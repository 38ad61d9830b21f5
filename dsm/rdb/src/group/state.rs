//! What a replica has agreed on: the records of all pools and of the system, in one container.
//!
//! # Invariants
//!
//! * The index of the last entry that was applied is written with the records that the entry changes. So an entry is applied
//!   once, whenever the replica was stopped.
//! * A whole state that is brought from another replica gets a container of its own. It takes the place of the old one in one
//!   step, when it is complete.

use std::cell::Cell;

use daos_dsm_base::refusal::Refusal;
use daos_types::{KeyOrder, ObjectClass, ObjectId, ObjectType};
use daos_vos::{Error, Pool, Sealed};
use daos_xstream::{Env, Spawn, rpc::Status};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::{
    Batch, Room, Table,
    encoding::{decode, encode},
    store::{Change, Store},
};

/// Containers of whole states, by number.
const CONTAINERS: u128 = 0xda05_0000_0000_0000_0000_0001_0000_0000;
const APPLIED: &[u8] = b"applied";
/// Records that are written in one step while a whole state is taken over, and the bytes of their values, but for the last one.
const AT_ONCE: (usize, usize) = (256, 256 << 10);

/// A record of a whole state as it travels: object, key and value.
type Record = ([u8; 24], Vec<u8>, Vec<u8>);

/// The state of a replica.
pub struct State<E: Env> {
    store: Store<E>,
    applied: Cell<u64>,
}

fn container(number: u64) -> Uuid {
    Uuid::from_u128(CONTAINERS | u128::from(number))
}

fn object(caller: (u32, u64, u64)) -> ObjectId {
    ObjectId::new(ObjectType::KeyValue, KeyOrder::Lexical, KeyOrder::Hashed, ObjectClass(0), caller)
}

/// The object that says how far the state is.
fn progress() -> ObjectId {
    object((1, 0, 0))
}

/// The object that holds a table of a pool (nil: of the system), and what its keys begin with there.
pub fn place_of(pool: Uuid, table: Table) -> (ObjectId, Vec<u8>) {
    let (high, low) = pool.as_u64_pair();
    match table {
        Table::Main => (object((16, high, low)), Vec::new()),
        Table::PoolAttributes => (object((17, high, low)), Vec::new()),
        Table::Attributes(container) => (object((18, high, low)), container.as_bytes().to_vec()),
    }
}

/// The place of one record.
pub fn place_of_key(pool: Uuid, table: Table, key: &[u8]) -> (ObjectId, Vec<u8>) {
    let (object, prefix) = place_of(pool, table);
    (object, [&prefix[..], key].concat())
}

impl<E: Env> State<E> {
    /// Makes an empty state, as of `applied`.
    pub fn create(pool: &Pool<E>, number: u64, applied: u64) -> Result<Self, Error> {
        let state = Self { store: Store::create(pool, container(number))?, applied: Cell::new(0) };
        let _ = state.apply(&[], applied)?;
        Ok(state)
    }

    /// Opens the state of this number, and removes what is left of others.
    pub async fn open(pool: &Pool<E>, number: u64) -> Result<Self, Refusal> {
        for other in pool.containers()? {
            let is_state = other.as_u128() >> 32 == CONTAINERS >> 32;
            if is_state && other != container(number) {
                let _ = pool.container_destroy(other).await?;
            }
        }
        let store = Store::open(pool, container(number))?;
        let missing = || Refusal::new(Status::CORRUPT, "the metadata does not say how far it is");
        let applied = decode(&store.get(progress(), APPLIED)?.ok_or_else(missing)?)?;
        Ok(Self { store, applied: Cell::new(applied) })
    }

    /// The last entry that is in the state.
    pub fn applied(&self) -> u64 {
        self.applied.get()
    }

    /// Makes the changes of all entries up to `applied`.
    pub fn apply(&self, batches: &[(Uuid, Batch)], applied: u64) -> Result<Sealed, Error> {
        assert!(
            applied >= self.applied.get(),
            "the applied index never falls: {applied} after {}",
            self.applied.get()
        );
        let mut changes = Vec::new();
        for (pool, batch) in batches {
            for (table, key, value) in &batch.changes {
                let (object, key) = place_of_key(*pool, *table, key);
                changes.push(Change { object, key, value: value.clone() });
            }
        }
        changes.push(Change { object: progress(), key: APPLIED.to_vec(), value: Some(encode(&applied)) });
        let sealed = self.store.write(&changes)?;
        self.applied.set(applied);
        Ok(sealed)
    }

    /// See [`Session::check_room`](super::Session::check_room).
    pub fn check_room(&self, room: Room, log_bytes: u64) -> Result<(), Refusal> {
        // Any user can fill the log by overwriting something. That must not take the last room from the others.
        let (sixty_fourths, uncounted) = match room {
            Room::ToAdd => (24, 0),
            Room::ToOpenMany => (25, log_bytes),
            Room::ToAddLittle => (27, log_bytes),
            Room::ToOpen => (28, log_bytes),
            Room::ToRemove => (29, log_bytes),
        };
        let usage = self.store.pool().usage()?;
        let used = usage.arena_bytes - usage.arena_bytes_free;
        if used.saturating_sub(uncounted) <= usage.arena_bytes / 64 * sixty_fourths {
            return Ok(());
        }
        let text = format!(
            "the metadata of the system is full ({} MiB): remove containers, snapshots or attributes that nobody needs; \
             dmg pool list-quotas shows who holds how much",
            used >> 20
        );
        Err(Refusal::new(Status::NO_SPACE, text))
    }

    /// The records.
    pub fn store(&self) -> &Store<E> {
        &self.store
    }

    /// The whole state as it travels. Nothing may be applied meanwhile.
    pub async fn pack(&self) -> Result<Vec<u8>, Refusal> {
        let mut records: Vec<Record> = Vec::new();
        for object in self.store.objects()? {
            if object == progress() {
                continue;
            }
            let visit = |key: &[u8], value: &[u8]| {
                records.push((object.to_bytes(), key.to_vec(), value.to_vec()));
                Ok::<(), Refusal>(())
            };
            self.store.for_each(object, b"", visit).await?;
        }
        Ok(encode(&records))
    }

    /// Makes a state of what another replica has packed.
    pub async fn unpack(pool: &Pool<E>, number: u64, applied: u64, bytes: &[u8]) -> Result<Self, Refusal> {
        // What an attempt before a crash has left.
        pool.log_space().await?;
        let _ = pool.container_destroy(container(number)).await?;
        pool.log_space().await?;
        let state = Self::create(pool, number, applied)?;
        let records: Vec<Record> = decode(bytes)?;
        let bad = || Refusal::new(Status::CORRUPT, "a state that was brought has a record of no object");
        let mut rest = &records[..];
        while !rest.is_empty() {
            let mut bytes = 0;
            let fits = |(_, _, value): &&Record| {
                bytes += value.len();
                bytes <= AT_ONCE.1
            };
            let count = rest.iter().take(AT_ONCE.0).take_while(fits).count().max(1);
            let (some, later) = rest.split_at(count);
            rest = later;
            let change = |(object, key, value): &Record| {
                let object = ObjectId::from_bytes(object).ok_or_else(bad)?;
                Ok(Change { object, key: key.clone(), value: Some(value.clone()) })
            };
            let changes: Vec<Change> = some.iter().map(change).collect::<Result<_, Refusal>>()?;
            // A whole state may be longer than the vpool's log.
            while let Err(error) = state.store.write(&changes) {
                match error {
                    Error::LogFull => pool.log_space().await?,
                    other => return Err(other.into()),
                }
            }
            pool.env().scheduler().yield_now().await;
        }
        Ok(state)
    }

    /// Removes a state that is no longer in use.
    pub async fn remove(pool: &Pool<E>, number: u64) -> Result<(), Error> {
        pool.container_destroy(container(number)).await.map(drop)
    }
}

/// What an entry of the log says.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Proposal {
    /// The term in which it was proposed.
    pub term: u64,
    /// The number of its last batch, as the leader of that term counts them.
    pub number: u64,
    /// Pools (nil: the system) and their changes.
    pub batches: Vec<(Uuid, Batch)>,
}
