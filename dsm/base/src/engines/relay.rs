//! Orders to many engines at once go through relays, so that the leader's messages do not grow with the system.
//!
//! ```text
//! leader ── one call ──► relay ── an order each ──► the xstreams of some 30 engines
//! ```
//!
//! # Invariants
//!
//! * A relay passes an order on as it is, with its number. So its target does it once, by whichever ways it arrives.
//! * A relay brings back answers, and no errors. The leader sends an order without an answer again itself.
//! * Orders that [may wait](super::slow) travel in calls of their own, each in a place for slow calls. So they hold up no quick order.

use std::{cell::RefCell, collections::BTreeMap, rc::Rc, time::Duration};

use daos_dsm::{
    pool_map::TargetId,
    rpc::{
        engine::{Relayed, Told, procedure},
        hosting::HostOrder,
        target::{Answer, Order},
    },
};
use daos_xstream::{
    Address, Class, Clock, Env, Spawn, join_all,
    sync::{Sender, oneshot},
    timeout,
};

use super::{Engines, slow::is_slow};

/// The leader calls up to so many engines itself.
const DIRECT_MAX: usize = 64;
/// Beyond that, it shares them among so many relays.
pub(super) const RELAYS: usize = 32;
/// Bytes of the answers in one call, at most. They fit into a message.
const ANSWERS_BYTES_MAX: usize = 12 << 10;
/// The longest encoding of a number, and of what surrounds an answer.
const NUMBER_BYTES: usize = 10;
const FRAME_BYTES: usize = 4;
/// How long the leader waits for a relay: a little longer than that waits for a target.
const RELAY_WAITED: Duration = Duration::from_millis(1200);

/// An order, and who waits for its answer.
type Waiting = (Relayed, Sender<Option<Answer>>);

/// Orders that were given at the same moment, by rank: the quick ones, and those that may wait.
#[derive(Default)]
pub(super) struct Gathered([RefCell<BTreeMap<u32, Vec<Waiting>>>; 2]);

/// The most bytes that the answer has, if an order goes to all targets of a pool and is usually done at once.
fn answer_bytes(order: &Order) -> Option<usize> {
    let numbers = match order {
        Order::Hosted { order: HostOrder::Pass(order), .. } => return answer_bytes(order),
        Order::MapVersion { map, .. } if map.as_ref().is_none_or(|changes| changes.from != 0) => 1,
        Order::HandleInstall(_)
        | Order::HandleInstallOf(..)
        | Order::HandleRevoke { .. }
        | Order::HandleClose { .. }
        | Order::HistoryChanged { .. }
        | Order::InUse { .. }
        | Order::EpochNow
        | Order::Drain { .. }
        | Order::Settle { .. }
        | Order::Readable { .. }
        | Order::Allow { .. }
        | Order::Lend { .. }
        | Order::KeepMargin { .. } => 1,
        Order::ContainerSpace { .. } => 3,
        Order::PoolSpace { .. } => 5,
        Order::Weigh { containers, .. } => 4 * containers.len(),
        _ => return None,
    };
    Some(FRAME_BYTES + numbers * NUMBER_BYTES).filter(|bytes| *bytes <= ANSWERS_BYTES_MAX)
}

/// Splits the orders for one relay into calls.
fn calls_of(group: Vec<Waiting>) -> Vec<Vec<Waiting>> {
    let (mut calls, mut room) = (Vec::<Vec<Waiting>>::new(), 0);
    for waiting in group {
        let bytes = answer_bytes(&waiting.0.told.order).expect("only such orders are gathered");
        if bytes > room {
            calls.push(Vec::new());
            room = ANSWERS_BYTES_MAX;
        }
        room -= bytes;
        calls.last_mut().expect("one has room").push(waiting);
    }
    calls
}

impl<E: Env> Engines<E> {
    /// The answer to an order, if it is one of many and a relay has brought it.
    pub(super) async fn ask_through_relay(
        self: &Rc<Self>,
        target: TargetId,
        addresses: &[Address],
        told: &Told,
    ) -> Option<Answer> {
        if self.known.borrow().len() <= DIRECT_MAX || answer_bytes(&told.order).is_none() {
            return None;
        }
        let is_slow = is_slow(&told.order);
        let gathered = &self.gathered.0[usize::from(is_slow)];
        if gathered.borrow().is_empty() {
            // It runs when the caller has given all orders of this moment.
            let engines = self.clone();
            let send = async move { engines.send_gathered(is_slow).await };
            self.caller.env().scheduler().spawn(Class::Service, "relay orders", send);
        }
        let (sender, answer) = oneshot();
        let relayed = Relayed { target, addresses: addresses.to_vec(), told: told.clone() };
        gathered.borrow_mut().entry(target.rank).or_default().push((relayed, sender));
        answer.await.ok().flatten()
    }

    async fn send_gathered(&self, is_slow: bool) {
        let all: Vec<Vec<Waiting>> = self.gathered.0[usize::from(is_slow)].take().into_values().collect();
        if all.len() <= DIRECT_MAX {
            return;
        }
        let (engines, mut groups) = (all.len(), Vec::<Vec<Waiting>>::new());
        groups.resize_with(RELAYS, Vec::new);
        for (index, orders) in all.into_iter().enumerate() {
            groups[index * RELAYS / engines].extend(orders);
        }
        // An engine of the next group is the relay: none has to call itself.
        let mut relays: Vec<_> =
            groups.iter().map(|group| (group[0].0.target, group[0].0.addresses.clone())).collect();
        relays.rotate_left(1);
        let mut calls = Vec::new();
        for (group, relay) in groups.into_iter().zip(&relays) {
            calls.extend(calls_of(group).into_iter().map(|orders| self.send_to(relay, orders, is_slow)));
        }
        join_all(calls).await;
    }

    async fn send_to(&self, (xstream, relay): &(TargetId, Vec<Address>), group: Vec<Waiting>, is_slow: bool) {
        let place = is_slow.then(|| self.free_slow_place(*xstream));
        if matches!(place, Some(None)) {
            return;
        }
        let (orders, senders): (Vec<_>, Vec<_>) = group.into_iter().unzip();
        let clock = self.caller.env().clock();
        let call = self.call(&self.caller, None, std::slice::from_ref(relay), procedure::RELAY, &orders);
        let answers: Vec<Option<Answer>> = match timeout(clock, clock.now() + RELAY_WAITED, call).await {
            Ok(Ok(answers)) => answers,
            _ => return,
        };
        senders.into_iter().zip(answers).for_each(|(sender, answer)| sender.send(answer));
    }

    /// Passes orders of the leader on. Returns the answers that came soon.
    pub async fn relay(&self, orders: &[Relayed]) -> Vec<Option<Answer>> {
        let pass_on = async |Relayed { target, addresses, told }: &Relayed| {
            let place = std::slice::from_ref(addresses);
            self.call(&self.hasty, Some(*target), place, procedure::ORDER, told).await.ok()
        };
        join_all(orders.iter().map(pass_on)).await
    }
}
