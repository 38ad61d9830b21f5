//! ENGINE / GATHER: figures of all engines, summed on their way to the leader.
//!
//! # Invariant
//!
//! * A [`Gathered`] fits into one message, of however many engines it is.

use std::{cmp::Reverse, collections::BTreeMap};

use daos_xstream::Address;
use serde::{Deserialize, Serialize};

use super::{
    clients::Claim,
    control::page,
    top::{Ranking, TopBy},
};

/// The slowest of one kind that are kept.
const SLOWEST_MAX: usize = 8;
/// A histogram has so many classes for each doubling.
const CLASSES_PER_OCTAVE: f64 = 4.0;

/// What the engines are asked.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Inquiry {
    /// What is busiest.
    Load {
        /// What the rows are.
        by: TopBy,
        /// The users whose clients are believed about their callers; `None`: all.
        administrators: Option<Vec<u32>>,
    },
    /// How fast links and drives are. Each engine then times its link to its [peer](Stop::peer), for a later answer.
    Speeds,
}

/// An engine that is asked.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stop {
    /// Its rank.
    pub rank: u32,
    /// Those of its first target.
    pub addresses: Vec<Address>,
    /// Rank and address of the engine by which it shall time its link.
    pub peer: Option<(u32, Address)>,
}

/// The request. The reply is a [`Gathered`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Gather {
    /// The question.
    pub inquiry: Inquiry,
    /// The [peer](Stop::peer) of the engine that gets this.
    pub peer: Option<(u32, Address)>,
    /// The further engines that it shall ask.
    pub others: Vec<Stop>,
}

/// Things whose speeds can be compared.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Kind {
    /// The links of engines.
    Link,
    /// One operation, such as `write`, on the drives of one class and one set of roles.
    Drive {
        /// Their class and roles.
        class: Claim,
        /// The operation.
        operation: Claim,
    },
}

/// The speed of one link or drive.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Timing {
    /// Its engine.
    pub rank: u32,
    /// The path of a drive.
    pub path: Claim,
    /// How long an operation takes.
    pub micros: u64,
    /// Bytes that it moves in a second.
    pub bytes_per_second: u64,
}

/// How many numbers there are of each size.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Histogram(BTreeMap<u16, u32>);

impl Histogram {
    fn add(&mut self, number: u64) {
        *self.0.entry(((number.max(1) as f64).log2() * CLASSES_PER_OCTAVE).round() as u16).or_default() += 1;
    }

    fn merge(&mut self, other: Self) {
        other.0.into_iter().for_each(|(class, count)| *self.0.entry(class).or_default() += count);
    }

    /// How many numbers it has.
    pub fn count(&self) -> u32 {
        self.0.values().sum()
    }

    /// The median, to a tenth. Of two numbers it is the smaller.
    pub fn median(&self) -> u64 {
        let (half, mut seen) = (self.count().div_ceil(2), 0);
        let class = self.0.iter().find(|(_, count)| {
            seen += **count;
            seen >= half
        });
        class.map_or(0, |(class, _)| (f64::from(*class) / CLASSES_PER_OCTAVE).exp2() as u64)
    }
}

/// The speeds of all things of one [`Kind`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Spread {
    /// Of all [`Timing::micros`].
    pub micros: Histogram,
    /// Of all [`Timing::bytes_per_second`].
    pub bytes_per_second: Histogram,
    /// The slowest first.
    pub slowest: Vec<Timing>,
}

impl Spread {
    /// Counts one more.
    pub fn add(&mut self, timing: Timing) {
        self.micros.add(timing.micros);
        self.bytes_per_second.add(timing.bytes_per_second);
        self.keep([timing]);
    }

    fn keep(&mut self, timings: impl IntoIterator<Item = Timing>) {
        self.slowest.extend(timings);
        self.slowest.sort_by_key(|timing| Reverse(timing.micros));
        self.slowest.truncate(SLOWEST_MAX);
    }
}

/// The answers of some targets to an [`Inquiry`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Gathered {
    /// Targets that have answered.
    pub targets: u32,
    /// Those of them whose measurement has only begun.
    pub measuring_targets: u32,
    /// The load that they have measured.
    pub measured: Ranking,
    /// The load that their clients have reported.
    pub reported: Ranking,
    /// The speeds of their engines.
    pub speeds: BTreeMap<Kind, Spread>,
}

impl Gathered {
    /// The sum of some.
    pub fn of_all(parts: impl IntoIterator<Item = Self>) -> Self {
        let (mut sum, mut measured, mut reported) = (Self::default(), Vec::new(), Vec::new());
        for part in parts {
            sum.targets += part.targets;
            sum.measuring_targets += part.measuring_targets;
            measured.push(part.measured);
            reported.push(part.reported);
            for (kind, Spread { micros, bytes_per_second, slowest }) in part.speeds {
                let spread = sum.speeds.entry(kind).or_default();
                spread.micros.merge(micros);
                spread.bytes_per_second.merge(bytes_per_second);
                spread.keep(slowest);
            }
        }
        let [measured, reported] = [measured, reported].map(|parts| Ranking::of_all(parts.into_iter()));
        Self { measured, reported, ..sum }
    }

    /// The part that fits into a message of so many bytes. An answer has rankings or speeds, and never both.
    #[must_use]
    pub fn fitted(mut self, bytes_max: usize) -> Self {
        self.measured.fit(bytes_max / 8 * 5);
        self.reported.fit(bytes_max / 8 * 3);
        Self { speeds: page(self.speeds, bytes_max).0.into_iter().collect(), ..self }
    }
}
