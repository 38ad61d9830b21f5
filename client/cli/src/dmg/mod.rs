//! `dmg`: administer a DAOS system.

mod arguments;
mod check;
mod clients;
mod containers;
mod drives;
mod format;
mod format_hosts;
mod health;
mod hosts;
mod init;
mod members;
mod network;
mod nodes;
mod pool_properties;
mod properties;
mod ranks;
mod rebuild;
mod reshape;
mod scan;
mod stop;
mod storage;
mod support;
mod top;
mod users;
mod vpools;

use std::{process::ExitCode, time::Duration};

use clap::CommandFactory;
use daos::{Client, MemberState, PoolSize, PoolSpec, Redundancy};
use daos_program::{
    output::{Answer, Failure, finish, finish_partly, parse},
    system::{Connected, Role, TIMEOUT},
};
use daos_types::show_size;
use daos_xstream::{
    Clock, Env,
    rpc::{Status, system},
};
use serde_json::json;

use self::{
    arguments::{
        Command, ContainerCommand, Dmg, NetworkCommand, PoolCommand, StorageCommand, StorageQuery,
        SupportCommand, SystemCommand, TelemetryCommand,
    },
    health::RedundantPool,
};
use crate::{access, completion::completion, owner, pools};

/// How long connections may take to close that are being closed.
const CLOSING: Duration = Duration::from_secs(2);

/// The program.
pub fn main() -> ExitCode {
    let mut arguments: Dmg = match parse("dmg") {
        Ok(arguments) => arguments,
        Err(code) => return code,
    };
    if let Command::Completion { shell } = arguments.command {
        return finish("dmg", false, Ok(completion(shell, &mut Dmg::command(), "dmg")));
    }
    daos::set_warning_handler(|text| daos_program::output::warn(&format!("dmg: {text}")));
    let json = arguments.system.json;
    arguments.system.role = match &arguments.command {
        Command::System(SystemCommand::Top(top)) if top.paths => Role::Backup,
        _ => Role::Manager,
    };
    let outcome = match arguments.command {
        // These work without an engine, too.
        Command::System(SystemCommand::Init(init)) => init::run(&init, json),
        Command::Storage(StorageCommand::Scan) => Ok(scan::storage()),
        Command::Network(NetworkCommand::Scan) => scan::network(),
        Command::System(SystemCommand::Check { config }) => Ok(check::run(&arguments.system, &config)),
        Command::Support(SupportCommand::CollectLog(work)) => support::collect(&arguments.system, &work),
        Command::Storage(StorageCommand::Format { hosts: Some(ref hosts), .. }) => {
            Ok(format_hosts::run(&hosts.0))
        }
        Command::Storage(StorageCommand::Format { force, .. }) => format::run(&arguments.system, force),
        Command::System(SystemCommand::Stop(ref engines)) if engines.ranks.is_empty() => {
            stop::machine(&arguments.system, engines.force)
        }
        command @ Command::Storage(
            StorageCommand::Add(_)
            | StorageCommand::Replace { .. }
            | StorageCommand::Grow { .. }
            | StorageCommand::Remove { .. },
        ) => arguments
            .system
            .connect_within(format::FORMAT_TIMEOUT)
            .map(Connected)
            .and_then(|client| client.block_on(run(&client, command))),
        command => arguments.system.connect().and_then(|client| client.block_on(run(&client, command))),
    };
    // A test that has found faults prints its findings, and fails.
    match outcome {
        Ok(answer) if answer.response["is_fit"] == false => {
            finish_partly("dmg", json, answer, Failure::new(5, "faults were found; the findings name them"))
        }
        outcome => finish("dmg", json, outcome),
    }
}

async fn run(client: &Client, command: Command) -> Result<Answer, Failure> {
    match command {
        Command::Storage(StorageCommand::Add(new)) => drives::add(client, new, None).await,
        Command::Storage(StorageCommand::Replace { old_uuid, new }) => {
            drives::add(client, new, Some(old_uuid)).await
        }
        Command::Storage(StorageCommand::Grow { uuid, rank }) => reshape::grow(client, rank, uuid).await,
        Command::Storage(StorageCommand::Remove { uuid, rank, cancel: true, .. }) => {
            reshape::keep(client, rank, uuid).await
        }
        Command::Storage(StorageCommand::Remove { uuid, rank, no_wait, .. }) => {
            reshape::remove(client, rank, uuid, !no_wait).await
        }
        Command::Storage(StorageCommand::Query(StorageQuery::ListDevices { rank })) => {
            drives::list(client, rank).await
        }
        Command::Storage(StorageCommand::Query(StorageQuery::Usage)) => storage::usage(client).await,
        Command::Network(NetworkCommand::Test { ranks, all_pairs }) => {
            network::test(client, &ranks::all(&ranks), all_pairs).await
        }
        Command::Client(command) => clients::run(client, command).await,
        Command::Container(ContainerCommand::List { pool }) => containers::list(client, &pool).await,
        Command::System(command) => members::run(client, command).await,
        Command::Container(ContainerCommand::SetOwner { pool, container, new }) => {
            owner::set_as_administrator(client, (&pool, &container), &new).await
        }
        Command::Node(command) => nodes::run(client, command).await,
        Command::User(command) => users::run(client, command).await,
        Command::Pool(PoolCommand::Create { size, ranks, properties, label }) => {
            pool_create(client, size, ranks::all(&ranks), pool_properties::redundancy(&properties)?, label)
                .await
        }
        Command::Pool(PoolCommand::GetProp { pool }) => pool_properties::get(client, &pool).await,
        Command::Pool(PoolCommand::SetProp { pool, property, force }) => {
            pool_properties::set(client, &pool, property, force).await
        }
        Command::Pool(PoolCommand::Extend { ranks, pool }) => {
            pool_extend(client, &pool, &ranks::all(&ranks)).await
        }
        Command::Pool(PoolCommand::Resize { size, pool }) => pool_resize(client, &pool, size).await,
        Command::Pool(PoolCommand::AcceptLoss { pool, keep }) => {
            let vpools = client.pool_accept_loss(&pool, keep).await?;
            let text = format!(
                "pool {pool} goes on without some writes to {}; files of that time may be missing, old or incomplete. Mount them again, and compare them with a backup",
                health::vpools_text(vpools as usize)
            );
            Ok(Answer::new(json!({ "vpools": vpools }), text))
        }
        Command::Pool(PoolCommand::Revert { pool, keep }) => {
            let vpools = client.pool_revert(&pool, keep).await?;
            let text = format!(
                "pool {pool} has an older state of {}, and is read-only; newer files may be missing, old or incomplete. Save the others: daos filesystem copy daos://{pool}/CONTAINER/ DESTINATION",
                health::vpools_text(vpools as usize)
            );
            Ok(Answer::new(json!({ "vpools": vpools }), text))
        }
        Command::Pool(PoolCommand::Rebuild(command)) => rebuild::run(client, command).await,
        Command::Pool(PoolCommand::Drain { pool, moving }) => {
            client.pool_summary(&pool).await?;
            rebuild::drain(client, &moving).await
        }
        Command::Pool(PoolCommand::Reintegrate { pool, moving }) => {
            client.pool_summary(&pool).await?;
            rebuild::reintegrate(client, &moving).await
        }
        Command::Pool(PoolCommand::List) => Ok(drives::with_alarms(client, pools::list(client).await?).await),
        Command::Pool(PoolCommand::Query { pool, vpools }) => Ok(drives::with_alarms(
            client,
            pool_query(client, &pool, vpools).await.map_err(drives::with_advice)?,
        )
        .await),
        Command::Pool(PoolCommand::Acl(work)) => access::of_pool(client, &work.place().pool, &work).await,
        Command::Pool(PoolCommand::SetQuota(arguments)) => crate::quotas::set(client, &arguments).await,
        Command::Pool(PoolCommand::ListQuotas { pool }) => crate::quotas::list(client, &pool).await,
        Command::Pool(PoolCommand::Evict { pool }) => {
            let evicted = client.pool_evict(&pool, None).await?;
            Ok(Answer::new(json!({ "evicted": evicted }), format!("{evicted} connections ended")))
        }
        Command::Pool(PoolCommand::Destroy { pool, force }) => {
            destroy(client, &pool, force).await?;
            Ok(Answer::new(json!({ "pool": pool }), format!("pool {pool} destroyed")))
        }
        Command::Telemetry(TelemetryCommand::Metrics { filter }) => metrics(client, filter.as_deref()).await,
        Command::Storage(StorageCommand::Format { .. } | StorageCommand::Scan)
        | Command::Network(NetworkCommand::Scan)
        | Command::Support(_)
        | Command::Completion { .. } => {
            unreachable!("handled before the system is asked")
        }
    }
}

/// Destroys a pool. A mount that was just ended closes its connection a moment later.
async fn destroy(client: &Client, pool: &str, force: bool) -> Result<(), Failure> {
    let clock = client.env().clock();
    let end = clock.now() + CLOSING;
    loop {
        match client.pool_destroy(pool, force).await {
            Err(error) if error.status() == Status::IN_USE.0 && clock.now() < end => {
                clock.sleep_until(clock.now() + CLOSING / 20).await;
            }
            Err(error) if error.status() == Status::NOT_EMPTY.0 => {
                let message = "the pool holds containers; --force removes them with all that they hold";
                return Err(Failure::new(error.status(), message));
            }
            done => return Ok(done?),
        }
    }
}

async fn pool_create(
    client: &Client,
    size: Option<PoolSize>,
    ranks: Vec<u32>,
    named: Option<Redundancy>,
    label: String,
) -> Result<Answer, Failure> {
    let parsed = label.parse().map_err(|error| Failure::new(22, format!("label {label:?}: {error}")))?;
    let redundancy = match named {
        Some(named) => Some(named),
        None => usual_redundancy(client, &ranks).await?,
    };
    let mut spec = PoolSpec { label: Some(parsed), ranks, ..PoolSpec::default() };
    let made = match (redundancy, size) {
        (Some(redundancy), _) => {
            client.pool_create_redundant(&spec, size.unwrap_or(PoolSize::Percent(100)), redundancy).await
        }
        (None, _) => {
            spec.bytes = match size {
                Some(PoolSize::Bytes(bytes)) => bytes,
                _ if !spec.ranks.is_empty() => {
                    return Err(Failure::new(
                        22,
                        "with --ranks, name the size in bytes, such as --size 100GiB",
                    ));
                }
                Some(PoolSize::Percent(percent)) => free(client).await? / 100 * u64::from(percent),
                _ => free(client).await?,
            };
            client.pool_create(&spec).await
        }
    };
    let pool = match made {
        // Nobody has asked for that size, so it is not the size that is wrong.
        Err(error) if size.is_none() && named.is_none() && error.status() == Status::INVALID.0 => {
            let why = match redundancy {
                Some(_) => error.to_string(),
                None => format!("only {} are free", show_size(spec.bytes)),
            };
            let text =
                format!("there is no room for another pool: {why}; remove a pool with dmg pool destroy");
            return Err(Failure::new(Status::NO_SPACE.0, text));
        }
        made => made?,
    };
    let mut text =
        format!("pool {label} ({}) of {} over {} targets", pool.uuid, show_size(pool.bytes), pool.targets);
    if size.is_none() {
        text += ", all that was free";
    }
    let rd_fac = redundancy.map_or(0, |redundancy| redundancy.rd_fac);
    if size.is_none() && rd_fac > 0 {
        text += " besides room for a repair";
    }
    text += &format!(", with rd_fac {rd_fac} ({})", pool_properties::meaning(rd_fac));
    if rd_fac > 0 && client.members().await.is_ok_and(|members| members.replicas == 1) {
        text += "\nthe metadata has one replica, and its disk would take all pools with it; three replicas need three engines: dmg system set-replicas";
    }
    if spec.ranks.is_empty() {
        text += &left_out(client, &label).await;
    }
    Ok(Answer::new(&pool, text))
}

/// The highest `copies` that the leader reports for these engines, or of all that a new pool would have. `None` if that is 0.
async fn usual_redundancy(client: &Client, ranks: &[u32]) -> Result<Option<Redundancy>, Failure> {
    let members = client.members().await?.members;
    let engines = members
        .iter()
        .filter(|member| health::stays(member) && (ranks.is_empty() || ranks.contains(&member.rank)));
    Ok(engines.map(|member| member.room.copies).max().filter(|copies| *copies > 0).map(Redundancy::new))
}

/// A line about the engines that a new pool over all of them lacks, if there are such.
async fn left_out(client: &Client, label: &str) -> String {
    match members::missing(client).await.join(", ") {
        missing if missing.is_empty() => missing,
        missing => format!(
            "\nnothing of it is on engine {missing}, which is not there; once it is: dmg pool extend {label}"
        ),
    }
}

async fn pool_query(client: &Client, name: &str, lists_vpools: bool) -> Result<Answer, Failure> {
    // Only administrators hear of engines and vpools.
    let members = client.members().await.map(|all| all.members).unwrap_or_default();
    let redundant =
        if members.is_empty() { None } else { RedundantPool::named(client, name, &members).await? };
    let safety = redundant.as_ref().map(|pool| pool.safety(&members));
    let queried = pools::query(client, name, &members).await;
    let has_losses = queried.as_ref().is_ok_and(|answer| answer.response["lost_ranks"] != json!([]));
    let vpools = match redundant {
        Some(pool) => pool.vpools,
        None if lists_vpools => client.pool_vpools(name).await?,
        None if has_losses || members.iter().any(|member| member.state != MemberState::Joined) => {
            client.pool_vpools(name).await.unwrap_or_default()
        }
        None => Vec::new(),
    };
    let alarms = [check::faults_of_pool(client, name).await, health::alarms(name, &vpools)].concat();
    let mut answer = queried.map_err(|mut failure| {
        failure.message.extend(alarms.iter().map(|alarm| format!("; {alarm}")));
        failure
    })?;
    answer.text = alarms.iter().map(|alarm| format!("{alarm}\n")).chain([answer.text]).collect();
    answer.response["alarms"] = json!(alarms);
    if let Some((copies, text)) = safety {
        answer.response["copies"] = copies;
        answer.text += &text;
    }
    if lists_vpools {
        answer.text += &vpools::rows(&vpools);
        answer.response["vpools"] = json!(vpools);
    }
    Ok(answer)
}

async fn pool_resize(client: &Client, name: &str, size: PoolSize) -> Result<Answer, Failure> {
    let pool = client.pool_resize(name, size).await?;
    let mut text = format!("pool {name} has {} over {} targets", show_size(pool.bytes), pool.targets);
    // The pool has its size by now, so a failure here is not the command's.
    if client.pool_redundancy(name).await.is_ok_and(|properties| properties.is_some()) {
        return Ok(Answer::new(&pool, text));
    }
    let space = client.pool_summary(name).await.map(|summary| summary.space).unwrap_or_default();
    let away = space.iter().filter(|target| target.scm_bytes + target.block_bytes == 0);
    let mut ranks: Vec<_> = away.map(|target| target.rank.to_string()).collect();
    ranks.dedup();
    if !ranks.is_empty() {
        text += &format!("\nengine {} is not there; its shares grow when it returns", ranks.join(", "));
    }
    Ok(Answer::new(&pool, text))
}

async fn pool_extend(client: &Client, name: &str, ranks: &[u32]) -> Result<Answer, Failure> {
    let is_redundant = client.pool_redundancy(name).await?.is_some();
    let before = client.pool_summary(name).await?.space.len();
    let pool = client.pool_extend(name, ranks).await?;
    // With an rd_fac the summary has an entry for each vpool.
    let after =
        if is_redundant { client.pool_summary(name).await?.space.len() } else { pool.targets as usize };
    let more = after.saturating_sub(before);
    let away = if more == 0 && ranks.is_empty() { members::missing(client).await } else { Vec::new() };
    let text = match more {
        0 if !away.is_empty() => format!(
            "pool {name} has {} targets: nothing was added, because all engines that run take part already; away: {}",
            pool.targets,
            away.join(", ")
        ),
        0 => format!(
            "pool {name} has {} targets: nothing was added, because those engines take part already",
            pool.targets
        ),
        _ if is_redundant => format!(
            "pool {name} has {} over {} targets; new engines get their replicas in the background: dmg pool rebuild status {name} says how far that is",
            show_size(pool.bytes),
            pool.targets
        ),
        _ => format!(
            "pool {name} has grown from {before} to {} targets, and to {}; what is stored stays where it is",
            pool.targets,
            show_size(pool.bytes)
        ),
    };
    Ok(Answer::new(&pool, text))
}

/// Bytes of the storage that are in no pool.
async fn free(client: &Client) -> Result<u64, Failure> {
    let storage = client.storage_query().await?;
    Ok(storage.bytes_free)
}

/// All metrics of an engine.
async fn telemetry(client: &Client, engine: usize) -> Result<String, Failure> {
    let mut text = Vec::new();
    loop {
        let offset = u32::try_from(text.len()).unwrap_or(u32::MAX).to_le_bytes();
        match client.system_call_to(engine, system::TELEMETRY, &offset, TIMEOUT).await? {
            piece if piece.is_empty() => return Ok(String::from_utf8_lossy(&text).into_owned()),
            piece => text.extend(piece),
        }
    }
}

async fn metrics(client: &Client, filter: Option<&str>) -> Result<Answer, Failure> {
    let text = telemetry(client, 0).await?;
    let wanted = |line: &&str| {
        let name = line.trim_start_matches("# HELP ").trim_start_matches("# TYPE ");
        filter.is_none_or(|filter| name.split([' ', '{']).next().unwrap_or_default().contains(filter))
    };
    let lines: Vec<&str> = text.lines().filter(wanted).collect();
    let samples: serde_json::Map<_, _> = lines
        .iter()
        .filter(|line| !line.starts_with('#'))
        .filter_map(|line| line.rsplit_once(' '))
        .map(|(series, value)| {
            (series.to_owned(), value.parse::<f64>().map_or(json!(null), |value| json!(value)))
        })
        .collect();
    Ok(Answer::new(json!({ "metrics": samples }), lines.join("\n")))
}
