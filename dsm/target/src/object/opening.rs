//! Reads of an entry that also [open](Open) the object that it names. The [module](crate::hooks::uses) says which that is, and what is granted.
//!
//! # Invariants
//!
//! * The values are read in the step that begins the use and gives the promise.
//! * That step waits for transactions that hold the entry or the file, and passes the gate like a fetch.

use std::rc::Rc;

use daos_dsm::{
    access::Capabilities,
    rpc::{
        object::{FetchHeader, FetchedRecord, Granted, ObjectRequest, Open, Outcome, Procedure},
        object_procedure,
    },
};
use daos_dsm_base::refusal::Refusal;
use daos_vos::{Container, Data, Error, FetchRequest, Fetched, Missed};
use daos_xstream::{Env, rpc::Responder};
use zerocopy::IntoBytes;

use super::{
    Handle, ObjectService, Part, Waiting, access_of, check_permitted, fail, held_by, hold_key,
    reading::Reading, transacting::unless_transactional,
};

/// The first values of an entry: all of them, if they fit into a reply.
#[derive(Default)]
struct Entry {
    records: Vec<FetchedRecord>,
    /// Where each value ends in `data`.
    ends: Vec<usize>,
    data: Vec<u8>,
}

impl Entry {
    /// Reads until a value is not in memory, or passes `room` bytes.
    fn read<E: Env>(
        container: &Container<E>,
        request: &ObjectRequest<'_>,
        room: usize,
    ) -> Result<Self, Error> {
        let mut entry = Self::default();
        for record in request.records() {
            let wanted =
                FetchRequest { object: request.object(), dkey: request.dkey(), akey: Some(record.key) };
            let outcome = container.fetch(&wanted, request.epoch(), |fetched| match fetched {
                Fetched::Miss => Some(Outcome::Miss),
                Fetched::Punched(epoch) => Some(Outcome::Punched(epoch)),
                Fetched::Value(value) => match value.data {
                    Data::Inline(bytes) if entry.data.len() + bytes.len() <= room => {
                        entry.data.extend_from_slice(bytes);
                        Some(Outcome::Value {
                            epoch: value.epoch,
                            checksum: value.checksum,
                            length: value.length,
                        })
                    }
                    _ => None,
                },
            });
            match outcome {
                Ok(Some(outcome)) => entry.records.push(FetchedRecord::new(outcome, 0)),
                Ok(None) | Err(Error::WrongType(_)) => break,
                Err(error) => return Err(error),
            }
            entry.ends.push(entry.data.len());
        }
        Ok(entry)
    }

    /// The akeys that were read, with their values. One that holds nothing has no bytes.
    fn values<'a>(&'a self, request: &ObjectRequest<'a>) -> impl Iterator<Item = (&'a [u8], &'a [u8])> {
        let starts = [0].into_iter().chain(self.ends.iter().copied());
        let values = starts.zip(&self.ends).map(|(start, end)| &self.data[start..*end]);
        request.records().map(|record| record.key).zip(values)
    }
}

impl<E: Env> ObjectService<E> {
    #[inline(never)]
    pub(super) fn open(&self, handle: &Rc<Handle<E>>, body: &[u8], responder: Responder<E>) {
        let (request, open) = match self.check_open(handle, body, &responder) {
            Ok(parsed) => parsed,
            Err(refusal) => return responder.fail(refusal.status, &refusal.message),
        };
        let waiting =
            |responder| Waiting { procedure: object_procedure::OPEN, body: body.to_vec(), responder };
        let access = access_of(handle.container_uuid, handle.uuid, &request, false);
        if !self.target.pools.admits(handle.pool, &access) {
            return self.wait_at_gate(handle.clone(), waiting(responder));
        }
        let fixed = size_of::<FetchHeader>() + request.record_count() * size_of::<FetchedRecord>();
        let room = responder.body_bytes_max().saturating_sub(fixed + Granted::BYTES);
        let entry = match handle.container.pool().attempt(|| Entry::read(&handle.container, &request, room)) {
            Ok(Ok(entry)) => entry,
            Ok(Err(error)) => return fail(responder, &error),
            Err(Missed) => {
                let rehearse = move |handle: &Handle<E>, body: &[u8]| {
                    if let Ok((request, _)) = Open::parse(body) {
                        drop(Entry::read(&handle.container, &request, room));
                    }
                };
                return self.wait_for_pages(handle.clone(), waiting(responder), rehearse);
            }
        };
        let (file, holds) =
            (self.target.uses.file_of(&mut entry.values(&request)), &handle.transactions.holds);
        if !holds.are_none() {
            let mut keys = held_by(handle, Procedure::Fetch, &request);
            keys.extend(
                file.filter(|_| open.begins)
                    .map(|file| hold_key(handle.container_uuid, file.object, Part::Object)),
            );
            if keys.iter().any(|key| holds.is_held(key)) {
                return self.wait_for(handle.clone(), keys, waiting(responder));
            }
        }
        let granted = self.target.uses.grant(handle, &access, open, file).to_bytes();
        let responder = Reading::of_records(handle, &request, responder);
        if entry.records.len() < request.record_count() {
            return responder.reply(&[&granted]);
        }
        handle.count_read(entry.data.len() as u64);
        let header = FetchHeader::new(0, entry.records.len() as u16, 0, entry.data.len() as u64);
        responder.reply(&[header.as_bytes(), entry.records.as_bytes(), &entry.data, &granted]);
    }

    fn check_open<'a>(
        &self,
        handle: &Handle<E>,
        body: &'a [u8],
        responder: &Responder<E>,
    ) -> Result<(ObjectRequest<'a>, Open), Refusal> {
        check_permitted(handle, responder, Capabilities::READ)?;
        unless_transactional(handle)?;
        Ok(Open::parse(body)?)
    }
}
