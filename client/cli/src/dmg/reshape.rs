//! `dmg storage grow` and `dmg storage remove`.

use std::{io::Write, time::Duration};

use daos::{Client, DriveEntry, DriveRemoval};
use daos_program::output::{Answer, Failure};
use daos_types::{show_size, text::escape};
use daos_xstream::{Clock, Env, rpc::Status, timeout};
use serde_json::json;
use uuid::Uuid;

use super::drives::named_engine;

const LOOK_INTERVAL: Duration = Duration::from_millis(200);
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);
/// How long an engine may be away, or a removal may stand still at an obstacle. The engine tries again in less.
const PATIENCE: Duration = Duration::from_secs(15);

pub async fn grow(client: &Client, rank: Option<u32>, only: Option<Uuid>) -> Result<Answer, Failure> {
    let (rank, before) = engine_and_drives(client, rank, only).await?;
    client.drives_grow(rank, only).await?;
    let (mut grown, mut text) = (Vec::new(), String::new());
    for DriveEntry { uuid, path, total_bytes, .. } in client.drives(rank).await? {
        if let Some(old) = before.iter().find(|old| old.uuid == uuid && old.total_bytes < total_bytes) {
            let [from, to] = [old.total_bytes, total_bytes].map(show_size);
            text += &format!("engine {rank}: drive {} has grown from {from} to {to}\n", escape(&path));
            grown.push(uuid);
        }
    }
    text += match grown.is_empty() {
        true => "no drive has new room; dmg storage grow --help says how to enlarge one",
        false => "dmg pool resize gives the room to a pool",
    };
    Ok(Answer::new(json!({ "rank": rank, "grown": grown }), text))
}

pub async fn remove(client: &Client, rank: Option<u32>, uuid: Uuid, waits: bool) -> Result<Answer, Failure> {
    let (rank, name) = engine_and_name(client, rank, uuid).await?;
    match client.drive_remove(rank, uuid).await {
        // It was there just now. So an earlier command or attempt has removed it.
        Err(error)
            if error.status() == Status::NOT_FOUND.0
                && client.drive_removal(rank, uuid).await? == DriveRemoval::Gone => {}
        begun => begun?,
    }
    let (state, text) = match waits {
        true => {
            watch(client, rank, uuid, &name).await?;
            ("removed", "is empty and removed; take it out of the server file")
        }
        false => ("leaving", "is being emptied; dmg storage query list-devices shows what is left"),
    };
    Ok(Answer::new(json!({ "rank": rank, "uuid": uuid, "state": state }), format!("{name} {text}")))
}

pub async fn keep(client: &Client, rank: Option<u32>, uuid: Uuid) -> Result<Answer, Failure> {
    let (rank, name) = engine_and_name(client, rank, uuid).await?;
    client.drive_keep(rank, uuid).await?;
    Ok(Answer::new(json!({ "rank": rank, "uuid": uuid, "state": "staying" }), format!("{name} stays in use")))
}

/// Shows the progress until the drive is gone.
async fn watch(client: &Client, rank: u32, uuid: Uuid, name: &str) -> Result<(), Failure> {
    let clock = client.env().clock();
    let (mut next_line, mut last_progress) = (clock.now(), (u64::MAX, clock.now()));
    loop {
        let removal = timeout(clock, clock.now() + PATIENCE, client.drive_removal(rank, uuid)).await.map_err(|_| {
            let text = format!("engine {rank} does not answer; it goes on when it is back, and this command shows how far it is");
            Failure::new(Status::TIMED_OUT.0, text)
        })?;
        let left = match removal? {
            DriveRemoval::Gone => return Ok(()),
            DriveRemoval::Blocked { reason, .. } if clock.now().since(last_progress.1) > PATIENCE => {
                let text = format!(
                    "{name} cannot be emptied: {}. The engine keeps trying until --cancel",
                    escape(&reason)
                );
                return Err(Failure::new(Status::NOT_EMPTY.0, text));
            }
            DriveRemoval::Moving { bytes_left } | DriveRemoval::Blocked { bytes_left, .. } => bytes_left,
            _ => {
                return Err(Failure::new(
                    Status::IN_USE.0,
                    format!("{name} stays; somebody has cancelled its removal"),
                ));
            }
        };
        if left < last_progress.0 {
            last_progress = (left, clock.now());
        }
        if clock.now() >= next_line {
            // The removal does not depend on a reader.
            let _ = writeln!(std::io::stderr(), "{name}: {} left", show_size(left));
            next_line = clock.now() + PROGRESS_INTERVAL;
        }
        clock.sleep_until(clock.now() + LOOK_INTERVAL).await;
    }
}

async fn engine_and_drives(
    client: &Client,
    rank: Option<u32>,
    drive: Option<Uuid>,
) -> Result<(u32, Vec<DriveEntry>), Failure> {
    let (rank, clock) = (named_engine(client, rank, drive).await?.rank, client.env().clock());
    let drives = timeout(clock, clock.now() + PATIENCE, client.drives(rank)).await;
    let silent =
        |_| Failure::new(Status::TIMED_OUT.0, format!("engine {rank} does not answer; see dmg system query"));
    Ok((rank, drives.map_err(silent)??))
}

/// The engine of a drive, and what messages call the drive.
async fn engine_and_name(client: &Client, rank: Option<u32>, uuid: Uuid) -> Result<(u32, String), Failure> {
    let (rank, drives) = engine_and_drives(client, rank, Some(uuid)).await?;
    let unknown =
        format!("engine {rank} has no drive {uuid}, or has removed it; see dmg storage query list-devices");
    let drive = drives.iter().find(|drive| drive.uuid == uuid && !uuid.is_nil());
    let drive = drive.ok_or_else(|| Failure::new(Status::NOT_FOUND.0, unknown))?;
    Ok((rank, format!("engine {rank}: drive {}", escape(&drive.path))))
}
