//! `dmg storage add` and `replace`: an engine that serves takes in the new drives of its server file.

use std::{io::ErrorKind, path::Path, time::Duration};

use daos_drives::{DriveReport, State};
use daos_dsm_base::refusal::Refusal;
use daos_xstream::{Clock, Env, rpc::Status};
use uuid::Uuid;

use super::{Consent, Found, Manager, medium};
use crate::{
    config::{Config, DriveClass, DriveConfig},
    fabric::NodeEnv,
};

const LOOK_INTERVAL: Duration = Duration::from_millis(5);

/// Returns the UUIDs of the new drives.
pub async fn add(
    env: &NodeEnv,
    manager: &Manager,
    config: Config,
    engine: Uuid,
    force: bool,
    replaces: Option<Uuid>,
) -> Result<Vec<Uuid>, Refusal> {
    let members = manager.reports().await;
    if let Some(old) = replaces {
        let text = format!("this engine has no drive {old}; see dmg storage query list-devices");
        let member = members
            .iter()
            .find(|member| member.label.drive == old)
            .ok_or(Refusal::new(Status::NOT_FOUND, text))?;
        if member.state == State::Normal {
            return Err(Refusal::new(
                Status::IN_USE,
                format!("drive {old} works; only a missing or faulty one is replaced"),
            ));
        }
    }
    manager.check_folder().await?;
    let new = on_thread(env, move || format_new(&config, engine, &members, force, replaces)).await?;
    let uuids = new.iter().map(|drive| drive.label.drive).collect();
    manager.add(new, replaces).await?;
    Ok(uuids)
}

/// Opening a device may take seconds, and the xstream has to serve meanwhile.
pub(super) async fn on_thread<T: Send + 'static>(
    env: &NodeEnv,
    work: impl FnOnce() -> Result<T, Refusal> + Send + 'static,
) -> Result<T, Refusal> {
    let thread = std::thread::Builder::new().name("prepare drives".to_owned()).spawn(work);
    let thread = thread.map_err(|error| Refusal::new(Status::INTERNAL, error.to_string()))?;
    while !thread.is_finished() {
        env.clock().sleep_until(env.clock().now() + LOOK_INTERVAL).await;
    }
    thread.join().map_err(|_| Status::INTERNAL)?
}

fn format_new(
    config: &Config,
    engine: Uuid,
    members: &[DriveReport],
    force: bool,
    replaces: Option<Uuid>,
) -> Result<Vec<Found>, Refusal> {
    let reread = config.reread().map_err(|error| Refusal::new(Status::INVALID, error.problems.join(". ")))?;
    if reread.directory != config.directory {
        return Err(Refusal::new(
            Status::INVALID,
            "the server file gives this engine another `scm_mount` now; change that back",
        ));
    }
    // After the kernel has renamed devices, a listed name may be that of somebody else's drive.
    let labels: Vec<_> =
        reread.drives.iter().filter_map(|drive| medium::label(&reread, drive).ok()?.ok()).collect();
    if let Some(moved) =
        members.iter().find(|member| member.state == State::Normal && !labels.contains(&member.label))
    {
        let text = format!(
            "the engine uses {}, which its server file does not list; correct `bdev_list` first, best with names in /dev/disk/by-id",
            moved.path
        );
        return Err(Refusal::new(Status::INVALID, text));
    }
    let is_new = |drive: &&DriveConfig| {
        let there = || members.iter().filter(|member| Path::new(&member.path) == drive.path);
        // The folder of a drive that is not mounted looks blank. Only a replacement of that drive may take it.
        let is_vacant = there().all(|member| Some(member.label.drive) == replaces);
        match medium::label(&reread, drive) {
            Ok(Ok(label)) if Some(label.drive) == replaces => force,
            Ok(Ok(label)) => members.iter().all(|member| member.label != label),
            Ok(Err(_)) => is_vacant,
            Err(error) if error.kind() == ErrorKind::NotFound && drive.class != DriveClass::Kdev => is_vacant,
            // A dead drive stays in the list until it is replaced.
            Err(_) => there().next().is_none(),
        }
    };
    let new: Vec<_> = reread.drives.iter().filter(is_new).cloned().collect();
    if new.is_empty() && replaces.is_some() && !force {
        let text = "the server file lists no new drive; add one to `bdev_list`, or go on with --force. \
                    If the old drive is back, a restart of the engine takes it in with its data";
        return Err(Refusal::new(Status::NOT_FOUND, text));
    }
    // Once it is forgotten, a later request would take its place in the list for a new drive.
    if let Some(old) = members.iter().find(|member| Some(member.label.drive) == replaces) {
        let is_at_old = |drive: &DriveConfig| drive.path == Path::new(&old.path);
        let is_reused = new.iter().any(is_at_old)
            || members.iter().any(|member| member.path == old.path && member.label != old.label);
        if reread.drives.iter().any(is_at_old) && !is_reused {
            let text = format!("the server file still lists {}; take it out of `bdev_list` first", old.path);
            return Err(Refusal::new(Status::INVALID, text));
        }
    }
    let was_own = |drive: &&DriveConfig| matches!(medium::label(&reread, drive), Ok(Ok(label)) if label.engine == engine);
    if let Some(drive) = new.iter().find(was_own).filter(|_| !force) {
        let text = format!(
            "{} has this engine's label. If it holds data that has no copy, a restart of the engine takes it back. Otherwise use --force",
            drive.path.display()
        );
        return Err(Refusal::new(Status::EXISTS, text));
    }
    super::format(&reread, &new, engine, Consent { engines: &[], force })
        .map_err(|error| Refusal::new(error.status(), error.to_string()))
}
