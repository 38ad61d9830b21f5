//! The size of a target's share of a pool: how it is made, how it grows, and how it is reported.
//!
//! # Invariants
//!
//! * A share never shrinks. An order for a smaller size is a late one, and changes nothing.
//! * The reported sizes of the two tiers add up to the share without its log, and so do used and free bytes.
//!   Only the overdraft of a small full vpool's reserve comes on top.

use daos_dsm::rpc::target::{Share, Space};
use daos_dsm_base::refusal::Refusal;
use daos_vos::{Pool, PoolOptions, Usage};
use daos_xstream::{Bug, Env};
use uuid::Uuid;

use crate::{Target, health::identity::heap_uuid, space::accounts};

const MIB: u64 = 1 << 20;
/// Least and most bytes of the first heap file of a one-space pool.
const FIRST_HEAP_BYTES: (u64, u64) = (MIB, 128 * MIB);
/// Most bytes of its first block file.
const FIRST_BLOCK_BYTES_MAX: u64 = 1 << 30;

/// Bytes that heap and block tier have together in a share of `bytes`.
fn without_log(bytes: u64, log_bytes: u64) -> u64 {
    bytes.saturating_sub(log_bytes.next_multiple_of(MIB)) / MIB * MIB
}

/// Size and free bytes of the memory tier, and of the block tier.
///
/// In a one-space pool the free space is divided between them. The memory tier gets a quarter while the pool is empty, as
/// with fixed tiers. As the pool fills, the division follows the use. So the fuller tier reaches 90 % when the pool does,
/// within one percent, and programs that watch each tier still warn at the right time.
pub(crate) fn tiers(usage: &Usage) -> ((u64, u64), (u64, u64)) {
    let (heap, blocks) =
        ((usage.arena_bytes, usage.arena_bytes_free), (usage.block_bytes, usage.block_bytes_free));
    if usage.shared_bytes == 0 {
        return (heap, blocks);
    }
    let (heap_used, blocks_used) = (heap.0.saturating_sub(heap.1), blocks.0.saturating_sub(blocks.1));
    let free = heap.1.min(blocks.1);
    let (weight, all) = (heap_used + free / 4, heap_used + blocks_used + free);
    let heap_free = (u128::from(free) * u128::from(weight) / u128::from(all.max(1))) as u64;
    let blocks_free = free - heap_free;
    ((heap_used + heap_free, heap_free), (blocks_used + blocks_free, blocks_free))
}

impl<E: Env> Target<E> {
    /// Makes a share with two fixed tiers.
    pub(crate) async fn pool_create(&self, uuid: Uuid, share: Share) -> Result<(), Refusal> {
        let make = async {
            self.keep(uuid, self.new_vpool(uuid, share).await?, self.uses.new_table(), Default::default())
        };
        self.pools.one_at_a_time(uuid, make).await
    }

    /// Makes a share of `bytes` whose tiers take from one space. Its first files are small, so the time does not depend on the size.
    pub(crate) async fn pool_create_shared(
        &self,
        uuid: Uuid,
        bytes: u64,
        log_bytes: u64,
    ) -> Result<(), Refusal> {
        let bytes = without_log(bytes, log_bytes);
        let heap_bytes = (bytes / 8 / MIB * MIB).clamp(FIRST_HEAP_BYTES.0, FIRST_HEAP_BYTES.1);
        let block_bytes = bytes.saturating_sub(heap_bytes).min(FIRST_BLOCK_BYTES_MAX);
        let make = async {
            let vpool = self.new_vpool(uuid, Share { heap_bytes, log_bytes, block_bytes }).await?;
            if let Err(error) = vpool.resize(bytes).await {
                // The first error is the one to report. The services remove the files.
                let _ = vpool.close().await;
                return Err(error.into());
            }
            self.keep(uuid, vpool, self.uses.new_table(), Default::default())
        };
        self.pools.one_at_a_time(uuid, make).await
    }

    async fn new_vpool(&self, uuid: Uuid, share: Share) -> Result<Pool<E>, Refusal> {
        let Share { heap_bytes, log_bytes, block_bytes } = share;
        let options =
            PoolOptions { uuid, media: self.shared.media.clone(), heap_bytes, log_bytes, block_bytes };
        let heap = if self.env.planted(Bug::UnnamedVpool) { uuid } else { heap_uuid(uuid, self.id) };
        Ok(Pool::create_cached(&self.env, &self.directory(uuid), heap, options, &self.shared.cache).await?)
    }

    /// Makes a share one space of at least `bytes`, its log included. Durable on return.
    pub(crate) async fn pool_resize(&self, uuid: Uuid, bytes: u64) -> Result<(), Refusal> {
        // The pool is not closed meanwhile, and a repeated order waits until the first one is durable.
        let _alone = self.closing.acquire().await;
        let vpool = self.pools.vpool(uuid)?;
        let bytes = without_log(bytes, vpool.log_usage().bytes);
        if vpool.usage()?.shared_bytes < bytes {
            vpool.resize(bytes).await?;
        }
        Ok(())
    }

    /// Space of a pool on this target.
    pub(crate) fn space(&self, pool: Uuid) -> Result<Space, Refusal> {
        let (scm, block) = tiers(&self.pools.vpool(pool)?.usage()?);
        let history = self
            .pools
            .open
            .borrow()
            .get(&pool)
            .map_or(0, |pool| accounts::history_bytes(&pool.accounts.borrow()));
        // It was counted a while ago, and some may have gone since.
        let used = scm.0 - scm.1 + block.0 - block.1;
        Ok(Space { scm, block, history: history.min(used) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn one_space(bytes: u64, heap_used: u64, blocks_used: u64) -> Usage {
        let free = bytes - heap_used - blocks_used;
        Usage {
            arena_bytes: heap_used + free,
            arena_bytes_free: free,
            block_bytes: blocks_used + free,
            block_bytes_free: free,
            shared_bytes: bytes,
            ..Usage::default()
        }
    }

    #[test]
    fn the_tiers_of_one_space_add_up_and_fill_with_the_pool() {
        for unit in [MIB, 1 << 40] {
            for (heap_used, blocks_used) in
                (0..=100).flat_map(|heap| (0..=100 - heap).map(move |rest| (heap, rest)))
            {
                let (heap, blocks) = tiers(&one_space(100 * unit, heap_used * unit, blocks_used * unit));
                assert_eq!(heap.0 + blocks.0, 100 * unit);
                assert_eq!((heap.0 - heap.1, blocks.0 - blocks.1), (heap_used * unit, blocks_used * unit));
                let percent = |(bytes, free): (u64, u64)| (bytes - free) * 100 / bytes.max(1);
                let fullest = percent(heap).max(percent(blocks));
                assert_eq!(
                    fullest >= 90,
                    heap_used + blocks_used >= 90,
                    "{heap_used} + {blocks_used}: {fullest}"
                );
            }
        }
    }

    #[test]
    fn fixed_tiers_are_reported_as_they_are() {
        let usage = Usage { shared_bytes: 0, ..one_space(100, 10, 20) };
        assert_eq!(tiers(&usage), ((80, 70), (90, 70)));
    }
}
