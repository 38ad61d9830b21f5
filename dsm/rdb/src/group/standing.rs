//! What a replica tells the others about its log, and how two logs are compared.

use std::time::Duration;

use daos_xstream::{Clock, Env, join_all, timeout};
use serde::{Deserialize, Serialize};

use super::{Group, News, Session};

/// A replica whose task has stood still for so long waits for its disk, and wins no election.
const STALLED: Duration = Duration::from_secs(1);
/// How long `dmg system check` waits for a replica.
const CHECK_TIMEOUT: Duration = Duration::from_millis(500);

/// Names an entry. The order is that of Raft's elections.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Point {
    pub term: u64,
    pub index: u64,
}

impl Point {
    /// Whether no log can hold both: along a log, terms never fall.
    pub fn contradicts(self, other: Self) -> bool {
        self.term != other.term && self.max(other).index <= self.min(other).index
    }
}

/// The answer to the procedure `STANDING`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Standing {
    /// No replica of the caller's generation runs there.
    Absent,
    /// Never sent. It keeps the numbers of the later variants.
    Untold,
    /// It has stopped, because it has committed entries that most others lack.
    Forked,
    /// It has this log.
    Has(Summary),
}

/// The log of a replica, in short.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Summary {
    /// The newest term that it knows.
    pub term: u64,
    /// Its last entry, if it can be elected.
    pub candidacy: Option<Point>,
    /// Committed entries, in order: those at which terms change, and the last one.
    pub milestones: Vec<Point>,
    /// It has caught up with a leader since its start.
    pub has_served: bool,
    /// Up to which committed entry the caller has had the log on media, by its own word.
    pub callers_index: u64,
}

impl Summary {
    /// Whether this replica and one with those milestones have committed different entries.
    pub fn contradicts(&self, milestones: &[Point]) -> bool {
        self.milestones.iter().any(|own| milestones.iter().any(|other| own.contradicts(*other)))
    }
}

impl<E: Env> Group<E> {
    /// Answers another replica.
    pub(super) fn standing(&self, generation: u64, caller: u64) -> Standing {
        if self.news.borrow().contains(&News::Forked) {
            return Standing::Forked;
        }
        if generation != self.generation {
            return Standing::Absent;
        }
        let (head, survey) = (self.log.head(), self.survey.borrow());
        let runs = self.failure.borrow().is_none() && self.env.clock().now() < self.driven.get() + STALLED;
        Standing::Has(Summary {
            term: head.term,
            candidacy: (runs && head.voters.contains(&self.replica)).then(|| self.log.last()),
            milestones: self.log.milestones(),
            has_served: survey.has_served(),
            callers_index: self.stored_by.borrow().get(&caller).copied().unwrap_or(0),
        })
    }
}

impl<E: Env> Session<E> {
    /// The ranks among `seats` whose replicas have committed entries that this leader lacks.
    pub async fn forked_ranks(&self, seats: Vec<(u32, u64)>) -> Vec<u32> {
        let (group, clock) = (&self.group, self.group.env.clock());
        let ask = async |(rank, replica): (u32, u64)| {
            let asked = (group.inquire)(replica);
            match timeout(clock, clock.now() + CHECK_TIMEOUT, asked).await.ok()?? {
                Standing::Absent | Standing::Untold => None,
                Standing::Forked => Some(rank),
                Standing::Has(summary) => summary.contradicts(&group.log.milestones()).then_some(rank),
            }
        };
        join_all(seats.into_iter().map(&ask)).await.into_iter().flatten().collect()
    }
}

#[cfg(test)]
mod tests {
    use daos_dsm::rpc::control::encode;

    use super::*;

    #[test]
    fn standings_keep_the_bytes_of_the_last_release() {
        let (candidacy, milestones) = (Some(Point { term: 2, index: 3 }), vec![Point { term: 4, index: 5 }]);
        let summary = Summary { term: 1, candidacy, milestones, has_served: true, callers_index: 6 };
        let all = [Standing::Absent, Standing::Forked, Standing::Has(summary)];
        assert_eq!(all.map(|standing| encode(&standing)), [&[0][..], &[2], &[3, 1, 1, 2, 3, 1, 4, 5, 1, 6]]);
    }
}
