//! `daos container`.

use daos::{
    Capabilities, Client, ContainerEntry, ContainerKind, ContainerProperties, DaosError, Epoch,
    FormatOptions, History, OpenOptions, PropertiesSet, Schedule, SnapshotEntry,
    class::{self, Redundancy, Schema},
    history::{CutCause, HistoryReach},
};
use daos_program::{
    moments::{epoch_of, utc},
    output::{Answer, Failure, table},
    system::printed,
};
use daos_types::show_size;
use daos_xstream::rpc::Status;
use serde_json::json;

use super::{
    Opened,
    arguments::{Classes, ContainerCommand, ContainerPath, Layout, Property},
    attributes::{self, Work},
    past,
};
use crate::{access, owner};

/// Enough to read properties. Permission `r` includes it.
const GET_PROPERTIES: OpenOptions =
    OpenOptions { capabilities: Capabilities::GET_PROPERTIES, ..OpenOptions::READ };
/// Enough to read and change properties. Permissions `rw` include it.
const SET_PROPERTIES: OpenOptions = OpenOptions {
    capabilities: Capabilities::GET_PROPERTIES.with(Capabilities::SET_PROPERTIES),
    ..OpenOptions::READ
};

pub async fn run(client: &Client, command: ContainerCommand, json_wanted: bool) -> Result<Answer, Failure> {
    match command {
        ContainerCommand::Create { pool, label, layout, properties, transactional, classes } => {
            let kind = if transactional { ContainerKind::Transactional } else { ContainerKind::Timed };
            let mut made = ContainerProperties { kind, ..ContainerProperties::default() };
            let mut is_exported = false;
            for property in properties {
                match property {
                    Property::History(history) => made.history = history,
                    Property::RdFac(rd_fac) => made.rd_fac = rd_fac,
                    Property::Quota(bytes) => made.quota = bytes,
                    Property::S3(is_on) => is_exported = is_on,
                    Property::Label(_) => {
                        let message = "the label is the argument after the pool, and no property";
                        return Err(Failure::new(Status::INVALID.0, message));
                    }
                }
            }
            let format = apply_classes(&classes, layout, &mut made)?;
            if is_exported {
                check_bucket(&label, format.is_some() && !transactional)?;
            }
            let answer = create(client, &pool, &label, format, made).await?;
            if is_exported {
                let path = ContainerPath { pool, container: label };
                set_properties(client, &path, &PropertiesSet::default(), Some(true)).await?;
            }
            Ok(answer)
        }
        ContainerCommand::List { pool } => list(client, &pool).await,
        ContainerCommand::Query { container } => {
            let opened = Opened::open_path(client, &container, GET_PROPERTIES).await?;
            let outcome = query(&opened).await;
            opened.close(outcome).await
        }
        ContainerCommand::GetProp { container } => {
            let opened = Opened::open_path(client, &container, GET_PROPERTIES).await?;
            let handle = opened.container.handle();
            let outcome =
                async { Ok::<_, DaosError>((handle.query().await?, handle.is_exported().await?)) }.await;
            let (reply, is_exported) = opened.close(outcome.map_err(Failure::from)).await?;
            let properties = &reply.properties;
            let quota = if properties.quota == 0 { "none".to_owned() } else { show_size(properties.quota) };
            let rows = [
                ["label", &printed(&reply.label)],
                ["layout", &properties.layout],
                ["kind", &properties.kind.to_string()],
                ["history", &properties.history.to_string()],
                ["rd_fac", &properties.rd_fac.to_string()],
                ["quota", &quota],
                ["s3", if is_exported { "on" } else { "off" }],
            ];
            let text = table(&rows.map(|row| row.map(str::to_owned).to_vec()));
            Ok(Answer::new(
                json!({ "label": reply.label, "properties": properties, "s3": is_exported }),
                text,
            ))
        }
        ContainerCommand::SetProp { container, properties } => {
            let (mut set, mut is_exported) = (PropertiesSet::default(), None);
            for property in properties {
                match property {
                    Property::History(history) => set.history = Some(history),
                    Property::Label(label) => set.label = Some(label),
                    Property::Quota(bytes) => set.quota = Some(bytes),
                    Property::S3(is_on) => is_exported = Some(is_on),
                    Property::RdFac(_) => {
                        let message = "the rd_fac of a container is fixed when it is made; dmg pool set-prop raises that of its whole pool";
                        return Err(Failure::new(Status::INVALID.0, message));
                    }
                }
            }
            set_properties(client, &container, &set, is_exported).await?;
            Ok(Answer::new(json!({}), String::new()))
        }
        ContainerCommand::Acl(work) => {
            let ContainerPath { pool, container } = work.place();
            access::of_container(client, (pool, container), &work).await
        }
        ContainerCommand::SetOwner { container, new } => {
            owner::set_as_user(client, (&container.pool, &container.container), &new).await
        }
        ContainerCommand::SetAttr { container, name, value } => {
            attributes::of_container(client, &container, Work::Set(name, value)).await
        }
        ContainerCommand::GetAttr { container, name } => {
            attributes::of_container(client, &container, Work::Get(name)).await
        }
        ContainerCommand::ListAttr { container } => {
            attributes::of_container(client, &container, Work::List).await
        }
        ContainerCommand::DelAttr { container, name } => {
            attributes::of_container(client, &container, Work::Delete(name)).await
        }
        ContainerCommand::Destroy { container, force } => {
            let pool = client.pool_connect(&container.pool).await?;
            let outcome = pool.container_destroy(&container.container, force).await;
            pool.disconnect().await?;
            outcome?;
            let name = &container.container;
            Ok(Answer::new(json!({ "container": name }), format!("container {name} destroyed")))
        }
        ContainerCommand::CreateSnap { container, snap, epoch } => {
            let opened = Opened::open_path(client, &container, OpenOptions::WRITE).await?;
            let epoch = epoch.map(Epoch);
            let outcome = match &snap {
                Some(name) => opened.container.snapshot_create_named(epoch, name).await,
                None => opened.container.snapshot_create(epoch).await,
            };
            let epoch = opened.close(outcome.map_err(Failure::from)).await?;
            let text = snap.as_ref().map_or_else(String::new, |name| format!(" {name}"));
            Ok(Answer::new(
                json!({ "epoch": epoch, "name": snap }),
                format!("snapshot{text} of epoch {epoch}"),
            ))
        }
        ContainerCommand::ListSnaps { container } => {
            let opened = Opened::open_path(client, &container, OpenOptions::READ).await?;
            let outcome = async {
                Ok::<_, Failure>((
                    opened.container.snapshot_list().await?,
                    opened.container.timeline().await?,
                ))
            }
            .await;
            let is_timed = opened.container.handle().is_timed();
            let (snapshots, timeline) = opened.close(outcome).await?;
            let row = |snapshot: &SnapshotEntry| {
                let time =
                    if is_timed { utc(timeline.time_ms(snapshot.epoch) / 1000) } else { "-".to_owned() };
                vec![snapshot.epoch.to_string(), time, printed(&snapshot.name)]
            };
            let head = ["Epoch", "Time", "Name"].map(str::to_owned).to_vec();
            let text = match snapshots.is_empty() {
                true => "no snapshot".to_owned(),
                false => table(&std::iter::once(head).chain(snapshots.iter().map(row)).collect::<Vec<_>>()),
            };
            Ok(Answer::new(json!({ "snapshots": snapshots }), text))
        }
        ContainerCommand::DestroySnap { container, snap, epoch } => {
            let opened = Opened::open_path(client, &container, OpenOptions::WRITE).await?;
            let destroy = async {
                let epoch = match (&snap, epoch) {
                    (Some(name), _) => epoch_of(&opened.container, name).await?,
                    (None, epoch) => Epoch(epoch.unwrap_or_default()),
                };
                let known = opened.container.snapshots().await?;
                if !known.contains(&epoch) {
                    let message =
                        format!("there is no snapshot of epoch {epoch}; daos container list-snaps shows all");
                    return Err(Failure::new(Status::NOT_FOUND.0, message));
                }
                opened.container.snapshot_destroy(epoch).await?;
                Ok(epoch)
            };
            let outcome = destroy.await;
            let epoch = opened.close(outcome).await?;
            Ok(Answer::new(json!({ "epoch": epoch }), format!("snapshot of epoch {epoch} destroyed")))
        }
        ContainerCommand::Snapshots { container, every, keep, off } => {
            snapshots(client, &container, (every, keep), off).await
        }
        ContainerCommand::Past(command) => past::of_container(client, command, json_wanted).await,
    }
}

async fn set_properties(
    client: &Client,
    path: &ContainerPath,
    set: &PropertiesSet,
    is_exported: Option<bool>,
) -> Result<(), Failure> {
    let opened = Opened::open_path(client, path, SET_PROPERTIES).await?;
    let work = async {
        let handle = opened.container.handle();
        let renames_bucket =
            is_exported.is_none() && set.label.is_some() && handle.is_exported().await.unwrap_or(false);
        if is_exported == Some(true) || renames_bucket {
            let label = set.label.clone().or(handle.query().await.map_err(DaosError::from)?.label);
            check_bucket(&printed(&label), handle.is_timed() && handle.properties().layout == "POSIX")?;
        }
        handle.properties_set(set).await.map_err(DaosError::from)?;
        if let Some(is_exported) = is_exported {
            handle.set_exported(is_exported).await.map_err(DaosError::from)?;
        }
        Ok(())
    };
    let outcome = work.await;
    opened.close(outcome).await
}

/// Refuses a container that no gateway could serve.
fn check_bucket(label: &str, has_shared_files: bool) -> Result<(), Failure> {
    let is_word = |word: &str| {
        !word.is_empty() && word.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-'))
    };
    let is_name = (3..=63).contains(&label.len())
        && label.split('.').all(is_word)
        && label.trim_matches('-') == label
        && !label.contains("--");
    let message = match (has_shared_files, is_name) {
        (true, true) => return Ok(()),
        (false, _) => "s3:on needs a container of type POSIX that is not transactional".to_owned(),
        _ => format!(
            "{label:?} cannot name a bucket; take a label of 3 to 63 small letters, digits, dots and single hyphens"
        ),
    };
    Err(Failure::new(Status::INVALID.0, message))
}

/// How many snapshots a new schedule keeps.
const USUAL_SNAPSHOTS: u32 = 24;

/// Sets or shows when snapshots are taken by themselves.
async fn snapshots(
    client: &Client,
    path: &ContainerPath,
    (every, keep): (Option<History>, Option<u32>),
    off: bool,
) -> Result<Answer, Failure> {
    let change = match every {
        Some(History::Seconds(every)) => Some(Some(every)),
        Some(_) => return Err(Failure::new(Status::INVALID.0, "--every needs a time, such as 10m or 1h")),
        None => off.then_some(None),
    };
    let options = if change.is_some() { SET_PROPERTIES } else { GET_PROPERTIES };
    let opened = Opened::open_path(client, path, options).await?;
    let work = async {
        let handle = opened.container.handle();
        if let Some(every) = change {
            let present = handle.query().await.map_err(DaosError::from)?.schedule;
            let keep = keep.or(present.map(|present| present.keep)).unwrap_or(USUAL_SNAPSHOTS);
            let schedule = Some(every.map(|every| Schedule { every, keep }));
            let set = PropertiesSet { schedule, ..PropertiesSet::default() };
            handle.properties_set(&set).await.map_err(DaosError::from)?;
        }
        Ok(handle.query().await.map_err(DaosError::from)?.schedule)
    };
    let outcome = work.await;
    let schedule = opened.close(outcome).await?;
    let text = match schedule {
        Some(Schedule { every, keep }) => {
            format!("a snapshot every {}, and {keep} are kept", History::Seconds(every))
        }
        None => "no snapshots are taken by themselves; --every 10m --keep 24 begins that".to_owned(),
    };
    Ok(Answer::new(json!({ "schedule": schedule }), text))
}

/// Has a new container insist on the copies that its classes want. Returns the form of its file system, if it shall have one.
fn apply_classes(
    classes: &Classes,
    layout: Layout,
    properties: &mut ContainerProperties,
) -> Result<Option<FormatOptions>, Failure> {
    let (&Classes { oclass, dir_oclass, file_oclass, ec_threshold }, insisted) = (classes, properties.rd_fac);
    for class in [oclass, dir_oclass, file_oclass].into_iter().flatten() {
        let schema = Schema::of(class).map_err(DaosError::from)?;
        let failures = schema.redundancy.failures();
        if matches!(schema.redundancy, Redundancy::Erasure { .. }) && failures < insisted {
            return Err(Failure::new(
                22,
                format!(
                    "{schema} survives fewer failures than rd_fac:{insisted}; take a class with {insisted} cells of parity"
                ),
            ));
        }
        properties.rd_fac = properties.rd_fac.max(failures);
    }
    properties.object_class = oclass.map_or(0, |class| class.0);
    let usual = FormatOptions::default();
    match layout {
        Layout::Posix => Ok(Some(FormatOptions {
            directory_class: dir_oclass.or(oclass.map(class::fixed)).unwrap_or(usual.directory_class),
            file_class: file_oclass.or(oclass).unwrap_or(usual.file_class),
            threshold: ec_threshold.unwrap_or_default(),
            ..usual
        })),
        Layout::Unknown if dir_oclass.or(file_oclass).is_none() && ec_threshold.is_none() => Ok(None),
        Layout::Unknown => Err(Failure::new(
            Status::INVALID.0,
            "classes of folders and files, and their threshold, take --type POSIX",
        )),
    }
}

async fn create(
    client: &Client,
    pool_name: &str,
    label: &str,
    format: Option<FormatOptions>,
    properties: ContainerProperties,
) -> Result<Answer, Failure> {
    let pool =
        client.pool_connect_as(pool_name, Capabilities::READ.with(Capabilities::CREATE_CONTAINER)).await?;
    let outcome = match format {
        Some(format) => pool.container_create_posix_with(Some(label), properties, format).await,
        None => pool.container_create(Some(label), properties, None).await,
    };
    pool.disconnect().await?;
    let uuid = outcome?;
    let text = format!("container {label} ({uuid}) in pool {pool_name}");
    Ok(Answer::new(json!({ "uuid": uuid, "label": label }), text))
}

/// Containers of a pool.
pub async fn list(client: &Client, pool_name: &str) -> Result<Answer, Failure> {
    let pool = client.pool_connect_as(pool_name, Capabilities::READ).await?;
    let outcome = pool.container_list().await;
    pool.disconnect().await?;
    let containers = outcome?;
    let head = vec!["Label".to_owned(), "UUID".to_owned()];
    let row = |entry: &ContainerEntry| vec![printed(&entry.label), entry.uuid.to_string()];
    let text = if containers.is_empty() {
        format!("no container; make one with daos container create {pool_name} LABEL")
    } else {
        table(&std::iter::once(head).chain(containers.iter().map(row)).collect::<Vec<_>>())
    };
    Ok(Answer::new(json!({ "containers": containers }), text))
}

async fn query(opened: &Opened) -> Result<Answer, Failure> {
    let reply = opened.container.handle().query_with_space().await.map_err(daos::DaosError::from)?;
    let layout = match reply.properties.layout.as_str() {
        "" => "none (made without --type)",
        layout => layout,
    };
    let space = reply.space.unwrap_or_default();
    let timed = reply.properties.kind == ContainerKind::Timed;
    let timeline = opened.container.timeline().await?;
    let shown = |epoch: Epoch| match timed {
        true => format!("{epoch} ({})", utc(timeline.time_ms(epoch) / 1000)),
        false => epoch.to_string(),
    };
    let quota = match reply.properties.quota {
        0 => String::new(),
        bytes => format!("\nquota {}", show_size(bytes)),
    };
    let since = |epoch: Epoch| match epoch {
        Epoch::ZERO => "back to the beginning".to_owned(),
        epoch => format!("back to epoch {}", shown(epoch)),
    };
    let HistoryReach { whole_from, cause } =
        opened.container.handle().reach().await.map_err(DaosError::from)?;
    let mut reach = since(space.oldest);
    if whole_from > space.oldest {
        reach = format!("names and small files {reach}; everything {}", since(whole_from));
    }
    reach += match cause {
        None => "",
        Some(CutCause::Quota) => "\nhistory was cut early, because a quota was reached",
        Some(_) => "\nhistory was cut early, because the pool was nearly full",
    };
    let text = format!(
        "container {} ({})\nlayout {layout}, owner {}:{}\n{} kept, {} of it history, {reach}{quota}\nnewest epoch {}\n{} handles, {} snapshots",
        printed(&reply.label),
        reply.uuid,
        reply.owner.uid,
        reply.owner.gid,
        show_size(space.data_bytes),
        show_size(space.history_bytes),
        shown(reply.epochs.container_hce),
        reply.handles,
        reply.snapshots
    );
    let mut answer = Answer::new(&reply, text);
    (answer.response["whole_from"], answer.response["history_cut_by"]) = (json!(whole_from), json!(cause));
    past::describe_copy(&opened.container, &mut answer).await?;
    Ok(answer)
}
