//! The checks of which promises are made: what an administrator sees, and what lies on the disks.

use std::{collections::BTreeMap, time::Duration};

use daos_dsm::rpc::{notices::Notice, vpools::VpoolState};

use super::{
    Checked,
    cluster::{Cluster, WAIT_MAX},
    ensure,
};

/// How long a report or a repair that is due may take.
pub const SOON: Duration = Duration::from_secs(12);
/// An election and the end of a lease, with a second ballot. Waits for a missing replica are longer.
const FAILOVER_MAX: Duration = Duration::from_secs(8);
/// The kinds of events which say that a disk has gone back.
const ALARMS: [&str; 2] = ["WentBack", "MetadataWentBack"];

impl Cluster {
    /// Repeats a check until it holds.
    pub(super) fn within(&self, limit: Duration, check: impl Fn() -> Checked) -> Checked {
        let (end, mut pause_ms) = (self.sim.elapsed() + limit, 50);
        loop {
            match check() {
                Err(_) if self.sim.elapsed() < end => self.pass(pause_ms)?,
                result => return result,
            }
            pause_ms = 500.min(2 * pause_ms);
        }
    }

    /// Waits until the metadata knows of all writes so far. Floors are raised every five seconds.
    pub(super) fn await_floors(&self) -> Checked {
        self.await_writes()?;
        self.pass(5500)
    }

    /// Waits until every vpool has all its replicas in sync.
    pub(super) fn await_health(&self) -> Checked {
        // A start ends after the join, so the leader judges with all running incarnations.
        self.await_engines()?;
        self.within(WAIT_MAX, || {
            let vpools = self.vpools()?;
            let is_healthy = vpools.iter().all(|vpool| vpool.state == VpoolState::Healthy);
            ensure(is_healthy, || format!("the pool does not heal: {vpools:?} {:?}", self.faults()))
        })?;
        self.note("the pool is healthy");
        self.await_writes()
    }

    /// Starts all engines. The pool must heal, hold all writes, take more, and pass `dmg system check`.
    pub(super) fn check_recovery(&self) -> Checked {
        self.start_all()?;
        self.await_health()?;
        self.write()?;
        self.check_data()?;
        self.await_health()?;
        self.check_no_fault()
    }

    /// Kills an engine of a healthy pool with copies. The others must take over in time, with everything.
    pub(super) fn check_failover(&self, rank: usize) -> Checked {
        self.begin_writes()?;
        self.crash(rank);
        let begun = self.sim.elapsed();
        self.write()?;
        let took = self.sim.elapsed() - begun;
        ensure(took < FAILOVER_MAX, || format!("the failover of engine {rank} takes {took:?}"))?;
        self.check_data().map_err(|why| format!("after a failover, {why}"))
    }

    /// The files of an engine's replicas, without their stamps.
    pub(super) fn replica_files(&self, rank: usize) -> impl Iterator<Item = (String, u64)> {
        let files = self.node(rank).disk().files().into_iter();
        files.filter(|(path, _)| path.starts_with("vpools/") && path.matches('/').count() == 3)
    }

    pub(super) fn digests(&self, rank: usize) -> BTreeMap<String, Option<u32>> {
        self.replica_files(rank)
            .map(|(path, _)| (path.clone(), self.node(rank).disk().digest(&path)))
            .collect()
    }

    /// At rest, the replicas of a vpool are equal.
    pub(super) fn check_equal_replicas(&self) -> Checked {
        self.within(SOON, || {
            let mut first = BTreeMap::new();
            (0..self.engines.nodes.len()).flat_map(|rank| self.digests(rank)).try_for_each(
                |(path, digest)| {
                    let is_equal = *first.entry(path.clone()).or_insert(digest) == digest;
                    ensure(is_equal, || format!("the replicas of {path} differ"))
                },
            )
        })
    }

    /// Why `dmg system check` fails.
    pub(super) fn faults(&self) -> Checked<Vec<String>> {
        let findings = self.call("the check", async |service| service.findings().await)?;
        Ok(findings.into_iter().filter(|finding| finding.is_fault).map(|finding| finding.text).collect())
    }

    pub(super) fn check_no_fault(&self) -> Checked {
        let faults = self.faults()?;
        ensure(faults.is_empty(), || format!("the check fails: {faults:?}"))
    }

    pub(super) fn await_fault(&self, words: &str) -> Checked {
        self.within(SOON, || {
            let faults = self.faults()?;
            let is_said = faults.iter().any(|fault| fault.contains(words));
            ensure(is_said, || format!("the check does not say {words:?}, but {faults:?}"))
        })
    }

    fn events(&self) -> Checked<Vec<Notice>> {
        self.call("listing the events", async |service| service.notices().await)
    }

    pub(super) fn has_event(&self, kind: &str, rank: usize) -> Checked<bool> {
        Ok(self.events()?.iter().any(|event| event.kind == kind && event.rank as usize == rank))
    }

    pub(super) fn await_event(&self, kind: &str, rank: usize) -> Checked {
        self.within(SOON, || {
            ensure(self.has_event(kind, rank)?, || format!("no event {kind} names engine {rank}"))
        })
    }

    /// There is no event but alarms about disks that did go back, and those of the `expected` kinds.
    pub(super) fn check_no_false_alarm(&self, expected: &[&str]) -> Checked {
        self.events()?.iter().try_for_each(|event| {
            let is_true = ALARMS.contains(&&*event.kind) && self.engines.suspects[event.rank as usize].get();
            // Each crash may tear a frame.
            let is_true = is_true || event.kind == "DroppedFrame";
            ensure(is_true || expected.contains(&&*event.kind), || format!("a false alarm: {}", event.text))
        })
    }
}
