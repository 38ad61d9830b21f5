//! Whose keys are not good any more.

use std::{
    collections::BTreeMap,
    ops::Range,
    sync::{Arc, PoisonError, RwLock},
};

use serde::{Deserialize, Serialize};

/// The numbers that stand for nodes where keys are revoked, in the place of a user's ID. The first one is that of all keys of a lone engine.
pub const NODE_SUBJECTS: Range<u32> = 0xffe0_0000..0xfff0_0000;

/// The keys that a user was given until then are not good any more.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Revocation {
    /// The user's ID, or one of [`NODE_SUBJECTS`].
    pub uid: u32,
    /// Until when, in microseconds of the time of day. No two revocations have the same.
    pub until_us: u64,
}

/// What an engine knows of revocations. All its xstreams share it: they look when somebody comes in, and once a second.
#[derive(Clone, Debug, Default)]
pub struct Revocations(Arc<RwLock<BTreeMap<u32, u64>>>);

impl Revocations {
    /// Until when the keys of a user are revoked; `None`: all that he has are good.
    pub fn of(&self, uid: u32) -> Option<u64> {
        self.0.read().unwrap_or_else(PoisonError::into_inner).get(&uid).copied()
    }

    /// The newest one that is known; 0 if there is none.
    pub fn newest_us(&self) -> u64 {
        self.0.read().unwrap_or_else(PoisonError::into_inner).values().copied().max().unwrap_or(0)
    }

    /// Takes note of new ones.
    pub fn learn(&self, news: &[Revocation]) {
        if news.is_empty() {
            return;
        }
        let mut known = self.0.write().unwrap_or_else(PoisonError::into_inner);
        for Revocation { uid, until_us } in news {
            let until = known.entry(*uid).or_default();
            *until = (*until).max(*until_us);
        }
    }
}
