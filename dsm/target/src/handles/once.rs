//! Calls that are made once, however often they are repeated.
//!
//! A client numbers its changes in each of a fixed number of slots. A target keeps the last number of a slot, in the
//! transaction of the change itself.
//!
//! # Invariants
//!
//! * A change and the number of its call are in one transaction: after any crash both are there, or neither is.
//! * A call whose number is that of the slot was made before: it is answered, and changes nothing.
//! * A call with a lower number is late: its client has heard the answer, and has gone on. It is refused.
//! * Slots end with their handle.

use daos_dsm::rpc::object::{CallNumber, OWN_CLASS};
use daos_dsm_base::refusal::Refusal;
use daos_types::{Checksum, Cookie, Epoch, KeyOrder, ObjectId, ObjectType, Writer, WriterKind};
use daos_vos::{
    Anchor, Batch, Conflict, Container, Data, Error, FetchRequest, Fetched, KeyUpdate, Update, Value,
    ValueRef,
};
use daos_xstream::{Env, rpc::Status};
use uuid::Uuid;

use crate::Failed;

const WRITER: Writer = Writer { cookie: Cookie(1), map_version: 0, kind: WriterKind::Application };

/// Handles, or keys of one, that are looked at in one step.
const HANDLES_AT_ONCE: usize = 64;

/// Whether a call is to be carried out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Turn {
    /// It is new.
    New,
    /// It was carried out before.
    Repeated,
}

/// An object of a target's own. Stored numbers: 1 calls, 2 decisions, 3 uses, 4 notes, 5 promises, 6 records of the gate.
pub fn own_object(object_type: ObjectType, number: u64) -> ObjectId {
    ObjectId::new(object_type, KeyOrder::Lexical, KeyOrder::Lexical, OWN_CLASS, (0, 0, number))
}

/// Writes a value of a target's own, or removes it. `oldest` is the oldest epoch that can be written: values are overwritten
/// there, so that no history of them grows.
pub fn put_own(
    tx: &mut Batch<'_, '_, '_>,
    object: ObjectId,
    oldest: Epoch,
    key: &[u8],
    value: Option<&[u8]>,
) -> Result<(), Error> {
    let value = value.map(|bytes| Value::Inline(bytes, Checksum(daos_crc::crc32c(bytes))));
    let update = Update::KeyValue(&[KeyUpdate { key, value }]);
    tx.update(object, oldest.max(Epoch(1)), WRITER, Conflict::LastWins, &update)
}

/// A key and its value.
type KeyValue = (Vec<u8>, Vec<u8>);

/// All keys and values of an object of a target's own.
///
/// Without a replica, what lies on a damaged page is lost for good. It is left out, so that the rest of the pool can be used.
pub async fn own_values<E: Env>(container: &Container<E>, object: ObjectId) -> Result<Vec<KeyValue>, Error> {
    let (mut found, mut anchor, vpool) = (Vec::new(), Anchor::default(), container.pool());
    while !anchor.at_end() {
        let list = || {
            let (mut keys, mut next, mut values) = (Vec::new(), anchor.clone(), Vec::new());
            container.enumerate_keys(object, Epoch::MAX, &mut next, 64, |key| keys.push(key.to_vec()))?;
            for key in keys {
                let request = FetchRequest { object, dkey: &key, akey: None };
                let value = container.fetch(&request, Epoch::MAX, |fetched| match fetched {
                    Fetched::Value(ValueRef { data: Data::Inline(bytes), .. }) => Some(bytes.to_vec()),
                    _ => None,
                })?;
                values.extend(value.map(|value| (key, value)));
            }
            Ok((values, next))
        };
        match vpool.paged(list).await {
            Ok((values, next)) => {
                found.extend(values);
                anchor = next;
            }
            Err(error) if vpool.is_lost(&error) => {
                let container = container.uuid();
                tracing::error!(%container, %error, "open files or unfinished transactions are forgotten; ddb verify names the damage");
                break;
            }
            Err(error) => return Err(error),
        }
    }
    Ok(found)
}

fn slots() -> ObjectId {
    own_object(ObjectType::KeyValue, 1)
}

/// Key of a slot: its handle first, so that the slots of a handle are neighbours.
fn key_of(handle: Uuid, call: CallNumber) -> [u8; 26] {
    let mut key = [0; 26];
    key[..16].copy_from_slice(handle.as_bytes());
    key[16..24].copy_from_slice(&call.client.to_be_bytes());
    key[24..].copy_from_slice(&call.slot.to_be_bytes());
    key
}

/// Whether a call was carried out before.
pub(crate) fn is_done<E: Env>(
    container: &Container<E>,
    handle: Uuid,
    call: CallNumber,
) -> Result<bool, Error> {
    let key = key_of(handle, call);
    let request = FetchRequest { object: slots(), dkey: &key, akey: None };
    container.fetch(&request, Epoch::MAX, |fetched| number_of(&fetched) == call.number)
}

fn number_of(fetched: &Fetched<ValueRef<'_>>) -> u64 {
    match fetched {
        Fetched::Value(ValueRef { data: Data::Inline(bytes), .. }) => {
            (*bytes).try_into().map_or(0, u64::from_le_bytes)
        }
        _ => 0,
    }
}

/// Begins a call within the transaction of its change. `oldest` is the oldest epoch that can be written.
pub(crate) fn begin(
    tx: &mut Batch<'_, '_, '_>,
    oldest: Epoch,
    handle: Uuid,
    call: CallNumber,
) -> Result<Turn, Failed> {
    let (object, key) = (slots(), key_of(handle, call));
    let request = FetchRequest { object, dkey: &key, akey: None };
    let last = tx.fetch(&request, Epoch::MAX, |fetched| number_of(&fetched))?;
    if last == call.number {
        return Ok(Turn::Repeated);
    }
    if last > call.number {
        let message = "a later call has taken its place: nothing was changed";
        return Err(Refusal::new(Status::CANCELED, message).into());
    }
    put_own(tx, object, oldest, &key, Some(&call.number.to_le_bytes()))?;
    Ok(Turn::New)
}

/// The end of all keys of a handle.
fn after(handle: Uuid) -> Anchor {
    Anchor::after(&[handle.as_bytes(), &[0xff; 10][..]].concat())
}

/// Some of the handles whose calls a container remembers: the first ones above `from`.
pub(crate) fn handles<E: Env>(container: &Container<E>, from: Uuid) -> Result<Vec<Uuid>, Error> {
    let (mut found, mut anchor) = (Vec::new(), after(from));
    while found.len() < HANDLES_AT_ONCE && !anchor.at_end() {
        let mut next = None;
        container.enumerate_keys(slots(), Epoch::MAX, &mut anchor, 1, |key| {
            next = key.get(..16).and_then(|handle| Uuid::from_slice(handle).ok());
        })?;
        if let Some(handle) = next {
            found.push(handle);
            anchor = after(handle);
        }
    }
    Ok(found)
}

/// Forgets the calls of a handle that was closed.
pub(crate) fn forget<E: Env>(container: &Container<E>, handle: Uuid) -> Result<(), Error> {
    let mut anchor = Anchor::after(handle.as_bytes());
    while !anchor.at_end() {
        let mut keys: Vec<Vec<u8>> = Vec::new();
        container.enumerate_keys(slots(), Epoch::MAX, &mut anchor, HANDLES_AT_ONCE, |key| {
            keys.push(key.to_vec())
        })?;
        let listed = keys.len();
        keys.retain(|key| key.starts_with(handle.as_bytes()));
        let updates: Vec<_> = keys.iter().map(|key| KeyUpdate { key, value: None }).collect();
        if !updates.is_empty() {
            let oldest = container.oldest_readable()?.max(Epoch(1));
            let update = Update::KeyValue(&updates);
            let _ = container
                .reserved_transaction(|tx| tx.update(slots(), oldest, WRITER, Conflict::LastWins, &update))?;
        }
        if keys.len() < listed {
            break;
        }
    }
    Ok(())
}
