//! Stopping some engines of a system, while the others serve on.
//!
//! # Invariants
//!
//! * Unless it is forced, a stop leaves every available vpool an in-sync replica, all encoded data readable, and the metadata its majority.
//! * An engine counts as stopped from the moment when its stop is accepted. So two requests at once cannot take both replicas.
//! * An order to stop names one incarnation of its engine. A late one does not stop the next.

use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet},
    rc::Rc,
    time::Duration,
};

use daos_xstream::{Address, Bug, Clock, Env, join_all, rpc::Status, sync::Notify};
use uuid::Uuid;

use super::{System, several::Links};
use crate::{
    refusal::Refusal,
    rpc::{
        cells::CellState,
        engine::LEASE_WAITED,
        members::{MembersStop, ReplicaState},
    },
};

/// How often the leader looks whether all engines have reported.
const LOOK_INTERVAL: Duration = Duration::from_millis(50);
/// How long an engine runs on after its order. The reply to the administrator may need it, as the leader or as a voter.
const GRACE: Duration = Duration::from_millis(250);
/// Ranks that one refusal names.
const RANKS_NAMED: usize = 8;

/// The engines whose stop was accepted, with their incarnations.
#[derive(Default)]
pub(super) struct Stopping(RefCell<BTreeMap<u32, Uuid>>);

/// The order to stop, in the locals of an engine's first xstream.
struct StopOrder(Notify);

impl StopOrder {
    fn of<E: Env>(env: &E) -> Rc<Self> {
        env.locals().get().unwrap_or_else(|| {
            let order = Rc::new(Self(Notify::new()));
            env.locals().insert(order.clone());
            order
        })
    }
}

/// Completes when an administrator has had the leader stop this engine. For the first xstream; the caller ends the engine.
pub async fn stop_ordered<E: Env>(env: &E) {
    StopOrder::of(env).0.notified().await;
    env.clock().sleep_until(env.clock().now() + GRACE).await;
}

/// Takes the leader's order to stop.
pub(super) fn take_order<E: Env>(env: &E) {
    tracing::info!("an administrator stops this engine");
    StopOrder::of(env).0.notify_one();
}

impl<E: Env> System<E> {
    /// Orders engines to stop, and returns when they have the order. Engines that are not in the system are passed over.
    pub(super) async fn stop_engines(&self, request: &MembersStop, number: u64) -> Result<(), Refusal> {
        let (Some(session), Some(links)) = (&self.session, self.env.locals().get::<Links<E>>()) else {
            return Err(Refusal::new(Status::INVALID, "this engine is alone; stop it without --ranks"));
        };
        self.check_known(&request.ranks)?;
        self.await_reports().await;
        let mut stopped = BTreeMap::new();
        self.change_system_once(number, || {
            stopped.extend(request.ranks.iter().filter_map(|rank| Some((*rank, self.process_of(*rank)?))));
            if !request.force {
                self.check_dispensable_now(&stopped.keys().copied().collect())?;
            }
            self.stopping.0.borrow_mut().extend(stopped.iter().map(|(rank, (life, _))| (*rank, *life)));
            Ok(())
        })?;
        session.settled().await?;
        let order = async |(rank, (life, addresses)): (u32, (Uuid, Vec<Address>))| {
            if rank == self.config.rank {
                take_order(&self.env);
                return Ok(());
            }
            // After an error it still counts as stopped: only the answer may be lost.
            links.engines().order_stop(rank, life, addresses).await.map_err(|refusal| {
                let text = format!(
                    "engine {rank} does not answer ({refusal}); see dmg system query, and repeat this"
                );
                Refusal::new(Status::CANCELED, text)
            })
        };
        join_all(stopped.into_iter().map(order)).await.into_iter().collect()
    }

    /// Waits until every engine has reported again, or is known to be gone. One that has just crashed still has its lease.
    async fn await_reports(&self) {
        let clock = self.env.clock();
        let begun = clock.now();
        let is_known = |rank: &u32| match self.engines.borrow().get(rank) {
            Some(member) => member.is_in && member.heard >= begun,
            None => self.reach.is_settled(),
        };
        while !self.register.engines().unwrap_or_default().keys().all(is_known)
            && clock.now().since(begun) < 2 * LEASE_WAITED
        {
            clock.sleep_until(clock.now() + LOOK_INTERVAL).await;
        }
    }

    /// The incarnation and the addresses of an engine that runs: the engine itself, and not its stand-in.
    fn process_of(&self, rank: u32) -> Option<(Uuid, Vec<Address>)> {
        let engines = self.engines.borrow();
        let (life, targets) = match engines.get(&rank).filter(|member| !member.stands_in) {
            Some(member) => (member.join.life, member.join.targets.clone()),
            None => self.waiting_process(rank)?,
        };
        Some((life, targets.into_iter().next()?))
    }

    /// Refuses if data would become unavailable without these engines.
    fn check_dispensable_now(&self, ranks: &BTreeSet<u32>) -> Result<(), Refusal> {
        if ranks.is_empty() {
            return Ok(());
        }
        let mut going = ranks.clone();
        if !self.env.planted(Bug::ForgottenStop) {
            let runs =
                |(rank, life): &(&u32, &Uuid)| self.process_of(**rank).is_some_and(|(now, _)| now == **life);
            going.extend(self.stopping.0.borrow().iter().filter(runs).map(|(rank, _)| *rank));
        }
        let reason =
            match self.loss_of_majority(ranks, &going).or_else(|| self.loss_of_replicas(ranks, &going)) {
                Some(reason) => reason,
                None => match self.loss_of_cells(ranks, &going)? {
                    Some(reason) => reason,
                    None => return Ok(()),
                },
            };
        let others: Vec<u32> = going.difference(ranks).copied().collect();
        let besides = if others.is_empty() {
            String::new()
        } else {
            format!(" (engine {} is stopping already)", listed(&others))
        };
        Err(Refusal::new(Status::IN_USE, format!("no engine was stopped{besides}: {reason}, or say --force")))
    }

    fn loss_of_majority(&self, ranks: &BTreeSet<u32>, going: &BTreeSet<u32>) -> Option<String> {
        let voters: Vec<u32> =
            (0..self.replica_count()).filter(|rank| self.replica_of(*rank) == ReplicaState::Votes).collect();
        let left =
            voters.iter().filter(|rank| !going.contains(rank) && self.process_of(**rank).is_some()).count();
        let needed = voters.len() / 2 + 1;
        (left < needed && voters.iter().any(|rank| ranks.contains(rank))).then(|| {
            format!(
                "the metadata needs {needed} of the engines {}, and {left} would be left; stop fewer, start the others first",
                listed(&voters)
            )
        })
    }

    fn loss_of_replicas(&self, ranks: &BTreeSet<u32>, going: &BTreeSet<u32>) -> Option<String> {
        self.pools.borrow().values().find_map(|pool| {
            let available = |rank: u32| self.replicas(rank).available().collect::<Vec<u32>>();
            let are_last = |engines: &Vec<u32>| {
                engines.iter().all(|engine| going.contains(engine))
                    && engines.iter().any(|engine| ranks.contains(engine))
            };
            let owner = pool.targets().ranks().into_iter().find(|rank| are_last(&available(*rank)))?;
            let name = pool
                .tables
                .borrow()
                .record
                .label
                .as_ref()
                .map_or_else(|| pool.uuid.to_string(), ToString::to_string);
            let advice = match self.copies.of(owner).wanted {
                0 => "set `copies` in the server files".to_owned(),
                _ => format!("stop one at a time when dmg pool query --vpools {name} shows all healthy"),
            };
            Some(format!(
                "only engine {} can serve a part of pool {name}; {advice}",
                listed(&available(owner))
            ))
        })
    }

    fn loss_of_cells(&self, ranks: &BTreeSet<u32>, going: &BTreeSet<u32>) -> Result<Option<String>, Refusal> {
        self.check_cells_counted()?;
        let serving: Vec<u32> = self.engines.borrow().keys().copied().collect();
        let cells = CellState::of_all(serving.into_iter().filter_map(|rank| self.cells_of(rank)).map(Some));
        let holders =
            |engines: &BTreeSet<u32>| engines.iter().filter(|rank| !self.is_released(**rank)).count();
        let too_few =
            cells.may_fail.filter(|may_fail| holders(ranks) > 0 && usize::from(*may_fail) < holders(going));
        Ok(too_few.map(|may_fail| {
            format!("encoded files can do without {may_fail} more engines now; stop fewer, wait for the repair (dmg pool rebuild status)")
        }))
    }
}

/// Ranks for a message.
fn listed(ranks: &[u32]) -> String {
    let named = ranks.iter().take(RANKS_NAMED).map(u32::to_string);
    named.chain((ranks.len() > RANKS_NAMED).then(|| "...".to_owned())).collect::<Vec<_>>().join(", ")
}
