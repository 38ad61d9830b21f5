//! One poll of an endpoint: takes messages and batches from the fabric, and sends what has waited.
//!
//! # Invariants
//!
//! * Each message of a batch is checked, counted and served as if it had come alone.
//! * Nothing of a batch is served unless the bounds of all its messages hold.
//! * Each message of a batch counts against `poll_limit`. A batch is taken whole, so an excess shortens the next poll.

use std::rc::Rc;

use super::{
    Batch, Header, Kind,
    counters::{add, count},
    endpoint::Inner,
    peer::Peer,
};
use crate::{Clock, Env, Fabric, PeerId, Sink};

/// What one poll of the fabric hands up.
struct Intake<'a, E: Env> {
    endpoint: &'a Rc<Inner<E>>,
    /// Single messages and batches.
    sends: usize,
    /// The messages in them, beyond the first of each.
    extra: usize,
    /// The sender of the last message has probably sent more.
    expects_more: bool,
}

impl<E: Env> Intake<'_, E> {
    /// `batch_count`: the messages of the batch that this one came in; 0 if in none.
    fn take(&mut self, peer: &Rc<Peer>, message: &[u8], batch_count: usize) {
        let endpoint = self.endpoint;
        match Header::parse(message) {
            Ok((header, body)) => {
                peer.atone();
                if batch_count > 0 || peer.gathering.takes_batches() || endpoint.is_offer(peer, header) {
                    self.expects_more = peer.gathering.note_arrival(header, batch_count);
                }
                match header.kind() {
                    Kind::Request => endpoint.serve(peer, header, body),
                    Kind::Reply => endpoint.accept(peer, header, message),
                }
            }
            Err(rejected) => endpoint.reject(peer, &rejected),
        }
    }

    #[inline(never)]
    fn take_batch(&mut self, peer: &Rc<Peer>, bytes: &[u8]) {
        let counters = &self.endpoint.batch_counters;
        let Some(batch) = Batch::parse(bytes) else {
            count(&counters.malformed_batch);
            return self.endpoint.blame(peer);
        };
        let batch_count = batch.len();
        count(&counters.batches_received);
        add(&counters.batched_messages_received, batch_count);
        self.extra += batch_count - 1;
        for message in batch.take_while(|_| !peer.gone.get()) {
            self.take(peer, message, batch_count);
        }
    }
}

impl<E: Env> Sink for Intake<'_, E> {
    fn message(&mut self, peer: PeerId, bytes: &[u8]) {
        let peer = self.endpoint.peers.get(peer);
        if peer.gone.get() {
            return;
        }
        self.sends += 1;
        if Batch::is_claimed_by(bytes) && self.endpoint.env.fabric().prefers_batches(peer.id) {
            self.take_batch(&peer, bytes);
        } else {
            self.take(&peer, bytes, 0);
        }
    }

    fn closed(&mut self, peer: PeerId) {
        count(&self.endpoint.counters.peers_closed);
        self.endpoint.forget(peer);
    }
}

impl<E: Env> Inner<E> {
    /// Moves everything forward once; returns how many things happened.
    pub(super) fn poll(self: &Rc<Self>) -> usize {
        let mut done = self.send_batches();
        if !self.backlog.borrow().is_empty() {
            done += self.flush();
        }
        let (limit, mut taken) = (self.config.poll_limit, 0);
        loop {
            let mut intake = Intake { endpoint: self, sends: 0, extra: 0, expects_more: false };
            done += self.env.fabric().poll(self.sends_per_poll.get(), &mut intake);
            let Intake { sends, extra, expects_more, .. } = intake;
            if sends == 0 {
                break;
            }
            self.sends_per_poll.set(if extra == 0 {
                limit
            } else {
                (limit * sends / (sends + extra)).max(1)
            });
            taken += sends + extra;
            // The tcp provider reads one send of a connection in each poll. Those behind it would never be answered together.
            if !expects_more || taken >= limit {
                break;
            }
        }
        done += self.send_batches();
        if let Some(began) = self.poll_time.take() {
            self.meters.poll_ended(began, || self.env.clock().now());
        }
        self.bury();
        done
    }
}
