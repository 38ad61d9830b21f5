//! A sender's dirty regions: where its secondary may differ from the primary, and which other replica that knowledge is good for.
//!
//! # Invariants
//!
//! * A region is dirty from before it changes until both replicas have flushed the change.
//! * Outside a resync, regions are cleared only in `InSync`, and only while no change has failed or is refused on one side.

use std::{
    cell::{Cell, OnceCell, Ref, RefCell},
    collections::VecDeque,
    rc::Rc,
};

use daos_xstream::{
    Env, MediaError,
    sync::{Permit, Semaphore},
};
use uuid::Uuid;

use super::link::states::LinkState;
use crate::records::{absences::Absences, doubts::Doubts, part::Part, stamp::Stamp};

/// The dirty regions of one sender.
pub struct DirtyRegions<E: Env> {
    /// Names this term in stamps.
    term_id: Cell<Uuid>,
    /// The stamp of the primary's replica before this term.
    previous_stamp: RefCell<Option<Stamp>>,
    /// Until the first ones are cleared they have all changes of this term, so they also hold for any replica that was equal when it began.
    regions: RefCell<Doubts>,
    has_cleared: Cell<bool>,
    /// A change may have reached one replica only. Nothing is cleared until the next resync.
    has_failed: Cell<bool>,
    /// Changes that the primary's full drive has refused. The secondary may have them.
    refused: RefCell<VecDeque<Part>>,
    /// Held during a round of clearing.
    clearing: Rc<Semaphore>,
    absences: OnceCell<Rc<Absences<E>>>,
}

impl<E: Env> Default for DirtyRegions<E> {
    fn default() -> Self {
        let (term_id, previous_stamp, regions, has_cleared, has_failed, refused, absences) =
            Default::default();
        let clearing = Semaphore::new(1);
        Self { term_id, previous_stamp, regions, has_cleared, has_failed, refused, clearing, absences }
    }
}

impl<E: Env> DirtyRegions<E> {
    /// A term begins to change a replica that has had this stamp.
    pub fn begin_term(&self, term_id: Uuid, previous_stamp: Option<Stamp>) {
        self.term_id.set(term_id);
        self.previous_stamp.replace(previous_stamp);
        // Earlier writes are no changes of this term.
        self.regions.take();
    }

    pub fn term_id(&self) -> Uuid {
        self.term_id.get()
    }

    pub fn track(&self, absences: &Rc<Absences<E>>) {
        self.absences.get_or_init(|| absences.clone());
    }

    /// The list that all senders of the term share.
    pub fn absences(&self) -> Option<&Rc<Absences<E>>> {
        self.absences.get()
    }

    pub fn regions(&self) -> Ref<'_, Doubts> {
        self.regions.borrow()
    }

    /// Where a replica with this stamp may differ from the primary, beside the [`regions`](Self::regions). It `is_behind` if it had
    /// everything until this term began. `last_in_sync` is the link's.
    pub fn of_replica(&self, stamp: Option<&Stamp>, is_behind: bool, last_in_sync: Option<u64>) -> Doubts {
        let Some(stamp) = stamp else { return Doubts::everything() };
        if stamp.life == self.term_id() {
            let session = stamp.copied.as_ref().map(|copied| copied.session);
            let is_known = session.is_some() && session == last_in_sync;
            return if is_known { Doubts::default() } else { Doubts::everything() };
        }
        match &*self.previous_stamp.borrow() {
            // Both were secondaries in sync in that term, or one of them was its primary.
            Some(previous)
                if is_behind
                    && previous.life == stamp.life
                    && (previous.copied.is_some() || stamp.copied.is_some())
                    && !self.has_cleared.get() =>
            {
                previous.doubts().and(stamp.doubts())
            }
            _ => Doubts::everything(),
        }
    }

    /// The change of this number is about to touch these parts.
    pub fn mark(&self, parts: &[Part], change: u64) {
        parts.iter().for_each(|part| self.regions.borrow_mut().touch(part, change));
    }

    /// A change of these parts that was sent to the secondary has ended with an error.
    pub fn note_error(&self, parts: &[Part], error: &MediaError) {
        match error {
            MediaError::Failed(_) | MediaError::Lost(_) => self.has_failed.set(true),
            MediaError::Full(_) => {
                let mut refused = self.refused.borrow_mut();
                for part in parts {
                    // A stalled store repeats its writes. The first entry may have been taken back already.
                    if !refused.iter().skip(1).any(|known| known == part) {
                        refused.push_back(part.clone());
                    }
                }
            }
            _ => {}
        }
    }

    pub fn has_failed(&self) -> bool {
        self.has_failed.get()
    }

    /// The oldest refused change. It stays listed until [`pop_refused`](Self::pop_refused).
    pub fn first_refused(&self) -> Option<Part> {
        self.refused.borrow().front().cloned()
    }

    pub fn pop_refused(&self) {
        self.refused.borrow_mut().pop_front();
    }

    /// Whether each change that has ended has reached both replicas.
    pub fn has_no_errors(&self) -> bool {
        !self.has_failed() && self.refused.borrow().is_empty()
    }

    pub fn forget_failures(&self) {
        self.has_failed.set(false);
        self.refused.take();
    }

    /// Waits until no other round of clearing runs.
    pub async fn begin_clearing(&self) -> Permit {
        self.clearing.acquire().await
    }

    /// Both replicas have flushed all changes before this one.
    pub fn clear_flushed(&self, change: u64, state: LinkState) {
        assert_eq!(state, LinkState::InSync, "dirty regions are cleared only for a secondary in sync");
        assert!(
            self.has_no_errors(),
            "dirty regions are cleared although a change has reached one replica only"
        );
        self.clear_before(change);
    }

    /// A resync that began before this change has ended.
    pub fn clear_resynced(&self, change: u64) {
        self.clear_before(change);
    }

    fn clear_before(&self, change: u64) {
        self.has_cleared.set(true);
        self.regions.borrow_mut().settle(change);
    }

    /// The sender turns to a replica that differs in these regions, whatever it has recorded so far.
    pub fn replace(&self, regions: Doubts) {
        self.has_cleared.set(true);
        self.regions.replace(regions);
    }
}
