//! Which messages wait to travel in a [batch](super::batch), and when the batch leaves.
//!
//! ```text
//! caller                                     server
//!   request                       ──►
//!                                 ◄──        reply, whose header offers batches
//!   batch of requests             ──►        so the caller takes batches, too
//!                                 ◄──        batch of replies
//! ```
//!
//! A small message is *gathered* if others are likely to be ready with it:
//!
//! | Message | Is gathered if |
//! |---|---|
//! | request | the previous call to its peer is unanswered, or the last reply came in a batch with others |
//! | reply | the peer's last request came in a batch |
//! | either | others for its peer are gathered already |
//!
//! Any other message leaves at once. So does a request with exposed memory: its transfer can begin while the next one is prepared.
//!
//! A program may stop polling its client while requests are gathered. Their batch *stalls*, and their time begins anew when it leaves.
//!
//! # Invariants
//!
//! * A deadline moves only before its request has left, and only while the caller waits. So a change that was given up stays late.
//! * No message waits for a timer or for a peer. A batch leaves when it is full, and otherwise in the next poll.
//! * Only a peer that has offered or sent a batch gets one. That is known for a connection, not for an address.
//! * Messages to a peer keep their order. A peer has gathered messages only while its outbox is empty.
//! * A batch that the fabric refuses goes to the outbox message by message, so each counts against the limits there.

use std::{
    cell::{Cell, RefCell},
    rc::Rc,
    time::Duration,
};

use super::{
    Header, Kind,
    batch::{BATCH_MESSAGES_MAX, Draft},
    call::CallId,
    counters::{add, count},
    endpoint::Inner,
    peer::Peer,
};
use crate::{Clock, Defect, Env, Fabric, FabricError, Time};

/// A message that leaves at once overtakes those that are gathered.
const OVERTAKEN_BATCH: Defect = Defect::Named("overtaken-batch");

/// The time in a stalled batch counts against a call.
const EXPIRED_DRAFT: Defect = Defect::Named("expired-draft");

/// A batch has stalled if a request has waited in it for so long.
const STALL: Duration = Duration::from_millis(10);

/// The time during which any batch of an endpoint has stalled.
#[derive(Default)]
pub(super) struct Stalls {
    total: Cell<Duration>,
    counted_until: Cell<Time>,
}

impl Stalls {
    #[inline]
    pub fn total(&self) -> Duration {
        self.total.get()
    }

    fn note(&self, since: Time, now: Time) {
        let since = since.max(self.counted_until.replace(now));
        self.total.update(|total| total + now.since(since));
    }
}

/// The state of one connection.
#[derive(Default)]
pub(super) struct PeerGathering {
    takes_batches: Cell<bool>,
    /// The request ID of the last small call to it, until that is answered.
    newest_call: Cell<Option<u64>>,
    /// Memory was exposed for the next request.
    has_exposed: Cell<bool>,
    replied_together: Cell<bool>,
    asked_in_batch: Cell<bool>,
    draft: RefCell<Option<Draft>>,
    /// When the draft got its first request.
    waits_since: Cell<Option<Time>>,
    /// A gathered request follows an unanswered one. It travels in a batch even alone, so that the peer gathers its replies.
    is_pipelined: Cell<bool>,
}

impl PeerGathering {
    #[inline]
    pub fn takes_batches(&self) -> bool {
        self.takes_batches.get()
    }

    /// The messages that wait for the next poll.
    #[inline]
    pub fn count(&self) -> usize {
        self.draft.borrow().as_ref().map_or(0, Draft::count)
    }

    fn has_stalled(&self, now: Time) -> bool {
        self.waits_since.get().is_some_and(|since| now.since(since) >= STALL)
    }

    pub fn note_exposure(&self) {
        self.has_exposed.set(true);
    }

    /// Notes a message that came in a batch of `batch_count`; 0 if in none. Returns whether more are likely to be on their way.
    pub fn note_arrival(&self, header: &Header, batch_count: usize) -> bool {
        self.takes_batches.set(true);
        if header.kind() == Kind::Request {
            self.asked_in_batch.set(batch_count > 0);
            return batch_count > 0;
        }
        self.replied_together.set(batch_count > 1);
        self.newest_call.update(|newest| newest.filter(|id| *id != header.request_id()));
        self.newest_call.get().is_some()
    }

    /// Notes a message that is being sent. Returns whether it is worth gathering.
    fn note_departure(&self, header: &Header, is_small: bool) -> bool {
        if header.kind() == Kind::Reply {
            return is_small && (self.asked_in_batch.get() || self.count() > 0);
        }
        let is_small = !self.has_exposed.take() && is_small;
        let follows = self.newest_call.replace(is_small.then_some(header.request_id())).is_some();
        is_small && (follows || self.replied_together.get() || self.count() > 0)
    }
}

impl<E: Env> Inner<E> {
    /// Whether a message shows that batches may be sent to its sender.
    #[inline]
    pub(super) fn is_offer(&self, peer: &Peer, header: &Header) -> bool {
        header.offers_batches() && self.env.fabric().prefers_batches(peer.id)
    }

    /// Keeps a message for a batch, to a peer that takes batches. If this returns false, the caller sends the message.
    #[inline(never)]
    pub(super) fn gather(&self, peer: &Rc<Peer>, header: &Header, body: &[&[u8]]) -> bool {
        let (state, limit) = (&peer.gathering, self.env.fabric().message_bytes_max_to(peer.id));
        let is_pipelined = header.kind() == Kind::Request && state.newest_call.get().is_some();
        // An endpoint that stops may not be polled again.
        let is_worth = state.note_departure(header, Draft::is_small(header, limit)) && !self.stops.get();
        let has_room = state.draft.borrow().as_ref().is_none_or(|draft| draft.has_room_for(header, limit));
        if !has_room || !(is_worth || self.env.has_defect(OVERTAKEN_BATCH)) {
            self.send_batch(peer);
        }
        if !is_worth || peer.gone.get() || !peer.outbox.borrow().is_empty() {
            return false;
        }
        let begin = || {
            self.gathering.borrow_mut().push(peer.clone());
            Draft::new(self.buffers.take())
        };
        state.draft.borrow_mut().get_or_insert_with(begin).push(header, body);
        if header.kind() == Kind::Request && state.waits_since.get().is_none() {
            state.waits_since.set(Some(self.env.clock().now()));
        }
        state.is_pipelined.update(|was| was || is_pipelined);
        if state.count() == BATCH_MESSAGES_MAX {
            self.send_batch(peer);
        }
        true
    }

    /// Sends what is gathered for all peers. Returns the number of messages.
    #[inline]
    pub(super) fn send_batches(&self) -> usize {
        if self.gathering.borrow().is_empty() { 0 } else { self.send_listed_batches() }
    }

    #[inline(never)]
    fn send_listed_batches(&self) -> usize {
        let mut peers = self.gathering.take();
        let sent = peers.drain(..).map(|peer| self.send_batch(&peer)).sum();
        // The list keeps its memory.
        peers.append(&mut self.gathering.borrow_mut());
        self.gathering.replace(peers);
        sent
    }

    /// Sends the batches that have stalled, before their calls are taken for timed out.
    pub(super) fn send_stalled_batches(&self, now: Time) {
        let is_stalled = |peer: &&Rc<Peer>| peer.gathering.has_stalled(now);
        let stalled: Vec<_> = self.gathering.borrow().iter().filter(is_stalled).cloned().collect();
        for peer in stalled {
            self.send_batch(&peer);
        }
    }

    /// If the draft has stalled, gives each request the time that it had when it was gathered.
    fn renew_if_stalled(&self, peer: &Peer, draft: &mut Draft) {
        let Some(since) = peer.gathering.waits_since.take() else { return };
        let now = self.env.clock().now();
        if now.since(since) < STALL || self.env.has_defect(EXPIRED_DRAFT) {
            return;
        }
        self.stalls.note(since, now);
        draft.change_headers(|header| {
            // The header has whole microseconds, and the caller must not give up before the server does.
            let deadline = now + Duration::from_micros(u64::from(header.deadline_us()) + 1);
            let id = CallId::from_wire(header.request_id());
            if header.kind() == Kind::Request && self.calls.postpone(id, deadline) && header.sent_ticks() != 0
            {
                *header = header.restamped(peer.ordering.stamp(now, deadline));
            }
        });
    }

    /// Sends what is gathered for a peer. Returns the number of messages.
    fn send_batch(&self, peer: &Rc<Peer>) -> usize {
        let Some(mut draft) = peer.gathering.draft.take() else { return 0 };
        self.renew_if_stalled(peer, &mut draft);
        assert!(peer.outbox.borrow().is_empty(), "nothing is put aside while a batch is gathered");
        let is_batch = peer.gathering.is_pipelined.take() || draft.count() > 1;
        let single = if is_batch { None } else { draft.messages().next() };
        let result = match peer.gone.get() {
            true => Err(FabricError::PeerGone),
            false => self.env.fabric().send(peer.id, &[single.unwrap_or(draft.as_bytes())]),
        };
        match result {
            Ok(()) if is_batch => {
                count(&self.batch_counters.batches_sent);
                add(&self.batch_counters.batched_messages_sent, draft.count());
            }
            Ok(()) => {}
            Err(FabricError::Busy) => {
                // An error means that the peer is being disconnected, which ends its calls.
                let _ = draft.messages().try_for_each(|message| self.put_aside(peer, message, &[]));
            }
            Err(_) => {
                let is_reply = |message: &&[u8]| {
                    Header::parse(message).is_ok_and(|(header, _)| header.kind() == Kind::Reply)
                };
                add(&self.counters.replies_lost, draft.messages().filter(is_reply).count());
                self.doom(peer);
            }
        }
        let count = draft.count();
        self.buffers.put(draft.into_buffer());
        count
    }
}
