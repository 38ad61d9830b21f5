//! Precedence for a client whose conditions on a dkey fail again and again, because faster clients keep changing it.
//!
//! ```text
//! Losing ──► Favoured ──► Resting ──► forgotten
//!    └──────────┴────────────┴──► forgotten, once its conditions hold
//! ```
//!
//! # Invariants
//!
//! * A dkey has one contender at a time. While that is favoured, transactions of other handles that change the dkey wait.
//! * A contender that never succeeds holds the others up for [`FAVOURED_FOR`], and then not for [`FORGOTTEN_AFTER`].
//! * It only delays transactions, so it may be forgotten at any time.

use std::{cell::RefCell, time::Duration};

use daos_types::ObjectId;
use daos_xstream::Time;
use uuid::Uuid;

use crate::Access;

/// A contender is favoured after so many failed checks, if they span so much time. One attempt can be checked twice.
const LOSSES_MIN: u32 = 16;
const LOSING_MIN: Duration = Duration::from_millis(200);
/// Time for its refusal to arrive, for its reads, and for its next attempt.
const FAVOURED_FOR: Duration = Duration::from_millis(250);
const FORGOTTEN_AFTER: Duration = Duration::from_secs(1);
const CONTENDERS_MAX: usize = 64;

#[derive(Clone, Copy)]
enum State {
    Losing {
        since: Time,
        losses: u32,
    },
    /// Resting after that time.
    Favoured {
        until: Time,
    },
}

struct Contender {
    document: (Uuid, ObjectId),
    dkey: Vec<u8>,
    handle: Uuid,
    state: State,
    forgotten_at: Time,
}

impl Contender {
    fn is_about(&self, access: &Access<'_>) -> bool {
        self.document == (access.container, access.object) && self.dkey == access.dkey
    }
}

/// The contenders on one target.
#[derive(Default)]
pub(super) struct Precedence(RefCell<Vec<Contender>>);

impl Precedence {
    /// The usual case.
    pub fn is_idle(&self) -> bool {
        self.0.borrow().is_empty()
    }

    /// Whether an access has to wait for another handle.
    pub fn holds_up(&self, access: &Access<'_>, now: Time) -> bool {
        let mut all = self.0.borrow_mut();
        all.retain(|contender| now < contender.forgotten_at);
        let rival =
            all.iter().find(|contender| contender.is_about(access) && contender.handle != access.handle);
        access.changes
            && rival.is_some_and(|rival| matches!(rival.state, State::Favoured { until } if now < until))
    }

    /// A condition has failed.
    pub fn note_loss(&self, access: &Access<'_>, now: Time) {
        let (mut all, forgotten_at) = (self.0.borrow_mut(), now + FORGOTTEN_AFTER);
        let Some(contender) = all.iter_mut().find(|contender| contender.is_about(access)) else {
            if all.len() < CONTENDERS_MAX {
                let (document, dkey) = ((access.container, access.object), access.dkey.to_vec());
                let state = State::Losing { since: now, losses: 1 };
                all.push(Contender { document, dkey, handle: access.handle, state, forgotten_at });
            }
            return;
        };
        if let State::Losing { since, losses } = contender.state
            && contender.handle == access.handle
        {
            (contender.state, contender.forgotten_at) =
                match losses >= LOSSES_MIN && now.since(since) >= LOSING_MIN {
                    true => (State::Favoured { until: now + FAVOURED_FOR }, forgotten_at + FAVOURED_FOR),
                    false => (State::Losing { since, losses: losses + 1 }, forgotten_at),
                };
        }
    }

    /// All conditions have held. Returns whether others may be waiting for that.
    pub fn note_success(&self, access: &Access<'_>) -> bool {
        let mut all = self.0.borrow_mut();
        let own =
            all.iter().position(|contender| contender.is_about(access) && contender.handle == access.handle);
        debug_assert!(
            all.iter().filter(|contender| contender.is_about(access)).count() <= 1,
            "a dkey has two contenders"
        );
        own.is_some_and(|own| matches!(all.swap_remove(own).state, State::Favoured { .. }))
    }
}
