//! How often each fault hit: one that never does proves nothing.

use serde::Serialize;

/// The faults that a run causes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Hit {
    /// The engine lost its power.
    EngineWithoutPower,
    /// The engine's process was killed.
    EngineKilled,
    /// The engine crashed between two slices of long work.
    CrashBetweenSlices,
    /// The engine crashed while a container was being destroyed.
    CrashWhileDestroying,
    /// A client was killed.
    ClientKilled,
    /// A file system, or a crowd, was killed.
    HelperKilled,
    /// A client was cut off.
    ClientCutOff,
    /// Accesses to media failed.
    MediaFailed,
    /// Media were full.
    MediaFull,
    /// A bit or a sector of the block tier changed.
    BlockDamaged,
    /// A bit of a heap or its log changed.
    HeapDamaged,
    /// A sector of a log became unreadable.
    LogDamaged,
    /// Several engines crashed at once.
    SeveralEnginesCrashed,
    /// An engine could not reach others.
    EngineCutOff,
    /// An engine stood still.
    EngineFrozen,
    /// An engine stopped in order, and handed its vpools over.
    EngineStopped,
    /// The disk of an engine stood still.
    DiskHung,
    /// A replica became the primary of its vpool.
    VpoolTakenOver,
    /// The disk of an engine was lost, and an empty one took its place.
    DiskLost,
    /// A second disk was lost with the first, or while that was being repaired.
    DisksLost,
    /// More engines took part in the pool.
    PoolGrown,
    /// The pool was made larger on its targets.
    PoolResized,
    /// An engine was drained.
    EngineDrained,
    /// The making of copies was stopped for a while.
    RebuildStopped,
    /// A bit or a sector of a cell changed.
    CellDamaged,
    /// A disk with cells was lost.
    CellsLost,
    /// A key-value store had spread to another shard.
    ShardSplit,
    /// A quota refused a value.
    QuotaReached,
    /// Other engines got what lost ones had.
    RepairedElsewhere,
    /// Small extents moved from the heap to the block tier.
    Gathered,
    /// A vpool was closed for a while, and its engine served on.
    VpoolSuspended,
    /// An optimistic transaction had to restart.
    Conflict,
}

impl Hit {
    /// All of them, with their names.
    pub const ALL: [(Self, &str); 32] = [
        (Self::EngineWithoutPower, "engine without power"),
        (Self::EngineKilled, "engine killed"),
        (Self::CrashBetweenSlices, "engine crashed between slices"),
        (Self::CrashWhileDestroying, "engine crashed while destroying"),
        (Self::ClientKilled, "client killed"),
        (Self::HelperKilled, "file systems killed"),
        (Self::ClientCutOff, "client cut off"),
        (Self::MediaFailed, "media failed"),
        (Self::MediaFull, "media full"),
        (Self::BlockDamaged, "block damaged"),
        (Self::HeapDamaged, "heap damaged"),
        (Self::LogDamaged, "log damaged"),
        (Self::SeveralEnginesCrashed, "several engines crashed"),
        (Self::EngineCutOff, "engine cut off"),
        (Self::EngineFrozen, "engine frozen"),
        (Self::EngineStopped, "engine stopped"),
        (Self::DiskHung, "disk hung"),
        (Self::VpoolTakenOver, "vpool taken over"),
        (Self::DiskLost, "disk lost"),
        (Self::DisksLost, "second disk lost"),
        (Self::PoolGrown, "pool grown"),
        (Self::PoolResized, "pool resized"),
        (Self::EngineDrained, "engine drained"),
        (Self::RebuildStopped, "rebuild stopped"),
        (Self::CellDamaged, "cell damaged"),
        (Self::CellsLost, "cells lost"),
        (Self::ShardSplit, "shard split"),
        (Self::QuotaReached, "quota reached"),
        (Self::RepairedElsewhere, "repaired elsewhere"),
        (Self::Gathered, "extents gathered"),
        (Self::VpoolSuspended, "vpool suspended"),
        (Self::Conflict, "transaction in conflict"),
    ];
}

/// How often, in the order of [`Hit::ALL`].
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub struct Hits(pub [u64; Hit::ALL.len()]);

impl Hits {
    /// Counts one.
    pub fn add(&mut self, hit: Hit) {
        self.0[hit as usize] += 1;
    }

    /// Adds those of another run.
    pub fn add_all(&mut self, other: &Self) {
        self.0.iter_mut().zip(other.0).for_each(|(sum, more)| *sum += more);
    }

    /// Each with its name, of those that happen to one engine, or to several.
    pub fn named(&self, several: bool) -> impl Iterator<Item = (&'static str, u64)> {
        let happens = move |hit| match hit {
            Hit::SeveralEnginesCrashed | Hit::EngineCutOff | Hit::EngineFrozen | Hit::EngineStopped => {
                several
            }
            Hit::DiskHung | Hit::VpoolTakenOver | Hit::DiskLost | Hit::DisksLost => several,
            Hit::PoolGrown | Hit::PoolResized | Hit::EngineDrained | Hit::RebuildStopped => several,
            Hit::CellDamaged | Hit::CellsLost | Hit::RepairedElsewhere => several,
            Hit::LogDamaged | Hit::VpoolSuspended => several,
            Hit::CrashWhileDestroying => !several,
            _ => true,
        };
        let all = Hit::ALL.into_iter().zip(self.0);
        all.filter(move |((hit, _), _)| happens(*hit)).map(|((_, name), hits)| (name, hits))
    }
}
