//! `daos kv`, `daos array`, `daos object`.

use std::{
    fs::File,
    io::{self, Read},
    path::Path,
};

use daos::{
    Anchor, Array, At, Client, ClientEnv, Epoch, Fetched, Kv, ObjectId, ObjectList, ObjectType, Objects,
    OpenOptions, ParseError, class,
};
use serde_json::json;

use super::{
    Opened,
    arguments::{ArrayCommand, KvCommand, NewObject, ObjectCommand, ObjectPath},
};
use crate::output::{Answer, Failure, print, table};

/// Entries that one request lists.
const PAGE_ENTRIES: u32 = 512;
/// Bytes that one request of an array moves.
const PIECE_BYTES: usize = 1 << 20;

pub async fn kv(client: &Client, command: KvCommand, json_wanted: bool) -> Result<Answer, Failure> {
    match command {
        KvCommand::Put { object, key, value, epoch } => {
            let value = if value == "-" { read_all(&mut io::stdin())? } else { value.into_bytes() };
            let written = write(client, &object, epoch, async |opened: &Opened, at| {
                open_kv(opened, &object)?.put(at, key.as_bytes(), &value).await.map_err(Failure::from)
            });
            done(written.await?)
        }
        KvCommand::Del { object, key, epoch } => {
            let written = write(client, &object, epoch, async |opened: &Opened, at| {
                open_kv(opened, &object)?.remove(at, &[key.as_bytes()]).await.map_err(Failure::from)
            });
            done(written.await?)
        }
        KvCommand::Get { object, key, epoch } => {
            let fetched = read(client, &object, async |opened: &Opened| {
                Ok(open_kv(opened, &object)?.get(read_at(epoch), key.as_bytes()).await?)
            });
            match fetched.await? {
                Fetched::Value(value) => value_answer(&value, json_wanted),
                Fetched::Punched => {
                    Err(Failure::new(2, format!("key {key:?} was removed; an older --epoch may show it")))
                }
                _ => Err(Failure::new(2, format!("key {key:?} is not there; daos kv list shows what is"))),
            }
        }
        KvCommand::List { object, epoch } => {
            let keys = read(client, &object, async |opened: &Opened| {
                let (kv, mut keys, mut anchor) =
                    (open_kv(opened, &object)?, Vec::new(), Some(Anchor::default()));
                while let Some(from) = anchor {
                    let page = kv.list(read_at(epoch), &from, PAGE_ENTRIES).await?;
                    keys.extend(page.items.iter().map(|key| String::from_utf8_lossy(key).into_owned()));
                    anchor = page.next;
                }
                Ok(keys)
            });
            let keys = keys.await?;
            let text = keys.join("\n");
            Ok(Answer::new(json!({ "keys": keys }), text))
        }
    }
}

pub async fn array(client: &Client, command: ArrayCommand, json_wanted: bool) -> Result<Answer, Failure> {
    match command {
        ArrayCommand::Write { object, offset, input, epoch } => {
            let data = match &input {
                Some(path) => read_all(&mut File::open(path).map_err(|error| at_path(path, error))?)?,
                None => read_all(&mut io::stdin())?,
            };
            let written = write(client, &object, epoch, async |opened: &Opened, at| {
                let array = open_array(opened, &object)?;
                for (place, piece) in (offset..).step_by(PIECE_BYTES).zip(data.chunks(PIECE_BYTES)) {
                    array.write_at(at, place, piece).await?;
                }
                Ok(())
            });
            done(written.await?)
        }
        ArrayCommand::Read { object, offset, length, output, epoch } => {
            let data = read(client, &object, async |opened: &Opened| {
                let array = open_array(opened, &object)?;
                let end = array.size(read_at(epoch)).await?.max(offset);
                let end = length.map_or(end, |length| end.min(offset.saturating_add(length)));
                let mut data = Vec::new();
                let mut place = offset;
                while place < end {
                    let piece = (end - place).min(PIECE_BYTES as u64);
                    data.extend(array.read_at(read_at(epoch), place, piece as usize).await?);
                    place += piece;
                }
                Ok(data)
            });
            let data = data.await?;
            match output {
                None => value_answer(&data, json_wanted),
                Some(path) => {
                    std::fs::write(&path, &data).map_err(|error| at_path(&path, error))?;
                    let text = format!("{} bytes in {}", data.len(), path.display());
                    Ok(Answer::new(json!({ "bytes": data.len() }), text))
                }
            }
        }
    }
}

pub async fn object(client: &Client, command: ObjectCommand, json_wanted: bool) -> Result<Answer, Failure> {
    match command {
        ObjectCommand::New { container, object_type, oclass, rank } => {
            let object_type =
                if object_type == NewObject::Kv { ObjectType::KeyValue } else { ObjectType::Array };
            let opened = Opened::open_path(client, &container, OpenOptions::WRITE).await?;
            let id = match rank {
                Some(rank) => opened.container.new_object_id_on(object_type, oclass.as_deref(), rank),
                None => opened.container.new_object_id(object_type, oclass.as_deref()),
            };
            let id = opened.close(id.map_err(Failure::from)).await?;
            Ok(Answer::new(json!({ "oid": id }), id.to_string()))
        }
        ObjectCommand::List { container, epoch, after, limit } => {
            let opened = Opened::open_path(client, &container, OpenOptions::READ).await?;
            let outcome =
                list(opened.container.list_objects(read_at(epoch), after), limit, json_wanted).await;
            opened.close(outcome).await
        }
        ObjectCommand::Query { object } => query(client, &object).await,
    }
}

async fn query(client: &Client, object: &ObjectPath) -> Result<Answer, Failure> {
    // The N-th array lies where the N-th key-value store does.
    let id = object.object.parse().or_else(|_| object_id(&object.object, ObjectType::KeyValue))?;
    let found = read(client, object, async |opened: &Opened| {
        let container = &opened.container;
        Ok((
            container.places_of(id)?,
            container.parts_in_use(At::Auto, id).await?,
            container.handle().properties().rd_fac,
        ))
    });
    let (places, used, rd_fac) = found.await?;
    let mut rows = vec![["Part", "Engine", "Target", "State"].map(str::to_owned).to_vec()];
    let mut parts = Vec::new();
    for (part, place) in used.iter().filter_map(|part| Some((part, places.get(*part as usize)?))) {
        let state = if place.is_there { "there" } else { "lost" };
        rows.push(vec![part.to_string(), place.rank.to_string(), place.target.to_string(), state.to_owned()]);
        parts.push(json!({ "engine": place.rank, "target": place.target, "state": state }));
    }
    let class = class::class_name(id.class());
    let copies = match rd_fac {
        0 => "in one copy",
        1 => "copied with the storage of its engine (dmg system query says where)",
        _ => "copied several times with the storage of its engine (dmg system query says where)",
    };
    let cells = match class::Schema::of(id.class()).map(|schema| schema.redundancy) {
        Ok(class::Redundancy::Erasure { data, parity }) => format!(
            "from {} on the bytes of an array lie on {} engines instead, of which {parity} may fail\n",
            id.threshold(),
            data + parity
        ),
        _ => String::new(),
    };
    let growth = match places.len() {
        most if most > used.len() => format!("it can grow to {most} parts\n"),
        _ => String::new(),
    };
    let text =
        format!("{id}  {:?} {class}, each part {copies}\n{cells}{growth}{}", id.object_type(), table(&rows));
    let response = json!({ "oid": id, "type": id.object_type(), "class": class, "rd_fac": rd_fac, "parts": parts,
 "parts_max": places.len() });
    Ok(Answer::new(response, text))
}

/// For people each page is printed as it comes: a container may have more objects than fit into memory.
async fn list(
    mut objects: ObjectList<Objects<ClientEnv>>,
    limit: Option<usize>,
    json_wanted: bool,
) -> Result<Answer, Failure> {
    let (mut left, mut entries) = (limit.unwrap_or(usize::MAX), Vec::new());
    while left > 0
        && let page @ [_, ..] =
            &objects.next(left.min(PAGE_ENTRIES as usize)).await.map_err(daos::DaosError::from)?[..]
    {
        left -= page.len();
        let described = page.iter().map(|id| (id, id.object_type(), class::class_name(id.class())));
        if json_wanted {
            entries.extend(
                described.map(|(id, kind, class)| json!({ "oid": id, "type": kind, "class": class })),
            );
        } else {
            print(
                described
                    .map(|(id, kind, class)| format!("{id}  {kind:?} {class}\n"))
                    .collect::<String>()
                    .as_bytes(),
            )?;
        }
    }
    Ok(Answer::new(json!({ "objects": entries }), ""))
}

/// Opens the container for writing, has `work` write, and commits that if it takes a commit. Returns the epoch that shows it.
async fn write(
    client: &Client,
    object: &ObjectPath,
    epoch: Option<u64>,
    work: impl AsyncFnOnce(&Opened, At) -> Result<(), Failure>,
) -> Result<Epoch, Failure> {
    let opened = Opened::open_path(client, &object.container, OpenOptions::WRITE).await?;
    let written = async {
        if opened.container.handle().is_timed() {
            if epoch.is_some() {
                let what = "the container gives epochs by itself: leave --epoch out, or make a container with --transactional";
                return Err(Failure::new(22, what));
            }
            work(&opened, At::Auto).await?;
            let epoch = opened.container.sync().await?;
            // An epoch has one state of a key. Who reads at this one shall find what was written here, whatever comes next.
            opened.container.wait(epoch).await?;
            return Ok(epoch);
        }
        let wanted = Epoch(epoch.unwrap_or(0));
        let held = opened.container.hold(wanted).await?;
        if epoch.is_some() && held != wanted {
            let what = format!("epoch {wanted} cannot be written any more: the first that can is {held}");
            return Err(Failure::new(22, what));
        }
        work(&opened, At::Epoch(held)).await?;
        opened.container.flush(held).await?;
        opened.container.commit(held).await?;
        Ok(held)
    };
    let outcome = written.await;
    opened.close(outcome).await
}

/// Opens the container for reading and has `work` read.
async fn read<T>(
    client: &Client,
    object: &ObjectPath,
    work: impl AsyncFnOnce(&Opened) -> Result<T, Failure>,
) -> Result<T, Failure> {
    let opened = Opened::open_path(client, &object.container, OpenOptions::READ).await?;
    let outcome = work(&opened).await;
    opened.close(outcome).await
}

fn open_kv(opened: &Opened, object: &ObjectPath) -> Result<Kv, Failure> {
    Ok(opened.container.kv(object_id(&object.object, ObjectType::KeyValue)?)?)
}

fn open_array(opened: &Opened, object: &ObjectPath) -> Result<Array, Failure> {
    Ok(opened.container.array(object_id(&object.object, ObjectType::Array)?)?)
}

/// The object that a text names: an object ID, or N for the N-th object of this type over all targets.
fn object_id(text: &str, object_type: ObjectType) -> Result<ObjectId, Failure> {
    if let Ok(number) = text.parse::<u64>() {
        return Ok(class::object_id(object_type, class::SX, (0, 0, number)));
    }
    let id: ObjectId = text.parse().map_err(|error: ParseError| {
        Failure::new(22, format!("{error}; a plain number N stands for the N-th object of this type"))
    })?;
    if id.object_type() != object_type {
        let what =
            format!("object {id} is of type {:?}, this command works on {object_type:?}", id.object_type());
        return Err(Failure::new(22, what));
    }
    Ok(id)
}

fn read_at(epoch: Option<u64>) -> At {
    epoch.map_or(At::Auto, |epoch| At::Epoch(Epoch(epoch)))
}

fn done(epoch: Epoch) -> Result<Answer, Failure> {
    Ok(Answer::new(json!({ "epoch": epoch }), format!("committed as epoch {epoch}")))
}

/// Bytes: as they are for people, who may pipe them on; as text where that is possible, else as numbers, for programs.
pub(super) fn value_answer(value: &[u8], json_wanted: bool) -> Result<Answer, Failure> {
    if !json_wanted {
        print(value)?;
        if io::IsTerminal::is_terminal(&io::stdout()) {
            print(b"\n")?;
        }
    }
    Ok(match std::str::from_utf8(value) {
        Ok(text) => Answer::new(json!({ "value": text, "bytes": value.len() }), ""),
        Err(_) => Answer::new(json!({ "value": value, "bytes": value.len() }), ""),
    })
}

fn read_all(source: &mut impl Read) -> Result<Vec<u8>, Failure> {
    let mut bytes = Vec::new();
    source.read_to_end(&mut bytes)?;
    Ok(bytes)
}

pub(super) fn at_path(path: &Path, error: io::Error) -> Failure {
    Failure::new(error.raw_os_error().unwrap_or(5), format!("{}: {error}", path.display()))
}
