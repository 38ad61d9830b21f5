//! Whether and when a request may begin.
//!
//! ```text
//! calls.rs  the log of requests that have changed something
//! once.rs   each change is applied at most once
//! turns.rs  the request queues of users
//! waits.rs  what one user's requests may hold while they wait
//! ```

use std::{cell::RefCell, rc::Rc};

use daos_xstream::{Clock, Env, Time};

use super::{leadership::Leadership, pools::Pools};

mod calls;
mod once;
mod turns;
mod waits;

pub use calls::Calls;
pub use waits::WAIT_MAX;

use turns::Turns;
use waits::Waits;

/// Lets requests in: once, in turn, and within the places of their user.
pub struct Admission<E: Env> {
    env: E,
    leadership: Rc<Leadership<E>>,
    pools: Rc<Pools<E>>,
    /// When this engine got the services.
    began: Time,
    /// Requests to the system that were applied; `None` until the first one of this term.
    system_calls: RefCell<Option<Calls>>,
    turns: Turns,
    waits: Waits,
}

impl<E: Env> Admission<E> {
    pub fn new(env: &E, leadership: &Rc<Leadership<E>>, pools: &Rc<Pools<E>>) -> Rc<Self> {
        Rc::new(Self {
            env: env.clone(),
            leadership: leadership.clone(),
            pools: pools.clone(),
            began: env.clock().now(),
            system_calls: RefCell::default(),
            turns: Turns::default(),
            waits: Waits::default(),
        })
    }
}
