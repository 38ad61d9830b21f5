//! Calls that wait for long: which engine they wait for, and the warning about that.
//!
//! # Invariants
//!
//! * Without a listener nothing is recorded, and no task runs. Engines and simulated clients have none.
//! * A wait is measured in ticks of one task. So it does not grow while a program does not drive its client.

use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, BTreeSet},
    pin::Pin,
    rc::Rc,
    time::Duration,
};

use daos_xstream::{
    Address, Class, Clock, Env, Spawn, Time,
    rpc::{Opcode, RpcError, Status},
};

use super::{Caller, DsmError, traffic::SharedLatency};
use crate::{
    pool_map::Target,
    rpc::{container, module},
};

const TICK: Duration = Duration::from_secs(1);
/// A call that has waited so long is reported. The usual failover is shorter.
const TICKS_QUIET: u32 = 5;
/// The least time between two warnings of a client.
const WARNING_INTERVAL: Duration = Duration::from_secs(30);

/// Makes the task that ticks. That must not hold the world, or a client that is dropped would keep its connections.
type Watcher = Box<dyn Fn(Rc<Waits>) -> Pin<Box<dyn Future<Output = ()>>>>;

/// The waiting calls of one client.
struct Waits {
    listener: fn(&str),
    ranks: BTreeMap<Address, u32>,
    limit: Duration,
    watcher: Watcher,
    /// By number, so the oldest is the first.
    calls: RefCell<BTreeMap<u64, Waiting>>,
    is_watched: Cell<bool>,
    quiet_until: Cell<Time>,
}

#[derive(Default)]
struct Waiting {
    ticks: u32,
    /// The program has asked to wait, and nothing has failed.
    is_wanted: bool,
    /// The engine of the last attempt, unless it has said that it does not lead.
    asked: Option<String>,
    /// Engines that have left an attempt unanswered.
    silent: BTreeSet<String>,
    /// The reason that the asked engine has given.
    reason: Option<String>,
}

impl Waiting {
    fn engines(&self) -> String {
        let all: BTreeSet<&str> = self.silent.iter().chain(&self.asked).map(String::as_str).collect();
        if all.is_empty() {
            "the engines to elect a leader".to_owned()
        } else {
            Vec::from_iter(all).join(" and ")
        }
    }
}

impl Waits {
    fn rank_at(&self, addresses: &[Address]) -> Option<u32> {
        // The same local address leads to another engine on each node.
        let far = addresses.iter().find(|address| address.fabric() != "local");
        self.ranks.get(far.or(addresses.first())?).copied()
    }

    fn name_of(&self, addresses: &[Address]) -> String {
        match (self.rank_at(addresses), addresses.last()) {
            (Some(rank), _) => format!("engine {rank}"),
            (None, Some(address)) => format!("the engine at {address}"),
            (None, None) => "an engine".to_owned(),
        }
    }

    /// Ticks until no call waits.
    async fn watch(self: Rc<Self>, clock: impl Clock) {
        while self.is_watched.get() {
            clock.sleep_until(clock.now() + TICK).await;
            if let Some(warning) = self.tick(clock.now()) {
                (self.listener)(&warning);
            }
        }
    }

    /// Ages all waits, and returns the warning that is due.
    fn tick(&self, now: Time) -> Option<String> {
        let mut calls = self.calls.borrow_mut();
        self.is_watched.set(!calls.is_empty());
        calls.values_mut().filter(|call| !call.is_wanted).for_each(|call| call.ticks += 1);
        let call = calls
            .values()
            .find(|call| call.ticks >= TICKS_QUIET)
            .filter(|_| now >= self.quiet_until.get())?;
        self.quiet_until.set(now + WARNING_INTERVAL);
        let reason = call.reason.as_ref().map_or_else(String::new, |reason| format!(" ({reason})"));
        Some(format!(
            "still waiting for {}{reason}; the time limit of a call is {:?} (DAOS_TIMEOUT), and dmg system check says what is wrong",
            call.engines(),
            self.limit
        ))
    }
}

/// A call that waits. It ends when this is dropped.
pub(super) struct Wait(Option<(Rc<Waits>, u64)>);

impl Wait {
    fn change<T>(&self, change: impl FnOnce(&mut Waiting, &Waits) -> T) -> Option<T> {
        let (waits, number) = self.0.as_ref()?;
        Some(change(
            waits.calls.borrow_mut().get_mut(number).expect("a wait is listed until it is dropped"),
            waits,
        ))
    }

    /// An attempt goes to the engine at `addresses`.
    pub fn asks(&self, addresses: &[Address]) {
        self.change(|call, waits| call.asked = Some(waits.name_of(addresses)));
    }

    /// Attempts go to the engine that serves `target`, and no longer to any other.
    pub fn asks_target(&self, target: &Target) {
        self.change(|call, waits| {
            let mut name = waits.name_of(&target.addresses);
            if waits.rank_at(&target.addresses).is_none() {
                name += &format!(" to serve target {}.{}", target.id.rank, target.id.index);
            }
            call.silent.clear();
            call.asked = Some(name);
        });
    }

    /// The last attempt has ended with `error`.
    pub fn failed(&self, error: &RpcError) {
        self.change(|call, _| {
            call.is_wanted &= !matches!(error, RpcError::Fabric(_));
            call.reason = None;
            match error {
                RpcError::Refused { status: Status::NOT_LEADER, .. } => {
                    if let Some(follower) = call.asked.take() {
                        call.silent.remove(&follower);
                    }
                }
                RpcError::Refused { .. } => {
                    call.silent.clear();
                    call.reason = Some(error.to_string());
                }
                _ => call.silent.extend(call.asked.clone()),
            }
        });
    }

    /// Adds the engines to a timeout.
    pub fn named(&self, mut error: DsmError) -> DsmError {
        if let (DsmError::TimedOut { last }, Some(engines)) =
            (&mut error, self.change(|call, _| call.engines()))
        {
            *last += &format!("; the call has waited for {engines}: see dmg system check");
        }
        error
    }
}

impl Drop for Wait {
    fn drop(&mut self) {
        if let Some((waits, number)) = &self.0 {
            waits.calls.borrow_mut().remove(number);
        }
    }
}

impl<E: Env> Caller<E> {
    /// Has `listener` hear the warnings of all callers of this world, such as that a call waits. `ranks` names engines by address.
    pub fn send_warnings_to(&self, listener: fn(&str), ranks: BTreeMap<Address, u32>)
    where
        E::Clock: Clone,
    {
        let clock = self.env().clock().clone();
        let watcher: Watcher = Box::new(move |waits| Box::pin(waits.watch(clock.clone())));
        let (calls, is_watched, quiet_until) = Default::default();
        let limit = self.config().call_timeout;
        self.env().locals().insert(Rc::new(Waits {
            listener,
            ranks,
            limit,
            watcher,
            calls,
            is_watched,
            quiet_until,
        }));
    }

    /// Passes a warning to the listener, if there is one.
    pub fn warn(&self, text: &str) {
        if let Some(waits) = self.env().locals().get::<Waits>() {
            (waits.listener)(text);
        }
    }

    /// Where the times of the engine at `addresses` are counted, if requests are timed.
    pub(super) fn latency_at(&self, addresses: &[Address]) -> Option<SharedLatency> {
        self.traffic().of_engine(|| {
            let rank = self.env().locals().get::<Waits>().and_then(|waits| waits.rank_at(addresses));
            let host = || addresses.last().map_or("", Address::without_xstream).to_owned();
            rank.map_or_else(host, |rank| rank.to_string())
        })
    }

    /// Begins the wait of a control call.
    pub(super) fn wait_of(&self, opcode: Opcode) -> Wait {
        let wait = self.wait();
        wait.change(|call, _| {
            call.is_wanted = opcode == Opcode::new(module::CONTAINER, container::EPOCH_WAIT)
        });
        wait
    }

    /// Begins a wait. It allocates, so a call to a target begins one only after trouble.
    pub(super) fn wait(&self) -> Wait {
        let Some(waits) = self.env().locals().get::<Waits>() else { return Wait(None) };
        let number = waits.calls.borrow().last_key_value().map_or(0, |(last, _)| last + 1);
        waits.calls.borrow_mut().insert(number, Waiting::default());
        if !waits.is_watched.replace(true) {
            self.env().scheduler().spawn(
                Class::Service,
                "report waiting calls",
                (waits.watcher)(waits.clone()),
            );
        }
        Wait(Some((waits, number)))
    }
}
