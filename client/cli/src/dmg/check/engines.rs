//! The engines in `dmg system check`. Those of `daos.json` are asked directly, and all that have joined through the leader.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use daos::{MemberEntry, MemberState, Vitals};
use daos_program::output::Failure;
use daos_xstream::{
    Clock, Env, both, join_all,
    rpc::{
        Status,
        system::{self, SystemInfo},
    },
};

use super::{AT_ONCE, Check, line, rules};
use crate::dmg::telemetry;

/// How long one engine may be silent.
const SILENCE_MAX: Duration = Duration::from_secs(6);
/// Keys and times of history rest on clocks that agree.
const CLOCKS_APART: u64 = 2_000;
const CLOCKS_TOO_FAR_APART: u64 = 30_000;

/// What is compared between engines.
pub struct Facts {
    version: String,
    targets: u32,
    /// The least distance of its clock from this machine's.
    apart_ms: Option<u64>,
}

/// What was heard of an engine on one way.
pub struct Report {
    rank: u32,
    /// `None`: it does not report them.
    facts: Result<Option<Facts>, Failure>,
    lines: Vec<String>,
}

impl Check<'_> {
    fn wall_ms(self) -> u64 {
        self.client.env().clock().wall().0 / 1_000_000
    }

    /// How far a clock is off that was read between `asked_ms` and now.
    fn apart_ms(self, asked_ms: u64, theirs_ms: u64) -> u64 {
        asked_ms.saturating_sub(theirs_ms).max(theirs_ms.saturating_sub(self.wall_ms()))
    }

    /// Asks the engines of `daos.json`. That needs no leader.
    pub(super) async fn probes(self) -> Vec<Report> {
        let probe = async |engine| Report {
            rank: self.client.rank_of(engine),
            facts: self.within(SILENCE_MAX).probe(engine).await.map(Some),
            lines: Vec::new(),
        };
        join_all((0..self.client.engine_count()).map(&probe)).await
    }

    async fn probe(self, engine: usize) -> Result<Facts, Failure> {
        let body = self.ask(self.client.system_call_to(engine, system::QUERY, &[], SILENCE_MAX)).await?;
        let SystemInfo { version, targets, .. } = postcard::from_bytes(&body).map_err(|_| {
            Failure::new(
                Status::BAD_PROTOCOL.0,
                "it has another version than this program; install the same one everywhere",
            )
        })?;
        let asked_ms = self.wall_ms();
        let metrics = self.ask(telemetry(self.client, engine)).await.unwrap_or_default();
        let theirs_ms = metrics.lines().find_map(|line| {
            line.strip_prefix("engine_clock_milliseconds{")?.rsplit_once(' ')?.1.parse().ok()
        });
        Ok(Facts {
            version,
            targets,
            apart_ms: theirs_ms.map(|theirs_ms| self.apart_ms(asked_ms, theirs_ms)),
        })
    }

    /// Asks all engines that have joined.
    pub(super) async fn reports(self, members: &[MemberEntry]) -> Vec<Report> {
        let joined = members.iter().filter(|member| member.state == MemberState::Joined);
        let ranks: Vec<u32> = joined.map(|member| member.rank).collect();
        let all = async {
            let mut all = Vec::new();
            for some in ranks.chunks(AT_ONCE) {
                all.extend(join_all(some.iter().map(|rank| self.within(SILENCE_MAX).report(*rank))).await);
            }
            all
        };
        // The caches only say where the damage is that an engine reports.
        let (mut all, caches) = both(all, self.within(SILENCE_MAX).ask(self.client.cache_query())).await;
        for cache in caches.iter().flatten().filter(|cache| cache.damaged_pages > 0) {
            let Ok(place) = ranks.binary_search(&cache.rank) else { continue };
            let (report, may_be_damaged) = &mut all[place];
            let text = format!(
                "engine {}, target {}: damaged pages: {}; check the device, and see \"A damaged page\" in docs/recovery.md",
                cache.rank, cache.index, cache.damaged_pages
            );
            // This count outlasts the damaged pool.
            report.lines.push(if *may_be_damaged { rules::DAMAGE } else { rules::PAST_DAMAGE }.line(text));
        }
        all.into_iter().map(|(report, _)| report).collect()
    }

    /// Also says whether the engine may have damaged data now.
    async fn report(self, rank: u32) -> (Report, bool) {
        let asked_ms = self.wall_ms();
        let Vitals { version, targets, wall_ms, damaged_vpools, findings, .. } =
            match self.ask(self.client.vitals(rank)).await {
                Ok(Some(vitals)) => vitals,
                Ok(None) => {
                    let lines = vec![rules::ENGINES_DIFFER.line(format!(
                        "engine {rank} is checked only in part: it does not report its health; see its log"
                    ))];
                    return (Report { rank, facts: Ok(None), lines }, true);
                }
                Err(failure) => return (Report { rank, facts: Err(failure), lines: Vec::new() }, true),
            };
        let mut lines: Vec<_> = findings.iter().map(line).collect();
        if damaged_vpools > 0 {
            lines.push(rules::DAMAGE.line(format!(
                "engine {rank} has damaged data in {damaged_vpools} of its vpools; its log names them, and daos filesystem verify the files. Check the device"
            )));
        }
        let facts = Facts { version, targets, apart_ms: Some(self.apart_ms(asked_ms, wall_ms)) };
        (Report { rank, facts: Ok(Some(facts)), lines }, damaged_vpools > 0)
    }
}

/// The lines about all engines. `members` is empty if the services do not answer.
pub fn judge(probes: Vec<Report>, reports: Vec<Report>, members: &[MemberEntry]) -> Vec<String> {
    let (retired, needed): (Vec<_>, Vec<_>) = members.iter().partition(|member| member.is_retired());
    let mut lines: Vec<_> =
        retired.iter().map(|member| format!("ok      engine {} is drained", member.rank)).collect();
    let ranks: BTreeSet<u32> = needed.iter().map(|member| member.rank).collect();
    let (mut known, mut silent) = (BTreeMap::new(), BTreeSet::new());
    for Report { rank, facts, lines: found } in probes.into_iter().chain(reports) {
        // An old `daos.json` may list an engine that has left.
        if !members.is_empty() && !ranks.contains(&rank) {
            continue;
        }
        lines.extend(found);
        match facts {
            Ok(facts) => known.extend(facts.map(|facts| (rank, facts))),
            Err(Failure { message, .. }) => lines.extend(silent.insert(rank).then(|| {
                rules::ENGINE_OUT.line(format!(
                    "engine {rank} does not answer; look at its node and its log, and start it ({message})"
                ))
            })),
        }
    }
    lines.extend(compare("version", known.values().map(|facts| facts.version.clone()).collect()));
    lines.extend(compare("targets", known.values().map(|facts| facts.targets.to_string()).collect()));
    lines.extend(known.iter().filter_map(|(rank, facts)| Some(clock(*rank, facts.apart_ms?))));
    let away: Vec<_> = needed.iter().filter(|member| member.state != MemberState::Joined).collect();
    if away.is_empty() && silent.is_empty() && !members.is_empty() {
        lines.push(format!("ok      ranks that are served: {}, all of them", needed.len()));
    }
    lines.extend(away.iter().map(|MemberEntry { rank, state, .. }| {
        match state {
            MemberState::Awaited => rules::ENGINE_OUT
                .line(format!("engine {rank}: {state}, or dmg system remove {rank} takes it out for good")),
            _ => rules::ENGINE_OUT.line(format!("engine {rank}: {state}; dmg system events says more")),
        }
    }));
    lines
}

fn compare(what: &str, kinds: BTreeSet<String>) -> Option<String> {
    match &Vec::from_iter(kinds)[..] {
        [] => None,
        [one] => Some(format!("ok      {what}: {one}")),
        kinds => Some(rules::ENGINES_DIFFER.line(format!("engines differ in {what}: {}", kinds.join(", ")))),
    }
}

fn clock(rank: u32, apart_ms: u64) -> String {
    let line = format!("the clock of engine {rank} is {:.1} s from this machine's", apart_ms as f64 / 1000.0);
    match apart_ms {
        0..CLOCKS_APART => format!("ok      the clock of engine {rank} agrees with this machine's"),
        CLOCKS_APART..CLOCKS_TOO_FAR_APART => {
            rules::CLOCK_OFF.line(format!("{line}: let chrony or systemd-timesyncd set both"))
        }
        _ => rules::CLOCK_FAR_OFF
            .line(format!("{line}: keys may be refused; let chrony or systemd-timesyncd set both")),
    }
}
