//! The free space of a mount, as it was last asked for.

use daos::{Container, DaosError, Pool, TargetId, TargetSpace, Tiers, fs::accounting::is_own_snapshot};
use daos_xstream::{Clock, Env, both};
use std::time::Duration;

/// A tier counts as full when less than one part of so many is free.
const FULL_SHARE: u64 = 64;
/// The part of a quota that no mount counts on while others can write under it, too. They may fill that before gathered data is stored.
const CONTESTED_BYTES: u64 = 1 << 30;
/// How old the free space that `df` shows may be, in a pool of many vpools.
pub const SHOWN_FOR: Duration = Duration::from_secs(1);
/// How long the data of a file that was removed while open can outlast its close: a lease is recalled first.
const FREEING: Duration = Duration::from_millis(250);

/// The bytes that a container takes, and the part of them that is history.
#[derive(Clone, Copy)]
pub struct Held {
    pub bytes: u64,
    history: u64,
}

#[derive(Clone, Copy)]
pub struct Space {
    pub bytes: u64,
    pub free: u64,
}

impl Space {
    /// That within a quota; `None` for the quota 0. No history counts against it.
    fn of_quota(bytes: u64, held: Held) -> Option<Self> {
        (bytes > 0)
            .then(|| Self { bytes, free: bytes.saturating_sub(held.bytes.saturating_sub(held.history)) })
    }

    /// That within both.
    fn and(self, other: Self) -> Self {
        Self { bytes: self.bytes.min(other.bytes), free: self.free.min(other.free) }
    }
}

/// Asks for the space of a container.
pub struct Meter {
    pool: Pool,
    container: Container,
}

impl Meter {
    pub fn new(pool: Pool, container: Container) -> Self {
        Self { pool, container }
    }

    /// Bytes that the fullest target and the quotas can surely take; 0 if that is unknown.
    pub async fn room(&self) -> u64 {
        let quotas = both(self.quota(), self.container.quotas());
        let (Ok(targets), (Ok(own), Ok(hard))) = both(self.targets(), quotas).await else { return 0 };
        let fullest = targets.iter().map(|target| target.free).min().unwrap_or(0);
        let hard = hard.iter().filter_map(|quota| {
            Some((quota.bytes.limit?.saturating_sub(quota.bytes.used), quota.containers.used > 1))
        });
        let quotas: Vec<_> = hard.chain(own.map(|quota| (quota.free, false))).collect();
        if quotas.is_empty() {
            return fullest;
        }
        let Ok(info) = self.container.handle().info().await else { return 0 };
        let has_other_handles = info.handles > 1;
        let sure = |(free, has_other_containers): (u64, bool)| match has_other_containers || has_other_handles
        {
            true => free.saturating_sub(CONTESTED_BYTES),
            false => free,
        };
        quotas.into_iter().map(sure).fold(fullest, u64::min)
    }

    /// Whether there is room for so many bytes. Targets count history only now and then, so no refusal rests on their last count.
    pub async fn fits(&self, bytes: u64) -> Result<bool, DaosError> {
        if self.room().await >= bytes {
            return Ok(true);
        }
        let held = self.held().await?;
        if self.space(held, Duration::ZERO).await?.free >= bytes {
            return Ok(true);
        }
        let clock = self.container.env().clock();
        for pause in [Duration::ZERO, FREEING] {
            clock.sleep_until(clock.now() + pause).await;
            // Mounts store the removals that they have gathered, and targets finish theirs.
            self.container.settle(None).await?;
            let counted = self.container.handle().recount().await?;
            let held = Held { bytes: counted.data_bytes, history: counted.history_bytes };
            let space = self.space(held, Duration::ZERO).await?;
            if space.free >= bytes || space.bytes < bytes {
                return Ok(space.free >= bytes);
            }
        }
        Ok(false)
    }

    /// As last counted.
    pub async fn held(&self) -> Result<Held, DaosError> {
        let held = self.container.handle().query_with_space().await?.space.unwrap_or_default();
        Ok(Held { bytes: held.data_bytes, history: held.history_bytes })
    }

    /// The container's history counts as free, unless snapshots keep an unknown part of it. The same may hold of other containers, so
    /// theirs never counts. `held` is read before the free space, so that what is given back in between is not missed.
    pub async fn space(&self, held: Held, age_max: Duration) -> Result<Space, DaosError> {
        let (pool, container) = both(self.of_pool(age_max), self.container.handle().query()).await;
        let (Space { bytes, free }, container) = (pool?, container?);
        let is_unkept = match container.snapshots {
            0 => true,
            // Those of accounting last only for a round. Two jobs have three at most.
            1..=3 => self.container.snapshot_list().await?.iter().all(is_own_snapshot),
            _ => false,
        };
        let history = if is_unkept { held.history } else { 0 };
        let free = free.saturating_add(history).min(bytes);
        let quotas =
            self.hard_quotas(history).await?.chain(Space::of_quota(container.properties.quota, held));
        Ok(quotas.fold(Space { bytes, free }, Space::and))
    }

    /// The space within each hard quota, once so many bytes of the container's history have gone.
    async fn hard_quotas(&self, history: u64) -> Result<impl Iterator<Item = Space>, DaosError> {
        Ok(self.container.quotas().await?.into_iter().filter_map(move |quota| {
            let bytes = quota.bytes.limit?;
            Some(Space { bytes, free: bytes.saturating_sub(quota.bytes.used.saturating_sub(history)) })
        }))
    }

    async fn quota(&self) -> Result<Option<Space>, DaosError> {
        match self.container.handle().query().await?.properties.quota {
            0 => Ok(None),
            bytes => Ok(Space::of_quota(bytes, self.held().await?)),
        }
    }

    /// The space for files on all targets that the container uses.
    async fn of_pool(&self, age_max: Duration) -> Result<Space, DaosError> {
        let handle = self.container.handle();
        if let Some(space) = handle.pool().space(age_max).await? {
            let own = space.levels.iter().find(|sums| sums.level == handle.level_of(0));
            let own = own.copied().unwrap_or_default();
            return Ok(Space { bytes: own.bytes, free: own.bytes_free });
        }
        let targets = self.targets().await?;
        let bytes = targets.iter().map(|target| target.bytes).sum();
        Ok(Space { bytes, free: targets.iter().map(|target| target.free).sum() })
    }

    /// The space for files on each target that the container uses.
    async fn targets(&self) -> Result<Vec<Space>, DaosError> {
        let (reply, tiers) = both(self.pool.query(true), self.pool.tiers()).await;
        let (mut targets, level) = (reply?.space, self.container.handle().level_of(0));
        targets.retain(|target| TargetId { rank: target.rank, index: target.index }.level() == level);
        // A user who has lost the right to read the pool keeps the mount, and sees the block tier alone.
        let is_one_space =
            matches!(tiers, Ok(Tiers::Shared)) || targets.iter().all(|target| target.block_bytes == 0);
        // With fixed tiers files lie on the block tier. The other one holds their names, so no file can be made where it is full.
        let is_full = targets.iter().any(|target| target.scm_bytes_free < target.scm_bytes / FULL_SHARE);
        let space = |target: &TargetSpace| match is_one_space {
            true => Space {
                bytes: target.scm_bytes + target.block_bytes,
                free: target.scm_bytes_free + target.block_bytes_free,
            },
            false => {
                Space { bytes: target.block_bytes, free: if is_full { 0 } else { target.block_bytes_free } }
            }
        };
        Ok(targets.iter().map(space).collect())
    }
}
