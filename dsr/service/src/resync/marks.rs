//! Whether the dirty regions of two replicas can be believed. They cannot if one disk has gone back.

use daos_dsm::rpc::marks::Mark;
use daos_dsm_target::read_mark;
use daos_xstream::{Defect, Env, both, rpc::RpcError};

use crate::{
    primary::{sender::Inner, session::Session},
    records::{
        absences::{Absent, Departure},
        doubts::Doubts,
    },
    wire::greeting::Greeting,
};

/// The dirty regions of a replica are believed, whatever its mark is.
pub const BELIEVED_REGIONS: Defect = Defect::Named("believed-regions");

impl<E: Env> Inner<E> {
    /// Whether all that `mark` lacks of `newer` can have been under way in a crash that left these dirty regions.
    fn explain(&self, doubts: &Doubts, mark: Mark, newer: Mark) -> bool {
        let is_explained = |own: u64, newer: u64, is_dirty: bool| own + u64::from(is_dirty) >= newer;
        let [log, heap] = ["log", "heap"].map(|file| format!("{}/{file}", self.vpool.folder()));
        is_explained(mark.frame, newer.frame, doubts.has(&log, mark.log_offset))
            && is_explained(
                mark.checkpoint_steps,
                newer.checkpoint_steps,
                !doubts.ranges(&heap, u64::MAX).is_empty(),
            )
    }

    fn judge(&self, there: Result<Mark, RpcError>, holds: impl FnOnce(Mark) -> bool) -> bool {
        self.endpoint.env().has_defect(BELIEVED_REGIONS) || there.is_ok_and(holds)
    }

    /// Whether a replica differs from this one, which is not open yet, only in `doubts`.
    pub async fn can_resume(&self, session: &Session<E>, doubts: &Doubts) -> bool {
        let (there, own) = both(session.mark(), read_mark(self.endpoint.env(), &self.vpool.folder())).await;
        self.judge(there, |there| {
            own.is_ok_and(|own| {
                !there.has_gaps && self.explain(doubts, there, own) && self.explain(doubts, own, there)
            })
        })
    }

    /// Whether a replica still has what it had when it was in sync last: in this term, or else when that began.
    pub async fn can_catch_up(&self, session: &Session<E>, doubts: &Doubts, is_of_this_term: bool) -> bool {
        let had = if is_of_this_term { self.link.last_mark() } else { self.found_mark() };
        let Some(had) = had else { return true };
        self.judge(session.mark().await, |there| {
            !there.has_gaps
                && self.explain(doubts, there, had)
                && (is_of_this_term || there.frame <= had.frame + 1)
        })
    }

    /// Whether a replica is still what it was when it was listed as absent.
    pub async fn is_as_it_left(&self, session: &Session<E>, there: &Greeting, absent: &Absent) -> bool {
        let dirty = match (&absent.departure, there.stamp()) {
            // Its record goes back with its files.
            (Departure::Resyncing, None) => return true,
            (Departure::Resyncing, Some(_)) | (_, None) => return false,
            (Departure::Dropped, Some(_)) => None,
            // It has gone on without the heir, which an administrator has chosen all the same.
            (Departure::TermEnded { heir: Some(heir), .. }, _) if !there.in_sync.contains(heir) => {
                return false;
            }
            (Departure::TermEnded { dirty, .. }, Some(stamp)) => Some(stamp.doubts().and(dirty.0.clone())),
        };
        let Some(had) = absent.had.or(self.found_mark()) else { return true };
        self.judge(session.mark().await, |there| match &dirty {
            _ if there.has_gaps => false,
            None => self.explain(&Doubts::default(), there, had),
            Some(dirty) => self.explain(dirty, there, had) && self.explain(dirty, had, there),
        })
    }

    /// The mark at which the store was opened.
    pub fn found_mark(&self) -> Option<Mark> {
        self.marks().map(|[found, _]| found)
    }

    /// See [`Target::marks`](daos_dsm_target::Target::marks).
    pub fn marks(&self) -> Option<[Mark; 2]> {
        self.target()?.marks(self.vpool.pool)
    }
}
