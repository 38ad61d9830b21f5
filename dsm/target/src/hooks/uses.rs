//! The hook for a service module of a layer above that knows which objects are in use, such as open files.
//!
//! DSM carries uses and notes in its requests. The module gives them their meaning, stores them, and limits them.
//!
//! # Invariants
//!
//! * A table belongs to one opening of one vpool. It is loaded before the vpool serves.
//! * The module hears of a change in the step that makes it.

use std::{
    pin::Pin,
    rc::{Rc, Weak},
};

use daos_dsm::rpc::{
    object::{FileOfEntry, Note, ObjectRequest, TransactPart, UseOf},
    target::{Advice, Answer, Order, Question},
};
use daos_dsm_base::refusal::Refusal;
use daos_types::{Epoch, ObjectId};
use daos_vos::{Batch, Error, Pool};
use daos_xstream::{Env, join_all, rpc::Status};
use uuid::Uuid;

use crate::{
    Access, Failed, Gate, Handle, Peers, Target,
    handles::handle_table::HandleTable,
    hosting::lease::Lease,
    misunderstood,
    object::{retries::Retries, settling::Part},
    shared::Shared,
    transaction::{Transactions, holds::hold_key},
    vpool_table::VpoolTable,
};
use daos_dsm::rpc::object::{Granted, Open};
use std::any::Any;

/// The most of one resource that may be held on one target.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Caps {
    /// By one container handle, which is one process or one mount.
    pub client: u64,
    /// By all handles of one user.
    pub user: u64,
    /// By everybody.
    pub total: u64,
}

/// How much open files may make one target hold, over all its pools.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OpenFileLimits {
    /// Open files. Each takes some hundred bytes.
    pub files: Caps,
    /// Bytes of notes about files that were removed or renamed while open.
    pub note_bytes: Caps,
}

impl Default for OpenFileLimits {
    fn default() -> Self {
        Self {
            files: Caps { client: 1 << 16, user: 1 << 20, total: 1 << 21 },
            note_bytes: Caps { client: 64 << 20, user: 256 << 20, total: 1 << 30 },
        }
    }
}

/// What the module keeps in memory for one opening of a vpool. It ends when that is closed.
pub trait UseTable {
    /// The vpool of this pool has opened.
    fn serve(self: Rc<Self>, pool: Uuid);

    /// Records of a document are read in this step.
    fn before_read(&self, container: Uuid, document: ObjectId, dkey: &[u8]);
}

/// Room for notes, until this is dropped.
pub type Reservation = Box<dyn Any>;
/// Work of the module that may wait.
pub type Chore<'a, T> = Pin<Box<dyn Future<Output = T> + 'a>>;
/// Stores the note of an object within a transaction, or removes it. The epoch is the oldest that can be written.
pub type PutNote = fn(&mut Batch<'_, '_, '_>, Epoch, ObjectId, Option<Note<'_>>) -> Result<(), Error>;
type MakeUses<E> = Box<dyn Fn(UseHost<E>) -> Rc<dyn Uses<E>>>;

/// The module, in the locals of an xstream. The services do not start without it.
pub struct UseModule<E: Env> {
    /// Makes its part of a new target.
    pub attach: MakeUses<E>,
    /// Writes its notes.
    pub put_note: PutNote,
}

/// What the module does for one target. `at` is a pool and a container.
pub trait Uses<E: Env> {
    /// The table of a new vpool.
    fn new_table(&self) -> Rc<dyn UseTable>;

    /// The table of a vpool that is being opened.
    fn load<'a>(&'a self, vpool: &'a Pool<E>) -> Chore<'a, Result<Rc<dyn UseTable>, Error>>;

    /// Stores uses in the background, for ever.
    fn run(self: Rc<Self>) -> Chore<'static, ()>;

    /// Stores what is left of a vpool that is being closed.
    fn close(&self, pool: Uuid) -> Chore<'_, ()>;

    /// Finishes what a restart or a failure has left. Called every few seconds.
    fn look_after(&self, pool: Uuid) -> Chore<'_, Result<(), Refusal>>;

    /// Forgets the notes of a container, durably, for a rollback.
    fn roll_back(&self, pool: Uuid, container: Uuid) -> Chore<'_, Result<(), Refusal>>;

    /// A container is being destroyed.
    fn container_destroyed(&self, pool: Uuid, container: Uuid);

    /// What the stored uses of a container weigh in its store. Readers make them, so no quota counts them.
    fn stored_bytes(&self, pool: Uuid, container: Uuid) -> u64;

    /// The target has learnt of a handle.
    fn handle_installed(&self, handle: &Handle<E>);

    /// A handle was closed.
    fn handle_revoked(&self, handle: Uuid);

    /// Begins a use, or ends some. Returns what the user is to know.
    fn change(&self, handle: &Handle<E>, procedure: u8, uses: &[UseOf]) -> Result<Vec<u8>, Failed>;

    /// The regular file that an entry with these akeys and values names.
    fn file_of<'a>(&self, entry: &mut dyn Iterator<Item = (&'a [u8], &'a [u8])>) -> Option<FileOfEntry>;

    /// Begins the use and gives the promise that a read of an entry asks for, as far as that is possible.
    fn grant(
        &self,
        handle: &Handle<E>,
        access: &Access<'_>,
        open: Open,
        file: Option<FileOfEntry>,
    ) -> Granted;

    /// Refuses a change that the uses of its object forbid.
    fn check(&self, at: (Uuid, Uuid), request: &ObjectRequest<'_>, leaves_note: bool) -> Result<(), Failed>;

    /// Checks the flags of a part whose other conditions hold.
    fn check_last(&self, at: (Uuid, Uuid), request: &ObjectRequest<'_>) -> Result<(), Refusal>;

    /// Begins and stores the uses of a transaction's [writers](TransactPart::writers), ahead of it in the log. They stay if it is refused.
    fn store_writers(&self, handle: &Handle<E>, parts: &[TransactPart<'_>]) -> Result<(), Failed>;

    /// Refuses a transaction within one vpool unless its notes have room and its uses can begin. Removes the stored uses that it ends,
    /// at the oldest epoch that can be written.
    fn admit(
        &self,
        handle: &Handle<E>,
        within: (&mut Batch<'_, '_, '_>, Epoch),
        parts: &[TransactPart<'_>],
    ) -> Result<(), Failed>;

    /// Takes room for the notes of a transaction over several vpools, or refuses it. `None`: it has no notes.
    fn reserve(&self, at: (Uuid, Uuid), parts: &[TransactPart<'_>]) -> Result<Option<Reservation>, Refusal>;

    /// These parts of a transaction were made, and their notes stored.
    fn made(&self, at: (Uuid, Uuid), parts: &[TransactPart<'_>]);

    /// Follows the flags of a transaction that was made within one vpool, and begins and ends its uses: now if it `is_new`, or else before.
    fn change_uses(&self, handle: &Handle<E>, parts: &[TransactPart<'_>], is_new: bool);
}

/// One opening of a vpool.
pub struct OpenVpool(Rc<Transactions>);

impl OpenVpool {
    /// Returns when no transaction holds any part of an object.
    pub async fn until_unheld(&self, container: Uuid, object: ObjectId) {
        self.0.holds.wait(&[hold_key(container, object, Part::Object)]).await;
    }

    /// Does `work`, but drops it when the vpool closes.
    pub fn run<T>(
        &self,
        work: impl Future<Output = Result<T, Refusal>>,
    ) -> impl Future<Output = Result<T, Refusal>> {
        self.0.run(work)
    }
}

/// What the module may ask of its target.
pub struct UseHost<E: Env> {
    pub(crate) env: E,
    pub(crate) shared: Rc<Shared<E>>,
    pub(crate) lease: Rc<Lease<E>>,
    pub(crate) pools: Rc<VpoolTable<E>>,
    pub(crate) handles: Rc<HandleTable<E>>,
    pub(crate) retries: Rc<Retries<E>>,
    /// For its transactions, which own the module.
    pub(crate) target: Weak<Target<E>>,
}

impl<E: Env> UseHost<E> {
    /// The world of the xstream.
    pub fn env(&self) -> &E {
        &self.env
    }

    /// The limits for all targets of the xstream together.
    pub fn limits(&self) -> OpenFileLimits {
        self.shared.open_files
    }

    /// The pools that are open here.
    pub fn pools(&self) -> Vec<Uuid> {
        self.pools.uuids()
    }

    /// Whether the vpool of a pool is open here.
    pub fn is_open(&self, pool: Uuid) -> bool {
        self.pools.open.borrow().contains_key(&pool)
    }

    /// The number of this target's vpool in a pool.
    pub fn ordinal(&self, pool: Uuid) -> Option<u32> {
        Some(self.target.upgrade()?.siblings.ordinal(pool))
    }

    /// The gate of a pool's vpool.
    pub fn gate(&self, pool: Uuid) -> Option<Rc<dyn Gate<E>>> {
        self.pools.gate(pool)
    }

    /// The store of a pool.
    pub fn vpool(&self, pool: Uuid) -> Result<Pool<E>, Refusal> {
        self.pools.vpool(pool)
    }

    /// The present opening of a pool's vpool.
    pub fn opening(&self, pool: Uuid) -> Result<OpenVpool, Refusal> {
        self.pools.transactions(pool).map(OpenVpool)
    }

    /// Refuses while the target starts, or the vpool recovers or closes.
    pub fn check_serving(&self, pool: Uuid) -> Result<(), Refusal> {
        self.lease.check_serves()?;
        self.pools.transactions(pool)?.check_serving()
    }

    /// Whether the target knows that a handle is open.
    pub fn knows(&self, handle: Uuid) -> bool {
        self.handles.get(handle).is_some()
    }

    /// Asks the services which of these handles are closed. `NOT_FOUND`: the container was destroyed.
    pub async fn closed_among(
        &self,
        (pool, container): (Uuid, Uuid),
        handles: Vec<Uuid>,
    ) -> Result<Vec<Uuid>, Refusal> {
        match self.shared.ask(Question::Closed { pool, container, handles }).await? {
            Advice::Closed(closed) => Ok(closed),
            other => Err(misunderstood(&other)),
        }
    }

    /// Makes a change that may lack room or pages, with as many attempts as it takes.
    pub async fn with_room(
        &self,
        vpool: &Pool<E>,
        pool: Uuid,
        work: &dyn Fn() -> Result<(), Failed>,
    ) -> Result<(), Refusal> {
        self.retries.with_room(vpool, (pool, None), work).await
    }

    /// The width of an array whose first shard is at `ordinal`. `None`: it was lost, alone or with its vpool.
    pub async fn width(
        &self,
        (pool, container): (Uuid, Uuid),
        ordinal: u32,
        array: ObjectId,
    ) -> Result<Option<u32>, Refusal> {
        let target = self.target.upgrade().ok_or_else(|| self.pools.absence(pool))?;
        let (siblings, order) = (&target.siblings, Order::Width { pool, container, array });
        let answer = match siblings.index_here(pool, ordinal) {
            _ if ordinal == siblings.ordinal(pool) => return target.width_of((pool, container), array).await,
            _ if self.pools.is_lost(pool, ordinal) => return Ok(None),
            Some(index) => Peers::new(&target.env).ask(index, order).await?,
            None => siblings.ask_far(pool, ordinal, order).await?,
        };
        match answer {
            Answer::Width(width) => Ok(width),
            other => Err(Refusal::new(Status::INTERNAL, format!("a vpool answered {other:?}"))),
        }
    }

    /// Has each vpool make its parts, durably and without holding keys. With `holds_snapshots`, snapshots wait for all of them.
    pub async fn carry(
        &self,
        (pool, container): (Uuid, Uuid),
        parts: &[TransactPart<'_>],
        holds_snapshots: bool,
    ) -> Result<(), Refusal> {
        let target = self.target.upgrade().ok_or_else(|| self.pools.absence(pool))?;
        let (epoch, own) = (target.shared.epoch_now()?, target.pools.transactions(pool)?);
        let _turn = holds_snapshots.then(|| own.under_way.begin(epoch));
        let is_there = |ordinal| target.siblings.has_target(pool, ordinal);
        let shares = Peers::new(&target.env).shares_of(parts, Uuid::nil(), (pool, container), is_there)?;
        let carry = |(ordinal, share)| target.decisions.carry_at(ordinal, share, epoch);
        for outcome in join_all(shares.into_iter().map(carry)).await {
            outcome?;
        }
        Ok(())
    }
}

impl<E: Env> VpoolTable<E> {
    pub fn table(&self, pool: Uuid) -> Result<Weak<dyn UseTable>, Refusal> {
        let table = self.open.borrow().get(&pool).map(|pool| Rc::downgrade(&pool.users));
        table.ok_or_else(|| self.absence(pool))
    }
}
