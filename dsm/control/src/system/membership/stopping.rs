//! Stopping some engines of a system, while the others serve on.
//!
//! # Invariants
//!
//! * Unless it is forced, a stop leaves every available vpool an in-sync replica, all encoded data readable, and the metadata its majority.
//! * An engine counts as stopped from the moment when its stop is accepted. So two requests at once cannot take both replicas.
//! * A stop is a record of the metadata, and names one incarnation. The engine finds it in the answer to its next report, from any leader.
//! * Any stop that takes data out of service first waits for mounts with write-back. If it takes the majority, all primaries close in order.

use std::{collections::BTreeSet, rc::Rc, time::Duration};

use daos_dsm::rpc::{
    engine::LEASE_WAITED,
    hosting,
    members::{EventKind, MembersStop, ReplicaState},
    target::{Advice, Question},
};
use daos_dsm_base::refusal::Refusal;
use daos_dsm_target::{Ask, Host};
use daos_xstream::{Bug, Clock, Env, Media, race, rpc::Status, sync::Notify, timeout};
use uuid::Uuid;

use super::{joining::Membership, maintenance::Maintenance, roster::Roster};
use crate::system::{seats::Seats, several::Links};

/// How often the leader looks whether all engines have reported.
const LOOK_INTERVAL: Duration = Duration::from_millis(50);
/// How long an engine should run on after its order. Other engines may need it for theirs, as the leader or as a voter.
pub const STOP_GRACE: Duration = Duration::from_secs(1);
/// How long an engine that stops waits until others have its vpools, and until another one leads.
const HAND_OVER_MAX: Duration = Duration::from_secs(10);
/// How long an engine without vpools waits for the leader's first answer.
const ANSWER_MAX: Duration = Duration::from_secs(1);
/// How long an engine waits for mounts before it begins to stop.
const RECALL_MAX: Duration = Duration::from_secs(30);
/// How long the leader holds an administrator's question about those mounts.
const RECALL_HELD: Duration = Duration::from_secs(1);
/// How long a leader waits until its own stop is stored.
const LAST_WORD_MAX: Duration = Duration::from_millis(200);
const RESIGN_MAX: Duration = Duration::from_millis(300);
/// Ranks that one refusal names.
const RANKS_NAMED: usize = 8;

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

/// Completes when an administrator has had the leader stop this engine. For the first xstream; the caller ends the engine after [`STOP_GRACE`].
pub async fn stop_ordered<E: Env>(env: &E) {
    StopOrder::of(env).0.notified().await;
}

impl<E: Env> Links<E> {
    /// Before a stop: has other engines take the primaries of this one, and go on without its secondaries. Each xstream waits for that.
    pub async fn hand_vpools_over(&self) {
        let (env, clock, host) = (self.env(), self.env().clock(), Host::of(self.env()).await);
        let hand_over = async {
            // Without vpools, the leader only notes how far pools without a table have come, unless it stops, too.
            let has_vpools = !env.media().list(hosting::FOLDER).await.is_ok_and(|pools| pools.is_empty());
            let patience = if has_vpools { HAND_OVER_MAX } else { ANSWER_MAX };
            let is_let_go = ask_to_stop(env, patience, async || self.ask(Question::Stop).await).await;
            self.note_own_stop().await;
            let system = self.system().filter(|system| !system.steering.hosts.is_shutting_down());
            if let Some(session) = system.and_then(|system| system.service.leadership.session.clone())
                && has_vpools
                && is_let_go
            {
                // The next leader would count on this engine if it joined, and begin a resync to it.
                self.is_leaving.set(true);
                // Clients need a leader to find the new primaries.
                session.resign();
                let _ = timeout(clock, clock.now() + RESIGN_MAX, session.over()).await;
            }
        };
        let out_of_service = async {
            while host.is_in_service() {
                clock.sleep_until(clock.now() + LOOK_INTERVAL).await;
            }
        };
        race(out_of_service, hand_over).await;
    }

    /// A leader has nobody to take leave of. The next one finds its stop among the events.
    async fn note_own_stop(&self) {
        let Some(system) = self.system() else { return };
        system.roster.chronicle.note(EventKind::Stopped, system.service.leadership.config.rank);
        let clock = self.env().clock();
        let _ = timeout(clock, clock.now() + LAST_WORD_MAX, system.service.leadership.leads_still()).await;
    }
}

/// Before a lone engine stops: waits until its mounts have stored their changes. Each xstream waits for that.
pub async fn await_mounts<E: Env>(env: &E, services: Ask) {
    // The first xstream may have ended the services already.
    let ask = async || match services(Question::Stop).await {
        Err(refusal) if refusal.status == Status::IN_USE => Err(refusal),
        _ => Ok(Advice::Granted),
    };
    ask_to_stop(env, HAND_OVER_MAX, ask).await;
}

/// Asks until the services let this engine go. Gives up after `patience`, or later while they wait for mounts.
async fn ask_to_stop<E: Env>(
    env: &E,
    patience: Duration,
    ask: impl AsyncFn() -> Result<Advice, Refusal>,
) -> bool {
    let clock = env.clock();
    let (begun, mut deadline) = (clock.now(), clock.now() + patience);
    loop {
        match timeout(clock, deadline, ask()).await {
            Ok(Ok(_)) => return true,
            Ok(Err(refusal)) if refusal.status == Status::IN_USE => {
                if clock.now().since(begun) >= RECALL_MAX {
                    let text = "the engine stops all the same; these changes are lost unless it starts again before their mounts give up";
                    tracing::error!("{}; {text}", refusal.message);
                    return false;
                }
                deadline = clock.now() + HAND_OVER_MAX;
            }
            Ok(Err(_)) if clock.now() < deadline => {}
            _ => return false,
        }
        clock.sleep_until(clock.now() + LOOK_INTERVAL).await;
    }
}

/// Takes the leader's order to stop.
pub fn take_order<E: Env>(env: &E) {
    StopOrder::of(env).0.notify_one();
}

impl<E: Env> Membership<E> {
    /// After an engine has joined: ends a shutdown if the metadata keeps its majority now.
    pub(super) fn review_shutdown(&self) {
        let going = self.steering.hosts.asking_to_stop();
        if loss_of_majority(&self.seats, &self.roster, &going, &going).is_none() {
            self.steering.hosts.end_shutdown();
        }
    }
}

/// Why the metadata would lose its majority without `ranks`, when all that are `going` have gone.
fn loss_of_majority<E: Env>(
    seats: &Seats<E>,
    roster: &Roster<E>,
    ranks: &BTreeSet<u32>,
    going: &BTreeSet<u32>,
) -> Option<String> {
    // During a move, both the present voters and the future ones need their majority.
    let mut voters: Vec<u32> = seats.numbered_seats().into_iter().map(|(rank, _)| rank).collect();
    voters.retain(|rank| seats.replica_of(*rank) == ReplicaState::Votes);
    let wanted = seats.is_seated().then(|| seats.wanted_seats());
    [voters].into_iter().chain(wanted).find_map(|voters| loss_among(seats, roster, voters, ranks, going))
}

fn loss_among<E: Env>(
    seats: &Seats<E>,
    roster: &Roster<E>,
    voters: Vec<u32>,
    ranks: &BTreeSet<u32>,
    going: &BTreeSet<u32>,
) -> Option<String> {
    let silent = seats.silent_seats();
    let left = voters
        .iter()
        .filter(|rank| !silent.contains(rank))
        .filter(|rank| !going.contains(rank) && roster.incarnation(**rank).is_some())
        .count();
    let needed = voters.len() / 2 + 1;
    (left < needed && voters.iter().any(|rank| ranks.contains(rank))).then(|| {
            format!(
                "the metadata needs {needed} of the engines {}, and {left} would be left; stop fewer, start the others first",
                listed(&voters)
            )
        })
}

impl<E: Env> Maintenance<E> {
    /// Notes that engines have to stop. Those that are not in the system are passed over. The caller settles it.
    pub async fn stop_engines(&self, request: &MembersStop, number: u64) -> Result<(), Refusal> {
        if self.service.leadership.session.is_none() {
            return Err(Refusal::new(Status::INVALID, "this engine is alone; stop it without --ranks"));
        }
        self.roster.check_known(&request.ranks)?;
        self.await_reports().await;
        self.service.admission.change_system_once(number, || {
            let running =
                request.ranks.iter().filter_map(|rank| Some((*rank, self.roster.incarnation(*rank)?)));
            if !request.force {
                self.check_dispensable_now(&running.clone().map(|(rank, _)| rank).collect())?;
            }
            for (rank, life) in running {
                self.register.note_stop(rank, life)?;
                assert!(
                    self.roster.has_to_stop(rank, life),
                    "an engine counts as stopped as soon as its stop is accepted"
                );
            }
            Ok(())
        })
    }

    /// Answers an engine that is about to stop. `IN_USE`: it has to wait for mounts.
    pub async fn let_stop(&self, rank: u32, life: Uuid) -> Result<(), Refusal> {
        self.steering.hosts.note_stopping(rank, life);
        let ranks = BTreeSet::from([rank]);
        if loss_of_majority(&self.seats, &self.roster, &ranks, &self.going_with(&ranks)?).is_some() {
            self.steering.hosts.note_shutdown();
        }
        self.recall_if_needed(&ranks)?;
        self.steering.planner.let_stop(rank).await
    }

    /// Returns when these engines can stop without losing what mounts have gathered. `IN_USE`: ask again.
    pub async fn prepare_stop(&self, ranks: &[u32]) -> Result<(), Refusal> {
        let (clock, ranks) = (self.service.env.clock(), ranks.iter().copied().collect());
        let deadline = clock.now() + RECALL_HELD;
        loop {
            match self.recall_if_needed(&ranks) {
                Err(_) if clock.now() < deadline => clock.sleep_until(clock.now() + LOOK_INTERVAL).await,
                outcome => return outcome,
            }
        }
    }

    fn recall_if_needed(&self, ranks: &BTreeSet<u32>) -> Result<(), Refusal> {
        let is_needed = self.service.leadership.session.is_none()
            || self.service.credits.delay_a_stop()
            // Cells that are not counted yet may be needed.
            || !matches!(self.loss_without(ranks, &self.going_with(ranks)?), Ok(None));
        if is_needed { self.service.credits.recall_for_stop() } else { Ok(()) }
    }

    /// Waits until every engine has reported again, or is known to be gone. One that has just crashed still has its lease.
    async fn await_reports(&self) {
        let clock = self.service.env.clock();
        let begun = clock.now();
        let is_known = |rank: &u32| match self.roster.engines.borrow().get(rank) {
            Some(member) => member.is_in && member.heard >= begun,
            // It counts as stopped, so its lease does not matter.
            None => self.service.reach.is_settled() || clock.now().since(begun) > LEASE_WAITED,
        };
        while !self.register.engines().unwrap_or_default().keys().all(is_known)
            && clock.now().since(begun) < LEASE_WAITED + self.roster.timeout.waited()
        {
            clock.sleep_until(clock.now() + LOOK_INTERVAL).await;
        }
    }

    /// Refuses if data would become unavailable without these engines.
    fn check_dispensable_now(&self, ranks: &BTreeSet<u32>) -> Result<(), Refusal> {
        if ranks.is_empty() {
            return Ok(());
        }
        let going = self.going_with(ranks)?;
        let Some(reason) = self.loss_without(ranks, &going)? else { return Ok(()) };
        let others: Vec<u32> = going.difference(ranks).copied().collect();
        let besides = if others.is_empty() {
            String::new()
        } else {
            format!(" (engine {} is stopping already)", listed(&others))
        };
        Err(Refusal::new(Status::IN_USE, format!("no engine was stopped{besides}: {reason}, or say --force")))
    }

    /// These engines, and those that are stopping already.
    fn going_with(&self, ranks: &BTreeSet<u32>) -> Result<BTreeSet<u32>, Refusal> {
        let mut going = ranks.clone();
        if !self.service.env.planted(Bug::ForgottenStop) {
            let is_stopping = |rank: &u32| {
                self.steering.hosts.stopping_for(*rank).is_some()
                    || self.roster.incarnation(*rank).is_some_and(|life| self.roster.has_to_stop(*rank, life))
            };
            going.extend(self.register.engines()?.keys().copied().filter(is_stopping));
        }
        Ok(going)
    }

    /// Why data would become unavailable without `ranks`, when all that are `going` have gone.
    fn loss_without(&self, ranks: &BTreeSet<u32>, going: &BTreeSet<u32>) -> Result<Option<String>, Refusal> {
        match loss_of_majority(&self.seats, &self.roster, ranks, going)
            .or_else(|| self.loss_of_replicas(ranks, going))
        {
            None => self.loss_of_cells(ranks, going),
            reason => Ok(reason),
        }
    }

    fn loss_of_replicas(&self, ranks: &BTreeSet<u32>, going: &BTreeSet<u32>) -> Option<String> {
        let are_last = |engines: &Vec<u32>| {
            engines.iter().all(|engine| going.contains(engine))
                && engines.iter().any(|engine| ranks.contains(engine))
        };
        self.service.pools.served().values().find_map(|pool| {
            let last = match pool.has_table() {
                true => pool.tables.borrow().rows.iter().map(|row| self.roster.available(row)).find(are_last),
                false => pool.targets().ranks().into_iter().map(|rank| vec![rank]).find(are_last),
            }?;
            let name = pool.name();
            let advice = match pool.rd_fac() {
                0 => format!("give it copies with dmg pool set-prop {name} rd_fac:1"),
                _ => format!("stop one at a time when dmg pool query --vpools {name} shows all healthy"),
            };
            Some(format!("only engine {} can serve a part of pool {name}; {advice}", listed(&last)))
        })
    }

    fn loss_of_cells(&self, ranks: &BTreeSet<u32>, going: &BTreeSet<u32>) -> Result<Option<String>, Refusal> {
        let may_fail = self.cells.cells_may_lose()?;
        let holders =
            |engines: &BTreeSet<u32>| engines.iter().filter(|rank| !self.cells.is_released(**rank)).count();
        let too_few =
            may_fail.filter(|may_fail| holders(ranks) > 0 && usize::from(*may_fail) < holders(going));
        Ok(too_few.map(|may_fail| {
            format!("encoded files can do without {may_fail} more engines now; stop fewer, wait for the repair (dmg pool rebuild status)")
        }))
    }
}

/// Ranks for a message.
pub fn listed(ranks: &[u32]) -> String {
    let named = ranks.iter().take(RANKS_NAMED).map(u32::to_string);
    named.chain((ranks.len() > RANKS_NAMED).then(|| "...".to_owned())).collect::<Vec<_>>().join(", ")
}
