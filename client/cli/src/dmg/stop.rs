//! `dmg system stop`: all engines, or some while the others serve on.

use std::time::Duration;

use daos::{Client, MemberEntry, MemberState, VpoolEntry};
use daos_xstream::{
    Clock, Env,
    rpc::{Status, system},
};
use serde_json::json;

use super::{arguments::Stop, health::RedundantPool, members::ask_all};
use crate::{
    output::{Answer, Failure},
    system::TIMEOUT,
};

/// Between two looks at the engines.
const LOOK_INTERVAL: Duration = Duration::from_millis(100);
/// How long a stop and its failover may take.
const FAILOVER_MAX: Duration = Duration::from_secs(60);

pub async fn run(client: &Client, Stop { mut ranks, force }: Stop) -> Result<Answer, Failure> {
    if ranks.is_empty() {
        return stop_all(client).await;
    }
    ranks.sort_unstable();
    ranks.dedup();
    let before = client.members().await?.members;
    client.members_stop(&ranks, force).await?;
    // After a forced stop nobody may be left to ask.
    if !force {
        await_failover(client, &ranks, &before).await?;
        await_primaries(client, &ranks).await?;
    }
    let line = |rank: &u32| match before.iter().any(|member| member.rank == *rank && serves_itself(member)) {
        true if force => format!("engine {rank} is stopping\n"),
        true => format!("engine {rank} has stopped; start it on its machine\n"),
        false => format!("engine {rank} served no data of its own; it stops if it is in the system\n"),
    };
    let text: String = ranks.iter().map(line).collect();
    Ok(Answer::new(json!({ "engines": ranks.len(), "ranks": ranks }), text))
}

/// Stops every engine that answers.
async fn stop_all(client: &Client) -> Result<Answer, Failure> {
    let mut stopped = 0;
    let mut last = None;
    for answer in ask_all(client, system::STOP, TIMEOUT).await {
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

/// The engine whose process has the primaries of a rank.
fn host(member: &MemberEntry) -> u32 {
    match member.drain {
        Some(daos::Drain::Done { to }) => to,
        _ => member.copies.iter().find(|copy| copy.serves).map_or(member.rank, |copy| copy.holder),
    }
}

fn serves_itself(member: &MemberEntry) -> bool {
    member.state == MemberState::Joined && host(member) == member.rank
}

/// Waits until the stopped engines serve nothing, and others serve all that had a replica elsewhere.
async fn await_failover(client: &Client, ranks: &[u32], before: &[MemberEntry]) -> Result<(), Failure> {
    let has_heir = |member: &MemberEntry| {
        let heirs = member.copies.iter().filter(|copy| copy.is_whole && copy.is_there);
        heirs
            .map(|copy| if copy.serves { member.rank } else { copy.holder })
            .any(|heir| !ranks.contains(&heir))
    };
    let moved =
        before.iter().filter(|member| member.state == MemberState::Joined && ranks.contains(&host(member)));
    let clock = client.env().clock();
    let end = clock.now() + FAILOVER_MAX;
    for earlier in moved {
        let is_done = |member: &MemberEntry| match member.state {
            MemberState::Joined => !ranks.contains(&host(member)),
            MemberState::Starting => false,
            _ => !has_heir(earlier),
        };
        while !client
            .members()
            .await?
            .members
            .iter()
            .any(|member| member.rank == earlier.rank && is_done(member))
        {
            if clock.now() > end {
                let text = format!(
                    "the data of engine {} has not failed over after a minute; see dmg system query",
                    earlier.rank
                );
                return Err(Failure::new(Status::TIMED_OUT.0, text));
            }
            clock.sleep_until(clock.now() + LOOK_INTERVAL).await;
        }
    }
    Ok(())
}

/// Waits until others serve the vpools of the stopped engines, in pools with their own redundancy.
async fn await_primaries(client: &Client, ranks: &[u32]) -> Result<(), Failure> {
    let clock = client.env().clock();
    let end = clock.now() + FAILOVER_MAX;
    loop {
        let members = client.members().await?.members;
        let is_heir = |rank: &u32| {
            !ranks.contains(rank)
                && members.iter().any(|member| member.rank == *rank && member.state == MemberState::Joined)
        };
        let waits = |vpool: &VpoolEntry| {
            vpool.primary.is_none_or(|primary| ranks.contains(&primary)) && vpool.in_sync.iter().any(is_heir)
        };
        let pools = RedundantPool::all(client, &members).await?;
        let Some(RedundantPool { name, .. }) = pools.iter().find(|pool| pool.vpools.iter().any(waits)) else {
            return Ok(());
        };
        if clock.now() > end {
            let text =
                format!("pool {name} has not failed over after a minute; see dmg pool query --vpools {name}");
            return Err(Failure::new(Status::TIMED_OUT.0, text));
        }
        clock.sleep_until(clock.now() + LOOK_INTERVAL).await;
    }
}
