//! The client half: KV, array and document objects over the shards of many targets.
//!
//! # Invariants
//!
//! * A handle computes its layout from the newest map that its [`TargetObjects`] knows, and computes it again once that
//!   has a newer one. Requests carry the version, so a target never serves a layout that is out of date.
//! * A call that touches several shards asks them at once, and reports an error only after all of them have answered.
//!   When it returns, nothing of it is under way any more.
//! * Writes of one epoch to the same place by the same container handle: the last to arrive wins.

mod array;
mod changes;
mod container;
mod document;
mod epochs;
mod error;
mod index;
mod kv;
mod listing;
mod object;
mod patches;
mod patching;
mod room;
mod splitting;
mod targets;
mod transaction;

pub use daos_dsm::client::{ObjectAddress, StagedWrite};

pub use array::{Array, ArrayRemoval, CellOrder, ReadOutcome, Tail, Walk};
pub use changes::{ChangeList, ChangesCursor, Compared};
pub use container::{Container, placement_of};
pub use document::{
    Document,
    ordered::{End, KeysOf},
    records::{Edit, Found, RecordMap, Wanted},
    scan::{DocumentScan, ScannedKey},
};
pub use epochs::{Epochs, Ticket};
pub use error::DsrError;
pub use index::ArrayShape;
#[doc(hidden)]
pub use index::UNGUARDED_CUT;
pub use kv::Kv;
pub use listing::ObjectList;
pub use object::{Anchor, Page, ShardPlace, places_of};
pub use patches::{Action, Patch, Patches};
pub use patching::Patcher;
pub use targets::{
    ARRAY_BYTES_MAX, ArrayEnd, Change, Condition, ContainerEpochs, EnumeratePage, Enumeration, Extent,
    ExtentKind, Fetched, Listing, ObjectQuery, Punch, Record, Step, TargetObjects,
};
pub use transaction::{Changing, RESTARTS_FOR, ReadScope, Transaction, TransactionState};

/// Whether the conditions of a change have held. A repetition of a call that was carried out is told so, and not that its own change is in its way.
fn held(changed: Result<(), DsrError>) -> Result<bool, DsrError> {
    use daos_xstream::rpc::Status;
    match changed {
        Err(error) if error.is_one_of(&[Status::CHANGED, Status::EXISTS, Status::NOT_EMPTY]) => Ok(false),
        changed => changed.map(|()| true),
    }
}

/// Waits for all results, which come in the order of the futures. One future is awaited in place.
pub(crate) async fn all<T, F: Future<Output = T>>(mut futures: Vec<F>) -> Vec<T> {
    if futures.len() == 1 {
        let only = futures.pop().expect("one future");
        return vec![only.await];
    }
    daos_xstream::join_all(futures).await
}
