//! `dmg storage`: formatted once, and then full or not.

use std::{path::Path, process::Command, time::Duration};

use daos::{Client, MemberState, TargetCache, TargetSpace};
use daos_types::show_size;
use daos_xstream::{
    Clock, Env,
    rpc::system::{self, SystemInfo},
};
use serde_json::json;

use crate::{
    output::{Answer, Failure, table},
    system::{SystemArguments, TIMEOUT},
};

/// The server file of the engine of this machine.
pub const SERVER_FILE: &str = "/etc/daos/server.yml";
const LOOK_INTERVAL: Duration = Duration::from_millis(100);

/// Connects to an engine that may have been started a moment ago.
#[allow(clippy::disallowed_methods, reason = "a program that has no client yet, and nothing else to do")]
pub fn connect(arguments: &SystemArguments) -> Result<Client, Failure> {
    let attempts = TIMEOUT.as_millis() / LOOK_INTERVAL.as_millis();
    for _ in 1..attempts {
        if let Ok(client) = arguments.connect() {
            return Ok(client);
        }
        std::thread::sleep(LOOK_INTERVAL);
    }
    arguments.connect()
}

/// Says how to empty a stopped engine that [`clear`] does not know.
pub fn no_engine(failure: Failure, force: bool) -> Failure {
    let remedy = "; to remove all data of a stopped engine: daos_engine --config SERVER_FILE --clear";
    Failure { message: failure.message + if force { remedy } else { "" }, ..failure }
}

/// Removes all data of the engine of this machine, which does not run. `None`: there is none, or it runs.
pub fn clear(arguments: &SystemArguments) -> Option<Result<Answer, Failure>> {
    let is_named = arguments.dir.is_some() || arguments.agent_file.is_some();
    if is_named || !Path::new(SERVER_FILE).exists() || arguments.connect().is_ok() {
        return None;
    }
    let cleared = Command::new("daos_engine").args(["--config", SERVER_FILE, "--clear"]).output();
    Some(match cleared {
        Ok(output) if output.status.success() => {
            Ok(Answer::new(json!({}), String::from_utf8_lossy(&output.stdout).trim_end()))
        }
        Ok(output) => Err(Failure::new(1, String::from_utf8_lossy(&output.stderr).trim_end())),
        Err(error) => Err(Failure::new(1, format!("daos_engine: {error}"))),
    })
}

/// Formats the storage of an engine. One that is alone serves when this returns; others may have to wait for each other.
pub async fn format(client: &Client, force: bool) -> Result<Answer, Failure> {
    client.system_call(system::FORMAT, &[u8::from(force)], TIMEOUT).await?;
    let clock = client.env().clock();
    let end = clock.now() + TIMEOUT;
    while client.engine_count() == 1 && clock.now() < end {
        let body = client.system_call(system::QUERY, &[], TIMEOUT).await?;
        if postcard::from_bytes(&body).is_ok_and(|info: SystemInfo| info.serves) {
            break;
        }
        clock.sleep_until(clock.now() + LOOK_INTERVAL).await;
    }
    Ok(Answer::new(json!({}), "formatted"))
}

/// Space and page cache of each target.
pub async fn usage(client: &Client) -> Result<Answer, Failure> {
    let storage = client.storage_query().await?;
    let head = ["Rank", "Target", "Memory tier", "free", "Block tier", "free"].map(str::to_owned).to_vec();
    let row = |space: &TargetSpace| {
        let sizes = [space.scm_bytes, space.scm_bytes_free, space.block_bytes, space.block_bytes_free];
        [space.rank.to_string(), space.index.to_string()].into_iter().chain(sizes.map(show_size)).collect()
    };
    let rows: Vec<_> = std::iter::once(head).chain(storage.targets.iter().map(row)).collect();
    let mut text = format!(
        "{} for pools, {} of it in pools\n{}",
        show_size(storage.bytes),
        show_size(storage.bytes_in_pools),
        table(&rows)
    );
    text = format!(
        "{}\nBoth tiers lie on disk. In a pool of one space, either can take the free bytes of both.",
        text.trim_end()
    );
    let members = client.members().await;
    for member in members.iter().flat_map(|all| &all.members) {
        if member.state != MemberState::Joined
            && storage.targets.iter().all(|space| space.rank != member.rank)
        {
            text +=
                &format!("\nEngine {} is not there: its capacity and its targets are left out.", member.rank);
        }
    }
    let caches = client.cache_query().await?;
    if !caches.is_empty() {
        let head =
            ["Rank", "Target", "Memory budget", "resident", "Hit rate", "Misses"].map(str::to_owned).to_vec();
        let rows: Vec<_> = std::iter::once(head).chain(caches.iter().map(cache_row)).collect();
        text = format!("{}\n\n{}", text.trim_end(), table(&rows));
    }
    let with_rate = |cache: &TargetCache| {
        let mut value = json!(cache);
        value["hit_rate"] = json!(cache.hit_rate());
        value
    };
    let mut answer = Answer::new(&storage, text);
    answer.response["caches"] = caches.iter().map(with_rate).collect();
    Ok(answer)
}

fn cache_row(cache: &TargetCache) -> Vec<String> {
    vec![
        cache.rank.to_string(),
        cache.index.to_string(),
        show_size(cache.budget_bytes),
        show_size(cache.resident_bytes),
        cache.hit_rate().map_or_else(|| "-".to_owned(), |rate| format!("{:.1} %", rate * 100.0)),
        cache.misses.to_string(),
    ]
}
