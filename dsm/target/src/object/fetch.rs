//! Reads: from the store to the body of a reply, or to the client's memory.

use std::{cell::Cell, ops::ControlFlow, rc::Rc};

use daos_dsm::{
    epochs::EPOCH_LAST,
    rpc::object::{
        FETCH_BULK, FetchHeader, FetchedPiece, FetchedRecord, ObjectRequest, Outcome, PieceKind, RecordKind,
        RecordRef, flags,
    },
};
use daos_dsm_base::refusal::{Refusal, unloaded, vos_status};
use daos_types::{Checksum, Epoch, ObjectType};
use daos_vos::{BlockRef, Container, Data, Error, FetchRequest, Fetched, Missed, Piece, PieceData, ValueRef};
use daos_xstream::{
    Bug, Class, Env, IoBuffer, RemoteBuffer, Spawn, join_all,
    rpc::{BulkRoom, Responder},
    sync::Notify,
};
use zerocopy::IntoBytes;

use super::{Handle, ObjectService, Procedure, check, check_awaited, held_by, reading::Reading};

const HEADER_BYTES: usize = size_of::<FetchHeader>();
const RECORD_BYTES: usize = size_of::<FetchedRecord>();
const PIECE_BYTES: usize = size_of::<FetchedPiece>();

/// Transfers to the client whose loads overlap within one fetch.
const LOADS_AT_ONCE: usize = 8;
/// Bytes that are brought to the client while the next ones are loaded.
const PART_BYTES: u64 = 256 << 10;
/// The same for the far tier. Each part is one request to each engine that holds cells of it.
const FAR_PART_BYTES: u64 = 1 << 20;

/// Everything that a fetch found.
#[derive(Default)]
struct Found {
    records: Vec<FetchedRecord>,
    pieces: Vec<FetchedPiece>,
    /// Data that lies in the arena, packed. Once a fetch is complete and goes inline, all data.
    data: Vec<u8>,
    /// Bytes of all data.
    data_bytes: u64,
    segments: Vec<Segment>,
}

/// A run of data.
struct Segment {
    /// Where in the client's memory.
    place: u64,
    length: usize,
    source: Source,
    /// The piece whose checksum is that of the data.
    piece: Option<usize>,
}

enum Source {
    /// From this byte of [`Found::data`] on.
    Arena(usize),
    /// On the block tier.
    Stored(BlockRef),
}

impl<E: Env> ObjectService<E> {
    /// Answers a fetch; one by bulk has `room` for what it finds. The responder comes back if a page is not in memory.
    pub(super) fn fetch(
        &self,
        handle: &Rc<Handle<E>>,
        request: &ObjectRequest<'_>,
        room: &mut Option<BulkRoom>,
        responder: Responder<E>,
    ) -> Result<(), Responder<E>> {
        // Before anything is read, so that it covers all that is.
        let responder = Reading::of_records(handle, request, responder);
        if let Some(record) = only_value(request) {
            return self.fetch_one(handle, request, &record, responder);
        }
        match handle.container.pool().attempt(|| find(&handle.container, request, responder.body_bytes_max()))
        {
            Ok(found) => self.deliver(handle, request, (found, room.take()), responder),
            Err(Missed) => return Err(responder.unanswered()),
        }
        Ok(())
    }

    /// Answers a fetch that had to wait; `is_cold`: for pages.
    pub(super) async fn fetch_in_task(
        &self,
        handle: &Rc<Handle<E>>,
        request: &ObjectRequest<'_>,
        (mut room, mut is_cold): (Option<BulkRoom>, bool),
        mut responder: Responder<E>,
    ) {
        let (keys, holds) = (held_by(handle, Procedure::Fetch, request), &handle.transactions.holds);
        loop {
            let read = || find(&handle.container, request, responder.body_bytes_max());
            let found = if is_cold { Some(handle.container.pool().paged(read).await) } else { None };
            // A transaction may have taken the keys since the request was looked at. Otherwise nothing runs between reading and answering.
            let found = found.filter(|_| !keys.iter().any(|key| holds.is_held(key)));
            holds.wait_as(&self.env, &responder, &keys).await;
            let checked =
                check_awaited(&self.env, &responder).and_then(|()| check(handle, &responder, request, false));
            if let Err(refusal) = checked {
                return responder.fail(refusal.status, &refusal.message);
            }
            if let Some(found) = found {
                let responder = Reading::of_records(handle, request, responder);
                return self.deliver(handle, request, (found, room), responder);
            }
            match self.fetch(handle, request, &mut room, responder) {
                Ok(()) => return,
                Err(unanswered) => (responder, is_cold) = (unanswered, true),
            }
        }
    }

    /// Answers with what was found, once that is loaded from the block tier.
    fn deliver(
        &self,
        handle: &Rc<Handle<E>>,
        request: &ObjectRequest<'_>,
        (found, room): (Result<Found, Error>, Option<BulkRoom>),
        responder: Reading<E>,
    ) {
        let found = match found {
            Ok(found) => found,
            Err(error) => return responder.fail(vos_status(&error), &error.to_string()),
        };
        if request.has(flags::PLACES) {
            return found.reply_by_bulk(responder);
        }
        let fits = found.body_bytes() as u64 + found.data_bytes <= responder.body_bytes_max() as u64;
        if fits && found.segments.iter().all(|segment| matches!(segment.source, Source::Arena(_))) {
            handle.count_read(found.data_bytes);
            return found.reply(responder);
        }
        let remote = (!fits).then(|| request.remote());
        let handle = handle.clone();
        self.env.scheduler().spawn(Class::Foreground, "bulk fetch", async move {
            let _room = room;
            let completed = match remote {
                Some(remote) => found.push(&handle.container, remote, &responder).await,
                None => found.pack(&handle.container).await,
            };
            match completed {
                Ok(found) => {
                    handle.count_read(found.data_bytes);
                    match remote {
                        Some(_) => found.reply_by_bulk(responder),
                        None => found.reply(responder),
                    }
                }
                Err(refusal) => responder.fail(refusal.status, &refusal.message),
            }
        });
    }

    /// One value in the arena that fits the reply: straight from the store to the message.
    fn fetch_one(
        &self,
        handle: &Rc<Handle<E>>,
        request: &ObjectRequest<'_>,
        record: &RecordRef<'_>,
        responder: Reading<E>,
    ) -> Result<(), Responder<E>> {
        let room = responder.body_bytes_max() - HEADER_BYTES - RECORD_BYTES;
        let mut responder = Some(responder);
        let wanted = value_request(request, record);
        let visit = |fetched: Fetched<ValueRef<'_>>| {
            let (outcome, data): (_, &[u8]) = match &fetched {
                Fetched::Miss => (Outcome::Miss, &[]),
                Fetched::Punched(epoch) => (Outcome::Punched(*epoch), &[]),
                Fetched::Value(value) if value.length as usize > room => {
                    (Outcome::TooLong { length: value.length }, &[])
                }
                Fetched::Value(value) => match &value.data {
                    Data::Inline(bytes) => (value_outcome(value), bytes),
                    Data::Stored(block) => return Some((value_outcome(value), block.clone())),
                },
            };
            let header = FetchHeader::new(0, 1, 0, data.len() as u64);
            let record = FetchedRecord::new(outcome, 0);
            if let Some(responder) = responder.take() {
                handle.count_read(data.len() as u64);
                responder.reply(&[header.as_bytes(), record.as_bytes(), data]);
            }
            None
        };
        let container = &handle.container;
        let fetched =
            container.pool().attempt(|| fetch_value(container, &wanted, epoch_of(container, request), visit));
        let Some(responder) = responder else { return Ok(()) };
        let Ok(fetched) = fetched else { return Err(responder.unanswered()) };
        match fetched {
            Ok(Some((outcome, block))) => {
                let mut found = Found::default();
                found.records.push(FetchedRecord::new(outcome, 0));
                found.add(0, None, Data::Stored(block));
                let handle = handle.clone();
                self.env.scheduler().spawn(Class::Foreground, "fetch from the block tier", async move {
                    match found.pack(&handle.container).await {
                        Ok(found) => {
                            handle.count_read(found.data_bytes);
                            found.reply(responder);
                        }
                        Err(refusal) => responder.fail(refusal.status, &refusal.message),
                    }
                });
            }
            Ok(None) => responder.fail(daos_xstream::rpc::Status::INTERNAL, ""),
            Err(error) => responder.fail(vos_status(&error), &error.to_string()),
        }
        Ok(())
    }
}

/// The record of a request for one value that comes with the reply.
#[inline]
fn only_value<'a>(request: &ObjectRequest<'a>) -> Option<RecordRef<'a>> {
    let is_simple = request.record_count() == 1 && !request.is_bulk() && !request.has(flags::PLACES);
    request.records().next().filter(|record| is_simple && record.kind == RecordKind::Value)
}

/// The epoch at which a request reads.
fn epoch_of<E: Env>(container: &Container<E>, request: &ObjectRequest<'_>) -> Epoch {
    match container.pool().env().planted(Bug::ReadBeyondEpoch) {
        true => EPOCH_LAST,
        false => request.epoch(),
    }
}

/// Fetches a single value. An akey that holds an array has none.
#[inline]
pub(super) fn fetch_value<E: Env, R>(
    container: &Container<E>,
    wanted: &FetchRequest<'_>,
    epoch: Epoch,
    mut visit: impl FnMut(Fetched<ValueRef<'_>>) -> R,
) -> Result<R, Error> {
    match container.fetch(wanted, epoch, &mut visit) {
        Err(Error::WrongType(_)) => Ok(visit(Fetched::Miss)),
        fetched => fetched,
    }
}

fn value_outcome(value: &ValueRef<'_>) -> Outcome {
    Outcome::Value { epoch: value.epoch, checksum: value.checksum, length: value.length }
}

fn value_request<'a>(request: &ObjectRequest<'a>, record: &RecordRef<'a>) -> FetchRequest<'a> {
    let object = request.object();
    match object.object_type() {
        ObjectType::Document => FetchRequest { object, dkey: request.dkey(), akey: Some(record.key) },
        _ => FetchRequest { object, dkey: record.key, akey: None },
    }
}

/// Reads all records of a request. Without a remote buffer, what does not fit into `room` is left out as the protocol says.
fn find<E: Env>(container: &Container<E>, request: &ObjectRequest<'_>, room: usize) -> Result<Found, Error> {
    let mut found = Found::default();
    let fixed = HEADER_BYTES + request.record_count() * RECORD_BYTES;
    let mut body_room = room.saturating_sub(fixed);
    let mut base = 0u64;
    for record in request.records() {
        let data_room = if request.is_bulk() || request.has(flags::PLACES) { usize::MAX } else { body_room };
        let before = (found.pieces.len(), found.data_bytes);
        match record.kind {
            RecordKind::Extent => {
                find_extent(container, request, &record, base, (body_room, data_room), &mut found)?;
            }
            _ => {
                // With a remote buffer, what the client has made room for, all of it together being limited by the parser.
                let slot = if request.is_bulk() { record.length as usize } else { data_room };
                let wanted = value_request(request, &record);
                fetch_value(container, &wanted, epoch_of(container, request), |fetched| match fetched {
                    Fetched::Miss => found.records.push(FetchedRecord::new(Outcome::Miss, 0)),
                    Fetched::Punched(epoch) => {
                        found.records.push(FetchedRecord::new(Outcome::Punched(epoch), 0));
                    }
                    Fetched::Value(value) if value.length as usize > slot => {
                        let outcome = Outcome::TooLong { length: value.length };
                        found.records.push(FetchedRecord::new(outcome, 0));
                    }
                    Fetched::Value(value) => {
                        found.records.push(FetchedRecord::new(value_outcome(&value), 0));
                        found.add(base, None, value.data);
                    }
                })?;
            }
        }
        base += record.length;
        let pieces_bytes = (found.pieces.len() - before.0) * PIECE_BYTES;
        let data_bytes = if request.is_bulk() { 0 } else { (found.data_bytes - before.1) as usize };
        body_room = body_room.saturating_sub(pieces_bytes + data_bytes);
    }
    Ok(found)
}

/// Reads one extent, as far as `room` for the body and for data reaches.
fn find_extent<E: Env>(
    container: &Container<E>,
    request: &ObjectRequest<'_>,
    record: &RecordRef<'_>,
    base: u64,
    room: (usize, usize),
    found: &mut Found,
) -> Result<(), Error> {
    let (mut body_room, mut data_room) = room;
    let document = request.object().object_type() == ObjectType::Document;
    let keys = document.then_some((request.dkey(), record.key));
    let range = record.offset..record.offset + record.length;
    let (mut covered, mut pieces) = (0u64, 0u32);
    let fetched = container.fetch_array_front(
        request.object(),
        keys,
        range,
        epoch_of(container, request),
        |piece: Piece<'_>| {
            let length = piece.range.end - piece.range.start;
            let data_bytes = if matches!(piece.content, Fetched::Value(_)) { length as usize } else { 0 };
            let comes_here = !request.is_bulk() && !request.has(flags::PLACES);
            let parts = match &piece.content {
                Fetched::Value(PieceData { data: Data::Stored(block), .. }) if request.is_bulk() => {
                    block.parts(if block.is_far() { FAR_PART_BYTES } else { PART_BYTES })
                }
                _ => Vec::new(),
            };
            let needed = if comes_here { PIECE_BYTES + data_bytes } else { parts.len().max(1) * PIECE_BYTES };
            if needed > body_room || data_bytes > data_room {
                return ControlFlow::Break(());
            }
            body_room -= needed;
            data_room -= data_bytes;
            let place = base + (piece.range.start - record.offset);
            let (kind, epoch) = match piece.content {
                Fetched::Miss => (PieceKind::Miss, Epoch::ZERO),
                Fetched::Punched(epoch) => (PieceKind::Punched, epoch),
                Fetched::Value(data) if request.has(flags::PLACES) => {
                    found.data_bytes += length;
                    (PieceKind::Data(Checksum(0)), data.epoch)
                }
                Fetched::Value(PieceData { epoch, .. }) if !parts.is_empty() => {
                    let mut place = place;
                    for part in parts {
                        let (index, length) = (found.pieces.len(), part.len());
                        found.add(place, Some(index), Data::Stored(part));
                        // The checksum is computed once it has been loaded.
                        found.pieces.push(FetchedPiece::new(PieceKind::Data(Checksum(0)), epoch, length));
                        (place, pieces) = (place + length, pieces + 1);
                    }
                    covered += length;
                    return ControlFlow::Continue(());
                }
                Fetched::Value(data) => {
                    let checksum = match &data.data {
                        Data::Inline(bytes) => Checksum(daos_crc::crc32c(bytes)),
                        // Computed once it has been loaded.
                        Data::Stored(_) => Checksum(0),
                    };
                    let index = found.pieces.len();
                    found.add(place, Some(index), data.data);
                    (PieceKind::Data(checksum), data.epoch)
                }
            };
            found.pieces.push(FetchedPiece::new(kind, epoch, length));
            pieces += 1;
            covered += length;
            ControlFlow::Continue(())
        },
    );
    match fetched {
        // An akey that holds single values has no bytes of an array.
        Err(Error::WrongType(_)) if body_room >= PIECE_BYTES => {
            found.pieces.push(FetchedPiece::new(PieceKind::Miss, Epoch::ZERO, record.length));
            (covered, pieces) = (record.length, 1);
        }
        Err(Error::WrongType(_)) => {}
        fetched => fetched?,
    }
    found.records.push(FetchedRecord::new(Outcome::Extent { covered }, pieces));
    Ok(())
}

/// Segments that go to the client in one transfer each: neighbours in its memory, up to the length of a part.
fn runs(segments: &[Segment]) -> Vec<&[Segment]> {
    let mut bytes = 0;
    let touch = |first: &Segment, next: &Segment| {
        bytes += first.length;
        let joins =
            next.place == first.place + first.length as u64 && (bytes + next.length) as u64 <= PART_BYTES;
        bytes *= usize::from(joins);
        joins
    };
    segments.chunk_by(touch).collect()
}

/// The checksum of what was loaded: from the stored ones where that is possible, which saves a pass over the bytes.
fn checksum_of<E: Env>(container: &Container<E>, block: &BlockRef, loaded: &IoBuffer) -> Checksum {
    let stored = block.checksum().filter(|_| !container.pool().env().planted(Bug::SkippedChecksum));
    stored.unwrap_or_else(|| Checksum(daos_crc::crc32c(loaded.as_slice())))
}

impl Found {
    fn add(&mut self, place: u64, piece: Option<usize>, data: Data<'_>) {
        let (length, source) = match data {
            Data::Inline(bytes) => {
                let at = self.data.len();
                self.data.extend_from_slice(bytes);
                (bytes.len(), Source::Arena(at))
            }
            Data::Stored(block) => (block.len() as usize, Source::Stored(block)),
        };
        self.data_bytes += length as u64;
        self.segments.push(Segment { place, length, source, piece });
    }

    fn body_bytes(&self) -> usize {
        HEADER_BYTES + self.records.len() * RECORD_BYTES + self.pieces.len() * PIECE_BYTES
    }

    /// Loads what is on the block tier, and packs everything in order.
    async fn pack<E: Env>(mut self, container: &Container<E>) -> Result<Self, Refusal> {
        let mut checksums = Vec::new();
        self.data = self.load(container, &self.segments, &mut checksums).await?.as_slice().to_vec();
        self.note_checksums(checksums);
        Ok(self)
    }

    /// Brings everything to the client's memory. What is on the block tier goes there from the memory that it was loaded
    /// into, while the rest is still being loaded.
    async fn push<E: Env>(
        mut self,
        container: &Container<E>,
        remote: RemoteBuffer,
        responder: &Responder<E>,
    ) -> Result<Self, Refusal> {
        let segments = std::mem::take(&mut self.segments);
        for group in runs(&segments).chunks(LOADS_AT_ONCE) {
            let (turn, next) = (Cell::new(0), Notify::default());
            let bring = async |(index, run): (usize, &&[Segment])| {
                let mut checksums = Vec::new();
                let loaded = self.load(container, run, &mut checksums).await;
                // In order: a fabric may have room for few pieces that do not touch.
                while turn.get() != index {
                    next.notified().await;
                }
                let pass_turn = || {
                    turn.set(turn.get().max(index + 1));
                    next.notify_all();
                };
                // Shared memory takes a part in one step. A network would cost a round trip for each, so the next one need not wait.
                if loaded.as_ref().is_ok_and(|buffer| buffer.len() as u64 <= PART_BYTES) {
                    pass_turn();
                }
                let brought = match loaded {
                    Ok(buffer) => responder.push(remote, run[0].place, buffer).await.1.map_err(Refusal::from),
                    Err(refusal) => Err(refusal),
                };
                pass_turn();
                brought.map(|()| checksums)
            };
            for checksums in join_all(group.iter().enumerate().map(bring)).await {
                self.note_checksums(checksums?);
            }
        }
        Ok(self)
    }

    fn note_checksums(&mut self, checksums: Vec<(usize, Checksum)>) {
        for (piece, checksum) in checksums {
            let old = self.pieces[piece];
            self.pieces[piece] = FetchedPiece::new(PieceKind::Data(checksum), old.epoch(), old.length());
        }
    }

    /// The bytes of segments, in a row. Adds the checksums of the pieces that were on the block tier.
    async fn load<E: Env>(
        &self,
        container: &Container<E>,
        segments: &[Segment],
        checksums: &mut Vec<(usize, Checksum)>,
    ) -> Result<IoBuffer, Refusal> {
        if let [Segment { source: Source::Stored(block), piece, .. }] = segments {
            let loaded = container.pool().load(block).await.map_err(unloaded)?;
            checksums.extend(piece.map(|piece| (piece, checksum_of(container, block, &loaded))));
            return Ok(loaded);
        }
        let stored = segments.iter().filter_map(|segment| match &segment.source {
            Source::Stored(block) => Some(block),
            Source::Arena(_) => None,
        });
        let loaded = Box::pin(container.pool().load_all(&Vec::from_iter(stored))).await.map_err(unloaded)?;
        let mut loaded = loaded.iter();
        let bytes = segments.iter().map(|segment| match &segment.source {
            Source::Arena(at) => &self.data[*at..at + segment.length],
            Source::Stored(block) => {
                let buffer = loaded.next().expect("each was loaded");
                checksums.extend(segment.piece.map(|piece| (piece, checksum_of(container, block, buffer))));
                buffer.as_slice()
            }
        });
        Ok(IoBuffer::joined(Vec::from_iter(bytes).into_iter()))
    }

    fn reply<E: Env>(&self, responder: Reading<E>) {
        let header =
            FetchHeader::new(0, self.records.len() as u16, self.pieces.len() as u32, self.data_bytes);
        let (records, pieces) = (self.records.as_bytes(), self.pieces.as_bytes());
        responder.reply(&[header.as_bytes(), records, pieces, &self.data]);
    }

    fn reply_by_bulk<E: Env>(&self, responder: Reading<E>) {
        let (records, pieces) = (self.records.len() as u16, self.pieces.len() as u32);
        let header = FetchHeader::new(FETCH_BULK, records, pieces, self.data_bytes);
        responder.reply(&[header.as_bytes(), self.records.as_bytes(), self.pieces.as_bytes()]);
    }
}
