//! The busiest users and containers of all targets, for administrators.

use std::time::Duration;

use daos_dsm::{
    pool_map::TargetId,
    rpc::{
        target::{Answer, Order},
        top::{Busiest, BusyContainer, Top},
    },
};
use daos_dsm_base::refusal::Refusal;
use daos_xstream::{Clock, Env, join_all, timeout};

use crate::system::System;

/// Targets that are asked side by side.
const TARGETS_AT_ONCE: usize = 1024;
/// How long they are waited for.
const PATIENCE: Duration = Duration::from_secs(1);

impl<E: Env> System<E> {
    /// The sums of what each target lists. A user who is among the busiest of no target is missed.
    pub(super) async fn top(&self) -> Result<Top, Refusal> {
        let clock = self.service.env.clock();
        let ask = async |id: &TargetId| {
            let target = self.service.reach.to(vec![*id]);
            timeout(clock, clock.now() + PATIENCE, target.ask(Order::Top)).await.ok()?.ok()?.pop()
        };
        let targets: Vec<_> = self.roster.new_targets().into_iter().map(|target| target.id).collect();
        let (mut top, mut users, mut containers) = (Top::default(), Vec::new(), Vec::new());
        for some in targets.chunks(TARGETS_AT_ONCE) {
            for answer in join_all(some.iter().map(ask)).await {
                match answer {
                    Some(Answer::Top(Some(busiest))) => {
                        users.extend(busiest.users);
                        containers.extend(busiest.containers);
                    }
                    Some(Answer::Top(None)) => top.measuring_targets += 1,
                    _ => top.silent_targets += 1,
                }
            }
        }
        let busiest = Busiest::of(users, containers);
        top.users = busiest.users;
        for ((pool, container), rates) in busiest.containers {
            let mut entry = BusyContainer::default();
            (entry.pool, entry.container, entry.rates) = (pool, container, rates);
            if let Some(state) = self.service.pools.served().get(&pool) {
                let tables = state.tables.borrow();
                entry.pool_label.clone_from(&tables.record.label);
                entry.label = tables.containers.get(&container).and_then(|state| state.record.label.clone());
            }
            top.containers.push(entry);
        }
        Ok(top)
    }
}
