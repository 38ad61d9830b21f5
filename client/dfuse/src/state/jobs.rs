//! The jobs of callers.
//!
//! # Invariant
//!
//! * Another thread reads environments. That needs a lock of the caller's memory, which a page fault on this mount may hold.

use std::{
    cell::{Cell, OnceCell, RefCell},
    collections::HashMap,
    rc::Rc,
    sync::{Arc, OnceLock, mpsc},
    time::Duration,
};

use daos::{
    ClientClock,
    clients::{CallerName, Claim},
};
use daos_xstream::{Clock, Time};

use super::callers;

/// A thread's number may be used again, and it may run another program. So it is looked at anew after this time.
const KEPT_FOR: Duration = Duration::from_secs(5);
/// Threads that are known, and those that wait for their look.
const KNOWN_MAX: usize = 4096;
/// How long a caller waits for the look, if a block may depend on it.
const PATIENCE: Duration = Duration::from_millis(100);
const LOOK_INTERVAL: Duration = Duration::from_micros(500);
/// A reader that hangs on one process for a whole period is replaced, so many times.
const READERS_MAX: u32 = 64;

type Found = Arc<OnceLock<Option<Claim>>>;

/// A thread of a user.
pub struct Caller {
    uid: u32,
    since: Time,
    job: Found,
    /// What the look before has found. It counts until the new one ends.
    before: Option<Rc<CallerName>>,
    name: OnceCell<Rc<CallerName>>,
}

impl Caller {
    /// It has no job until that is found.
    pub fn name(&self) -> Rc<CallerName> {
        let name = |job| Rc::new(CallerName { uid: self.uid, job, host: None });
        match self.job.get() {
            Some(job) => self.name.get_or_init(|| name(job.clone())).clone(),
            None => self.before.clone().unwrap_or_else(|| name(None)),
        }
    }

    /// Returns when its job is found, or that has taken too long.
    pub async fn await_job(&self, clock: &ClientClock) {
        while self.before.is_none() && self.job.get().is_none() && clock.now() < self.since + PATIENCE {
            clock.sleep_until(clock.now() + LOOK_INTERVAL).await;
        }
    }
}

/// The recent callers.
#[derive(Default)]
pub struct Jobs {
    known: RefCell<HashMap<(u32, u32), Rc<Caller>>>,
    /// Those of the period before.
    earlier: RefCell<HashMap<(u32, u32), Rc<Caller>>>,
    cleared: Cell<Time>,
    reader: RefCell<Option<mpsc::SyncSender<(u32, Found)>>>,
    readers: Cell<u32>,
}

/// Without that thread the queue is closed, and callers have no jobs.
fn start_reader() -> mpsc::SyncSender<(u32, Found)> {
    let (sender, receiver) = mpsc::sync_channel::<(u32, Found)>(KNOWN_MAX);
    let read = move || receiver.into_iter().for_each(|(thread, found)| drop(found.set(callers::job(thread))));
    let _ = std::thread::Builder::new().name("jobs".to_owned()).spawn(read);
    sender
}

impl Jobs {
    pub fn caller(&self, uid: u32, thread: u32, now: Time) -> Rc<Caller> {
        let mut known = self.known.borrow_mut();
        if known.len() >= KNOWN_MAX || now.since(self.cleared.get()) >= KEPT_FOR {
            let is_overdue =
                |caller: &Rc<Caller>| caller.job.get().is_none() && now.since(caller.since) >= KEPT_FOR / 2;
            if known.values().any(is_overdue) && self.readers.get() < READERS_MAX {
                self.readers.update(|count| count + 1);
                self.reader.take();
            }
            // After a pause the numbers may be those of other threads.
            if now.since(self.cleared.get()) >= 2 * KEPT_FOR {
                known.clear();
            }
            self.earlier.replace(std::mem::take(&mut known));
            self.cleared.set(now);
        }
        let look = || {
            let job = Found::default();
            let mut reader = self.reader.borrow_mut();
            if thread == 0 || reader.get_or_insert_with(start_reader).try_send((thread, job.clone())).is_err()
            {
                let _ = job.set(None);
            }
            let before = self.earlier.borrow().get(&(uid, thread)).map(|caller| caller.name());
            Rc::new(Caller { uid, since: now, job, before, name: OnceCell::new() })
        };
        known.entry((uid, thread)).or_insert_with(look).clone()
    }
}
