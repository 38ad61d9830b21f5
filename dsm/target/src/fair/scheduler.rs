//! Which tenant's request an xstream serves next. It has no clock and no I/O.
//!
//! A tenant is *alone* until another one calls, and again when no other has called for [`COMPANY_FOR`]. Nothing limits it then.
//! In company two limits hold:
//!
//! | For | Limit |
//! |---|---|
//! | the core | in each round of polling, all tenants get the same quantum of time |
//! | the drives | a tenant's unanswered requests weigh at most its window. The tenants that fill theirs divide [`WINDOW_KIB`] |
//!
//! A tenant is *light* if it calls with nothing unanswered, and has had few requests at once for a [`PERIOD`]. For [`LIGHT_FOR`] after that, rounds
//! are short, and the small requests of the others weigh more. Its next call then waits for a small group commit only.
//!
//! # Invariants
//!
//! * A tenant is in the ring if and only if it has a waiting request, and then it is not alone.
//! * Only a tenant's own requests hold it up. Other tenants make its window smaller, and never close it.
//! * Unanswered requests leave the window after a [`PERIOD`]. So a request that waits for a queued one cannot block it.
//! * A connection's requests keep their order within a [`Lane`]. The connections of a tenant take turns.

use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, VecDeque},
    ops::Bound::{Excluded, Unbounded},
    rc::{Rc, Weak},
    time::Duration,
};

use daos_xstream::{PeerId, Time, rpc::Load};

/// How long a tenant's last request keeps the others within their shares.
const COMPANY_FOR: Duration = Duration::from_secs(5);
/// The quantum of a short round. A light user waits about that long for each busy one.
const QUANTUM_MIN_NS: u64 = 4_000;
const QUANTUM_MAX_NS: u64 = 128_000;
const QUANTUM_BESIDE_LIGHT_MAX_NS: u64 = 16_000;
const LIGHT_FOR: Duration = Duration::from_millis(100);
/// A tenant that calls with so much unanswered is not light.
const LIGHT_LOAD_KIB: u32 = 4 * REQUEST_KIB;
/// What a request costs at least, and at most: more is the time of a thread that was preempted.
const COST_MIN_NS: u64 = 500;
const COST_MAX_NS: u64 = 500_000;
/// Tenants that get their turn in one round.
const TURNS_PER_ROUND: usize = 16;
/// Waiting requests keep their places at the endpoint. Beyond so many, they would take those of light users.
const WAITING_MAX: usize = 2048;

/// Enough to keep a drive busy, and little enough that it answers others soon.
const WINDOW_KIB: u32 = 4 << 10;
const WINDOW_MIN_KIB: u32 = 512;
/// What a request weighs besides its data. So a window holds 128 small ones, and 16 beside a light tenant.
const REQUEST_KIB: u32 = 32;
const REQUEST_BESIDE_LIGHT_KIB: u32 = 256;
const PERIOD: Duration = Duration::from_millis(250);
/// One request can be larger than a window. Its tenant then pauses until each of the others has begun as much,
/// or until its mean load is back at the window. That debt is in KiB × ns. A small one is tolerated, and the pause has a limit.
const DEBT_TOLERATED: u64 = WINDOW_KIB as u64 * 2_000_000;
const PAUSE_MAX_NS: u64 = 1_000_000_000;

/// Which limits hold for a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lane {
    /// Only that of the core. Others may be waiting for it, and idle clients send it too, so it makes no company.
    Urgent,
    /// Both.
    Ordinary,
}

/// A party that gets one share.
pub struct Tenant<T> {
    is_alone: Cell<bool>,
    called: Cell<Time>,
    /// How far it has used up [`Scheduler::granted_ns`].
    spent_ns: Cell<u64>,
    load: RefCell<Rc<Load>>,
    /// The period in which `load` was begun.
    period: Cell<u64>,
    /// The last period in which it has filled its window.
    heavy_in: Cell<Option<u64>>,
    /// It is not light before this time.
    light_from: Cell<Time>,
    debt: Cell<u64>,
    debt_at: Cell<Time>,
    /// The value of [`Scheduler::begun_kib`] that ends the debt.
    even_at_kib: Cell<u64>,
    urgent: RefCell<VecDeque<T>>,
    /// By connection and order of arrival.
    ordinary: RefCell<BTreeMap<(PeerId, u64), T>>,
    /// The connection that had the last turn.
    served: Cell<PeerId>,
}

impl<T> Tenant<T> {
    pub fn new() -> Rc<Self> {
        Rc::new(Self {
            is_alone: Cell::new(false),
            called: Cell::default(),
            spent_ns: Cell::new(0),
            load: RefCell::default(),
            period: Cell::new(0),
            heavy_in: Cell::new(None),
            light_from: Cell::default(),
            debt: Cell::new(0),
            debt_at: Cell::default(),
            even_at_kib: Cell::new(0),
            urgent: RefCell::default(),
            ordinary: RefCell::default(),
            served: Cell::new(PeerId(0)),
        })
    }

    /// Whether a request is served without asking the scheduler.
    #[inline]
    pub fn passes_alone(&self, now: Time) -> bool {
        let is_alone = self.is_alone.get();
        if is_alone {
            self.called.set(now);
        }
        is_alone
    }

    /// Where its requests count until they are answered.
    pub fn load(&self) -> Rc<Load> {
        self.load.borrow().clone()
    }

    /// The weight of those requests.
    pub fn load_kib(&self) -> u32 {
        self.load.borrow().weight()
    }

    fn has_waiting(&self) -> bool {
        !self.urgent.borrow().is_empty() || !self.ordinary.borrow().is_empty()
    }

    /// The oldest request of the next connection.
    fn pop_ordinary(&self) -> Option<T> {
        let mut waiting = self.ordinary.borrow_mut();
        let later = waiting.range((Excluded((self.served.get(), u64::MAX)), Unbounded)).next();
        let key = *later.or(waiting.first_key_value())?.0;
        self.served.set(key.0);
        waiting.remove(&key)
    }
}

/// The shares of one xstream. `T` is a request that waits.
pub struct Scheduler<T> {
    /// The tenant that has called last, and the last one besides.
    callers: RefCell<[Weak<Tenant<T>>; 2]>,
    /// The last light tenant, and until when it is protected.
    light: RefCell<(Weak<Tenant<T>>, Time)>,
    /// Tenants with waiting requests, in the order of their turns.
    ring: RefCell<VecDeque<Rc<Tenant<T>>>>,
    needs_rounds: Cell<bool>,
    arrivals: Cell<u64>,
    /// The number of waiting requests.
    waiting: Cell<usize>,
    /// The weight of all requests that were not answered at once.
    begun_kib: Cell<u64>,
    /// The sum of all quanta.
    granted_ns: Cell<u64>,
    quantum_ns: Cell<u64>,
    /// When the last round began, plus the time of the requests since.
    busy_until: Cell<Time>,
    period: Cell<u64>,
    /// Tenants that have filled their window, in the last period and in this one.
    heavy: Cell<[u32; 2]>,
}

impl<T> Scheduler<T> {
    pub fn new() -> Self {
        Self {
            callers: RefCell::default(),
            light: RefCell::default(),
            ring: RefCell::default(),
            needs_rounds: Cell::new(false),
            arrivals: Cell::new(0),
            waiting: Cell::new(0),
            begun_kib: Cell::new(0),
            granted_ns: Cell::new(QUANTUM_MIN_NS),
            quantum_ns: Cell::new(QUANTUM_MIN_NS),
            busy_until: Cell::default(),
            period: Cell::new(0),
            heavy: Cell::default(),
        }
    }

    /// Notes a request of a tenant that is not alone. Returns whether it is served now; if not, it must be [kept](Self::keep).
    pub fn admits(&self, tenant: &Rc<Tenant<T>>, lane: Lane, now: Time) -> bool {
        if lane == Lane::Ordinary && !self.has_company(tenant, now) && self.ring.borrow().is_empty() {
            tenant.is_alone.set(true);
            self.needs_rounds.set(false);
            return true;
        }
        self.needs_rounds.set(true);
        if lane == Lane::Ordinary {
            self.note_load(tenant, now);
        }
        self.has_credit(tenant)
            && match lane {
                Lane::Urgent => tenant.urgent.borrow().is_empty(),
                Lane::Ordinary => !tenant.has_waiting() && self.has_room(tenant, now),
            }
    }

    /// What a request of this tenant weighs besides its data.
    pub fn request_kib(&self, tenant: &Tenant<T>, now: Time) -> u32 {
        let (light, until) = &*self.light.borrow();
        if now < *until && !std::ptr::eq(light.as_ptr(), tenant) {
            REQUEST_BESIDE_LIGHT_KIB
        } else {
            REQUEST_KIB
        }
    }

    /// Whether a request is refused, instead of kept. That hits the longest queues, and never a connection's first request.
    pub fn is_full_for(&self, tenant: &Tenant<T>, lane: Lane, peer: PeerId) -> bool {
        let (all, own) = (self.waiting.get(), tenant.ordinary.borrow());
        lane == Lane::Ordinary
            && all >= WAITING_MAX
            && own.len() * self.ring.borrow().len() >= WAITING_MAX
            && own.range((peer, 0)..=(peer, u64::MAX)).next().is_some()
    }

    /// Keeps a request until its [round](Self::round).
    pub fn keep(&self, tenant: &Rc<Tenant<T>>, lane: Lane, peer: PeerId, request: T) {
        assert!(!tenant.is_alone.get(), "a request waits although its tenant is alone");
        if !tenant.has_waiting() {
            self.ring.borrow_mut().push_back(tenant.clone());
        }
        self.arrivals.update(|count| count + 1);
        self.waiting.update(|count| count + 1);
        match lane {
            Lane::Urgent => tenant.urgent.borrow_mut().push_back(request),
            Lane::Ordinary => _ = tenant.ordinary.borrow_mut().insert((peer, self.arrivals.get()), request),
        }
    }

    /// A request that was admitted has had the core for that long, and has added `weight_kib` to its tenant's load.
    pub fn charge(&self, tenant: &Tenant<T>, took: Duration, weight_kib: u32, now: Time) {
        let unused = self.granted_ns.get() - self.quantum_ns.get();
        let cost_ns = (took.as_nanos() as u64).clamp(COST_MIN_NS, COST_MAX_NS);
        tenant.spent_ns.update(|spent| spent.max(unused) + cost_ns);
        self.busy_until.update(|until| until + took);
        if weight_kib > 0 {
            self.begun_kib.update(|begun| begun + u64::from(weight_kib));
            let of_others = u64::from(weight_kib) * u64::from(self.heavy_besides(tenant, now));
            tenant.even_at_kib.set(self.begun_kib.get() + of_others);
            // It may just have filled its window, and send nothing further.
            self.has_room(tenant, now);
        }
    }

    /// Whether [`round`](Self::round) has to be called.
    #[inline]
    pub fn needs_rounds(&self) -> bool {
        self.needs_rounds.get()
    }

    /// Whether any request waits.
    pub fn has_waiting(&self) -> bool {
        !self.ring.borrow().is_empty()
    }

    /// Grants a quantum, and hands the requests whose turn it is to `serve`, which has to [charge](Self::charge) them.
    /// Returns 0 if only an answer or the time can change anything.
    pub fn round(&self, now: Time, mut serve: impl FnMut(T)) -> usize {
        // Rounds are rare on a core with other work. Requests still get most of its time.
        let other_ns = now.since(self.busy_until.replace(now)).as_nanos() as u64;
        let (times, most_ns) = match now < self.light.borrow().1 {
            true => (1, QUANTUM_BESIDE_LIGHT_MAX_NS),
            false => (2, QUANTUM_MAX_NS),
        };
        self.quantum_ns.set(other_ns.saturating_mul(times).saturating_add(QUANTUM_MIN_NS).min(most_ns));
        self.granted_ns.update(|granted| granted + self.quantum_ns.get());
        let (turns, mut progress) = (self.ring.borrow().len().min(TURNS_PER_ROUND), 0);
        for _ in 0..turns {
            let tenant = self.ring.borrow_mut().pop_front().expect("only turns take tenants out");
            while let Some(request) = self.next_of(&tenant, now) {
                self.waiting.update(|count| count - 1);
                serve(request);
                progress += 1;
            }
            if tenant.has_waiting() {
                progress += usize::from(!self.has_credit(&tenant));
                self.ring.borrow_mut().push_back(tenant);
            }
        }
        progress
    }

    /// Drops all waiting requests.
    pub fn clear(&self) {
        self.waiting.set(0);
        for tenant in self.ring.take() {
            drop((tenant.urgent.take(), tenant.ordinary.take()));
        }
    }

    fn next_of(&self, tenant: &Tenant<T>, now: Time) -> Option<T> {
        if !self.has_credit(tenant) || !tenant.has_waiting() {
            return None;
        }
        let urgent = tenant.urgent.borrow_mut().pop_front();
        urgent.or_else(|| self.has_room(tenant, now).then(|| tenant.pop_ordinary())?)
    }

    /// Notes a call. Returns whether another tenant, which still has a handle, has called lately.
    fn has_company(&self, tenant: &Rc<Tenant<T>>, now: Time) -> bool {
        tenant.called.set(now);
        let [last, other] = &mut *self.callers.borrow_mut();
        if last.as_ptr() != Rc::as_ptr(tenant) {
            let before = std::mem::replace(last, Rc::downgrade(tenant));
            if let Some(alive) = before.upgrade() {
                alive.is_alone.set(false);
                *other = before;
            }
        }
        other
            .upgrade()
            .is_some_and(|other| !Rc::ptr_eq(&other, tenant) && now.since(other.called.get()) < COMPANY_FOR)
    }

    /// Notes whether a tenant that calls is light.
    fn note_load(&self, tenant: &Rc<Tenant<T>>, now: Time) {
        let light = &mut *self.light.borrow_mut();
        if tenant.load_kib() >= LIGHT_LOAD_KIB || self.is_heavy(tenant) {
            tenant.light_from.set(now + PERIOD);
            // The first request of a flood looks light.
            if light.0.as_ptr() == Rc::as_ptr(tenant) {
                *light = Default::default();
            }
        } else if tenant.load_kib() == 0 && now >= tenant.light_from.get() {
            *light = (Rc::downgrade(tenant), now + LIGHT_FOR);
        }
    }

    fn has_credit(&self, tenant: &Tenant<T>) -> bool {
        tenant.spent_ns.get() < self.granted_ns.get()
    }

    /// Whether a tenant's window takes another request. Counts the tenant as heavy if not.
    fn has_room(&self, tenant: &Tenant<T>, now: Time) -> bool {
        let (others, period) = (self.heavy_besides(tenant, now), self.period.get());
        let window = (WINDOW_KIB / (others + 1)).max(WINDOW_MIN_KIB);

        let passed_ns = now.since(tenant.debt_at.get()).as_nanos() as u64;
        tenant.debt_at.update(|at| at.max(now));
        let owed = tenant.debt.get().saturating_add(tenant.load.borrow().take_integral(now));
        let debt = owed.saturating_sub(passed_ns.saturating_mul(window.into()));
        let is_even = others == 0 || self.begun_kib.get() >= tenant.even_at_kib.get();
        tenant.debt.set(if is_even { 0 } else { debt.min(u64::from(window) * PAUSE_MAX_NS) });
        if tenant.period.replace(period) != period && tenant.load_kib() > 0 {
            tenant.load.take();
        }

        let has_room = tenant.load_kib() < window && tenant.debt.get() <= DEBT_TOLERATED;
        if !has_room && tenant.heavy_in.replace(Some(period)) != Some(period) {
            self.heavy.update(|[before, current]| [before, current + 1]);
        }
        has_room
    }

    /// How many other tenants have filled their window lately. Begins a new period if one is due.
    fn heavy_besides(&self, tenant: &Tenant<T>, now: Time) -> u32 {
        let (before, period) = (self.period.get(), now.0 / PERIOD.as_nanos() as u64);
        if period > before {
            self.period.set(period);
            self.heavy.update(|[_, last]| [if period == before + 1 { last } else { 0 }, 0]);
        }
        let [earlier, current] = self.heavy.get();
        earlier.max(current).saturating_sub(self.is_heavy(tenant).into())
    }

    /// Whether it has filled its window in this period or the last.
    fn is_heavy(&self, tenant: &Tenant<T>) -> bool {
        tenant.heavy_in.get().is_some_and(|last| last + 1 >= self.period.get())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: Time = Time(1 << 40);
    const MICROSECOND: Duration = Duration::from_micros(1);

    /// A scheduler whose two tenants have called. A request is its tenant's index and a number.
    type Request = (usize, u64);
    fn in_company() -> (Scheduler<Request>, [Rc<Tenant<Request>>; 2]) {
        let (scheduler, tenants) = (Scheduler::new(), [Tenant::new(), Tenant::new()]);
        assert!(tenants.iter().all(|tenant| scheduler.admits(tenant, Lane::Ordinary, START)));
        scheduler.round(START, drop);
        (scheduler, tenants)
    }

    #[test]
    fn a_tenant_is_alone_again_when_the_other_is_silent_or_gone() {
        let (scheduler, [first, second]) = in_company();
        assert!(!first.passes_alone(START) && !second.passes_alone(START));
        let later = START + COMPANY_FOR;
        assert!(scheduler.admits(&first, Lane::Ordinary, later) && first.passes_alone(later));
        assert!(scheduler.admits(&second, Lane::Urgent, later) && first.passes_alone(later));
        assert!(scheduler.admits(&second, Lane::Ordinary, later) && !first.passes_alone(later));
        drop(second);
        assert!(scheduler.admits(&first, Lane::Ordinary, later) && first.passes_alone(later));
    }

    #[test]
    fn a_light_tenant_makes_the_requests_of_others_weigh_more_for_a_while() {
        let (scheduler, [busy, light]) = in_company();
        let weights = |now| [&busy, &light].map(|tenant| scheduler.request_kib(tenant, now));
        assert_eq!(weights(START), [REQUEST_BESIDE_LIGHT_KIB, REQUEST_KIB]);
        assert!(scheduler.admits(&busy, Lane::Ordinary, START));
        busy.load().add(WINDOW_KIB, START);
        assert!(!scheduler.admits(&busy, Lane::Ordinary, START));
        busy.load().remove(WINDOW_KIB, START);
        let later = START + LIGHT_FOR;
        assert!(scheduler.admits(&busy, Lane::Ordinary, later));
        assert_eq!(weights(later), [REQUEST_KIB; 2], "a pause makes no busy tenant light");
        assert!(scheduler.admits(&light, Lane::Ordinary, later));
        light.load().add(LIGHT_LOAD_KIB, later);
        assert!(scheduler.admits(&light, Lane::Ordinary, later));
        assert_eq!(weights(later), [REQUEST_KIB; 2], "a flood has begun");
    }

    #[test]
    fn the_core_is_divided_by_time_and_not_by_requests() {
        let (scheduler, tenants) = in_company();
        let costs = [MICROSECOND, 50 * MICROSECOND];
        for number in 0..10_000 {
            scheduler.keep(&tenants[0], Lane::Ordinary, PeerId(0), (0, number));
            scheduler.keep(&tenants[1], Lane::Ordinary, PeerId(number % 8), (1, number));
        }
        let (mut now, mut used) = (START, [Duration::ZERO; 2]);
        while now < START + Duration::from_millis(10) {
            let progress = scheduler.round(now, |(index, _)| {
                (now, used[index]) = (now + costs[index], used[index] + costs[index]);
                scheduler.charge(&tenants[index], costs[index], 0, now);
            });
            assert!(progress > 0, "the core would sleep");
        }
        assert!(used[0].abs_diff(used[1]) <= 2 * costs[1], "{used:?}");
    }

    #[test]
    fn connections_take_turns_and_urgent_requests_pass_a_full_window() {
        let (scheduler, [tenant, _other]) = in_company();
        assert!(scheduler.admits(&tenant, Lane::Ordinary, START));
        tenant.load().add(WINDOW_KIB, START);
        assert!(!scheduler.admits(&tenant, Lane::Ordinary, START));
        for (peer, number) in [(1, 10), (1, 11), (1, 12), (2, 20), (2, 21)] {
            scheduler.keep(&tenant, Lane::Ordinary, PeerId(peer), (0, number));
        }
        assert!(scheduler.admits(&tenant, Lane::Urgent, START));
        let mut order = Vec::new();
        assert_eq!(scheduler.round(START, |(_, number)| order.push(number)), 0);
        // The request in the window is never answered.
        scheduler.round(START + PERIOD, |(_, number)| order.push(number));
        assert_eq!(order, [10, 20, 11, 21, 12]);
        assert!(!scheduler.has_waiting());
    }
}
