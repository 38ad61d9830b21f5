//! Targets of other engines that do not answer this one, although their engines may answer the leader.
//!
//! # Invariant
//!
//! * Whoever is named has answered nothing for [`UNREACHED`], although he was asked again and again.

use std::{cell::RefCell, pin::pin, rc::Rc, time::Duration};

use daos_dsm::rpc::{engine::procedure, module};
use daos_xstream::{
    Address, Class, Clock, Either, Env, Spawn, Time, race,
    rpc::{Call, Opcode},
};

use super::{Engines, over_network};

/// How long an answer may take before it is looked whether there can be one.
const SLOW: Duration = Duration::from_secs(1);
/// How long a question to such a target may wait for its answer: one that is slow is there.
const PROBE: Duration = Duration::from_secs(2);
/// For how long a target must be silent before others hear of it: longer than engines are taken for gone that are silent to everybody.
const UNREACHED: Duration = Duration::from_secs(3);
/// The first pause between two questions, and the longest. Each is half as long again as the one before.
const PAUSE: (Duration, Duration) = (Duration::from_millis(100), Duration::from_millis(500));

/// Targets that are being looked for, by their addresses, and since when.
#[derive(Default)]
pub(super) struct Unreached(RefCell<Vec<(Vec<Address>, Time)>>);

impl<E: Env> Engines<E> {
    /// Waits for the answer of a target. If that takes long it is looked whether the target can be reached.
    pub(super) async fn patiently<T>(
        self: &Rc<Self>,
        addresses: &[Address],
        answer: impl Future<Output = T>,
    ) -> T {
        let clock = self.caller.env().clock();
        let mut answer = pin!(answer);
        match race(answer.as_mut(), clock.sleep_until(clock.now() + SLOW)).await {
            Either::First(answer) => answer,
            Either::Second(()) => {
                self.look_for(addresses);
                answer.await
            }
        }
    }

    /// Addresses of targets that this xstream does not reach.
    pub fn unreached(&self) -> Vec<Address> {
        let now = self.caller.env().clock().now();
        let known = self.unreached.0.borrow();
        let silent = known.iter().filter(|(_, since)| now.since(*since) > UNREACHED);
        silent.flat_map(|(addresses, _)| addresses.iter().cloned()).collect()
    }

    /// Asks a target for anything until it answers, whatever it says. One that is gone for good, or has another address now, costs two
    /// questions a second.
    fn look_for(self: &Rc<Self>, addresses: &[Address]) {
        let (env, engines, addresses) = (self.caller.env().clone(), self.clone(), over_network(addresses));
        if self.unreached.0.borrow().iter().any(|(known, _)| *known == addresses) {
            return;
        }
        self.unreached.0.borrow_mut().push((addresses.clone(), env.clock().now()));
        self.caller.env().scheduler().spawn(Class::Service, "look for a target", async move {
            let opcode = Opcode::new(module::ENGINE, procedure::TIME);
            let call = Call { opcode, timeout: PROBE, ..Call::default() };
            let (clock, mut pause) = (env.clock(), PAUSE.0);
            while !engines.caller.is_answered(&addresses, call).await {
                // An engine that was started again within a moment does not know the connection, and is silent on it.
                engines.caller.hang_up(&addresses);
                clock.sleep_until(clock.now() + pause).await;
                pause = (pause * 3 / 2).min(PAUSE.1);
            }
            engines.unreached.0.borrow_mut().retain(|(known, _)| *known != addresses);
        });
    }
}
