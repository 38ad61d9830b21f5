//! Fair shares of an xstream's core and drives.
//!
//! A *tenant* is a user. Root mounts containers for other users, so each container is a tenant for root's handles.
//!
//! # Invariants
//!
//! * A request of a tenant that is alone costs one comparison here.
//! * A request that has waited is checked again: its caller, its handle, and the lease of its target.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    rc::{Rc, Weak},
    time::Duration,
};

use daos_dsm::rpc::{
    object::{CHUNK_BYTES, ObjectRequest, Procedure, REQUEST_DATA_BYTES_MAX, RecordKind, Transact},
    object_procedure as procedures,
    target::HandleInfo,
};
use daos_dsm_base::refusal::Refusal;
use daos_xstream::{
    Class, Clock, Defect, Env, Spawn,
    rpc::{Responder, Status},
};
use uuid::Uuid;

use self::scheduler::{Lane, Scheduler};
use super::{
    Handle, check_awaited,
    object::{ObjectService, Waiting},
};

mod scheduler;

/// Requests are served in the order of their arrival.
const FIRST_COME: Defect = Defect::Named("first-come");

/// A listing may load many pages.
const LISTING_KIB: u32 = 224;
/// How often a core without other work looks at waiting requests.
const LOOK_INTERVAL: Duration = Duration::from_millis(1);

pub(super) type Tenant<E> = scheduler::Tenant<Queued<E>>;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum TenantName {
    User(u32),
    /// With its pool.
    Container(Uuid, Uuid),
}

impl TenantName {
    /// The tenant of a handle that `uid` has opened.
    pub fn of(uid: Option<u32>, pool: Uuid, container: Uuid) -> Self {
        uid.filter(|uid| *uid != 0).map_or(Self::Container(pool, container), Self::User)
    }
}

/// A request that waits for its turn.
pub(super) struct Queued<E: Env> {
    service: ObjectService<E>,
    handle: Rc<Handle<E>>,
    waiting: Waiting<E>,
}

/// The tenants of one xstream.
pub(super) struct FairShares<E: Env> {
    env: E,
    scheduler: Scheduler<Queued<E>>,
    /// A tenant lives as long as one of its handles.
    tenants: RefCell<BTreeMap<TenantName, Weak<Tenant<E>>>>,
    /// The number of entries at which the dead ones are removed.
    sweep_at: Cell<usize>,
    has_timer: Cell<bool>,
}

impl<E: Env> FairShares<E> {
    pub fn start(env: &E) -> Rc<Self> {
        let shares = Rc::new(Self {
            env: env.clone(),
            scheduler: Scheduler::new(),
            tenants: RefCell::default(),
            sweep_at: Cell::new(0),
            has_timer: Cell::new(false),
        });
        let polled = shares.clone();
        let poll = move || if polled.scheduler.needs_rounds() { polled.round() } else { 0 };
        env.scheduler().add_progress("fair shares", poll);
        shares
    }

    /// The tenant of a new handle.
    pub fn tenant_of(&self, info: &HandleInfo) -> Rc<Tenant<E>> {
        let name = TenantName::of(info.uid, info.pool, info.container);
        let mut tenants = self.tenants.borrow_mut();
        tenants.get(&name).and_then(Weak::upgrade).unwrap_or_else(|| {
            if tenants.len() >= self.sweep_at.get() {
                tenants.retain(|_, tenant| tenant.strong_count() > 0);
                self.sweep_at.set(2 * tenants.len());
            }
            let tenant = Tenant::new();
            tenants.insert(name, Rc::downgrade(&tenant));
            tenant
        })
    }

    /// For the end of a simulated process.
    pub fn clear(&self) {
        self.scheduler.clear();
    }

    #[inline(never)]
    fn round(&self) -> usize {
        self.scheduler.round(self.env.clock().recent(), |Queued { service, handle, waiting }| {
            let Waiting { procedure, body, responder } = waiting;
            self.charged(&handle, || match service.check_again(&handle, &responder) {
                Ok(()) => service.serve_weighed(&handle, procedure, &body, responder),
                Err(refusal) => responder.fail(refusal.status, &refusal.message),
            });
        })
    }

    fn charged(&self, handle: &Handle<E>, work: impl FnOnce()) {
        let (began, before_kib) = (self.env.clock().recent(), handle.tenant.load_kib());
        work();
        let now = self.env.clock().now();
        let added_kib = handle.tenant.load_kib().saturating_sub(before_kib);
        self.scheduler.charge(&handle.tenant, now.since(began), added_kib, now);
    }

    /// Keeps the core from sleeping through the end of a pause. Each task that runs is followed by a round.
    fn start_timer(self: &Rc<Self>) {
        if self.has_timer.replace(true) {
            return;
        }
        let shares = self.clone();
        self.env.scheduler().spawn(Class::Foreground, "fair shares", async move {
            let clock = shares.env.clock();
            while shares.scheduler.has_waiting() {
                clock.sleep_until(clock.now() + LOOK_INTERVAL).await;
            }
            shares.has_timer.set(false);
        });
    }
}

impl<E: Env> ObjectService<E> {
    /// Serves a request that has just arrived, when it is its tenant's turn.
    #[inline]
    pub(super) fn admit(&self, handle: &Rc<Handle<E>>, procedure: u8, body: &[u8], responder: Responder<E>) {
        if let Err(refusal) = self.count(handle, procedure, body) {
            return responder.fail(refusal.status, &refusal.message);
        }
        match handle.tenant.passes_alone(responder.arrived()) || self.env.has_defect(FIRST_COME) {
            true => self.serve(handle, procedure, body, responder),
            false => self.admit_in_company(handle, procedure, body, responder),
        }
    }

    #[inline(never)]
    fn admit_in_company(&self, handle: &Rc<Handle<E>>, procedure: u8, body: &[u8], responder: Responder<E>) {
        let (shares, lane, peer) = (&self.target.shared.shares, lane_of(procedure), responder.peer());
        if shares.scheduler.admits(&handle.tenant, lane, self.env.clock().recent()) {
            return shares.charged(handle, || self.serve_weighed(handle, procedure, body, responder));
        }
        handle.meter.count_queued();
        if shares.scheduler.is_full_for(&handle.tenant, lane, peer) {
            return responder.fail(Status::BUSY, "");
        }
        let waiting = Waiting { procedure, body: body.to_vec(), responder };
        let queued = Queued { service: self.clone(), handle: handle.clone(), waiting };
        shares.scheduler.keep(&handle.tenant, lane, peer, queued);
        shares.start_timer();
    }

    /// Serves a request, which counts in its tenant's window until it is answered.
    pub(super) fn serve_weighed(
        &self,
        handle: &Rc<Handle<E>>,
        procedure: u8,
        body: &[u8],
        mut responder: Responder<E>,
    ) {
        if lane_of(procedure) == Lane::Ordinary {
            let base =
                self.target.shared.shares.scheduler.request_kib(&handle.tenant, self.env.clock().recent());
            responder.weigh(handle.tenant.load(), base + data_kib(handle, procedure, body));
        }
        self.serve(handle, procedure, body, responder);
    }

    fn check_again(&self, handle: &Handle<E>, responder: &Responder<E>) -> Result<(), Refusal> {
        check_awaited(&self.env, responder)?;
        if !self.target.takes_requests() {
            return Err(Refusal::new(Status::WRONG_RANK, "the vpool is no longer served here"));
        }
        self.target.lease.check()?;
        handle.meter.check_unblocked()?;
        handle.check_open().map_err(|(status, text)| Refusal::new(status, text))
    }
}

fn lane_of(procedure: u8) -> Lane {
    match procedure {
        procedures::GATE
        | procedures::BEGIN_USE
        | procedures::END_USE
        | procedures::AWAIT_SEALED
        | procedures::REPORT => Lane::Urgent,
        _ => Lane::Ordinary,
    }
}

/// What the data of a request weighs. A malformed request is refused at once, so its weight does not matter.
fn data_kib<E: Env>(handle: &Handle<E>, procedure: u8, body: &[u8]) -> u32 {
    let parse = |kind, body| ObjectRequest::parse(kind, body).ok();
    let bytes = match procedure {
        procedures::UPDATE => parse(Procedure::Update, body).map(|request| request.data_length()),
        procedures::STAGE | procedures::UPDATE_STAGED => {
            body.split_last_chunk().and_then(|(update, ticket)| {
                let request = parse(Procedure::Update, update)?;
                let is_stored = procedure == procedures::UPDATE_STAGED
                    && handle.staging.has(u64::from_le_bytes(*ticket), &request);
                (!is_stored).then(|| request.data_length())
            })
        }
        procedures::FETCH => parse(Procedure::Fetch, body).as_ref().map(bytes_to_load),
        procedures::TRANSACT => Transact::parse(body).ok().map(|transact| transact.length as u64),
        procedures::ENUMERATE
        | procedures::FETCH_KEYS
        | procedures::LIST_PIECE
        | procedures::LIST_PIECE_BULK
        | procedures::CHANGED_NAMES
        | procedures::DIFFERENCES => return LISTING_KIB,
        _ => None,
    };
    (bytes.unwrap_or(0).min(REQUEST_DATA_BYTES_MAX) >> 10) as u32
}

/// What a fetch may read from a drive. An extent of one byte costs the chunk that its checksum covers.
fn bytes_to_load(request: &ObjectRequest<'_>) -> u64 {
    let extents = request.records().filter(|record| record.kind == RecordKind::Extent).count() as u64;
    let asked = if request.is_bulk() { request.records().map(|record| record.length).sum() } else { 0 };
    asked.max(extents.saturating_sub(1) * u64::from(CHUNK_BYTES))
}

#[cfg(test)]
mod tests {
    use daos_dsm::rpc::object::{EPOCH_NOW, ReadRecord, encode_fetch};
    use daos_types::{KeyOrder::Hashed, ObjectClass, ObjectId, ObjectType};

    use super::*;

    #[test]
    fn tiny_extents_weigh_as_much_as_their_chunks() {
        let array = ObjectId::new(ObjectType::Array, Hashed, Hashed, ObjectClass(1), (0, 0, 1));
        let records = [0, 1, 2].map(|index| ReadRecord::Extent { key: b"", offset: index << 20, length: 1 });
        let mut body = Vec::new();
        encode_fetch(&mut body, array, EPOCH_NOW, b"", &records, None);
        let request = ObjectRequest::parse(Procedure::Fetch, &body).expect("a fetch");
        assert_eq!(bytes_to_load(&request), 2 * u64::from(CHUNK_BYTES));
    }
}
