//! The pools in `dmg system check`: their space, their replicas, and their encoded data.

use std::collections::BTreeSet;

use daos::{CellState, Folding, MemberEntry, PoolEntry, TargetId, TargetSpace, VpoolEntry, VpoolState};
use daos_program::output::Failure;
use daos_types::show_size;
use daos_xstream::{both, join_all, rpc::Status};

use super::{AT_ONCE, Check, rules, unknown};
use crate::{
    dmg::{
        health::{self, RedundantPool},
        rebuild,
    },
    pools::fullest,
};

impl Check<'_> {
    pub(super) async fn pools(self, members: &[MemberEntry]) -> Vec<String> {
        let mut lines = Vec::new();
        match self.ask(self.client.pool_list()).await {
            Ok(pools) => {
                for some in pools.chunks(AT_ONCE) {
                    lines.extend(join_all(some.iter().map(|pool| self.pool(pool, members))).await.concat());
                }
            }
            Err(failure) => lines.push(unknown("the pools", &failure)),
        }
        lines.extend(of_cells(members));
        lines
    }

    async fn pool(self, pool: &PoolEntry, members: &[MemberEntry]) -> Vec<String> {
        let (client, name, uuid) = (self.client, health::name_of(pool), pool.uuid.to_string());
        let replicas = self.ask(async {
            Ok::<_, Failure>(match RedundantPool::of(client, pool, members).await? {
                Some(pool) => (health::alarms(&name, &pool.vpools), Some(pool)),
                None => (health::alarms(&name, &client.pool_vpools(&uuid).await?), None),
            })
        });
        let space = self.ask(async {
            Ok::<_, Failure>((client.pool_summary(&uuid).await?.space, client.pool_tiers(&uuid).await?))
        });
        let (replicas, space) = both(replicas, space).await;
        let mut lines = Vec::new();
        if let Some(failure) = replicas.as_ref().err().or(space.as_ref().err()) {
            let lacks_it = |pools: Vec<PoolEntry>| pools.iter().all(|other| other.uuid != pool.uuid);
            if failure.status == Status::NOT_FOUND.0 && self.ask(client.pool_list()).await.is_ok_and(lacks_it)
            {
                return lines;
            }
            lines.push(unknown(&format!("pool {name}"), failure));
        }
        let (alarms, redundant) = replicas.unwrap_or_default();
        lines.extend(alarms.iter().map(|alarm| rules::DATA_OUT.line(alarm)));
        if let Some(pool) = &redundant {
            lines.extend(of_replicas(pool, members, space.as_ref().map_or(&[], |(space, _)| space)));
        }
        if let Ok((space, tiers)) = space {
            let ids = space.iter().map(|space| TargetId { rank: space.rank, index: space.index });
            let folding =
                Folding::of(ids, redundant.map_or(1, |pool| pool.properties.vpools_per_target.into()));
            let full = fullest(&space, tiers, |id| folding.target_of(id));
            lines.extend(full.map(|text| rules::NEARLY_FULL.line(format!("pool {name}: {text}"))));
        }
        lines
    }
}

/// Whether a pool has all its replicas, or gets them by itself.
fn of_replicas(pool: &RedundantPool, members: &[MemberEntry], space: &[TargetSpace]) -> Vec<String> {
    let (RedundantPool { name, health, .. }, tolerance) = (pool, pool.tolerance(members));
    let (rd_fac, progress, mut lines) = (pool.properties.rd_fac, pool.progress(), Vec::new());
    if health.count(VpoolState::Degraded) + health.count(VpoolState::Repairing) > 0 {
        lines.push(rules::LACKS_REPLICAS.line(format!(
            "pool {name} lacks replicas: {} of its {}s may fail (rd_fac {rd_fac}; {progress}); see dmg pool rebuild status {name}",
            tolerance.may_fail(), pool.unit()
        )));
    } else if tolerance.replicas < health.may_fail.min(rd_fac.into()) && !pool.domains.shared.is_empty() {
        lines.push(rules::SHARED_DOMAIN.line(format!(
            "pool {name} has replicas that share a fault domain; for rd_fac {rd_fac} it needs room in {} of them",
            pool.replicas()
        )));
    } else if health.count(VpoolState::Unavailable) + health.count(VpoolState::Lost) == 0 {
        lines.push(format!("ok      pool {name} has the replicas for rd_fac {rd_fac} ({progress})"));
        if rd_fac > 0 && pool.repairs(members) == 0 {
            lines.push(
                rules::NO_REPAIR_ROOM
                    .line(format!("pool {name}: {}", rebuild::room_for_repairs(members, 0).trim_end())),
            );
        }
    }
    let leaving: BTreeSet<u32> =
        members.iter().filter(|member| member.drain.is_some()).map(|member| member.rank).collect();
    let needs_a_place = |vpool: &&VpoolEntry| {
        let kept = vpool.replicas.iter().filter(|rank| !leaving.contains(rank));
        vpool.primary.is_some() && kept.count() <= usize::from(vpool.rd_fac)
    };
    let waiting: Vec<_> = pool.vpools.iter().filter(needs_a_place).collect();
    if pool.properties.is_rebuild_stopped {
        let text =
            format!("repairs and moves of pool {name} are stopped; dmg pool rebuild start {name} ends that");
        let is_needed = !waiting.is_empty() || health.count(VpoolState::Degraded) > 0;
        lines.push(if is_needed { rules::REPAIR_WAITS } else { rules::REBUILD_STOPPED }.line(text));
    } else if !pool.is_busy() {
        let places = places(pool, members, space);
        let stuck =
            waiting.iter().filter(|vpool| places.iter().all(|rank| vpool.replicas.contains(rank))).count();
        if stuck > 0 {
            lines.push(rules::REPAIR_WAITS.line(format!(
                "pool {name}: no engine has room for a new replica of {stuck} vpools, so their repair or drain waits; add one with dmg pool extend {name}"
            )));
        }
    }
    lines
}

/// The engines that can take one more replica of a pool. Others than its own count only while it has too few.
fn places(pool: &RedundantPool, members: &[MemberEntry], space: &[TargetSpace]) -> Vec<u32> {
    let homes: BTreeSet<u32> = space.iter().map(|space| space.rank).collect();
    let staying = members.iter().filter(|member| health::stays(member));
    let borrows = staying.clone().filter(|member| homes.contains(&member.rank)).count() < pool.replicas();
    let fits = |member: &&MemberEntry| {
        (borrows || homes.contains(&member.rank)) && health::has_room(&[*member], pool.replica_bytes.into())
    };
    staying.filter(fits).map(|member| member.rank).collect()
}

/// Cells are counted over all pools. The leader reports a repair of them that stands still.
fn of_cells(members: &[MemberEntry]) -> impl Iterator<Item = String> {
    let cells = CellState::of_all(members.iter().map(|member| member.cells));
    let unreadable = (cells.unreadable_bytes > 0).then(|| {
        rules::CELLS_UNREADABLE.line(format!(
            "{} of encoded data cannot be read; start the engines that are away. daos filesystem verify lists the files",
            show_size(cells.unreadable_bytes)
        ))
    });
    let degraded = rebuild::cell_repair(members).map(|text| rules::CELLS_DEGRADED.line(text));
    let copied = cells.lacks_engines.then(|| rules::STAYS_COPIED.line(rebuild::STAY_COPIED));
    [unreadable, degraded, copied].into_iter().flatten()
}
