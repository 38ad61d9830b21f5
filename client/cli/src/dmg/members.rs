//! `dmg system`: the engines, and what they are to their system.

use std::{collections::BTreeMap, time::Duration};

use daos::{
    Client, CopyEntry, DaosError, Machines, MemberEntry, MemberState, Members, ReplicaState, VpoolState,
};
use daos_program::{
    moments::utc,
    output::{Answer, Failure, table},
    system::TIMEOUT,
};
use daos_xstream::{
    Clock, Env, join_all,
    rpc::{
        Opcode, RANK_ANY, Status,
        system::{self, SystemInfo},
    },
    timeout,
};
use serde_json::{Value, json};

use super::{
    arguments::{Ranks, SystemCommand},
    health::{self, RedundantPool},
    properties, rebuild, stop,
};

/// What the engine has of the metadata that has the services.
const LEADS: &str = "leads";
/// How long one engine of several may be silent before it is listed so, and the services before they are not waited for.
const SILENT: Duration = Duration::from_secs(2);

pub async fn run(client: &Client, command: SystemCommand) -> Result<Answer, Failure> {
    match command {
        SystemCommand::Query => query(client).await,
        SystemCommand::Top(top) => super::top::run(client, &top).await,
        SystemCommand::Stop(engines) => stop::run(client, engines).await,
        SystemCommand::GetProp => properties::run(client, None).await,
        SystemCommand::SetProp { property } => properties::run(client, Some(property)).await,
        SystemCommand::SetTime => {
            let time = utc(client.system_set_time().await? / 1000);
            Ok(Answer::new(json!({ "time": time }), format!("the system's time is {time}")))
        }
        SystemCommand::SetReplicas { ranks } => {
            let mut ranks = super::ranks::all(&ranks);
            ranks.sort_unstable();
            client.system_set_replicas(&ranks).await?;
            let text = format!(
                "engines that keep the metadata: {}\n\
                 list them in mgmt_svc_replicas of new or emptied engines, and renew copies of daos.json before their engines are gone",
                named(ranks.iter().copied())
            );
            Ok(Answer::new(json!({ "ranks": ranks }), text))
        }
        SystemCommand::LeaderQuery => {
            let Members { leader, replicas, members, .. } = client.members().await?;
            let voters = members
                .iter()
                .filter(|member| member.replica == ReplicaState::Votes)
                .map(|member| member.rank);
            let text = match replicas {
                1 => format!("engine {leader} has the services, and nobody takes its place"),
                _ => format!(
                    "engine {leader} leads the services; engines that keep the metadata: {}",
                    named(voters)
                ),
            };
            Ok(Answer::new(json!({ "leader": leader, "replicas": replicas }), text))
        }
        SystemCommand::Exclude(ranks) => exclude(client, &ranks, true).await,
        SystemCommand::ClearExclude(ranks) => exclude(client, &ranks, false).await,
        SystemCommand::Replace { force, rank } => replace(client, rank, force).await,
        SystemCommand::Drain(moving) => rebuild::drain(client, &moving).await,
        SystemCommand::Remove { rank } => {
            client.members_remove(rank).await?;
            Ok(Answer::new(
                json!({ "rank": rank }),
                format!("engine {rank} is removed; switch it off if it still runs"),
            ))
        }
        SystemCommand::Reintegrate(moving) => rebuild::reintegrate(client, &moving).await,
        SystemCommand::Events => events(client).await,
        SystemCommand::Init(_) | SystemCommand::Check { .. } => {
            unreachable!("handled before the system is asked")
        }
    }
}

fn named(ranks: impl Iterator<Item = u32>) -> String {
    ranks.map(|rank| rank.to_string()).collect::<Vec<_>>().join(", ")
}

/// Asks the system for its engines, and every engine what it is.
async fn query(client: &Client) -> Result<Answer, Failure> {
    let is_alone = client.engine_count() == 1;
    let timeout = if is_alone { TIMEOUT } else { SILENT };
    let answers = ask_all(client, system::QUERY, timeout).await;
    // The only replica of the metadata publishes no other address, and may still lead other engines.
    let serves = |body: &Vec<u8>| postcard::from_bytes(body).is_ok_and(|info: SystemInfo| info.serves);
    let has_services = !is_alone || answers.iter().flatten().any(serves);
    let known = if has_services { known(client).await } else { Ok(BTreeMap::new()) };
    let (is_partial, mut known) = (known.is_err(), known.unwrap_or_default());
    let (removed, machines) = match known.is_empty() {
        true => Default::default(),
        false => (removed(client).await, machines(client).await),
    };
    let is_alone = is_alone && known.is_empty();
    let has_copies = known.values().any(|known| !known.copies.is_empty());
    let mut head = vec!["Rank", "UUID", "State", "Metadata", "Targets", "PID", "Version", "Machine"];
    head.extend(has_copies.then_some("Copies"));
    let mut rows = vec![head.into_iter().map(str::to_owned).collect::<Vec<_>>()];
    let (mut members, mut metrics, mut last) = (Vec::new(), String::new(), None);
    let mut add = |rank: String, info: Option<&SystemInfo>, known: Known| {
        let Known { state, metadata, copies, .. } = known;
        let of_info = |text: fn(&SystemInfo) -> String| info.map_or_else(|| "-".to_owned(), text);
        let machine = rank.parse().ok().and_then(|rank| machines.of(rank));
        let mut row = vec![rank, of_info(|info| info.uuid.to_string()), state.clone(), metadata.clone()];
        let details = [
            info.map(|info| info.targets).or_else(|| machine?.targets).map(|count| count.to_string()),
            info.map(|info| info.pid.to_string()),
            info.map(|info| info.version.clone()).or_else(|| machine?.version.clone()),
            machine.map(ToString::to_string),
        ];
        row.extend(details.map(|detail| detail.unwrap_or_else(|| "-".to_owned())));
        row.extend(has_copies.then(|| listed(&copies)));
        let mut member =
            info.map_or_else(|| json!({ "rank": row[0].parse::<u32>().ok() }), |info| json!(info));
        member["state"] = state.into();
        member["metadata"] = metadata.into();
        member["machine"] = json!(machine);
        if has_copies {
            member["copies"] = json!(copies);
        }
        rows.push(row);
        members.push(member);
    };
    for (engine, answer) in answers.into_iter().enumerate() {
        let body = match answer {
            Ok(body) => body,
            Err(_) if removed.contains(&client.rank_of(engine)) => continue,
            Err(error) => {
                let rank = client.rank_of(engine);
                add(rank.to_string(), None, known.remove(&rank).unwrap_or_else(|| Known::new("no answer")));
                last = Some(error);
                continue;
            }
        };
        let info: SystemInfo = postcard::from_bytes(&body).map_err(|error| {
            let text = format!("the engine's answer cannot be read ({error:?}); use programs of its version");
            Failure::new(71, text)
        })?;
        if info.formatted && removed.contains(&info.rank) {
            continue;
        }
        let mut known = known.remove(&info.rank).unwrap_or_else(|| Known::new("joined"));
        if is_alone && info.serves {
            known.metadata = LEADS.to_owned();
        }
        known.state = match info {
            SystemInfo { formatted: false, .. } => "awaits format (dmg storage format)".to_owned(),
            // What the others think of it counts.
            _ if known.is_out => known.state,
            SystemInfo { serves: false, .. } => "starting".to_owned(),
            _ => "joined".to_owned(),
        };
        let rank = if info.rank == RANK_ANY { "-".to_owned() } else { info.rank.to_string() };
        add(rank, Some(&info), known);
        if let Some(port) = info.telemetry_port {
            metrics += &format!("to look at it: http://127.0.0.1:{port}/ (metrics: /metrics)\n");
        }
    }
    if is_partial {
        metrics += "this list may be partial: it has the engines of this daos.json; administrators see all\n";
    }
    // Those whose addresses the client does not have.
    if !known.is_empty() {
        let ranks = named(known.keys().copied());
        metrics +=
            &format!("not in this daos.json, and so not asked: {ranks}; dmg system check covers them\n");
    }
    known.into_iter().for_each(|(rank, known)| add(rank.to_string(), None, known));
    match last {
        Some(error) if members.iter().all(|member| member.get("pid").is_none()) => Err(error.into()),
        _ => {
            let state = members.first().map_or(Value::Null, |member| member["state"].clone());
            Ok(Answer::new(
                json!({ "members": members, "state": state, "is_partial": is_partial }),
                table(&rows) + &metrics,
            ))
        }
    }
}

/// What the system says of an engine.
struct Known {
    state: String,
    /// Whatever the engine says of itself.
    is_out: bool,
    /// What it has of the metadata.
    metadata: String,
    copies: Vec<CopyEntry>,
}

impl Known {
    fn new(state: &str) -> Self {
        Self { state: state.to_owned(), is_out: false, metadata: "-".to_owned(), copies: Vec::new() }
    }
}

/// What the system says of its engines; nothing if nobody leads it. Fails for a user who is no administrator.
async fn known(client: &Client) -> Result<BTreeMap<u32, Known>, DaosError> {
    let clock = client.env().clock();
    let Members { leader, members, .. } = match timeout(clock, clock.now() + SILENT, client.members()).await {
        Ok(Ok(members)) => members,
        Ok(Err(error)) if error.status() == Status::NOT_PERMITTED.0 => return Err(error),
        _ => return Ok(BTreeMap::new()),
    };
    let known = |member: MemberEntry| {
        let MemberEntry { rank, state, replica, copies, drain, .. } = member;
        let is_out = matches!(state, MemberState::AdminExcluded | MemberState::Apart | MemberState::Starting);
        let metadata = if rank == leader { LEADS.to_owned() } else { replica.to_string() };
        let drain = drain.filter(|_| state == MemberState::Joined);
        let state = drain.map_or_else(|| state.to_string(), |drain| drain.to_string());
        (rank, Known { state, is_out: is_out || drain.is_some(), metadata, copies })
    };
    Ok(members.into_iter().map(known).collect())
}

/// The machines of the engines; none if nobody leads, or an engine of the last release does.
async fn machines(client: &Client) -> Machines {
    let clock = client.env().clock();
    timeout(clock, clock.now() + SILENT, client.machines())
        .await
        .ok()
        .and_then(Result::ok)
        .unwrap_or_default()
}

/// The removed ranks, which `daos.json` may still name; none if nobody leads.
pub async fn removed(client: &Client) -> Vec<u32> {
    let clock = client.env().clock();
    timeout(clock, clock.now() + SILENT, client.members_removed())
        .await
        .ok()
        .and_then(Result::ok)
        .unwrap_or_default()
}

/// Engines of a system that are not there.
pub async fn missing(client: &Client) -> Vec<String> {
    let members = client.members().await.map(|members| members.members).unwrap_or_default();
    let missing = members.iter().filter(|member| member.state != MemberState::Joined && !member.is_retired());
    missing.map(|member| member.rank.to_string()).collect()
}

/// The engines that have replicas of an engine's vpools. Those in the same state are named together, unless a resync shows its progress.
fn listed(copies: &[CopyEntry]) -> String {
    let (mut together, mut others) = (BTreeMap::<_, Vec<u32>>::new(), Vec::new());
    for copy in copies {
        let state = match copy {
            CopyEntry { is_there: false, .. } => "waits for",
            CopyEntry { is_whole: true, .. } => "on",
            CopyEntry { serves: true, progress, .. } if progress.bytes == 0 => "failed over to",
            _ => {
                others.push(copy.to_string());
                continue;
            }
        };
        together.entry(state).or_default().push(copy.holder);
    }
    let group = |(state, holders): (&str, Vec<u32>)| {
        format!("{state} engine{} {}", if holders.len() == 1 { "" } else { "s" }, named(holders.into_iter()))
    };
    let parts: Vec<_> = together.into_iter().map(group).chain(others).collect();
    if parts.is_empty() { "none".to_owned() } else { parts.join("; ") }
}

/// Asks every engine whose address the client has.
pub async fn ask_all(client: &Client, what: Opcode, timeout: Duration) -> Vec<Result<Vec<u8>, DaosError>> {
    join_all((0..client.engine_count()).map(|engine| client.system_call_to(engine, what, &[], timeout))).await
}

async fn exclude(client: &Client, ranks: &Ranks, is_out: bool) -> Result<Answer, Failure> {
    let ranks = ranks.all();
    client.members_exclude(&ranks, is_out).await?;
    let named: Vec<_> = ranks.iter().map(u32::to_string).collect();
    let text = match is_out {
        true => format!("out of service: {}; dmg system clear-exclude lets them in again", named.join(", ")),
        false => format!("may join again: {}", named.join(", ")),
    };
    Ok(Answer::new(json!({ "ranks": ranks }), text))
}

/// What to do about so many pools that have lost something. Without a lost vpool that can only be cells, and the count errs on the safe side.
fn losses(pools: u32, has_lost_vpool: bool) -> String {
    match (pools, has_lost_vpool) {
        (0, _) => "no pool has lost anything".to_owned(),
        (1, true) => "1 pool has lost what it had there".to_owned(),
        (_, true) => format!("{pools} pools have lost what they had there"),
        (_, false) => format!(
            "encoded files of {pools} of the pools may be lost; start all other engines, then run daos filesystem verify"
        ),
    }
}

async fn replace(client: &Client, rank: u32, force: bool) -> Result<Answer, Failure> {
    let poorer = match force {
        true => client.members_replace_forced(rank).await?,
        false => client.members_replace(rank).await?,
    };
    let (mut text, mut has_lost_vpool) = (String::new(), false);
    // The engine is given up by now, so a failure here is not the command's.
    let mut alarms = Vec::new();
    for pool in client.pool_list().await.unwrap_or_default() {
        let name = health::name_of(&pool);
        match RedundantPool::of(client, &pool, &[]).await {
            Ok(Some(pool)) => {
                alarms.extend(health::alarms(&name, &pool.vpools));
                has_lost_vpool |= pool.health.count(VpoolState::Lost) > 0;
                if pool.health.count(VpoolState::Degraded) + pool.health.count(VpoolState::Repairing) > 0 {
                    text += &format!(
                        "pool {name} lacks replicas: dmg pool rebuild status {name} says how far its repair is\n"
                    );
                }
            }
            _ if poorer > 0 => {
                let vpools = client.pool_vpools(&name).await.unwrap_or_default();
                has_lost_vpool |= vpools.iter().any(|vpool| vpool.state == VpoolState::Lost);
                alarms.extend(health::alarms(&name, &vpools));
            }
            _ => {}
        }
    }
    let lost = losses(poorer, has_lost_vpool);
    text.insert_str(
        0,
        &format!("an empty engine may take rank {rank}: start it, and run dmg storage format\n{lost}\n"),
    );
    text.extend(alarms.iter().map(|alarm| format!("{alarm}\n")));
    Ok(Answer::new(json!({ "rank": rank, "pools_with_losses": poorer, "alarms": alarms }), text))
}

async fn events(client: &Client) -> Result<Answer, Failure> {
    let (mut lines, mut all) = (Vec::new(), Vec::new());
    for event in client.events().await? {
        let at = utc(event.at_ms / 1000);
        let advice = event.advice();
        let line = match &advice {
            Some(advice) => format!("{at}  {event}; {advice}"),
            None => format!("{at}  {event}"),
        };
        lines.push((event.number, line));
        all.push(json!({
            "number": event.number, "at_ms": event.at_ms, "rank": event.rank, "kind": event.kind,
            "text": event.to_string(), "advice": advice,
        }));
    }
    for daos::Notice { number, at_ms, rank, kind, text, .. } in client.notices().await? {
        lines.push((number, format!("{}  {text}", utc(at_ms / 1000))));
        all.push(json!({ "number": number, "at_ms": at_ms, "rank": rank, "kind": kind, "text": text, "advice": null }));
    }
    lines.sort();
    all.sort_by_key(|event| event["number"].as_u64());
    let machines = machines(client).await;
    for event in &mut all {
        event["machine"] = json!(event["rank"].as_u64().and_then(|rank| machines.of(rank.try_into().ok()?)));
    }
    let lines: Vec<String> = lines.into_iter().map(|(_, line)| machines.added_to(&line)).collect();
    let text =
        if lines.is_empty() { "nothing has happened to the engines".to_owned() } else { lines.join("\n") };
    Ok(Answer::new(json!({ "events": all }), text))
}

#[cfg(test)]
mod tests {
    use super::losses;

    #[test]
    fn only_a_lost_vpool_is_a_certain_loss() {
        assert!(losses(1, true).contains("has lost") && losses(2, true).contains("have lost"));
        assert!(
            losses(1, false).contains("start all other engines") && losses(1, false).contains("may be lost")
        );
    }
}
