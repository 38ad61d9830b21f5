//! The object index table (OIT): what cannot be computed of an object. That is the width of a dynamic array.
//!
//! It is a key-value store with a reserved ID, on all targets. An entry lies on the target of its object's first shard. So it is there
//! whenever that shard is, and a transaction of a small array stays on one target.
//!
//! # Invariants
//!
//! * An entry says a width before anybody writes to the shards that it adds. Without an entry the width is 1.
//! * A width never shrinks, so a handle may remember it. An entry goes only with an array that nobody writes again.

use std::cell::Cell;

use daos_types::{Epoch, ObjectId, ObjectType};
use daos_xstream::Bug;

use super::{Change, Condition, DsrError, ObjectAddress, Punch, Step, TargetObjects, held, object::Object};
use crate::class::{SX, object_id};

/// The ID of the table.
pub(super) fn table() -> ObjectId {
    object_id(ObjectType::KeyValue, SX, (u32::MAX, u64::MAX, u64::MAX))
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

    fn address<T: TargetObjects>(array: &Object<T>) -> Result<ObjectAddress, DsrError> {
        Ok(ObjectAddress { object: table(), ..array.shard(0)? })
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
        let fetch = async || array.targets().fetch(Self::address(array)?, epoch, None, &[&self.key]).await;
        if let Some(bytes) = array.repeat(fetch).await?.pop().and_then(super::Fetched::value) {
            let width = bytes.try_into().ok().and_then(|bytes| u32::try_from(u64::from_le_bytes(bytes)).ok());
            let width = width.ok_or_else(|| DsrError::corrupt("the width", array.id()))?;
            self.width.update(|known| known.max(width));
        }
        Ok(most.min(self.width.get()))
    }

    /// Returns once the bytes before `end` may be written.
    pub async fn widen<T: TargetObjects>(&self, array: &Object<T>, end: u64) -> Result<(), DsrError> {
        if array.targets().planted(Bug::ForgottenWidth) {
            return Ok(());
        }
        array.learn_layout().await?;
        let Some(width) = self.lacking(array, end) else { return Ok(()) };
        let value = u64::from(width).to_le_bytes();
        let records = [(&self.key[..], &value[..])];
        let raise = async || array.targets().change(self.step(array, width, Change::Set(&records))?).await;
        // If it is refused, somebody else has written further.
        held(array.repeat(raise).await)?;
        self.width.update(|known| known.max(width));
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
        Ok(Step { at: Self::address(array)?, dkey: b"", conditions, change })
    }

    /// The step that a transaction needs which covers the bytes before `end` on `width` shards only.
    pub fn step_to_stay<T: TargetObjects>(
        &self,
        array: &Object<T>,
        width: u32,
        end: u64,
    ) -> Result<Option<Step<'_>>, DsrError> {
        let may_grow = width < array.striping().width_before(end);
        may_grow.then(|| self.step(array, width, Change::Nothing)).transpose()
    }

    /// The step that removes the entry, if the array can have one.
    pub fn step_to_remove<T: TargetObjects>(&self, array: &Object<T>) -> Result<Option<Step<'_>>, DsrError> {
        let change = Change::Remove(Punch::Key(&self.key));
        let step = || Ok(Step { at: Self::address(array)?, dkey: b"", conditions: Vec::new(), change });
        array.grows().then(step).transpose()
    }
}
