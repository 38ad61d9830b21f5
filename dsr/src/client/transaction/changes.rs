//! The changes of a transaction, from the call that names one to the request that commits them all.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
};

use daos_dsm::{
    client::Parts,
    rpc::object::{
        EPOCH_NOW, REQUEST_DATA_BYTES_MAX, TRANSACT_BYTES_MAX, UpdateRecord, Watch, Watched, flags,
    },
};
use daos_types::{Epoch, KEY_BYTES_MAX, ObjectId, ObjectType};
use daos_xstream::{Env, IoBuffer, boxed};

use super::{ReadScope, Transaction, TransactionState, too_large};
use crate::{
    client::{
        ARRAY_BYTES_MAX, Array, ArrayShape, Change, Container, Document, DsrError, Edit, ObjectAddress,
        Wanted,
        document::records::{SIZE_PLACE, bytes_of},
        index,
        object::Object,
    },
    placement::UNKNOWN_TARGET,
};

/// An [`UpdateRecord`] that owns its bytes, without its key.
enum Action {
    Value(Vec<u8>),
    Extent(u64, Vec<u8>),
    Punch,
    PunchExtent(Range<u64>),
}

/// What happens on one shard, below one dkey. Either all its records remove something, or none does.
struct Part {
    at: ObjectAddress,
    dkey: Vec<u8>,
    /// [`flags::OBJECT`], [`flags::DKEY`] or 0.
    whole: u16,
    records: Vec<(Vec<u8>, Action)>,
}

/// The changes that wait for the commit, in order.
#[derive(Default)]
pub(super) struct Pending {
    parts: Vec<Part>,
    bytes: usize,
}

impl Action {
    fn removes(&self) -> bool {
        matches!(self, Self::Punch | Self::PunchExtent(_))
    }

    fn record<'a>(&'a self, key: &'a [u8]) -> UpdateRecord<'a> {
        match self {
            Self::Value(value) => UpdateRecord::Value { key, value },
            Self::Extent(offset, data) => UpdateRecord::Extent { key, offset: *offset, data },
            Self::Punch => UpdateRecord::Punch { key },
            Self::PunchExtent(range) => {
                UpdateRecord::PunchExtent { key, offset: range.start, length: range.end - range.start }
            }
        }
    }
}

impl Part {
    fn of(at: ObjectAddress, key: &[u8], action: Action) -> Self {
        Self { at, dkey: Vec::new(), whole: 0, records: vec![(key.to_vec(), action)] }
    }

    fn whole(at: ObjectAddress, whole: u16, dkey: &[u8]) -> Self {
        Self { at, dkey: dkey.to_vec(), whole, records: Vec::new() }
    }

    fn removes(&self) -> bool {
        self.records.first().is_none_or(|(_, action)| action.removes())
    }

    fn records(&self) -> Vec<UpdateRecord<'_>> {
        self.records.iter().map(|(key, action)| action.record(key)).collect()
    }

    fn bytes(&self) -> usize {
        self.records.iter().map(|(key, action)| action.record(key).data().len()).sum()
    }

    fn check(&self) -> Result<(), DsrError> {
        let longest = self.records.iter().map(|(key, _)| key.len()).fold(self.dkey.len(), usize::max);
        if longest > KEY_BYTES_MAX {
            return Err(DsrError::Invalid(format!("a key of {longest} bytes: at most {KEY_BYTES_MAX}")));
        }
        match self.records.len() > usize::from(u16::MAX) {
            true => Err(too_large(format!("a change has at most {} records", u16::MAX))),
            false => Ok(()),
        }
    }
}

fn beyond_limit(bytes: usize) -> DsrError {
    too_large(format!(
        "a transaction of {bytes} bytes: it holds at most {TRANSACT_BYTES_MAX}, or {REQUEST_DATA_BYTES_MAX} in a single update"
    ))
}

impl Pending {
    pub fn count(&self) -> usize {
        self.parts.len()
    }

    /// What these changes do to a key of an object, the last first. A removal of all around it shows as one of the key.
    fn actions<'a>(
        &'a self,
        id: ObjectId,
        dkey: &'a [u8],
        key: &'a [u8],
    ) -> impl Iterator<Item = &'a Action> {
        let is_about =
            move |part: &&Part| part.at.object == id && (part.whole == flags::OBJECT || part.dkey == dkey);
        self.parts.iter().rev().filter(is_about).flat_map(move |part| {
            let own = part.records.iter().rev().filter(move |(of, _)| of == key).map(|(_, action)| action);
            own.chain((part.whole != 0).then_some(&Action::Punch))
        })
    }

    /// Whether an array has this byte after these changes; `None` if they leave it alone.
    fn has_byte(&self, array: ObjectId, offset: u64) -> Option<bool> {
        self.actions(array, b"", b"").find_map(|action| match action {
            Action::Extent(start, data) => {
                (*start..start + data.len() as u64).contains(&offset).then_some(true)
            }
            Action::PunchExtent(range) => range.contains(&offset).then_some(false),
            Action::Punch | Action::Value(_) => Some(false),
        })
    }

    /// The size of an akey's records after these changes, if it has an array then; `None` if they leave that alone.
    fn record_size(&self, document: ObjectId, dkey: &[u8], akey: &[u8]) -> Option<Option<u64>> {
        self.actions(document, dkey, akey).find_map(|action| match action {
            Action::Extent(start, size) if *start == SIZE_PLACE.start => {
                Some(size.first_chunk().copied().map(u64::from_le_bytes))
            }
            Action::Extent(..) | Action::PunchExtent(_) => None,
            Action::Punch | Action::Value(_) => Some(None),
        })
    }

    /// Makes all changes if all watches are intact.
    pub async fn send<E: Env>(
        self,
        targets: &Container<E>,
        watches: &[(ObjectAddress, Watch<'_>)],
    ) -> Result<(), DsrError> {
        // As in `TargetObjects::transact`.
        let claim = |part: &&Part| (part.at.ordinal == UNKNOWN_TARGET, targets.level_of(part.at.object));
        // Without changes the last read has checked all that there is to check.
        let Some(leader) = self.parts.iter().rev().max_by_key(claim) else { return Ok(()) };
        let (io, at, dkey) = (targets.io(), leader.at, &leader.dkey);
        if self.parts.len() == 1 && !leader.removes() {
            let records = leader.records();
            match watches {
                [] if io.fits_update(dkey, &records, None) => {
                    return Ok(io.update(at, EPOCH_NOW, flags::LAST_WINS, dkey, &records).await?);
                }
                &[(shard, watch)] if shard == at && io.fits_update(dkey, &records, Some(watch)) => {
                    return Ok(io.update_watched(at, watch, dkey, &records).await?);
                }
                _ => {}
            }
        }
        let mut parts = Parts::default();
        watches.iter().for_each(|(at, watch)| parts.watched(*at, *watch));
        for part in &self.parts {
            match part.removes() {
                true => parts.punch(part.at, part.whole, &part.dkey, &part.records()),
                false => parts.add(part.at, &part.dkey, &part.records()),
            }
        }
        match parts.bytes() > TRANSACT_BYTES_MAX {
            true => Err(beyond_limit(parts.bytes())),
            false => Ok(io.transact(at, parts).await?),
        }
    }
}

impl<E: Env> Transaction<E> {
    /// Keeps the parts of one change. If that fails, so does the transaction.
    fn keep(&self, parts: Result<Vec<Part>, DsrError>) -> Result<(), DsrError> {
        self.check_open()?;
        let kept = parts.and_then(|parts| {
            self.check_count(parts.len())?;
            parts.iter().try_for_each(|part| part.check().and_then(|()| self.check_map(part.at)))?;
            let mut pending = self.pending.borrow_mut();
            pending.bytes += parts.iter().map(Part::bytes).sum::<usize>();
            pending.parts.extend(parts);
            let limit =
                if pending.count() == 1 { REQUEST_DATA_BYTES_MAX as usize } else { TRANSACT_BYTES_MAX };
            if pending.bytes > limit { Err(beyond_limit(pending.bytes)) } else { Ok(()) }
        });
        kept.inspect_err(|_| self.end_as(TransactionState::Failed))
    }

    /// The same for parts that take time to find.
    async fn keep_when_found(
        &self,
        parts: impl Future<Output = Result<Vec<Part>, DsrError>>,
    ) -> Result<(), DsrError> {
        self.check_open()?;
        let changing = self.changing();
        self.keep(parts.await).map(|()| changing.done())
    }

    /// Gives a key of a key-value store a value, or with `None` removes it.
    pub fn set(&self, kv: ObjectId, key: &[u8], value: Option<&[u8]>) -> Result<(), DsrError> {
        let at = self.open(kv, ObjectType::KeyValue).and_then(|kv| kv.shard_of_key(key));
        let action = value.map_or(Action::Punch, |value| Action::Value(value.to_vec()));
        self.keep(at.map(|at| vec![Part::of(at, key, action)]))
    }

    /// Removes everything from an object.
    pub fn punch(&self, object: ObjectId) -> Result<(), DsrError> {
        let object = self.open(object, object.object_type());
        let shards = object.and_then(|object| object.shards(0..object.striping().shards()));
        self.keep(
            shards.map(|shards| shards.into_iter().map(|at| Part::whole(at, flags::OBJECT, b"")).collect()),
        )
    }

    /// Writes bytes of an array.
    #[boxed]
    pub async fn write(&self, array: ObjectId, offset: u64, data: &[u8]) -> Result<(), DsrError> {
        let parts = async {
            if data.len() as u64 > REQUEST_DATA_BYTES_MAX {
                return Err(beyond_limit(data.len()));
            }
            let steps = Array::open(&self.targets, array)?.steps_to_write(offset, data).await?;
            let parts = steps.into_iter().map(|step| match step.change {
                Change::Write(offset, data) => Part::of(step.at, b"", Action::Extent(offset, data.to_vec())),
                other => unreachable!("a step of a write is {other:?}"),
            });
            Ok(parts.collect())
        };
        self.keep_when_found(parts).await
    }

    /// Removes bytes of an array. An end beyond the last offset is the last offset.
    pub fn punch_range(&self, array: ObjectId, range: Range<u64>) -> Result<(), DsrError> {
        let range = range.start..range.end.min(ARRAY_BYTES_MAX);
        let shards = self.open(array, ObjectType::Array).and_then(|array| {
            array.shards(array.striping().shards_of(range.clone(), array.striping().shards()))
        });
        let part = |at| Part::of(at, b"", Action::PunchExtent(range.clone()));
        self.keep(shards.map(|shards| shards.into_iter().map(part).collect()))
    }

    /// Cuts an array at `size`, or extends it to that with a zero.
    #[boxed]
    pub async fn set_size(&self, id: ObjectId, size: u64) -> Result<(), DsrError> {
        let changing = self.changing();
        if let Some(last) = size.checked_sub(1) {
            let pending = self.pending.borrow().has_byte(id, last);
            let stored = async {
                let (_, found) =
                    Array::open(&self.targets, id)?.read(Epoch::MAX, last, IoBuffer::zeroed(1)).await;
                Ok::<_, DsrError>(found?.data_bytes() > 0)
            };
            let has_last = match pending {
                Some(has_last) => has_last,
                None => self.read(id, ReadScope::Bytes(last..size), stored).await?,
            };
            if !has_last {
                self.write(id, last, &[0]).await?;
            }
        }
        self.punch_range(id, size..ARRAY_BYTES_MAX).map(|()| changing.done())
    }

    /// Stores the shape of an array, or with `None` forgets it.
    pub fn set_shape(&self, array: ObjectId, shape: Option<ArrayShape>) -> Result<(), DsrError> {
        let at = self.open(array, ObjectType::Array).and_then(|array| index::beside(&array));
        let action = shape.map_or(Action::Punch, |shape| Action::Value(shape.to_bytes()));
        self.keep(at.map(|at| vec![Part::of(at, &index::shape_key(array), action)]))
    }

    /// Removes a distribution key with all below it.
    pub fn remove_dkey(&self, document: ObjectId, dkey: &[u8]) -> Result<(), DsrError> {
        let at = self.open(document, ObjectType::Document).and_then(|document| document.shard_of_key(dkey));
        self.keep(at.map(|at| vec![Part::whole(at, flags::DKEY, dkey)]))
    }

    /// Changes attribute keys of one distribution key, in order. Refuses records of another size than their array has.
    #[boxed]
    pub async fn edit(&self, id: ObjectId, dkey: &[u8], edits: &[Edit<'_>]) -> Result<(), DsrError> {
        let parts = async {
            let sizes = Box::pin(self.record_sizes(id, dkey, edits)).await?;
            parts_of(self.open(id, ObjectType::Document)?.shard_of_key(dkey)?, dkey, edits, sizes)
        };
        self.keep_when_found(parts).await
    }

    /// The sizes of the records that edits are about. Only these are watched, so that writers of one array do not conflict.
    async fn record_sizes<'a>(
        &self,
        id: ObjectId,
        dkey: &[u8],
        edits: &[Edit<'a>],
    ) -> Result<Sizes<'a>, DsrError> {
        let akey_of = |edit: &Edit<'a>| match *edit {
            Edit::Write { akey, .. } | Edit::RemoveRecords { akey, .. } => Some(akey),
            Edit::Set { .. } | Edit::Remove { .. } => None,
        };
        let akeys: BTreeSet<_> = edits.iter().filter_map(akey_of).collect();
        let pending = |akey: &[u8]| self.pending.borrow().record_size(id, dkey, akey);
        let (unknown, mut stored): (Vec<_>, _) =
            (akeys.iter().filter(|akey| pending(akey).is_none()).collect(), Sizes::new());
        if !unknown.is_empty() {
            // A watch on the whole key covers the sizes.
            let heads = |document: &Object<Container<E>>| {
                let at = document.shard_of_key(dkey)?;
                let is_covered =
                    self.stamps.borrow().contains_key(&(at.ordinal, id, Watched::Key(dkey.to_vec())));
                Ok((Vec::from_iter((!is_covered).then_some(at)), Watched::Heads(dkey.to_vec())))
            };
            self.watch(id, &heads).await?;
            let wanted: Vec<_> = unknown.iter().map(|akey| Wanted::RecordSize(akey)).collect();
            let found = Document::open(&self.targets, id)?.read(Epoch::MAX, dkey, &wanted).await?;
            stored.extend(
                unknown
                    .into_iter()
                    .zip(found)
                    .filter_map(|(akey, found)| Some((*akey, found.record_size()?))),
            );
        }
        // Other changes may have been kept meanwhile.
        let size_of = |akey: &'a [u8]| Some((akey, pending(akey).unwrap_or(stored.get(akey).copied())?));
        Ok(akeys.iter().copied().filter_map(size_of).collect())
    }
}

/// The size of the records of each akey that has an array.
type Sizes<'a> = BTreeMap<&'a [u8], u64>;

fn parts_of<'a>(
    at: ObjectAddress,
    dkey: &[u8],
    edits: &[Edit<'a>],
    mut sizes: Sizes<'a>,
) -> Result<Vec<Part>, DsrError> {
    let mut parts: Vec<Part> = Vec::new();
    let mut push = |akey: &[u8], action: Action| match parts.last_mut() {
        Some(last) if last.removes() == action.removes() => last.records.push((akey.to_vec(), action)),
        _ => parts.push(Part { dkey: dkey.to_vec(), ..Part::of(at, akey, action) }),
    };
    for edit in edits {
        match *edit {
            Edit::Set { akey, value } => push(akey, Action::Value(value.to_vec())),
            Edit::Write { data: [], .. } | Edit::RemoveRecords { count: 0, .. } => {}
            Edit::Write { akey, record_bytes, first, data } => {
                let (length, known) = (data.len() as u64, sizes.insert(akey, record_bytes));
                let size = known.unwrap_or(record_bytes);
                if size != record_bytes || !length.is_multiple_of(size) {
                    let akey = String::from_utf8_lossy(akey);
                    return Err(DsrError::Invalid(format!(
                        "{akey:?} takes whole records of {size} bytes, not {length} bytes in records of {record_bytes}"
                    )));
                }
                let offset = bytes_of(size, first, length / size)?.start;
                if known.is_none() {
                    push(akey, Action::Extent(SIZE_PLACE.start, size.to_le_bytes().to_vec()));
                }
                push(akey, Action::Extent(offset, data.to_vec()));
            }
            Edit::Remove { akey } => {
                sizes.remove(akey);
                push(akey, Action::Punch);
            }
            Edit::RemoveRecords { akey, first, count } => {
                if let Some(size) = sizes.get(akey) {
                    push(akey, Action::PunchExtent(bytes_of(*size, first, count)?));
                }
            }
        }
    }
    Ok(parts)
}
