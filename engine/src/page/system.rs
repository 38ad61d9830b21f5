//! What the page says of the system: asked as `dmg` asks, by a client of its own.
//!
//! The client is there while somebody looks. So the page costs nothing when nobody does, and takes nothing from the engine's cores but what a
//! client would.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

use daos::{
    Client, DaosError, Drain, Finding, Machines, MemberState, Members, PoolEntry, PoolHealth, PoolProperties,
    PoolSummary, TargetSpace, Tiers, Tolerance, VpoolState,
    clients::{Row, Subject, TopBy},
};
use daos_dsm::rpc::cells::CellState;
use daos_types::{show_size, text::escape};
use daos_xstream::{Clock, Env, both, join_all, timeout};
use serde_json::{Value, json};

/// How old an answer may be.
const INTERVAL: Duration = Duration::from_secs(4);
/// For so long after the last question the next one is prepared for.
const IDLE: Duration = Duration::from_secs(30);
/// How long an answer of the services may take.
const PATIENCE: Duration = Duration::from_secs(3);
/// How long somebody waits for the first answer.
const FIRST: Duration = Duration::from_millis(1500);
/// Only the first pools are asked for their space.
const POOLS_ASKED: usize = 50;
const EVENTS: usize = 20;
const BUSIEST: usize = 5;
/// Engines in the balance of a pool.
const ENGINES_LISTED: usize = 20;
/// Problems that differ only in their numbers.
const ALIKE_LISTED: usize = 3;

/// Asks the services while somebody looks.
#[derive(Clone)]
pub struct SystemView(Arc<Inner>);

struct Inner {
    directory: PathBuf,
    state: Mutex<State>,
    answered: Condvar,
}

#[derive(Default)]
struct State {
    answer: Option<Value>,
    /// When somebody last looked.
    looked: Option<Instant>,
    /// A thread looks after the answer.
    is_asking: bool,
}

impl SystemView {
    /// Of the system whose engine has its addresses in `directory`.
    pub fn new(directory: &Path) -> Self {
        let (state, answered) = (Mutex::default(), Condvar::new());
        Self(Arc::new(Inner { directory: directory.to_owned(), state, answered }))
    }

    /// The newest answer. `None`: the first one is not there yet.
    #[allow(clippy::disallowed_methods, reason = "threads that touch no service")]
    pub fn latest(&self) -> Option<Value> {
        let mut state = self.locked();
        state.looked = Some(Instant::now());
        if !state.is_asking {
            state.is_asking = true;
            let view = self.clone();
            if std::thread::Builder::new().name("page".into()).spawn(move || view.ask()).is_err() {
                state.is_asking = false;
            }
        }
        let is_missing = |state: &mut State| state.answer.is_none() && state.is_asking;
        let waited = self.0.answered.wait_timeout_while(state, FIRST, is_missing);
        waited.unwrap_or_else(PoisonError::into_inner).0.answer.clone()
    }

    /// Keeps the answer new until nobody looks any more.
    #[allow(clippy::disallowed_methods, reason = "a thread that touches no service")]
    fn ask(&self) {
        // However this thread ends, the next one who looks has another one started, and wants to know how it is then.
        let _ends = Ends(self);
        let mut client = None;
        loop {
            let answer = self.answer(&mut client);
            let mut state = self.locked();
            state.answer = Some(answer);
            self.0.answered.notify_all();
            if state.looked.is_none_or(|looked| looked.elapsed() > IDLE) {
                return;
            }
            drop(state);
            std::thread::sleep(INTERVAL);
        }
    }

    fn answer(&self, client: &mut Option<Client>) -> Value {
        // The page itself says that the services do not answer.
        daos::set_warning_handler(|text| tracing::debug!("{text}"));
        let connected = client.take().map_or_else(|| Client::connect(&self.0.directory), Ok);
        let asked = connected.and_then(|connected| {
            let answer = connected.block_on(overview(&connected))?;
            // One that got no answer is given up: the engine may have other addresses now.
            *client = Some(connected);
            Ok(answer)
        });
        asked.unwrap_or_else(|error| json!({ "error": escape(&error.to_string()) }))
    }

    fn locked(&self) -> MutexGuard<'_, State> {
        self.0.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Forgets the answer when nobody looks after it any more.
struct Ends<'a>(&'a SystemView);

impl Drop for Ends<'_> {
    fn drop(&mut self) {
        *self.0.locked() = State::default();
    }
}

async fn overview(client: &Client) -> Result<Value, DaosError> {
    let clock = client.env().clock();
    let end = clock.now() + PATIENCE;
    let all = async {
        let members = client.members().await?;
        // A leader of the last release has no such procedure.
        let machines = client.machines().await.unwrap_or_default();
        let mut events = newest_events(client).await?;
        let pools = client.pool_list().await?;
        let asked = pools.iter().take(POOLS_ASKED).map(|pool| {
            let name = pool.uuid.to_string();
            // What one pool does not say keeps nobody from the others.
            async move {
                let ask = async {
                    Some((client.pool_summary(&name).await.ok()?, client.pool_tiers(&name).await.ok()?))
                };
                timeout(clock, end, ask).await.ok()?
            }
        });
        let healths = pools
            .iter()
            .take(POOLS_ASKED)
            .map(async |pool| timeout(clock, end, replicas_of(client, pool, &members)).await.ok()?);
        let top = timeout(
            clock,
            end,
            join_all([TopBy::User, TopBy::Job, TopBy::Container].map(|by| busiest(client, by))),
        );
        let others = both(timeout(clock, end, client.findings()), top);
        let ((summaries, replicas), (findings, top)) =
            both(both(join_all(asked), join_all(healths)), others).await;
        let unknown = || vec![Finding::warning("the system's checks do not answer; run dmg system check")];
        let findings = findings.ok().and_then(Result::ok).unwrap_or_else(unknown);
        let faulty: Vec<_> = pools
            .iter()
            .map(|pool| findings.iter().any(|finding| finding.is_fault && finding.pool == Some(pool.uuid)))
            .collect();
        let found = findings.iter().map(|finding| json!({ "text": finding.text, "advice": "" }));
        let mut problems: Vec<_> = found.chain(problems(&members)).collect();
        for (pool, replicas) in pools.iter().zip(&replicas) {
            problems.extend(replicas.iter().flat_map(|replicas| replicas.problems(&name_of(pool))));
        }
        let mut problems = grouped(problems);
        for line in problems.iter_mut().chain(&mut events) {
            line["text"] = machines.added_to(line["text"].as_str().unwrap_or_default()).into();
        }
        let rest = std::iter::repeat(None);
        let mut pools: Vec<_> = pools
            .iter()
            .zip(summaries.into_iter().chain(rest))
            .map(|(pool, summary)| shown(pool, summary))
            .collect();
        for (pool, replicas) in pools.iter_mut().zip(&replicas) {
            pool["vpools"] = replicas.as_ref().map_or(Value::Null, Replicas::shown);
        }
        for (pool, has_fault) in pools.iter_mut().zip(faulty) {
            pool["has_fault"] = has_fault.into();
        }
        let busiest = match top.as_deref() {
            Ok([Some(users), Some(jobs), Some(containers)]) => {
                json!({ "users": users, "jobs": jobs, "containers": containers })
            }
            _ => Value::Null,
        };
        Ok(json!({
            "engines": engines(&members, &machines), "pools": pools, "events": events,
            "problems": problems, "busiest": busiest,
        }))
    };
    match timeout(clock, end + PATIENCE, all).await {
        Ok(answer) => answer,
        Err(_) => Ok(
            json!({ "error": "the services of the system do not answer; its engines may be choosing who leads them" }),
        ),
    }
}

/// The last lines of `dmg system events`, the newest first.
async fn newest_events(client: &Client) -> Result<Vec<Value>, DaosError> {
    let mut all = BTreeMap::new();
    for event in client.events().await? {
        let line = json!({ "at_ms": event.at_ms, "text": event.to_string(), "advice": event.advice() });
        all.insert((event.number, event.at_ms), line);
    }
    for notice in client.notices().await? {
        all.insert(
            (notice.number, notice.at_ms),
            json!({ "at_ms": notice.at_ms, "text": notice.text, "advice": null }),
        );
    }
    Ok(all.into_values().rev().take(EVENTS).collect())
}

/// The first rows of one kind. The callers of mounts and gateways have rows of their own.
async fn busiest(client: &Client, by: TopBy) -> Option<Vec<Value>> {
    let busiest = client.system_top_by(by, &[]).await.ok()?;
    let shown = |row: &Row| {
        let name = match &row.subject {
            Subject::User(uid) => format!("User {uid}"),
            Subject::Job(uid, job) => format!("Job {} of user {uid}", job.as_ref()?),
            other => busiest.names.get(&other.container()?)?.clone(),
        };
        Some(json!({ "name": name, "rates": row.rates, "via": row.via }))
    };
    // Reports outlast their work by seconds.
    let rows = busiest.rows().into_iter().filter(|_| !busiest.measured.rows.is_empty());
    Some(rows.filter_map(shown).take(BUSIEST).collect())
}

/// The first problems of each kind, and a line for the rest of it.
fn grouped(problems: Vec<Value>) -> Vec<Value> {
    let mut kinds: Vec<(String, Vec<Value>)> = Vec::new();
    for problem in problems {
        let kind = problem["text"].as_str().unwrap_or_default().replace(|c: char| c.is_ascii_digit(), "");
        match kinds.iter_mut().find(|(other, _)| *other == kind) {
            Some((_, alike)) => alike.push(problem),
            None => kinds.push((kind, vec![problem])),
        }
    }
    let shortened = |(_, mut alike): (String, Vec<Value>)| {
        if let more @ 1.. = alike.len().saturating_sub(ALIKE_LISTED) {
            alike.truncate(ALIKE_LISTED);
            alike.push(json!({ "text": format!("and {more} more like that"), "advice": "dmg system check lists them" }));
        }
        alike
    };
    kinds.into_iter().flat_map(shortened).collect()
}

fn engines(members: &Members, machines: &Machines) -> Vec<Value> {
    let engine = |member: &daos::MemberEntry| {
        let state = match member.drain {
            Some(drain) if member.state == MemberState::Joined || drain != Drain::UnderWay => {
                drain.to_string()
            }
            _ => member.state.to_string(),
        };
        json!({
            "rank": member.rank, "state": state, "serves": member.state == MemberState::Joined,
            "leads": member.rank == members.leader,
            "machine": machines.of(member.rank).map(ToString::to_string),
        })
    };
    members.members.iter().map(engine).collect()
}

fn name_of(pool: &PoolEntry) -> String {
    pool.label.as_ref().map_or_else(|| pool.uuid.to_string(), ToString::to_string)
}

/// Balance and repair of a pool.
struct Replicas {
    health: PoolHealth,
    may_fail: usize,
    /// That counts fault domains of several engines.
    counts_domains: bool,
    /// Only of a pool that has a table.
    properties: Option<PoolProperties>,
}

async fn replicas_of(client: &Client, pool: &PoolEntry, members: &Members) -> Option<Replicas> {
    let name = pool.uuid.to_string();
    let (vpools, properties) = both(client.pool_vpools(&name), client.pool_redundancy(&name)).await;
    let (vpools, domains) = (vpools.ok()?, client.pool_fault_domains(&name).await.ok()?);
    Some(Replicas {
        health: PoolHealth::of(&vpools, &members.members),
        may_fail: Tolerance::of(&vpools, &members.members, &domains).may_fail(),
        counts_domains: !domains.shared.is_empty(),
        properties: properties.ok()?,
    })
}

impl Replicas {
    fn shown(&self) -> Value {
        let (mut health, count) = (self.health.clone(), self.health.engines.len());
        let bytes: u64 = health.engines.iter().map(|engine| engine.bytes).sum();
        if count > ENGINES_LISTED {
            health.engines.sort_by_key(|engine| std::cmp::Reverse(engine.bytes));
            health.engines.truncate(ENGINES_LISTED);
        }
        let mut shown = json!(health);
        (shown["engine_count"], shown["mean_bytes"]) = (count.into(), (bytes / count.max(1) as u64).into());
        if let Some(properties) = self.properties {
            shown["rd_fac"] = properties.rd_fac.into();
            shown["may_fail"] = self.may_fail.into();
            shown["counts_domains"] = self.counts_domains.into();
        }
        shown
    }

    fn problems(&self, pool: &str) -> Vec<Value> {
        let (health, all) = (&self.health, self.health.vpools());
        let files = format!("daos filesystem verify {pool}/CONTAINER lists the files");
        let weak = self
            .properties
            .map_or(0, |_| health.count(VpoolState::Degraded) + health.count(VpoolState::Repairing));
        let counted = [
            (health.count(VpoolState::Lost), "are lost", files.clone()),
            (
                health.count(VpoolState::Unavailable),
                "are unavailable",
                format!("start the engines that are away; {files}"),
            ),
            (weak, "lack a replica", format!("stop no engine; dmg pool rebuild status {pool} says more")),
        ];
        let problem = |(count, state, advice)| {
            (count > 0).then(|| json!({ "text": format!("{count} of {all} vpools of pool {pool} {state}"), "advice": advice }))
        };
        let stopped = self.properties.filter(|properties| properties.is_rebuild_stopped).map(|_| {
            let advice = format!("dmg pool rebuild start {pool} ends that");
            json!({ "text": format!("repairs and moves of pool {pool} are stopped"), "advice": advice })
        });
        counted.into_iter().filter_map(problem).chain(stopped).collect()
    }
}

/// A pool as the page has it: space over all targets, and how full the fullest one is.
fn shown(pool: &PoolEntry, summary: Option<(PoolSummary, Tiers)>) -> Value {
    let name = name_of(pool);
    let Some((PoolSummary { handles, containers, first, space }, tiers)) = summary else {
        return json!({ "name": name, "bytes": pool.bytes });
    };
    let sum = |of: fn(&TargetSpace) -> u64| space.iter().map(of).sum::<u64>();
    let tier = |all: fn(&TargetSpace) -> u64, free: fn(&TargetSpace) -> u64| {
        let fullest = space
            .iter()
            .filter(|space| all(space) > 0)
            .map(|space| all(space).saturating_sub(free(space)).saturating_mul(100) / all(space));
        json!({ "bytes": sum(all), "free": sum(free), "fullest_percent": fullest.max() })
    };
    let one_space = (tiers == Tiers::Shared).then(|| {
        tier(
            |space| space.scm_bytes + space.block_bytes,
            |space| space.scm_bytes_free + space.block_bytes_free,
        )
    });
    let named = first.iter().map(|container| {
        container.label.as_ref().map_or_else(|| container.uuid.to_string(), ToString::to_string)
    });
    json!({
        "name": name, "bytes": pool.bytes, "targets": pool.targets, "connections": handles, "containers": containers,
        "first_containers": named.collect::<Vec<_>>(),
        "memory": tier(|space| space.scm_bytes, |space| space.scm_bytes_free),
        "blocks": tier(|space| space.block_bytes, |space| space.block_bytes_free),
        "one_space": one_space,
        "history_bytes": sum(|space| space.history_bytes),
    })
}

/// What somebody should look at, with what to do.
fn problems(members: &Members) -> Vec<Value> {
    let mut problems = Vec::new();
    for member in members.members.iter().filter(|member| !member.is_retired()) {
        let rank = member.rank;
        let (state, advice) = match member.state {
            MemberState::Joined | MemberState::Starting => continue,
            MemberState::Stopped => ("was stopped", "start it"),
            MemberState::Excluded => ("does not answer", "look at its node and its log, and start it again"),
            MemberState::AdminExcluded => ("is out of service", "dmg system clear-exclude lets it in again"),
            MemberState::Awaited => {
                ("has lost its storage", "start an empty engine in its place, and run dmg storage format")
            }
            MemberState::Apart => {
                ("and another one do not reach each other", "look at the network between them")
            }
        };
        problems.push(json!({ "text": format!("engine {rank} {state}"), "advice": advice }));
    }
    let cells = CellState::of_all(members.members.iter().map(|member| member.cells));
    for (bytes, state, advice) in [
        (cells.unreadable_bytes, "cannot be read", "start the engines that are missing"),
        (cells.degraded_bytes, "lack cells, or have to move", "dmg pool rebuild status says how far that is"),
    ] {
        if bytes > 0 {
            problems.push(
                json!({ "text": format!("{} of encoded data {state}", show_size(bytes)), "advice": advice }),
            );
        }
    }
    problems
}

#[cfg(test)]
mod tests {
    use daos_dsm::rpc::{
        machines::Machine,
        members::{MemberEntry, ReplicaState},
    };

    use super::*;

    #[test]
    fn a_thousand_engines_take_little_room_and_few_lines() {
        let member = |rank: u32| MemberEntry {
            rank,
            storage: Default::default(),
            state: if rank.is_multiple_of(10) { MemberState::Excluded } else { MemberState::Joined },
            replica: ReplicaState::None,
            copies: Vec::new(),
            drain: None,
            is_rebuild_stopped: false,
            cells: None,
            room: Default::default(),
        };
        let machine = |rank: u32| {
            let mut machine = Machine::default();
            (machine.rank, machine.fault_path) = (rank, format!("hall2/rack{}/storage{rank}", rank / 20));
            machine.host = Some(format!("storage{rank}.cluster.example.org"));
            machine.address = Some("192.0.2.200:10001".to_owned());
            machine
        };
        let members =
            Members { leader: 1, replicas: 5, members: (0..1000).map(member).collect(), more: false };
        let listed = json!(engines(&members, &(0..1000).map(machine).collect()));
        assert!(listed.to_string().len() < 170_000);
        let texts = Vec::from_iter(grouped(problems(&members)).into_iter().map(|line| line["text"].clone()));
        assert_eq!(texts[2..], ["engine 20 does not answer", "and 97 more like that"]);
    }
}
