//! `dmg system stop`: all engines, or some while the others serve on.

use std::{path::PathBuf, time::Duration};

use daos::{Client, FabricChoice, MemberEntry, MemberState, System, VpoolEntry};
use daos_program::{
    output::{Answer, Failure},
    system::{SystemArguments, TIMEOUT},
};
use daos_xstream::{
    Clock, Env,
    rpc::{Status, system},
    timeout,
};
use serde_json::json;

use super::{arguments::Stop, health::RedundantPool, members::ask_all};

/// Between two looks at the engines.
const LOOK_INTERVAL: Duration = Duration::from_millis(100);
/// How long a stop and its failover may take.
const FAILOVER_MAX: Duration = Duration::from_secs(60);
/// How long mounts with write-back are waited for, and each answer of the leader about them.
const MOUNTS_MAX: Duration = Duration::from_secs(20);
const LEADER_MAX: Duration = Duration::from_secs(3);

/// Stops the engines of some ranks.
pub async fn run(client: &Client, Stop { ranks, force }: Stop) -> Result<Answer, Failure> {
    let mut ranks = super::ranks::all(&ranks);
    ranks.sort_unstable();
    ranks.dedup();
    let before = client.members().await?.members;
    client.members_stop(&ranks, force).await?;
    // After a forced stop nobody may be left to ask.
    if !force {
        await_failover(client, &ranks).await?;
    }
    let line = |rank: &u32| match is_joined(&before, *rank) {
        true if force => format!("engine {rank} is stopping\n"),
        true => format!("engine {rank} has stopped; start it on its machine\n"),
        false => format!("engine {rank} was not serving; it stops if it is in the system\n"),
    };
    let text: String = ranks.iter().map(line).collect();
    Ok(Answer::new(json!({ "engines": ranks.len(), "ranks": ranks }), text))
}

/// Stops every engine of this machine that answers.
pub fn machine(arguments: &SystemArguments, force: bool) -> Result<Answer, Failure> {
    // Engines that cannot be reached as a system serve no mount.
    if !force && let Ok(client) = arguments.connect() {
        client.block_on(await_mounts(&client))?;
    }
    let folders = arguments.find()?.engine_folders();
    let stop = |folder: &PathBuf| {
        let client = Client::connect_to(&System::read(&folder.join("daos.json"))?, FabricChoice::Local)?;
        client.block_on(client.system_call(system::STOP, &[], TIMEOUT))
    };
    let answers = if folders.len() > 1 {
        // By their folders, since an engine that is not formatted has no rank.
        folders.iter().rev().map(stop).collect()
    } else {
        let client = arguments.connect()?;
        client.block_on(ask_all(&client, system::STOP, TIMEOUT))
    };
    let mut stopped = 0;
    let mut last = None;
    for answer in answers {
        match answer {
            Ok(_) => stopped += 1,
            Err(error) => last = Some(error),
        }
    }
    match last {
        Some(error) if stopped == 0 => Err(error.into()),
        _ => Ok(Answer::new(json!({ "engines": stopped }), "stopping")),
    }
}

/// Waits until the engines that the client knows can stop without losing what mounts have gathered.
async fn await_mounts(client: &Client) -> Result<(), Failure> {
    let (clock, ranks) = (
        client.env().clock(),
        Vec::from_iter((0..client.engine_count()).map(|engine| client.rank_of(engine))),
    );
    let end = clock.now() + MOUNTS_MAX;
    loop {
        match timeout(clock, clock.now() + LEADER_MAX, client.prepare_stop(&ranks)).await {
            Ok(Err(error)) if error.status() == Status::IN_USE.0 && clock.now() >= end => {
                let text = format!("no engine was stopped: {error}; repeat this, or say --force");
                return Err(Failure::new(error.status(), text));
            }
            Ok(Err(error)) if error.status() == Status::IN_USE.0 => {}
            // Without a leader no mount can store. Each engine asks again before it ends.
            _ => return Ok(()),
        }
    }
}

fn is_joined(members: &[MemberEntry], rank: u32) -> bool {
    members.iter().any(|member| member.rank == rank && member.state == MemberState::Joined)
}

/// Waits until the engines have stopped, and others serve all their vpools that have a replica elsewhere.
async fn await_failover(client: &Client, ranks: &[u32]) -> Result<(), Failure> {
    let clock = client.env().clock();
    let end = clock.now() + FAILOVER_MAX;
    loop {
        let members = client.members().await?.members;
        let is_heir = |rank: &u32| !ranks.contains(rank) && is_joined(&members, *rank);
        let waits = |vpool: &VpoolEntry| {
            vpool.primary.is_none_or(|primary| ranks.contains(&primary)) && vpool.in_sync.iter().any(is_heir)
        };
        let pools = RedundantPool::all(client, &members).await?;
        let behind = pools.iter().find(|pool| pool.vpools.iter().any(waits));
        let text = match (behind, ranks.iter().find(|rank| is_joined(&members, **rank))) {
            (Some(RedundantPool { name, .. }), _) => {
                format!("pool {name} has not failed over after a minute; see dmg pool query --vpools {name}")
            }
            (None, Some(rank)) => format!("engine {rank} has not stopped after a minute; see its log"),
            (None, None) => return Ok(()),
        };
        if clock.now() > end {
            return Err(Failure::new(Status::TIMED_OUT.0, text));
        }
        clock.sleep_until(clock.now() + LOOK_INTERVAL).await;
    }
}
