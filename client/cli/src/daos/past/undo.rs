//! `daos filesystem versions` and `restore`, and `daos container rollback`.

use std::{
    cell::{Cell, RefCell},
    rc::Rc,
};

use daos::{
    Client, Container, DaosError, Epoch, OpenOptions,
    copy::{self, Step},
    history::FileVersion,
};
use daos_program::{
    moments::utc,
    output::{Answer, Failure, print, table},
};
use daos_types::text::escape_bytes;
use daos_xstream::rpc::Status;
use indicatif::HumanBytes;
use serde_json::json;

use super::{
    Bar,
    arguments::{Moment, Restore},
    explained,
    pins::Pins,
    shown,
};
use crate::daos::{
    Opened,
    arguments::ContainerPath,
    files::{self, Remote, type_name},
    options::place_of,
};

/// Paths that the JSON answer of a restore lists, of those that are made and of those that are replaced.
const LISTED_MAX: usize = 100_000;

pub async fn versions(client: &Client, place: &Remote) -> Result<Answer, Failure> {
    let opened = place.open(client, OpenOptions::READ).await?;
    let is_timed = opened.container.handle().is_timed();
    let find = async {
        let versions = opened.container.versions(&place.path).await?;
        if versions.is_empty() {
            let message = format!(
                "{}: no such file or directory, neither now nor in the history or a snapshot",
                place.path
            );
            return Err(Failure::new(Status::NOT_FOUND.0, message));
        }
        Ok((versions, opened.container.snapshot_list().await?))
    };
    let outcome = find.await;
    let timeline = opened.container.timeline().await;
    let (versions, snapshots) = opened.close(outcome).await?;
    let timeline = timeline?;
    let (mut rows, mut list) =
        (vec![["Time", "Size", "Epoch", "Snapshots"].map(str::to_owned).to_vec()], Vec::new());
    for (index, FileVersion { epoch, inode, .. }) in versions.iter().enumerate() {
        let shows = |snapshot: &&daos::SnapshotEntry| {
            snapshot.epoch >= *epoch && (index == 0 || snapshot.epoch < versions[index - 1].epoch)
        };
        let name = |snapshot: &daos::SnapshotEntry| {
            snapshot.name.as_ref().map_or_else(|| snapshot.epoch.to_string(), ToString::to_string)
        };
        let names = Vec::from_iter(snapshots.iter().filter(shows).map(name));
        let time = is_timed
            .then_some(timeline.time_ms(*epoch) / 1000)
            .or(inode.as_ref().map(|inode| inode.changed / 1_000_000_000))
            .map(utc);
        let size = match inode {
            Some(inode) if inode.file_type == daos::fs::FileType::File => inode.size.to_string(),
            Some(inode) => type_name(inode.file_type).to_owned(),
            None => "removed".to_owned(),
        };
        let some_names = match &names[..] {
            [first, _, _, .., last] => format!("{first} to {last} ({})", names.len()),
            few => few.join(" "),
        };
        rows.push(vec![time.clone().unwrap_or_else(|| "-".to_owned()), size, epoch.to_string(), some_names]);
        let entry = inode.as_ref().map(|inode| files::attributes(inode, place.path.as_bytes()));
        list.push(json!({ "epoch": epoch, "time": time, "entry": entry, "snapshots": names }));
    }
    Ok(Answer::new(json!({ "versions": list }), table(&rows)))
}

/// What a restore will do: of paths that are made, and of those that are replaced, the count and the first ones.
#[derive(Default)]
struct Plan {
    steps: [(u64, Vec<String>); 2],
    unprinted: Option<Failure>,
}

pub async fn restore(client: &Client, arguments: &Restore, json_wanted: bool) -> Result<Answer, Failure> {
    let place = place_of(&arguments.path)?;
    let to = match &arguments.to {
        // A path on a mount is one of the container, too.
        Some(to) => match place_of(to) {
            Ok(named) if (&named.pool, &named.container) == (&place.pool, &place.container) => Some(
                named.path.trim_end_matches('/').to_owned()
                    + if to.ends_with('/') || named.path == "/" { "/" } else { "" },
            ),
            Err(_) if to.starts_with('/') => Some(to.clone()),
            _ => {
                return Err(Failure::new(
                    Status::INVALID.0,
                    "--to takes a path in the same container, such as /old/results",
                ));
            }
        },
        None => None,
    };
    if !arguments.dry_run {
        prepare_to_write(client, &place).await?;
    }
    let options = if arguments.dry_run { OpenOptions::READ } else { OpenOptions::WRITE };
    let opened = place.open(client, options).await?;
    let (container, pins, has_begun) =
        (&opened.container, Pins::of("restore", to.as_ref().unwrap_or(&place.path)), Cell::new(false));
    let restore = async {
        let paths = (&place.path[..], to.as_deref());
        if arguments.dry_run {
            let epoch = arguments.moment.epoch(container).await?;
            return restore_in(container, arguments, (epoch, paths), &has_begun, json_wanted).await;
        }
        let pin = pins.pin(container, &arguments.moment).await?;
        let outcome = restore_in(container, arguments, (pin.epoch, paths), &has_begun, json_wanted).await;
        pins.release(container, &pin, outcome, has_begun.get()).await
    };
    let outcome = explained(container, restore.await).await;
    opened.close(outcome).await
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

async fn restore_in(
    container: &Container,
    arguments: &Restore,
    (epoch, (from, to)): (Epoch, (&str, Option<&str>)),
    has_begun: &Cell<bool>,
    json_wanted: bool,
) -> Result<Answer, Failure> {
    let dry_run = arguments.dry_run;
    let restore = match copy::Restore::new(container, epoch, from.as_bytes(), to.map(str::as_bytes)).await {
        Err(DaosError::Fs(daos::FsError::NotFound(_))) => {
            let message = format!(
                "{from} was not there at {}; daos filesystem versions shows when it was",
                shown(container, epoch).await
            );
            return Err(Failure::new(Status::NOT_FOUND.0, message));
        }
        restore => restore?,
    };
    let plan = Rc::new(RefCell::new(Plan::default()));
    let noted = plan.clone();
    let planner = move |path: &[u8], step: Step| {
        let (plan, replaces) = (&mut *noted.borrow_mut(), step == Step::Replace);
        let (count, paths) = &mut plan.steps[usize::from(replaces)];
        *count += 1;
        if json_wanted && paths.len() < LISTED_MAX {
            paths.push(String::from_utf8_lossy(path).into_owned());
        } else if !json_wanted && (replaces || dry_run) && plan.unprinted.is_none() {
            let verb = if replaces { "replace" } else { "make" };
            plan.unprinted = print(format!("{verb} {}\n", escape_bytes(path)).as_bytes()).err();
        }
    };
    restore.plan(planner).await?;
    let Plan { steps: [(made, made_paths), (replaced, replaced_paths)], unprinted } = plan.take();
    unprinted.map_or(Ok(()), Err)?;
    let mut response = json!({
        "epoch": epoch, "dry_run": dry_run, "made": made, "replaced": replaced, "made_paths": made_paths, "replaced_paths": replaced_paths,
    });
    let planned = format!(
        "{made} to make and {replaced} to replace at {}, from {}",
        escape_bytes(restore.path()),
        shown(container, epoch).await
    );
    if dry_run {
        return Ok(Answer::new(response, format!("{planned}; nothing was changed")));
    }
    if !json_wanted {
        print(format!("{planned}\n").as_bytes())?;
    }
    let (before, bar) = (container.settle(None).await?, Bar::new(arguments.quiet || json_wanted));
    let shown = bar.0.clone();
    has_begun.set(true);
    let done = restore.run(move |progress| files::show(&shown, progress)).await?;
    (response["before"], response["bytes"]) = (before.0.into(), done.bytes.into());
    let mut text = format!(
        "restored {} files, {} folders, {} links, {}",
        done.files,
        done.directories,
        done.links,
        HumanBytes(done.bytes)
    );
    if replaced > 0 {
        text += &format!("; what was replaced is in --epoch {before}");
    }
    Ok(Answer::new(response, text))
}

pub async fn rollback(
    client: &Client,
    path: &ContainerPath,
    (moment, force): (&Moment, bool),
    bar: &Bar,
) -> Result<Answer, Failure> {
    let opened = Opened::open_path(client, path, OpenOptions::READ).await?;
    let container = &opened.container;
    let roll_back = async {
        let (pins, uuid) = (Pins::of("rollback-at", ""), container.handle().container().to_string());
        // A writer would be in the way of the rollback.
        let as_writer = async || Opened::open(client, &path.pool, &uuid, OpenOptions::WRITE).await;
        let mut pin = None;
        if moment.at.is_some() {
            let writer = as_writer().await?;
            let pinned = pins.pin(&writer.container, moment).await;
            pin = Some(writer.close(pinned).await?);
        }
        let epoch = match &pin {
            Some(pin) => pin.epoch,
            None => moment.epoch(container).await?,
        };
        let (pool, mut has_begun) = (client.pool_connect(&path.pool).await?, false);
        let report = |traffic: &_| {
            has_begun = true;
            bar.show(traffic);
        };
        let mut done = pool.container_rollback(&uuid, epoch, force, report).await.map_err(Failure::from);
        if let Err(failure) = &mut done
            && has_begun
            && container.handle().is_timed()
        {
            failure.message +=
                ". The rollback is not finished: files may mix both states until it is run again";
        }
        let disconnected = pool.disconnect().await;
        if let Some(pin) = pin.filter(|_| done.is_ok() || !has_begun)
            && let Ok(writer) = as_writer().await
        {
            let released = pins.release(&writer.container, &pin, done, has_begun).await;
            done = writer.close(released).await;
        }
        let done = done?;
        disconnected?;
        let snapshots = container.snapshot_list().await?;
        let name_of = |epoch: Epoch| {
            let name = snapshots
                .iter()
                .find(|snapshot| snapshot.epoch == epoch)
                .and_then(|snapshot| snapshot.name.as_ref());
            name.map_or_else(|| epoch.to_string(), ToString::to_string)
        };
        let (name, unfinished) = (name_of(done.before), done.unfinished.map(name_of));
        let response = json!({ "epoch": epoch, "before": done.before, "before_snapshot": name, "unfinished_snapshot": unfinished });
        let mut answer =
            bar.answer(response, &format!("rolled back to {}", shown(container, epoch).await), &done.traffic);
        answer.text += &format!("\nsnapshot {name} has the state before; destroy it when you are sure");
        if let Some(name) = unfinished {
            answer.text += &format!(
                "\nan earlier rollback was not finished; snapshot {name} has the state before that one"
            );
        }
        Ok(answer)
    };
    let outcome = explained(container, roll_back.await).await;
    opened.close(outcome).await
}
