//! The table of stories.

mod damage;
mod drives;
mod losses;
mod metadata;
mod ordinary;
mod replicas;
mod reverts;
mod shutdowns;

use daos_drives::canaries::*;
use daos_dsm_control::{BELIEVED_ROW, OVERWRITTEN_FORK, UNUSED_EQUAL};
use daos_dsm_rdb::group::canaries::*;
use daos_dsr_service::{BELIEVED_REGIONS, FORGOTTEN_UNDO};
use daos_vos::UNASKED_FRAME;

use super::{Checked, Cluster, Play, Promise, Story};
use crate::clock_steps;

/// All stories. Those that wait long have low weights.
pub static STORIES: &[Story] = &[
    Story {
        name: "ordinary",
        weight: 6,
        promise: Promise::NoFalseAlarm,
        canaries: &[],
        play: Play::OnCluster(ordinary::failures),
    },
    Story {
        name: "old-disk",
        weight: 9,
        promise: Promise::NewerWins,
        canaries: &[BELIEVED_ROW, BELIEVED_REGIONS],
        play: Play::OnCluster(replicas::old_disk),
    },
    Story {
        name: "lying-disk",
        weight: 4,
        promise: Promise::NewerWins,
        canaries: &[],
        play: Play::OnCluster(replicas::lying_disk),
    },
    Story {
        name: "old-after-shutdown",
        weight: 2,
        promise: Promise::NewerWins,
        canaries: &[UNUSED_EQUAL],
        play: Play::OnCluster(shutdowns::old_disk),
    },
    Story {
        name: "away-after-shutdown",
        weight: 1,
        promise: Promise::NewerWins,
        canaries: &[UNUSED_EQUAL],
        play: Play::OnCluster(shutdowns::last_stays_away),
    },
    Story {
        name: "missed-write",
        weight: 1,
        promise: Promise::LossIsRefused,
        canaries: &[],
        play: Play::OnCluster(shutdowns::missed_write),
    },
    Story {
        name: "old-drive",
        weight: 2,
        promise: Promise::NewerWins,
        canaries: &[NO_PULSE],
        play: Play::OnCluster(drives::old_drive),
    },
    Story {
        name: "sound-drive",
        weight: 1,
        promise: Promise::NoFalseAlarm,
        canaries: &[ONE_FLOOR, UNREAD_MARK],
        play: Play::OnCluster(drives::sound_drive),
    },
    Story {
        name: "newer-away",
        weight: 2,
        promise: Promise::NewerIsKept,
        canaries: &[],
        play: Play::OnCluster(losses::newer_away),
    },
    Story {
        name: "fork",
        weight: 1,
        promise: Promise::NewerIsKept,
        canaries: &[OVERWRITTEN_FORK],
        play: Play::OnCluster(losses::fork),
    },
    Story {
        name: "all-old",
        weight: 3,
        promise: Promise::LossIsRefused,
        canaries: &[],
        play: Play::OnCluster(losses::all_old),
    },
    Story {
        name: "backup",
        weight: 3,
        promise: Promise::BackupOpens,
        canaries: &[],
        play: Play::OnCluster(ordinary::backup),
    },
    Story {
        name: "old-voter",
        weight: 3,
        promise: Promise::MetadataCatchesUp,
        canaries: &[TRUSTED_HEARTBEAT],
        play: Play::OnCluster(metadata::old_voter),
    },
    Story {
        name: "old-majority",
        weight: 3,
        promise: Promise::MetadataCatchesUp,
        canaries: &[HASTY_ELECTION, OLD_LOG_SUPPORTED],
        play: Play::OnCluster(metadata::old_majority),
    },
    Story {
        name: "metadata-fork",
        weight: 1,
        promise: Promise::NewerIsKept,
        canaries: &[REPEATED_TERM, NO_MILESTONES],
        play: Play::OnCluster(metadata::fork),
    },
    Story {
        name: "damage",
        weight: 8,
        promise: Promise::DamageIsRepaired,
        canaries: &[UNASKED_FRAME],
        play: Play::OnCluster(damage::each_replica),
    },
    Story {
        name: "lost-primary",
        weight: 3,
        promise: Promise::OlderStateIsKept,
        canaries: &[FORGOTTEN_UNDO],
        play: Play::OnCluster(reverts::lost_primary),
    },
    Story {
        name: "clocks",
        weight: 4,
        promise: Promise::TimeHolds,
        canaries: clock_steps::CANARIES,
        play: Play::Alone(clock_steps::run),
    },
];

/// Begins with a pool of one of these `rd_fac`s, whose engines all have each vpool. Returns them, in a random order.
fn begin(cluster: &Cluster, rd_facs: &[u8]) -> Checked<Vec<usize>> {
    let (rd_fac, mut holders) = (cluster.pick(rd_facs), cluster.ranks());
    holders.truncate(usize::from(rd_fac) + 1);
    cluster.begin_with_pool(&holders, (rd_fac > 0 || cluster.one_in(2)).then_some(rd_fac))?;
    Ok(holders)
}

/// Restarts one of these engines. That begins new terms, and writes checkpoints.
fn restart_one(cluster: &Cluster, ranks: &[usize]) -> Checked {
    cluster.stop_or_crash(cluster.pick(ranks))?;
    cluster.start_all()?;
    cluster.await_health()
}
