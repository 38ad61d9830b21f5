//! Keeps other appends out of one that takes several transactions.
//!
//! # Invariants
//!
//! * Between two transactions of an append, no other append to the same entry is made, unless the turn has run out.
//! * Turns live in memory. An append that has lost its turn sees that the file has grown, and returns a short count.

use std::{collections::BTreeMap, time::Duration};

use daos_dsm::rpc::object::{ObjectRequest, RecordKind, RecordRef, TransactPart};
use daos_dsm_base::refusal::Refusal;
use daos_types::ObjectId;
use daos_xstream::{Clock, Defect, Env, Time, rpc::Status};
use uuid::Uuid;

use super::OpenFiles;

/// A canary: an append comes between the transactions of another one.
pub const UNTAKEN_TURN: Defect = Defect::Named("untaken-turn");

/// How long a turn outlasts a transaction. Others wait so long for a client that has died.
const TURN: Duration = Duration::from_secs(3);
/// Turns of one generation. When it is full, the one before is forgotten.
const GENERATION_MAX: usize = 4096;

/// A container, a document, and the checksum of a dkey. Entries that share a checksum wait for each other.
type Entry = (Uuid, ObjectId, u32);

/// The number of each append that has a turn, and when that ends: the young generation, and the old one.
#[derive(Default)]
pub(super) struct Turns([BTreeMap<Entry, (u64, Time)>; 2]);

fn append_of<'a>(container: Uuid, request: &ObjectRequest<'a>) -> Option<(Entry, RecordRef<'a>)> {
    let record = request.records().find(|record| record.kind == RecordKind::Appends)?;
    Some(((container, request.object(), crc32c::crc32c(request.dkey())), record))
}

impl<E: Env> OpenFiles<E> {
    /// Holds up an append while another one has the turn.
    pub(super) fn check_turn(
        &self,
        (pool, container): (Uuid, Uuid),
        request: &ObjectRequest<'_>,
    ) -> Result<(), Refusal> {
        let Some((entry, own)) = append_of(container, request) else { return Ok(()) };
        let turn =
            self.users_of(pool)?.0.borrow().turns.0.iter().find_map(|turns| turns.get(&entry).copied());
        match turn.is_some_and(|(number, until)| number != own.offset && self.env.clock().now() < until) {
            true => Err(Refusal::new(Status::TRY_AGAIN, "another client is appending to the file")),
            false => Ok(()),
        }
    }

    /// Renews or ends the turns of a transaction that was made.
    pub(super) fn pass_turns(&self, (pool, container): (Uuid, Uuid), parts: &[TransactPart<'_>]) {
        for (entry, own) in parts.iter().filter_map(|part| append_of(container, &part.request)) {
            let Ok(users) = self.users_of(pool) else { return };
            let [young, old] = &mut users.0.borrow_mut().turns.0;
            young.remove(&entry);
            old.remove(&entry);
            if own.length > 0 && !self.env.has_defect(UNTAKEN_TURN) {
                if young.len() >= GENERATION_MAX {
                    *old = std::mem::take(young);
                }
                young.insert(entry, (own.offset, self.env.clock().now() + TURN));
            }
        }
    }
}
