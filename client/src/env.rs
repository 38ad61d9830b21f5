//! The world of a client process: no threads, no executor; work progresses when the caller polls or blocks.
//!
//! # Invariants
//!
//! * Nothing runs but inside [`ClientEnv::progress`] and [`ClientEnv::block_on`], on the thread that made the world.
//! * Who blocks spins for a short while, then sleeps on the fabrics' descriptors, so that a waiting client takes no CPU.
//! * A future may be woken by any thread. If the world sleeps then, it wakes up.
//! * Before sleeping every source of work has been asked once more after the fabrics announced the sleep, so no message
//!   is missed.

use std::{
    cell::{Cell, OnceCell, RefCell},
    collections::BTreeMap,
    future::Future,
    os::fd::{AsRawFd, OwnedFd},
    pin::{Pin, pin},
    rc::Rc,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering, fence},
    },
    task::{Context, Poll, Wake, Waker},
    time::Duration,
};

use daos_xstream::{
    Class, Clock, CoreId, Crowding, Env, FabricError, Locals, NoMailbox, NoMedia, Pair, Park, Rng, Spawn,
    Time, WallTime,
};
use daos_xstream_local::{LocalFabric, wait_readable};
use daos_xstream_network::Network;
use daos_xstream_secure::Secure;
use rand_chacha::ChaCha12Rng;
use rand_core::{Rng as _, SeedableRng};
use rustix::{
    event::{EventfdFlags, eventfd},
    rand::{GetRandomFlags, getrandom},
    time::{ClockId, clock_gettime},
};

/// The fabrics of a client: shared memory for engines of the same node, the network for others.
pub type ClientFabric = Pair<LocalFabric, Option<Secure<Network>>>;

/// How long a blocked client spins and keeps the CPU: longer than a request takes that waits for nothing.
const SPIN: Duration = Duration::from_micros(50);
/// How long it spins altogether, from then on giving way to whoever wants the CPU: longer than an engine takes to wake up,
/// or a disk to flush. A process that sleeps is woken about 100 µs late.
const SPIN_POLITELY: Duration = Duration::from_micros(300);
/// Rounds between two looks at the clock, which take as long as a round: timers and deadlines hold to a microsecond.
const ROUNDS_PER_CLOCK: u32 = 8;
/// The longest sleep. Nothing depends on it; it bounds what a missed wake-up could cost.
const SLEEP_MAX: Duration = Duration::from_millis(500);

/// The world of a client process. A cheap handle; it stays on its thread.
#[derive(Clone)]
pub struct ClientEnv(Rc<World>);

struct World {
    crowding: Crowding,
    /// See [`ClientEnv::idle_time`].
    idle: Cell<Duration>,
    clock: ClientClock,
    rng: ClientRng,
    tasks: Tasks,
    mailbox: NoMailbox,
    media: NoMedia,
    locals: Locals,
    /// See [`ClientEnv::wake_on`].
    watched: RefCell<Option<OwnedFd>>,
    /// Last, so that everything that may use it is gone before.
    fabric: ClientFabric,
    /// The same with a network that was opened later.
    widened: OnceCell<Box<ClientFabric>>,
}

impl ClientEnv {
    pub(crate) fn new(clock: ClientClock, rng: ClientRng, fabric: ClientFabric) -> Self {
        Self(Rc::new(World {
            crowding: Crowding::default(),
            idle: Cell::default(),
            clock,
            rng,
            tasks: Tasks::default(),
            mailbox: NoMailbox,
            media: NoMedia,
            locals: Locals::default(),
            watched: RefCell::default(),
            fabric,
            widened: OnceCell::new(),
        }))
    }

    /// A world that reaches only the engines of this node.
    pub(crate) fn without_network() -> Result<Self, FabricError> {
        let rng = ClientRng::from_system()
            .map_err(|error| FabricError::Failed(format!("no randomness: {error}")))?;
        Ok(Self::new(ClientClock::default(), rng, Pair::new(LocalFabric::client()?, "local", None)))
    }

    /// For how long, in all, those who blocked have spun or slept without work.
    pub(crate) fn idle_time(&self) -> Duration {
        self.0.idle.get()
    }

    /// Gives a network to a world that has none.
    pub(crate) fn add_network(&self, network: Secure<Network>) {
        assert!(self.fabric().second().is_none(), "a client has one network");
        self.0
            .widened
            .get_or_init(|| Box::new(Pair::new(self.0.fabric.first().clone(), "local", Some(network))));
    }

    /// Moves everything forward once without waiting; returns how many things happened.
    pub fn progress(&self) -> usize {
        let world = &*self.0;
        world.tasks.run_ready() + world.tasks.ask_sources() + world.clock.0.fire(|| world.clock.now())
    }

    /// Ends each sleep when `descriptor` is readable, for a source of work that reads it ([`Spawn::add_progress`]). It replaces
    /// the descriptor of an earlier call; `None` removes that.
    pub fn wake_on(&self, descriptor: Option<OwnedFd>) {
        self.0.watched.replace(descriptor);
    }

    /// Runs until `future` is done, and everything else that is under way meanwhile.
    ///
    /// # Panics
    ///
    /// If it is called from within a future that it runs: such a future awaits instead.
    pub fn block_on<T>(&self, future: impl Future<Output = T>) -> T {
        let mut future = pin!(future);
        let flag = Arc::new(Flag { is_woken: AtomicBool::new(true), ready: self.0.tasks.ready.clone() });
        let waker = Waker::from(flag.clone());
        let mut context = Context::from_waker(&waker);
        let mut result = None;
        self.run_until(
            || {
                if flag.is_woken.swap(false, Ordering::Acquire)
                    && let Poll::Ready(value) = future.as_mut().poll(&mut context)
                {
                    result = Some(value);
                }
                result.is_some()
            },
            Time::NEVER,
        );
        result.expect("without a deadline it ends with a result")
    }

    /// Runs until `done` says so or `deadline` passes; `done` is asked after every round.
    pub(crate) fn run_until(&self, mut done: impl FnMut() -> bool, deadline: Time) {
        let entered = self.0.tasks.entered.replace(true);
        assert!(!entered, "a future must not block: it awaits");
        let world = &*self.0;
        let before = RUNS.replace(world.tasks.ready.bell.address());
        let _leave = Leave(&self.0.tasks.entered, before);
        let (mut rounds, mut idle_since, mut looked) = (0u32, None, Time(0));
        loop {
            if done() {
                return;
            }
            if world.tasks.run_ready() + world.tasks.ask_sources() > 0 {
                idle_since = None;
            }
            rounds = rounds.wrapping_add(1);
            if !rounds.is_multiple_of(ROUNDS_PER_CLOCK) {
                continue;
            }
            let now = world.clock.now();
            if world.crowding.is_crowded(now) {
                // Others wait for the CPU, and each round makes system calls. So the next one may already end in a sleep.
                rounds = ROUNDS_PER_CLOCK - 1;
            }
            if world.clock.0.fire(|| now) > 0 {
                idle_since = None;
                continue;
            }
            if now >= deadline {
                return;
            }
            let before = std::mem::replace(&mut looked, now);
            if idle_since.is_some() {
                world.idle.update(|idle| idle + now.since(before));
            }
            match idle_since {
                None => idle_since = Some(now),
                Some(since) if now.since(since) < SPIN && !world.crowding.is_crowded(now) => {
                    std::hint::spin_loop();
                }
                Some(since) if now.since(since) < SPIN_POLITELY && !world.crowding.is_crowded(now) => {
                    rustix::thread::sched_yield();
                    looked = world.clock.now();
                    world.crowding.record_yield(now, looked);
                    world.idle.update(|idle| idle + looked.since(now));
                }
                Some(_) => {
                    let bell = &world.tasks.ready.bell;
                    bell.announce_sleep();
                    // Another thread may have woken somebody until it could know that nobody looks.
                    let is_done = done();
                    if !is_done && bell.is_asleep.load(Ordering::Relaxed) {
                        self.sleep(deadline);
                    }
                    bell.announce_awake();
                    if is_done {
                        return;
                    }
                    idle_since = None;
                }
            }
        }
    }

    /// Ends this world: nothing that was under way goes on. What it has of the system is given back, as soon as the last handle goes.
    pub fn end(self) {
        let tasks = &self.0.tasks;
        let running = std::mem::take(&mut *tasks.tasks.borrow_mut());
        let sources = tasks.sources.take();
        // They let go of other things here, so nothing is borrowed.
        drop((running, sources));
        self.0.locals.clear();
    }

    fn sleep(&self, deadline: Time) {
        let fabric = self.fabric();
        if fabric.prepare_to_park() && self.progress() == 0 {
            let now = self.0.clock.now();
            let wake = deadline.min(self.0.clock.0.next()).min(fabric.wake_at());
            let timeout = wake.since(now).min(SLEEP_MAX);
            let mut descriptors = fabric.descriptors();
            descriptors.extend(self.0.tasks.ready.bell.descriptor.as_ref().map(AsRawFd::as_raw_fd));
            descriptors.extend(self.0.watched.borrow().as_ref().map(AsRawFd::as_raw_fd));
            wait_readable(&descriptors, timeout);
            self.0.idle.update(|idle| idle + self.0.clock.now().since(now));
        }
        fabric.unpark();
    }
}

struct Leave<'a>(&'a Cell<bool>, usize);

impl Drop for Leave<'_> {
    #[inline]
    fn drop(&mut self) {
        self.0.set(false);
        RUNS.set(self.1);
    }
}

/// Wakes the future that somebody blocks on.
struct Flag {
    is_woken: AtomicBool,
    ready: Arc<Ready>,
}

impl Wake for Flag {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.is_woken.store(true, Ordering::Release);
        self.ready.bell.ring();
    }
}

thread_local! {
    /// Address of the bell of the world that this thread runs at the moment. Another thread may run that world later.
    static RUNS: Cell<usize> = const { Cell::new(0) };
}

/// Wakes the thread of a world that sleeps.
struct Bell {
    is_asleep: AtomicBool,
    /// Without it, a sleeper looks up twice a second.
    descriptor: Option<OwnedFd>,
}

impl Default for Bell {
    fn default() -> Self {
        let descriptor = eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK).ok();
        Self { is_asleep: AtomicBool::new(false), descriptor }
    }
}

impl Bell {
    fn address(&self) -> usize {
        std::ptr::from_ref(self).addr()
    }

    /// The caller has changed before what a sleeper looks at after its announcement.
    #[inline]
    fn ring(&self) {
        if RUNS.get() == self.address() {
            // It was about to sleep.
            self.is_asleep.store(false, Ordering::Relaxed);
            return;
        }
        fence(Ordering::SeqCst);
        if self.is_asleep.swap(false, Ordering::Relaxed)
            && let Some(descriptor) = &self.descriptor
        {
            let _ = rustix::io::write(descriptor, &1_u64.to_ne_bytes());
        }
    }

    fn announce_sleep(&self) {
        self.is_asleep.store(true, Ordering::Relaxed);
        fence(Ordering::SeqCst);
    }

    #[inline]
    fn announce_awake(&self) {
        self.is_asleep.store(false, Ordering::Relaxed);
        // Who saw the sleep may ring late, so this is looked at in any case.
        if let Some(descriptor) = &self.descriptor {
            let _ = rustix::io::read(descriptor, &mut [0; 8]);
        }
    }
}

type Task = Pin<Box<dyn Future<Output = ()>>>;
type Source = Box<dyn FnMut() -> usize>;

/// The tasks of a client and its sources of work.
#[derive(Clone, Default)]
pub struct Tasks {
    tasks: Rc<RefCell<Slots>>,
    sources: Rc<RefCell<Vec<Source>>>,
    ready: Arc<Ready>,
    /// Memory of the tasks that are being run.
    running: Rc<RefCell<Vec<usize>>>,
    /// Somebody is running the world.
    entered: Rc<Cell<bool>>,
}

#[derive(Default)]
struct Slots {
    /// Wakers stay with their slot: a task that takes a used one costs no allocation for it.
    slots: Vec<(Option<Task>, Arc<TaskWaker>)>,
    free: Vec<usize>,
}

/// Tasks that want to run. Wakers travel, so this is behind a lock that hardly anybody ever contends for.
#[derive(Default)]
struct Ready {
    some: AtomicBool,
    queue: Mutex<Vec<usize>>,
    bell: Bell,
}

struct TaskWaker {
    ready: Arc<Ready>,
    slot: usize,
    /// A task that waits for many replies runs once for all that have come.
    is_queued: AtomicBool,
}

impl Wake for TaskWaker {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if !self.is_queued.swap(true, Ordering::AcqRel) {
            self.ready.push(self.slot);
        }
    }
}

impl Ready {
    fn push(&self, slot: usize) {
        self.queue.lock().unwrap_or_else(std::sync::PoisonError::into_inner).push(slot);
        self.some.store(true, Ordering::Release);
        self.bell.ring();
    }

    /// Exchanges the queue for `empty`; both keep their memory. `false`: nothing is ready.
    #[inline]
    fn take(&self, empty: &mut Vec<usize>) -> bool {
        // A load first: an exchange of a flag that is hardly ever set would cost every idle round.
        if !self.some.load(Ordering::Relaxed) || !self.some.swap(false, Ordering::Acquire) {
            return false;
        }
        std::mem::swap(&mut *self.queue.lock().unwrap_or_else(std::sync::PoisonError::into_inner), empty);
        true
    }
}

impl Tasks {
    #[inline]
    fn run_ready(&self) -> usize {
        // Out of its place while tasks run; nothing else runs meanwhile (`entered`).
        let mut ready = self.running.take();
        if !self.ready.take(&mut ready) {
            self.running.replace(ready);
            return 0;
        }
        for slot in &ready {
            // The task is out of its slot while it runs, so that it may start others.
            let Some((task, waker)) = self.tasks.borrow_mut().take(*slot) else { continue };
            let mut task = task;
            match task.as_mut().poll(&mut Context::from_waker(&waker)) {
                Poll::Pending => self.tasks.borrow_mut().slots[*slot].0 = Some(task),
                Poll::Ready(()) => {
                    drop(task);
                    self.tasks.borrow_mut().free.push(*slot);
                }
            }
        }
        let count = ready.len();
        ready.clear();
        self.running.replace(ready);
        count
    }

    #[inline]
    fn ask_sources(&self) -> usize {
        // A source may add a source: they are out of the list while they are asked.
        let mut sources = std::mem::take(&mut *self.sources.borrow_mut());
        let done = sources.iter_mut().map(|source| source()).sum();
        let mut added = self.sources.borrow_mut();
        sources.append(&mut added);
        *added = sources;
        done
    }
}

impl Slots {
    #[inline]
    fn take(&mut self, slot: usize) -> Option<(Task, Waker)> {
        let (task, waker) = self.slots.get_mut(slot)?;
        // An exchange, so that the task sees what was done before each wake that has found it queued.
        waker.is_queued.swap(false, Ordering::AcqRel);
        Some((task.take()?, Waker::from(waker.clone())))
    }
}

impl Spawn for Tasks {
    fn spawn(&self, _class: Class, _name: &'static str, task: impl Future<Output = ()> + 'static) {
        let mut tasks = self.tasks.borrow_mut();
        let slot = match tasks.free.pop() {
            Some(slot) => slot,
            None => {
                let slot = tasks.slots.len();
                let waker = TaskWaker { ready: self.ready.clone(), slot, is_queued: AtomicBool::new(false) };
                tasks.slots.push((None, Arc::new(waker)));
                slot
            }
        };
        tasks.slots[slot].0 = Some(Box::pin(task));
        tasks.slots[slot].1.wake_by_ref();
    }

    fn yield_now(&self) -> impl Future<Output = ()> + 'static {
        let mut yielded = false;
        std::future::poll_fn(move |context| {
            if std::mem::replace(&mut yielded, true) {
                return Poll::Ready(());
            }
            context.waker().wake_by_ref();
            Poll::Pending
        })
    }

    fn should_yield(&self) -> bool {
        // A client serves nobody who would have to wait.
        false
    }

    fn add_progress(&self, _name: &'static str, poll: impl FnMut() -> usize + 'static) {
        self.sources.borrow_mut().push(Box::new(poll));
    }
}

/// The system's clocks, and timers that the caller fires.
#[derive(Clone, Default)]
pub struct ClientClock(Rc<Timers>);

#[derive(Default)]
struct Timers {
    armed: RefCell<BTreeMap<(Time, u64), Waker>>,
    next_number: Cell<u64>,
}

#[inline]
fn nanoseconds(clock: ClockId) -> u64 {
    let reading = clock_gettime(clock);
    (reading.tv_sec as u64).wrapping_mul(1_000_000_000).wrapping_add(reading.tv_nsec as u64)
}

impl Timers {
    #[inline]
    fn next(&self) -> Time {
        self.armed.borrow().first_key_value().map_or(Time::NEVER, |((deadline, _), _)| *deadline)
    }

    /// Wakes whoever waits for a time that has come; looks at the clock only if somebody waits.
    fn fire(&self, now: impl FnOnce() -> Time) -> usize {
        if self.armed.borrow().is_empty() {
            return 0;
        }
        let now = now();
        let mut fired = 0;
        while self.next() <= now {
            let waker = self.armed.borrow_mut().pop_first();
            if let Some((_, waker)) = waker {
                waker.wake();
                fired += 1;
            }
        }
        fired
    }
}

impl Clock for ClientClock {
    #[inline]
    fn now(&self) -> Time {
        Time(nanoseconds(ClockId::Monotonic))
    }

    fn wall(&self) -> WallTime {
        WallTime(nanoseconds(ClockId::Realtime))
    }

    fn sleep_until(&self, deadline: Time) -> impl Future<Output = ()> + 'static {
        Sleep { timers: self.0.clone(), deadline, number: None }
    }
}

struct Sleep {
    timers: Rc<Timers>,
    deadline: Time,
    number: Option<u64>,
}

impl Future for Sleep {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        if nanoseconds(ClockId::Monotonic) >= self.deadline.0 {
            return Poll::Ready(());
        }
        let number = *match self.number {
            Some(ref number) => number,
            None => {
                let number = self.timers.next_number.get();
                self.timers.next_number.set(number + 1);
                self.number.insert(number)
            }
        };
        self.timers.armed.borrow_mut().insert((self.deadline, number), context.waker().clone());
        Poll::Pending
    }
}

impl Drop for Sleep {
    fn drop(&mut self) {
        if let Some(number) = self.number {
            let waker = self.timers.armed.borrow_mut().remove(&(self.deadline, number));
            drop(waker);
        }
    }
}

/// Randomness seeded by the operating system.
#[derive(Clone)]
pub struct ClientRng(Rc<RefCell<ChaCha12Rng>>);

impl ClientRng {
    pub(crate) fn from_system() -> Result<Self, rustix::io::Errno> {
        let mut seed = [0; 32];
        let mut filled = 0;
        while filled < seed.len() {
            match getrandom(&mut seed[filled..], GetRandomFlags::empty()) {
                Ok(count) => filled += count,
                Err(rustix::io::Errno::INTR) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(Self(Rc::new(RefCell::new(ChaCha12Rng::from_seed(seed)))))
    }
}

impl Rng for ClientRng {
    fn next_u64(&self) -> u64 {
        self.0.borrow_mut().next_u64()
    }
}

impl Env for ClientEnv {
    type Clock = ClientClock;
    type Rng = ClientRng;
    type Spawn = Tasks;
    type Mailbox = NoMailbox;
    type Fabric = ClientFabric;
    type Media = NoMedia;

    fn clock(&self) -> &ClientClock {
        &self.0.clock
    }

    fn rng(&self) -> &ClientRng {
        &self.0.rng
    }

    fn scheduler(&self) -> &Tasks {
        &self.0.tasks
    }

    fn mailbox(&self) -> &NoMailbox {
        &self.0.mailbox
    }

    #[inline]
    fn fabric(&self) -> &ClientFabric {
        self.0.widened.get().map_or(&self.0.fabric, |widened| widened)
    }

    fn media(&self) -> &NoMedia {
        &self.0.media
    }

    fn locals(&self) -> &Locals {
        &self.0.locals
    }

    fn core(&self) -> CoreId {
        CoreId(0)
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use super::*;

    /// A listing polled all of its 500 requests for each reply.
    #[test]
    fn a_task_runs_once_for_many_wakes() {
        let (tasks, polls) = (Tasks::default(), Rc::new(Cell::new(0)));
        let counted = polls.clone();
        let task = poll_fn(move |context| {
            counted.update(|polls| polls + 1);
            (0..100).for_each(|_| context.waker().wake_by_ref());
            if counted.get() < 3 { Poll::Pending } else { Poll::Ready(()) }
        });
        tasks.spawn(Class::Foreground, "woken", task);
        for round in 1..=3 {
            tasks.run_ready();
            assert_eq!(polls.get(), round);
        }
        // Its slot is still queued.
        let next = polls.clone();
        tasks.spawn(Class::Foreground, "next", async move { next.set(0) });
        assert_eq!((tasks.run_ready(), polls.get()), (1, 0));
    }
}
