//! Changes: from the body of a request to a transaction of the store.

use daos_dsm::rpc::object::{ObjectRequest, Procedure, RecordKind, RecordRef, flags};
use daos_dsm_base::refusal::Refusal;
use daos_types::{Checksum, Epoch, ObjectId, ObjectType, Writer};
use daos_vos::{
    AkeyData, AkeyUpdate, Anchor, Batch, Checksums, Conflict, Container, Data, EndSearch, Error, ExtentData,
    ExtentUpdate, FULL_DISK, FetchRequest, Fetched, INLINE_BYTES_MAX, KeyUpdate, Pool, Punch, Sealed,
    StoredExtent, Update, Value, ValueRef,
};
use daos_xstream::{Env, IoBuffer, rpc::Status};
use smallvec::SmallVec;

use super::change::Failed;

/// Bytes from which a value or extent goes to the block tier, if it came by bulk. Extents that came with their request stay in the
/// arena, where they are on media at once; but only while it has [plenty of room](wants_blocks).
const BLOCK_TIER_BYTES_MIN: u64 = 4096;
/// A shorter array is overwritten in the same few pages of the arena, which a checkpoint writes once.
const LARGE_ARRAY_BYTES: u64 = 4 << 20;
/// How often a listing that finds only removed keys goes on within one transaction.
const EMPTY_SLICES_MAX: usize = 4;
/// Records of a request for which no memory is allocated.
const FEW: usize = 8;

type Few<T> = SmallVec<T, FEW>;

#[inline]
fn conflict(request: &ObjectRequest<'_>) -> Conflict {
    if request.has(flags::LAST_WINS) { Conflict::LastWins } else { Conflict::Refuse }
}

/// The data of an update, as far as it did not come with the request.
#[derive(Default)]
pub struct Pulled {
    /// All of it, in memory; `None` if the request carries it, or if it was moved to the block tier.
    pub bytes: Option<IoBuffer>,
    /// What has been written to the block tier, by record; empty if nothing was. An extent can have several pieces.
    pub stored: Vec<SmallVec<StoredExtent, 1>>,
}

impl Pulled {
    #[inline]
    fn stored(&self, index: usize) -> &[StoredExtent] {
        self.stored.get(index).map_or(&[], SmallVec::as_slice)
    }

    #[inline]
    fn bytes<'a>(&'a self, record: &RecordRef<'a>) -> Result<&'a [u8], Error> {
        if record.length as usize > INLINE_BYTES_MAX {
            return Err(Error::Invalid("a value or extent too long for a pool without block tier"));
        }
        let start = record.data_offset as usize;
        Ok(match &self.bytes {
            Some(buffer) => buffer.get(start..start + record.length as usize).unwrap_or_default(),
            None => record.data,
        })
    }

    #[inline]
    fn value<'a>(&'a self, index: usize, record: &RecordRef<'a>, sum: Checksum) -> Result<Value<'a>, Error> {
        match self.stored(index).first() {
            Some(stored) => Ok(Value::Stored(stored)),
            None => Ok(Value::Inline(self.bytes(record)?, sum)),
        }
    }

    #[inline]
    fn add_extents<'a>(
        &'a self,
        index: usize,
        record: &RecordRef<'a>,
        sums: Checksums<'a>,
        extents: &mut Few<ExtentUpdate<'a>>,
    ) -> Result<(), Error> {
        let (pieces, mut offset) = (self.stored(index), record.offset);
        if pieces.is_empty() {
            extents.push(ExtentUpdate { offset, data: ExtentData::Inline(self.bytes(record)?, sums) });
        }
        for piece in pieces {
            extents.push(ExtentUpdate { offset, data: ExtentData::Stored(piece) });
            offset += piece.len();
        }
        Ok(())
    }
}

/// Whether extents that came with their request should go to the block tier: the arena is half full, or has an eighth of one space.
/// What is left of it is for what can lie nowhere else.
pub fn wants_blocks<E: Env>(vpool: &Pool<E>, request: &ObjectRequest<'_>) -> bool {
    request.records().any(|record| is_large(request, &record))
        && vpool.usage().is_ok_and(|usage| {
            let plenty = if usage.shared_bytes > 0 { usage.shared_bytes / 8 } else { usage.arena_bytes / 2 };
            usage.block_bytes > 0 && usage.arena_bytes - usage.arena_bytes_free > plenty
        })
}

/// The same for a single update. On drives, whole blocks within a large array go there too: in the arena they would be written four times.
#[inline]
pub fn goes_to_blocks<E: Env>(container: &Container<E>, request: &ObjectRequest<'_>) -> bool {
    let (vpool, object) = (container.pool(), request.object());
    let is_overwrite = |record: RecordRef<'_>| {
        let wanted = (record.offset + record.length).max(LARGE_ARRAY_BYTES);
        record.kind == RecordKind::Extent
            && (record.offset | record.length).is_multiple_of(BLOCK_TIER_BYTES_MIN)
            && matches!(vpool.attempt(|| container.recorded_end(object)), Ok(Ok(end)) if end >= wanted)
    };
    request.data_length() >= BLOCK_TIER_BYTES_MIN
        && (object.object_type() == ObjectType::Array
            && vpool.prefers_blocks()
            && request.records().all(is_overwrite)
            && vpool.takes_claims()
            || wants_blocks(vpool, request))
}

/// Values stay where they are compared, unless they are too long for a message.
#[inline]
fn is_large(request: &ObjectRequest<'_>, record: &RecordRef<'_>) -> bool {
    let may_move = match record.kind {
        RecordKind::Extent => true,
        RecordKind::Value => request.is_bulk(),
        _ => false,
    };
    may_move && record.length >= BLOCK_TIER_BYTES_MIN
}

/// Writes what is large to the block tier, if the pool has one. Done before the change, so that the change itself waits
/// for nothing. Where there is no space, `room` is asked for some, and says whether to try again.
pub async fn store_large<E: Env>(
    vpool: &Pool<E>,
    request: &ObjectRequest<'_>,
    buffer: IoBuffer,
    room: impl AsyncFn() -> Result<bool, Refusal>,
) -> Result<Pulled, Refusal> {
    if vpool.usage()?.block_bytes == 0 || !request.records().any(|record| is_large(request, &record)) {
        return Ok(Pulled { bytes: Some(buffer), stored: Vec::new() });
    }
    let mut stored = Vec::with_capacity(request.record_count());
    let only = request.record_count() == 1;
    let (mut buffer, mut pieces_left) = (Some(buffer), vpool.pieces_max());
    for record in request.records() {
        if !is_large(request, &record) {
            stored.push(SmallVec::new());
            continue;
        }
        let range = record.data_offset as usize..(record.data_offset + record.length) as usize;
        let whole = match only {
            // Straight from the memory that the client's data arrived in.
            true => buffer.take(),
            false => buffer.as_ref().and_then(|buffer| buffer.get(range)).map(IoBuffer::copy_of),
        };
        let mut whole = whole.ok_or(Error::Invalid("data beyond what the request brought"))?;
        let sums: SmallVec<Checksum, 32> = record.checksums.iter().map(|sum| Checksum(sum.get())).collect();
        // A repetition may get other pieces, which have to replace the first ones.
        let may_scatter = record.kind == RecordKind::Extent && conflict(request) == Conflict::LastWins;
        let chunks = || Checksums { chunk_bytes: request.chunk_bytes(), chunks: &sums };
        let pieces: SmallVec<_, _> = loop {
            let (back, result) = match (record.kind, sums.as_slice()) {
                (RecordKind::Value, [sum]) => vpool.store_value(whole, *sum).await,
                _ => vpool.store_for(Some(request.object()), whole, record.offset, chunks()).await,
            };
            let result = match result {
                Err(full @ Error::NoSpace(level)) if level != FULL_DISK && may_scatter => {
                    let scattered =
                        vpool.store_scattered(back.as_slice(), record.offset, chunks(), pieces_left);
                    Box::pin(scattered).await.and_then(|pieces| pieces.map(SmallVec::from_vec).ok_or(full))
                }
                result => result.map(|whole| SmallVec::from([whole])),
            };
            match result {
                Err(Error::NoSpace(_)) if room().await? => whole = back,
                done => break done?,
            }
        };
        pieces_left = pieces_left.saturating_sub(pieces.len());
        stored.push(pieces);
    }
    Ok(Pulled { bytes: buffer, stored })
}

/// Makes the change of an update.
pub(super) fn update<E: Env>(
    container: &Container<E>,
    epoch: Epoch,
    writer: Writer,
    request: &ObjectRequest<'_>,
    pulled: &Pulled,
) -> Result<Sealed, Error> {
    let commit =
        |update: &Update<'_>| container.update(request.object(), epoch, writer, conflict(request), update);
    apply(request, pulled, commit)
}

/// The same, as a part of a transaction.
pub fn update_in(
    tx: &mut Batch<'_, '_, '_>,
    epoch: Epoch,
    writer: Writer,
    request: &ObjectRequest<'_>,
    pulled: &Pulled,
) -> Result<(), Error> {
    apply(request, pulled, |update| tx.update(request.object(), epoch, writer, conflict(request), update))
}

/// One transaction of several parts.
pub(super) fn transaction<E: Env>(
    container: &Container<E>,
    procedure: Procedure,
    work: impl FnOnce(&mut Batch<'_, '_, '_>) -> Result<(), Failed>,
) -> Result<Sealed, Failed> {
    let ((), sealed) = match procedure {
        // What gives space back may use the reserve.
        Procedure::Punch => container.reserved_transaction(work)?,
        _ => container.transaction(work)?,
    };
    Ok(sealed)
}

/// Refuses a change unless its keys hold what the request expects, in the newest state. `seen_empty`: documents that must be
/// empty, and arrays that must end, were looked at, and are held.
pub fn check_conditions(
    tx: &Batch<'_, '_, '_>,
    request: &ObjectRequest<'_>,
    seen_empty: bool,
) -> Result<(), Failed> {
    for record in request.records().filter(|record| record.kind.is_condition()) {
        let object = request.object();
        match record.kind {
            RecordKind::Empty if seen_empty => continue,
            RecordKind::Empty => {
                check_empty(tx, object, request.dkey())?;
                continue;
            }
            RecordKind::AtMost if object.object_type() == ObjectType::Array => {
                if !seen_empty {
                    check_end(
                        tx.array_end(object, &mut EndSearch::default())?.ok_or(Failed::Long)?,
                        record.offset,
                    )?;
                }
                continue;
            }
            // The target knows, not the store.
            kind if !kind.is_about_data() => continue,
            _ => {}
        }
        let wanted = match object.object_type() {
            ObjectType::Document => FetchRequest { object, dkey: request.dkey(), akey: Some(record.key) },
            _ => FetchRequest { object, dkey: record.key, akey: None },
        };
        let holds = tx.fetch(&wanted, Epoch::MAX, |fetched| match (fetched, record.kind) {
            (Fetched::Value(value), RecordKind::Holds) => match value.data {
                Data::Inline(bytes) => Ok(bytes == record.data),
                // Too long to be compared by the way.
                Data::Stored(_) => Err(Error::Invalid("a value of that length cannot be compared")),
            },
            (Fetched::Value(ValueRef { data: Data::Inline(bytes), .. }), RecordKind::AtMost) => {
                Ok(bytes.first_chunk().is_some_and(|number| u64::from_le_bytes(*number) <= record.offset))
            }
            (Fetched::Value(_), _) => Ok(false),
            (Fetched::Punched(_) | Fetched::Miss, kind) => Ok(kind != RecordKind::Holds),
        })??;
        if !holds {
            let key = String::from_utf8_lossy(record.key);
            return Err(Failed::Refused(match record.kind {
                RecordKind::Free => Refusal::new(Status::EXISTS, format!("the key {key:?} is taken")),
                _ => Refusal::new(Status::CHANGED, format!("the key {key:?} holds something else now")),
            }));
        }
    }
    Ok(())
}

/// Refuses unless a document holds nothing but below `but`.
fn check_empty(tx: &Batch<'_, '_, '_>, object: ObjectId, but: &[u8]) -> Result<(), Failed> {
    let (mut anchor, mut found) = (Anchor::default(), false);
    for _ in 0..EMPTY_SLICES_MAX {
        tx.enumerate_keys(object, Epoch::MAX, &mut anchor, 2, |key| found |= key != but)?;
        if found {
            return Err(not_empty().into());
        }
        if anchor.at_end() {
            return Ok(());
        }
    }
    // It was emptied just now; aggregation removes what is left of its keys.
    Err(Failed::Long)
}

/// Refuses a change that expects no data from `end_max` on, in an array that ends at `end`.
pub fn check_end(end: u64, end_max: u64) -> Result<(), Refusal> {
    (end <= end_max).then_some(()).ok_or_else(|| Refusal::new(Status::CHANGED, "the array has grown"))
}

pub fn not_empty() -> Refusal {
    Refusal::new(Status::NOT_EMPTY, "the document holds something")
}

/// Builds the update that a request describes, and hands it to `commit`.
fn apply<R>(
    request: &ObjectRequest<'_>,
    pulled: &Pulled,
    mut commit: impl FnMut(&Update<'_>) -> Result<R, Error>,
) -> Result<R, Error> {
    let checksums: SmallVec<Checksum, 16> =
        request.records().flat_map(|record| record.checksums.iter().map(|sum| Checksum(sum.get()))).collect();
    let mut left = checksums.as_slice();
    let mut take = |record: &RecordRef<'_>| {
        let (mine, rest) = left.split_at(record.checksums.len());
        left = rest;
        mine
    };
    let chunk_bytes = request.chunk_bytes();
    let object_type = request.object().object_type();
    let mut keys: Few<KeyUpdate<'_>> = Few::new();
    let mut extents: Few<ExtentUpdate<'_>> = Few::new();
    // The value of each record of a document that is none of an extent; `None` punches.
    let mut values: Few<Option<Value<'_>>> = Few::new();
    for (index, record) in request.records().enumerate() {
        let sums = take(&record);
        if record.kind.is_condition() {
            continue;
        }
        let value = match (record.kind, sums) {
            (RecordKind::Extent, chunks) => {
                pulled.add_extents(index, &record, Checksums { chunk_bytes, chunks }, &mut extents)?;
                continue;
            }
            (RecordKind::Value, [sum]) => Some(pulled.value(index, &record, *sum)?),
            _ => None,
        };
        match object_type {
            ObjectType::Document => values.push(value),
            _ => keys.push(KeyUpdate { key: record.key, value }),
        }
    }
    match object_type {
        ObjectType::KeyValue => commit(&Update::KeyValue(&keys)),
        ObjectType::Array => commit(&Update::Array(&extents)),
        ObjectType::Document => {
            let mut akeys: Few<AkeyUpdate<'_>> = Few::new();
            let (mut values, mut extents_left) = (values.into_iter(), extents.as_slice());
            let mut records =
                request.records().enumerate().filter(|(_, record)| !record.kind.is_condition()).peekable();
            while let Some((index, record)) = records.next() {
                let data = if record.kind == RecordKind::Extent {
                    let mut count = pulled.stored(index).len().max(1);
                    let same = |(_, next): &(usize, RecordRef<'_>)| {
                        next.kind == RecordKind::Extent && next.key == record.key
                    };
                    while let Some((index, _)) = records.next_if(same) {
                        count += pulled.stored(index).len().max(1);
                    }
                    let (run, rest) = extents_left.split_at(count);
                    extents_left = rest;
                    AkeyData::Extents(run)
                } else {
                    AkeyData::Single(values.next().flatten())
                };
                akeys.push(AkeyUpdate { akey: record.key, data });
            }
            commit(&Update::Document { dkey: request.dkey(), akeys: &akeys })
        }
    }
}

/// Makes the change of a punch.
pub(super) fn punch<E: Env>(
    container: &Container<E>,
    epoch: Epoch,
    writer: Writer,
    request: &ObjectRequest<'_>,
) -> Result<Sealed, Error> {
    let ((), sealed) = container.reserved_transaction(|tx| punch_in(tx, epoch, writer, request))?;
    Ok(sealed)
}

/// The same, as a part of a transaction. Several extents are punched one after the other.
pub(super) fn punch_in(
    tx: &mut Batch<'_, '_, '_>,
    epoch: Epoch,
    writer: Writer,
    request: &ObjectRequest<'_>,
) -> Result<(), Error> {
    punch_where(tx, (epoch, writer), request, |_, _| Ok(true))
}

/// The same, but akeys that hold nothing are left alone. A punch would make one for single values, and a later part of a decided
/// transaction could not write its array.
pub fn punch_part(
    tx: &mut Batch<'_, '_, '_>,
    epoch: Epoch,
    writer: Writer,
    request: &ObjectRequest<'_>,
) -> Result<(), Error> {
    punch_where(tx, (epoch, writer), request, |tx, akey| {
        let wanted = FetchRequest { object: request.object(), dkey: request.dkey(), akey: Some(akey) };
        match tx.fetch(&wanted, Epoch::MAX, |fetched| matches!(fetched, Fetched::Value(_))) {
            // An array, or a damaged value.
            Err(Error::WrongType(_) | Error::BadChecksum { .. }) => Ok(true),
            holds => holds,
        }
    })
}

fn punch_where(
    tx: &mut Batch<'_, '_, '_>,
    (epoch, writer): (Epoch, Writer),
    request: &ObjectRequest<'_>,
    wants_akey: impl Fn(&Batch<'_, '_, '_>, &[u8]) -> Result<bool, Error>,
) -> Result<(), Error> {
    let (object, dkey, conflict) = (request.object(), request.dkey(), conflict(request));
    if request.has(flags::OBJECT) {
        return tx.punch(object, epoch, writer, conflict, &Punch::Object);
    }
    if request.has(flags::DKEY) {
        return tx.punch(object, epoch, writer, conflict, &Punch::Dkey(dkey));
    }
    for record in request.records().filter(|record| !record.kind.is_condition()) {
        let range = record.offset..record.offset + record.length;
        let punch = match (object.object_type(), record.kind) {
            (ObjectType::KeyValue, _) => Punch::Key(record.key),
            (ObjectType::Array, _) => Punch::Extent(range),
            (ObjectType::Document, RecordKind::PunchExtent) => {
                Punch::AkeyExtent { dkey, akey: record.key, range }
            }
            (ObjectType::Document, _) if !wants_akey(tx, record.key)? => continue,
            (ObjectType::Document, _) => Punch::Akey { dkey, akey: record.key },
        };
        tx.punch(object, epoch, writer, conflict, &punch)?;
    }
    Ok(())
}
