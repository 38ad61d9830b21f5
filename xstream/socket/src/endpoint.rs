//! The table of connections, and which of them a poll reads.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    mem::MaybeUninit,
    os::fd::OwnedFd,
};

use daos_xstream::{Address, FabricCounters, PeerId, Time};
use rustix::{
    event::{
        Timespec,
        epoll::{self, EventData, EventFlags},
    },
    io::Errno,
    net::{Shutdown, shutdown},
    process::{Pid, getpid},
};
use slab::Slab;

use crate::{
    CallError, SocketConfig,
    connection::{Connection, Stage},
    frame::Lie,
    opening::Listener,
    strangers::Strangers,
    transfers::Transfers,
};

/// The low bits of a peer's number are its slot. The others count the connections that there have been.
const SLOT_BITS: u32 = 21;
/// The token of the listener in the `epoll` set. No peer has this number.
pub(crate) const LISTENER: u64 = 0;

/// A connection is *hot* when so many reads in a row were its own. It is then read without asking `epoll` first.
const HOT_STREAK: u32 = 4;
/// It cools after so many polls that find nothing.
const HOT_POLLS: u32 = 512;
/// Meanwhile `epoll` is asked in one of so many polls.
const POLLS_PER_WAIT: u32 = 8;

/// Why a connection ends.
#[derive(Clone, Copy, Debug)]
pub(crate) enum End {
    /// The layer above wants it.
    Wanted,
    /// The peer has closed it, or the network has failed.
    Broken(Errno),
    /// A deadline has passed.
    Silent,
    /// There is no room for it, on either side.
    Full,
    Lied(Lie),
}

impl From<Lie> for End {
    fn from(lie: Lie) -> Self {
        Self::Lied(lie)
    }
}

/// What all connections of an endpoint use.
pub(crate) struct Shared {
    pub config: SocketConfig,
    pub epoll: OwnedFd,
    /// When the last poll began.
    pub now: Time,
    pub counters: FabricCounters,
    pub transfers: Transfers,
    pub strangers: Strangers,
    /// Bytes of eager data that nobody has claimed.
    pub eager_bytes: usize,
    /// Connections whose socket may hold bytes back for those that follow.
    pub corked: Vec<PeerId>,
}

#[derive(Default)]
pub(crate) struct Connections {
    slots: Slab<Connection>,
    made: u64,
}

#[inline]
fn slot_of(id: PeerId) -> usize {
    (id.0 % (1 << SLOT_BITS)) as usize
}

impl Connections {
    #[inline]
    pub fn get(&mut self, id: PeerId) -> Option<&mut Connection> {
        self.slots.get_mut(slot_of(id)).filter(|connection| connection.id == id)
    }

    pub fn count(&self) -> usize {
        self.slots.len()
    }
}

#[derive(Default)]
struct Heat {
    /// The connection that was read last, and how often in a row.
    last: Option<PeerId>,
    streak: u32,
    empty_polls: u32,
    polls_since_wait: u32,
}

pub(crate) struct Endpoint {
    pub shared: Shared,
    pub connections: Connections,
    pub listener: Option<Listener>,
    /// The connections that this side has called.
    pub called: BTreeMap<Address, PeerId>,
    /// When each connection is looked at next.
    pub checks: BTreeSet<(Time, PeerId)>,
    /// Connections that may have something to read. They take turns.
    pub ready: VecDeque<PeerId>,
    /// Peers of whose end the layer above has not heard.
    pub closed: Vec<PeerId>,
    /// Exposures so far.
    pub keys: u64,
    heat: Heat,
    /// A child of `fork` shares the sockets and the `epoll` set. It must not end them.
    process: Pid,
}

impl Endpoint {
    pub fn new(mut config: SocketConfig, now: Time) -> Result<Self, Errno> {
        config.peers_max = config.peers_max.min(1 << SLOT_BITS);
        let epoll = epoll::create(epoll::CreateFlags::CLOEXEC)?;
        let listener = config.place.map(|place| Listener::open(place, &epoll)).transpose()?;
        let (counters, transfers, strangers, eager_bytes, corked) = Default::default();
        let shared = Shared { config, epoll, now, counters, transfers, strangers, eager_bytes, corked };
        let (connections, called, checks, ready, closed, keys, heat) = Default::default();
        Ok(Self {
            shared,
            connections,
            listener,
            called,
            checks,
            ready,
            closed,
            keys,
            heat,
            process: getpid(),
        })
    }

    /// Adds a connection, whose stage ends at `deadline`.
    pub fn add(
        &mut self,
        socket: OwnedFd,
        stage: impl FnOnce(&mut Shared, PeerId) -> Stage,
        deadline: Time,
    ) -> Result<PeerId, Errno> {
        self.connections.made += 1;
        let slot = self.connections.slots.vacant_entry();
        let id = PeerId(self.connections.made << SLOT_BITS | slot.key() as u64);
        epoll::add(&self.shared.epoll, &socket, EventData::new_u64(id.0), EventFlags::IN)?;
        slot.insert(Connection::new(id, socket, stage(&mut self.shared, id), (self.shared.now, deadline)));
        self.check_by(id, deadline);
        Ok(id)
    }

    /// Does something with a connection, and ends it if that fails. `None` if it is gone.
    #[inline]
    pub fn with<T>(
        &mut self,
        id: PeerId,
        work: impl FnOnce(&mut Connection, &mut Shared) -> Result<T, End>,
    ) -> Option<T> {
        work(self.connections.get(id)?, &mut self.shared).map_err(|end| self.close(id, end)).ok()
    }

    /// Ends a connection, and releases all that it holds.
    #[cold]
    pub fn close(&mut self, id: PeerId, end: End) {
        if self.connections.get(id).is_none() {
            return;
        }
        let (mut connection, shared) = (self.connections.slots.remove(slot_of(id)), &mut self.shared);
        match end {
            End::Broken(error) => tracing::debug!(peer = id.0, "a connection ends: {error}"),
            End::Lied(Lie(how)) => tracing::debug!(peer = id.0, "a peer is disconnected: {how}"),
            _ => tracing::debug!(peer = id.0, ?end, "a connection ends"),
        }
        self.checks.remove(&(connection.life.check_at, id));
        connection.address.iter().for_each(|address| _ = self.called.remove(address));
        let is_lost = connection.is_peer() && !matches!(end, End::Wanted);
        self.closed.extend(is_lost.then_some(id));
        shared.counters.peers -= u64::from(connection.is_peer());
        shared.counters.peers_lost += u64::from(is_lost);
        shared.counters.lies += u64::from(matches!(end, End::Lied(_)));
        match &connection.stage {
            Stage::Dialling(call) => call.end(Err(CallError::of(end, true))),
            Stage::Greeting(call) => call.end(Err(CallError::of(end, false))),
            Stage::Newcomer(stranger) | Stage::Stranger(stranger) => {
                shared.counters.peers_refused += u64::from(matches!(end, End::Silent | End::Full));
                shared.strangers.remove(*stranger);
            }
            Stage::Open => {}
        }
        connection.fail_transfers(shared);
        if getpid() == self.process {
            // To close is not enough while a child of `fork` has the socket, too.
            let _ = epoll::delete(&shared.epoll, &connection.socket);
            let _ = shutdown(&connection.socket, Shutdown::Both);
        }
    }

    /// Finds the connections to read in this poll, and serves the listener and the sockets that have room again.
    #[inline]
    pub fn find_ready(&mut self) -> usize {
        if !self.ready.is_empty() {
            return 0;
        }
        let heat = &mut self.heat;
        (heat.empty_polls, heat.polls_since_wait) =
            (heat.empty_polls.saturating_add(1), heat.polls_since_wait + 1);
        let is_hot = heat.streak >= HOT_STREAK && heat.empty_polls < HOT_POLLS;
        match heat.last.filter(|_| is_hot && heat.polls_since_wait < POLLS_PER_WAIT) {
            Some(id) => self.ready.push_back(id),
            None if self.listener.is_some() || self.connections.count() > 0 => return self.ask_epoll(),
            None => heat.polls_since_wait = 0,
        }
        0
    }

    fn ask_epoll(&mut self) -> usize {
        self.heat.polls_since_wait = 0;
        let (mut room, mut done) = ([MaybeUninit::uninit(); 64], 0);
        let (events, _) =
            epoll::wait(&self.shared.epoll, &mut room, Some(&Timespec::default())).unwrap_or_default();
        for &mut epoll::Event { flags, data, .. } in events {
            let id = PeerId(data.u64());
            if id.0 == LISTENER {
                done += self.accept();
                continue;
            }
            if flags.contains(EventFlags::OUT) {
                done += self.with(id, Connection::take_room).map_or(0, |()| 1);
            }
            if flags != EventFlags::OUT {
                self.ready.push_back(id);
            }
        }
        done
    }

    /// Notes that a connection had something to read.
    #[inline]
    pub fn note_read(&mut self, id: PeerId) {
        let heat = &mut self.heat;
        heat.streak = if heat.last.replace(id) == Some(id) { heat.streak.saturating_add(1) } else { 0 };
        heat.empty_polls = 0;
    }

    /// Has the next poll ask `epoll`.
    pub fn ask_epoll_next(&mut self) {
        self.heat.polls_since_wait = POLLS_PER_WAIT;
    }

    /// Counts a poll, and sends what sockets have held back for long enough.
    #[inline]
    pub fn uncork(&mut self) {
        if !self.shared.corked.is_empty() {
            self.shared.corked.retain(|id| self.connections.get(*id).is_some_and(Connection::stays_corked));
        }
    }

    /// Sends all that sockets hold back.
    pub fn flush(&mut self) {
        while !self.shared.corked.is_empty() {
            self.uncork();
        }
    }
}

impl Drop for Endpoint {
    fn drop(&mut self) {
        if getpid() == self.process {
            self.connections
                .slots
                .iter()
                .for_each(|(_, connection)| _ = shutdown(&connection.socket, Shutdown::Both));
        }
    }
}
