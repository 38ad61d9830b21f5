//! The connections of a client process, and the closing of idle ones. Each costs pings, and a place at its target.
//!
//! # Invariants
//!
//! * A connection is closed only if nothing has held it for [`IDLE_TICKS`]. Each call holds its connection.
//! * A connection over which the services were asked with a handle is kept. Its end would tell the leader that the handle's user has died.
//! * Closing is no loss. The next call connects again, and is not in doubt.
//! * Engines tie uses, leases, locks, credits, watches and call numbers to handles, so these outlast a connection.
//! * All callers of one world share the table, because they share the fabric's peers. Engines close nothing: they use no container handle.

use std::{
    cell::{Cell, OnceCell, RefCell},
    collections::BTreeMap,
    pin::Pin,
    rc::{Rc, Weak},
    time::Duration,
};

use daos_xstream::{Address, Class, Clock, Defect, Env, PeerId, Spawn, rpc::Endpoint};

use crate::client::data_threads::DataThreads;

/// Canary: the connection to the leader is closed like any other.
const IDLE_LEADER: Defect = Defect::Named("idle-leader");

/// Idle time is counted in ticks of one task. So it does not grow while a program does not drive its client.
const TICK: Duration = Duration::from_secs(10);
/// A connection is closed after so many whole ticks without a hold.
const IDLE_TICKS: u32 = 6;

/// A connection to one xstream.
pub struct Connection {
    pub peer: PeerId,
    address: Address,
    state: Cell<State>,
    holds: Cell<u32>,
    /// Ticks since the last hold has ended.
    ticks: Cell<u32>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    /// It is closed when it is idle.
    Open,
    /// It stays until it is lost.
    Kept,
    Closed,
}

/// Keeps a connection open until this is dropped.
pub struct Hold(Rc<Connection>);

impl Connection {
    /// Whether it was closed because it was idle. A connection that was lost fails its next call instead.
    #[inline]
    pub fn is_closed(&self) -> bool {
        self.state.get() == State::Closed
    }

    /// `None`: it is closed.
    #[inline]
    pub fn hold(self: &Rc<Self>) -> Option<Hold> {
        (!self.is_closed()).then(|| Hold::of(self))
    }

    /// Counts a tick. Returns whether the connection is to be closed.
    fn tick(&self) -> bool {
        if self.state.get() != State::Open || self.holds.get() > 0 {
            return false;
        }
        self.ticks.update(|ticks| ticks + 1);
        self.ticks.get() > IDLE_TICKS
    }
}

impl Hold {
    #[inline]
    fn of(connection: &Rc<Connection>) -> Self {
        connection.holds.update(|holds| holds + 1);
        Self(connection.clone())
    }

    #[inline]
    pub fn peer(&self) -> PeerId {
        self.0.peer
    }

    /// Where the connection leads.
    pub fn address(&self) -> &Address {
        &self.0.address
    }

    /// The connection, without a hold.
    pub fn connection(&self) -> Rc<Connection> {
        self.0.clone()
    }

    /// Whether the connection stays open without a hold.
    pub fn is_kept(&self) -> bool {
        self.0.state.get() == State::Kept
    }

    /// Keeps the connection for good: the services take it for that of a handle's user.
    pub fn keep(&self, env: &impl Env) {
        if !env.has_defect(IDLE_LEADER) {
            self.0.state.set(State::Kept);
        }
    }
}

impl Clone for Hold {
    fn clone(&self) -> Self {
        Self::of(&self.0)
    }
}

impl Drop for Hold {
    #[inline]
    fn drop(&mut self) {
        self.0.holds.update(|holds| holds - 1);
        self.0.ticks.set(0);
    }
}

/// The connections that the callers of one world have made.
pub struct Connections<E: Env> {
    endpoint: Endpoint<E>,
    all: RefCell<BTreeMap<PeerId, Rc<Connection>>>,
    is_watched: Cell<bool>,
    pub data_threads: OnceCell<Rc<DataThreads<E>>>,
}

impl<E: Env> Connections<E> {
    /// Those of the endpoint's world.
    pub fn of(endpoint: &Endpoint<E>) -> Rc<Self> {
        let locals = endpoint.env().locals();
        locals.get().unwrap_or_else(|| {
            let (all, is_watched, data_threads) = Default::default();
            let connections = Rc::new(Self { endpoint: endpoint.clone(), all, is_watched, data_threads });
            locals.insert(connections.clone());
            connections
        })
    }

    /// Holds the peer that the fabric has found or made for `address`.
    pub fn hold(&self, peer: PeerId, address: &Address) -> Hold {
        // Shared memory needs no pings, and a node has few targets.
        let state = Cell::new(if address.fabric() == "local" { State::Kept } else { State::Open });
        let new = || {
            Rc::new(Connection {
                peer,
                address: address.clone(),
                state,
                holds: Cell::new(0),
                ticks: Cell::new(0),
            })
        };
        Hold::of(self.all.borrow_mut().entry(peer).or_insert_with(new))
    }

    /// Whether a connection has not been ended. A hold may outlive it.
    pub fn has(&self, peer: PeerId) -> bool {
        self.all.borrow().contains_key(&peer)
    }

    /// Ends a connection that is of no use any more.
    pub fn disconnect(&self, peer: PeerId) {
        self.all.borrow_mut().remove(&peer);
        self.endpoint.disconnect(peer);
        self.data_threads.get().inspect(|threads| threads.disconnect(peer));
    }

    /// Has idle connections closed, for as long as any could become idle.
    pub fn watch(self: &Rc<Self>) {
        if !self.is_watched.replace(true) {
            let task = Self::tick_on(Rc::downgrade(self));
            self.endpoint.env().scheduler().spawn(Class::Service, "close idle connections", task);
        }
    }

    /// The task must not hold the world while it sleeps, or a client that is dropped would keep its connections.
    async fn tick_on(this: Weak<Self>) {
        while let Some(connections) = this.upgrade().filter(|connections| connections.is_watched.get()) {
            let clock = connections.endpoint.env().clock();
            let tick: Pin<Box<dyn Future<Output = ()>>> = Box::pin(clock.sleep_until(clock.now() + TICK));
            drop(connections);
            tick.await;
            if let Some(connections) = this.upgrade() {
                connections.tick();
            }
        }
    }

    fn tick(&self) {
        let idle: Vec<_> = self.all.borrow().values().filter(|one| one.tick()).cloned().collect();
        for connection in idle {
            assert_eq!(connection.holds.get(), 0, "a connection is closed under a call");
            connection.state.set(State::Closed);
            self.disconnect(connection.peer);
        }
        self.is_watched.set(self.all.borrow().values().any(|one| one.state.get() == State::Open));
    }
}
