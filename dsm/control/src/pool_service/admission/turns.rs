//! Users take turns at the services: each has a window of requests in progress, and a queue for the others.
//!
//! # Invariants
//!
//! * A user who is alone has no window. Engines and administrators' management requests never wait.
//! * The requests that take turns begin in the order of their arrival, for each user.
//! * No request waits for the end of another one: a place in the window expires.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    pin::Pin,
    rc::{Rc, Weak},
    time::Duration,
};

use daos_dsm::rpc::{
    container,
    credits::{CreditRequest, CreditVerb},
    module,
};
use daos_dsm_base::refusal::Refusal;
use daos_dsm_target::check_awaited;
use daos_xstream::{
    Clock, Defect, Either, Env, Time, race,
    sync::{Budget, Semaphore, Share},
};

use super::Admission;
use crate::pool_service::Ask;

/// Requests begin in the order of their arrival, as they do at targets with this defect.
const FIRST_COME: Defect = Defect::Named("first-come");

/// Places in a user's window.
const WINDOW: u64 = 64;
/// A request takes one place, and another for so many bytes.
const PLACE_BYTES: usize = 4096;
/// How long a request keeps its places. One that takes longer waits for something, such as an absent engine.
const PLACE_TIME: Duration = Duration::from_millis(250);
/// How long windows hold after requests of two users. Opens are rare, so this is longer than at a target.
const COMPANY_TIME: Duration = Duration::from_secs(60);

/// The queues of all users.
#[derive(Default)]
pub(super) struct Turns {
    last_user: Cell<Option<u32>>,
    company_until: Cell<Option<Time>>,
    /// A queue lives as long as one of its requests.
    queues: RefCell<BTreeMap<u32, Weak<Queue>>>,
}

struct Queue {
    /// Held by the oldest request that has not begun, so that none overtakes it between its grant and its next poll.
    head: Rc<Semaphore>,
    window: Rc<Budget>,
}

/// A request's places in its user's window.
pub(crate) struct Turn {
    _places: Share,
    _queue: Rc<Queue>,
}

impl Turns {
    /// Notes a request of `uid`, and says whether windows hold.
    fn has_company(&self, uid: u32, now: Time) -> bool {
        if self.last_user.replace(Some(uid)).is_some_and(|last| last != uid) {
            self.company_until.set(Some(now + COMPANY_TIME));
        }
        self.company_until.get().is_some_and(|until| now < until)
    }

    fn queue(&self, uid: u32) -> Option<Rc<Queue>> {
        self.queues.borrow().get(&uid).and_then(Weak::upgrade)
    }

    fn new_queue(&self, uid: u32) -> Rc<Queue> {
        let queue = Rc::new(Queue { head: Semaphore::new(1), window: Budget::new(WINDOW) });
        let mut queues = self.queues.borrow_mut();
        queues.retain(|_, other| other.strong_count() > 0);
        let other = queues.insert(uid, Rc::downgrade(&queue));
        assert!(other.is_none(), "a user's requests are in one queue");
        queue
    }
}

/// Whether a request is one that each holder of a credit keeps open. It does no work, and other users may wait for its answer.
fn waits_for_recall<E: Env>(module: u8, ask: &Ask<E>) -> bool {
    let waits = |request: CreditRequest| matches!(request.verb, CreditVerb::Wait | CreditVerb::Stop);
    (module, ask.procedure) == (module::CONTAINER, container::CREDIT) && ask.body().is_ok_and(waits)
}

impl<E: Env> Admission<E> {
    /// Waits until a request to `module` may begin. Refuses it if its caller has given up meanwhile.
    pub async fn await_turn(&self, module: u8, ask: &Ask<E>) -> Result<Option<Turn>, Refusal> {
        let Some(uid) = ask.responder.credentials().filter(|known| !known.is_engine).map(|known| known.uid)
        else {
            return Ok(None);
        };
        if module == module::MANAGEMENT && self.leadership.is_administrator(uid)
            || self.env.has_defect(FIRST_COME)
        {
            return Ok(None);
        }
        let is_limited = self.turns.has_company(uid, self.env.clock().now())
            && (module, ask.procedure) != (module::CONTAINER, container::EPOCH_WAIT)
            && !waits_for_recall(module, ask);
        let queue = match self.turns.queue(uid) {
            Some(queue) => queue,
            None if is_limited => self.turns.new_queue(uid),
            None => return Ok(None),
        };
        // A request without a limit still stays behind those that wait.
        let places = if is_limited { (1 + ask.body.len() / PLACE_BYTES) as u64 } else { 0 };
        let waits = queue.head.free() == 0 || queue.window.free() < places;
        let _head = queue.head.acquire().await;
        let share = queue.window.take(places).await;
        if waits {
            check_awaited(&self.env, &ask.responder)?;
        }
        Ok(Some(Turn { _places: share, _queue: queue }))
    }

    /// Does the work of a request, and ends its turn with that or after [`PLACE_TIME`].
    pub async fn in_turn<T>(&self, turn: Option<Turn>, mut work: Pin<&mut impl Future<Output = T>>) -> T {
        if let Some(_turn) = turn {
            let clock = self.env.clock();
            if let Either::First(done) =
                race(work.as_mut(), clock.sleep_until(clock.now() + PLACE_TIME)).await
            {
                return done;
            }
        }
        work.await
    }
}
