//! `daos kv` and `daos object`.

use std::{collections::BTreeSet, io, path::Path};

use daos::{
    Anchor, At, Client, ClientEnv, Container, DaosError, Epoch, Fetched, ObjectId, ObjectList, ObjectType,
    Objects, OpenOptions, ParseError, class,
};
use daos_program::output::{Answer, Failure, lines, print, print_value, table};
use daos_types::show_size;
use serde_json::json;

use super::{
    Opened,
    arguments::{KvCommand, NewObject, ObjectCommand, ObjectPath},
    epochs::{self, Change},
};
use crate::input::{Input, VALUE};

/// Entries that one request lists.
const PAGE_ENTRIES: u32 = 512;
/// The most stored bytes in one JSON answer. The answer is built in memory, at many times that size.
const JSON_BYTES_MAX: u64 = 256 << 20;

pub async fn kv(client: &Client, command: KvCommand, json_wanted: bool) -> Result<Answer, Failure> {
    let id = |object: &ObjectPath| object_id(&object.object, ObjectType::KeyValue);
    match command {
        KvCommand::Put { object, key, value, epoch } => {
            let value = if value == "-" { Input::open(None)?.read_whole(VALUE)? } else { value.into_bytes() };
            let change = KeyChange { id: id(&object)?, key, value: Some(value) };
            epochs::write(client, &object.container, epoch, &change).await
        }
        KvCommand::Del { object, key, epoch } => {
            let change = KeyChange { id: id(&object)?, key, value: None };
            epochs::write(client, &object.container, epoch, &change).await
        }
        KvCommand::Get { object, key, epoch } => {
            let fetched =
                epochs::read(client, &object.container, epoch, async |container: &Container, at| {
                    Ok(container.kv(id(&object)?)?.get(at, key.as_bytes()).await?)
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
            let keys = epochs::read(client, &object.container, epoch, async |container: &Container, at| {
                let (kv, mut keys, mut anchor) =
                    (container.kv(id(&object)?)?, Vec::new(), Some(Anchor::default()));
                while let Some(from) = anchor {
                    let page = kv.list(at, &from, PAGE_ENTRIES).await?;
                    keys.extend(page.items);
                    anchor = page.next;
                }
                Ok(keys)
            });
            let keys = keys.await?;
            let names: Vec<_> = keys.iter().map(|key| String::from_utf8_lossy(key)).collect();
            Ok(Answer::new(json!({ "keys": names }), lines(&keys)))
        }
    }
}

/// A put, or without a value a removal.
struct KeyChange {
    id: ObjectId,
    key: String,
    value: Option<Vec<u8>>,
}

impl Change for KeyChange {
    async fn versions(&self, container: &Container) -> Result<BTreeSet<Epoch>, DaosError> {
        Ok(BTreeSet::from_iter(container.kv(self.id)?.version(self.key.as_bytes()).await?))
    }

    async fn apply(&self, container: &Container, at: At) -> Result<(), Failure> {
        let (kv, key) = (container.kv(self.id)?, self.key.as_bytes());
        match &self.value {
            Some(value) => kv.put(at, key, value).await?,
            None => kv.remove(at, &[key]).await?,
        }
        Ok(())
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
            let listed = async |container: &Container, at: At| {
                list(container.list_objects(at, after), limit, json_wanted).await
            };
            epochs::read(client, &container, epoch, listed).await
        }
        ObjectCommand::Query { object } => query(client, &object).await,
    }
}

async fn query(client: &Client, object: &ObjectPath) -> Result<Answer, Failure> {
    // The N-th array lies where the N-th key-value store does.
    let id =
        daos::parse_object_id(&object.object).or_else(|_| object_id(&object.object, ObjectType::KeyValue))?;
    let failures = class::Schema::of(id.class()).map_or(0, |schema| schema.redundancy.failures());
    let found = epochs::read(client, &object.container, None, async |container: &Container, at: At| {
        let handle = container.handle();
        if !handle.pool().map().has_level(handle.level_of(failures)) {
            let text = format!("object {id} has no place yet: nothing of its class was written");
            return Err(Failure::new(daos_xstream::rpc::Status::NOT_FOUND.0, text));
        }
        Ok((
            container.places_of(id)?,
            container.parts_in_use(at, id).await?,
            container.handle().properties().rd_fac.max(container.handle().level_of(failures)),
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
        1 => "in two replicas (dmg pool query --vpools says where)",
        _ => "in several replicas (dmg pool query --vpools says where)",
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

/// The object that a text names: an object ID, or N for the N-th object of this type over all targets.
pub(super) fn object_id(text: &str, object_type: ObjectType) -> Result<ObjectId, Failure> {
    if let Ok(number) = text.parse::<u64>() {
        return Ok(class::object_id(object_type, class::SX, (0, 0, number)));
    }
    let id = daos::parse_object_id(text).map_err(|error: ParseError| {
        let forms = "`daos object list` prints IDs as HIGH.MIDDLE.LOW";
        Failure::new(
            22,
            format!("{error}; {forms}, and a plain number N stands for the N-th object of this type"),
        )
    })?;
    if id.object_type() != object_type {
        let what =
            format!("object {id} is of type {:?}, this command works on {object_type:?}", id.object_type());
        return Err(Failure::new(22, what));
    }
    Ok(id)
}

/// Bytes: as they are for people, who may pipe them on; as text where that is possible, else as numbers, for programs.
pub(super) fn value_answer(value: &[u8], json_wanted: bool) -> Result<Answer, Failure> {
    if !json_wanted {
        print_value(value)?;
        end_value()?;
    }
    Ok(match std::str::from_utf8(value) {
        Ok(text) => Answer::new(json!({ "value": text, "bytes": value.len() }), ""),
        Err(_) => Answer::new(json!({ "value": value, "bytes": value.len() }), ""),
    })
}

/// Ends a printed value. A terminal's prompt needs a line of its own.
pub(super) fn end_value() -> Result<(), Failure> {
    if io::IsTerminal::is_terminal(&io::stdout()) { print(b"\n") } else { Ok(()) }
}

/// Refuses more stored bytes than one JSON answer holds.
pub(super) fn check_json_length(bytes: u64) -> Result<(), Failure> {
    if bytes <= JSON_BYTES_MAX {
        return Ok(());
    }
    let limit = show_size(JSON_BYTES_MAX);
    Err(Failure::new(
        27,
        format!("too large: a JSON answer may have at most {limit} of data; leave --json out"),
    ))
}

pub(super) fn at_path(path: &Path, error: io::Error) -> Failure {
    Failure::new(error.raw_os_error().unwrap_or(5), format!("{}: {error}", path.display()))
}
