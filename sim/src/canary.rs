//! Bugs that are planted, to see that the checks notice them.

use daos_dsm_base::quota_canaries::{FORGOTTEN_LOAN, FREE_REMOVAL};
use daos_xstream::{
    Bug,
    Defect::{self, Listed},
};

use crate::violation::Rule;

/// A planted bug, and the rule that must notice it.
#[derive(Clone, Copy, Debug)]
pub struct Canary {
    /// Its name on the command line.
    pub name: &'static str,
    /// The bug.
    pub bug: Defect,
    /// The rule.
    pub rule: Rule,
    /// It takes several engines.
    pub cluster: bool,
}

/// All of them. Where each is planted: look for `planted(Bug::` in `dsm`, `dsr`, `vos` and here. Those of copies are in
/// `sim/tests/replicas/`: it takes two faults within a moment to see them.
pub const CANARIES: [Canary; 17] = [
    Canary { name: "early-flush", bug: Listed(Bug::EarlyFlush), rule: Rule::Durability, cluster: false },
    Canary { name: "skipped-discard", bug: Listed(Bug::SkippedDiscard), rule: Rule::Discard, cluster: false },
    Canary {
        name: "read-beyond-epoch",
        bug: Listed(Bug::ReadBeyondEpoch),
        rule: Rule::ReadEpoch,
        cluster: false,
    },
    Canary {
        name: "aggregated-in-use",
        bug: Listed(Bug::AggregatedInUse),
        rule: Rule::CommittedEpochs,
        cluster: false,
    },
    Canary { name: "unsettled-read", bug: Listed(Bug::UnsettledRead), rule: Rule::Settled, cluster: false },
    Canary { name: "forgotten-call", bug: Listed(Bug::ForgottenCall), rule: Rule::Once, cluster: false },
    Canary {
        name: "forgotten-decision",
        bug: Listed(Bug::ForgottenDecision),
        rule: Rule::Whole,
        cluster: false,
    },
    Canary { name: "forgotten-user", bug: Listed(Bug::ForgottenUser), rule: Rule::OpenFiles, cluster: false },
    Canary {
        name: "skipped-checksum",
        bug: Listed(Bug::SkippedChecksum),
        rule: Rule::Checksum,
        cluster: false,
    },
    Canary { name: "forgotten-split", bug: Listed(Bug::ForgottenSplit), rule: Rule::Growth, cluster: false },
    Canary { name: "forgotten-width", bug: Listed(Bug::ForgottenWidth), rule: Rule::Growth, cluster: false },
    Canary { name: "forgotten-limit", bug: Listed(Bug::ForgottenLimit), rule: Rule::Quota, cluster: false },
    Canary { name: "free-removal", bug: FREE_REMOVAL, rule: Rule::Quota, cluster: false },
    Canary { name: "forgotten-loan", bug: FORGOTTEN_LOAN, rule: Rule::Quota, cluster: false },
    Canary {
        name: "unchecked-commit",
        bug: Listed(Bug::UncheckedCommit),
        rule: Rule::Serializable,
        cluster: false,
    },
    Canary {
        name: "unchecked-read",
        bug: Listed(Bug::UncheckedRead),
        rule: Rule::Serializable,
        cluster: false,
    },
    Canary { name: "forgotten-time", bug: Listed(Bug::ForgottenTime), rule: Rule::Settled, cluster: true },
];
