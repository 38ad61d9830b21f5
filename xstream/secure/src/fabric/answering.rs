//! An engine's side of a handshake: who is let in, and who may stay.

use std::{
    collections::{BTreeMap, VecDeque},
    time::Duration,
};

use daos_xstream::{Fabric, PeerId, Time};

use super::{Call, Guard, LOOK_INTERVAL, PATIENCE, Peer, Secure};
use crate::{
    Keys, Role, Who,
    channel::{self, Channel},
    keys::Claim,
    wire::{Kind, STALE_KEY},
};

/// Peers that one poll looks at, unless a round would then take more than `SLICES_MAX` polls.
const SLICE_PEERS: usize = 512;
const SLICES_MAX: usize = 32;
const SLICE_INTERVAL: Duration = Duration::from_millis(20);

/// For so long one poll answers first messages. Then others have their turn, such as the renewals of leases.
const ANSWERS_TIME: Duration = Duration::from_micros(500);
/// First messages that may wait, and the longest one. Further ones are dropped, and their callers try again.
const HELLOS_MAX: usize = 4096;
const HELLO_BYTES_MAX: usize = 4096;

/// First messages that wait for their answers: one of each peer, its newest.
#[derive(Default)]
pub(super) struct Hellos {
    order: VecDeque<PeerId>,
    bytes: BTreeMap<PeerId, Vec<u8>>,
}

impl Hellos {
    pub fn is_empty(&self) -> bool {
        self.order.is_empty()
    }

    fn push(&mut self, id: PeerId, hello: &[u8]) {
        // An engine waits behind no job. Anybody can claim to be one, and gains only this.
        let is_engine = Claim::from_prefix(hello).is_some_and(|(claim, _)| claim.who.role == Role::Engine);
        let has_room = self.order.len() < HELLOS_MAX * (1 + usize::from(is_engine));
        if has_room && hello.len() <= HELLO_BYTES_MAX && self.bytes.insert(id, hello.to_vec()).is_none() {
            if is_engine { self.order.push_front(id) } else { self.order.push_back(id) }
        }
    }

    fn pop(&mut self) -> Option<(PeerId, Vec<u8>)> {
        self.bytes.remove_entry(&self.order.pop_front()?)
    }
}

/// The connections of users.
pub(super) struct Places {
    pub per_user_max: usize,
    pub all_max: usize,
    /// Ends a refusal.
    pub remedy: String,
    by_user: BTreeMap<u32, usize>,
    all: usize,
}

impl Default for Places {
    fn default() -> Self {
        let (remedy, by_user) = Default::default();
        Self { per_user_max: usize::MAX, all_max: usize::MAX, remedy, by_user, all: 0 }
    }
}

impl Places {
    fn take(&mut self, uid: u32) -> Result<(), String> {
        let Self { per_user_max, all_max, remedy, .. } = &*self;
        if self.by_user.get(&uid).is_some_and(|own| own >= per_user_max) {
            return Err(format!(
                "one user may have at most {per_user_max} connections to a target: end some programs{remedy}"
            ));
        }
        if self.all >= *all_max {
            return Err(format!(
                "the target has all its {all_max} connections of users: try again later{remedy}"
            ));
        }
        *self.by_user.entry(uid).or_default() += 1;
        self.all += 1;
        Ok(())
    }

    pub fn free(&mut self, uid: u32) {
        let own = self.by_user.get_mut(&uid).expect("the user has taken a place");
        (*own, self.all) = (*own - 1, self.all - 1);
        if *own == 0 {
            self.by_user.remove(&uid);
        }
    }
}

/// A look at all peers, a slice at a time.
#[derive(Clone, Copy, Default)]
pub(super) enum Round {
    #[default]
    Over,
    UnderWay {
        begun: Time,
        next: PeerId,
    },
}

impl<F: Fabric> Secure<F> {
    /// Answers the first messages that wait, for a while. Returns how many.
    #[cold]
    pub(super) fn answer_some(&self, guard: &Guard<F>) -> usize {
        let (end, mut count) = ((guard.now)() + ANSWERS_TIME, 0);
        while count == 0 || (guard.now)() < end {
            let Some((id, hello)) = guard.hellos.borrow_mut().pop() else { break };
            // It may have gone meanwhile.
            if guard.peers.borrow().contains_key(&id) {
                self.answer(guard, id, &hello);
            }
            count += 1;
        }
        count
    }

    fn answer(&self, guard: &Guard<F>, id: PeerId, bytes: &[u8]) {
        let Keys::Engine(secret) = &guard.keys else { unreachable!("only an engine takes first messages") };
        let Some((mut claim, message)) = Claim::from_prefix(bytes) else { return };
        // The key first: only who has it may learn anything.
        let admitted = channel::answer(&secret.key(&claim), message, guard.offers_bulk())
            .ok_or_else(|| "the key is not of this system".to_owned())
            .and_then(|answer| guard.admit(id, &mut claim, &answer.0).map(|()| answer));
        match admitted {
            Ok((channel, welcome)) => {
                // If this is not sent, the peer proves nothing, and is disconnected when that is due.
                let _ = self.below.send(id, &[&[Kind::Welcome as u8], &welcome]);
                guard.peers.borrow_mut().entry(id).or_default().claimant = Some((claim, channel));
            }
            Err(why) => {
                tracing::debug!(who = ?claim.who, "a caller is refused: {why}");
                let _ = self.below.send(id, &[&[Kind::Refused as u8], why.as_bytes()]);
            }
        }
    }

    /// Disconnects those of the next peers who are not welcome any more.
    pub(super) fn look_at_callers(&self, guard: &Guard<F>) {
        let (now, peers) = ((guard.now)(), guard.peers.borrow());
        let (begun, next) = match guard.round.get() {
            Round::UnderWay { begun, next } => (begun, next),
            Round::Over => {
                guard.exposures.borrow_mut().trim();
                (now, PeerId(0))
            }
        };
        let mut rest = peers.range(next..);
        let slice = rest.by_ref().take(SLICE_PEERS.max(peers.len() / SLICES_MAX));
        let gone: Vec<_> =
            slice.filter(|(_, peer)| guard.is_unwelcome(peer, now)).map(|(id, _)| *id).collect();
        let (round, look) = match rest.next() {
            Some((next, _)) => (Round::UnderWay { begun, next: *next }, now + SLICE_INTERVAL),
            None => (Round::Over, begun + LOOK_INTERVAL),
        };
        guard.round.set(round);
        guard.next_look.set(look);
        drop(peers);
        for id in gone {
            if guard.forget(id) {
                guard.closed.borrow_mut().push(id);
            }
            self.below.disconnect(id);
        }
    }
}

impl<F: Fabric> Guard<F> {
    /// Queues a first message.
    pub(super) fn take_hello(&self, id: PeerId, hello: &[u8]) {
        // Who is called as a user has nothing to prove.
        if matches!(self.keys, Keys::Engine(_)) {
            let due = (self.now)() + PATIENCE;
            self.peers.borrow_mut().entry(id).or_default().due.get_or_insert(due);
            self.hellos.borrow_mut().push(id, hello);
        }
    }

    /// Decides about a caller who has the key for `claim`, and takes from that claim what its node may not vouch for.
    fn admit(&self, id: PeerId, claim: &mut Claim, channel: &Channel) -> Result<(), String> {
        let who = claim.who;
        if let Some(node) = claim.node {
            let protected = self.protected.get().ok_or("this engine admits no keys of agents")?;
            (self.objection)(&node.holder()).map_or(Ok(()), Err)?;
            claim.groups = node.admit((who.uid, who.gid), &claim.groups, protected)?;
        }
        if let Some(why) = (self.objection)(&who) {
            let is_stale = claim.node.is_some() && (self.objection)(&lasting(who)).is_none();
            return Err(if is_stale { STALE_KEY } else { why }.to_owned());
        }
        if channel.bulk.is_none() && !self.accepts_plain(&who) {
            return Err(match who.role {
                Role::User => {
                    "this system requires encrypted bulk data (bulk_encryption: required): update this program"
                }
                Role::Engine => {
                    "the peer requires encrypted bulk data (bulk_encryption: required): remove this engine's bulk_encryption: off"
                }
            }
            .to_owned());
        }
        let mut peers = self.peers.borrow_mut();
        let peer = peers.entry(id).or_default();
        // A second caller ends the connection as soon as it proves anything, so the first one keeps the place.
        if who.role == Role::User && peer.caller.is_none() && peer.place_of != Some(who.uid) {
            let places = &mut *self.places.borrow_mut();
            places.take(who.uid)?;
            peer.place_of.replace(who.uid).into_iter().for_each(|before| places.free(before));
        }
        Ok(())
    }

    fn is_unwelcome(&self, peer: &Peer, now: Time) -> bool {
        let is_called = matches!(peer.call, Call::Greeted { .. } | Call::Open(_));
        if peer.caller.is_none() && !is_called && peer.due.is_some_and(|due| due <= now) {
            tracing::info!("a caller is disconnected: it has proved nothing");
            return true;
        }
        let claimant = peer.claimant.as_ref().filter(|_| !is_called);
        let Some((Claim { who, node, .. }, _)) = peer.caller.as_ref().or(claimant) else { return false };
        let why = match node {
            None if who.expires & Who::KEEPS_CONNECTIONS != 0 => (self.objection)(&lasting(*who)),
            None => (self.objection)(who),
            Some(node) => {
                [node.holder(), *who].into_iter().find_map(|holder| (self.objection)(&lasting(holder)))
            }
        };
        why.inspect(|why| tracing::info!(uid = who.uid, key = who.serial, "a caller is disconnected: {why}"))
            .is_some()
    }
}

/// The holder of the same key, if that never expired.
fn lasting(who: Who) -> Who {
    Who { expires: 0, ..who }
}
