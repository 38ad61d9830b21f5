//! Orphans: files of pools that the metadata has forgotten, because it has gone back or forked.
//!
//! # Invariants
//!
//! * The files of a pool go only if it has a tombstone, or if it is half made for the metadata and for their engine.
//! * An engine hears that a pool is complete only after the metadata has agreed on that.

use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet},
    rc::Rc,
    time::Duration,
};

use daos_dsm::{
    pool_map::TargetId,
    rpc::{
        notices::Finding,
        target::{Answer, InventoryOrder},
    },
};
use daos_dsm_base::refusal::Refusal;
use daos_xstream::{Clock, Env, join_all, rpc::Status, timeout};
use uuid::Uuid;

use crate::{
    pool_service::PoolService,
    system::{ENGINES_AT_ONCE, membership::Roster, register::Register},
};

/// How long a round of questions waits for silent engines.
const PATIENCE: Duration = Duration::from_secs(1);
const RANKS_NAMED: usize = 16;

/// Finds orphans, and guards them.
pub struct Orphans<E: Env> {
    service: Rc<PoolService<E>>,
    register: Rc<Register<E>>,
    roster: Rc<Roster<E>>,
    /// By rank: the incarnation that was asked, and the pools of which it had files.
    listed: RefCell<BTreeMap<u32, (Uuid, Vec<Uuid>)>>,
    /// Pools that are half made for the metadata, and complete for an engine.
    disputed: RefCell<BTreeSet<Uuid>>,
    /// By pool: the engines that this leader has yet to tell that it is complete.
    untold: RefCell<BTreeMap<Uuid, BTreeSet<u32>>>,
}

impl<E: Env> Orphans<E> {
    pub fn new(service: &Rc<PoolService<E>>, register: &Rc<Register<E>>, roster: &Rc<Roster<E>>) -> Self {
        let (listed, disputed, untold) = Default::default();
        Self {
            service: service.clone(),
            register: register.clone(),
            roster: roster.clone(),
            listed,
            disputed,
            untold,
        }
    }

    fn is_on(&self) -> bool {
        self.service.leadership.session.is_some()
    }

    /// Tells the engines of a new pool that it is complete. The pool does not depend on their answers.
    pub async fn announce(&self, pool: Uuid, ranks: Vec<u32>) {
        if self.is_on() {
            self.untold.borrow_mut().insert(pool, ranks.iter().copied().collect());
            let tell = |rank| self.tell_complete(pool, rank);
            let clock = self.service.env.clock();
            let _ = timeout(clock, clock.now() + PATIENCE, join_all(ranks.into_iter().map(tell))).await;
        }
    }

    /// Tells the engines that may have missed that, because they or an earlier leader have failed.
    pub async fn announce_again(&self) {
        if !self.is_on() {
            return;
        }
        let (clock, due) = (self.service.env.clock(), self.due_announcements());
        let tell = async {
            for some in due.chunks(ENGINES_AT_ONCE) {
                join_all(some.iter().map(|(pool, rank)| self.tell_complete(*pool, *rank))).await;
            }
        };
        let _ = timeout(clock, clock.now() + PATIENCE, tell).await;
    }

    /// The pools, each with a running engine that was not told.
    fn due_announcements(&self) -> Vec<(Uuid, u32)> {
        let (pools, mut untold) = (self.service.pools.served(), self.untold.borrow_mut());
        untold.retain(|pool, _| pools.contains_key(pool));
        for pool in pools.values() {
            untold.entry(pool.uuid).or_insert_with(|| pool.targets().ranks().into_iter().collect());
        }
        let all = untold.iter().flat_map(|(pool, ranks)| ranks.iter().map(|rank| (*pool, *rank)));
        all.filter(|(_, rank)| self.roster.life_of(*rank).is_some()).collect()
    }

    async fn tell_complete(&self, pool: Uuid, rank: u32) {
        if self.service.reach.ask_inventory(rank, InventoryOrder::Complete(pool)).await.is_ok()
            && let Some(ranks) = self.untold.borrow_mut().get_mut(&pool)
        {
            ranks.remove(&rank);
        }
    }

    /// Refuses to remove a pool from an engine if it may have served, and nobody has destroyed it.
    pub async fn check_removal(&self, pool: Uuid, rank: u32) -> Result<(), Refusal> {
        if self.is_on()
            && !self.register.is_buried(pool)
            && let Answer::Pools(complete) =
                self.service.reach.ask_inventory(rank, InventoryOrder::IfComplete(pool)).await?
        {
            self.disputed.borrow_mut().extend(complete);
        }
        self.unless_disputed(pool)
    }

    pub fn unless_disputed(&self, pool: Uuid) -> Result<(), Refusal> {
        match self.is_disputed(pool) {
            true => {
                Err(Refusal::new(Status::IN_USE, "it may hold acknowledged writes; see dmg system check"))
            }
            false => Ok(()),
        }
    }

    /// Whether a pool that seems half made waits for an administrator.
    pub fn is_disputed(&self, pool: Uuid) -> bool {
        self.disputed.borrow().contains(&pool) && !self.register.is_buried(pool)
    }

    fn is_orphan(&self, pool: Uuid) -> bool {
        let is_known = self.service.pools.served().contains_key(&pool)
            || self.service.pools.busy.borrow().contains_key(&pool)
            || self.service.pools.broken.borrow().contains_key(&pool)
            || self.register.is_buried(pool);
        !is_known && (!self.register.is_left_over(pool) || self.is_disputed(pool))
    }

    /// Asks an engine for its pools, once in each incarnation.
    async fn list(&self, rank: u32) -> Result<(), Refusal> {
        let asked = self.listed.borrow().get(&rank).map(|(life, _)| *life);
        let Some(life) = self.roster.life_of(rank).filter(|life| asked != Some(*life)) else { return Ok(()) };
        let mut pools = Vec::new();
        while let Answer::Pools(some) =
            self.service.reach.ask_inventory(rank, InventoryOrder::Pools(pools.last().copied())).await?
        {
            pools.extend_from_slice(&some);
            if some.len() < InventoryOrder::PAGE_ENTRIES {
                break;
            }
        }
        self.listed.borrow_mut().insert(rank, (life, pools));
        Ok(())
    }

    /// The orphans, each with its engines.
    async fn find(&self) -> Result<BTreeMap<Uuid, Vec<u32>>, Refusal> {
        let mut found = BTreeMap::<Uuid, Vec<u32>>::new();
        if !self.is_on() {
            return Ok(found);
        }
        let (clock, ranks) =
            (self.service.env.clock(), Vec::from_iter(self.register.engines()?.keys().copied()));
        for some in ranks.chunks(ENGINES_AT_ONCE) {
            let _ =
                timeout(clock, clock.now() + PATIENCE, join_all(some.iter().map(|rank| self.list(*rank))))
                    .await;
        }
        self.listed.borrow_mut().retain(|rank, _| !self.register.is_removed(*rank));
        for (rank, (_, pools)) in self.listed.borrow().iter() {
            pools.iter().for_each(|pool| found.entry(*pool).or_default().push(*rank));
        }
        found.retain(|pool, _| self.is_orphan(*pool));
        if !found.is_empty() {
            // A former leader does not know all pools.
            self.service.leadership.leads_still().await?;
        }
        Ok(found)
    }

    /// What `dmg system check` says of them.
    pub async fn findings(&self) -> Result<Vec<Finding>, Refusal> {
        let finding = |(pool, ranks): (Uuid, Vec<u32>)| {
            let ranks = Vec::from_iter(ranks.iter().take(RANKS_NAMED).map(u32::to_string)).join(", ");
            Finding::fault(&format!(
                "UNKNOWN POOL: engine {ranks} keeps files of pool {pool}, which the metadata has forgotten; they may hold acknowledged \
                 writes. Bring back the newer metadata, or read them with ddb. To remove them: dmg pool destroy --force {pool}"
            ))
        };
        Ok(self.find().await?.into_iter().map(finding).collect())
    }

    /// Has the files of a pool removed if they are orphans, also on engines that are away.
    pub async fn destroy(&self, pool: Uuid, force: bool) -> Result<(), Refusal> {
        if !self.is_orphan(pool) || !self.find().await?.contains_key(&pool) || !self.is_orphan(pool) {
            return Ok(());
        }
        if !force {
            let text = format!(
                "the metadata has forgotten pool {pool}; --force removes its files with all they hold"
            );
            return Err(Refusal::new(Status::NOT_EMPTY, text));
        }
        let mut targets = Vec::new();
        for (&rank, _) in self.register.engines()?.iter().filter(|(_, storage)| !storage.is_nil()) {
            let count = self.roster.engines.borrow().get(&rank).map_or(1, |member| member.join.targets.len());
            targets.extend((0..count as u32).map(|index| TargetId { rank, index }));
        }
        self.register.bury(pool, targets).await
    }
}
