//! Reads the same akeys below many dkeys.
//!
//! # Invariant
//!
//! * Each dkey is read as a fetch would read it. One that a fetch would wait for is left out, so no dkey holds the others up.

use std::rc::Rc;

use daos_dsm::{
    access::Capabilities,
    rpc::{
        Malformed,
        control::{decode, encode},
        keys::{AKEYS_MAX, DKEYS_MAX, FRAME_BYTES, KeysRequest, Values},
        object::OWN_CLASS,
    },
};
use daos_dsm_base::refusal::Refusal;
use daos_types::ObjectType;
use daos_vos::{Data, Error, FetchRequest, Fetched, ValueRef};
use daos_xstream::{Class, Env, Spawn, rpc::Responder};

use super::{
    Access, Handle, ObjectService, Part, check_awaited, check_permitted, fetch::fetch_value, hold_key,
    reading::Reading,
};

/// Dkeys that are read in one step. Each may lie on another page of the heap.
const DKEYS_OF_SLICE: usize = 16;
/// A longer value is left to a fetch.
const VALUE_BYTES_MAX: usize = 1024;

impl<E: Env> ObjectService<E> {
    #[inline(never)]
    pub(super) fn fetch_keys(&self, handle: &Rc<Handle<E>>, body: &[u8], responder: Responder<E>) {
        let request = match parse(body) {
            Ok(request) => request,
            Err(refusal) => return responder.fail(refusal.status, &refusal.message),
        };
        let (service, handle) = (self.clone(), handle.clone());
        self.env.scheduler().spawn(Class::Foreground, "fetch many keys", async move {
            match service.read_keys(&handle, &request, &responder).await {
                Ok(found) => {
                    let newest =
                        || handle.settling.newest(handle.container_uuid(), request.object, Part::Object);
                    let reply = encode(&found);
                    handle.count_read(reply.len() as u64);
                    Reading::new(&handle, newest, responder).reply(&[&reply]);
                }
                Err(refusal) => responder.fail(refusal.status, &refusal.message),
            }
        });
    }

    async fn read_keys(
        &self,
        handle: &Handle<E>,
        request: &KeysRequest,
        responder: &Responder<E>,
    ) -> Result<Vec<Values>, Refusal> {
        let (mut found, mut room) = (Vec::new(), responder.body_bytes_max().saturating_sub(FRAME_BYTES));
        for dkeys in request.dkeys.chunks(DKEYS_OF_SLICE) {
            if self.env.scheduler().should_yield() {
                self.env.scheduler().yield_now().await;
            }
            let slice = || {
                check_awaited(&self.env, responder)?;
                check_permitted(handle, responder, Capabilities::READ)?;
                self.target.lease.check()?;
                Ok::<_, Refusal>(
                    dkeys
                        .iter()
                        .map(|dkey| self.read_key(handle, request, dkey))
                        .collect::<Result<Vec<_>, _>>()?,
                )
            };
            for values in handle.container.pool().paged(slice).await? {
                let lengths = values
                    .iter()
                    .flatten()
                    .map(|value| value.as_ref().map_or(1, |(value, _)| FRAME_BYTES + value.len()));
                match room.checked_sub(2 + lengths.sum::<usize>()) {
                    Some(left) => room = left,
                    None if found.is_empty() => return Ok(vec![None]),
                    None => return Ok(found),
                }
                found.push(values);
            }
        }
        Ok(found)
    }

    fn read_key(&self, handle: &Handle<E>, request: &KeysRequest, dkey: &[u8]) -> Result<Values, Error> {
        let (container, object, holds) =
            (handle.container_uuid(), request.object, &handle.transactions.holds);
        let is_held = !holds.are_none() && holds.is_held(&hold_key(container, object, Part::Key(dkey)));
        let access = Access { container, handle: handle.uuid, object, dkey, changes: false };
        if handle.is_timed() && (is_held || !self.target.pools.admits(handle.pool, &access)) {
            return Ok(None);
        }
        if let Some(table) = handle.table.upgrade() {
            table.before_read(container, object, dkey);
        }
        let short = |fetched: Fetched<ValueRef<'_>>| match fetched {
            Fetched::Miss | Fetched::Punched(_) => Some(None),
            Fetched::Value(ValueRef { data: Data::Inline(bytes), checksum, .. })
                if bytes.len() <= VALUE_BYTES_MAX =>
            {
                Some(Some((bytes.to_vec(), checksum.0)))
            }
            Fetched::Value(_) => None,
        };
        let value = |akey: &Vec<u8>| {
            fetch_value(
                &handle.container,
                &FetchRequest { object, dkey, akey: Some(akey) },
                request.epoch,
                short,
            )
        };
        request.akeys.iter().map(value).collect::<Result<Vec<_>, _>>().map(Option::from_iter)
    }
}

fn parse(body: &[u8]) -> Result<KeysRequest, Refusal> {
    let request: KeysRequest = decode(body)?;
    if request.object.object_type() != ObjectType::Document || request.object.class() == OWN_CLASS {
        return Err(Malformed("no document of a client").into());
    }
    let has_counts =
        (1..=AKEYS_MAX).contains(&request.akeys.len()) && (1..=DKEYS_MAX).contains(&request.dkeys.len());
    if !has_counts || request.akeys.iter().chain(&request.dkeys).any(Vec::is_empty) {
        return Err(Malformed("no keys, an empty one, or too many").into());
    }
    Ok(request)
}
