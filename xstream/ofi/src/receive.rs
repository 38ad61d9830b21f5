//! The way in: completions, messages, introductions.

use std::net::IpAddr;

use daos_xstream::{PeerId, Sink, Time};

use crate::{
    Place, address,
    inner::{Inner, Operation, State},
    peers::{Newcomer, Owed, PEERS_LIMIT, Peers, Stage},
    raw::{BATCH, Completion, Completions},
    turns,
    wire::{self, Message, Stranger},
};

/// Callers of one host at most that are not admitted yet. A quarter of `peers_max` is the limit if that is less.
const NEWCOMERS_PER_HOST_MAX: usize = 128;

/// Up to 1.17, each read of libfabric's queue walks all TCP connections. So with this many peers, a poll does more for each read.
pub(crate) const CROWD: usize = 256;
pub(crate) const CROWDED_BATCH: usize = 128;

impl Inner {
    /// Moves the endpoint forward; see [`daos_xstream::Fabric::poll`].
    pub(crate) fn poll(&self, limit: usize, sink: &mut impl Sink) -> usize {
        if matches!(self.config.place, Place::Server(_)) {
            turns::begin();
        }
        let happened = self.before_poll(sink);
        let is_crowded = self.state.borrow().peers.count() >= CROWD;
        happened
            + match is_crowded {
                true => self.read(limit, &mut [Completion { context: 0, length: 0 }; CROWDED_BATCH], sink),
                false => self.read(limit, &mut [Completion { context: 0, length: 0 }; BATCH], sink),
            }
    }

    fn read(&self, limit: usize, found: &mut [Completion], sink: &mut impl Sink) -> usize {
        let mut happened = 0;
        let mut messages = 0;
        while messages < limit {
            let room = (limit - messages).min(found.len());
            let count = match self.port.completions(room, found) {
                Completions::None => break,
                Completions::Failed { context, error } => {
                    self.failed(context, error);
                    happened += 1;
                    // A queue that reports nothing but its own failure must not hold the xstream.
                    messages += 1;
                    continue;
                }
                Completions::Some(count) => count,
            };
            for completion in &found[..count] {
                messages += self.completed(completion, sink);
            }
            happened += count;
            // A short batch means that libfabric has nothing more; asking again would cost a system call.
            if count < room {
                break;
            }
        }
        happened
    }

    fn completed(&self, completion: &Completion, sink: &mut impl Sink) -> usize {
        match Operation::from_context(completion.context) {
            Some(Operation::Receive(piece)) if piece < self.receive.count() => {
                self.received(piece, completion.length, sink);
                if !self.post_receive(piece) {
                    self.state.borrow_mut().unposted.push(piece);
                }
                1
            }
            Some(Operation::Send(piece)) => {
                self.sent(&mut self.state.borrow_mut(), piece);
                0
            }
            Some(Operation::Transfer(id)) => {
                self.finish_transfer(&mut self.state.borrow_mut(), id, Ok(()));
                0
            }
            _ => 0,
        }
    }

    /// An operation failed. Whatever it was, what it held is free again.
    fn failed(&self, context: u64, error: i32) {
        let state = &mut *self.state.borrow_mut();
        state.counters.operations_failed += 1;
        match Operation::from_context(context) {
            Some(Operation::Receive(piece)) if piece < self.receive.count() => {
                // Too long for the piece, or cut off: no message either way.
                state.counters.garbage_received += 1;
                state.unposted.push(piece);
            }
            Some(Operation::Send(piece)) => {
                let owner = self.sent(state, piece);
                tracing::debug!(error = %crate::raw::describe(error), ?owner, "a message could not be delivered");
                if let Some(owner) = owner {
                    self.close_peer(state, owner, false, true);
                }
            }
            Some(Operation::Transfer(id)) => self.fail_transfer(state, id, error),
            _ => {
                tracing::debug!(error = %crate::raw::describe(error), "libfabric reports a failure of nothing of ours")
            }
        }
    }

    fn received(&self, piece: usize, length: usize, sink: &mut impl Sink) {
        let length = length.min(self.receive.stride());
        // SAFETY: libfabric has completed the receive into this piece, which makes it ours until it is posted again, and
        // that happens after this call. The length is within it.
        let bytes = unsafe { std::slice::from_raw_parts(self.receive.piece(piece), length) };
        let mut guard = self.state.borrow_mut();
        let state = &mut *guard;
        let Some((token, message)) = wire::parse(bytes) else {
            state.counters.garbage_received += 1;
            return;
        };
        if let Message::Hello(stranger) = message {
            self.hear_hello(state, &stranger);
            return;
        }
        let now = state.now;
        let Some(peer) = state.peers.by_token(token) else {
            state.counters.unknown_tokens += 1;
            return;
        };
        let id = peer.id;
        if let Message::Welcome(stranger) = &message {
            if peer.stage == Stage::Established && peer.send_token != stranger.reply_token {
                // It has started again, or has given us up. Nothing that was sent to it will be answered.
                return self.close_peer(state, id, false, true);
            }
            peer.send_token = stranger.reply_token;
        }
        if peer.send_token == 0 {
            // It has our token and has not told us its own: it does not speak this protocol.
            state.counters.garbage_received += 1;
            return;
        }
        peer.heard = now;
        peer.messages += 1;
        if peer.stage != Stage::Established {
            self.establish(state, id);
        }
        match message {
            Message::Data(body) => {
                state.counters.messages_received += 1;
                state.counters.message_bytes_received += body.len() as u64;
                if let Some(peer) = state.peers.get_mut(id) {
                    peer.known = true;
                }
                drop(guard);
                sink.message(id, body);
            }
            Message::Welcome(_) => self.owe(state, id, Owed::Pong { serial: 0 }),
            Message::Ping { serial } => self.answer_ping(state, id, serial),
            Message::Pong { serial } => self.ponged(state, id, serial),
            Message::Bye => self.close_peer(state, id, false, true),
            Message::Hello(_) => {}
        }
    }

    #[cold]
    fn establish(&self, state: &mut State, id: PeerId) {
        state.counters.peers_established += 1;
        if self.admission_timeout.get().is_none() {
            state.peers.admit(id);
        }
        if let Some(predecessor) = state.peers.establish(id) {
            self.close_peer(state, predecessor, false, true);
        }
    }

    fn hear_hello(&self, state: &mut State, stranger: &Stranger<'_>) {
        self.hello(state, stranger, state.lobby.is_empty());
    }

    /// Somebody introduces itself. All that it gets is an answer to the address that it claims; who can read that is a
    /// peer. Unless it `is_next`, a new caller waits in the lobby.
    #[cold]
    fn hello(&self, state: &mut State, stranger: &Stranger<'_>, is_next: bool) {
        if stranger.reply_token == 0 || !self.is_plausible(stranger.name) {
            state.counters.garbage_received += 1;
            return;
        }
        let now = state.now;
        let socket = address::from_bytes(stranger.name).filter(|_| self.config.uses_sockets());
        let host = socket.map(|socket| socket.ip());
        state.lobby.leave(host, stranger.name);
        let owner = state.peers.by_name(stranger.name);
        // Who shows the owner's token is the owner. The token of a rival, whom anybody can make, would tell him that we have restarted.
        let is_sender =
            |id: &PeerId| state.peers.get(*id).is_some_and(|peer| peer.send_token == stranger.reply_token);
        let candidate = owner.filter(is_sender).or(state.peers.rival(stranger.name)).or(owner);
        if let Some(peer) = candidate.and_then(|id| state.peers.get_mut(id)) {
            let (id, established) = (peer.id, peer.stage == Stage::Established);
            if !established || peer.send_token == stranger.reply_token {
                // It says so again, or we call each other at the same time.
                peer.send_token = stranger.reply_token;
                self.owe(state, id, Owed::Welcome);
                return;
            }
        }
        if !is_next || !self.has_place(state) || !self.has_place_for(&state.peers, host) {
            state.counters.peers_refused += 1;
            return state.lobby.enter(host, stranger.name, stranger.reply_token, now);
        }
        if !self.has_route(stranger.name) {
            state.counters.garbage_received += 1;
            return;
        }
        let Ok(destination) = self.destination(state, stranger.name) else {
            state.counters.garbage_received += 1;
            return;
        };
        let stage = Stage::Introducing { deadline: now + self.config.connect_timeout, hello: None };
        let id = state.peers.add(stranger.name, destination, stage, self.rng.next_u64(), now);
        let deadline = self.admission_timeout.get().map_or(Time::NEVER, |timeout| now + timeout);
        state.peers.set_newcomer(id, Newcomer { host, deadline });
        if let Some(peer) = state.peers.get_mut(id) {
            peer.send_token = stranger.reply_token;
        }
        self.owe(state, id, Owed::Welcome);
    }

    fn has_place(&self, state: &State) -> bool {
        state.peers.count() + state.leaving.len() < self.config.peers_max.min(PEERS_LIMIT)
            && state.peers.strangers() < self.config.strangers_max
    }

    fn has_place_for(&self, peers: &Peers, host: Option<IpAddr>) -> bool {
        let per_host_max = NEWCOMERS_PER_HOST_MAX.min(self.config.peers_max.div_ceil(4));
        host.is_none_or(|host| peers.newcomers_of(host) < per_host_max)
    }

    /// Gives free places to callers that wait in the lobby.
    #[cold]
    pub(crate) fn call_next(&self, state: &mut State) {
        for _ in 0..CROWDED_BATCH {
            if !self.has_place(state) {
                return;
            }
            let next = state.lobby.next(state.now, |host| self.has_place_for(&state.peers, host));
            let Some((name, reply_token)) = next else { return };
            self.hello(state, &Stranger { reply_token, name: &name }, true);
        }
    }

    /// Whether a stranger's claim can be the address of an endpoint like this one.
    fn is_plausible(&self, name: &[u8]) -> bool {
        if name == self.name {
            return false;
        }
        if self.config.uses_sockets() {
            return name.len() == self.name.len()
                && name.get(..2) == self.name.get(..2)
                && address::from_bytes(name).is_some_and(address::is_callable);
        }
        // Binary names all have one length; names that are text end with their only zero byte.
        let text =
            self.name.last() == Some(&0) && name.iter().position(|byte| *byte == 0) == Some(name.len() - 1);
        name.len() == self.name.len() || text
    }

    /// Whether an answer to the address that a stranger claims would leave this machine at all.
    fn has_route(&self, name: &[u8]) -> bool {
        match (address::from_bytes(&self.name), address::from_bytes(name)) {
            (Some(own), Some(peer)) if self.config.uses_sockets() => address::has_route(own, peer),
            _ => true,
        }
    }

    /// The address vector's entry for `name`, made if need be.
    pub(crate) fn destination(
        &self,
        state: &State,
        name: &[u8],
    ) -> Result<crate::raw::Destination, daos_xstream::FabricError> {
        match state.peers.destination(name) {
            Some(destination) => Ok(destination),
            None => self.port.insert(name),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use daos_xstream::SplitMix64;

    use super::*;
    use crate::OfiConfig;

    #[test]
    fn a_free_place_goes_to_the_caller_that_has_waited() {
        let config =
            OfiConfig { strangers_max: 1, ..OfiConfig::server("tcp://127.0.0.1:0".parse().unwrap()) };
        let server = Inner::open(config, Box::new(|| Time(0)), Box::new(SplitMix64::new(1))).unwrap();
        let mut callers = [(); 3].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
        callers.sort_by_key(|caller| caller.local_addr().unwrap());
        let [first, waiting, late] =
            callers.each_ref().map(|caller| address::to_bytes(caller.local_addr().unwrap()));
        let state = &mut *server.state.borrow_mut();
        let hello = |state: &mut State, name| server.hear_hello(state, &Stranger { reply_token: 1, name });
        hello(state, &first);
        hello(state, &waiting);
        let id = state.peers.by_name(&first).unwrap();
        server.close_peer(state, id, false, false);
        hello(state, &late);
        server.call_next(state);
        assert!(state.peers.by_name(&waiting).is_some() && state.peers.by_name(&late).is_none());
    }
}
