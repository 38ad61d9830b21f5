//! One client for many threads, without a thread of its own.
//!
//! A client of `daos` belongs to one thread: all in it is shared by `Rc`. Here that is whichever thread has something to do at the
//! moment. It takes the client, does what there is to do for all, and lets go. So a single caller never waits for another thread to
//! wake up, and many callers have their requests under way at once.
//!
//! # Invariants
//!
//! * Whoever touches the client, or any future or value made from it, has locked [`Shared::world`]. Only what is [`Send`] leaves it.
//! * Who lets go of the client sees to it that work goes on: calls for which nobody waits are done then, or another thread is at it.
//!   A thread that waits for a call of its own is woken to go on.

use std::{
    cell::Cell,
    future::{Future, poll_fn},
    pin::{Pin, pin},
    rc::Rc,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError, TryLockError,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    task::{Context, Poll},
    thread::{self, Thread},
    time::{Duration, Instant},
};

use daos::{Client, ClientEnv, DataThreads};
use daos_xstream::{Class, Clock, Env, Spawn};
use futures_util::task::AtomicWaker;

type Task = Pin<Box<dyn Future<Output = ()>>>;
/// A call before it has begun: it comes to life where the client is.
type Call<S> = Box<dyn FnOnce(Rc<S>) -> Task + Send>;

/// The client, and what its user keeps with it.
struct World<S> {
    state: Rc<S>,
    client: Client,
    /// Calls have become tasks, and may not have run yet.
    has_begun_calls: Cell<bool>,
}

/// Something that is handed from thread to thread under a lock.
struct Carried<T>(T);

// SAFETY: what is in there and not `Send` are counters of references without atomics (`Rc`), cells, and handles of libfabric's that one
// thread may use at a time. All references to them are in there, too: the state, the client's tasks, and futures that are polled
// while the lock is held. The lock orders every access after the last one. No thread-local variable refers to any of it.
unsafe impl<T> Send for Carried<T> {}

/// A client that many threads use. Clones share it.
pub struct Threads<S>(Arc<Shared<S>>);

impl<S> Clone for Threads<S> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

struct Shared<S> {
    world: Mutex<Carried<World<S>>>,
    calls: Mutex<Vec<Call<S>>>,
    /// Whether there are any. It changes under their lock.
    has_calls: AtomicBool,
    /// Calls that are not done and for which nobody waits.
    entrusted: AtomicUsize,
    /// Wakes the thread that works.
    worker: AtomicWaker,
    /// Threads that wait while another one works.
    waiting: Mutex<Vec<Thread>>,
    callers: Arc<Callers>,
}

/// Whether several threads make calls. A process with one calling thread is often one rank of many, and has no cores to spare.
#[derive(Default)]
struct Callers {
    last: AtomicUsize,
    /// How often the caller has changed since the last look.
    changes: AtomicUsize,
}

thread_local! {
    /// Its address names the thread.
    static MARK: u8 = const { 0 };
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    // What a panic has left behind is whole: each change is one step.
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Ends the process if a panic comes this far. The thread that works does it for others too: they would wait for ever, or hear of a
/// failure while their call goes on with their memory.
struct AbortOnPanic;

impl Drop for AbortOnPanic {
    fn drop(&mut self) {
        if thread::panicking() {
            std::process::abort();
        }
    }
}

/// The result of a call for which somebody waits.
struct Answer<T> {
    is_there: AtomicBool,
    value: Mutex<Option<T>>,
    caller: Thread,
}

impl<T> Answer<T> {
    fn set(&self, value: T) {
        *lock(&self.value) = Some(value);
        self.is_there.store(true, Ordering::Release);
        self.caller.unpark();
    }

    fn take(&self) -> Option<T> {
        if self.is_there.load(Ordering::Acquire) { lock(&self.value).take() } else { None }
    }
}

impl<S: 'static> Threads<S> {
    /// Shares a client, and what goes with it: calls get that.
    pub fn new(client: Client, state: S) -> Self {
        Self(Arc::new(Shared {
            world: Mutex::new(Carried(World {
                state: Rc::new(state),
                client,
                has_begun_calls: Cell::new(false),
            })),
            calls: Mutex::default(),
            has_calls: AtomicBool::new(false),
            entrusted: AtomicUsize::new(0),
            worker: AtomicWaker::new(),
            waiting: Mutex::default(),
            callers: Arc::default(),
        }))
    }

    /// Lets the client use data threads. They start by themselves only while several threads [make calls](Self::note_caller).
    pub fn use_data_threads(&self, setting: DataThreads) {
        let callers = self.0.callers.clone();
        let take_turns = move || callers.changes.swap(0, Ordering::Relaxed) >= 2;
        lock(&self.0.world).0.client.use_data_threads_if(setting, take_turns);
    }

    /// Notes that this thread makes a call for the program. [`call`](Self::call) does that by itself.
    #[inline]
    pub fn note_caller(&self) {
        let own = MARK.with(|mark| std::ptr::from_ref(mark).addr());
        if self.0.callers.last.load(Ordering::Relaxed) != own {
            self.0.callers.last.store(own, Ordering::Relaxed);
            self.note_further_caller();
        }
    }

    /// The same for a caller that is no thread, such as a coroutine.
    pub fn note_further_caller(&self) {
        self.0.callers.changes.fetch_add(1, Ordering::Relaxed);
    }

    /// Hands in a call for which nobody waits, and works until all such calls are done, unless another thread does.
    pub fn entrust<F: Future<Output = ()> + 'static>(&self, call: impl FnOnce(Rc<S>) -> F + Send + 'static) {
        let shared = &self.0;
        shared.entrusted.fetch_add(1, Ordering::SeqCst);
        let counted = shared.clone();
        self.launch(move |state| {
            let done = call(state);
            async move {
                done.await;
                counted.entrusted.fetch_sub(1, Ordering::SeqCst);
                counted.worker.wake();
            }
        });
        shared.work();
    }

    /// Hands in a call that is carried out while somebody works, such as by [`work_for`](Self::work_for).
    pub fn launch<F: Future<Output = ()> + 'static>(&self, call: impl FnOnce(Rc<S>) -> F + Send + 'static) {
        let mut calls = lock(&self.0.calls);
        calls.push(Box::new(move |state| Box::pin(call(state))));
        self.0.has_calls.store(true, Ordering::SeqCst);
        drop(calls);
        self.0.worker.wake();
    }

    /// Makes a call and waits for its result.
    pub fn call<T: Send + 'static, F: Future<Output = T> + 'static>(
        &self,
        call: impl FnOnce(Rc<S>) -> F + Send + 'static,
    ) -> T {
        self.call_holding(call, &|| false)
    }

    /// The same for a call that only starts requests. If they are gathered for a batch, `hold` says whether they may wait for more.
    /// A caller that asks for this has to [`flush`](Self::flush) later.
    pub fn call_holding<T: Send + 'static, F: Future<Output = T> + 'static>(
        &self,
        call: impl FnOnce(Rc<S>) -> F + Send + 'static,
        hold: &dyn Fn() -> bool,
    ) -> T {
        let shared = &self.0;
        self.note_caller();
        // Nobody else is at work: the call needs no task, and its result no way from thread to thread.
        if let Some(world) = shared.try_take() {
            let value = shared.work_on(&world.0, call, hold);
            drop(world);
            shared.leave();
            return value;
        }
        let (is_there, value) = (AtomicBool::new(false), Mutex::new(None));
        let answer = Arc::new(Answer { is_there, value, caller: thread::current() });
        let (place, woken) = (answer.clone(), shared.clone());
        self.launch(move |state| {
            let done = call(state);
            async move {
                place.set(done.await);
                // Who works may be the one who waits for this.
                woken.worker.wake();
            }
        });
        let is_there = || answer.is_there.load(Ordering::Acquire);
        loop {
            match shared.try_take() {
                Some(world) => shared.work_until(&world.0, None, &is_there),
                None => shared.wait(None, &is_there),
            }
            if let Some(value) = answer.take() {
                shared.leave();
                return value;
            }
        }
    }

    /// Returns when the requests that were [held](Self::call_holding) have left, whichever thread has the client.
    pub fn flush(&self) {
        self.call(|_| async {});
    }

    /// Works, or waits while another thread does, until `is_done` or until the time is over. Whatever makes it done has to
    /// [`wake`](Self::wake).
    pub fn work_for(&self, time: Duration, is_done: impl Fn() -> bool) {
        let shared = &self.0;
        let end = now().checked_add(time);
        while !is_done() {
            let left = end.map(|end| end.saturating_duration_since(now()));
            match shared.try_take() {
                Some(world) if left == Some(Duration::ZERO) => {
                    let _guard = AbortOnPanic;
                    shared.begin_calls(&world.0);
                    world.0.client.env().progress();
                    break;
                }
                Some(world) => shared.work_until(&world.0, left, &is_done),
                None if left == Some(Duration::ZERO) => break,
                None => shared.wait(left, &is_done),
            }
        }
        shared.leave();
    }

    /// Has whoever works or waits look again whether he is done.
    pub fn wake(&self) {
        self.0.worker.wake();
        lock(&self.0.waiting).iter().for_each(Thread::unpark);
    }

    /// The client and the state, if nobody else shares them any more.
    pub fn end(self) -> Option<(Client, Rc<S>)> {
        let world = Arc::into_inner(self.0)?.world.into_inner();
        let Carried(World { state, client, .. }) = world.unwrap_or_else(PoisonError::into_inner);
        Some((client, state))
    }
}

#[allow(clippy::disallowed_methods, reason = "threads that share a client live in the real world")]
fn now() -> Instant {
    Instant::now()
}

impl<S: 'static> Shared<S> {
    fn try_take(&self) -> Option<MutexGuard<'_, Carried<World<S>>>> {
        match self.world.try_lock() {
            Ok(world) => Some(world),
            Err(TryLockError::Poisoned(error)) => Some(error.into_inner()),
            Err(TryLockError::WouldBlock) => None,
        }
    }

    /// Begins the calls that were handed in.
    fn begin_calls(&self, world: &World<S>) {
        if !self.has_calls.load(Ordering::SeqCst) {
            return;
        }
        let calls = {
            let mut calls = lock(&self.calls);
            self.has_calls.store(false, Ordering::SeqCst);
            std::mem::take(&mut *calls)
        };
        world.has_begun_calls.set(true);
        for call in calls {
            let task = call(world.state.clone());
            world.client.env().scheduler().spawn(Class::Foreground, "call", task);
        }
    }

    /// Works until it is done, or the time is over.
    fn work_until(&self, world: &World<S>, time: Option<Duration>, is_done: &dyn Fn() -> bool) {
        let _guard = AbortOnPanic;
        let env: &ClientEnv = world.client.env();
        let mut timer = time.map(|time| Box::pin(env.clock().sleep_until(env.clock().now() + time)));
        world.client.block_on(poll_fn(|context| {
            self.worker.register(context.waker());
            self.begin_calls(world);
            let is_over = timer.as_mut().is_some_and(|timer| timer.as_mut().poll(context).is_ready());
            if is_over || is_done() { Poll::Ready(()) } else { Poll::Pending }
        }));
    }

    /// Works until a call of this thread's is done.
    fn work_on<F: Future>(
        &self,
        world: &World<S>,
        call: impl FnOnce(Rc<S>) -> F,
        hold: &dyn Fn() -> bool,
    ) -> F::Output {
        let _guard = AbortOnPanic;
        let env: &ClientEnv = world.client.env();
        // What was handed in before begins before.
        self.begin_calls(world);
        if world.has_begun_calls.take() {
            env.progress();
        }
        let (mut call, mut value) = (pin!(call(world.state.clone())), None);
        self.drive(world, &mut |context| call.as_mut().poll(context).map(|done| value = Some(done)), hold);
        value.expect("the call is done")
    }

    /// Polls a call until it is done. It is not generic over the call, or each call would compile the client's event loop again.
    fn drive(
        &self,
        world: &World<S>,
        poll: &mut dyn FnMut(&mut Context<'_>) -> Poll<()>,
        hold: &dyn Fn() -> bool,
    ) {
        let (env, mut polls) = (world.client.env(), 0u64);
        env.block_on(poll_fn(|context| {
            polls += 1;
            self.worker.register(context.waker());
            self.begin_calls(world);
            poll(context)
        }));
        if polls == 1 && !(world.client.caller().endpoint().is_gathering() && hold()) {
            // A call that has only sent something off: that leaves now.
            env.progress();
        }
    }

    /// Does the calls for which nobody waits, unless another thread does.
    fn work(&self) {
        let is_done = || self.entrusted.load(Ordering::SeqCst) == 0;
        while !is_done() {
            // Who has it looks once more after he has let go.
            let Some(world) = self.try_take() else { return };
            self.work_until(&world.0, None, &is_done);
        }
        self.pass_on();
    }

    /// Waits until somebody wakes this thread: it is done, or is to work.
    fn wait(&self, time: Option<Duration>, is_done: &dyn Fn() -> bool) {
        let own = thread::current();
        lock(&self.waiting).push(own.clone());
        // Who worked may have let go before this one was on the list.
        if self.try_take().is_none() && !is_done() {
            match time {
                Some(time) => thread::park_timeout(time),
                None => thread::park(),
            }
        }
        lock(&self.waiting).retain(|other| other.id() != own.id());
    }

    /// A thread has let go of the client, and goes on with something else.
    fn leave(&self) {
        if self.entrusted.load(Ordering::SeqCst) > 0 {
            self.work();
        }
        self.pass_on();
    }

    /// Has a thread work that waits for its call.
    fn pass_on(&self) {
        if let Some(next) = lock(&self.waiting).first() {
            next.unpark();
        }
    }
}

#[cfg(test)]
#[allow(clippy::disallowed_methods, reason = "threads are what is tested")]
mod tests {
    use daos::{FabricChoice, PROTOCOL, Rank, RankTarget, System};

    use super::*;

    /// A client that is connected to nothing.
    fn threads() -> Threads<Cell<u64>> {
        let addresses = vec!["local:///nowhere#0".parse().expect("an address")];
        let ranks = vec![Rank { rank: 0, targets: vec![RankTarget { target: 0, addresses }] }];
        let system = System { system: "none".to_owned(), protocol: PROTOCOL, secured: false, ranks };
        let client = Client::connect_to(&system, FabricChoice::Local).expect("a client");
        Threads::new(client, Cell::new(0))
    }

    async fn pause(microseconds: u64) {
        // Without the client's clock, which calls do not have.
        let end = now() + Duration::from_micros(microseconds);
        poll_fn(|context| {
            context.waker().wake_by_ref();
            if now() < end { Poll::Pending } else { Poll::Ready(()) }
        })
        .await;
    }

    #[test]
    fn every_thread_gets_its_own_answers() {
        let shared = threads();
        let callers: Vec<_> = (0..8u64)
            .map(|caller| {
                let shared = shared.clone();
                thread::spawn(move || {
                    for round in 0..200u64 {
                        let answer = shared.call(move |count| async move {
                            pause((caller * 7 + round) % 30).await;
                            count.set(count.get() + 1);
                            (caller, round)
                        });
                        assert_eq!(answer, (caller, round));
                    }
                })
            })
            .collect();
        callers.into_iter().for_each(|caller| caller.join().expect("it ends"));
        assert_eq!(shared.end().expect("nobody else has it").1.get(), 1600);
    }

    #[test]
    fn a_call_begins_after_those_that_were_launched() {
        let shared = threads();
        shared.launch(|count| async move { count.set(1) });
        assert_eq!(shared.call(|count| async move { count.get() }), 1);
    }

    #[test]
    fn what_was_entrusted_is_done_when_all_have_left() {
        for round in 0..50 {
            let shared = threads();
            let callers: Vec<_> = (0..4u64)
                .map(|caller| {
                    let shared = shared.clone();
                    thread::spawn(move || {
                        for number in 0..20 {
                            let time = (caller + number + round) % 40;
                            let add = move |count: Rc<Cell<u64>>| async move {
                                pause(time).await;
                                count.set(count.get() + 1);
                            };
                            if (caller + number) % 5 == 0 { shared.call(add) } else { shared.entrust(add) }
                        }
                    })
                })
                .collect();
            callers.into_iter().for_each(|caller| caller.join().expect("it ends"));
            let count = shared.end().expect("every task has ended").1.get();
            assert_eq!(count, 80, "round {round}");
        }
    }

    #[test]
    fn who_works_for_a_time_leaves_in_time() {
        let shared = threads();
        let is_done = Arc::new(AtomicBool::new(false));
        let (done, waker) = (is_done.clone(), shared.clone());
        let begun = now();
        shared.work_for(Duration::from_millis(20), || false);
        assert!(begun.elapsed() >= Duration::from_millis(20) && begun.elapsed() < Duration::from_secs(5));
        shared.launch(move |_| async move {
            pause(1000).await;
            done.store(true, Ordering::Release);
            waker.wake();
        });
        shared.work_for(Duration::ZERO, || false);
        shared.work_for(Duration::MAX, || is_done.load(Ordering::Acquire));
        assert!(is_done.load(Ordering::Acquire));
    }
}
