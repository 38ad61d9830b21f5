//! The progress of one xstream: rounds while no task is ready, parking when nothing happens.
//!
//! # How a core divides its time
//!
//! The **spinner** is the idle task. It lives in a queue of its own with the smallest share, so it runs when nothing
//! else is ready (and now and then when something is). It makes rounds until a task is ready
//! ([`Readiness`](crate::readiness::Readiness)). Only then it gives way. A round asks the mailbox, the media ring, the
//! timers and the sources of [`Spawn::add_progress`](daos_xstream::Spawn::add_progress). While tasks keep the core
//! busy, the scheduler asks the **pacer**, a task of the foreground class, for a round whenever the last one is older
//! than 20 µs.
//!
//! # Parking
//!
//! The spinner parks after an idle budget. The budget is longer while media is at work, because sleeping and waking
//! takes longer than a flush. It also grows while the core is woken right after it has parked. A program on a mount asks again
//! and again, with pauses that are about as long. Others may need the CPU meanwhile: `sched_yield` gives it. If they keep it, the core parks
//! at once for a while: whom it waits for may be one of them.
//!
//! To park, the spinner
//! 1. announces it to the other cores and the fabric,
//! 2. makes one more round and looks whether a task is ready,
//! 3. blocks the thread until the media ring has an entry.
//!
//! Blocking within a task is right here. By what readiness counts, the executor has nothing that it could run. What
//! wakes the core:
//!
//! | Source | Way |
//! |---|---|
//! | another core's mailbox, shutdown, a task called from another thread | writes the doorbell, which the ring polls |
//! | media completion | an entry of the ring |
//! | fabric descriptor | one-shot poll in the ring |
//! | next timer, of ours or of the fabric | the wait's time limit |

use std::{cell::Cell, rc::Rc, time::Duration};

use daos_xstream::{Crowding, Env, Fabric, Time};

use crate::{
    Park, UringEnv,
    clock::now,
    core_state::{Core, FailStop, yield_queue},
    notify::Notify,
};

/// Rounds without a find between two readings of the clock: about a microsecond.
const ROUNDS_PER_CLOCK: u32 = 16;
/// The idle budget while media is at work: longer than a flush of a fast disk takes, short against a slow one's.
const MEDIA_BUDGET: Duration = Duration::from_millis(1);

/// Who was woken sooner than this should have polled on: to wake up takes about as long.
const SLEEP_WORTH: Duration = Duration::from_micros(200);
/// The idle budget does not grow beyond this.
const IDLE_BUDGET_MAX: Duration = Duration::from_micros(200);

pub(crate) struct Progress<F: Park + Fabric> {
    env: UringEnv<F>,
    core: Rc<Core>,
    /// The idle budget of a core that sleeps long.
    idle_budget: Duration,
    /// That of now.
    patience: Cell<Duration>,
    crowding: Crowding,
    stopped: Cell<bool>,
    receiving: Cell<bool>,
    /// Notified by rounds once the main futures of all xstreams have ended.
    pub(crate) ended: Notify,
}

impl<F: Park + Fabric> Progress<F> {
    pub(crate) fn new(env: UringEnv<F>, idle_budget: Duration) -> Self {
        let core = env.core_state().clone();
        Self {
            env,
            core,
            idle_budget,
            patience: Cell::new(idle_budget),
            crowding: Crowding::default(),
            stopped: Cell::new(false),
            receiving: Cell::new(false),
            ended: Notify::default(),
        }
    }

    /// From now on work of other cores is taken.
    pub(crate) fn main_has_begun(&self) {
        self.receiving.set(true);
    }

    /// Lets the spinner and the pacer end.
    pub(crate) fn stop(&self) {
        self.stopped.set(true);
        self.core.round_due.notify();
    }

    /// Asks everything once, at a time that was read just before. Returns whether anything had happened.
    fn round(&self, time: Time) -> bool {
        let fail_stop = FailStop("progress");
        let core = &self.core;
        let mut happened = core.ring.reap();
        if core.ring.take_rung() {
            core.shared.cores[core.id.0 as usize].hear();
        }
        core.readiness.take_calls();
        if self.receiving.get() {
            happened += self.env.uring_mailbox().receive(&self.env);
        }
        happened += core.poll_sources(time);
        happened += core.timers.fire(core.timers.recent());
        happened += self.env.uring_mailbox().refill();
        core.ring.submit();
        if core.shared.stopping() {
            happened += core.wake_stop_waiters();
        }
        if core.shared.all_ended() {
            self.ended.notify();
        }
        core.count(|counters| counters.rounds += 1);
        std::mem::forget(fail_stop);
        happened > 0
    }

    /// The idle task.
    pub(crate) async fn spin(self: Rc<Self>) {
        let core = &self.core;
        let mut idle_since = core.timers.now();
        let mut empty = 0;
        while !self.stopped.get() {
            if self.round(core.timers.recent()) {
                empty = 0;
            } else {
                empty += 1;
            }
            if core.readiness.any() {
                yield_queue().await;
                empty = 0;
            }
            if empty == 0 {
                // Whatever happened has read the clock, if it took time.
                idle_since = core.timers.recent();
                continue;
            }
            let budget = self.budget();
            if !budget.is_zero() && empty % ROUNDS_PER_CLOCK != 0 {
                continue;
            }
            let now = core.timers.now();
            let idle = now.since(idle_since);
            if idle >= budget {
                self.park();
                idle_since = core.timers.now();
                self.learn(idle_since.since(now));
                empty = 0;
            } else if !core.ring.is_idle() || idle >= self.idle_budget {
                // The kernel's thread that flushes may be queued behind this one, on this CPU, or the program that asks.
                rustix::thread::sched_yield();
                self.crowding.record_yield(now, core.timers.now());
            }
        }
    }

    /// How long a core that finds nothing polls on before it parks.
    fn budget(&self) -> Duration {
        // A core that shares its CPU must not spin, whatever it waits for.
        if self.crowding.is_crowded(self.core.timers.recent()) {
            return Duration::ZERO;
        }
        if self.idle_budget.is_zero() || self.core.ring.is_idle() {
            self.patience.get()
        } else {
            self.patience.get().max(MEDIA_BUDGET)
        }
    }

    /// Polls for longer next time if it was not worth while to sleep.
    fn learn(&self, slept: Duration) {
        let longer = (self.patience.get() * 2).min(IDLE_BUDGET_MAX.max(self.idle_budget));
        self.patience.set(if slept < SLEEP_WORTH { longer } else { self.idle_budget });
    }

    /// Makes rounds while tasks keep the core from being idle.
    pub(crate) async fn pace(self: Rc<Self>) {
        loop {
            self.core.round_due.notified().await;
            if self.stopped.get() {
                return;
            }
            self.round(self.core.timers.now());
        }
    }

    /// Blocks the thread until something happens, if nothing has happened by the time that everybody knows.
    fn park(&self) {
        let core = &self.core;
        let own = &core.shared.cores[core.id.0 as usize];
        own.announce_parking();
        let quiet = self.env.fabric().prepare_to_park()
            && !self.env.uring_mailbox().is_waiting()
            && !self.round(core.timers.now())
            && !core.readiness.any();
        if quiet {
            core.count(|counters| counters.parks += 1);
            let next = core.timers.next().min(self.env.fabric().wake_at());
            let timeout = (next != Time::NEVER).then(|| next.since(now()));
            core.ring.wait(timeout);
        }
        self.env.fabric().unpark();
        own.announce_awake();
    }
}
