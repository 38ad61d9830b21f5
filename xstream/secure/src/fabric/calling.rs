//! The caller's side of a handshake.

use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
    task::Waker,
    time::Duration,
};

use daos_xstream::{Fabric, FabricError, PeerId, Time};

use super::{Call, Guard, PATIENCE, Peer, Secure};
use crate::{
    Who,
    channel::Greeting,
    wire::{EXPIRED_KEY, Kind, STALE_KEY},
};

/// How soon a first message is sent again for which the fabric below had no room.
const AGAIN: Duration = Duration::from_millis(1);

/// Calls that have not been answered.
#[derive(Default)]
pub(super) struct Greetings {
    deadlines: BTreeSet<(Time, PeerId)>,
    /// First messages that could not be sent yet.
    unsent: BTreeMap<PeerId, Vec<u8>>,
}

impl Greetings {
    pub fn is_empty(&self) -> bool {
        self.deadlines.is_empty()
    }

    pub fn wake_at(&self, now: &dyn Fn() -> Time) -> Time {
        match self.deadlines.first() {
            None => Time::NEVER,
            Some(_) if !self.unsent.is_empty() => now() + AGAIN,
            Some((deadline, _)) => *deadline,
        }
    }

    fn remove(&mut self, id: PeerId, deadline: Time) {
        self.deadlines.remove(&(deadline, id));
        self.unsent.remove(&id);
    }
}

impl<F: Fabric> Secure<F> {
    /// Begins a call, unless there is one.
    pub(super) fn greet(&self, guard: &Guard<F>, id: PeerId) {
        let mut peers = guard.peers.borrow_mut();
        let peer = peers.entry(id).or_default();
        if !matches!(peer.call, Call::None) {
            return;
        }
        let (claim, key) = match guard.renewal.get().map(|renewal| renewal(guard.was_refused.take())) {
            Some(renewed) => (renewed.claim, renewed.key),
            None => guard.keys.own(),
        };
        let (greeting, message) = Greeting::new(&key, guard.offers_bulk());
        let deadline = (guard.now)() + PATIENCE;
        peer.call = Call::Greeted { greeting: Box::new(greeting), deadline };
        let mut greetings = guard.greetings.borrow_mut();
        greetings.deadlines.insert((deadline, id));
        greetings.unsent.insert(id, [&[Kind::Hello as u8][..], &claim.to_bytes(), &message].concat());
        drop((peers, greetings));
        self.look_at_greetings(guard);
    }

    /// Sends first messages that are left, and gives up calls that nobody answers.
    pub(super) fn look_at_greetings(&self, guard: &Guard<F>) {
        let (mut greetings, mut failed) = (guard.greetings.borrow_mut(), Vec::new());
        greetings.unsent.retain(|id, hello| match self.below.send(*id, &[hello]) {
            Err(FabricError::Busy) => true,
            sent => {
                failed.extend(sent.err().map(|error| (*id, error)));
                false
            }
        });
        let (now, what) = ((guard.now)(), "no answer to the handshake: is it an engine of this version?");
        let late = greetings.deadlines.iter().take_while(|(deadline, _)| *deadline <= now);
        failed.extend(late.map(|(_, id)| (*id, FabricError::Unreachable(what.to_owned()))));
        drop(greetings);
        failed.into_iter().for_each(|(id, error)| guard.fail_call(id, error));
    }
}

impl<F: Fabric> Guard<F> {
    /// Notes what became of a call.
    pub(super) fn answered(&self, id: PeerId, peer: &mut Peer, outcome: Call) {
        if let Call::Greeted { deadline, .. } = mem::replace(&mut peer.call, outcome) {
            self.greetings.borrow_mut().remove(id, deadline);
        }
        peer.waiting.drain(..).for_each(Waker::wake);
    }

    fn fail_call(&self, id: PeerId, error: FabricError) {
        let mut peers = self.peers.borrow_mut();
        if let Some(peer) = peers.get_mut(&id).filter(|peer| matches!(peer.call, Call::Greeted { .. })) {
            self.answered(id, peer, Call::Failed(error));
        }
    }

    /// Forgets a call that has failed: the next attempt begins anew. True: the peer has not called this side either.
    pub(super) fn forget_call(&self, id: PeerId) -> bool {
        let mut peers = self.peers.borrow_mut();
        let Some(peer) = peers.get_mut(&id).filter(|peer| matches!(peer.call, Call::Failed(_))) else {
            return false;
        };
        peer.call = Call::None;
        let is_alone = peer.caller.is_none() && peer.claimant.is_none();
        if is_alone {
            assert!(peer.place_of.is_none(), "only who has called takes a place");
            peers.remove(&id);
        }
        is_alone
    }

    pub(super) fn take_welcome(&self, id: PeerId, answer: &[u8]) {
        let mut peers = self.peers.borrow_mut();
        let Some(peer) = peers.get_mut(&id).filter(|peer| matches!(peer.call, Call::Greeted { .. })) else {
            return;
        };
        let Call::Greeted { greeting, deadline } = mem::take(&mut peer.call) else {
            unreachable!("looked at just now")
        };
        self.greetings.borrow_mut().remove(id, deadline);
        let refused = |why: &str| Call::Failed(FabricError::Refused(why.to_owned()));
        let call = match greeting.finish(answer) {
            None => refused("the peer does not know the secret of this system"),
            Some(channel) if channel.bulk.is_none() && !self.accepts_plain(&Who::ENGINE) => refused(
                "the peer does not encrypt bulk data, which is required here: remove its bulk_encryption: off",
            ),
            Some(channel) => Call::Open(Box::new(channel)),
        };
        self.answered(id, peer, call);
    }

    pub(super) fn take_refusal(&self, id: PeerId, why: &[u8]) {
        let why: String =
            String::from_utf8_lossy(why).chars().filter(|c| !c.is_control()).take(200).collect();
        self.was_refused.set(true);
        // With a renewal the next attempt has a new key.
        let error = match (&*why, self.renewal.get()) {
            (STALE_KEY, Some(_)) => FabricError::Unreachable(why),
            (EXPIRED_KEY, Some(_)) => FabricError::Unreachable(
                "the key from this machine's engine has expired; check that engine and the clock".to_owned(),
            ),
            _ => FabricError::Refused(why),
        };
        self.fail_call(id, error);
    }
}
