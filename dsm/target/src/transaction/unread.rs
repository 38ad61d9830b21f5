//! Dkeys that nobody has read since a transaction has [armed](flags::ARMS) them.
//!
//! A client reads the mark in a file's entry before it writes to the file's array; those of all releases do. So the client that has
//! set the mark is the only writer for as long as nobody has read the entry.
//!
//! The exception is a writer that has read an earlier mark. Its use keeps that mark from going, unless a crash has forgotten the use.
//! It then writes on without a read, and marks the file again when it closes. If it dies first, its bytes can lie beyond the stored size.
//!
//! # Invariants
//!
//! * A read of a dkey disarms it before the read is answered.
//! * Only the first attempt of a transaction arms. After a repeated one somebody may have read the dkey in an earlier opening.
//! * Each round of a rollback disarms its container. It may cut an array, and neither read nor change the entry.
//! * Forgetting a dkey only sends its writer the long way, so it may happen at any time.

use std::{cell::RefCell, collections::BTreeMap};

use daos_dsm::rpc::object::{ObjectRequest, TransactPart, flags};
use daos_dsm_base::refusal::Refusal;
use daos_types::{ObjectId, ObjectType};
use daos_xstream::{Defect, rpc::Status};
use uuid::Uuid;

/// A canary: a writer counts as the only one although others have read its mark.
pub const UNNOTICED_READER: Defect = Defect::Named("unnoticed-reader");
/// A canary: a transaction that is repeated after a restart arms its dkey again.
pub const REARMED_MARK: Defect = Defect::Named("rearmed-mark");

/// Dkeys of one generation. When it is full, the one before is forgotten.
const GENERATION_MAX: usize = 2048;
/// A longer dkey is no name of a file.
const DKEY_BYTES_MAX: usize = 255;

/// A container, a document, and the checksum of a dkey. So a read allocates nothing.
type Slot = (Uuid, ObjectId, u32);

fn slot_of(container: Uuid, request: &ObjectRequest<'_>) -> Slot {
    (container, request.object(), crc32c::crc32c(request.dkey()))
}

/// The armed dkeys of one vpool: the young generation, and the old one.
#[derive(Default)]
pub(crate) struct Unread(RefCell<[BTreeMap<Slot, Vec<u8>>; 2]>);

impl Unread {
    /// To be called in the step of each read of a document.
    pub fn disarm(&self, container: Uuid, request: &ObjectRequest<'_>) {
        for armed in self.0.borrow_mut().iter_mut().filter(|armed| !armed.is_empty()) {
            armed.remove(&slot_of(container, request));
        }
    }

    /// Disarms all dkeys of a container.
    pub fn disarm_all(&self, container: Uuid) {
        self.0.borrow_mut().iter_mut().for_each(|armed| armed.retain(|slot, _| slot.0 != container));
    }

    /// Refuses a part whose condition [`UNREAD`](flags::UNREAD) does not hold.
    pub fn check(&self, container: Uuid, request: &ObjectRequest<'_>) -> Result<(), Refusal> {
        let has = |armed: &BTreeMap<_, Vec<u8>>| {
            armed.get(&slot_of(container, request)).is_some_and(|dkey| dkey == request.dkey())
        };
        match self.0.borrow().iter().any(has) {
            true => Ok(()),
            false => Err(Refusal::new(Status::CHANGED, "somebody may have read the key")),
        }
    }

    /// A transaction within this vpool was made.
    pub fn made(&self, container: Uuid, parts: &[TransactPart<'_>]) {
        for TransactPart { request, .. } in parts {
            if request.has(flags::ARMS | flags::UNREAD) {
                self.disarm(container, request);
            }
            let is_name = request.object().object_type() == ObjectType::Document
                && request.dkey().len() <= DKEY_BYTES_MAX;
            if request.has(flags::ARMS) && is_name {
                let [young, old] = &mut *self.0.borrow_mut();
                if young.len() >= GENERATION_MAX {
                    *old = std::mem::take(young);
                }
                young.insert(slot_of(container, request), request.dkey().to_vec());
            }
        }
    }
}
