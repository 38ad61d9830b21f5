//! The commands about the past of files, and their two ways to it.
//!
//! A caller who may open the container does that. Any other caller with a path on a mount asks the mount, and copies by system calls.

use std::{
    pin::pin,
    process::ExitCode,
    task::{Context, Poll, Waker},
};

use daos::{Client, DaosError, OpenOptions};
use daos_program::{
    output::{Answer, Failure, finish, finish_partly},
    system::{Connected, SystemArguments},
    undo::{Question, UNTIMED, versions_answer},
};
use daos_xstream::rpc::Status;

use super::{arguments::FilePast, changes, explained, gone, mounted::Mounted, removed, restore};
use crate::daos::{
    Opened,
    files::{FileSystem, Remote},
    options::place_of,
};

/// An answer, and why only a part of the work was done.
pub type Outcome = Result<(Answer, Option<Failure>), Failure>;

pub fn of_files(system: &SystemArguments, command: &FilePast) -> ExitCode {
    match run(system, command) {
        Ok((answer, Some(failure))) => finish_partly("daos", system.json, answer, failure),
        outcome => finish("daos", system.json, outcome.map(|(answer, _)| answer)),
    }
}

fn run(system: &SystemArguments, command: &FilePast) -> Outcome {
    let (path, writes) = match command {
        FilePast::Changes(changes) => {
            let client = system.connect()?;
            return Ok((client.block_on(changes::run(&client, changes, system.json))?, None));
        }
        FilePast::Versions { path } | FilePast::Removed { path, .. } => (path, false),
        FilePast::Restore(restore) => (&restore.path, !restore.dry_run),
    };
    let place = place_of(path)?;
    // A refusal that has another reason than the caller's key stands.
    let mut has_key = false;
    let open = |client: Connected| {
        let opened = client.block_on(open(&client, &place, writes));
        has_key = opened.is_err() && client.block_on(may_open(&client, &place, writes));
        Ok((opened?, client))
    };
    match (system.connect().and_then(open), &place.mount) {
        (Ok((opened, client)), _) => client.block_on(async {
            let outcome =
                explained(&opened.container, directly(&opened, &place, command, system.json).await).await;
            opened.close(outcome).await
        }),
        (Err(_), Some(root)) if !has_key => {
            let place = place.seen_from_mount();
            let mounted = Mounted::new(root, &place.path)?;
            let work = pin!(through(&mounted, &place, command, system.json));
            match work.poll(&mut Context::from_waker(Waker::noop())) {
                Poll::Ready(Err(failure)) if failure.is_gone => {
                    Err(gone(&mounted.ask::<String>(&Question::Reach)?))
                }
                Poll::Ready(outcome) => outcome,
                Poll::Pending => unreachable!("system calls block"),
            }
        }
        (Err(failure), _) => Err(failure),
    }
}

async fn may_open(client: &Client, place: &Remote, writes: bool) -> bool {
    let options = if writes { OpenOptions::WRITE } else { OpenOptions::READ };
    match Opened::open(client, &place.pool, &place.container, options).await {
        Ok(opened) => opened.close(Ok(())).await.is_ok(),
        Err(failure) => failure.status == Status::READ_ONLY.0,
    }
}

async fn open(client: &Client, place: &Remote, writes: bool) -> Result<Opened, Failure> {
    if writes {
        prepare_to_write(client, place).await?;
    }
    place.open(client, if writes { OpenOptions::WRITE } else { OpenOptions::READ }).await
}

/// Refuses a read-only copy. In a transactional container it waits until the epoch of a writer that was killed is given up.
async fn prepare_to_write(client: &Client, place: &Remote) -> Result<(), Failure> {
    let opened = place.open_for(client, OpenOptions::READ, OpenOptions::WRITE.capabilities).await?;
    let handle = opened.container.handle();
    let prepare = async {
        if handle.copy_state().await.map_err(DaosError::from)?.is_some() {
            let message = "the container is a read-only copy; take files from it with daos filesystem copy, or from .snapshots of a mount";
            return Err(Failure::new(Status::READ_ONLY.0, message));
        }
        // A claim waits for such writers, and is refused beside those that live.
        if !handle.is_timed()
            && let Ok(name) = place.container.parse()
            && let Ok(claim) = opened.pool.handle().container_claim(name, false).await
        {
            claim.close().await.map_err(DaosError::from)?;
        }
        Ok(())
    };
    let outcome = prepare.await;
    opened.close(outcome).await
}

/// The present files of a timed container, with all that mounts have gathered.
pub async fn present_files(opened: &Opened) -> Result<FileSystem, Failure> {
    if !opened.container.handle().is_timed() {
        return Err(Failure::new(Status::INVALID.0, UNTIMED));
    }
    opened.container.settle(None).await?;
    Ok(opened.container.mount_newest().await?)
}

async fn directly(opened: &Opened, place: &Remote, command: &FilePast, json_wanted: bool) -> Outcome {
    let container = &opened.container;
    let answer = match command {
        FilePast::Versions { .. } => {
            versions_answer(container, &place.path, &container.versions(&place.path).await?, |_| true).await
        }
        FilePast::Removed { recursive, .. } => {
            let (files, timeline) = (present_files(opened).await?, container.timeline().await?);
            removed::list(&files, place, *recursive, |epochs| {
                Ok(epochs.iter().map(|epoch| timeline.time_ms(*epoch)).collect())
            })
            .await
        }
        FilePast::Restore(arguments) => {
            return restore::directly(opened, place, arguments, json_wanted).await;
        }
        FilePast::Changes(_) => unreachable!("it has only one way"),
    };
    Ok((answer?, None))
}

async fn through(mounted: &Mounted, place: &Remote, command: &FilePast, json_wanted: bool) -> Outcome {
    let answer = match command {
        FilePast::Versions { .. } => {
            let (response, text): (String, String) = mounted.ask(&Question::Versions(place.path.clone()))?;
            let response: serde_json::Value =
                serde_json::from_str(&response).map_err(std::io::Error::from)?;
            Answer::new(response, text)
        }
        FilePast::Removed { recursive, .. } => {
            mounted.check_readable(&place.path)?;
            removed::list(mounted, place, *recursive, |epochs| mounted.times(epochs)).await?
        }
        FilePast::Restore(arguments) => {
            return restore::through(mounted, place, arguments, json_wanted).await;
        }
        FilePast::Changes(_) => unreachable!("it has only one way"),
    };
    Ok((answer, None))
}
