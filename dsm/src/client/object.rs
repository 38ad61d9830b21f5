//! Objects of single targets.

use std::{
    cell::{Cell, RefCell},
    rc::Rc,
};

use daos_types::{Epoch, ObjectId};
use daos_xstream::{
    Access, Env, IoBuffer, RemoteBuffer, Rng, Time,
    rpc::{OrderedCall, Status},
};
use uuid::Uuid;

use super::{ContainerHandle, DsmError, data_threads::BulkRequest};
use crate::rpc::{
    object::{
        EPOCH_NOW, Enumerate, EnumerateKind, Enumerated, Note, Procedure, QueryReply, REQUEST_DATA_BYTES_MAX,
        ReadRecord, TRANSACT_BYTES_MAX, USES_AT_ONCE, UpdateRecord, UseOf, encode_enumerate, encode_fetch,
        encode_flagged_query, encode_part, encode_places_below, encode_punch, encode_query, encode_transact,
        encode_update, encode_use, flag_parts, flags, parse_enumerated,
    },
    object_procedure as procedure,
};

mod calls;
mod differences;
mod entries;
mod exchange;
mod fetched;
mod growth;
mod keys;
mod lapses;
mod limits;
mod offload;
mod pieces;
mod reports;
mod staging;
mod watches;
mod ways;
mod widths;

use calls::Calls;
pub use entries::OpenedEntry;
pub use fetched::{Fetched, FetchedData, ReadPiece};
pub use lapses::UNPINNED_CHANGE;
use limits::{check_count, check_keys, check_length, overhead, too_far};
use offload::Declined;
pub use staging::{StagedWrite, UNAWAITED_CELL};
use ways::Ways;

/// Requests of one fetch after which a value that grows faster than we can make room is given up.
const FETCH_ROUNDS_MAX: usize = 8;

/// A shard: an object on one target.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ObjectAddress {
    /// Ordinal of the target in the pool map.
    pub ordinal: u32,
    /// Version of the pool map by which the target was chosen.
    pub map_version: u32,
    /// The object.
    pub object: ObjectId,
}

/// The changes of a [transaction](ObjectIo::transact).
#[derive(Clone, Debug, Default)]
pub struct Parts {
    encoded: Vec<u8>,
    /// The address with the highest ordinal, also among the removals of notes.
    furthest: Option<ObjectAddress>,
}

impl Parts {
    fn push(&mut self, at: ObjectAddress, procedure: Procedure, encode: impl FnOnce(&mut Vec<u8>)) {
        self.reach(Some(at));
        encode_part(&mut self.encoded, at.ordinal, procedure, encode);
    }

    fn reach(&mut self, at: Option<ObjectAddress>) {
        self.furthest = self.furthest.into_iter().chain(at).max_by_key(|at| at.ordinal);
    }

    /// Adds an update of one object; its records may be conditions.
    pub fn update(&mut self, at: ObjectAddress, dkey: &[u8], records: &[UpdateRecord<'_>]) {
        self.push(at, Procedure::Update, |body| {
            encode_update(body, at.object, EPOCH_NOW, flags::LAST_WINS, dkey, records, None);
        });
    }

    /// Adds a punch, as of [`ObjectIo::punch`]; its records may be conditions.
    pub fn punch(&mut self, at: ObjectAddress, whole: u16, dkey: &[u8], records: &[UpdateRecord<'_>]) {
        self.push(at, Procedure::Punch, |body| {
            encode_punch(body, at.object, EPOCH_NOW, whole | flags::LAST_WINS, dkey, records);
        });
    }

    /// Adds a note about an object that may be in use. Its users are `told` something. Once nobody uses it, `removal` is done:
    /// punches without conditions.
    pub fn note(&mut self, at: ObjectAddress, told: &[u8], removal: &Self) {
        let bytes = [told, &removal.encoded].concat();
        self.reach(removal.furthest);
        self.push(at, Procedure::Note, |body| {
            let records = [UpdateRecord::Note(Note::new(told.len(), &bytes))];
            encode_update(body, at.object, EPOCH_NOW, flags::LAST_WINS, b"", &records, None);
        });
    }

    /// Bytes of all of them.
    pub fn bytes(&self) -> usize {
        self.encoded.len()
    }
}

/// Objects of single targets, through an open container handle. Clones share connections.
pub struct ObjectIo<E: Env> {
    container: ContainerHandle<E>,
    shared: Rc<Shared>,
    /// How many failures the class of an object survives.
    failures: fn(ObjectId) -> u8,
    /// See [`pinned`](Self::pinned).
    pin: Option<Uuid>,
}

#[derive(Default)]
struct Shared {
    ways: Ways,
    /// Memory for bodies.
    scratch: RefCell<Vec<Vec<u8>>>,
    /// A connection was lost: the service may think that the handle's owner is gone.
    lost: Cell<bool>,
    /// The numbers of changes that must not be made twice.
    calls: Calls,
    /// Until then a change needs no check whether the handle is still open.
    unchecked_until: Cell<Option<Time>>,
}

/// The bytes of a buffer as an extent at `offset`, or as a value if there is no offset.
#[inline]
fn record_of<'a>(key: &'a [u8], offset: Option<u64>, buffer: &'a IoBuffer) -> [UpdateRecord<'a>; 1] {
    [match offset {
        Some(offset) => UpdateRecord::Extent { key, offset, data: buffer.as_slice() },
        None => UpdateRecord::Value { key, value: buffer.as_slice() },
    }]
}

impl<E: Env> Clone for ObjectIo<E> {
    fn clone(&self) -> Self {
        Self { container: self.container.clone(), shared: self.shared.clone(), ..*self }
    }
}

impl<E: Env> ObjectIo<E> {
    pub(super) fn new(container: ContainerHandle<E>) -> Self {
        let client = container.caller().env().rng().next_u64().max(1);
        let shared = Rc::new(Shared { calls: Calls::new(client), ..Shared::default() });
        let io = Self { container, shared, failures: |_| 0, pin: None };
        io.note_open();
        io
    }

    /// The container handle.
    pub fn container(&self) -> &ContainerHandle<E> {
        &self.container
    }

    /// Writes (and punches) records of one object in one atomic step. `flags` are of
    /// [`rpc::object::flags`](crate::rpc::object::flags).
    pub async fn update(
        &self,
        at: ObjectAddress,
        epoch: Epoch,
        flags: u16,
        dkey: &[u8],
        records: &[UpdateRecord<'_>],
    ) -> Result<(), DsmError> {
        check_keys(dkey, records)?;
        self.check_held(epoch)?;
        let bulk = self.bulk_of(records, overhead(dkey, records))?;
        let encode = |body: &mut Vec<u8>, remote| {
            encode_update(body, at.object, epoch, flags, dkey, records, remote);
        };
        self.exchange(&at, procedure::UPDATE, bulk, &encode).await.1.map(drop)
    }

    /// The data of an update, unless it fits into a message beside `overhead` bytes.
    #[inline]
    fn bulk_of(
        &self,
        records: &[UpdateRecord<'_>],
        overhead: usize,
    ) -> Result<Option<(IoBuffer, Access)>, DsmError> {
        let data_bytes: usize = records.iter().map(|record| record.data().len()).sum();
        check_length(data_bytes)?;
        if self.fits_message(data_bytes + overhead) {
            return Ok(None);
        }
        let mut buffer = IoBuffer::for_overwrite(data_bytes);
        let mut rest = buffer.as_mut_slice();
        for record in records {
            let (place, after) = rest.split_at_mut(record.data().len());
            place.copy_from_slice(record.data());
            rest = after;
        }
        Ok(Some((buffer, Access::Read)))
    }

    /// Writes the buffer's bytes in use at `offset` of an array object, or (with `document`: dkey and akey) of an array
    /// in a document. The buffer comes back; large data is read from it by the engine, without a copy here.
    pub async fn write(
        &self,
        at: ObjectAddress,
        epoch: Epoch,
        flags: u16,
        document: Option<(&[u8], &[u8])>,
        offset: u64,
        buffer: IoBuffer,
    ) -> (IoBuffer, Result<(), DsmError>) {
        if buffer.is_empty() {
            return (buffer, self.check_held(epoch));
        }
        self.update_from(at, epoch, flags, document.unwrap_or_default(), Some(offset), buffer).await
    }

    /// Writes the buffer's bytes in use as the value of a key of a key-value object. As with [`write`](Self::write), large data is
    /// not copied here.
    pub async fn put(
        &self,
        at: ObjectAddress,
        epoch: Epoch,
        flags: u16,
        key: &[u8],
        buffer: IoBuffer,
    ) -> Result<(), DsmError> {
        self.update_from(at, epoch, flags, (b"", key), None, buffer).await.1
    }

    /// Writes one record from a buffer: an extent at `offset`, or a value if there is no offset.
    async fn update_from(
        &self,
        at: ObjectAddress,
        epoch: Epoch,
        flags: u16,
        (dkey, key): (&[u8], &[u8]),
        offset: Option<u64>,
        buffer: IoBuffer,
    ) -> (IoBuffer, Result<(), DsmError>) {
        let records = record_of(key, offset, &buffer);
        let checked = check_length(buffer.len()).and_then(|()| check_keys(dkey, &records));
        if let Err(error) = checked.and_then(|()| self.check_held(epoch)) {
            return (buffer, Err(error));
        }
        if self.fits_message(buffer.len() + overhead(dkey, &records)) {
            let result = self.update(at, epoch, flags, dkey, &records).await;
            return (buffer, result);
        }
        // Only an extent of an array object can be staged.
        let staged_at = offset.filter(|_| dkey.is_empty() && key.is_empty() && self.is_mapped(at));
        let request = staged_at.and_then(|_| self.container.caller().bulk_request(buffer.len()));
        let Declined { buffer, spent } = match request.as_ref().and_then(BulkRequest::threads).zip(staged_at)
        {
            None => buffer.into(),
            Some((threads, offset)) => {
                match self.stage_by_job(threads, (at, epoch, flags), offset, buffer).await {
                    Ok(staged) => return self.update_staged(staged).await,
                    Err(declined) => declined,
                }
            }
        };
        // The head of the body holds checksums of the data, so it is made before the buffer is lent out.
        let (mut head, records) = (Vec::new(), record_of(key, offset, &buffer));
        encode_update(&mut head, at.object, epoch, flags, dkey, &records, Some(RemoteBuffer::default()));
        let encode = |body: &mut Vec<u8>, remote: Option<RemoteBuffer>| {
            body.extend_from_slice(&head);
            crate::rpc::object::set_remote(body, remote.unwrap_or_default());
        };
        let (buffer, result) = self
            .exchange_after(Some(&spent), &at, procedure::UPDATE, Some((buffer, Access::Read)), &encode)
            .await;
        (buffer.unwrap_or_else(|| IoBuffer::zeroed(0)), result.map(drop))
    }

    /// Reads records of one object. Values come whole, of whatever size; of an extent at least the beginning.
    pub async fn fetch(
        &self,
        at: ObjectAddress,
        epoch: Epoch,
        dkey: &[u8],
        records: &[ReadRecord<'_>],
    ) -> Result<Fetched, DsmError> {
        check_count(records.len())?;
        let mut asked = Vec::new();
        let mut rooms: Vec<u64> = Vec::new();
        for _ in 0..FETCH_ROUNDS_MAX {
            let bulk = match rooms.iter().sum::<u64>() {
                0 => None,
                bytes => {
                    check_length(usize::try_from(bytes).unwrap_or(usize::MAX))?;
                    Some((IoBuffer::zeroed(bytes as usize), Access::Write))
                }
            };
            let round = if rooms.is_empty() { records } else { asked.as_slice() };
            let encode = |body: &mut Vec<u8>, remote| {
                encode_fetch(body, at.object, epoch, dkey, round, remote);
            };
            let (bulk, reply) = self.exchange(&at, procedure::FETCH, bulk, &encode).await;
            let fetched = Fetched::new(reply?, bulk, rooms, records.len())?;
            rooms = fetched.rooms_needed(records);
            if rooms.is_empty() {
                return if fetched.is_intact() { Ok(fetched) } else { Err(DsmError::BadChecksum) };
            }
            asked = records
                .iter()
                .zip(&rooms)
                .map(|(record, room)| match *record {
                    ReadRecord::Value { key, .. } => ReadRecord::Value { key, room: *room },
                    extent => extent,
                })
                .collect();
        }
        Err(DsmError::TimedOut { last: "a value grew faster than room for it could be made".to_owned() })
    }

    /// Fills the buffer's bytes in use from `offset` of an array object, or (with `document`: dkey and akey) of an array
    /// in a document. What holds no data becomes zero. The pieces cover the range exactly, in order.
    pub async fn read(
        &self,
        at: ObjectAddress,
        epoch: Epoch,
        document: Option<(&[u8], &[u8])>,
        offset: u64,
        mut buffer: IoBuffer,
    ) -> (IoBuffer, Result<Vec<ReadPiece>, DsmError>) {
        let mut pieces = Vec::new();
        let mut done = 0;
        // What this side expects in one message may be more than the other side's way back carries.
        let mut inline_allowed = true;
        while done < buffer.len() {
            let (back, result) = self
                .read_some(at, epoch, document, offset, buffer, (done, inline_allowed), &mut pieces)
                .await;
            buffer = back;
            match result {
                Ok(0) if inline_allowed => inline_allowed = false,
                Ok(0) => {
                    let error = crate::rpc::Malformed("it covers nothing");
                    return (buffer, Err(DsmError::BadReply(error)));
                }
                Ok(covered) => done += covered,
                Err(error) => return (buffer, Err(error)),
            }
        }
        (buffer, Ok(pieces))
    }

    /// Reads from `done` on, as far as one request reaches. Returns how far.
    #[expect(clippy::too_many_arguments, reason = "the inner half of a loop")]
    async fn read_some(
        &self,
        at: ObjectAddress,
        epoch: Epoch,
        document: Option<(&[u8], &[u8])>,
        offset: u64,
        mut buffer: IoBuffer,
        (done, inline_allowed): (usize, bool),
        pieces: &mut Vec<ReadPiece>,
    ) -> (IoBuffer, Result<usize, DsmError>) {
        let (dkey, key) = document.unwrap_or_default();
        let length = (buffer.len() - done).min(REQUEST_DATA_BYTES_MAX as usize);
        let start = offset + done as u64;
        let records = [ReadRecord::Extent { key, offset: start, length: length as u64 }];
        let encode = |body: &mut Vec<u8>, remote: Option<RemoteBuffer>| {
            let remote = remote.map(|remote| RemoteBuffer { length: length as u64, ..remote });
            encode_fetch(body, at.object, epoch, dkey, &records, remote);
        };
        let inline = inline_allowed && self.fits_message(length + 256);
        let result = if inline {
            self.exchange(&at, procedure::FETCH, None, &encode).await.1
        } else {
            let request = self.container.caller().bulk_request(length);
            // Exposed memory is used from its beginning on, and only so much can be exposed.
            let (room, around) = buffer.window(done..done + length);
            let Declined { buffer: room, spent } = match request.as_ref().and_then(BulkRequest::threads) {
                None => room.into(),
                Some(threads) => {
                    match self.fetch_by_job(threads, (at, epoch), (dkey, key), start, room).await {
                        Ok((room, covered, found)) => {
                            pieces.extend(found);
                            return (around.join(room), Ok(covered));
                        }
                        Err(declined) => declined,
                    }
                }
            };
            let (room, result) = self
                .exchange_after(Some(&spent), &at, procedure::FETCH, Some((room, Access::Write)), &encode)
                .await;
            buffer = around.join(room.unwrap_or_else(|| IoBuffer::zeroed(0)));
            result
        };
        let taken = result.and_then(|reply| {
            let place = buffer.as_mut_slice().get_mut(done..done + length).ok_or_else(too_far)?;
            fetched::take_extent(&reply, start, place, pieces)
        });
        (buffer, taken)
    }

    /// Where an array has data within a range, without the data. Covers the beginning of the range, at least.
    pub async fn places(
        &self,
        at: ObjectAddress,
        epoch: Epoch,
        offset: u64,
        length: u64,
    ) -> Result<Vec<ReadPiece>, DsmError> {
        self.places_below(at, epoch, (b"", b""), offset, length).await
    }

    /// The same for the array at a dkey and akey of a document.
    pub async fn places_below(
        &self,
        at: ObjectAddress,
        epoch: Epoch,
        keys: (&[u8], &[u8]),
        offset: u64,
        length: u64,
    ) -> Result<Vec<ReadPiece>, DsmError> {
        let length = length.min(REQUEST_DATA_BYTES_MAX);
        let encode =
            |body: &mut Vec<u8>, _| encode_places_below(body, at.object, epoch, keys, offset, length);
        let reply = self.exchange(&at, procedure::FETCH, None, &encode).await.1?;
        fetched::places(&reply, offset, length)
    }

    /// Punches the object (flag `OBJECT`), a distribution key (flag `DKEY`), or records.
    pub async fn punch(
        &self,
        at: ObjectAddress,
        epoch: Epoch,
        flags: u16,
        dkey: &[u8],
        records: &[UpdateRecord<'_>],
    ) -> Result<(), DsmError> {
        check_keys(dkey, records)?;
        self.check_held(epoch)?;
        let encode = |body: &mut Vec<u8>, _| encode_punch(body, at.object, epoch, flags, dkey, records);
        self.exchange(&at, procedure::PUNCH, None, &encode).await.1.map(drop)
    }

    /// Makes several changes of a timed container, on any targets: all of them, or none. One target leads; it is best one
    /// that has a part itself.
    pub async fn transact(&self, leader: ObjectAddress, parts: Parts) -> Result<(), DsmError> {
        if !self.container.is_timed() {
            let message = "conditional changes and changes of several objects at once need a timed container; \
                           in a transactional one, write in an epoch and commit it";
            return Err(DsmError::Invalid(message.to_owned()));
        }
        let Parts { encoded: mut parts, furthest } = parts;
        if parts.is_empty() {
            return Ok(());
        }
        if parts.len() > TRANSACT_BYTES_MAX {
            let message =
                format!("a transaction holds at most {TRANSACT_BYTES_MAX} bytes, not {}", parts.len());
            return Err(DsmError::Invalid(message));
        }
        if let Some(at) = furthest.filter(|at| !self.is_mapped(*at) && self.is_mapped(leader)) {
            self.find_participant(at).await?;
        }
        if self.container.stores_gathered() {
            flag_parts(&mut parts, true);
        }
        let bulk = match self.fits_message(parts.len() + 64) {
            true => None,
            false => Some((IoBuffer::copy_of(&parts), Access::Read)),
        };
        let encode = |body: &mut Vec<u8>, remote| encode_transact(body, &parts, remote);
        self.exchange(&leader, procedure::TRANSACT, bulk, &encode).await.1.map(drop)
    }

    /// Uses an object from now on, as the user of this number (random, not 0). Returns what others have noted about it: nothing,
    /// usually. Only in timed containers.
    pub async fn begin_use(&self, at: ObjectAddress, user: u64) -> Result<Vec<u8>, DsmError> {
        let encode = |body: &mut Vec<u8>, _| encode_use(body, UseOf { object: at.object, user });
        Ok(self.exchange(&at, procedure::BEGIN_USE, None, &encode).await.1?.body().to_vec())
    }

    /// Uses some objects no more, all of which the target of `at` serves. Each comes with its user's number.
    ///
    /// If it `may_wait`, the request may leave with the next one, or a quarter of a second later.
    pub async fn end_uses(
        &self,
        at: ObjectAddress,
        uses: &[(ObjectId, u64)],
        may_wait: bool,
    ) -> Result<(), DsmError> {
        // A change that was given up could begin a use again after its end.
        drop(OrderedCall::begin(self.container.caller().endpoint()).await);
        if let Some(hold) = self.shared.ways.hold(at.ordinal as usize).filter(|_| may_wait) {
            daos_xstream::Fabric::expect_more(self.env().fabric(), hold.peer());
        }
        let mut told = Ok(());
        for uses in uses.chunks(USES_AT_ONCE) {
            let encode = |body: &mut Vec<u8>, _| {
                uses.iter().for_each(|(object, user)| {
                    encode_use(body, UseOf { object: *object, user: *user });
                });
            };
            // What one request could not tell the others can.
            told = told.and(self.exchange(&at, procedure::END_USE, None, &encode).await.1.map(drop));
        }
        told
    }

    /// Sends a request to the gate of the vpool at `at`, and returns the reply. It may arrive more than once.
    pub async fn call_gate(&self, at: ObjectAddress, request: &[u8]) -> Result<Vec<u8>, DsmError> {
        let encode = |body: &mut Vec<u8>, _| body.extend_from_slice(request);
        Ok(self.exchange(&at, procedure::GATE, None, &encode).await.1?.body().to_vec())
    }

    /// Whether an object has anything visible at `epoch`, and how far the data of its array (with `document`: of the array
    /// at this dkey and akey) reaches.
    pub async fn query(
        &self,
        at: ObjectAddress,
        epoch: Epoch,
        document: Option<(&[u8], &[u8])>,
    ) -> Result<QueryReply, DsmError> {
        let encode = |body: &mut Vec<u8>, _| encode_query(body, at.object, epoch, document);
        let reply = self.exchange(&at, procedure::QUERY, None, &encode).await.1?;
        Ok(QueryReply::parse(reply.body())?)
    }

    /// The epoch of a shard's newest change, but at most `epoch`; 0 if nothing is left of the shard.
    pub async fn newest_change(&self, at: ObjectAddress, epoch: Epoch) -> Result<Epoch, DsmError> {
        let encode = |body: &mut Vec<u8>, _| encode_flagged_query(body, at.object, epoch, flags::NEWEST);
        let reply = self.exchange(&at, procedure::QUERY, None, &encode).await.1?;
        Ok(Epoch(QueryReply::parse(reply.body())?.end()))
    }

    #[expect(clippy::too_many_arguments, reason = "what an enumeration consists of")]
    /// One page of keys or extents of an object, handed to `visit`. Returns where to go on, `None` at the end.
    pub async fn enumerate(
        &self,
        at: ObjectAddress,
        epoch: Epoch,
        kind: EnumerateKind,
        keys: (&[u8], &[u8]),
        anchor: &[u8],
        entries_max: u32,
        visit: impl FnMut(Enumerated<'_>),
    ) -> Result<Option<Vec<u8>>, DsmError> {
        let object = (kind != EnumerateKind::Objects).then_some(at.object);
        let request = Enumerate { object, epoch, kind, entries_max, dkey: keys.0, akey: keys.1, anchor };
        let encode = |body: &mut Vec<u8>, _| encode_enumerate(body, &request);
        let (short, long);
        let reply = match self.exchange(&at, procedure::ENUMERATE, None, &encode).await.1 {
            Ok(reply) => {
                short = reply;
                short.body()
            }
            Err(error) => {
                long = Box::pin(self.list_in_pieces(at, procedure::ENUMERATE, &encode, error)).await?;
                &long[..]
            }
        };
        // Looked at twice, so that nothing of a malformed reply reaches the caller.
        parse_enumerated(kind, reply, drop)?;
        Ok(parse_enumerated(kind, reply, visit)?.map(<[u8]>::to_vec))
    }

    /// The world in which requests are made.
    pub fn env(&self) -> &E {
        self.container.caller().env()
    }

    fn fits_message(&self, bytes: usize) -> bool {
        bytes <= self.container.caller().body_bytes_max()
    }

    /// Spares the way to the target when this process knows that the epoch is not held.
    fn check_held(&self, epoch: Epoch) -> Result<(), DsmError> {
        if self.container.is_timed() {
            return match epoch {
                EPOCH_NOW => Ok(()),
                _ => Err(DsmError::Invalid(
                    "the container gives epochs by itself: write without one".to_owned(),
                )),
            };
        }
        let held = self.container.held();
        if epoch < held {
            let message = format!("epoch {epoch} is not held: the lowest held epoch is {held}");
            return Err(DsmError::Refused { status: Status::BAD_EPOCH, message });
        }
        Ok(())
    }
}
