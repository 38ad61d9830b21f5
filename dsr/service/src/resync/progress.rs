//! What a resync has to compare, and how it goes on after it has broken off.
//!
//! Every few seconds both sides flush, and the holder stores what is left. The primary lists the replica as [absent](crate::records::absences) meanwhile.
//!
//! # Invariant
//!
//! * A replica with such a record differs from the primary only in what the record and the list say.

use std::{cell::Cell, ops::Range, time::Duration};

use daos_dsm::rpc::{control, hosting::VpoolName};
use daos_xstream::{Clock, Defect, Env, IoBuffer, MediaError, MediaFile, Time};
use serde::{Deserialize, Serialize};

use crate::{
    primary::{sender::Inner, session::Session},
    records::{
        absences::Departure,
        doubts::{Compact, Doubts, PIECE_BYTES},
        part::Part,
        stamp::StampId,
    },
    wire::{Step, greeting::Greeting},
};

/// Canary: a resync records progress that is not durable.
pub const UNFLUSHED_PROGRESS: Defect = Defect::Named("unflushed-progress");

/// The work that a crash may cost.
const INTERVAL: Duration = Duration::from_secs(5);

/// The record of a resync. Stored.
#[derive(Clone, Serialize, Deserialize)]
pub struct Unfinished {
    pub id: StampId,
    pub left: Compact,
    /// What was copied, and has not been verified since.
    pub unproven: Compact,
    /// It began with everything in doubt.
    pub is_full: bool,
}

pub fn path(vpool: VpoolName) -> String {
    format!("{}/aside.left", vpool.folder())
}

/// What a resync has to do.
pub struct Plan {
    pub doubts: Doubts,
    pub unproven: Doubts,
    pub is_full: bool,
    /// When progress is recorded next.
    due: Cell<Time>,
    /// The first change of the session.
    first: u64,
    is_recorded: Cell<bool>,
}

impl Plan {
    /// One that records no progress.
    pub fn new(doubts: Doubts) -> Self {
        let (is_full, due) = (doubts.count().is_none(), Cell::new(Time::NEVER));
        Self { doubts, unproven: Doubts::default(), is_full, due, first: 0, is_recorded: Cell::new(false) }
    }
}

/// The end of the last piece of a file that is no hole.
pub fn end_of_data(file: &impl MediaFile) -> u64 {
    let mut pieces = 0..file.size().div_ceil(PIECE_BYTES);
    while !pieces.is_empty() {
        let middle = pieces.start.midpoint(pieces.end);
        pieces = if file.is_hole(middle * PIECE_BYTES..file.size()) {
            pieces.start..middle
        } else {
            middle + 1..pieces.end
        };
    }
    file.size().min(pieces.start * PIECE_BYTES)
}

/// The record that says what a replica lacks.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Source {
    Nobody,
    /// The stamps, and this sender's own dirty regions.
    Sender,
    Absences,
}

impl<E: Env> Inner<E> {
    /// The best source that the replica's mark agrees with.
    pub async fn source_for(&self, session: &Session<E>, there: &Greeting, is_behind: bool) -> Source {
        let stamp = there.stamp();
        let doubts = self.regions_of(stamp.as_ref(), is_behind);
        let (source, agrees) = if doubts.count().is_some() {
            let is_of_this_term = stamp.is_some_and(|stamp| stamp.life == self.dirty.term_id());
            (Source::Sender, self.can_catch_up(session, &doubts, is_of_this_term).await)
        } else if let Some(absent) = there.past().and_then(|(id, _)| self.dirty.absences()?.find(id)) {
            (Source::Absences, self.is_as_it_left(session, there, &absent).await)
        } else {
            return Source::Nobody;
        };
        if !agrees {
            tracing::warn!(vpool = %self.vpool, holder = ?session.place(), "a replica lacks more than its dirty regions; all of it is compared");
        }
        if agrees { source } else { Source::Nobody }
    }

    /// To be called in the step in which the session begins to get changes.
    pub fn plan(&self, source: Source, there: &Greeting, is_behind: bool) -> Plan {
        let known = self.dirty.absences().zip(there.past());
        let listed =
            known.and_then(|(absences, (id, own))| Some(absences.find(id)?.changed.0.and(own.clone())));
        known.inspect(|(absences, (id, _))| absences.forget(|other| other == *id));
        let mut plan = Plan::new(match (source, listed) {
            (Source::Sender, _) => self.regions_of(there.stamp().as_ref(), is_behind),
            (Source::Absences, Some(listed)) => {
                // This sender's own dirty regions may have all that an earlier resync has copied already.
                self.dirty.replace(Doubts::default());
                self.link.forget_last_in_sync();
                listed
            }
            _ => Doubts::everything(),
        });
        // A catch-up must not become a full comparison when it breaks off.
        plan.due.set(self.endpoint.env().clock().now() + INTERVAL * u32::from(plan.is_full));
        plan.first = self.resync.cursor.next_number();
        if let Some(unfinished) = &there.unfinished {
            (plan.unproven, plan.is_full) =
                (unfinished.unproven.0.clone(), plan.is_full || unfinished.is_full);
        }
        plan
    }

    /// Records that the resync has come to `offset` of the `wanted` ranges of a file, if that is due.
    pub async fn record_progress(
        &self,
        (session, plan): (&Session<E>, &Plan),
        (path, file): (&str, &impl MediaFile),
        (wanted, offset): (&[Range<u64>], u64),
    ) -> Result<(), MediaError> {
        let env = self.endpoint.env();
        // A record names all that is copied after it, so each file begins with one.
        let is_due = env.clock().now() >= plan.due.get() || offset == 0 && plan.is_recorded.get();
        let Some(absences) = self.dirty.absences().filter(|_| is_due) else { return Ok(()) };
        // The changes of this session stay in it: the next primary may lack them, after an accepted loss.
        let (mut left, mut unproven) = (self.dirty.regions().clone(), Doubts::default());
        left.settle(plan.first);
        if !plan.is_recorded.replace(true) {
            absences.depart(session.number, Departure::Resyncing, Some(Default::default()), left.clone());
        }
        absences.store().await?;
        let part = |path: &str, bytes| Part { path: path.to_owned(), bytes };
        for range in wanted {
            left.touch(&part(path, range.start.max(offset)..range.end), 0);
            unproven.touch(&part(path, range.start..range.end.min(offset)), 0);
        }
        let all = plan.doubts.clone().and(self.dirty.regions().clone());
        for other in self.files().await?.into_iter().filter(|other| other.as_str() >= path) {
            let size = self.size_of(&other).await?;
            plan.unproven
                .ranges(&other, size)
                .into_iter()
                .for_each(|range| unproven.touch(&part(&other, range), 0));
            if other != path {
                all.ranges(&other, size).into_iter().for_each(|range| left.touch(&part(&other, range), 0));
            }
        }
        if !env.has_defect(UNFLUSHED_PROGRESS) {
            file.flush().await?;
        }
        let id = StampId { life: self.dirty.term_id(), session: Some(session.number) };
        let record = control::encode(&Unfinished {
            id,
            left: Compact(left),
            unproven: Compact(unproven),
            is_full: plan.is_full,
        });
        let step = Step::Progress { length: record.len() as u64 };
        session.copy(String::new(), step, Some(IoBuffer::copy_of(&record))).await?;
        plan.due.set(env.clock().now() + INTERVAL);
        Ok(())
    }
}
