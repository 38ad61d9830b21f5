//! The ways to a handle's targets, and who of them has said nothing for a while.
//!
//! # Invariants
//!
//! * A call costs two counts here and no timer. One task looks at the counts once a second, as long as anybody waits.
//! * Silence alone ends no call: it may be long work. A call is given up if the pool map says that its target is elsewhere.
//! * No call goes to where a target was by an older map than the newest that is known.

use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, BTreeSet},
    rc::Rc,
    time::Duration,
};

use daos_xstream::{
    Bug, Class, Clock, Either, Env, FabricError, PeerId, Spawn, Time, boxed, race, rpc::RpcError, timeout,
};

use super::ObjectIo;
use crate::{
    client::{
        caller::connections::{Connection, Hold},
        traffic::SharedLatency,
        waits::Wait,
    },
    pool_map::{PoolMap, Target},
};

/// Who answers nobody between two looks is silent.
const LOOK_INTERVAL: Duration = Duration::from_secs(1);
/// How often the map is looked at while a failover is due: for so long after a target has fallen silent.
const FAILOVER_INTERVAL: Duration = Duration::from_millis(200);
const FAILOVER_MAX: Duration = Duration::from_secs(4);
/// How long the xstream that a target has left may take to show that it runs.
const PROBE: Duration = Duration::from_millis(200);

/// The time until the next look at the map, for a target that is silent since then.
fn look_interval(now: Time, silent_since: Option<Time>) -> Duration {
    if silent_since.is_some_and(|since| now.since(since) < FAILOVER_MAX) {
        FAILOVER_INTERVAL
    } else {
        LOOK_INTERVAL
    }
}

/// A connection takes longer only if something is wrong. Then it is looked whether the target is elsewhere, less and less often.
const CONNECT: Duration = Duration::from_millis(100);

/// The way to one target.
#[derive(Clone, Default)]
struct Way {
    connection: Option<Rc<Connection>>,
    /// Calls that wait.
    waiting: u32,
    /// Calls that have ended.
    ended: u32,
    /// That count when a report last failed here.
    demoted_at: u32,
    /// That of the connection's engine, if requests are timed.
    latency: Option<SharedLatency>,
}

/// The ways to all targets, by ordinal.
#[derive(Default)]
pub(super) struct Ways {
    all: RefCell<Vec<Way>>,
    /// Where they lead.
    map: RefCell<Option<Rc<PoolMap>>>,
    is_watched: Cell<bool>,
    /// When somebody who connects has looked at the map last.
    looked: Cell<Time>,
}

/// A call that waits for its answer; it ends when this is dropped.
pub(super) struct Waiting<'a, E: Env> {
    io: &'a ObjectIo<E>,
    ordinal: usize,
    /// `None`: it is not timed.
    begun: Option<Time>,
}

impl<E: Env> Drop for Waiting<'_, E> {
    #[inline]
    fn drop(&mut self) {
        self.io.shared.ways.change(self.ordinal, |way| {
            way.waiting -= 1;
            way.ended = way.ended.wrapping_add(1);
            if let (Some(begun), Some(latency)) = (self.begun, &way.latency) {
                latency.borrow_mut().add(begun, self.io.env().clock().now());
            }
        });
    }
}

impl Ways {
    /// The connection to a target, if there is one.
    #[inline]
    pub fn hold(&self, ordinal: usize) -> Option<Hold> {
        self.all.borrow().get(ordinal)?.connection.as_ref()?.hold()
    }

    /// Notes the connection to a target of the pool map.
    pub fn connected(&self, ordinal: usize, hold: &Hold, latency: Option<SharedLatency>) {
        self.change(ordinal, |way| (way.connection, way.latency) = (Some(hold.connection()), latency));
    }

    /// The target that has ended the most calls. One with a connection comes first.
    pub fn busiest(&self) -> Option<u32> {
        let all = self.all.borrow();
        let rank = |way: &Way| {
            let calls = way.ended.wrapping_sub(way.demoted_at);
            (calls > 0 && way.connection.as_ref().is_some_and(|connection| !connection.is_closed()), calls)
        };
        let used = (0..).zip(all.iter()).filter(|(_, way)| way.ended > 0);
        used.max_by_key(|(_, way)| rank(way)).map(|(ordinal, _)| ordinal)
    }

    /// Has only the later calls of a target count for [`busiest`](Self::busiest).
    pub fn demote(&self, ordinal: usize) {
        self.change(ordinal, |way| way.demoted_at = way.ended);
    }

    /// Forgets the connection to a target. Returns its peer, unless it is closed.
    pub fn disconnected(&self, ordinal: usize) -> Option<PeerId> {
        let connection = self.all.borrow_mut().get_mut(ordinal)?.connection.take()?;
        (!connection.is_closed()).then_some(connection.peer)
    }

    fn change<T>(&self, ordinal: usize, change: impl FnOnce(&mut Way) -> T) -> T {
        let mut all = self.all.borrow_mut();
        if all.len() <= ordinal {
            all.resize(ordinal + 1, Way::default());
        }
        change(&mut all[ordinal])
    }

    /// Targets for which somebody waits, with the count of calls that have ended there.
    fn waited_for(&self) -> Vec<(usize, u32)> {
        let all = self.all.borrow();
        let waited_for = all.iter().enumerate().filter(|(_, way)| way.waiting > 0);
        waited_for.map(|(ordinal, way)| (ordinal, way.ended)).collect()
    }
}

impl<E: Env> ObjectIo<E> {
    /// Forgets the ways to targets that have moved or restarted by the newest map; calls there end if nobody answers. Returns that map.
    pub(super) fn follow_map(&self) -> Rc<PoolMap> {
        let (map, known) = (self.container.pool().map(), &self.shared.ways.map);
        if known.borrow().as_ref().is_none_or(|known| !Rc::ptr_eq(known, &map)) {
            let before = known.replace(Some(map.clone()));
            let pairs = before.iter().flat_map(|before| before.targets().iter().zip(map.targets()));
            let moved = pairs.enumerate().filter(|(_, (old, new))| old.changed != new.changed);
            let left: BTreeSet<PeerId> =
                moved.filter_map(|(ordinal, _)| self.shared.ways.disconnected(ordinal)).collect();
            for peer in left {
                let caller = self.container.caller().clone();
                self.env().scheduler().spawn(Class::Service, "probe a former target", async move {
                    caller.forget_if_silent(peer, PROBE).await;
                });
            }
        }
        map
    }

    /// Connects to a target. Fails as soon as it is elsewhere: where an engine has ended nobody says so.
    #[boxed]
    pub(super) async fn connect(
        &self,
        ordinal: u32,
        target: &Target,
        deadline: Time,
    ) -> Result<Hold, RpcError> {
        let (caller, clock) = (self.container.caller(), self.env().clock());
        let addresses = caller.usable(target.id.rank, &target.addresses);
        let wait = caller.wait();
        wait.asks_target(target);
        let until_moved = async {
            let (mut pause, begun) = (CONNECT, clock.now());
            loop {
                clock.sleep_until(clock.now() + pause).await;
                // One of all who wait asks.
                let (now, looked) = (clock.now(), &self.shared.ways.looked);
                if now.since(looked.get()) >= pause {
                    looked.set(now);
                    // Trouble with the service is left to the next look.
                    drop(self.container.pool().refresh_map().await);
                }
                if self.addresses(ordinal).as_ref() != Some(&target.addresses) {
                    return;
                }
                pause = (pause * 2).min(look_interval(clock.now(), Some(begun)));
            }
        };
        let is_there =
            || self.addresses(ordinal).as_ref() == Some(&target.addresses) || self.env().planted(Bug::OldWay);
        match timeout(clock, deadline, race(caller.connect_to_target(&addresses), until_moved)).await {
            // Another call may have followed a newer map meanwhile. Nobody would forget this way any more (seed 36726).
            Ok(Either::First(hold)) if is_there() => hold,
            Err(_) => Err(FabricError::Unreachable(
                "the target's address: no connection was made in time".to_owned(),
            )
            .into()),
            _ => Err(FabricError::Unreachable("the target's old address: it is elsewhere by now".to_owned())
                .into()),
        }
    }

    /// Says which engine a call to a target waits for.
    pub(super) fn name_target(&self, wait: &Wait, ordinal: usize) {
        if let Some(target) = self.container.pool().map().targets().get(ordinal) {
            wait.asks_target(target);
        }
    }

    /// To be called before a request is sent to a target. A request to a gate waits for other clients, so it is not timed.
    pub(super) fn wait_for(&self, ordinal: u32, procedure: u8) -> Waiting<'_, E> {
        let (ways, ordinal) = (&self.shared.ways, ordinal as usize);
        let is_timed = ways.change(ordinal, |way| {
            way.waiting += 1;
            way.latency.is_some() && procedure != super::procedure::GATE
        });
        self.container.caller().traffic().count();
        if !ways.is_watched.replace(true) {
            let io = self.clone();
            self.env().scheduler().spawn(Class::Service, "watch silent targets", async move {
                io.watch().await;
            });
        }
        Waiting { io: self, ordinal, begun: is_timed.then(|| self.env().clock().now()) }
    }

    /// Ends calls to targets that say nothing and are served elsewhere by now. Returns once nobody waits.
    #[boxed]
    async fn watch(&self) {
        let (ways, clock) = (&self.shared.ways, self.env().clock());
        let (mut before, mut silent_since): (Vec<(usize, u32)>, _) = Default::default();
        let mut silent = BTreeMap::new();
        loop {
            clock.sleep_until(clock.now() + look_interval(clock.now(), silent_since)).await;
            let now = ways.waited_for();
            if now.is_empty() {
                return ways.is_watched.set(false);
            }
            silent.retain(|way, _| now.binary_search(way).is_ok());
            for way in now.iter().filter(|way| before.binary_search(way).is_ok()) {
                self.name_target(silent.entry(*way).or_insert_with(|| self.container.caller().wait()), way.0);
            }
            let is_silent = !silent.is_empty();
            silent_since = silent_since.or(Some(clock.now())).filter(|_| is_silent);
            if is_silent && self.container.pool().refresh_map().await.is_ok() {
                self.follow_map();
            }
            before = now;
        }
    }
}
