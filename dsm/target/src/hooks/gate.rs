//! The hook for a service module of a layer above: it may hold up requests about the keys of documents, and has a procedure of its own.
//!
//! # Invariants
//!
//! * A read passes the gate when it is served, and a change in the step that makes it. A transaction over several vpools passes in the
//!   step that takes its keys. What a [note](crate::hooks::uses) wants removed passes like the change of a client.
//! * No transaction waits at a gate while it holds a key. It is refused, and its client repeats it.
//! * A gate belongs to one opening of one vpool. It has its records before the vpool serves.

use std::{
    rc::{Rc, Weak},
    time::Duration,
};

use daos_dsm::rpc::{
    object::Open,
    target::{Advice, Question},
};
use daos_dsm_base::{refusal::Refusal, replication::mirroring::Work};
use daos_types::{Epoch, ObjectId, ObjectType};
use daos_vos::{Container, Error, Pool};
use daos_xstream::{
    Clock, Env,
    rpc::{Responder, Status},
    sync::Notify,
    timeout,
};
use uuid::Uuid;

use crate::{
    Handle, Target, misunderstood,
    object::settling::Part,
    own_object, own_values, put_own,
    transaction::{Phase, Transactions},
    vpool_table::VpoolTable,
};

/// How often a request that waits at a gate checks that its caller still waits.
const CALLER_CHECK: Duration = Duration::from_millis(250);
/// How long a snapshot waits for a gate before its client has to ask again.
const DRAIN_MAX: Duration = Duration::from_secs(10);

/// No engine gives a change an epoch that lies so many milliseconds before that of another engine's present.
const PAST_MS: u64 = 1000;

/// A read or a change of a document in a timed container.
#[derive(Clone, Copy, Debug)]
pub struct Access<'a> {
    /// The container.
    pub container: Uuid,
    /// The handle of the caller.
    pub handle: Uuid,
    /// The document.
    pub object: ObjectId,
    /// The dkey; empty for the list of dkeys, or for the document as a whole.
    pub dkey: &'a [u8],
    /// Whether it changes something.
    pub changes: bool,
}

/// What a module keeps for one vpool.
pub trait Gate<E: Env> {
    /// Whether an access may happen now. If not, the gate sees to it that it may soon.
    fn admits(&self, access: &Access<'_>) -> bool;

    /// Notified when an access that was held up may have become possible.
    fn opened(&self) -> &Notify;

    /// Gives the promise that `open` asks for, if it can. The read has passed the gate in this step, and no transaction holds its key.
    fn promise(&self, access: &Access<'_>, open: Open) -> bool;

    /// Ends the promise of this number early. There may be none.
    fn end_promise(&self, handle: Uuid, number: u64);

    /// The same for all promises of a use.
    fn end_promises_of(&self, handle: Uuid, user: u64);

    /// Answers a request of the procedure [`GATE`](daos_dsm::rpc::object_procedure::GATE), from a handle that is open.
    fn call(self: Rc<Self>, handle: &Handle<E>, body: &[u8], responder: Responder<E>);

    /// Ends when clients have stored all that they had kept back of a container. A snapshot follows.
    fn drain(self: Rc<Self>, container: Uuid) -> Work<()>;
}

/// A record that a gate has stored for a handle.
pub struct GateRecord {
    /// The container.
    pub container: Uuid,
    /// The handle.
    pub handle: Uuid,
    /// What the gate has stored.
    pub value: Vec<u8>,
}

/// Makes the gate of a vpool that has opened.
pub type MakeGate<E> = fn(GateHost<E>, Vec<GateRecord>) -> Rc<dyn Gate<E>>;

/// The module that makes gates, in the locals of an xstream.
pub struct Gates<E: Env>(pub MakeGate<E>);

/// What a gate may ask of its vpool.
pub struct GateHost<E: Env> {
    env: E,
    target: Weak<Target<E>>,
    transactions: Weak<Transactions>,
    pool: Uuid,
    is_new: bool,
}

/// Where the records of a gate are kept, by handle.
fn records() -> ObjectId {
    own_object(ObjectType::KeyValue, 6)
}

/// The records that one container holds.
async fn load_container<E: Env>(container: &Container<E>) -> Result<Vec<GateRecord>, Error> {
    let record = |(key, value): (Vec<u8>, Vec<u8>)| {
        let handle = Uuid::from_slice(&key)
            .map_err(|_| Error::Invalid("a stored lease session that makes no sense"))?;
        Ok(GateRecord { container: container.uuid(), handle, value })
    };
    own_values(container, records()).await?.into_iter().map(record).collect()
}

/// The records of a vpool that is being opened.
pub(crate) async fn load<E: Env>(vpool: &Pool<E>) -> Result<Vec<GateRecord>, Error> {
    use daos_xstream::Spawn;
    let mut all = Vec::new();
    for container in
        vpool.containers()?.into_iter().filter(|container| !daos_dsm_base::reserved::is_reserved(*container))
    {
        all.extend(load_container(&vpool.container_open(container)?).await?);
        if vpool.env().scheduler().should_yield() {
            vpool.env().scheduler().yield_now().await;
        }
    }
    Ok(all)
}

fn closed() -> Refusal {
    Refusal::new(Status::SHUTTING_DOWN, "the vpool was closed meanwhile")
}

impl<E: Env> GateHost<E> {
    /// The world of the xstream.
    pub fn env(&self) -> &E {
        &self.env
    }

    /// Whether the vpool had no container when it opened, so that no earlier opening has served a client.
    pub fn is_new(&self) -> bool {
        self.is_new
    }

    fn target(&self) -> Result<Rc<Target<E>>, Refusal> {
        self.target.upgrade().ok_or_else(closed)
    }

    /// Whether the vpool is the one that serves its clients now.
    pub fn is_in_service(&self) -> bool {
        let is_serving = self.transactions.upgrade().is_some_and(|own| own.check_serving().is_ok());
        is_serving
            && self.target().is_ok_and(|target| target.lease.is_in_service() && target.takes_requests())
    }

    /// Whether a transaction holds a dkey of a document, or with `None` any part of it.
    pub fn is_held(&self, container: Uuid, object: ObjectId, dkey: Option<&[u8]>) -> bool {
        let is_held = |own: Rc<Transactions>| {
            !own.holds.are_none() && own.holds.is_held(&(container, object, dkey.map(<[u8]>::to_vec)))
        };
        self.transactions.upgrade().is_none_or(is_held)
    }

    /// The version of this vpool's shard of a document: the epoch of its newest change. Each later change raises it.
    ///
    /// `None` if that is not certain. A change could get the same epoch, a transaction an earlier one, or a crash could take it back.
    pub async fn version(&self, container: Uuid, object: ObjectId) -> Option<Epoch> {
        let target = self.target().ok()?;
        let vpool = target.pools.vpool(self.pool).ok()?;
        let look = || {
            let newest = vpool.container_open(container)?.newest_change(object)?;
            let is_past = target.shared.epoch_now().is_ok_and(|now| now.0.saturating_sub(newest.0) > PAST_MS);
            let unsettled = target
                .pools
                .open
                .borrow()
                .get(&self.pool)
                .map(|own| own.settling.newest(container, object, Part::Object));
            let is_stored = unsettled.is_some_and(|sealed| vpool.is_persisted(sealed));
            let is_certain = is_past && is_stored && !self.is_held(container, object, None);
            Ok::<_, Error>((is_certain && newest > Epoch::ZERO).then_some(newest))
        };
        vpool.paged(look).await.ok()?
    }

    /// Does `work`, but drops it when the vpool closes.
    pub async fn run<T>(&self, work: impl Future<Output = Result<T, Refusal>>) -> Result<T, Refusal> {
        self.transactions.upgrade().ok_or_else(closed)?.run(work).await
    }

    /// Stores the record of a handle, or removes it. `value` is asked in the step of the change. Returns when that is on media.
    /// To be called within [`run`](Self::run).
    pub async fn store(
        &self,
        (container, handle): (Uuid, Uuid),
        value: impl Fn() -> Option<Vec<u8>>,
    ) -> Result<(), Refusal> {
        let target = self.target()?;
        let vpool = target.pools.vpool(self.pool)?;
        let put = || {
            let is_open = self.transactions.upgrade().is_some_and(|own| own.phase() != Phase::Closed);
            assert!(is_open, "a gate stores a record after its opening of the vpool has closed");
            let store = vpool.container_open(container)?;
            let (oldest, value) = (store.oldest_readable()?, value());
            Ok(store.reserved_transaction(|tx| {
                put_own(tx, records(), oldest, handle.as_bytes(), value.as_deref())
            })?)
        };
        let ((), sealed) = target.retries.with_room(&vpool, (self.pool, container), put).await?;
        Ok(vpool.persisted(sealed).await.map(drop)?)
    }

    /// Whether a handle is closed, so that no target serves it any more. With `evict` it is closed first.
    pub async fn is_closed(&self, (container, handle): (Uuid, Uuid), evict: bool) -> Result<bool, Refusal> {
        let question = match evict {
            true => Question::Evict { pool: self.pool, handle },
            false => Question::Closed { pool: self.pool, container, handles: vec![handle] },
        };
        match self.target()?.shared.ask(question).await {
            Ok(Advice::Granted) => Ok(true),
            Ok(Advice::Closed(closed)) => Ok(!closed.is_empty()),
            // The container was destroyed.
            Err(refusal) if refusal.status == Status::NOT_FOUND => Ok(true),
            other => Err(misunderstood(&other?)),
        }
    }
}

impl<E: Env> VpoolTable<E> {
    pub fn gate(&self, pool: Uuid) -> Option<Rc<dyn Gate<E>>> {
        self.open.borrow().get(&pool)?.gate.clone()
    }

    /// Whether the gate of a vpool admits an access.
    #[inline]
    pub fn admits(&self, pool: Uuid, access: &Access<'_>) -> bool {
        access.object.object_type() != ObjectType::Document
            || self.gate(pool).is_none_or(|gate| gate.admits(access))
    }

    /// Returns when an access that was held up is worth another try.
    pub async fn wait_at_gate(&self, pool: Uuid) {
        if let (Some(gate), clock) = (self.gate(pool), self.env.clock()) {
            let _ = timeout(clock, clock.now() + CALLER_CHECK, gate.opened().notified()).await;
        }
    }
}

impl<E: Env> Target<E> {
    /// The gate of a vpool that has opened, if the xstream has such a module.
    pub(crate) fn new_gate(
        &self,
        pool: Uuid,
        (vpool, transactions): (&Pool<E>, &Rc<Transactions>),
        records: Vec<GateRecord>,
    ) -> Option<Rc<dyn Gate<E>>> {
        let (env, transactions) = (self.env.clone(), Rc::downgrade(transactions));
        let is_new =
            vpool.containers().is_ok_and(|all| all.into_iter().all(daos_dsm_base::reserved::is_reserved));
        let host = GateHost { env, target: self.this.clone(), transactions, pool, is_new };
        self.env.locals().get::<Gates<E>>().map(|gates| (gates.0)(host, records))
    }

    /// Has clients store what they keep back of a container.
    pub(crate) async fn drain_gate(&self, pool: Uuid, container: Uuid) -> Result<(), Refusal> {
        self.lease.check_serves()?;
        let (own, clock) = (self.pools.transactions(pool)?, self.env.clock());
        let Some(gate) = self.pools.gate(pool) else { return Ok(()) };
        let drained = timeout(clock, clock.now() + DRAIN_MAX, gate.drain(container));
        let late = |_| Refusal::new(Status::TRY_AGAIN, "a mount has not stored its changes yet");
        own.run(async { drained.await.map_err(late) }).await
    }
}
