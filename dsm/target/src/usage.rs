//! What a target has and has done, for metrics.

use daos_dsm::rpc::target::Space;
use daos_vos::{CacheUsage, LogUsage};
use daos_xstream::Env;

use super::{
    AgingUsage, ScrubUsage, Target,
    space::{accounts, allocation as space},
};

/// How the target's shares of all pools are used.
#[derive(Clone, Copy, Debug, Default)]
pub struct TargetUsage {
    /// Pools.
    pub pools: u64,
    /// Open container handles.
    pub handles: u64,
    /// Space.
    pub space: Space,
    /// How full the fullest tier of any one vpool is.
    pub fullest_percent: u64,
    /// The logs. Counts include those of pools that are gone.
    pub log: LogUsage,
    /// What the scrubber has done.
    pub scrub: ScrubUsage,
    /// What aggregation has done.
    pub aging: AgingUsage,
    /// Walks over a container that have counted its history.
    pub censuses: u64,
    /// The page cache.
    pub cache: CacheUsage,
}

impl TargetUsage {
    /// With that of a target which shares the page cache.
    pub(super) fn and(self, other: &Self) -> Self {
        let pair = |one: (u64, u64), other: (u64, u64)| (one.0 + other.0, one.1 + other.1);
        let (space, scrub, theirs) = (self.space, self.scrub, other.scrub);
        let newest = if theirs.last_pass_end > scrub.last_pass_end { theirs } else { scrub };
        Self {
            pools: self.pools + other.pools,
            handles: self.handles + other.handles,
            space: Space {
                scm: pair(space.scm, other.space.scm),
                block: pair(space.block, other.space.block),
                history: space.history + other.space.history,
            },
            fullest_percent: self.fullest_percent.max(other.fullest_percent),
            log: LogUsage {
                bytes: self.log.bytes + other.log.bytes,
                bytes_used: self.log.bytes_used + other.log.bytes_used,
                ..with_counts(self.log, &other.log)
            },
            scrub: ScrubUsage {
                passes: scrub.passes + theirs.passes,
                passes_failed: scrub.passes_failed + theirs.passes_failed,
                records: scrub.records + theirs.records,
                bytes: scrub.bytes + theirs.bytes,
                faults: scrub.faults + theirs.faults,
                damaged_pools: scrub.damaged_pools + theirs.damaged_pools,
                ..newest
            },
            aging: self.aging.and(other.aging),
            censuses: self.censuses + other.censuses,
            cache: self.cache,
        }
    }
}

impl<E: Env> Target<E> {
    /// How the target's shares of all pools are used.
    pub fn usage(&self) -> TargetUsage {
        let pools = self.pools.open.borrow();
        let handles = self.handles.count() as u64;
        let mut usage = TargetUsage { pools: pools.len() as u64, handles, ..TargetUsage::default() };
        usage.log = self.past_logs.get();
        usage.scrub = self.scrubber.usage();
        usage.aging = self.aging.usage();
        usage.censuses = self.counting.censuses.get();
        usage.cache = self.shared.cache.usage();
        for pool in pools.values() {
            let log = pool.vpool.log_usage();
            usage.log = with_counts(usage.log, &log);
            usage.log.bytes += log.bytes;
            usage.log.bytes_used += log.bytes_used;
            usage.scrub.damaged_pools +=
                u64::from(pool.health.is_damaged() || !pool.vpool.damaged_pages().is_empty());
            // A pool whose memory cannot be read is reported by whoever works with it.
            if let Ok((heap, blocks)) = pool.vpool.usage().map(|usage| space::tiers(&usage)) {
                let percent =
                    |(bytes, free): (u64, u64)| bytes.saturating_sub(free).saturating_mul(100) / bytes.max(1);
                usage.fullest_percent = usage.fullest_percent.max(percent(heap)).max(percent(blocks));
                let Space { scm, block, history } = &mut usage.space;
                *scm = (scm.0 + heap.0, scm.1 + heap.1);
                *block = (block.0 + blocks.0, block.1 + blocks.1);
                *history += accounts::history_bytes(&pool.accounts.borrow());
            }
        }
        usage
    }
}

/// `sum` with what another log has done, but not with its size.
pub(super) fn with_counts(sum: LogUsage, log: &LogUsage) -> LogUsage {
    LogUsage {
        commits: sum.commits + log.commits,
        bytes_written: sum.bytes_written + log.bytes_written,
        checkpoints: sum.checkpoints + log.checkpoints,
        ..sum
    }
}
