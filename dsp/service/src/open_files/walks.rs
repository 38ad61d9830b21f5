//! Removes an array whose note has the [walk](Walk) of its layout instead of a list of its shards.
//!
//! # Invariants
//!
//! * The width of a dynamic array is read after the last use, and removed after all shards that it adds. So a removal can begin again at any point.
//! * A vpool has at most [`WIDE_AT_ONCE`] × [`SHARDS_AT_ONCE`] punches of wide arrays under way, however short their notes are.
//!   The vpools of one xstream do not share that bound.
//! * A removal holds its turn for one batch, and for [`BATCH_TIME_MAX`] at most. So a vpool that is absent does not stop the others.

use std::time::Duration;

use daos_dsm::rpc::object::{
    EPOCH_NOW, Procedure, UpdateRecord, encode_part, encode_punch, flags, index_table, parse_parts,
};
use daos_dsm_base::refusal::Refusal;
use daos_dsr::client::Walk;
use daos_types::ObjectId;
use daos_xstream::{Clock, Defect, Env, rpc::Status, timeout};
use uuid::Uuid;

use super::OpenFiles;

/// A canary: an array is removed as if it had never widened.
pub const NARROW_REMOVAL: Defect = Defect::Named("narrow-removal");
/// A canary: the width of an array is removed before its other shards.
pub const EARLY_WIDTH_REMOVAL: Defect = Defect::Named("early-width-removal");

/// Shards of one batch.
const SHARDS_AT_ONCE: u32 = 64;
/// An array with more shards than this is wide, and waits for its turn.
const NARROW_SHARDS_MAX: u32 = 4;
/// After this time a wide removal is broken off. A later round begins it again.
const BATCH_TIME_MAX: Duration = Duration::from_secs(5);
/// Batches of wide arrays that a vpool has under way at a time.
pub(super) const WIDE_AT_ONCE: usize = 16;

impl<E: Env> OpenFiles<E> {
    /// Punches all shards of an array that nobody uses. `at` is its pool and container.
    pub(super) async fn remove_array(
        &self,
        at: (Uuid, Uuid),
        array: ObjectId,
        walk: Walk,
    ) -> Result<(), Refusal> {
        let stored = match walk.has_width {
            true if self.env.has_defect(NARROW_REMOVAL) => Some(1),
            true => self.host.width(at, walk.ordinal(0), array).await?,
            false => None,
        };
        let shards = stored.map_or(walk.shards, |width| width.min(walk.shards));
        let mut last = punches(array, [walk.ordinal(0)]);
        if walk.has_width && shards > 1 {
            encode_part(&mut last, walk.ordinal(0), Procedure::Punch, |body| {
                let width = [UpdateRecord::Punch { key: &array.to_bytes() }];
                encode_punch(body, index_table(), EPOCH_NOW, flags::LAST_WINS, b"", &width);
            });
        }
        if self.env.has_defect(EARLY_WIDTH_REMOVAL) {
            self.host.carry(at, &parse_parts(&last)?, true).await?;
        }
        for first in (1..shards).step_by(SHARDS_AT_ONCE as usize) {
            let batch = (first..shards).take(SHARDS_AT_ONCE as usize).map(|shard| walk.ordinal(shard));
            let punch = async { self.host.carry(at, &parse_parts(&punches(array, batch))?, true).await };
            if shards <= NARROW_SHARDS_MAX {
                punch.await?;
                continue;
            }
            let (_turn, clock) = (self.wide_removals.acquire().await, self.env.clock());
            let late = |_| Refusal::new(Status::TIMED_OUT, "a vpool has not punched its shard in time");
            timeout(clock, clock.now() + BATCH_TIME_MAX, punch).await.map_err(late)??;
        }
        self.host.carry(at, &parse_parts(&last)?, true).await
    }
}

/// The parts that remove an array from these vpools.
fn punches(array: ObjectId, ordinals: impl IntoIterator<Item = u32>) -> Vec<u8> {
    let mut parts = Vec::new();
    for ordinal in ordinals {
        encode_part(&mut parts, ordinal, Procedure::Punch, |body| {
            encode_punch(body, array, EPOCH_NOW, flags::OBJECT | flags::LAST_WINS, b"", &[]);
        });
    }
    parts
}
