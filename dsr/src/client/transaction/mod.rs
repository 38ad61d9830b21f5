//! Optimistic transactions in timed containers.
//!
//! A read first has the targets watch its keys. Changes wait in the client. The commit sends them with the condition that all watches are intact.
//!
//! # Invariants
//!
//! * A read returns only if all watches were intact after it. So everything that a transaction has read was true at one moment.
//! * All its addresses come from one pool map. A newer map is a conflict.
//! * A transaction that has lost a change cannot be committed.

mod changes;

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    ops::Range,
    time::Duration,
};

use daos_dsm::rpc::object::{TRANSACT_BYTES_MAX, TRANSACT_PARTS_MAX, Watch, Watched};
use daos_types::{ObjectId, ObjectType};
use daos_xstream::{Bug, Clock, Env, Rng, boxed, rpc::Status};

use self::changes::Pending;
use super::{Container, DsrError, ObjectAddress, TargetObjects, all, index, object::Object};
use crate::class::Family;

/// The longest pause before the first restart. It doubles with each further one, up to the limit.
const PAUSE_FIRST: Duration = Duration::from_micros(500);
const PAUSE_MAX: Duration = Duration::from_millis(250);
/// How long a transaction is restarted, where that is done for its caller.
pub const RESTARTS_FOR: Duration = Duration::from_secs(60);

/// What a read is about.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ReadScope<'a> {
    /// The whole object: a listing, or a size.
    Object,
    /// A key of a key-value store, or a distribution key with all below it.
    Key(&'a [u8]),
    /// Bytes of an array.
    Bytes(Range<u64>),
    /// The [shape](super::ArrayShape) of an array.
    Shape,
}

/// How far a transaction has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum TransactionState {
    /// It takes reads and changes.
    Open,
    /// Its commit is under way, or nobody has waited for the end of that.
    Committing,
    /// All its changes are made.
    Committed,
    /// Somebody has changed what it has read. It has changed nothing.
    Conflicted,
    /// A change or the commit has failed. That error says whether it may have been made.
    Failed,
    /// It was given up.
    Aborted,
}

/// A shard by its ordinal, and what is watched there.
type Place = (u32, ObjectId, Watched);

/// A change that is being prepared. Unless it is [done](Self::done), its transaction fails.
#[must_use = "to drop it fails the transaction"]
pub struct Changing<'a, E: Env> {
    transaction: &'a Transaction<E>,
    is_done: bool,
}

impl<E: Env> Changing<'_, E> {
    /// The transaction has all of the change, or its caller knows that it was not meant to.
    pub fn done(mut self) {
        self.is_done = true;
    }
}

impl<E: Env> Drop for Changing<'_, E> {
    fn drop(&mut self) {
        self.transaction.changing.update(|count| count - 1);
        if !self.is_done {
            self.transaction.end_as(TransactionState::Failed);
        }
    }
}

/// One attempt of a transaction.
pub struct Transaction<E: Env> {
    targets: Container<E>,
    state: Cell<TransactionState>,
    restarts: u32,
    map_version: Cell<Option<u32>>,
    stamps: RefCell<BTreeMap<Place, u64>>,
    /// How many changes are being prepared.
    changing: Cell<u32>,
    pending: RefCell<Pending>,
}

fn too_large(message: String) -> DsrError {
    DsrError::Target { status: Status::TOO_LARGE.0, message, in_doubt: false }
}

impl<E: Env> Transaction<E> {
    /// Begins one. No request is made.
    pub fn begin(targets: &Container<E>) -> Result<Self, DsrError> {
        match targets.is_timed() {
            true => Ok(Self::new(targets, 0)),
            false => Err(DsrError::Invalid(
                "optimistic transactions need a timed container; in a transactional one, write in an epoch and commit it"
                    .to_owned(),
            )),
        }
    }

    fn new(targets: &Container<E>, restarts: u32) -> Self {
        let (map_version, stamps, changing, pending) = Default::default();
        let state = Cell::new(TransactionState::Open);
        Self { targets: targets.clone(), state, restarts, map_version, stamps, changing, pending }
    }

    /// Calls `work` and commits. After a conflict it does both again, for a minute at most.
    pub async fn run<R>(
        targets: &Container<E>,
        mut work: impl AsyncFnMut(&Self) -> Result<R, DsrError>,
    ) -> Result<R, DsrError> {
        let mut transaction = Self::begin(targets)?;
        let mut patience = transaction.patience();
        loop {
            let attempt = async {
                let result = work(&transaction).await?;
                transaction.commit().await.map(|()| result)
            };
            match attempt.await {
                Err(DsrError::Conflict) if patience() => transaction = transaction.restarted().await,
                done => return done,
            }
        }
    }

    /// Tells, whenever it is called, whether a loop that begins now should still restart.
    pub fn patience(&self) -> impl FnMut() -> bool + use<E> {
        let env = self.targets.io().env().clone();
        let end = env.clock().now() + RESTARTS_FOR;
        move || env.clock().now() < end
    }

    /// Gives this attempt up, and returns the next one. A random pause comes first, so that rivals do not meet again.
    #[boxed]
    pub async fn restarted(&self) -> Self {
        self.abort();
        let env = self.targets.io().env();
        let longest = PAUSE_FIRST.saturating_mul(1 << self.restarts.min(16)).min(PAUSE_MAX);
        let pause = Duration::from_nanos(env.rng().next_u64() % longest.as_nanos() as u64);
        env.clock().sleep_until(env.clock().now() + pause).await;
        Self::new(&self.targets, self.restarts.saturating_add(1))
    }

    /// How far it has come.
    pub fn state(&self) -> TransactionState {
        self.state.get()
    }

    /// Drops its changes, unless its commit has begun.
    pub fn abort(&self) {
        self.end_as(TransactionState::Aborted);
    }

    /// Keeps it from being committed while a change is prepared, and for good if that fails.
    pub fn changing(&self) -> Changing<'_, E> {
        self.changing.update(|count| count + 1);
        Changing { transaction: self, is_done: false }
    }

    fn end_as(&self, state: TransactionState) {
        if self.state.get() == TransactionState::Open {
            self.state.set(state);
            self.pending.take();
        }
    }

    fn check_open(&self) -> Result<(), DsrError> {
        let what = match self.state.get() {
            TransactionState::Open => return Ok(()),
            TransactionState::Conflicted => return Err(DsrError::Conflict),
            TransactionState::Committing | TransactionState::Committed => "was committed",
            TransactionState::Failed => "has failed",
            TransactionState::Aborted => "was given up",
        };
        Err(DsrError::Invalid(format!("the transaction {what}: begin a new one")))
    }

    fn conflict(&self) -> DsrError {
        self.end_as(TransactionState::Conflicted);
        DsrError::Conflict
    }

    /// The error for the caller.
    fn judged(&self, error: DsrError) -> DsrError {
        match matches!(error, DsrError::StaleMap { .. }) || error.is_one_of(&[Status::CHANGED]) {
            true => self.conflict(),
            false => error,
        }
    }

    fn check_map(&self, at: ObjectAddress) -> Result<(), DsrError> {
        match self.map_version.replace(Some(at.map_version)) {
            Some(version) if version != at.map_version => Err(self.conflict()),
            _ => Ok(()),
        }
    }

    fn check_count(&self, more: usize) -> Result<(), DsrError> {
        match self.stamps.borrow().len() + self.pending.borrow().count() + more > TRANSACT_PARTS_MAX {
            true => {
                Err(too_large(format!("a transaction has at most {TRANSACT_PARTS_MAX} reads and changes")))
            }
            false => Ok(()),
        }
    }

    fn open(&self, id: ObjectId, wanted: ObjectType) -> Result<Object<Container<E>>, DsrError> {
        let object = Object::open(&self.targets, id, wanted)?;
        match wanted == ObjectType::KeyValue && object.family() == Family::Dynamic {
            true => Err(DsrError::Invalid(
                "a key-value store of a class DYN_… cannot take part in a transaction".to_owned(),
            )),
            false => Ok(object),
        }
    }

    /// Awaits `read`, which reads the newest state of `scope` and has not been polled yet. It does not see this transaction's changes.
    pub async fn read<R, X: From<DsrError>>(
        &self,
        object: ObjectId,
        scope: ReadScope<'_>,
        read: impl Future<Output = Result<R, X>>,
    ) -> Result<R, X> {
        self.watch(object, &|object| shards_of(object, &scope)).await?;
        let found = read.await?;
        self.check_watches().await?;
        Ok(found)
    }

    #[boxed]
    async fn watch(
        &self,
        id: ObjectId,
        scope: &dyn Fn(&Object<Container<E>>) -> Scope,
    ) -> Result<(), DsrError> {
        self.check_open()?;
        let object = self.open(id, id.object_type())?;
        let watch_all = async || {
            let (shards, watched) = scope(&object)?;
            let place = |at: &ObjectAddress| (at.ordinal, at.object, watched.clone());
            let is_new = |at: &ObjectAddress| !self.stamps.borrow().contains_key(&place(at));
            let shards: Vec<_> = shards.into_iter().filter(is_new).collect();
            self.check_count(shards.len())?;
            // More could push its own first watches out of a target, with each attempt.
            let bytes_of = |watched: &Watched| watched.key().map_or(0, <[u8]>::len);
            let bytes: usize = self.stamps.borrow().keys().map(|(_, _, watched)| bytes_of(watched)).sum();
            if bytes + shards.len() * bytes_of(&watched) > TRANSACT_BYTES_MAX {
                return Err(too_large(format!(
                    "a transaction reads at most {TRANSACT_BYTES_MAX} bytes of keys"
                )));
            }
            let stamps = all(shards.iter().map(|at| self.targets.io().begin_watch(*at, &watched)).collect());
            let stamps = stamps.await.into_iter().collect::<Result<Vec<_>, _>>()?;
            for (at, stamp) in shards.iter().zip(stamps) {
                self.check_map(*at)?;
                // Another read may have been faster. Its watch is the older one.
                self.stamps.borrow_mut().entry(place(at)).or_insert(stamp);
            }
            Ok(())
        };
        object.repeat(watch_all).await
    }

    #[boxed]
    async fn check_watches(&self) -> Result<(), DsrError> {
        if self.targets.planted(Bug::UncheckedRead) {
            return Ok(());
        }
        let mut by_target: BTreeMap<u32, (ObjectAddress, Vec<u64>)> = BTreeMap::new();
        for (watched, stamp) in self.stamps.borrow().iter() {
            by_target.entry(watched.0).or_insert((self.address(watched), Vec::new())).1.push(*stamp);
        }
        let checks = by_target.values().map(|(at, stamps)| self.targets.io().check_watches(*at, stamps));
        let checked: Result<(), _> = all(checks.collect()).await.into_iter().collect();
        checked.map_err(|error| self.judged(error.into()))
    }

    fn address(&self, &(ordinal, object, _): &Place) -> ObjectAddress {
        let map_version = self.map_version.get().expect("a watch comes with a map");
        ObjectAddress { ordinal, map_version, object }
    }

    /// Makes all its changes, or fails with [`DsrError::Conflict`] and makes none. After other errors either may have happened.
    #[boxed]
    pub async fn commit(&self) -> Result<(), DsrError> {
        self.check_open()?;
        if self.changing.get() > 0 {
            return Err(DsrError::Invalid(
                "a change of the transaction is still under way: wait for it".to_owned(),
            ));
        }
        self.state.set(TransactionState::Committing);
        let (pending, stamps) = (self.pending.take(), self.stamps.borrow().clone());
        let watches: Vec<_> = stamps
            .iter()
            .map(|(watched, stamp)| (self.address(watched), Watch::new(&watched.2, *stamp)))
            .collect();
        let sent = Box::pin(pending.send(&self.targets, &watches)).await.map_err(|error| self.judged(error));
        self.state.set(match sent {
            Ok(()) => TransactionState::Committed,
            Err(DsrError::Conflict) => TransactionState::Conflicted,
            Err(_) => TransactionState::Failed,
        });
        sent
    }
}

/// The shards that a read concerns, and what is watched on each.
type Scope = Result<(Vec<ObjectAddress>, Watched), DsrError>;

fn shards_of<E: Env>(object: &Object<Container<E>>, scope: &ReadScope<'_>) -> Scope {
    let (striping, is_array) = (object.striping(), object.id().object_type() == ObjectType::Array);
    Ok(match scope {
        ReadScope::Object => (object.shards(0..striping.shards())?, Watched::Shard),
        ReadScope::Key(key) if !is_array => (vec![object.shard_of_key(key)?], Watched::Key(key.to_vec())),
        ReadScope::Bytes(range) if is_array => {
            (object.shards(striping.shards_of(range.clone(), striping.shards()))?, Watched::Shard)
        }
        ReadScope::Shape if is_array => {
            (vec![index::beside(object)?], Watched::Key(index::shape_key(object.id())))
        }
        _ => return Err(DsrError::Invalid(format!("object {} has no such part", object.id()))),
    })
}
