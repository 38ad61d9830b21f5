//! Events, and queues of them.
//!
//! # Invariants
//!
//! * An event's memory is ours from [`Flight::begin`] until the caller is told that it is done, and not a moment longer.
//! * Whoever changes the state of an event that has a queue holds that queue's lock, unless the event is idle.
//! * The request of an event may wait for a batch only after a take that left finished events in its queue.
//!   The program is about to take those events, and to launch more. The thread that takes the last event sends the requests.

use std::{
    collections::{BTreeSet, VecDeque},
    ffi::c_int,
    ptr::NonNull,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicI32, AtomicU64, Ordering},
    },
    time::Duration,
};

use daos_threads::Threads;

use crate::{
    calls::guarded,
    fault::{Fault, Style},
    library::{self, Library},
    memory::{Out, Outs},
    world::World,
};

/// `daos_event_t`.
#[repr(C)]
pub struct Event {
    error: AtomicI32,
    /// [`MARK`] once it was initialised.
    mark: AtomicU64,
    /// The number of its queue; 0 is none.
    queue: AtomicU64,
    state: AtomicU64,
    rest: [u64; 17],
    debug: u64,
}

const MARK: u64 = 0x6461_6f73_2065_7600;
const IDLE: u64 = 0;
const UNDER_WAY: u64 = 1;
const DONE: u64 = 2;

/// An event of the caller.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Place(NonNull<Event>);

// SAFETY: what is read and written there are atomics.
unsafe impl Send for Place {}

impl Place {
    /// # Safety
    ///
    /// There is an event, or memory for one, as long as this is used.
    unsafe fn of(event: *mut Event) -> Result<Self, Fault> {
        let place = Self(NonNull::new(event).ok_or(Fault::INVAL)?);
        if !place.0.is_aligned() || place.event().mark.load(Ordering::Relaxed) != MARK {
            return Err(Fault::INVAL);
        }
        Ok(place)
    }

    fn event(&self) -> &Event {
        // SAFETY: whoever made this has said so.
        unsafe { self.0.as_ref() }
    }
}

/// A queue of events.
#[derive(Default)]
pub struct Queue(Mutex<Waiting>);

#[derive(Default)]
struct Waiting {
    done: VecDeque<Place>,
    under_way: BTreeSet<Place>,
    /// The last take has left finished events behind.
    is_taking: bool,
    /// Requests may be waiting for a batch.
    is_holding: bool,
}

impl Queue {
    fn lock(&self) -> MutexGuard<'_, Waiting> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn take(&self, events_max: usize) -> Vec<Place> {
        let mut waiting = self.lock();
        let count = waiting.done.len().min(events_max);
        let taken: Vec<_> = waiting.done.drain(..count).collect();
        taken.iter().for_each(|place| place.event().state.store(IDLE, Ordering::Release));
        self.unlock(waiting);
        taken
    }

    /// Whether the request of an event that was just launched may wait for the next poll.
    pub fn hold(&self) -> bool {
        let mut waiting = self.lock();
        waiting.is_holding |= waiting.is_taking;
        waiting.is_taking
    }

    /// Lets go of the queue after events were taken out. If none is left, the requests that have waited leave.
    fn unlock(&self, mut waiting: MutexGuard<'_, Waiting>) {
        waiting.is_taking = !waiting.done.is_empty();
        let is_due = !waiting.is_taking && std::mem::take(&mut waiting.is_holding);
        drop(waiting);
        if is_due && let Ok(threads) = library::threads() {
            threads.flush();
            // Finishes the events whose replies that poll has brought. Then the next request can wait for a batch, too.
            threads.work_for(Duration::ZERO, || false);
            let mut waiting = self.lock();
            waiting.is_taking = !waiting.done.is_empty();
        }
    }
}

/// A call that tells an event when it is done.
pub struct Flight {
    place: Place,
    style: Style,
    queue: Option<Arc<Queue>>,
    library: &'static Library,
    /// `None`: there is no client yet, so no thread waits.
    threads: Option<Threads<World>>,
}

impl Flight {
    /// # Safety
    ///
    /// The event is there, and the caller leaves it alone until it is done.
    pub unsafe fn begin(
        event: *mut Event,
        style: Style,
        threads: Option<Threads<World>>,
    ) -> Result<Self, Fault> {
        // SAFETY: the caller says so.
        let place = unsafe { Place::of(event) }?;
        let (event, library) = (place.event(), library::library());
        let queue = match event.queue.load(Ordering::Relaxed) {
            0 => None,
            number => Some(library.queue(number)?),
        };
        if event.state.compare_exchange(IDLE, UNDER_WAY, Ordering::AcqRel, Ordering::Relaxed).is_err() {
            return Err(Fault::BUSY);
        }
        event.error.store(0, Ordering::Relaxed);
        if let Some(queue) = &queue {
            queue.lock().under_way.insert(place);
        }
        library.events.fetch_add(1, Ordering::Relaxed);
        Ok(Self { place, style, queue, library, threads })
    }

    pub fn queue(&self) -> Option<Arc<Queue>> {
        self.queue.clone()
    }

    /// Ends a call that has failed before it had to wait. Returns the result of the call itself.
    ///
    /// A call that returns an error queues nothing, because its caller may free the event.
    pub fn refuse(self, fault: Fault) -> Result<(), Fault> {
        if matches!((self.style, fault), (_, Fault::UNINIT) | (Style::Posix, Fault::NO_HDL)) {
            self.take_back();
            return Err(fault);
        }
        self.end(Err(fault));
        Ok(())
    }

    /// The call was refused: the event was never under way.
    fn take_back(self) {
        let mut waiting = self.queue.as_ref().map(|queue| queue.lock());
        self.place.event().state.store(IDLE, Ordering::Release);
        if let Some(waiting) = &mut waiting {
            waiting.under_way.remove(&self.place);
        }
        self.library.events.fetch_sub(1, Ordering::Release);
    }

    pub fn end(self, result: Result<(), Fault>) {
        let event = self.place.event();
        let error = result.map_or_else(|fault| fault.code(self.style), |()| 0);
        event.error.store(error, Ordering::Relaxed);
        match &self.queue {
            None => event.state.store(DONE, Ordering::Release),
            Some(queue) => {
                let mut waiting = queue.lock();
                event.state.store(DONE, Ordering::Release);
                waiting.done.push_back(self.place);
                waiting.under_way.remove(&self.place);
            }
        }
        // From here on the caller may have freed the event.
        self.library.events.fetch_sub(1, Ordering::Release);
        if let Some(threads) = &self.threads {
            threads.wake();
        }
    }
}

/// Gives an idle event the error that its call returns, so that `daos_event_test` shows no success.
///
/// # Safety
///
/// The event is null, or of the caller.
pub unsafe fn note_unlaunched(event: *mut Event, error: c_int) {
    // SAFETY: the caller says so.
    let Ok(place) = (unsafe { Place::of(event) }) else { return };
    if place.event().state.load(Ordering::Acquire) == IDLE {
        place.event().error.store(error, Ordering::Relaxed);
    }
}

/// Lets everything move forward until `is_done`, or the time is over: microseconds, or negative for ever.
fn work_until(timeout: i64, is_done: impl Fn() -> bool) -> Result<(), Fault> {
    let time = u64::try_from(timeout).map_or(Duration::MAX, Duration::from_micros);
    match library::threads() {
        Ok(threads) => threads.work_for(time, is_done),
        // Without a client nothing is under way.
        Err(Fault::NO_HDL) => {}
        Err(fault) => return Err(fault),
    }
    Ok(())
}

#[unsafe(no_mangle)]
unsafe extern "C" fn daos_eq_create(queue: *mut u64) -> c_int {
    guarded(Style::Daos, || {
        let place = Out::needed(queue)?;
        place.set(library::library().add_queue()?);
        Ok(())
    })
}

#[unsafe(no_mangle)]
extern "C" fn daos_eq_destroy(number: u64, flags: c_int) -> c_int {
    const FORCE: c_int = 1;
    guarded(Style::Daos, || {
        let queue = library::library().queue(number)?;
        let is_forced = flags & FORCE != 0;
        if is_forced {
            work_until(-1, || queue.lock().under_way.is_empty())?;
        }
        let mut waiting = queue.lock();
        if !is_forced && (!waiting.under_way.is_empty() || !waiting.done.is_empty()) {
            return Err(Fault::BUSY);
        }
        waiting.done.drain(..).for_each(|place| place.event().state.store(IDLE, Ordering::Release));
        library::library().remove_queue(number);
        Ok(())
    })
}

#[unsafe(no_mangle)]
unsafe extern "C" fn daos_eq_poll(
    queue: u64,
    wait_running: c_int,
    timeout: i64,
    events_max: u32,
    events: *mut *mut Event,
) -> c_int {
    let mut count = 0;
    let result = guarded(Style::Daos, || {
        let queue = library::library().queue(queue)?;
        if events.is_null() || events_max == 0 {
            return Err(Fault::INVAL);
        }
        work_until(timeout, || {
            let waiting = queue.lock();
            // Who does not wait has things move forward in any case.
            timeout != 0 && (!waiting.done.is_empty() || wait_running != 0 && waiting.under_way.is_empty())
        })?;
        for place in queue.take(events_max as usize) {
            // SAFETY: the caller has room for `events_max` of them.
            unsafe { events.add(count).write(place.0.as_ptr()) };
            count += 1;
        }
        Ok(())
    });
    if result == 0 { count as c_int } else { result }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn daos_eq_query(
    queue: u64,
    which: u32,
    events_max: u32,
    events: *mut *mut Event,
) -> c_int {
    const COMPLETED: u32 = 1;
    const WAITING: u32 = 2;
    let mut count = 0;
    let result = guarded(Style::Daos, || {
        let (queue, room) = (library::library().queue(queue)?, Outs::at(events, events_max as usize));
        let waiting = queue.lock();
        let done = waiting.done.iter().filter(|_| which & COMPLETED != 0);
        let found = done.chain(waiting.under_way.iter().filter(|_| which & WAITING != 0));
        count = found.clone().count().min(if room.count() == 0 { usize::MAX } else { room.count() });
        room.set(found.map(|place| place.0.as_ptr()));
        Ok(())
    });
    if result == 0 { count as c_int } else { result }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn daos_event_init(event: *mut Event, queue: u64, parent: *mut Event) -> c_int {
    guarded(Style::Daos, || {
        let place = NonNull::new(event).filter(|event| event.is_aligned()).ok_or(Fault::INVAL)?;
        if !parent.is_null() {
            return Err(Fault::NOTSUPPORTED);
        }
        if queue != 0 {
            library::library().queue(queue)?;
        }
        let (mark, queue) = (MARK.into(), queue.into());
        let new = Event { error: 0.into(), mark, queue, state: IDLE.into(), rest: [0; 17], debug: 0 };
        // SAFETY: the caller has memory for an event there, and nobody else uses it.
        unsafe { place.write(new) };
        Ok(())
    })
}

#[unsafe(no_mangle)]
unsafe extern "C" fn daos_event_fini(event: *mut Event) -> c_int {
    guarded(Style::Daos, || {
        // SAFETY: the caller has an event there.
        forget(unsafe { Place::of(event) }?)
    })
}

/// A request that has left cannot be called back, so its event ends with the true result.
#[unsafe(no_mangle)]
unsafe extern "C" fn daos_event_abort(event: *mut Event) -> c_int {
    // SAFETY: the caller has an event there.
    guarded(Style::Daos, || unsafe { Place::of(event) }.map(drop))
}

/// Takes an event back that is not under way.
fn forget(place: Place) -> Result<(), Fault> {
    let event = place.event();
    // A queue that has gone has let go of its events.
    let queue = library::library().queue(event.queue.load(Ordering::Relaxed)).ok();
    let waiting = queue.as_ref().map(|queue| queue.lock());
    if event.state.load(Ordering::Acquire) == UNDER_WAY {
        return Err(Fault::BUSY);
    }
    let was_done = event.state.swap(IDLE, Ordering::AcqRel) == DONE;
    if let (Some(queue), Some(mut waiting), true) = (&queue, waiting, was_done) {
        waiting.done.retain(|other| *other != place);
        queue.unlock(waiting);
    }
    Ok(())
}

#[unsafe(no_mangle)]
unsafe extern "C" fn daos_event_test(event: *mut Event, timeout: i64, is_done: *mut bool) -> c_int {
    guarded(Style::Daos, || {
        let is_done = Out::needed(is_done)?;
        // SAFETY: the caller has an event there.
        let place = unsafe { Place::of(event) }?;
        let is_under_way = || place.event().state.load(Ordering::Acquire) == UNDER_WAY;
        if is_under_way() {
            work_until(timeout, || !is_under_way())?;
        }
        is_done.set(match forget(place) {
            Ok(()) => true,
            Err(Fault::BUSY) => false,
            Err(fault) => return Err(fault),
        });
        Ok(())
    })
}
