//! The way of orders to the vpools of a pool that has a table.
//!
//! # Invariants
//!
//! * An order waits while its vpool changes its primary. It passes a vpool over only if that has no primary, and none is about to open.
//! * When an order to many vpools returns, each primary that serves has answered it. A later one learns what the caller records in
//!   the same step.

use std::{cell::RefCell, collections::BTreeMap, time::Duration};

use daos_dsm::{
    pool_map::TargetId,
    rpc::{
        hosting::{ENDED, HostOrder, VpoolName},
        target::{Answer, Order},
    },
};
use daos_dsm_base::refusal::Refusal;
use daos_xstream::{Clock, Env, Time, join_all, rpc::Status, sync::Notify, timeout};

use super::Reach;

/// How long an order waits for primaries.
const PATIENCE: Duration = Duration::from_secs(8);

/// The xstream that has a vpool in one term.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Host {
    pub xstream: TargetId,
    pub vpool: VpoolName,
    pub term: u64,
}

/// Where orders to a vpool go.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Route {
    /// Nowhere yet: a primary is opening, or this leader does not know whether one serves.
    #[default]
    Changing,
    /// The same, but the primary may serve clients already.
    Starting,
    /// To its primary.
    Served(Host),
    /// Nowhere: it serves nobody.
    Unserved,
}

/// The routes of one pool.
#[derive(Default)]
pub struct Routes {
    all: RefCell<BTreeMap<TargetId, Route>>,
    changed: Notify,
}

impl Routes {
    /// The route to a vpool.
    pub fn of(&self, id: TargetId) -> Route {
        self.all.borrow().get(&id).copied().unwrap_or_default()
    }

    /// Changes it.
    pub fn set(&self, id: TargetId, route: Route) {
        if self.all.borrow_mut().insert(id, route) != Some(route) {
            self.changed.notify_all();
        }
    }

    /// Gives an order to these vpools. The answer is `None` for those that serve nobody.
    pub(super) async fn ask_all<E: Env>(
        &self,
        reach: &Reach<E>,
        ids: &[TargetId],
        order: &Order,
    ) -> Result<Vec<Option<Answer>>, Refusal> {
        let deadline = reach.env().clock().now() + PATIENCE;
        let mut answers = vec![(Route::Changing, None); ids.len()];
        let mut open: Vec<usize> = (0..ids.len()).collect();
        while !open.is_empty() {
            let asked =
                join_all(open.iter().map(|index| self.ask(reach, ids[*index], order, deadline))).await;
            for (index, answer) in open.iter().zip(asked) {
                answers[*index] = answer?;
            }
            // A primary that is opening learns of handles only when it serves.
            let is_outdated = |index: &usize| match (answers[*index].0, self.of(ids[*index])) {
                (Route::Served(_), Route::Changing) | (_, Route::Unserved) => false,
                (then, now) => then != now,
            };
            open = (0..ids.len()).filter(is_outdated).collect();
            if !open.is_empty() && reach.env().clock().now() >= deadline {
                return Err(moving());
            }
        }
        debug_assert!(
            answers.iter().all(|(route, answer)| answer.is_some() || *route == Route::Unserved),
            "an order passes a vpool over only if that has no primary"
        );
        Ok(answers.into_iter().map(|(_, answer)| answer).collect())
    }

    async fn ask<E: Env>(
        &self,
        reach: &Reach<E>,
        id: TargetId,
        order: &Order,
        deadline: Time,
    ) -> Result<(Route, Option<Answer>), Refusal> {
        loop {
            let route = self.of(id);
            match route {
                Route::Unserved => return Ok((route, None)),
                Route::Served(Host { xstream, vpool, term }) => {
                    let order =
                        Order::Hosted { vpool, term, order: HostOrder::Pass(Box::new(order.clone())) };
                    match reach.ask_if_there(xstream, order).await {
                        Ok(Some(answer)) => return Ok((route, Some(answer))),
                        Err(refusal) if refusal.status != ENDED && self.of(id) == route => {
                            return Err(refusal);
                        }
                        _ => {}
                    }
                }
                Route::Changing | Route::Starting => {}
            }
            while self.of(id) == route {
                timeout(reach.env().clock(), deadline, self.changed.notified())
                    .await
                    .map_err(|_| moving())?;
            }
        }
    }
}

fn moving() -> Refusal {
    Refusal::new(Status::TRY_AGAIN, "a vpool of the pool is changing its primary")
}
