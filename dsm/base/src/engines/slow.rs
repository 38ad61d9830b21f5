//! Orders and questions whose answer may wait for something that a user can delay, such as a mount or an aggregation.
//!
//! # Invariant
//!
//! * They take at most half of the calls that a connection may have open. So opens, closes and commits never queue behind them.

use std::{cell::RefCell, collections::BTreeMap, rc::Rc};

use daos_dsm::{
    pool_map::TargetId,
    rpc::{
        hosting::HostOrder,
        target::{Order, Question},
    },
};
use daos_xstream::{
    Clock, Env,
    rpc::Status,
    sync::{Permit, Semaphore},
    timeout,
};

use super::{Engines, PATIENCE};
use crate::{refusal::Refusal, wait_canaries::SHARED_PLACES};

/// Half of [`calls_per_peer_max`](daos_xstream::rpc::EndpointConfig::calls_per_peer_max).
const PLACES: usize = 64;

/// The places for slow calls to each target; with `None`, to the leader.
#[derive(Default)]
pub(super) struct SlowPlaces(RefCell<BTreeMap<Option<TargetId>, Rc<Semaphore>>>);

pub(super) fn is_slow(order: &Order) -> bool {
    match order {
        Order::Hosted { order: HostOrder::Pass(order), .. } => is_slow(order),
        Order::Drain { .. }
        | Order::Settle { .. }
        | Order::Readable { .. }
        | Order::Age { .. }
        | Order::Hollow { .. }
        | Order::Recount { .. }
        | Order::Quiesce { .. } => true,
        _ => false,
    }
}

impl<E: Env> Engines<E> {
    /// The place of an order, if it is a slow one.
    pub(super) async fn place_of_order(
        &self,
        target: TargetId,
        order: &Order,
    ) -> Result<Option<Permit>, Refusal> {
        self.slow_place(Some(target), is_slow(order)).await
    }

    /// The same for a question to the leader. Room under a quota may need an aggregation first.
    pub async fn place_of_question(&self, question: &Question) -> Result<Option<Permit>, Refusal> {
        self.slow_place(None, matches!(question, Question::Allowance { .. } | Question::Loan { .. })).await
    }

    /// A place for a slow call to a target, if one is free now.
    pub(super) fn free_slow_place(&self, target: TargetId) -> Option<Permit> {
        self.places(Some(target)).try_acquire()
    }

    fn places(&self, to: Option<TargetId>) -> Rc<Semaphore> {
        self.slow.0.borrow_mut().entry(to).or_insert_with(|| Semaphore::new(PLACES)).clone()
    }

    async fn slow_place(&self, to: Option<TargetId>, is_slow: bool) -> Result<Option<Permit>, Refusal> {
        let env = self.caller.env();
        if !is_slow || env.has_defect(SHARED_PLACES) {
            return Ok(None);
        }
        let place = self.places(to).acquire();
        let late = |_| Refusal::new(Status::TRY_AGAIN, "too many requests wait for another engine");
        timeout(env.clock(), env.clock().now() + PATIENCE, place).await.map(Some).map_err(late)
    }
}
