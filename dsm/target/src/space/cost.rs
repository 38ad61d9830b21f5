//! What a change is charged under a quota, and beside a margin.
//!
//! # Invariants
//!
//! * Under a container's own quota removals, names and attributes cost nothing.
//! * Under a hard quota each change costs what it may add. A client can choose the [`Purpose`], and gains only its overdraft by that.

use daos_dsm::rpc::{
    allowances::{Cost, Purpose},
    object::{ObjectRequest, Procedure, RecordKind, TransactPart, flags},
};
use daos_types::ObjectType;
use daos_vos::RECORD_BYTES;

/// So many bytes in a document are the attributes of a file, as a rule.
const ATTRIBUTES_BYTES_MAX: u64 = 512;
/// No entry of a file has more, with its first block and extended attributes.
const ENTRY_BYTES_MAX: u64 = 256 << 10;

/// A request that changes something.
#[derive(Clone, Copy)]
pub(crate) enum Change<'a, 'b> {
    One(Procedure, &'a ObjectRequest<'b>),
    Transaction(&'a [TransactPart<'b>]),
}

impl Change<'_, '_> {
    /// Its cost under a container's own quota. A transaction that removes something may move something, too.
    pub fn own_cost(self) -> u64 {
        match self {
            Self::One(procedure, request) => own_cost(procedure, request),
            Self::Transaction(parts) => {
                let removes = parts.iter().any(|part| part.procedure == Procedure::Punch);
                let charged = parts.iter().filter(|part| !removes || part.request.has(flags::ADDS));
                charged.map(|part| own_cost(part.procedure, &part.request)).sum()
            }
        }
    }

    /// The room that it may take in the vpool that it is sent to. A transaction over several is stored there as a decision, too.
    #[inline]
    pub fn room(self) -> u64 {
        match self {
            Self::One(_, request) => request.room(),
            Self::Transaction(parts) => {
                let is_wide = parts.iter().any(|part| part.target != parts[0].target);
                parts.iter().map(|part| part.request.room()).sum::<u64>() * (1 + u64::from(is_wide))
            }
        }
    }

    /// Whether its client says that it had gathered it.
    pub fn is_gathered(self) -> bool {
        match self {
            Self::One(_, request) => request.has(flags::GATHERED),
            Self::Transaction(parts) => parts.iter().all(|part| part.request.has(flags::GATHERED)),
        }
    }

    /// Its cost under a hard quota. The number of its call is a record, too, and so is the promise of each further vpool.
    pub fn hard_cost(self) -> Cost {
        match self {
            Self::One(procedure, request) => {
                let Cost { bytes, purpose } = hard_cost(procedure, request);
                Cost { bytes: bytes + RECORD_BYTES * u64::from(request.call().is_some()), purpose }
            }
            Self::Transaction(parts) => {
                let removes = parts.iter().any(|part| part.procedure == Procedure::Punch);
                let vpools = parts.chunk_by(|one, next| one.target == next.target).count().max(1) as u64;
                let (mut bytes, mut purpose) = (vpools * RECORD_BYTES, Purpose::Remove);
                for part in parts {
                    let cost = hard_cost(part.procedure, &part.request);
                    bytes += cost.bytes;
                    purpose = purpose.min(match cost.purpose {
                        // A rename writes a new entry, and an unlink the times of its folder.
                        Purpose::Write if removes && !part.request.has(flags::ADDS) => Purpose::Tidy,
                        Purpose::Tidy if removes => Purpose::Remove,
                        purpose => purpose,
                    });
                }
                Cost { bytes, purpose }
            }
        }
    }
}

/// Whether an update of so many bytes changes attributes, or moves or shortens an entry.
fn is_tidying(request: &ObjectRequest<'_>, bytes: u64) -> bool {
    let bytes_max = if request.has(flags::REPLACES) { ENTRY_BYTES_MAX } else { ATTRIBUTES_BYTES_MAX };
    request.object().object_type() == ObjectType::Document && bytes <= bytes_max
}

fn own_cost(procedure: Procedure, request: &ObjectRequest<'_>) -> u64 {
    let writes =
        request.records().filter(|record| procedure == Procedure::Update && !record.kind.is_condition());
    let bytes = writes.map(|record| record.length).sum();
    if is_tidying(request, bytes) { 0 } else { bytes }
}

/// No sum overflows: a request that has parsed has at most 16 MiB of data.
fn hard_cost(procedure: Procedure, request: &ObjectRequest<'_>) -> Cost {
    let mut records = u64::from(request.has(flags::OBJECT | flags::DKEY));
    let (mut key_bytes, mut data_bytes) = (request.dkey().len() as u64, 0);
    let (mut writes, mut expects_nothing, mut expects_something) = (false, false, false);
    for record in request.records() {
        expects_nothing |= record.kind == RecordKind::Free;
        expects_something |= record.kind == RecordKind::Holds;
        if !record.kind.is_condition() {
            records += 1;
            key_bytes += record.key.len() as u64;
        }
        if matches!(record.kind, RecordKind::Value | RecordKind::Extent | RecordKind::Note) {
            writes = true;
            data_bytes += record.length;
        }
    }
    let is_new_name = expects_nothing && !expects_something;
    let purpose = match procedure {
        Procedure::Update if writes && !is_new_name && is_tidying(request, data_bytes) => Purpose::Tidy,
        Procedure::Update if writes => Purpose::Write,
        _ => Purpose::Remove,
    };
    Cost { bytes: records * RECORD_BYTES + key_bytes + data_bytes, purpose }
}

#[cfg(test)]
mod tests {
    use daos_dsm::rpc::object::{EPOCH_NOW, UpdateRecord, encode_part, encode_update, parse_parts};
    use daos_types::{KeyOrder::Hashed, ObjectClass, ObjectId};

    use super::*;

    /// A part with only a condition was free, and its vpool stored a promise for it.
    #[test]
    fn each_vpool_of_a_transaction_costs_a_record() {
        let object = ObjectId::new(ObjectType::KeyValue, Hashed, Hashed, ObjectClass(1), (0, 0, 1));
        let (records, mut body) = ([UpdateRecord::Free { key: b"key" }], Vec::new());
        for target in [0, 0, 1, 2] {
            encode_part(&mut body, target, Procedure::Update, |body| {
                encode_update(body, object, EPOCH_NOW, flags::LAST_WINS, b"", &records, None);
            });
        }
        let parts = parse_parts(&body).expect("a transaction");
        assert_eq!(Change::Transaction(&parts).hard_cost().bytes, 3 * RECORD_BYTES);
    }
}
