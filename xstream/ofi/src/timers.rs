//! What happens because time passes: keep-alive, deadlines, repeated introductions.

use std::{sync::Once, time::Duration};

use daos_xstream::{Sink, Time};

use crate::{
    Place,
    inner::{Inner, State},
    peers::{Owed, Peer, Stage},
    raw::tcp_walks_connections,
    transfers::Phase,
};

/// Polls between looks at the clock while the endpoint is polled without a pause.
const POLLS_PER_LOOK: u32 = 32;
/// Time between two looks at some of the peers.
const TICK: Duration = Duration::from_millis(50);
/// So many are looked at, unless a walk over all would then take longer than `WALK_MAX`.
const PEERS_PER_TICK: usize = 512;
const WALK_MAX: Duration = Duration::from_secs(2);
/// How long one tick closes connections. Up to libfabric 1.17, each close walks all the others.
const CLOSING_MAX: Duration = Duration::from_millis(10);
/// Time between repeated introductions.
const HELLO_AGAIN: Duration = Duration::from_millis(500);
/// The same after two have arrived. Thousands of callers in a lobby would otherwise keep their server busy.
pub(crate) const HELLO_IN_LOBBY: Duration = Duration::from_secs(2);
/// A client waits so many times longer for a server that has accepted its connection.
pub(crate) const LOBBY_PATIENCE: u32 = 3;
/// How soon to look again when libfabric has no room, or no connection yet.
const RETRY: Duration = Duration::from_millis(1);
/// What a `tcp` provider that walks its connections is known to carry.
const WALKED_PEERS_MAX: usize = 3000;

fn warn_of_old_tcp() {
    static WARNING: Once = Once::new();
    if tcp_walks_connections() {
        WARNING.call_once(|| {
            tracing::warn!(
                "a target has over {WALKED_PEERS_MAX} connections, which slows this version of libfabric: run the engine with libfabric 2 (docs/jobs.md)"
            );
        });
    }
}

impl Inner {
    /// What a poll does before it looks for completions. Returns how many things happened.
    pub(crate) fn before_poll(&self, sink: &mut impl Sink) -> usize {
        let mut guard = self.state.borrow_mut();
        let state = &mut *guard;
        state.polls = state.polls.wrapping_add(1);
        if state.polls.is_multiple_of(POLLS_PER_LOOK) {
            self.look_at_clock(state);
        }
        if !state.held_pongs.is_empty() {
            self.release_pongs(state);
        }
        if !state.lobby.is_empty() {
            self.call_next(state);
        }
        if !state.owing.is_empty() {
            self.pay(state);
        }
        if !state.queued.is_empty() {
            self.retry_transfers(state);
        }
        let repost = !state.unposted.is_empty();
        let mut happened = 0;
        if !state.closed.is_empty() {
            let closed = std::mem::take(&mut state.closed);
            drop(guard);
            happened = closed.len();
            closed.into_iter().for_each(|peer| sink.closed(peer));
        } else {
            drop(guard);
        }
        if repost {
            self.post_receives();
        }
        happened
    }

    /// Takes the time, and does what it brings.
    pub(crate) fn look_at_clock(&self, state: &mut State) {
        state.now = (self.clock)();
        let passed = state.now.since(state.ticked);
        if passed >= TICK {
            state.ticked = state.now;
            self.tick(state, passed);
        }
    }

    /// An introduction has left. With `ofi_rxm` that means that the server lives, and has taken the connection. To call it again would
    /// only add to its work.
    pub(crate) fn note_hello(&self, peer: &mut Peer, now: Time) {
        let is_accepted =
            matches!(self.config.place, Place::ClientOf(_)) && self.config.provider.ends_with(";ofi_rxm");
        let (true, Stage::Introducing { deadline, hello }) = (is_accepted, &mut peer.stage) else { return };
        peer.hellos += 1;
        match peer.hellos {
            1 => *deadline = (*deadline).max(now + self.config.connect_timeout * LOBBY_PATIENCE),
            _ => *hello = Some(now + HELLO_IN_LOBBY),
        }
    }

    fn retry_transfers(&self, state: &mut State) {
        for _ in 0..state.queued.len() {
            let Some(id) = state.queued.pop_front() else { return };
            if !self.post_transfer(state, id) {
                state.queued.push_back(id);
            }
        }
    }

    fn tick(&self, state: &mut State, passed: Duration) {
        let (now, config) = (state.now, &self.config);
        state.kept.drop_idle(now);
        // Whoever was not looking cannot say that a peer was silent.
        let absent = if passed > config.keep_alive_idle / 2 { passed } else { Duration::ZERO };
        if let Some((own, silence)) = &mut state.silence {
            if absent > Duration::ZERO {
                silence.was_absent(now);
            }
            silence.has_lobby = !state.lobby.is_empty();
            let ended = silence.look(*own, now, passed);
            if ended > 0 {
                tracing::debug!(ended, "connections that say nothing were ended");
            }
            state.counters.silent_ended += ended;
            if state.peers.count() > WALKED_PEERS_MAX {
                warn_of_old_tcp();
            }
        }
        let (mut lost, mut callers, mut silent) = (Vec::new(), Vec::new(), Vec::new());
        let ends_silent_connections = state.silence.is_some();
        state.peers.absent += absent;
        // A peer is looked at several times between its ping and its end, however seldom the endpoint is polled.
        let walk = (config.keep_alive_timeout / 4).clamp(TICK, WALK_MAX);
        let share = state.peers.count() as f64 * passed.div_duration_f64(walk);
        let (all_absent, slice) = (state.peers.absent, PEERS_PER_TICK.max(share as usize));
        for peer in state.peers.next_slice(slice) {
            let absent = all_absent - std::mem::replace(&mut peer.absent, all_absent);
            if let Some(newcomer) = &mut peer.newcomer {
                newcomer.deadline = newcomer.deadline + absent;
                if now >= newcomer.deadline {
                    lost.push(peer.id);
                    continue;
                }
            }
            match &mut peer.stage {
                Stage::Introducing { deadline, .. } if now >= *deadline => lost.push(peer.id),
                Stage::Introducing { hello: Some(again), .. } if now >= *again => {
                    *again = now + HELLO_AGAIN;
                    callers.push(peer.id);
                }
                Stage::Introducing { .. } => {}
                Stage::Established => {
                    peer.heard = now.min(peer.heard + absent);
                    peer.stalled = peer.stalled.map(|since| now.min(since + absent));
                    let patience = self.silence_before_ping(peer, now);
                    let idle = now.since(peer.heard);
                    let stalled = peer.stalled.map_or(Duration::ZERO, |since| now.since(since));
                    // A connection over which nothing is sent counts as a stranger's, so busy peers are pinged, too.
                    let is_ping_due =
                        ends_silent_connections && now >= peer.ask_again + config.keep_alive_idle;
                    if idle >= patience + config.keep_alive_timeout || stalled >= config.stall_timeout {
                        lost.push(peer.id);
                    } else if (idle >= patience && now >= peer.ask_again)
                        || peer.stalled.is_some()
                        || is_ping_due
                    {
                        peer.ask_again = now + config.keep_alive_idle / 2;
                        silent.push(peer.id);
                    }
                }
            }
        }
        for id in lost {
            tracing::debug!(peer = id.0, "a peer does not answer");
            self.close_peer(state, id, true, true);
            // The next walk finds the others again.
            if (self.clock)().since(now) >= CLOSING_MAX {
                break;
            }
        }
        for id in callers {
            self.owe(state, id, Owed::Hello);
        }
        for id in silent {
            self.owe_ping(state, id);
        }
        self.expire_transfers(state);
        self.release_unreachable(state);
    }

    /// How long a peer may be silent before it is pinged. A client that has sent it nothing for a while waits twice as long: thousands
    /// of idle clients would keep a target busy.
    fn silence_before_ping(&self, peer: &mut Peer, now: Time) -> Duration {
        let usual = self.config.keep_alive_idle;
        if !matches!(self.config.place, Place::ClientOf(_)) {
            return usual;
        }
        if std::mem::take(&mut peer.has_new_data) {
            if now >= peer.busy_until {
                // It was not asked during the further time.
                peer.heard = peer.heard + now.since(peer.heard).saturating_sub(usual).min(usual);
            }
            peer.busy_until = now + 2 * usual + self.config.keep_alive_timeout;
        }
        if now < peer.busy_until { usual } else { 2 * usual }
    }

    fn expire_transfers(&self, state: &mut State) {
        let now = state.now;
        if state.transfers.count() == 0 && state.fenced.is_empty() {
            return;
        }
        for id in state
            .transfers
            .pick(|transfer| transfer.deadline <= now && !matches!(transfer.phase, Phase::Done(_)))
        {
            let Some(transfer) = state.transfers.get_mut(id) else { continue };
            if state.peers.get(transfer.peer).is_some() {
                let peer = transfer.peer;
                self.close_peer(state, peer, true, true);
            } else {
                // libfabric might still write to the buffer: it stays in the table, and whoever waits gets another.
                transfer.given_up = true;
                transfer.deadline = Time::NEVER;
                if let Some(waker) = transfer.waker.take() {
                    waker.wake();
                }
            }
        }
        // A ping that went down with a connection is not answered.
        let mut doubtful = Vec::new();
        for id in state.transfers.pick(|transfer| matches!(transfer.phase, Phase::Doubtful(_))) {
            doubtful.extend(state.transfers.get_mut(id).map(|transfer| transfer.peer));
        }
        doubtful.dedup();
        for peer in doubtful {
            self.owe_ping(state, peer);
        }
        let mut fencing: Vec<_> = state.fenced.iter().map(|fenced| fenced.peer).collect();
        fencing.dedup();
        for peer in fencing {
            self.owe_ping(state, peer);
        }
    }

    /// When to look again even if nothing arrives.
    pub(crate) fn next_timer(&self, state: &State) -> Time {
        if !state.owing.is_empty()
            || !state.queued.is_empty()
            || !state.closed.is_empty()
            || !state.unposted.is_empty()
            || !state.held_pongs.is_empty()
            || self.config.needs_ticks()
        {
            return state.now + RETRY;
        }
        let walking = state.silence.as_ref().is_some_and(|(_, silence)| silence.is_walking());
        if walking
            || !state.lobby.is_empty()
            || state.peers.count() > PEERS_PER_TICK
            || state.transfers.count() > 0
            || state.peers.introducing() > 0
            || !state.fenced.is_empty()
        {
            return state.now + TICK;
        }
        if state.peers.count() == 0 && state.silence.is_none() {
            return Time::NEVER;
        }
        state.now + (self.config.keep_alive_idle / 4).max(TICK)
    }
}
