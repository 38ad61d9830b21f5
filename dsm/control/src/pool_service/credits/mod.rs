//! Credits: room in a pool, and under its quotas, that is kept for the changes which mounts have gathered.
//!
//! ```text
//! book.rs      the credits of a pool, and how much its vpools keep free
//! granting.rs  the requests of holders; where the room for a new credit comes from
//! holders.rs   draws; the eviction of holders that do not comply with a recall
//! recall.rs    recalls, for changes that lack room
//! stops.rs     recalls before a stop
//! ```
//!
//! `docs/dev/decisions/credits.md` has the reasons.

use std::{cell::Cell, rc::Rc};

use daos_xstream::{Env, Time, sync::Semaphore};

use super::{command::Commands, handles::Handles, leadership::Leadership, pools::Pools, quotas::Quotas};

mod book;
mod granting;
mod holders;
mod recall;
mod stops;

pub use book::{Book, CreditRecord, Embargo};
pub use recall::{Drained, Recalls, for_vpool, recalling, to_keep};

/// Requests that wait for news, at most. Further ones are answered at once, so they leave the leader's places to other requests.
const POLLS_MAX: usize = 1024;

/// Grants credits, and watches their holders.
pub struct Credits<E: Env> {
    env: E,
    leadership: Rc<Leadership<E>>,
    pools: Rc<Pools<E>>,
    recalls: Rc<Recalls<E>>,
    commands: Rc<Commands<E>>,
    handles: Rc<Handles<E>>,
    quotas: Rc<Quotas<E>>,
    /// The places of requests that wait for news of a credit.
    polls: Rc<Semaphore>,
    /// Until then a stop is expected, and no credit is granted.
    stop_ends: Cell<Time>,
}

impl<E: Env> Credits<E> {
    pub fn new(
        env: &E,
        leadership: &Rc<Leadership<E>>,
        pools: &Rc<Pools<E>>,
        recalls: &Rc<Recalls<E>>,
        commands: &Rc<Commands<E>>,
        handles: &Rc<Handles<E>>,
        quotas: &Rc<Quotas<E>>,
    ) -> Rc<Self> {
        Rc::new(Self {
            env: env.clone(),
            leadership: leadership.clone(),
            pools: pools.clone(),
            recalls: recalls.clone(),
            commands: commands.clone(),
            handles: handles.clone(),
            quotas: quotas.clone(),
            polls: Semaphore::new(POLLS_MAX),
            stop_ends: Cell::default(),
        })
    }
}
