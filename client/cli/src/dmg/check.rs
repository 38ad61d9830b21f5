//! `dmg system check`: what users of such systems stumble over.

use std::{path::Path, process::Command};

use daos::{Client, Drain, Folding, MemberEntry, MemberState, PoolEntry, ReplicaState, TargetId, VpoolState};
use daos_xstream::{
    Clock, Env,
    rpc::{
        Status,
        system::{self, SystemInfo},
    },
};
use serde_json::json;

use super::{
    drives,
    health::{self, RedundantPool},
    telemetry,
};
use crate::{
    output::Answer,
    pools,
    system::{SystemArguments, TIMEOUT},
};

/// Keys and times of history rest on clocks that agree.
const CLOCKS_APART: u64 = 2_000;
const CLOCKS_TOO_FAR_APART: u64 = 30_000;

/// Looks at this machine, if it has an engine, and at the system, if one is reached. Also says whether nothing is wrong.
pub fn run(arguments: &SystemArguments, config: &Path) -> (Answer, bool) {
    let mut lines = Vec::new();
    if config.exists() {
        lines.extend(of_machine(config));
    }
    match arguments.connect() {
        Ok(client) => client.block_on(of_system(&client, &mut lines)),
        Err(failure) => lines.push(format!("wrong   no engine is reached: {}", failure.message)),
    }
    let is_fit = !lines.iter().any(|line| line.starts_with("wrong"));
    let findings: Vec<_> = lines.iter().filter_map(|line| line.split_once(' ')).collect();
    let findings = findings.iter().map(|(level, text)| json!({ "level": level, "text": text.trim_start() }));
    let response = json!({ "findings": findings.collect::<Vec<_>>(), "is_fit": is_fit });
    (Answer::new(response, lines.join("\n")), is_fit)
}

/// The findings about one pool that need an administrator. Other users are told none.
pub async fn faults_of_pool(client: &Client, name: &str) -> Vec<String> {
    let mut faults = client.findings().await.unwrap_or_default();
    faults.retain(|finding| finding.is_fault && finding.pool.is_some());
    if !faults.is_empty() {
        let pools = client.pool_list().await.unwrap_or_default();
        let uuid = pools.iter().find(|pool| health::name_of(pool) == name).map(|pool| pool.uuid);
        faults.retain(|finding| finding.pool == uuid.or(name.parse().ok()));
    }
    faults.into_iter().map(|finding| finding.text).collect()
}

/// What the engine's program says of the machine.
pub fn of_machine(config: &Path) -> Vec<String> {
    match Command::new("daos_engine").arg("--config").arg(config).arg("--check").output() {
        Ok(output) if output.stdout.is_empty() => {
            vec![format!("wrong   {}", String::from_utf8_lossy(&output.stderr).trim())]
        }
        Ok(output) => String::from_utf8_lossy(&output.stdout).lines().map(str::to_owned).collect(),
        Err(error) => vec![format!("careful {}: daos_engine cannot check it: {error}", config.display())],
    }
}

async fn of_system(client: &Client, lines: &mut Vec<String>) {
    let members = client.members().await;
    let all = || members.iter().flat_map(|all| &all.members);
    let mut engines = Vec::new();
    for engine in 0..client.engine_count() {
        let rank = client.rank_of(engine);
        if all().any(|member| {
            member.rank == rank
                && member.replica == ReplicaState::None
                && matches!(member.drain, Some(Drain::Done { .. }))
        }) {
            lines.push(format!("ok      engine {rank} is drained"));
            continue;
        }
        match client.system_call_to(engine, system::QUERY, &[], TIMEOUT).await {
            Ok(body) => match postcard::from_bytes::<SystemInfo>(&body) {
                Ok(info) => engines.push((engine, info)),
                Err(_) => lines.push(format!("wrong   engine {rank} has another version than this program; install the same one everywhere")),
            },
            Err(error) => lines.push(format!("wrong   engine {rank} does not answer; look at its node and its log, and start it ({error})")),
        }
    }
    let mut differ = |what: &str, of: fn(&SystemInfo) -> String| {
        let mut kinds: Vec<_> = engines.iter().map(|(_, info)| of(info)).collect();
        kinds.sort_unstable();
        kinds.dedup();
        match &kinds[..] {
            [] => {}
            [one] => lines.push(format!("ok      {what}: {one}")),
            _ => lines.push(format!("careful engines differ in {what}: {}", kinds.join(", "))),
        }
    };
    differ("version", |info| info.version.clone());
    differ("targets", |info| info.targets.to_string());
    for (engine, info) in &engines {
        lines.extend(clock_of(client, *engine, info.rank).await);
    }
    for pool in client.pool_list().await.unwrap_or_default() {
        let name = health::name_of(&pool);
        if let Ok(members) = &members {
            lines.extend(of_vpools(client, &pool, &members.members).await);
        }
        if let (Ok(summary), Ok(tiers)) = (client.pool_summary(&name).await, client.pool_tiers(&name).await) {
            let per_target =
                client.pool_redundancy(&name).await.ok().flatten().map_or(1, |own| own.vpools_per_target);
            let ids = summary.space.iter().map(|space| TargetId { rank: space.rank, index: space.index });
            let folding = Folding::of(ids, per_target.into());
            let warning = pools::fullest(&summary.space, tiers, |id| folding.target_of(id));
            lines.extend(warning.map(|text| format!("careful pool {name}: {text}")));
        }
    }
    for cache in client.cache_query().await.unwrap_or_default().iter().filter(|cache| cache.damaged_pages > 0)
    {
        lines.push(format!(
            "wrong   engine {}, target {}: damaged pages: {}; check the device, and see \"A damaged page\" in docs/recovery.md",
            cache.rank, cache.index, cache.damaged_pages
        ));
    }
    match members {
        Ok(members) => {
            match client.findings().await {
                Ok(findings) => lines.extend(findings.iter().map(|finding| {
                    format!("{:7} {}", if finding.is_fault { "wrong" } else { "careful" }, finding.text)
                })),
                Err(error) => lines
                    .push(format!("wrong   the services do not give their findings; check again ({error})")),
            }
            lines.extend(drives::check(client, &members.members).await);
            let away: Vec<_> =
                members.members.iter().filter(|member| member.state != MemberState::Joined).collect();
            if away.is_empty() {
                lines.push(format!("ok      ranks that are served: {}, all of them", members.members.len()));
            }
            lines.extend(away.iter().map(|member| {
                format!("wrong   engine {}: {}; dmg system events says more", member.rank, member.state)
            }));
        }
        Err(error) if error.status() == Status::NOT_FORMATTED.0 => lines.push(format!("wrong   {error}")),
        Err(error) => lines.push(format!(
            "wrong   the services do not answer; start most engines of mgmt_svc_replicas ({error})"
        )),
    }
}

/// Whether a pool has all its data and, if it has a table, all its replicas.
async fn of_vpools(client: &Client, pool: &PoolEntry, members: &[MemberEntry]) -> Vec<String> {
    let name = health::name_of(pool);
    let wrong =
        |alarms: Vec<String>| alarms.iter().map(|alarm| format!("wrong   {alarm}")).collect::<Vec<_>>();
    let pool = match RedundantPool::of(client, pool, members).await {
        Ok(Some(pool)) => pool,
        Ok(None) => {
            return wrong(health::alarms(&name, &client.pool_vpools(&name).await.unwrap_or_default()));
        }
        Err(failure) => {
            return vec![format!("careful pool {name}: its replicas are not known: {}", failure.message)];
        }
    };
    let mut lines = wrong(health::alarms(&name, &pool.vpools));
    let tolerance = pool.tolerance(members);
    let (rd_fac, progress) = (pool.properties.rd_fac, pool.progress());
    if pool.health.count(VpoolState::Degraded) + pool.health.count(VpoolState::Repairing) > 0 {
        lines.push(format!(
            "careful pool {name} lacks replicas: {} of its {}s may fail (rd_fac {rd_fac}; {progress}); see dmg pool rebuild status {name}",
            tolerance.may_fail(), pool.unit()
        ));
    } else if tolerance.replicas < pool.health.may_fail.min(rd_fac.into()) && !pool.domains.shared.is_empty()
    {
        lines.push(format!(
            "careful pool {name} has replicas that share a fault domain; for rd_fac {rd_fac} it needs room in {} of them",
            pool.replicas()
        ));
    } else if lines.is_empty() {
        lines.push(format!("ok      pool {name} has the replicas for rd_fac {rd_fac} ({progress})"));
    }
    if pool.properties.is_rebuild_stopped {
        lines.push(format!(
            "careful pool {name} is not repaired after a failure; dmg pool rebuild start {name} ends that"
        ));
    }
    lines
}

/// How far an engine's clock is from this machine's.
async fn clock_of(client: &Client, engine: usize, rank: u32) -> Option<String> {
    let text = telemetry(client, engine).await.ok()?;
    let theirs = text.lines().find_map(|line| {
        line.strip_prefix("engine_clock_milliseconds{")?.rsplit_once(' ')?.1.parse::<u64>().ok()
    })?;
    let apart = theirs.abs_diff(client.env().clock().wall().0 / 1_000_000);
    let line = format!("the clock of engine {rank} is {:.1} s from this machine's", apart as f64 / 1000.0);
    Some(match apart {
        0..CLOCKS_APART => format!("ok      the clock of engine {rank} agrees with this machine's"),
        CLOCKS_APART..CLOCKS_TOO_FAR_APART => {
            format!("careful {line}: let chrony or systemd-timesyncd set both")
        }
        _ => format!("wrong   {line}: keys may be refused; let chrony or systemd-timesyncd set both"),
    })
}
