//! Extents that are written to the block tier ahead of the update that names them.
//!
//! A client that needs its updates made one after the other stages their data on all targets at once. Each update then costs a message.
//! The next one begins when this one is sealed, so that their flushes overlap.
//!
//! # Invariants
//!
//! * Staging changes nothing that can be read, and promises nothing. An update whose extent is gone pulls its data, or is refused.
//! * So a staged extent may be dropped at any time. That happens when its handle ends, when a write finds no space, and after [`KEPT_FOR`].
//! * An extent is only given to its handle, for its ticket and the same place of the same object. The connection may be another one:
//!   a client's data threads stage, and its main thread updates.

use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, BTreeSet},
    rc::{Rc, Weak},
    time::Duration,
};

use daos_dsm::rpc::{
    object::{ObjectRequest, Procedure, RecordKind},
    object_procedure::STAGED_FOR_HANDLE,
};
use daos_dsm_base::refusal::Refusal;
use daos_types::ObjectId;
use daos_xstream::{
    Class, Clock, Env, PeerId, Spawn, Time,
    rpc::{Responder, Status},
    sync::Notify,
    timeout,
};

use super::{
    Handle, ObjectService,
    change::answer,
    check_awaited,
    update::{self, Pulled},
};

/// How long an extent waits for its update. Encoded cells keep their region from repair meanwhile, and the encoder looks at an array 3 s
/// after its last write to the block tier.
const KEPT_FOR: Duration = Duration::from_secs(2);
const SWEEP_INTERVAL: Duration = Duration::from_millis(500);
/// Extents that one connection may have staged through one handle.
const STAGED_MAX: usize = 64;

/// Object, offset and length.
type Place = (ObjectId, u64, u64);

struct Staged {
    peer: PeerId,
    place: Place,
    data: Pulled,
    since: Time,
}

/// The staged extents of one handle, by ticket.
#[derive(Default)]
pub(crate) struct Staging {
    extents: RefCell<BTreeMap<u64, Staged>>,
    /// The same by the connection that has staged them, for its limit.
    tickets: RefCell<BTreeSet<(PeerId, u64)>>,
    is_swept: Cell<bool>,
    /// The updates that have taken their extent, and whether each is sealed.
    making: RefCell<BTreeMap<u64, bool>>,
    changed: Notify,
}

/// The update of a staged extent, until it is answered.
pub(super) struct Making<'a>(&'a Staging, u64);

impl Making<'_> {
    pub fn sealed(&self) {
        self.0.making.borrow_mut().insert(self.1, true);
        self.0.changed.notify_all();
    }
}

impl Drop for Making<'_> {
    fn drop(&mut self) {
        self.0.making.borrow_mut().remove(&self.1);
        self.0.changed.notify_all();
    }
}

/// Where an update writes, if it is of one extent.
fn place_of(request: &ObjectRequest<'_>) -> Option<Place> {
    let record = request.records().next().filter(|record| record.kind == RecordKind::Extent)?;
    (request.record_count() == 1).then_some((request.object(), record.offset, record.length))
}

impl Staging {
    /// The data of an update, if it was staged and is still there.
    pub(super) fn take(&self, ticket: u64, request: &ObjectRequest<'_>) -> Option<Pulled> {
        let staged = self.remove(ticket)?;
        debug_assert!(self.is_swept.get(), "no task would have dropped a staged extent");
        (place_of(request) == Some(staged.place)).then_some(staged.data)
    }

    /// Whether [`take`](Self::take) would find the data.
    pub(crate) fn has(&self, ticket: u64, request: &ObjectRequest<'_>) -> bool {
        self.extents.borrow().get(&ticket).is_some_and(|staged| place_of(request) == Some(staged.place))
    }

    pub(super) fn begin(&self, ticket: u64) -> Making<'_> {
        self.making.borrow_mut().insert(ticket, false);
        Making(self, ticket)
    }

    /// Waits until the update of a staged extent is sealed. False: nothing is known of it any more.
    async fn is_sealed(&self, ticket: u64) -> bool {
        loop {
            let making = self.making.borrow().get(&ticket).copied();
            match making {
                Some(true) => return true,
                None if !self.extents.borrow().contains_key(&ticket) => return false,
                _ => self.changed.notified().await,
            }
        }
    }

    /// Frees the blocks of all extents. Returns whether there were any.
    pub(crate) fn clear(&self) -> bool {
        self.tickets.take();
        !self.extents.take().is_empty()
    }

    fn insert(&self, ticket: u64, staged: Staged) {
        self.remove(ticket);
        self.tickets.borrow_mut().insert((staged.peer, ticket));
        self.extents.borrow_mut().insert(ticket, staged);
    }

    fn remove(&self, ticket: u64) -> Option<Staged> {
        let staged = self.extents.borrow_mut().remove(&ticket)?;
        self.tickets.borrow_mut().remove(&(staged.peer, ticket));
        Some(staged)
    }

    fn check_room(&self, peer: PeerId) -> Result<(), Refusal> {
        match self.tickets.borrow().range((peer, 0)..=(peer, u64::MAX)).count() < STAGED_MAX {
            true => Ok(()),
            false => Err(Refusal::new(Status::LIMIT_REACHED, "too many extents are staged")),
        }
    }
}

impl<E: Env> ObjectService<E> {
    /// Pulls the data of an update and writes it to the block tier, where it waits under `ticket`.
    pub(super) fn stage(&self, handle: &Rc<Handle<E>>, body: &[u8], ticket: u64, responder: Responder<E>) {
        let (service, handle, body) = (self.clone(), handle.clone(), body.to_vec());
        self.env.scheduler().spawn(Class::Foreground, "stage an extent", async move {
            match service.pull_and_keep(&handle, &body, ticket, &responder).await {
                Ok(()) => responder.reply(&[STAGED_FOR_HANDLE]),
                staged => answer(responder, staged),
            }
        });
    }

    /// See [`AWAIT_SEALED`](daos_dsm::rpc::object_procedure::AWAIT_SEALED).
    pub(super) fn await_sealed(&self, handle: &Rc<Handle<E>>, body: &[u8], responder: Responder<E>) {
        let Ok(ticket) = body.try_into().map(u64::from_le_bytes) else {
            return responder.fail(Status::INVALID, "this is no ticket");
        };
        let (env, handle) = (self.env.clone(), handle.clone());
        self.env.scheduler().spawn(Class::Foreground, "await a seal", async move {
            let sealed = handle.staging.is_sealed(ticket);
            let is_sealed = timeout(env.clock(), env.clock().now() + KEPT_FOR, sealed).await.unwrap_or(false);
            responder.reply(&[&[is_sealed.into()]]);
        });
    }

    async fn pull_and_keep(
        &self,
        handle: &Rc<Handle<E>>,
        body: &[u8],
        ticket: u64,
        responder: &Responder<E>,
    ) -> Result<(), Refusal> {
        let request = ObjectRequest::parse(Procedure::Update, body)?;
        let unfit = || Refusal::new(Status::INVALID, "only one extent for the block tier can be staged");
        let place = place_of(&request).filter(|_| request.is_bulk()).ok_or_else(unfit)?;
        handle.staging.check_room(responder.peer())?;
        let _room = self.target.room_to_write(responder, request.data_length()).await;
        let buffer = self.pull(handle, &request, responder).await?;
        let _queued = self.target.queue_write(request.data_length());
        // It does not wait for space: its update will.
        let vpool = handle.container.pool();
        if !handle.margin.admits(vpool, || request.room()) {
            return Err(Refusal::new(
                Status::TRY_AGAIN,
                "the vpool keeps its last room for gathered changes",
            ));
        }
        let _taken = handle.margin.taken(request.room());
        let data = update::store_large(vpool, &request, buffer, async || Ok(false)).await?;
        if data.bytes.is_some() {
            return Err(unfit());
        }
        check_awaited(&self.env, responder)?;
        handle.check_open().map_err(|(status, text)| Refusal::new(status, text))?;
        handle.staging.check_room(responder.peer())?;
        let staged = Staged { peer: responder.peer(), place, data, since: self.env.clock().now() };
        handle.staging.insert(ticket, staged);
        if !handle.staging.is_swept.replace(true) {
            let sweeping = sweep(self.env.clone(), Rc::downgrade(handle));
            self.env.scheduler().spawn(Class::Service, "drop staged extents", sweeping);
        }
        Ok(())
    }
}

/// Drops extents whose update has not come. Ends when none is staged.
async fn sweep<E: Env>(env: E, handle: Weak<Handle<E>>) {
    loop {
        env.clock().sleep_until(env.clock().now() + SWEEP_INTERVAL).await;
        let (Some(handle), now) = (handle.upgrade(), env.clock().now()) else { return };
        let mut extents = handle.staging.extents.borrow_mut();
        extents.retain(|_, staged| now.since(staged.since) < KEPT_FOR);
        handle.staging.tickets.borrow_mut().retain(|(_, ticket)| extents.contains_key(ticket));
        if extents.is_empty() {
            return handle.staging.is_swept.set(false);
        }
    }
}
