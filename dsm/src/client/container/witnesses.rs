//! Keeps a container handle from eviction when its [idle connections](crate::client::caller::connections) close.
//!
//! A leader without a connection to a handle's user asks the targets. A target vouches for the handle while the connection
//! that has used the handle last is there. So a handle holds its connections to two targets, its *witnesses*.
//! Those may restart or move unnoticed. So a handle with further connections also reminds the leader of its user.
//!
//! # Invariants
//!
//! * The witnesses belong to two engines, if the handle has used two. The loss of the leader's engine leaves one of them.
//! * All processes that share a handle rank its targets alike. So each process that has used the first target keeps that connection.
//! * Reminders begin before any connection of the handle is closed.
//! * Only the process that has opened the handle sends reminders. Another process would become its user, and end it by exiting.

use std::{
    cell::{Cell, RefCell},
    pin::Pin,
    rc::{Rc, Weak},
    time::Duration,
};

use daos_xstream::{Address, Class, Clock, Defect, Env, Spawn, rpc::Status, timeout};

use super::{ContainerHandle, Inner};
use crate::{
    client::{DsmError, caller::connections::Hold},
    epochs::EpochState,
    rpc::container,
};

/// Canary: a handle holds no connection to a target.
const IDLE_WITNESS: Defect = Defect::Named("idle-witness");
/// Canary: each process that shares a handle ranks the targets by its own first use.
const PRIVATE_WITNESS: Defect = Defect::Named("private-witness");
/// Canary: a handle relies on its witnesses alone.
const UNREMINDED_LEADER: Defect = Defect::Named("unreminded-leader");

/// Less than the idle time after which a connection is closed.
const FIRST_REMINDER: Duration = Duration::from_secs(40);
/// Less than the 30 s for which a new leader waits for the user of a handle.
const REMINDER_INTERVAL: Duration = Duration::from_secs(20);
/// How long a reminder may take, and the pause after one without an answer. A longer wait would be reported to the user.
const REMINDER_TIMEOUT: Duration = Duration::from_secs(4);

struct Witness {
    /// The lowest comes first.
    order: u64,
    ordinal: u32,
    /// Tells engines apart. The rank in a vpool's name does not, because another engine may host its primary.
    engine: Vec<String>,
    hold: Hold,
}

/// The witnesses of one handle.
#[derive(Default)]
pub(super) struct Witnesses {
    chosen: RefCell<Vec<Witness>>,
    has_reminders: Cell<bool>,
}

impl Witnesses {
    /// Takes in a target's newest connection. Returns the target that is no witness, if there are three.
    fn offer(&self, new: Witness) -> Option<Witness> {
        let mut chosen = self.chosen.borrow_mut();
        chosen.retain(|other| other.ordinal != new.ordinal);
        chosen.push(new);
        chosen.sort_by_key(|witness| witness.order);
        let [first, second, third] = &chosen[..] else { return None };
        let spare = if second.engine == first.engine && third.engine != first.engine { 1 } else { 2 };
        Some(chosen.remove(spare))
    }
}

impl<E: Env> ContainerHandle<E> {
    /// Notes that the handle is about to be used over this connection, at a target with these addresses.
    pub(in crate::client) fn note_connection(&self, ordinal: u32, addresses: &[Address], hold: &Hold) {
        let (env, witnesses) = (self.caller().env(), &self.0.witnesses);
        // Handles differ in their order, so that no target is the witness of all.
        let shared = (self.0.id.as_u64_pair().1 ^ u64::from(ordinal)).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        let order = if env.has_defect(PRIVATE_WITNESS) { hold.peer().0 } else { shared };
        // All of them: the engines of a node share its host, and those of two nodes may have sockets of the same name.
        let engine = addresses.iter().map(|address| address.without_xstream().to_owned()).collect();
        let spare = witnesses.offer(Witness { order, ordinal, engine, hold: hold.clone() });
        if env.has_defect(IDLE_WITNESS) {
            witnesses.chosen.take();
        }
        let is_opener = self.0.losses.is_none() && !env.has_defect(UNREMINDED_LEADER);
        if is_opener
            && spare.is_some_and(|spare| !spare.hold.is_kept())
            && !witnesses.has_reminders.replace(true)
        {
            let task = Self::keep_reminding(Rc::downgrade(&self.0));
            env.scheduler().spawn(Class::Service, "remind the leader of a handle", task);
        }
    }

    /// Ends with the handle, so it does not hold the handle while it sleeps.
    async fn keep_reminding(this: Weak<Inner<E>>) {
        let mut pause = FIRST_REMINDER;
        while let Some(sleep) = this.upgrade().map(|inner| Self(inner).sleep(pause)) {
            sleep.await;
            let Some(handle) = this.upgrade().map(Self) else { return };
            let clock = handle.caller().env().clock();
            // The answer is not used: it could overtake that of a hold.
            let reminder = handle.call::<_, EpochState>(container::EPOCH_QUERY, &());
            pause = match timeout(clock, clock.now() + REMINDER_TIMEOUT, reminder).await {
                Ok(Err(error)) if error.status() == Status::BAD_HANDLE => {
                    return handle.0.witnesses.chosen.borrow_mut().clear();
                }
                // A handle that may not read is refused, and its user is noted all the same.
                Ok(Ok(_) | Err(DsmError::Refused { .. })) => REMINDER_INTERVAL,
                _ => REMINDER_TIMEOUT,
            };
        }
    }

    fn sleep(&self, time: Duration) -> Pin<Box<dyn Future<Output = ()>>> {
        let clock = self.caller().env().clock();
        Box::pin(clock.sleep_until(clock.now() + time))
    }
}
