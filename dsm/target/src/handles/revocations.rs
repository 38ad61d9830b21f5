//! The handles that a target refuses, and those of them whose close a new leader may have to finish.
//!
//! # Invariant
//!
//! * A close is unfinished for as long as its handle is remembered, unless the leader that began it has said that it is stored.

use std::{cell::RefCell, collections::BTreeMap};

use daos_dsm::rpc::target::{Answer, CloseNumber};
use daos_dsm_base::recent::Recent;
use uuid::Uuid;

/// Handles that fit into an answer.
const LISTED_MAX: usize = 512;

#[derive(Default)]
pub(super) struct Revocations {
    recent: Recent,
    /// A revocation without a number is never reported as stored.
    unfinished: RefCell<BTreeMap<Uuid, Option<CloseNumber>>>,
}

impl Revocations {
    pub fn note(&self, handle: Uuid, close: Option<CloseNumber>) {
        let mut unfinished = self.unfinished.borrow_mut();
        if let Some(CloseNumber { series, oldest, .. }) = close {
            unfinished.retain(|_, other| {
                other.is_none_or(|other| other.series != series || other.number >= oldest)
            });
        }
        unfinished.insert(handle, close);
        if let Some(forgotten) = self.recent.note(handle) {
            unfinished.remove(&forgotten);
        }
    }

    /// Whether a handle was revoked, as far as that is remembered.
    pub fn has(&self, handle: Uuid) -> bool {
        self.recent.has(handle)
    }

    /// The answer to [`Order::UnfinishedCloses`](daos_dsm::rpc::target::Order::UnfinishedCloses).
    pub fn unfinished(&self) -> Answer {
        let unfinished = self.unfinished.borrow();
        match unfinished.len() <= LISTED_MAX {
            true => Answer::Revoked(unfinished.keys().copied().collect()),
            false => Answer::TooMany,
        }
    }
}
