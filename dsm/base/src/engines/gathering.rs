//! Figures of all engines. Relays sum them, so neither the leader's calls nor its bytes grow with the system.
//!
//! # Invariant
//!
//! * A round makes at most two calls for each of [`RELAYS`] groups, and counts no engine twice.

use std::time::Duration;

use daos_dsm::{
    pool_map::TargetId,
    rpc::{
        engine::procedure,
        gather::{Gather, Gathered, Inquiry, Stop},
    },
};
use daos_xstream::{Clock, Env, join_all, timeout};

use super::{Engines, relay::RELAYS};

/// How long a target is waited for. Each level above it waits as much longer.
pub fn patience(inquiry: &Inquiry) -> Duration {
    match inquiry {
        Inquiry::Load { .. } => Duration::from_millis(400),
        // The answer of an engine with a slow link has to arrive.
        Inquiry::Speeds => Duration::from_secs(1),
    }
}

impl<E: Env> Engines<E> {
    /// For the leader: the sum of these engines' answers. Silent ones are left out.
    pub async fn gather(&self, inquiry: &Inquiry, stops: &[Stop]) -> Gathered {
        let ask_group = async |group: &[Stop]| {
            for first in 0..group.len().min(2) {
                if let Some(sum) = self.gather_from(inquiry, &group[first], &group[first + 1..]).await {
                    return Some(sum);
                }
            }
            None
        };
        let groups = stops.chunks(stops.len().div_ceil(RELAYS).max(1));
        Gathered::of_all(join_all(groups.map(ask_group)).await.into_iter().flatten())
    }

    /// For a relay: the answers of the engines that it has to ask.
    pub async fn gather_as_relay(&self, Gather { inquiry, others, .. }: &Gather) -> Vec<Gathered> {
        let answers = join_all(others.iter().map(|stop| self.gather_from(inquiry, stop, &[]))).await;
        answers.into_iter().flatten().collect()
    }

    async fn gather_from(&self, inquiry: &Inquiry, stop: &Stop, others: &[Stop]) -> Option<Gathered> {
        let request = Gather { inquiry: inquiry.clone(), peer: stop.peer.clone(), others: others.to_vec() };
        let (first, place) = (TargetId { rank: stop.rank, index: 0 }, std::slice::from_ref(&stop.addresses));
        let (clock, levels) = (self.caller.env().clock(), if others.is_empty() { 2 } else { 3 });
        let call = self.call(&self.caller, Some(first), place, procedure::GATHER, &request);
        let answer = timeout(clock, clock.now() + levels * patience(inquiry), call).await;
        if answer.is_err() {
            // It may have started again. The services share the connection, so one that is merely slow stays.
            self.caller.hang_up_if_silent(&stop.addresses, super::ATTEMPT);
        }
        answer.ok()?.ok()
    }
}
