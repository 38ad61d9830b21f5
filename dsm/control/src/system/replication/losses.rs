//! Vpools that have gone back or have forked: what administrators are told, and `dmg pool accept-loss`.

use std::{collections::BTreeSet, rc::Rc};

use daos_dsm::rpc::{hosting::VpoolName, marks::AcceptLoss, notices::Finding};
use daos_dsm_base::{
    refusal::Refusal,
    replication::{
        floor::Heard,
        table::{Event, Replica, State},
    },
};
use daos_xstream::{Env, rpc::Status, sync::Semaphore};

use super::{
    floors::Floors,
    hosts::Hosts,
    inspection::Inspector,
    sets::{ReplicaSets, row_of},
    terms::Terms,
    tracker::Tracker,
};
use crate::{
    pool_service::{PoolService, state::PoolState},
    system::membership::Roster,
};

fn list(ranks: &BTreeSet<u32>) -> String {
    ranks.iter().map(u32::to_string).collect::<Vec<_>>().join(", ")
}

pub(super) fn vpools_text(count: usize) -> String {
    if count == 1 { "1 vpool".to_owned() } else { format!("{count} vpools") }
}

pub(super) fn went_back_text(
    pool: &str,
    vpools: usize,
    behind: &BTreeSet<u32>,
    others: &BTreeSet<u32>,
) -> String {
    let remedy = match others.is_empty() {
        true => "bring back the newer disks".to_owned(),
        false => format!("bring back engine {}, which may have them", list(others)),
    };
    let (lack, are) = if vpools == 1 { ("lacks", "is") } else { ("lack", "are") };
    format!(
        "DATA WENT BACK: {} of pool {pool} {lack} acknowledged writes on engine {}, and {are} not served; {remedy}, or go on without them: dmg pool accept-loss {pool}",
        vpools_text(vpools),
        list(behind)
    )
}

pub(super) fn fork_text(pool: &str, engine: u32) -> String {
    format!(
        "DATA FORKED: engine {engine} has acknowledged writes that pool {pool} has gone on without, and keeps its files; dmg pool accept-loss {pool} gives those writes up, and with --keep {engine} it gives up the later ones instead"
    )
}

/// Has vpools go on after a loss, if an administrator says so.
pub struct Recovery<E: Env> {
    pub(super) service: Rc<PoolService<E>>,
    pub(super) roster: Rc<Roster<E>>,
    pub(super) hosts: Rc<Hosts<E>>,
    pub(super) tracker: Rc<Tracker<E>>,
    pub(super) floors: Rc<Floors<E>>,
    pub(super) inspector: Rc<Inspector<E>>,
    pub(super) sets: Rc<ReplicaSets<E>>,
    pub(super) terms: Rc<Terms<E>>,
    /// Held by a request to revert a pool. Its repetition waits for the outcome.
    pub(super) reverting: Rc<Semaphore>,
}

impl<E: Env> Recovery<E> {
    /// The replicas of a vpool that has no primary because those that run have gone back.
    fn if_gone_back(&self, pool: &PoolState<E>, vpool: VpoolName) -> Option<Vec<(Replica, Heard)>> {
        let row = Some(row_of(pool, vpool)).filter(|row| row.primary().is_none())?;
        let (floor, progress) = (pool.floor(vpool.ordinal), self.tracker.progress(vpool));
        let heard: Vec<_> =
            row.kept().map(|replica| (*replica, self.inspector.heard(&progress, replica))).collect();
        let is_behind = |(replica, heard): &(Replica, Heard)| {
            replica.state.is_complete() && heard.mark().is_some_and(|mark| floor.is_above(mark))
        };
        let may_serve = |one: &(Replica, Heard)| {
            one.0.state == State::Former
                && matches!(one.1, Heard::Pending | Heard::Mark(..))
                && !is_behind(one)
        };
        (heard.iter().any(is_behind) && !heard.iter().any(may_serve)).then_some(heard)
    }

    /// What `dmg system check` says of all that.
    pub fn findings(&self) -> Vec<Finding> {
        let mut all = Vec::new();
        for pool in self.floors.pools_with_floors() {
            let (name, rows) = (pool.name(), pool.tables.borrow().rows.len() as u32);
            let (mut count, mut behind, mut others) = (0, BTreeSet::new(), BTreeSet::new());
            for heard in (0..rows)
                .filter_map(|ordinal| self.if_gone_back(&pool, VpoolName { pool: pool.uuid, ordinal }))
            {
                count += 1;
                for (replica, heard) in heard.iter().filter(|(replica, _)| replica.state.is_complete()) {
                    if heard.mark().is_some() { &mut behind } else { &mut others }.insert(replica.engine);
                }
            }
            for (rank, ordinals) in self.floors.shares_gone_back(&pool) {
                count += ordinals.len();
                behind.insert(rank);
            }
            let floors = &pool.tables.borrow().floors;
            let forks: BTreeSet<u32> = floors.values().flat_map(|floor| floor.forks()).collect();
            let went_back = (count > 0).then(|| went_back_text(&name, count, &behind, &others));
            let faults = went_back.into_iter().chain(forks.iter().map(|engine| fork_text(&name, *engine)));
            all.extend(faults.map(|text| Finding::fault(&text).about(pool.uuid)));
            let rows = &pool.tables.borrow().rows;
            let unheard =
                (0..).zip(rows).filter_map(|(ordinal, row)| Some(floors.get(&ordinal)?.unheard_leavers(row)));
            for rank in
                unheard.flatten().filter(|rank| self.roster.life_of(*rank).is_none()).collect::<BTreeSet<_>>()
            {
                let text = format!(
                    "pool {name} frees no older encoded data while engine {rank} may have writes that the others lack; start it, or give it up with dmg system replace {rank}"
                );
                all.push(Finding::warning(&text).about(pool.uuid));
            }
            if pool.tables.borrow().is_read_only() {
                let text = format!(
                    "DATA REVERTED: pool {name} lacks acknowledged writes, and is read-only; copy its files into another pool, then destroy this one"
                );
                all.push(Finding::fault(&text).about(pool.uuid));
            } else if let lost @ 1.. = floors.values().filter(|floor| floor.has_lost).count() {
                let text = format!(
                    "pool {name} has lost writes in {}, which was accepted; see \"A disk that has gone back\" in docs/recovery.md",
                    vpools_text(lost)
                );
                all.push(Finding::warning(&text).about(pool.uuid));
            }
        }
        all
    }

    /// Has the vpools of a pool go on without the writes that they lack. Returns how many do. The caller settles it.
    pub async fn accept_loss(&self, request: &AcceptLoss, number: u64) -> Result<u32, Refusal> {
        if let Some(count) = self.service.admission.system_outcome(number)? {
            return Ok(count as u32);
        }
        let (pool, keep) = (self.service.pools.named(&request.pool)?, request.keep);
        let (mut count, rows) = (0, pool.tables.borrow().rows.len() as u32);
        for ordinal in 0..rows {
            count +=
                u32::from(self.accept_loss_of(&pool, VpoolName { pool: pool.uuid, ordinal }, keep).await?);
        }
        for (rank, ordinals) in self.floors.shares_gone_back(&pool) {
            if keep.is_none_or(|keep| keep == rank) {
                let mut floors: Vec<_> =
                    ordinals.iter().map(|ordinal| (*ordinal, pool.floor(*ordinal))).collect();
                floors.iter_mut().for_each(|(_, floor)| floor.lower());
                self.service.epochs.renew_snapshot_identities(&pool)?;
                self.floors.store_floors(&pool, floors)?;
                self.floors.forget_share(pool.uuid, rank);
                count += ordinals.len() as u32;
            }
        }
        if count == 0 {
            let place =
                keep.map(|rank| format!(" and has files on a running engine {rank}")).unwrap_or_default();
            let text = format!(
                "pool {} has no vpool that has gone back or forked{place}; dmg system check names such vpools",
                pool.name()
            );
            return Err(Refusal::new(Status::INVALID, text));
        }
        let text = format!(
            "an administrator has accepted the loss of acknowledged writes in {} of pool {}",
            vpools_text(count as usize),
            pool.name()
        );
        self.roster.chronicle.notify(
            keep.unwrap_or(self.service.leadership.config.rank),
            "LossAccepted",
            &text,
        );
        // A repeated request may have ended meanwhile.
        if self.service.admission.system_outcome(number)?.is_none() {
            self.service.admission.log_system_request(number, count.into())?;
        }
        Ok(count)
    }

    async fn accept_loss_of(
        &self,
        pool: &PoolState<E>,
        vpool: VpoolName,
        keep: Option<u32>,
    ) -> Result<bool, Refusal> {
        let mut floor = pool.floor(vpool.ordinal);
        let is_fork = |engine: u32| pool.floor(vpool.ordinal).forks().any(|fork| fork == engine);
        let chosen = match (self.if_gone_back(pool, vpool), keep) {
            (Some(heard), _) => {
                // Without a stamp, a replica that is not complete may be half resynced.
                let usable = heard.iter().filter_map(|(replica, heard)| {
                    let mark = heard
                        .mark()
                        .filter(|mark| mark.frame > 0 && (replica.state.is_complete() || mark.term > 0))?;
                    keep.is_none_or(|keep| keep == replica.engine).then(|| (floor.rank(mark), replica.engine))
                });
                usable.max().map(|(_, engine)| engine)
            }
            (None, Some(engine)) if is_fork(engine) && self.roster.life_of(engine).is_some() => {
                while let Some(primary) = row_of(pool, vpool).primary().copied() {
                    self.terms.close_term(pool, self.hosts.host_of(vpool, &primary), false, false).await?;
                }
                is_fork(engine).then_some(engine)
            }
            (None, None) if floor.forks().next().is_some() => {
                floor.give_up_forks();
                self.service.epochs.renew_snapshot_identities(pool)?;
                return self.floors.store_floors(pool, vec![(vpool.ordinal, floor)]).map(|()| true);
            }
            (None, _) => None,
        };
        let Some(engine) = chosen else { return Ok(false) };
        self.service.epochs.renew_snapshot_identities(pool)?;
        self.tracker.progress(vpool).has_closed_cleanly = false;
        self.sets.change_rows(pool, vec![(vpool.ordinal, Event::Choose(engine))]).map(|()| true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_vpool_is_named_in_the_singular() {
        let text = |count| went_back_text("tank", count, &[2].into(), &[].into());
        assert!(text(1).contains("1 vpool of pool tank lacks acknowledged writes on engine 2, and is not"));
        assert!(text(3).contains("3 vpools of pool tank lack acknowledged writes on engine 2, and are not"));
    }
}
