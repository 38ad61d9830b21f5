//! Dkeys that nobody has read, and arrays that nobody has opened, since a transaction has [armed](flags::ARMS) them.
//!
//! A client reads the mark in a file's entry before it writes to the file's array; those of all releases do. So the client that has
//! set the mark is the only writer for as long as nobody has read the entry.
//!
//! The exception is a writer that has read an earlier mark. Its use keeps that mark from going. Only that of a client of release 0.4.0
//! can be forgotten in a crash.
//!
//! An array is armed likewise, by a client that has found no other use of it, and asks for its size. A writer that comes and goes
//! meanwhile may leave the entry as it was. Of many clients that close together, only the first one arms, so the others ask no shard.
//!
//! # Invariants
//!
//! * A read of a dkey disarms it before the read is answered. A use of an array disarms it before the use is confirmed.
//! * Only the first attempt of a transaction arms. After a repeated one somebody may have read the dkey in an earlier opening.
//! * Each round of a rollback disarms its container. It may cut an array, and neither read nor change the entry.
//! * Forgetting a dkey only sends its writer the long way, so it may happen at any time.

use std::{cell::RefCell, collections::BTreeMap, ops::RangeInclusive, time::Duration};

use daos_dsm::rpc::object::{ObjectRequest, RecordKind, TransactPart, flags};
use daos_dsm_base::refusal::Refusal;
use daos_types::{ObjectId, ObjectType};
use daos_xstream::{Clock, Defect, Time, rpc::Status};
use uuid::Uuid;

/// A canary: a writer counts as the only one although others have read its mark.
pub const UNNOTICED_READER: Defect = Defect::Named("unnoticed-reader");
/// A canary: a transaction that is repeated after a restart arms its dkey again.
pub const REARMED_MARK: Defect = Defect::Named("rearmed-mark");

/// Dkeys of one generation. When it is full, the one before is forgotten.
const GENERATION_MAX: usize = 2048;
/// For so long, a client that has armed an array keeps others from doing so. It may have died.
const TURN: Duration = Duration::from_secs(1);
/// A longer dkey is no name of a file.
const DKEY_BYTES_MAX: usize = 255;

/// A container, an object, and the checksum of a dkey or of a user's number. So a read allocates nothing.
type Slot = (Uuid, ObjectId, u32);

fn slot_of(container: Uuid, object: ObjectId, key: &[u8]) -> Slot {
    (container, object, crc32c::crc32c(key))
}

fn slots_of(container: Uuid, object: ObjectId) -> RangeInclusive<Slot> {
    (container, object, 0)..=(container, object, u32::MAX)
}

/// What a part arms, or asks about: a dkey, or the user that its condition `Unused` excepts.
fn key_of(request: &ObjectRequest<'_>) -> Option<Vec<u8>> {
    match request.object().object_type() {
        ObjectType::Document => (request.dkey().len() <= DKEY_BYTES_MAX).then(|| request.dkey().to_vec()),
        ObjectType::Array => {
            let unused = request.records().find(|record| record.kind == RecordKind::Unused)?;
            Some(unused.offset.to_le_bytes().to_vec())
        }
        _ => None,
    }
}

/// Armed keys, each with the time of its arming.
type Generation = BTreeMap<Slot, (Vec<u8>, Time)>;

/// The armed keys of one vpool: the young generation, and the old one.
#[derive(Default)]
pub(crate) struct Unread(RefCell<[Generation; 2]>);

impl Unread {
    pub fn is_empty(&self) -> bool {
        self.0.borrow().iter().all(BTreeMap::is_empty)
    }

    /// To be called in the step of each read of a document.
    pub fn disarm(&self, container: Uuid, document: ObjectId, dkey: &[u8]) {
        for armed in self.0.borrow_mut().iter_mut().filter(|armed| !armed.is_empty()) {
            armed.remove(&slot_of(container, document, dkey));
        }
    }

    /// To be called in the step that begins a use of an array.
    pub fn disarm_array(&self, container: Uuid, array: ObjectId) {
        for armed in self.0.borrow_mut().iter_mut().filter(|armed| !armed.is_empty()) {
            armed.extract_if(slots_of(container, array), |_, _| true).for_each(drop);
        }
    }

    /// Disarms all dkeys of a container.
    pub fn disarm_all(&self, container: Uuid) {
        self.0.borrow_mut().iter_mut().for_each(|armed| armed.retain(|slot, _| slot.0 != container));
    }

    /// Refuses a part whose condition [`UNREAD`](flags::UNREAD) does not hold.
    pub fn check(&self, container: Uuid, request: &ObjectRequest<'_>) -> Result<(), Refusal> {
        let is_armed = key_of(request).is_some_and(|key| {
            let slot = slot_of(container, request.object(), &key);
            self.0.borrow().iter().any(|armed| armed.get(&slot).is_some_and(|(armed, _)| *armed == key))
        });
        is_armed.then_some(()).ok_or_else(|| Refusal::new(Status::CHANGED, "somebody may have read the key"))
    }

    /// Refuses a part that would arm an array which another client has just armed.
    pub fn check_turn(
        &self,
        container: Uuid,
        request: &ObjectRequest<'_>,
        clock: &impl Clock,
    ) -> Result<(), Refusal> {
        let array = request.object();
        if array.object_type() != ObjectType::Array {
            return Ok(());
        }
        let (own, generations) = (key_of(request), self.0.borrow());
        let mut armed = generations.iter().flat_map(|armed| armed.range(slots_of(container, array)));
        match armed.any(|(_, (key, at))| Some(key) != own.as_ref() && clock.recent() < *at + TURN) {
            true => Err(Refusal::new(Status::IN_USE, "somebody stores the size of the object")),
            false => Ok(()),
        }
    }

    /// A transaction within this vpool was made.
    pub fn made(&self, container: Uuid, parts: &[TransactPart<'_>], clock: &impl Clock) {
        for request in
            parts.iter().map(|part| &part.request).filter(|request| request.has(flags::ARMS | flags::UNREAD))
        {
            let Some(key) = key_of(request) else { continue };
            let (slot, [young, old]) =
                (slot_of(container, request.object(), &key), &mut *self.0.borrow_mut());
            young.remove(&slot);
            old.remove(&slot);
            if request.has(flags::ARMS) {
                if young.len() >= GENERATION_MAX {
                    *old = std::mem::take(young);
                }
                young.insert(slot, (key, clock.recent()));
            }
        }
    }
}
