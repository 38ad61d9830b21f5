//! What is busiest: bodies of MANAGEMENT / TOP and TOP_BY, and of OBJECT / REPORT.
//!
//! # Invariant
//!
//! * A [`Ranking`] is summed by its subjects before it is cut. So many light clients of one job add up.

use std::{cmp::Reverse, collections::BTreeMap, time::Duration};

use daos_types::ObjectId;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::{
    clients::{CallerName, Claim, ClaimedPath, ClientName},
    control::{Label, page},
};
use crate::access::Identity;

/// Rates are measured over at least this time.
pub const SPAN_MIN: Duration = Duration::from_secs(1);
/// A measurement that began longer ago says little about the present, and begins again.
pub const SPAN_MAX: Duration = Duration::from_secs(10);
/// So many rows are listed.
pub const LISTED_MAX: usize = 20;
/// So many rows are kept by each target, and by each sum on the way to the leader.
pub const ROWS_MAX: usize = 64;

/// For the order of a list, so many bytes count as one call.
const BYTES_PER_CALL: u64 = 32 << 10;
/// Between engines, rates are those of so many seconds. Thousands of small ones then add up without an error.
const GATHERED_SECONDS: u64 = 1000;

/// Work on objects in one second, rounded up.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Rates {
    /// Requests.
    pub calls: u64,
    /// Those of them that had to wait, because they exceeded a fair share.
    pub queued: u64,
    /// Bytes read.
    pub read_bytes: u64,
    /// Bytes written, without their copies.
    pub written_bytes: u64,
}

impl Rates {
    /// Work of which nothing had to wait.
    pub fn new(calls: u64, read_bytes: u64, written_bytes: u64) -> Self {
        Self { calls, queued: 0, read_bytes, written_bytes }
    }

    /// Adds other work.
    pub fn add(&mut self, other: Self) {
        self.calls = self.calls.saturating_add(other.calls);
        self.queued = self.queued.saturating_add(other.queued);
        self.read_bytes = self.read_bytes.saturating_add(other.read_bytes);
        self.written_bytes = self.written_bytes.saturating_add(other.written_bytes);
    }

    /// Calls and bytes as one number, by which lists are ordered.
    pub fn work(&self) -> u64 {
        self.calls.saturating_add(self.read_bytes.saturating_add(self.written_bytes) / BYTES_PER_CALL)
    }

    fn map(self, change: impl Fn(u64) -> u64) -> Self {
        let Self { calls, queued, read_bytes, written_bytes } = self;
        let [calls, queued, read_bytes, written_bytes] =
            [calls, queued, read_bytes, written_bytes].map(change);
        Self { calls, queued, read_bytes, written_bytes }
    }

    /// The counts of `span`, as they travel between engines.
    #[doc(hidden)]
    #[must_use]
    pub fn gathered_over(self, span: Duration) -> Self {
        self.map(|count| (count as f64 * GATHERED_SECONDS as f64 / span.as_secs_f64()) as u64)
    }
}

/// What the rows of a ranking are.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum TopBy {
    /// Users.
    User,
    /// The jobs of each user.
    Job,
    /// The machines of each user.
    Node,
    /// Clients.
    Client,
    /// Containers.
    Container,
    /// Objects and their keys, and the paths that clients report.
    File,
}

/// What a row is about.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Subject {
    /// A user.
    User(u32),
    /// A job of a user, or the user's clients without a job.
    Job(u32, Option<Claim>),
    /// The same for a machine.
    Node(u32, Option<Claim>),
    /// A client.
    Client(ClientName),
    /// A container, with its pool.
    Container((Uuid, Uuid)),
    /// An object of a container, and a distribution key in it. In a folder that is the name of an entry.
    Object((Uuid, Uuid), ObjectId, Claim),
    /// A path in a container.
    Path((Uuid, Uuid), ClaimedPath),
}

impl Subject {
    /// Its pool and container.
    pub fn container(&self) -> Option<(Uuid, Uuid)> {
        match self {
            Self::Container(place) | Self::Object(place, ..) | Self::Path(place, _) => Some(*place),
            _ => None,
        }
    }
}

/// A row of a [`Ranking`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Row {
    /// What is busy.
    pub subject: Subject,
    /// The user of the mounts or gateways that report it. `None`: targets have measured it.
    pub via: Option<u32>,
    /// Its work.
    pub rates: Rates,
}

/// Sums of rates by subject and reporter, before they are ranked.
#[derive(Default)]
pub struct Sums(BTreeMap<(Subject, Option<u32>), Rates>);

impl Sums {
    /// Adds work.
    pub fn add(&mut self, subject: Subject, via: Option<u32>, rates: Rates) {
        self.0.entry((subject, via)).or_default().add(rates);
    }

    /// The busiest. `error` is the work that any of the sums may lack already.
    pub fn ranked(self, error: u64) -> Ranking {
        let busy = self.0.into_iter().filter(|(_, rates)| rates.work() > 0);
        let mut rows = Vec::from_iter(busy.map(|((subject, via), rates)| Row { subject, via, rates }));
        rows.sort_by_key(|row| Reverse(row.rates.work()));
        let mut counts = BTreeMap::<u32, usize>::new();
        rows.retain(|row| {
            let count = row.via.filter(|uid| *uid != 0).map(|uid| counts.entry(uid).or_default());
            count.is_none_or(|count| std::mem::replace(count, *count + 1) < CLAIMED_MAX)
        });
        let mut ranking = Ranking { rows, error };
        ranking.cut(ROWS_MAX);
        ranking
    }
}

/// The rows that the clients of one user other than root can claim. So invented callers leave room for real ones.
const CLAIMED_MAX: usize = 8;

/// The busiest subjects.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ranking {
    /// The busiest first.
    pub rows: Vec<Row>,
    /// Each subject may have done so much more [work](Rates::work) than its row says.
    pub error: u64,
}

impl Ranking {
    /// The sum of some.
    pub fn of_all(parts: impl Iterator<Item = Self>) -> Self {
        let (mut sums, mut error) = (Sums::default(), 0u64);
        for part in parts {
            part.rows.into_iter().for_each(|row| sums.add(row.subject, row.via, row.rates));
            error = error.saturating_add(part.error);
        }
        sums.ranked(error)
    }

    fn cut(&mut self, rows: usize) {
        self.error = self.error.saturating_add(self.rows.get(rows).map_or(0, |row| row.rates.work()));
        self.rows.truncate(rows);
    }

    /// Keeps the rows that fit into so many bytes.
    pub fn fit(&mut self, bytes_max: usize) {
        self.cut(page(&self.rows, bytes_max).0.len());
    }

    /// What administrators get of a ranking that was gathered.
    #[must_use]
    pub fn listed(mut self) -> Self {
        self.rows.truncate(LISTED_MAX);
        self.rows.iter_mut().for_each(|row| row.rates = row.rates.map(|sum| sum.div_ceil(GATHERED_SECONDS)));
        Self { error: self.error.div_ceil(GATHERED_SECONDS), ..self }
    }
}

/// MANAGEMENT / TOP_BY. The reply is a [`Busiest`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TopRequest {
    /// The caller.
    pub identity: Identity,
    /// What the rows are.
    pub by: TopBy,
    /// Only the targets of these engines; none: all.
    pub ranks: Vec<u32>,
}

/// The busiest subjects of one kind.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Busiest {
    /// What targets have measured. All work of a mount or gateway counts for that client.
    pub measured: Ranking,
    /// What mounts and gateways say of their callers and files.
    pub reported: Ranking,
    /// `POOL/CONTAINER` for the containers of the rows, with labels where there are any.
    pub names: BTreeMap<(Uuid, Uuid), String>,
    /// Targets that are left out, because they did not answer.
    pub silent_targets: u32,
    /// Targets that are left out, because they have only begun to measure.
    pub measuring_targets: u32,
}

impl Busiest {
    /// Measured and reported rows, the busiest first.
    pub fn rows(&self) -> Vec<&Row> {
        let mut rows = Vec::from_iter(self.reported.rows.iter().chain(&self.measured.rows));
        rows.sort_by_key(|row| Reverse(row.rates.work()));
        rows
    }
}

/// OBJECT / REPORT: for whom and for what a client has worked. The reply is the selectors of the blocks that some of its callers match.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    /// The time in which that work was done.
    pub span_ms: u32,
    /// The busiest first, each with its counts.
    pub callers: Vec<(CallerName, Rates)>,
    /// The same for files.
    pub paths: Vec<(ClaimedPath, Rates)>,
}

impl Report {
    /// A target keeps so many callers, and so many paths.
    pub const KEPT: (usize, usize) = (8, 4);
    /// A client that works reports at least so often.
    pub const INTERVAL_MAX: Duration = Duration::from_secs(5);
    /// A report counts for so long, unless the next one replaces it.
    pub const VALID_FOR: Duration = Duration::from_secs(7);
}

/// The reply to MANAGEMENT / TOP.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Top {
    /// By the ID of the user who has opened the container, the busiest first.
    pub users: Vec<(u32, Rates)>,
    /// The busiest first.
    pub containers: Vec<BusyContainer>,
    /// Targets that are left out, because they did not answer.
    pub silent_targets: u32,
    /// Targets that are left out, because they have only begun to measure.
    pub measuring_targets: u32,
}

/// A container of [`Top`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct BusyContainer {
    /// Its pool.
    pub pool: Uuid,
    /// That pool's label.
    pub pool_label: Option<Label>,
    /// The container.
    pub container: Uuid,
    /// Its label.
    pub label: Option<Label>,
    /// The work of all its users.
    pub rates: Rates,
}

impl BusyContainer {
    /// `POOL/CONTAINER`, with labels where there are any.
    pub fn name(&self) -> String {
        let name =
            |label: &Option<Label>, uuid: Uuid| label.as_ref().map_or(uuid.to_string(), Label::to_string);
        format!("{}/{}", name(&self.pool_label, self.pool), name(&self.label, self.container))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invented_callers_leave_room_for_those_of_others() {
        let mut sums = Sums::default();
        (0..200).for_each(|uid| sums.add(Subject::User(uid), Some(7), Rates::new(1 << 40, 0, 0)));
        sums.add(Subject::User(1), Some(0), Rates::new(1000, 0, 0));
        assert_eq!(sums.ranked(0).listed().rows.last().map(|row| row.via), Some(Some(0)));
    }

    #[test]
    fn what_is_cut_off_is_within_the_error() {
        let work = |target: u32, uid: u32| u64::from((uid * 7 + target * 13) % 200);
        let of_target = |target| {
            let mut sums = Sums::default();
            (0..200).for_each(|uid| sums.add(Subject::User(uid), None, Rates::new(work(target, uid), 0, 0)));
            let mut ranking = sums.ranked(0);
            ranking.fit(200 + 40 * target as usize);
            ranking
        };
        let all = Ranking::of_all((0..16).map(of_target));
        for uid in 0..200 {
            let listed = all.rows.iter().find(|row| row.subject == Subject::User(uid));
            let (listed, real) =
                (listed.map_or(0, |row| row.rates.calls), (0..16).map(|at| work(at, uid)).sum());
            assert!((listed..=listed + all.error).contains(&real), "{uid}: {listed} of {real}");
        }
    }
}
