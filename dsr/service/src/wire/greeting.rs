//! What a holder says of its replica when a session begins.

use daos_dsm::rpc::control;
use serde::{Deserialize, Serialize};

use crate::{
    records::{
        doubts::{Compact, Doubts},
        stamp::{Copied, Stamp, StampId},
    },
    resync::progress::Unfinished,
};

/// Set in each call that is answered with a [`Greeting`].
pub const FLAG_GREETING: u16 = 2;
/// The first byte of a greeting.
const TAG: u8 = 2;

#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Greeting {
    stamp: Option<(StampId, Compact)>,
    /// The sessions that it knows to have been in sync with it.
    pub in_sync: Vec<u64>,
    /// Of a replica without a stamp.
    pub unfinished: Option<Unfinished>,
}

impl Greeting {
    pub fn new(stamp: Option<&Stamp>) -> Self {
        Self { stamp: stamp.map(|stamp| (stamp.id(), Compact(stamp.doubts()))), ..Self::default() }
    }

    pub fn stamp(&self) -> Option<Stamp> {
        let (StampId { life, session }, Compact(doubts)) = self.stamp.clone()?;
        Some(Stamp { life, copied: session.map(|session| Copied { session, doubts }) })
    }

    /// Under which name the list of absences may know the replica, and where it says itself that it may differ.
    pub fn past(&self) -> Option<(StampId, &Doubts)> {
        let unfinished = self.unfinished.as_ref().map(|unfinished| (unfinished.id, &unfinished.left.0));
        self.stamp.as_ref().map(|(id, doubts)| (*id, &doubts.0)).or(unfinished)
    }

    /// The answer to a call. Dirty regions get coarser until it fits.
    pub fn encode(mut self, bytes_max: usize) -> Vec<u8> {
        loop {
            let answer = control::encode(&(TAG, &self));
            if answer.len() <= bytes_max {
                return answer;
            }
            let unfinished = self.unfinished.iter_mut().flat_map(|it| [&mut it.left, &mut it.unproven]);
            let all = unfinished.chain(self.stamp.iter_mut().map(|(_, doubts)| doubts));
            if !all.max_by_key(|doubts| doubts.0.run_count()).is_some_and(|doubts| doubts.0.coarsen()) {
                self = Self::default();
            }
        }
    }

    /// An answer that cannot be read says nothing of the replica.
    pub fn decode(answer: &[u8]) -> Self {
        match answer {
            [TAG, greeting @ ..] => control::decode(greeting).unwrap_or_default(),
            _ => Self::default(),
        }
    }
}

#[cfg(test)]
mod tests {
    use uuid::Uuid;

    use super::*;

    #[test]
    fn a_greeting_keeps_the_bytes_of_the_last_release() {
        let stamp = Stamp {
            life: Uuid::from_u128(7),
            copied: Some(Copied { session: 9, doubts: Doubts::default() }),
        };
        let bytes = Greeting { in_sync: vec![5], ..Greeting::new(Some(&stamp)) }.encode(usize::MAX);
        let expected = [&[2, 1, 16][..], stamp.life.as_bytes(), &[1, 9], &[1, 0], &[1, 5, 0]].concat();
        assert_eq!((FLAG_GREETING, &bytes), (2, &expected));
        assert_eq!(Greeting::decode(&bytes).in_sync, [5]);
    }
}
