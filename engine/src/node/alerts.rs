//! The rules of `engine/package/alerts.yml` that need an engine's own metrics, for `dmg system check`.

use std::{cell::RefCell, collections::VecDeque, rc::Rc, time::Duration};

use daos_dsm::rpc::{cells::CellState, node::Vitals, notices::Finding};
use daos_dsm_control::{MirrorLag, SystemUsage};
use daos_xstream::{
    Class, Clock, Env, Spawn,
    rpc::system::SystemInfo,
    telemetry::{Durations, Registry},
};

use crate::fabric::NodeEnv;

const MINUTE: Duration = Duration::from_secs(60);
/// Calls are judged over so many minutes, if there were enough of them.
const CALL_MINUTES: usize = 10;
const CALLS_MIN: u64 = 100;
const SLOW: Duration = Duration::from_millis(500);
/// A repair of cells is stuck after so many minutes without progress.
const STUCK_MINUTES: usize = 30;
const MIRRORS_NAMED: usize = 3;

/// The engine's totals at one moment.
#[derive(Clone, Copy, Default)]
struct Sample {
    calls: u64,
    failed: u64,
    object_calls: Durations,
    /// Empty unless the engine leads.
    cells: CellState,
}

pub(super) struct Alerts {
    env: NodeEnv,
    registry: Registry,
    /// One for each minute, the newest first.
    samples: RefCell<VecDeque<Sample>>,
}

impl Alerts {
    /// Follows the metrics from now on. For the first xstream.
    pub fn start(env: &NodeEnv, registry: &Registry) -> Rc<Self> {
        let alerts =
            Rc::new(Self { env: env.clone(), registry: registry.clone(), samples: RefCell::default() });
        let own = alerts.clone();
        env.scheduler().spawn(Class::Background, "sample for alerts", async move {
            loop {
                own.env.clock().sleep_until(own.env.clock().now() + MINUTE).await;
                own.samples.borrow_mut().push_front(own.sample());
                own.samples.borrow_mut().truncate(STUCK_MINUTES + 1);
            }
        });
        alerts
    }

    fn sample(&self) -> Sample {
        Sample {
            calls: self.registry.sum("engine_rpc_requests_total"),
            failed: self.registry.sum("engine_operations_failed_total"),
            object_calls: self.registry.durations("engine_operations_seconds", "module", "object"),
            cells: SystemUsage::of(&self.env).cells,
        }
    }

    pub fn vitals(&self, SystemInfo { rank, version, targets, .. }: SystemInfo) -> Vitals {
        let mut vitals = Vitals::default();
        (vitals.version, vitals.targets) = (version, targets);
        vitals.wall_ms = self.env.clock().wall().0 / 1_000_000;
        vitals.damaged_vpools = self.registry.sum("engine_scrub_damaged_pools");
        vitals.findings = trends(rank, &self.sample(), &self.samples.borrow());
        let [open, limit] =
            ["engine_descriptors_open", "engine_descriptors_limit"].map(|name| self.registry.sum(name));
        // Alert: `DaosFilesRunOut`
        if limit > 0 && open > limit - limit / 10 {
            vitals.findings.push(Finding::fault(&format!(
                "engine {rank} has {open} of {limit} files open, and will refuse new clients; raise LimitNOFILE= in its unit"
            )));
        }
        // Alert: `DaosAuditLogFails`
        if self.registry.sum("engine_audit_failing") > 0 {
            vitals.findings.push(Finding::fault(&format!(
                "engine {rank} cannot write its audit log; make room in its folder before it stops, and see its log"
            )));
        }
        vitals.findings.extend(lagging(MirrorLag::all(&self.env)));
        vitals
    }
}

/// What has been wrong for a while. Applications can cause failing and slow calls, so these are warnings.
fn trends(rank: u32, now: &Sample, earlier: &VecDeque<Sample>) -> Vec<Finding> {
    let mut found = Vec::new();
    if let Some(then) = earlier.get(CALL_MINUTES) {
        let (calls, failed) = (now.calls.saturating_sub(then.calls), now.failed.saturating_sub(then.failed));
        // Alert: `DaosCallsFail`
        if calls >= CALLS_MIN && failed > calls / 10 {
            found.push(Finding::warning(&format!(
                "engine {rank} has refused {failed} of {calls} calls in {CALL_MINUTES} minutes; see its log"
            )));
        }
        let took = now.object_calls.since(&then.object_calls);
        // Alert: `DaosSlowCalls`
        if took.count() >= CALLS_MIN && took.percentile(99) > Some(SLOW) {
            found.push(Finding::warning(&format!(
                "one of a hundred calls to engine {rank} takes over {SLOW:?}; its page lists the slowest. Look at its disk"
            )));
        }
    }
    let is_no_better = |then: &Sample| {
        (1..=now.cells.degraded_bytes).contains(&then.cells.degraded_bytes)
            && then.cells.repaired_bytes == now.cells.repaired_bytes
    };
    // Alert: `DaosEncodedDataDegraded`
    if earlier.len() > STUCK_MINUTES && earlier.iter().all(is_no_better) {
        found.push(Finding::fault(&format!(
            "the repair of encoded data has stood still for {STUCK_MINUTES} minutes; it may lack engines, fault domains or room: see dmg pool rebuild status"
        )));
    }
    found
}

fn lagging(mut mirrors: Vec<MirrorLag>) -> Option<Finding> {
    mirrors.retain(|mirror| mirror.lag_seconds > mirror.every_seconds.saturating_mul(3).saturating_add(300));
    let named = mirrors
        .iter()
        .take(MIRRORS_NAMED)
        .map(|mirror| format!("{} by {} minutes", mirror.name, mirror.lag_seconds / 60));
    // Alert: `DaosMirrorLags`
    (!mirrors.is_empty()).then(|| {
        Finding::fault(&format!(
            "copies that are behind their source: {} ({}); see whether their mirrors run. If a source is lost, use daos container promote",
            mirrors.len(),
            Vec::from_iter(named).join(", ")
        ))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_repair_is_stuck_only_after_a_long_time_without_progress() {
        let sample = |degraded_bytes| Sample {
            cells: CellState { degraded_bytes, ..CellState::default() },
            ..Sample::default()
        };
        let count = |then, now, minutes| trends(0, &sample(now), &vec![sample(then); minutes].into()).len();
        assert_eq!(
            [count(9, 9, 31), count(9, 9, 30), count(9, 8, 31), count(0, 9, 31), count(0, 0, 31)],
            [1, 0, 0, 0, 0]
        );
    }

    #[test]
    fn a_mirror_may_miss_three_rounds_and_five_minutes() {
        let found = |lag_seconds| {
            lagging(vec![MirrorLag { name: "tank/copy".into(), lag_seconds, every_seconds: 60 }])
        };
        assert!(
            found(480).is_none() && found(481).is_some_and(|found| found.text.contains("tank/copy by 8"))
        );
    }
}
