//! Which pools there are.
//!
//! # Invariant
//!
//! * A pool is there from the moment when all of it is, until its destruction begins. Whatever else there is of a pool is removed.
//! * A destroyed pool leaves a tombstone. Files of a pool without any record are [orphans](super::pools::Orphans), and stay.

use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet},
    rc::Rc,
};

use daos_dsm::{
    pool_map::{PoolMap, TargetId},
    rpc::{
        engine::Successor as Asking, machines::Machine, members::Event, node_keys::NodeEntry,
        users::UserEntry,
    },
};
use daos_dsm_base::refusal::Refusal;
use daos_dsm_rdb::{
    Batch, Rdb, Table,
    group::{NUMBERS, Session},
};
use daos_dsm_target::{Host, pool_directory};
use daos_xstream::{BLOCK_BYTES, Env, Media, OpenOptions, rpc::Status};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use uuid::Uuid;

use super::membership::Wish;
use crate::{
    pool_service::{FEATURE_LEVEL_KEY, ServiceConfig},
    records::{decode, encode},
};

/// Name of the file that says that a pool is complete, in its folder.
const MARKER: &str = "ready";
/// What the keys of pools begin with, among the records of the system.
const POOL: &[u8] = b"q ";
/// The same of the tombstones of pools.
const DESTROYED: &[u8] = b"destroyed ";
/// The same of engines. Their ranks follow, highest byte first.
pub(super) const ENGINE: &[u8] = b"e ";
/// The same of the storages that an administrator has given up, by UUID: none of them comes back.
const GIVEN_UP: &[u8] = b"g ";
/// The same of replicas that have taken the place of a lost one: [`Successor`].
const REPLICA: &[u8] = b"r ";
/// The same of engines that an administrator has excluded.
const EXCLUDED: &[u8] = b"x ";
/// The same of the storages, as release 0.1.0 has stored them. Only `pools/migration.rs` reads them.
pub(super) const STORAGES: &[u8] = b"s ";
/// The same of what an administrator wants of an engine.
const WISH: &[u8] = b"w ";
/// The same of the fault domains in which an engine has served last.
const FAULT_DOMAIN: &[u8] = b"d ";
/// The same of the machine on which an engine has run last.
const MACHINE: &[u8] = b"machine ";
/// The same of the bytes that an engine has last offered to pools.
const OFFER: &[u8] = b"o ";
/// The same of the incarnation of an engine that an administrator has stopped last.
const STOP: &[u8] = b"t ";
/// The same of the feature level with which an engine has joined last.
const ENGINE_FEATURES: &[u8] = b"f ";
/// The same of the pools that have lost something with the storage that a rank has given up last.
const LOSSES: &[u8] = b"losses ";
/// The same of users with keys: their numbers follow, highest byte first.
const USER: &[u8] = b"u ";
/// A node that was given a key, by its subject.
const KEYED_NODE: &[u8] = b"keyed node ";
/// What the keys of events begin with. Their numbers follow, highest byte first.
const EVENT: &[u8] = b"v ";

/// Where it is written down.
pub enum Register<E: Env> {
    /// On a development engine: a pool is a folder, and complete if a marker file is in it.
    Folders(E),
    /// In records that replicas agree on. Beside them [`engines`](Self::engines), once somebody has asked for these.
    Records(Session<E>, RefCell<Option<Ranks>>),
}

/// The storage that each rank belongs to.
type Ranks = Rc<BTreeMap<u32, Uuid>>;

/// What the record of a pool says.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Entry {
    is_complete: bool,
    targets: Vec<TargetId>,
}

/// Key of the number of replicas that the system was made with.
const REPLICAS: &[u8] = b"replicas";

/// Key of the repair delay in seconds, if one was set.
pub(super) const REPAIR_DELAY: &[u8] = b"property repair_delay";
pub(super) const RESYNC_RATE: &[u8] = b"property resync_rate";

/// A replica of the metadata that has taken the place of a lost one.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct Successor {
    number: u64,
    /// The start of the engine that has asked for the number.
    start: Uuid,
}

/// The number after which those come that take the place of a founder, in this generation.
fn first_number<E: Env>(session: &Session<E>, place: u32, replicas: u32) -> u64 {
    u64::from(place) + 1 + u64::from(replicas) * NUMBERS * session.generation()
}

/// Pools that are complete, and what there may be of others, with their targets.
pub type Pools = (Vec<Uuid>, Vec<(Uuid, Vec<TargetId>)>);

fn marker(pool: Uuid) -> String {
    format!("{}/{MARKER}", pool_directory(pool))
}

fn key(pool: Uuid) -> Vec<u8> {
    [POOL, pool.as_bytes()].concat()
}

fn tombstone(pool: Uuid) -> Vec<u8> {
    [DESTROYED, pool.as_bytes()].concat()
}

/// The records that a system has of the lone engine that it was.
pub fn founder(config: &ServiceConfig) -> Batch {
    let mut batch = Batch::default();
    batch.put(Table::Main, [ENGINE, &config.rank.to_be_bytes()].concat(), encode(&config.storage));
    batch.put(Table::Main, feature_key(None), encode(&config.feature_level()));
    batch
}

/// The same of one of its pools.
pub fn complete_pool(map: &PoolMap) -> Batch {
    let (mut batch, targets) = (Batch::default(), map.targets().iter().map(|target| target.id).collect());
    batch.put(Table::Main, key(map.pool()), encode(&Entry { is_complete: true, targets }));
    batch
}

fn feature_key(rank: Option<u32>) -> Vec<u8> {
    rank.map_or(FEATURE_LEVEL_KEY.to_vec(), |rank| [ENGINE_FEATURES, &rank.to_be_bytes()].concat())
}

impl<E: Env> Register<E> {
    /// What there is. Folders name no targets: they are this engine's.
    pub async fn pools(&self) -> Result<Pools, Refusal> {
        let (mut complete, mut others) = (Vec::new(), Vec::new());
        match self {
            Self::Folders(env) => {
                for name in env.media().list("pools").await? {
                    let Ok(pool) = Uuid::parse_str(&name) else { continue };
                    match env.media().list(&pool_directory(pool)).await?.iter().any(|file| file == MARKER) {
                        true => complete.push(pool),
                        false => others.push((pool, Vec::new())),
                    }
                }
            }
            Self::Records(session, _) => {
                for key in session.keys(Uuid::nil(), Table::Main, POOL)? {
                    let Some(bytes) = session.get(Uuid::nil(), Table::Main, &key)? else { continue };
                    let entry: Entry = decode(&bytes)?;
                    let pool = Uuid::from_slice(&key[POOL.len()..]).unwrap_or_default();
                    match entry.is_complete {
                        true => complete.push(pool),
                        false => others.push((pool, entry.targets)),
                    }
                }
            }
        }
        Ok((complete, others))
    }

    /// Opens the metadata of a pool. A folder has it in the vpool of the first target, which must be open.
    pub async fn open(&self, pool: Uuid) -> Result<Rdb<E>, Refusal> {
        match self {
            Self::Folders(env) => Rdb::open(&Host::of(env).await.target().vpool(pool)?),
            Self::Records(session, _) => Ok(Rdb::agreed(session.clone(), pool)),
        }
    }

    /// Makes the metadata of a new pool, empty.
    pub async fn create(&self, pool: Uuid) -> Result<Rdb<E>, Refusal> {
        match self {
            Self::Folders(env) => Rdb::create(&Host::of(env).await.target().vpool(pool)?),
            Self::Records(session, _) => {
                // An attempt to make it may have left some.
                session.clear(pool)?;
                Ok(Rdb::agreed(session.clone(), pool))
            }
        }
    }

    /// Notes that something of a pool will be on its targets, and that it is not complete.
    pub async fn begin(&self, map: &PoolMap) -> Result<(), Refusal> {
        self.put(map, false).await
    }

    /// Notes on which targets something of a pool may be that is complete.
    pub async fn note_targets(&self, map: &PoolMap) -> Result<(), Refusal> {
        self.put(map, true).await
    }

    /// Notes further xstreams on which something of a pool may be. The session settles it.
    pub fn note_also_on(&self, pool: Uuid, xstreams: Vec<TargetId>) -> Result<(), Refusal> {
        let Self::Records(session, _) = self else { return Ok(()) };
        let entry =
            Entry { is_complete: !self.is_left_over(pool), targets: self.with_earlier(pool, xstreams)? };
        let mut batch = Batch::default();
        batch.put(Table::Main, key(pool), encode(&entry));
        session.submit(Uuid::nil(), batch)
    }

    /// Notes that a pool is complete.
    pub async fn complete(&self, map: &PoolMap) -> Result<(), Refusal> {
        if let Self::Folders(env) = self {
            let options = OpenOptions {
                create_new: true,
                size: BLOCK_BYTES as u64,
                preallocate: false,
                ..OpenOptions::default()
            };
            env.media().open(&marker(map.pool()), options).await?;
        }
        self.put(map, true).await
    }

    /// Notes that a pool is there no more, although something of it still is.
    pub async fn revoke(&self, map: &PoolMap) -> Result<(), Refusal> {
        match self {
            Self::Folders(_) => self.revoke_folder(map.pool()).await,
            Self::Records(..) => {
                self.bury(map.pool(), map.targets().iter().map(|target| target.id).collect()).await
            }
        }
    }

    /// The same, of a pool whose map cannot be read.
    pub async fn revoke_folder(&self, pool: Uuid) -> Result<(), Refusal> {
        match self {
            Self::Folders(env) => Ok(env.media().remove(&marker(pool)).await?),
            Self::Records(..) => self.bury(pool, Vec::new()).await,
        }
    }

    /// Notes that an administrator has destroyed a pool, and further targets on which something of it may be.
    pub async fn bury(&self, pool: Uuid, targets: Vec<TargetId>) -> Result<(), Refusal> {
        let Self::Records(session, _) = self else { return Ok(()) };
        let entry = Entry { is_complete: false, targets: self.with_earlier(pool, targets)? };
        let mut batch = Batch::default();
        batch.put(Table::Main, key(pool), encode(&entry));
        batch.put(Table::Main, tombstone(pool), Vec::new());
        session.submit(Uuid::nil(), batch)?;
        session.settled().await
    }

    /// Whether a pool has a tombstone. Release 0.2.0 has stored none.
    pub fn is_buried(&self, pool: Uuid) -> bool {
        let Self::Records(session, _) = self else { return false };
        matches!(session.get(Uuid::nil(), Table::Main, &tombstone(pool)), Ok(Some(_)))
    }

    /// Forgets a pool of which nothing is left on any target.
    pub async fn forget(&self, pool: Uuid) -> Result<(), Refusal> {
        let Self::Records(session, _) = self else { return Ok(()) };
        session.clear(pool)?;
        let mut batch = Batch::default();
        batch.remove(Table::Main, key(pool));
        batch.put(Table::Main, tombstone(pool), Vec::new());
        session.submit(Uuid::nil(), batch)?;
        session.settled().await
    }

    /// The storage that each rank belongs to; nil: an empty one may take it.
    pub fn engines(&self) -> Result<Ranks, Refusal> {
        let Self::Records(_, known) = self else { return Ok(Ranks::default()) };
        if let Some(known) = &*known.borrow() {
            return Ok(known.clone());
        }
        let engines = Rc::new(self.by_rank(ENGINE)?);
        *known.borrow_mut() = Some(engines.clone());
        Ok(engines)
    }

    /// Writes into a batch that a rank belongs to a storage.
    fn put_engine(&self, rank: u32, storage: Uuid, batch: &mut Batch) {
        batch.put(Table::Main, [ENGINE, &rank.to_be_bytes()].concat(), encode(&storage));
        if let Self::Records(_, known) = self
            && let Some(known) = &mut *known.borrow_mut()
        {
            Rc::make_mut(known).insert(rank, storage);
        }
    }

    /// Gives up the storage of a rank. The session settles it.
    pub fn give_up(&self, rank: u32) -> Result<(), Refusal> {
        let Self::Records(session, _) = self else { return Ok(()) };
        let Some(storage) = self.engines()?.get(&rank).copied().filter(|storage| !storage.is_nil()) else {
            return Ok(());
        };
        let mut batch = Batch::default();
        batch.put(Table::Main, [GIVEN_UP, storage.as_bytes()].concat(), Vec::new());
        self.put_engine(rank, Uuid::nil(), &mut batch);
        session.submit(Uuid::nil(), batch)
    }

    /// The pools that have lost something with the storage that each rank has given up last. Release 0.2.0 has stored none.
    pub fn losses(&self) -> Result<BTreeMap<u32, BTreeSet<Uuid>>, Refusal> {
        self.by_rank(LOSSES)
    }

    /// Notes those of a rank. The session settles it.
    pub fn note_losses(&self, rank: u32, pools: &BTreeSet<Uuid>) -> Result<(), Refusal> {
        self.note_of_rank(LOSSES, rank, pools)
    }

    /// The number of a replica that takes the place of a lost one. Another start of its engine gets another one: the one before may have
    /// voted.
    pub async fn succeed(&self, asking: &Asking, replicas: u32) -> Result<u64, Refusal> {
        let Asking { rank, storage, life: start } = *asking;
        self.unless_removed(rank)?;
        let Self::Records(session, _) = self else { return Err(Status::NOT_LEADER.into()) };
        // One whose copy was left behind keeps the rest of its storage.
        if self.engines()?.get(&rank).is_some_and(|owner| !owner.is_nil() && *owner != storage) {
            let text = format!(
                "this storage is new, and rank {rank} belongs to another one; if that is lost, dmg system replace {rank} gives \
                 the rank to this one"
            );
            return Err(Refusal::new(Status::EXISTS, text));
        }
        let first = first_number(session, rank, replicas);
        let known = self.successor(session, rank)?.filter(|successor| successor.number >= first);
        if let Some(successor) = known.filter(|successor| successor.start == start) {
            session.settled().await?;
            return Ok(successor.number);
        }
        let last = known.map_or(first, |successor| successor.number);
        let successor = Successor { number: last + u64::from(replicas), start };
        let mut batch = Batch::default();
        batch.put(Table::Main, [REPLICA, &rank.to_be_bytes()].concat(), encode(&successor));
        session.submit(Uuid::nil(), batch)?;
        session.settled().await?;
        Ok(successor.number)
    }

    fn successor(&self, session: &Session<E>, rank: u32) -> Result<Option<Successor>, Refusal> {
        let bytes = session.get(Uuid::nil(), Table::Main, &[REPLICA, &rank.to_be_bytes()].concat())?;
        bytes.map(|bytes| decode(&bytes)).transpose()
    }

    /// The number of the replica that has taken the place of another one. Those of earlier generations were left behind.
    pub fn successor_at(&self, place: u32, replicas: u32) -> Result<Option<u64>, Refusal> {
        let Self::Records(session, _) = self else { return Ok(None) };
        let first = first_number(session, place, replicas);
        let number = self.successor(session, place)?.map(|successor| successor.number);
        Ok(number.filter(|number| *number >= first))
    }

    /// Refuses another number of replicas than the system was made with: nobody has made those that would be new.
    pub fn check_replicas(&self, count: u32) -> Result<(), Refusal> {
        let Self::Records(session, _) = self else { return Ok(()) };
        match session
            .get(Uuid::nil(), Table::Main, REPLICAS)?
            .map(|bytes| decode::<u32>(&bytes))
            .transpose()?
        {
            Some(known) if known != count => {
                let text = format!(
                    "mgmt_svc_replicas names {count} engines, and the system was made with {known}: use the list of before"
                );
                Err(Refusal::new(Status::INVALID, text))
            }
            Some(_) => Ok(()),
            None => {
                let mut batch = Batch::default();
                batch.put(Table::Main, REPLICAS.to_vec(), encode(&count));
                session.submit(Uuid::nil(), batch)
            }
        }
    }

    /// The rank of a storage. A new one gets one that was given up, or the next that is free, from `first` on. Drained ranks stay empty.
    pub async fn enrol(&self, storage: Uuid, first: u32) -> Result<u32, Refusal> {
        let engines = self.engines()?;
        let wishes = self.wishes()?;
        let is_drained = |rank: &u32| wishes.get(rank).is_some_and(|wish| wish.is_drained);
        let unused = self.first_unused_rank()?;
        let next = || {
            let given_up =
                engines.range(first..).find(|(rank, storage)| storage.is_nil() && !is_drained(rank));
            given_up.map_or(first.max(unused), |(rank, _)| *rank)
        };
        let rank = engines.iter().find(|(_, other)| **other == storage).map_or_else(next, |(rank, _)| *rank);
        self.claim(rank, storage).await?;
        Ok(rank)
    }

    /// Notes which storage a rank belongs to, or refuses: it belongs to another one.
    pub async fn claim(&self, rank: u32, storage: Uuid) -> Result<(), Refusal> {
        let Self::Records(session, _) = self else { return Ok(()) };
        let engines = self.engines()?;
        self.unless_removed(rank)?;
        let refuse = |text: String| Err(Refusal::new(Status::EXISTS, text));
        if session.get(Uuid::nil(), Table::Main, &[GIVEN_UP, storage.as_bytes()].concat())?.is_some() {
            return refuse(format!(
                "the storage {storage} was given up for lost; format it anew to use it again"
            ));
        }
        match engines.get(&rank) {
            Some(owner) if *owner == storage => return session.settled().await,
            Some(owner) if !owner.is_nil() => {
                return refuse(format!("rank {rank} belongs to the storage {owner}, not to {storage}"));
            }
            _ => {}
        }
        if let Some((other, _)) = engines.iter().find(|(_, owner)| **owner == storage) {
            return refuse(format!("the storage {storage} has rank {other}, not {rank}"));
        }
        let mut batch = Batch::default();
        self.put_engine(rank, storage, &mut batch);
        session.submit(Uuid::nil(), batch)?;
        session.settled().await
    }

    /// Engines that an administrator has excluded.
    pub fn excluded(&self) -> Result<BTreeSet<u32>, Refusal> {
        let Self::Records(session, _) = self else { return Ok(BTreeSet::new()) };
        let keys = session.keys(Uuid::nil(), Table::Main, EXCLUDED)?;
        let ranks =
            keys.iter().filter_map(|key| key[EXCLUDED.len()..].try_into().map(u32::from_be_bytes).ok());
        Ok(ranks.collect())
    }

    /// Notes that an engine is excluded, or is not. The session settles it.
    pub fn exclude(&self, rank: u32, is_out: bool) -> Result<(), Refusal> {
        let Self::Records(session, _) = self else { return Ok(()) };
        let (mut batch, key) = (Batch::default(), [EXCLUDED, &rank.to_be_bytes()].concat());
        match is_out {
            true => batch.put(Table::Main, key, Vec::new()),
            false => batch.remove(Table::Main, key),
        }
        session.submit(Uuid::nil(), batch)
    }

    /// What administrators want of engines.
    pub fn wishes(&self) -> Result<BTreeMap<u32, Wish>, Refusal> {
        self.by_rank(WISH)
    }

    /// Notes what an administrator wants of an engine. The session settles it.
    pub fn note_wish(&self, rank: u32, wish: Wish) -> Result<(), Refusal> {
        self.note_of_rank(WISH, rank, &wish)
    }

    /// The fault domains in which an engine has served last.
    pub fn fault_domain(&self, rank: u32) -> Result<Option<String>, Refusal> {
        let Self::Records(session, _) = self else { return Ok(None) };
        let bytes = session.get(Uuid::nil(), Table::Main, &[FAULT_DOMAIN, &rank.to_be_bytes()].concat())?;
        bytes.map(|bytes| decode(&bytes)).transpose()
    }

    /// Notes them, if that is news. The session settles it.
    pub fn note_fault_domain(&self, rank: u32, path: &str) -> Result<(), Refusal> {
        match self.fault_domain(rank)?.as_deref() == Some(path) {
            true => Ok(()),
            false => self.note_of_rank(FAULT_DOMAIN, rank, &path),
        }
    }

    /// The machines that engines have described, by rank.
    pub fn machines(&self) -> Result<BTreeMap<u32, Machine>, Refusal> {
        self.by_rank(MACHINE)
    }

    /// Notes the machine of an engine. The session settles it.
    pub fn note_machine(&self, machine: &Machine) -> Result<(), Refusal> {
        self.note_of_rank(MACHINE, machine.rank, machine)
    }

    /// Bytes that an engine has last offered to pools; 0 for no limit.
    pub fn offer(&self, rank: u32) -> Result<Option<u64>, Refusal> {
        let Self::Records(session, _) = self else { return Ok(None) };
        let bytes = session.get(Uuid::nil(), Table::Main, &[OFFER, &rank.to_be_bytes()].concat())?;
        bytes.map(|bytes| decode(&bytes)).transpose()
    }

    /// Notes them, if they have changed. The session settles it.
    pub fn note_offer(&self, rank: u32, bytes: u64) -> Result<(), Refusal> {
        match self.offer(rank)? == Some(bytes) {
            true => Ok(()),
            false => self.note_of_rank(OFFER, rank, &bytes),
        }
    }

    /// The feature level with which an engine has joined last; or, without a rank, that of the system.
    pub fn feature_level(&self, rank: Option<u32>) -> Result<Option<u32>, Refusal> {
        let Self::Records(session, _) = self else { return Ok(None) };
        session.get(Uuid::nil(), Table::Main, &feature_key(rank))?.map(|bytes| decode(&bytes)).transpose()
    }

    /// Notes it. The session settles it.
    pub fn note_feature_level(&self, rank: Option<u32>, level: u32) -> Result<(), Refusal> {
        let Self::Records(session, _) = self else { return Ok(()) };
        let mut batch = Batch::default();
        batch.put(Table::Main, feature_key(rank), encode(&level));
        session.submit(Uuid::nil(), batch)
    }

    /// The incarnation of an engine that an administrator has stopped last.
    pub fn stop(&self, rank: u32) -> Result<Option<Uuid>, Refusal> {
        let Self::Records(session, _) = self else { return Ok(None) };
        let bytes = session.get(Uuid::nil(), Table::Main, &[STOP, &rank.to_be_bytes()].concat())?;
        bytes.map(|bytes| decode(&bytes)).transpose()
    }

    /// Notes that this incarnation has to stop. The session settles it.
    pub fn note_stop(&self, rank: u32, life: Uuid) -> Result<(), Refusal> {
        self.note_of_rank(STOP, rank, &life)
    }

    /// The property with this key, if it is set.
    pub fn property(&self, key: &[u8]) -> Result<Option<u64>, Refusal> {
        let Self::Records(session, _) = self else { return Ok(None) };
        session.get(Uuid::nil(), Table::Main, key)?.map(|bytes| decode(&bytes)).transpose()
    }

    /// Sets or removes it. The session settles it.
    pub fn note_property(&self, key: &[u8], value: Option<u64>) -> Result<(), Refusal> {
        let Self::Records(session, _) = self else { return Ok(()) };
        let mut batch = Batch::default();
        match value {
            Some(value) => batch.put(Table::Main, key.to_vec(), encode(&value)),
            None => batch.remove(Table::Main, key.to_vec()),
        }
        session.submit(Uuid::nil(), batch)
    }

    pub(super) fn by_rank<T: DeserializeOwned>(&self, kind: &[u8]) -> Result<BTreeMap<u32, T>, Refusal> {
        let Self::Records(session, _) = self else { return Ok(BTreeMap::new()) };
        let mut records = BTreeMap::new();
        for key in session.keys(Uuid::nil(), Table::Main, kind)? {
            let rank = key[kind.len()..].try_into().map(u32::from_be_bytes);
            if let (Ok(rank), Some(known)) = (rank, session.get(Uuid::nil(), Table::Main, &key)?) {
                records.insert(rank, decode(&known)?);
            }
        }
        Ok(records)
    }

    fn note_of_rank(&self, kind: &[u8], rank: u32, record: &impl Serialize) -> Result<(), Refusal> {
        let Self::Records(session, _) = self else { return Ok(()) };
        let mut batch = Batch::default();
        batch.put(Table::Main, [kind, &rank.to_be_bytes()].concat(), encode(record));
        session.submit(Uuid::nil(), batch)
    }

    /// Users who were given keys, or whose keys were revoked.
    pub fn users(&self) -> Result<BTreeMap<u32, UserEntry>, Refusal> {
        let Self::Records(session, _) = self else { return Ok(BTreeMap::new()) };
        let mut users = BTreeMap::new();
        for key in session.keys(Uuid::nil(), Table::Main, USER)? {
            if let Some(bytes) = session.get(Uuid::nil(), Table::Main, &key)? {
                let user: UserEntry = decode(&bytes)?;
                users.insert(user.uid, user);
            }
        }
        Ok(users)
    }

    /// Notes what there is to know of a user. The session settles it.
    pub fn note_user(&self, user: &UserEntry) -> Result<(), Refusal> {
        let Self::Records(session, _) = self else { return Ok(()) };
        let mut batch = Batch::default();
        batch.put(Table::Main, [USER, &user.uid.to_be_bytes()].concat(), encode(user));
        session.submit(Uuid::nil(), batch)
    }

    /// Nodes that were given keys, by their subjects.
    pub fn nodes(&self) -> Result<BTreeMap<u32, NodeEntry>, Refusal> {
        self.by_rank(KEYED_NODE)
    }

    /// Notes what there is to know of a node. The session settles it.
    pub fn note_node(&self, node: &NodeEntry) -> Result<(), Refusal> {
        self.note_of_rank(KEYED_NODE, node.keys.uid, node)
    }

    /// The events that are kept, oldest first.
    pub fn events(&self) -> Result<Vec<Event>, Refusal> {
        let Self::Records(session, _) = self else { return Ok(Vec::new()) };
        let mut events = Vec::new();
        for key in session.keys(Uuid::nil(), Table::Main, EVENT)? {
            if let Some(bytes) = session.get(Uuid::nil(), Table::Main, &key)? {
                events.push(decode(&bytes)?);
            }
        }
        Ok(events)
    }

    /// Keeps an event, and another one no more. Who leads no more cannot: the next leader sees for himself.
    pub fn note(&self, event: &Event, forgotten: Option<&Event>) {
        let Self::Records(session, _) = self else { return };
        let key = |event: &Event| [EVENT, &event.number.to_be_bytes()].concat();
        let mut batch = Batch::default();
        batch.put(Table::Main, key(event), encode(event));
        if let Some(event) = forgotten {
            batch.remove(Table::Main, key(event));
        }
        let _ = session.submit(Uuid::nil(), batch);
    }

    /// Whether something may be left of a pool that is not there.
    pub fn is_left_over(&self, pool: Uuid) -> bool {
        let Self::Records(session, _) = self else { return false };
        let found = session.get(Uuid::nil(), Table::Main, &key(pool)).ok().flatten();
        found.and_then(|bytes| decode::<Entry>(&bytes).ok()).is_some_and(|entry| !entry.is_complete)
    }

    /// These targets of a pool, and all others on which an earlier attempt to make it may have left something.
    pub fn with_earlier(&self, pool: Uuid, mut targets: Vec<TargetId>) -> Result<Vec<TargetId>, Refusal> {
        let Self::Records(session, _) = self else { return Ok(targets) };
        if let Some(bytes) = session.get(Uuid::nil(), Table::Main, &key(pool))? {
            let known: Entry = decode(&bytes)?;
            targets.extend(known.targets);
            targets.sort_unstable();
            targets.dedup();
        }
        Ok(targets)
    }

    async fn put(&self, map: &PoolMap, is_complete: bool) -> Result<(), Refusal> {
        let Self::Records(session, _) = self else { return Ok(()) };
        let targets = map.targets().iter().map(|target| target.id).collect();
        let entry = Entry { is_complete, targets: self.with_earlier(map.pool(), targets)? };
        let mut batch = Batch::default();
        batch.put(Table::Main, key(map.pool()), encode(&entry));
        // An earlier attempt to make it has failed.
        if self.is_buried(map.pool()) {
            batch.remove(Table::Main, tombstone(map.pool()));
        }
        session.submit(Uuid::nil(), batch)?;
        session.settled().await
    }
}
