//! The object index table (OIT): what cannot be computed of an object. That is the width of a dynamic array, and the shape of an array
//! that has one. The table also counts the numbers that a container has given out for IDs.
//!
//! It is a key-value store with a reserved ID, on all targets. An entry lies on the target of its object's first shard. So it is there
//! whenever that shard is, and a transaction of a small array stays on one target.
//!
//! # Invariants
//!
//! * An entry says a width before anybody writes to the shards that it adds. Without an entry the width is 1.
//! * A width never shrinks, so a handle may remember it. An entry goes only with an array that nobody writes again.

use std::cell::Cell;

use daos_dsm::rpc::object::{index_table, parse_width};
use daos_types::{Epoch, ObjectId, ObjectType};
use daos_xstream::{Bug, Defect, Env, boxed};

use super::{
    ARRAY_BYTES_MAX, Change, Condition, Container, DsrError, Fetched, ObjectAddress, Punch, Step,
    TargetObjects, held, object::Object,
};
use crate::class::{S1, object_id};

/// A canary: a cut passes although its array has become wider than the shards that it punches.
pub const UNGUARDED_CUT: Defect = Defect::Named("unguarded-cut");

/// The key of the first number that was not given out.
const NEXT_NUMBER: &[u8] = b"next";

/// The ID of the table.
pub(super) fn table() -> ObjectId {
    index_table()
}

/// The shard of the table that has the entries of an object.
pub(super) fn beside<T: TargetObjects>(object: &Object<T>) -> Result<ObjectAddress, DsrError> {
    Ok(ObjectAddress { object: table(), ..object.shard(0)? })
}

/// The object beside which a key of the table lies. `None` for a width: that depends on the pool, and is kept by whoever writes.
pub(super) fn owner_of(key: &[u8]) -> Option<ObjectId> {
    match key {
        NEXT_NUMBER => Some(counter_home()),
        _ => ObjectId::from_bytes(key.strip_suffix(b"shape")?),
    }
}

/// The object beside which the numbers are counted.
pub(super) fn counter_home() -> ObjectId {
    object_id(ObjectType::KeyValue, S1, (0, 0, 0))
}

/// The value of a key that lies beside an object.
pub(super) async fn fetch<T: TargetObjects>(
    object: &Object<T>,
    epoch: Epoch,
    key: &[u8],
) -> Result<Option<Vec<u8>>, DsrError> {
    let fetch = async || object.targets().fetch(beside(object)?, epoch, None, &[key]).await;
    Ok(object.repeat(fetch).await?.pop().and_then(Fetched::value))
}

/// How a program divides the bytes of an array. That has no effect on where they lie.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ArrayShape {
    /// Bytes of each record.
    pub record_bytes: u64,
    /// Records of each chunk.
    pub chunk_records: u64,
}

pub(super) fn shape_key(array: ObjectId) -> Vec<u8> {
    [&array.to_bytes()[..], b"shape"].concat()
}

impl ArrayShape {
    pub(super) fn to_bytes(self) -> Vec<u8> {
        [self.record_bytes, self.chunk_records].map(u64::to_le_bytes).concat()
    }

    pub(super) async fn of<T: TargetObjects>(
        array: &Object<T>,
        epoch: Epoch,
    ) -> Result<Option<Self>, DsrError> {
        let Some(stored) = fetch(array, epoch, &shape_key(array.id())).await? else { return Ok(None) };
        match stored.as_chunks() {
            (&[record, chunk], []) if record != [0; 8] => {
                let [record_bytes, chunk_records] = [record, chunk].map(u64::from_le_bytes);
                Ok(Some(Self { record_bytes, chunk_records }))
            }
            _ => Err(DsrError::corrupt("the shape", array.id())),
        }
    }
}

impl<E: Env> Container<E> {
    /// Returns the first of `count` consecutive numbers that nobody else gets in this container. Only in timed containers.
    #[boxed]
    pub async fn allocate_numbers(&self, count: u64) -> Result<u64, DsrError> {
        let home = Object::open(self, counter_home(), ObjectType::KeyValue)?;
        loop {
            let stored = fetch(&home, Epoch::MAX, NEXT_NUMBER).await?;
            let first = stored.as_deref().map_or(Ok([0; 8]), <[u8; 8]>::try_from).map(u64::from_le_bytes);
            let first = first.map_err(|_| DsrError::corrupt("the next number", table()))?;
            let next = first.checked_add(count).map(u64::to_le_bytes);
            let next = next.ok_or_else(|| DsrError::Invalid(format!("{count} numbers are not left")))?;
            let records = [(NEXT_NUMBER, &next[..])];
            let unchanged = stored
                .as_deref()
                .map_or(Condition::Free(NEXT_NUMBER), |old| Condition::Holds(NEXT_NUMBER, old));
            let advance = async || {
                let (conditions, change) = (vec![unchanged], Change::Set(&records));
                self.transact(&[Step { at: beside(&home)?, dkey: b"", conditions, change }]).await
            };
            if count == 0 || held(home.repeat(advance).await)? {
                return Ok(first);
            }
        }
    }
}

/// What a handle knows of the entry of its array.
#[derive(Debug)]
pub(super) struct Entry {
    key: [u8; 24],
    width: Cell<u32>,
}

impl Entry {
    pub fn of(array: ObjectId) -> Self {
        Self { key: array.to_bytes(), width: Cell::new(1) }
    }

    /// The width that the bytes before `end` take, if the entry is not known to say so much.
    fn lacking<T: TargetObjects>(&self, array: &Object<T>, end: u64) -> Option<u32> {
        array.grows().then(|| array.striping().width_before(end)).filter(|width| *width > self.width.get())
    }

    /// How many shards may hold bytes before `end`.
    pub async fn width<T: TargetObjects>(
        &self,
        array: &Object<T>,
        epoch: Epoch,
        end: u64,
    ) -> Result<u32, DsrError> {
        array.learn_layout().await?;
        let most = array.striping().width_before(end);
        if self.lacking(array, end).is_none() {
            return Ok(most);
        }
        if let Some(bytes) = fetch(array, epoch, &self.key).await? {
            self.learn(parse_width(&bytes).ok_or_else(|| DsrError::corrupt("the width", array.id()))?);
        }
        Ok(most.min(self.width.get()))
    }

    /// How many shards the array is known to use. `None` if it can use no more than that.
    pub fn known_width<T: TargetObjects>(&self, array: &Object<T>) -> Option<u32> {
        self.lacking(array, ARRAY_BYTES_MAX).map(|_| self.width.get())
    }

    /// Remembers a width that is stored durably.
    pub fn learn(&self, width: u32) {
        self.width.update(|known| known.max(width));
    }

    /// Returns once the bytes before `end` may be written.
    #[boxed]
    pub async fn widen<T: TargetObjects>(&self, array: &Object<T>, end: u64) -> Result<(), DsrError> {
        if array.targets().planted(Bug::ForgottenWidth) {
            return Ok(());
        }
        array.learn_layout().await?;
        let Some(width) = self.lacking(array, end) else { return Ok(()) };
        let value = u64::from(width).to_le_bytes();
        let records = [(&self.key[..], &value[..])];
        let step = || self.step(array, width - 1, Change::Set(&records));
        // Of the ranks that write one file, only the first commits. The others are refused once its change is durable.
        held(array.repeat(async || array.targets().change(step()?).await).await)?;
        self.learn(width);
        Ok(())
    }

    /// A step of a transaction that is refused if the array is wider than `width`.
    fn step<'a, T: TargetObjects>(
        &'a self,
        array: &Object<T>,
        width: u32,
        change: Change<'a>,
    ) -> Result<Step<'a>, DsrError> {
        let conditions = vec![Condition::AtMost(&self.key, width.into())];
        Ok(Step { at: beside(array)?, dkey: b"", conditions, change })
    }

    /// The step that a transaction needs which covers the bytes before `end` on `width` shards only.
    pub fn step_to_stay<T: TargetObjects>(
        &self,
        array: &Object<T>,
        width: u32,
        end: u64,
    ) -> Result<Option<Step<'_>>, DsrError> {
        let may_grow =
            width < array.striping().width_before(end) && !array.targets().has_defect(UNGUARDED_CUT);
        may_grow.then(|| self.step(array, width, Change::Nothing)).transpose()
    }

    /// The step that removes the entry, if the array can have one.
    pub fn step_to_remove<T: TargetObjects>(&self, array: &Object<T>) -> Result<Option<Step<'_>>, DsrError> {
        let change = Change::Remove(Punch::Key(&self.key));
        let step = || Ok(Step { at: beside(array)?, dkey: b"", conditions: Vec::new(), change });
        array.grows().then(step).transpose()
    }
}
