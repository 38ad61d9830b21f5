//! Objects of one target.
//!
//! # Invariants
//!
//! * Every request is checked against the handle that the service told of: container, capabilities, held epoch.
//! * What comes inline and needs no media is answered within the call: no task, and no allocation for up to a few records.
//! * A request that waited checks its handle again before it changes anything: a discard that ran meanwhile must not be
//!   followed by a write that it should have removed. And it checks that its caller still waits: who has given up may have
//!   written something newer in the same place.
//! * A request that needs an absent page of the heap waits in a task while that is loaded, and is checked again afterwards.
//! * In a timed container the target gives the epoch, and no answer rests on what a crash could take back.

use std::rc::Rc;

use daos_dsm::{
    access::Capabilities,
    rpc::{
        Malformed,
        object::{EPOCH_NOW, ObjectRequest, Procedure, RecordKind, flags},
        object_procedure,
    },
};
use daos_dsm_base::refusal::{Refusal, vos_status};
use daos_types::Epoch;
use daos_vos::{Error, Sealed};
use daos_xstream::{
    Bug, Class, Clock, Env, Spawn,
    rpc::{Responder, Status},
};
use uuid::Uuid;

use self::settling::{Part, Settling};
use super::{
    Access, Handle, Target,
    transaction::{
        Transactions,
        holds::{HoldKey, hold_key},
        watches::to_hold,
    },
};

mod arriving;
mod change;
mod differences;
mod enumerate;
mod fetch;
pub mod in_use;
mod keys;
mod lists;
mod opening;
mod pieces;
mod reading;
pub mod retries;
mod scans;
pub mod settling;
mod staging;
mod transacting;
pub(super) mod update;
mod watching;
mod width;

pub use change::Failed;
use pieces::Window;
pub(super) use scans::Scans;
pub(super) use staging::Staging;
pub(super) use watching::watch_of;
pub use width::UNSETTLED_WIDTH;

/// The object I/O of one target.
pub(super) struct ObjectService<E: Env> {
    pub env: E,
    pub target: Rc<Target<E>>,
}

impl<E: Env> Clone for ObjectService<E> {
    fn clone(&self) -> Self {
        Self { env: self.env.clone(), target: self.target.clone() }
    }
}

const NOT_HELD: &str = "the handle does not hold that epoch";

/// A request that has to wait for something, with a copy of its body.
pub(super) struct Waiting<E: Env> {
    pub procedure: u8,
    pub body: Vec<u8>,
    pub responder: Responder<E>,
}

impl<E: Env> ObjectService<E> {
    /// A write to an epoch that its handle has flushed: the service must know before it is made.
    fn announce(&self, handle: Rc<Handle<E>>, epoch: Epoch, waiting: Waiting<E>) {
        let service = self.clone();
        self.env.scheduler().spawn(Class::Foreground, "write after a flush", async move {
            let Waiting { procedure, body, responder } = waiting;
            let announced = service.target.shared.announce(&handle, epoch, responder.deadline()).await;
            match announced.and_then(|()| check_awaited(&service.env, &responder)) {
                Ok(()) => service.serve(&handle, procedure, &body, responder),
                Err(refusal) => responder.fail(refusal.status, &refusal.message),
            }
        });
    }

    /// A write below what its handle holds, as far as this target knows. A former leader may have said so of a hold that was never made.
    fn doubt_hold(&self, handle: Uuid, epoch: Epoch, waiting: Waiting<E>) {
        let service = self.clone();
        self.env.scheduler().spawn(Class::Service, "ask for a hold", async move {
            let Waiting { procedure, body, responder } = waiting;
            match service.handle_wanted(handle, &responder).await {
                Ok(known) if known.holds(epoch) => service.serve(&known, procedure, &body, responder),
                Ok(_) => responder.fail(Status::BAD_EPOCH, NOT_HELD),
                Err(refusal) => responder.fail(refusal.status, &refusal.message),
            }
        });
    }

    /// A request about a key that a transaction holds: it sees all of it, or nothing.
    fn wait_for(&self, handle: Rc<Handle<E>>, keys: Vec<HoldKey>, waiting: Waiting<E>) {
        let service = self.clone();
        self.env.scheduler().spawn(Class::Foreground, "wait for a transaction", async move {
            let Waiting { procedure, body, responder } = waiting;
            handle.transactions.holds.wait_as(&service.env, &responder, &keys).await;
            match check_awaited(&service.env, &responder) {
                Ok(()) => service.serve(&handle, procedure, &body, responder),
                Err(refusal) => responder.fail(refusal.status, &refusal.message),
            }
        });
    }

    /// A read that the gate holds up.
    fn wait_at_gate(&self, handle: Rc<Handle<E>>, waiting: Waiting<E>) {
        let service = self.clone();
        self.env.scheduler().spawn(Class::Foreground, "wait at the gate", async move {
            let Waiting { procedure, body, responder } = waiting;
            service.target.pools.wait_at_gate(handle.pool).await;
            match check_awaited(&service.env, &responder).and_then(|()| service.target.lease.check()) {
                Ok(()) => service.serve(&handle, procedure, &body, responder),
                Err(refusal) => responder.fail(refusal.status, &refusal.message),
            }
        });
    }

    /// Hands a request to the gate of the vpool.
    fn call_gate(&self, handle: &Handle<E>, body: &[u8], responder: Responder<E>) {
        let checked = check_permitted(handle, &responder, Capabilities::READ)
            .and_then(|()| transacting::unless_transactional(handle));
        match (checked, self.target.pools.gate(handle.pool)) {
            (Err(refusal), _) => responder.fail(refusal.status, &refusal.message),
            (Ok(()), Some(gate)) => gate.call(handle, body, responder),
            (Ok(()), None) => responder.fail(Status::NO_SUCH_PROCEDURE, ""),
        }
    }

    /// Serves a request whose handle the target knows.
    pub fn serve(&self, handle: &Rc<Handle<E>>, procedure: u8, body: &[u8], responder: Responder<E>) {
        let (mut proper, mut ticket) = (body, None);
        let kind = match procedure {
            object_procedure::UPDATE => Procedure::Update,
            object_procedure::STAGE
            | object_procedure::UPDATE_STAGED
            | object_procedure::UPDATE_IF_STAGED => {
                let Some((update, last)) = body.split_last_chunk() else {
                    return responder.fail(Status::INVALID, "shorter than its ticket");
                };
                (proper, ticket) = (update, Some(u64::from_le_bytes(*last)));
                Procedure::Update
            }
            object_procedure::FETCH => Procedure::Fetch,
            object_procedure::PUNCH => Procedure::Punch,
            object_procedure::QUERY => Procedure::Query,
            object_procedure::ENUMERATE => return self.enumerate(handle, body, Window::Message, responder),
            object_procedure::LIST_PIECE => return self.list_piece(handle, body, responder),
            object_procedure::LIST_PIECE_BULK => {
                return self.pull_request(handle, object_procedure::LIST_PIECE, body, responder);
            }
            object_procedure::AWAIT_SEALED => return self.await_sealed(handle, body, responder),
            object_procedure::LONG_READ => return self.long_read(handle, body, responder),
            object_procedure::TRANSACT => return self.transact(handle, body, responder),
            object_procedure::OPEN => return self.open(handle, body, responder),
            object_procedure::FETCH_KEYS => return self.fetch_keys(handle, body, responder),
            object_procedure::GATE => return self.call_gate(handle, body, responder),
            object_procedure::REPORT => return self.take_report(handle, body, responder),
            object_procedure::BEGIN_USE | object_procedure::END_USE => {
                return self.change_use(handle, procedure, body, responder);
            }
            object_procedure::WATCH | object_procedure::CHECK_WATCHES => {
                return self.watch(handle, procedure, body, responder);
            }
            object_procedure::CHANGED_NAMES | object_procedure::DIFFERENCES => {
                return self.compare(handle, procedure, body, Window::Message, responder);
            }
            _ => return responder.fail(Status::NO_SUCH_PROCEDURE, ""),
        };
        let request = match ObjectRequest::parse(kind, proper) {
            Ok(request) => request,
            Err(Malformed(text)) => return responder.fail(Status::INVALID, text),
        };
        let changes = matches!(kind, Procedure::Update | Procedure::Punch);
        if changes && !handle.holds(request.epoch()) && self.target.shared.links.borrow().is_some() {
            let waiting = Waiting { procedure, body: body.to_vec(), responder };
            return self.doubt_hold(handle.uuid, request.epoch(), waiting);
        }
        if let Err(refusal) = check(handle, &responder, &request, changes) {
            return responder.fail(refusal.status, &refusal.message);
        }
        if changes && handle.is_flushed(request.epoch()) {
            let waiting = Waiting { procedure, body: body.to_vec(), responder };
            return self.announce(handle.clone(), request.epoch(), waiting);
        }
        if handle.is_timed() && !handle.transactions.holds.are_none() {
            let keys = held_by(handle, kind, &request);
            if keys.iter().any(|key| handle.transactions.holds.is_held(key)) {
                let waiting = Waiting { procedure, body: body.to_vec(), responder };
                return self.wait_for(handle.clone(), keys, waiting);
            }
        }
        if !changes
            && handle.is_timed()
            && !self
                .target
                .pools
                .admits(handle.pool, &access_of(handle.container_uuid, handle.uuid, &request, false))
        {
            return self.wait_at_gate(handle.clone(), Waiting { procedure, body: body.to_vec(), responder });
        }
        if let (object_procedure::STAGE, Some(ticket)) = (procedure, ticket) {
            return self.stage(handle, proper, ticket, responder);
        }
        match kind {
            Procedure::Update if request.is_bulk() => {
                let may_pull = procedure != object_procedure::UPDATE_IF_STAGED;
                self.update_by_bulk(handle, proper, (ticket, may_pull), responder);
            }
            Procedure::Fetch => self.begin_fetch(handle, &request, body, responder),
            Procedure::Query => self.query(handle, &request, body, responder),
            _ => self.change(handle, kind, &request, proper, responder),
        }
    }

    /// A fetch: at once if its pages are in memory, and there is room for what it may bring to the client's memory.
    #[inline]
    fn begin_fetch(
        &self,
        handle: &Rc<Handle<E>>,
        request: &ObjectRequest<'_>,
        body: &[u8],
        mut responder: Responder<E>,
    ) {
        let bytes = request.is_bulk().then(|| request.records().map(|record| record.length).sum());
        let mut room = bytes.and_then(|bytes| responder.try_bulk_room(bytes));
        if bytes.is_none() || room.is_some() {
            match self.fetch(handle, request, &mut room, responder) {
                Ok(()) => return,
                Err(unanswered) => responder = unanswered,
            }
        }
        let (service, handle, body) = (self.clone(), handle.clone(), body.to_vec());
        self.env.scheduler().spawn(Class::Foreground, "wait for memory or pages", async move {
            let is_cold = bytes.is_none() || room.is_some();
            if let (Some(bytes), false) = (bytes, is_cold) {
                room = Some(responder.bulk_room(bytes).await);
            }
            match ObjectRequest::parse(Procedure::Fetch, &body) {
                Ok(request) => service.fetch_in_task(&handle, &request, (room, is_cold), responder).await,
                Err(Malformed(text)) => responder.fail(Status::INVALID, text),
            }
        });
    }

    /// Serves a request again once the pages are in memory that `rehearse` reads for its body.
    fn wait_for_pages(
        &self,
        handle: Rc<Handle<E>>,
        waiting: Waiting<E>,
        rehearse: impl Fn(&Handle<E>, &[u8]) + 'static,
    ) {
        let service = self.clone();
        self.env.scheduler().spawn(Class::Foreground, "wait for pages", async move {
            let Waiting { procedure, body, responder } = waiting;
            let _pins = handle.container.pool().preload(|| rehearse(&handle, &body)).await;
            match check_awaited(&service.env, &responder) {
                Ok(()) => service.serve(&handle, procedure, &body, responder),
                Err(refusal) => responder.fail(refusal.status, &refusal.message),
            }
        });
    }

    /// A handle that a request names and this target does not know: asked for, and kept. Refused once nobody waits for it.
    async fn handle_wanted(&self, handle: Uuid, responder: &Responder<E>) -> Result<Rc<Handle<E>>, Refusal> {
        let (info, client) = self.target.shared.handle_asked(handle, self.target.id).await?;
        check_awaited(&self.env, responder)?;
        self.target.install_of(&info, client)
    }
}

/// Has a change begin again if a transaction has taken one of its keys while it waited for pages.
fn check_unheld<E: Env>(handle: &Handle<E>, keys: &[HoldKey]) -> Result<(), Failed> {
    let holds = &handle.transactions.holds;
    match !holds.are_none() && keys.iter().any(|key| holds.is_held(key)) {
        true => Err(Failed::Again),
        false => Ok(()),
    }
}

/// Refuses what nobody waits for any more. To be called in the step that makes a change: see
/// [`OrderedCall`](daos_xstream::rpc::OrderedCall).
pub fn check_awaited<E: Env>(env: &E, responder: &Responder<E>) -> Result<(), Refusal> {
    if !responder.is_wanted() {
        return Err(Refusal::new(Status::CANCELED, "who asked is gone"));
    }
    if env.clock().now() >= responder.deadline() {
        return Err(Refusal::new(
            Status::TIMED_OUT,
            "the time for this attempt is over: nothing was changed",
        ));
    }
    Ok(())
}

/// Whether the handle may do this, and asks the right target. Both may change while a request waits.
fn check<E: Env>(
    handle: &Handle<E>,
    responder: &Responder<E>,
    request: &ObjectRequest<'_>,
    changes: bool,
) -> Result<(), Refusal> {
    check_permitted(handle, responder, if changes { Capabilities::WRITE } else { Capabilities::READ })?;
    if !changes {
        return Ok(());
    }
    if request.has(flags::SOLE) {
        return Err(Malformed("a flag that only a part of a transaction has").into());
    }
    let epoch = request.epoch();
    if handle.container.pool().env().planted(Bug::ChosenEpoch) {
        return Ok(());
    }
    if handle.is_timed() != (epoch == EPOCH_NOW) {
        let message = match handle.is_timed() {
            true => "the container gives epochs by itself: write without one",
            false => "the container is transactional: hold an epoch and write in it",
        };
        return Err(Refusal::new(Status::BAD_EPOCH, message));
    }
    if !handle.holds(epoch) {
        return Err(Refusal::new(Status::BAD_EPOCH, NOT_HELD));
    }
    if handle.was_discarded_since(responder.arrived(), epoch) {
        return Err(Refusal::new(Status::TRY_AGAIN, "what the handle had written was given up meanwhile"));
    }
    Ok(())
}

/// Whether the handle is open, permits `needed`, and was used with a pool map that is not out of date.
pub(crate) fn check_permitted<E: Env>(
    handle: &Handle<E>,
    responder: &Responder<E>,
    needed: Capabilities,
) -> Result<(), Refusal> {
    let (asked, known) = (responder.asked_map_version(), handle.map_version());
    if asked != 0 && asked < known {
        responder.set_map_version(known);
        return Err(Status::STALE_MAP.into());
    }
    handle.check_open().map_err(|(status, text)| Refusal::new(status, text))?;
    match handle.capabilities.permits(needed) {
        true => Ok(()),
        false
            if handle.container.pool().env().has_defect(daos_dsm_base::rogue_canaries::UNCHECKED_READER) =>
        {
            Ok(())
        }
        false => Err(Refusal::new(Status::NOT_PERMITTED, "the handle was opened for reading only")),
    }
}

/// What a request is about, as the gate sees it.
#[inline]
pub(super) fn access_of<'a>(
    container: Uuid,
    handle: Uuid,
    request: &ObjectRequest<'a>,
    changes: bool,
) -> Access<'a> {
    Access { container, handle, object: request.object(), dkey: request.dkey(), changes }
}

/// What a request is about, as transactions hold it.
fn held_by<E: Env>(handle: &Handle<E>, procedure: Procedure, request: &ObjectRequest<'_>) -> Vec<HoldKey> {
    keys_held(handle.container_uuid(), procedure, request)
}

/// The same without a handle.
pub(super) fn keys_held(container: Uuid, procedure: Procedure, request: &ObjectRequest<'_>) -> Vec<HoldKey> {
    let hold = |part| hold_key(container, request.object(), part);
    match procedure == Procedure::Query || request.records().any(|record| record.kind == RecordKind::Empty) {
        true => vec![hold(Part::Object)],
        false => {
            parts_of(request).map(hold).chain(watch_of(container, request).as_ref().map(to_hold)).collect()
        }
    }
}

/// The parts of its object that a request reads or changes.
#[inline]
fn parts_of<'a>(request: &ObjectRequest<'a>) -> impl Iterator<Item = Part<'a>> + use<'a> {
    let whole = match request.has(flags::OBJECT) {
        true => Some(Part::Object),
        false => request.has(flags::DKEY).then(|| Part::Key(request.dkey())),
    };
    let keys = reading::keys_of(request).take(if whole.is_some() { 0 } else { usize::MAX });
    whole.into_iter().chain(keys.map(Part::Key))
}

/// To be called in the step of every change of a timed container: reads wait for it to be on media, and watches break.
#[inline]
pub(super) fn note_change(
    (settling, transactions): (&Settling, &Transactions),
    container: Uuid,
    request: &ObjectRequest<'_>,
    sealed: Sealed,
) {
    for part in parts_of(request) {
        settling.changed(container, request.object(), part, sealed);
        transactions.watches.changed(container, request.object(), part, || watching::changes_heads(request));
    }
}

/// Answers with an error of the store.
fn fail<E: Env>(responder: Responder<E>, error: &Error) {
    responder.fail(vos_status(error), &error.to_string());
}
