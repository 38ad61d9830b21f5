//! Notes about objects in use: their stored form, their form in memory, and the room that they need.
//!
//! A note counts against the oldest user of its object, because it is kept for the users. So the target that keeps it
//! needs to know nothing about the author, in a transaction over several targets or after a restart.

use std::rc::Rc;

use daos_dsm::rpc::object::{Note, TransactPart};
use daos_dsm_base::refusal::Refusal;
use daos_dsm_target::{own_object, put_own};
use daos_types::{Epoch, ObjectId, ObjectType};
use daos_vos::{Batch, Error};
use daos_xstream::{Bug, Env, rpc::Status};
use uuid::Uuid;

use super::{
    OpenFiles,
    ledger::{Charge, Ledger, Resource},
};

/// The account of notes about objects that nobody uses. Such notes are on their way out.
pub(super) const NOBODY: Uuid = Uuid::nil();

/// Where notes are stored, by object.
pub(super) fn notes() -> ObjectId {
    own_object(ObjectType::KeyValue, 4)
}

/// Writes a note down, as a part of a transaction.
pub(super) fn put_note(
    tx: &mut Batch<'_, '_, '_>,
    oldest: Epoch,
    object: ObjectId,
    note: Option<Note<'_>>,
) -> Result<(), Error> {
    let told = note.map_or(0, |note| note.told().len() as u32).to_le_bytes();
    let value = note.map(|note| [&told, note.told(), note.removal()].concat());
    put_own(tx, notes(), oldest, &object.to_bytes(), value.as_deref())
}

/// A stored note: its object, how many of its bytes are for the users, and all its bytes.
pub(super) fn decode_note<'a>(key: &[u8], value: &'a [u8]) -> Option<(ObjectId, usize, &'a [u8])> {
    let (told, bytes) = value.split_first_chunk()?;
    let told = u32::from_le_bytes(*told) as usize;
    (told <= bytes.len()).then_some((ObjectId::from_bytes(key)?, told, bytes))
}

/// Bytes that a note counts as. An empty note takes memory, too.
fn weight(length: usize) -> u64 {
    const OVERHEAD_BYTES: u64 = 256;
    length as u64 + OVERHEAD_BYTES
}

/// A note in memory.
pub(super) struct KeptNote {
    told: usize,
    bytes: Vec<u8>,
    charge: Charge,
}

impl KeptNote {
    /// A note whose first `told` bytes are for the users.
    pub fn new(ledger: &Rc<Ledger>, payer: Uuid, told: usize, bytes: Vec<u8>) -> Self {
        Self { told, charge: ledger.charge(payer, Resource::NoteBytes, weight(bytes.len())), bytes }
    }

    /// What the users are told.
    pub fn told(&self) -> &[u8] {
        &self.bytes[..self.told]
    }

    /// What to remove once nobody uses the object.
    pub fn removal(&self) -> &[u8] {
        &self.bytes[self.told..]
    }

    /// The handle that it counts against.
    pub fn payer(&self) -> Uuid {
        self.charge.handle
    }

    /// The bytes that it counts against `handle`.
    pub fn bytes_of(&self, handle: Uuid) -> u64 {
        if self.payer() == handle { self.charge.amount } else { 0 }
    }

    /// Counts it against another handle.
    pub fn pass_to(&mut self, ledger: &Rc<Ledger>, payer: Uuid) {
        self.charge = ledger.charge(payer, Resource::NoteBytes, self.charge.amount);
    }
}

impl<E: Env> OpenFiles<E> {
    /// Takes the room that the notes of a transaction need, or refuses the transaction.
    pub(super) fn reserve_notes(
        &self,
        (pool, container): (Uuid, Uuid),
        parts: &[TransactPart<'_>],
    ) -> Result<Vec<Charge>, Refusal> {
        let mut charges = Vec::new();
        for part in parts {
            let Some(note) = part.note().filter(|_| !self.env.planted(Bug::ForgottenRoom)) else { continue };
            let (payer, replaced) = self.users_of(pool)?.payer_of(&(container, part.request.object()));
            let growth = weight(note.told().len() + note.removal().len()).saturating_sub(replaced);
            self.ledger.check((payer, None), Resource::NoteBytes, growth).map_err(|refusal| match payer {
                NOBODY => Refusal::new(Status::TRY_AGAIN, refusal.message),
                _ => refusal,
            })?;
            charges.push(self.ledger.charge(payer, Resource::NoteBytes, growth));
        }
        Ok(charges)
    }
}

#[cfg(test)]
mod tests {
    use daos_types::{KeyOrder, ObjectClass};

    use super::*;

    #[test]
    fn a_stored_note_comes_back() {
        let object =
            ObjectId::new(ObjectType::Array, KeyOrder::Hashed, KeyOrder::Hashed, ObjectClass(1), (1, 2, 3));
        let stored = [&2u32.to_le_bytes()[..], b"torest"].concat();
        assert_eq!(decode_note(&object.to_bytes(), &stored), Some((object, 2, &b"torest"[..])));
        assert_eq!(decode_note(&object.to_bytes(), &stored[..5]), None);
    }
}
