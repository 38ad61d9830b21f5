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

use super::Engines;

/// The leader calls up to so many engines itself.
const DIRECT_MAX: usize = 64;
/// Beyond that, it shares them among so many relays.
const RELAYS: usize = 32;
/// Orders in one call, at most: their answers fit into a message.
const ORDERS_MAX: usize = 512;
/// How long the leader waits for a relay: a little longer than that waits for a target.
const RELAY_WAITED: Duration = Duration::from_millis(1200);

/// An order, and who waits for its answer.
type Waiting = (Relayed, Sender<Option<Answer>>);

/// Orders that were given at the same moment, by rank.
#[derive(Default)]
pub(super) struct Gathered(RefCell<BTreeMap<u32, Vec<Waiting>>>);

/// Whether an order goes to all targets of a pool, is quickly done, and has a small answer.
fn can_be_relayed(order: &Order) -> bool {
    match order {
        Order::Hosted { order: HostOrder::Pass(order), .. } => can_be_relayed(order),
        Order::MapVersion { map, .. } => map.as_ref().is_none_or(|changes| changes.from != 0),
        Order::HandleInstall(_)
        | Order::HandleRevoke { .. }
        | Order::HandleClose { .. }
        | Order::HistoryChanged { .. }
        | Order::InUse { .. }
        | Order::EpochNow => true,
        _ => false,
    }
}

impl<E: Env> Engines<E> {
    /// The answer to an order, if it is one of many and a relay has brought it.
    pub(super) async fn ask_through_relay(
        self: &Rc<Self>,
        target: TargetId,
        addresses: &[Address],
        told: &Told,
    ) -> Option<Answer> {
        if self.known.borrow().len() <= DIRECT_MAX || !can_be_relayed(&told.order) {
            return None;
        }
        if self.gathered.0.borrow().is_empty() {
            // It runs when the caller has given all orders of this moment.
            let engines = self.clone();
            let send = async move { engines.send_gathered().await };
            self.caller.env().scheduler().spawn(Class::Service, "relay orders", send);
        }
        let (sender, answer) = oneshot();
        let relayed = Relayed { target, addresses: addresses.to_vec(), told: told.clone() };
        self.gathered.0.borrow_mut().entry(target.rank).or_default().push((relayed, sender));
        answer.await.ok().flatten()
    }

    async fn send_gathered(&self) {
        let all: Vec<Vec<Waiting>> = self.gathered.0.take().into_values().collect();
        if all.len() <= DIRECT_MAX {
            return;
        }
        let (engines, mut groups) = (all.len(), Vec::<Vec<Waiting>>::new());
        groups.resize_with(RELAYS, Vec::new);
        for (index, orders) in all.into_iter().enumerate() {
            groups[index * RELAYS / engines].extend(orders);
        }
        // An engine of the next group is the relay: none has to call itself.
        let mut relays: Vec<_> = groups.iter().map(|group| group[0].0.addresses.clone()).collect();
        relays.rotate_left(1);
        let mut calls = Vec::new();
        for (mut group, relay) in groups.into_iter().zip(&relays) {
            while !group.is_empty() {
                calls.push(self.send_to(relay, group.split_off(group.len().saturating_sub(ORDERS_MAX))));
            }
        }
        join_all(calls).await;
    }

    async fn send_to(&self, relay: &Vec<Address>, group: Vec<Waiting>) {
        assert!(group.len() <= ORDERS_MAX, "the answers of a relay may not fit into a message");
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
