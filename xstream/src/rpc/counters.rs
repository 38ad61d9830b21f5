//! What an endpoint has done, for telemetry.

use std::cell::Cell;

macro_rules! counters {
    ($(#[$meta:meta])+ pub struct $type:ident; $($(#[doc = $doc:literal])+ $name:ident;)*) => {
        $(#[$meta])+
        #[derive(Clone, Debug, Default)]
        pub struct $type {
            $($(#[doc = $doc])+ pub $name: Cell<u64>,)*
        }

        impl $type {
            /// All counters by name.
            pub fn list(&self) -> impl Iterator<Item = (&'static str, u64)> {
                [$((stringify!($name), self.$name.get()),)*].into_iter()
            }
        }
    };
}

counters! {
    /// Counts since the endpoint was made.
    pub struct Counters;

    /// Calls sent.
    calls;
    /// Calls that ended at their deadline.
    calls_timed_out;
    /// Calls that ended because their peer went away.
    calls_lost;
    /// Replies to nobody: too late, or made up.
    replies_unexpected;
    /// Requests received and well formed.
    requests;
    /// Requests refused because there was too much to do.
    requests_refused_busy;
    /// Requests for another rank.
    requests_wrong_rank;
    /// Requests for a module that is not here.
    requests_unknown_module;
    /// Responders dropped without an answer.
    requests_unanswered;
    /// Replies that could not be sent because the peer had gone.
    replies_lost;
    /// Messages put aside because the queue to the peer was full.
    sends_deferred;
    /// Messages shorter than a header.
    malformed_truncated;
    /// Messages of no protocol of ours.
    malformed_magic;
    /// Messages whose header did not match its checksum.
    malformed_header_checksum;
    /// Messages of another protocol version.
    malformed_version;
    /// Messages that were neither request nor reply.
    malformed_kind;
    /// Messages with a body of another length than their header said.
    malformed_body_length;
    /// Messages whose body did not match its checksum.
    malformed_body_checksum;
    /// Peers disconnected because they kept sending what makes no sense.
    peers_dropped_malformed;
    /// Peers disconnected because they did not take what was sent to them.
    peers_dropped_stuck;
    /// Peers that went away by themselves.
    peers_closed;
}

counters! {
    /// Counts of batches since the endpoint was made. Each of their messages counts in [`Counters`], too.
    #[non_exhaustive]
    pub struct BatchCounters;

    /// Batches sent.
    batches_sent;
    /// Requests and replies in them.
    batched_messages_sent;
    /// Batches received and well formed.
    batches_received;
    /// Requests and replies in them.
    batched_messages_received;
    /// Batches whose messages did not add up to their length.
    malformed_batch;
}

pub(super) fn add(counter: &Cell<u64>, number: usize) {
    counter.set(counter.get() + number as u64);
}

/// Adds one.
#[inline]
pub(super) fn count(counter: &Cell<u64>) {
    counter.set(counter.get() + 1);
}
