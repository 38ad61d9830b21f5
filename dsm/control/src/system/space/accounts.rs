//! The space that engines offer, and that pools take of it.
//!
//! # Invariants
//!
//! * One task at a time has a pool marked as growing. Only that task changes the pool's size, adds vpools, or removes strays and leftovers.

use std::{cell::RefCell, collections::BTreeMap, rc::Rc};

use daos_dsm::{pool_map::NewTarget, rpc::members::Room};
use daos_dsm_base::refusal::Refusal;
use daos_xstream::{Env, rpc::Status};
use uuid::Uuid;

use crate::{
    pool_service::PoolService,
    system::{membership::Roster, register::Register, replication::reserved_by},
};

/// The accounts of space, by engine.
pub struct Accounts<E: Env> {
    service: Rc<PoolService<E>>,
    register: Rc<Register<E>>,
    roster: Rc<Roster<E>>,
    /// Pools that grow, and the bytes that their new targets take, by rank.
    growing: RefCell<BTreeMap<Uuid, BTreeMap<u32, u64>>>,
}

impl<E: Env> Accounts<E> {
    pub fn new(service: &Rc<PoolService<E>>, register: &Rc<Register<E>>, roster: &Rc<Roster<E>>) -> Rc<Self> {
        Rc::new(Self {
            service: service.clone(),
            register: register.clone(),
            roster: roster.clone(),
            growing: RefCell::default(),
        })
    }

    /// Bytes that pools may take of all engines; 0 for no limit.
    pub fn bytes(&self) -> u64 {
        let engines = self.roster.engines.borrow();
        let each = || {
            engines
                .values()
                .map(|member| member.join.bytes / (1 + u64::from(self.roster.copies_of(&member.join))))
        };
        if each().any(|bytes| bytes == 0) { 0 } else { each().sum() }
    }

    /// Bytes that an engine offers to pools, or offered when it was last there; 0 for no limit.
    pub fn bytes_offered(&self, rank: u32) -> Result<u64, Refusal> {
        // The register has no entry for an engine that has been away since an older release.
        self.register
            .offer(rank)?
            .or_else(|| self.roster.engines.borrow().get(&rank).map(|member| member.join.bytes))
            .ok_or_else(|| {
                let text = format!(
                    "engine {rank} is not there, and its capacity is unknown; start it, then resize the pool"
                );
                let is_coming = !self.service.reach.is_out(rank);
                Refusal::new(if is_coming { Status::TRY_AGAIN } else { Status::NOT_FOUND }, text)
            })
    }

    pub fn check_space(&self, bytes: u64, on: &[NewTarget]) -> Result<(), Refusal> {
        match self.bytes_free(on) {
            Some(free) if bytes > free => {
                let message = format!(
                    "{bytes} bytes are more than the {free} that are left; see dmg storage query usage"
                );
                Err(Refusal::new(Status::NO_SPACE, message))
            }
            _ => Ok(()),
        }
    }

    /// Bytes that one more pool could have on these targets. `None`: nobody has set a limit.
    pub fn bytes_free(&self, on: &[NewTarget]) -> Option<u64> {
        let (engines, mut counts) = (self.roster.engines.borrow(), BTreeMap::<u32, u64>::new());
        on.iter().for_each(|target| *counts.entry(target.id.rank).or_default() += 1);
        let taken = self.bytes_taken();
        let each = counts.into_iter().map(|(rank, count)| {
            let all = engines.get(&rank)?.join.bytes;
            (all > 0).then(|| all.saturating_sub(taken.get(&rank).copied().unwrap_or_default()) / count)
        });
        Some(each.collect::<Option<Vec<u64>>>()?.into_iter().min()? * on.len() as u64)
    }

    /// Whether a pool that is being made, grown or destroyed has room on an engine. Its table need not show that.
    pub fn is_reserving(&self, rank: u32) -> bool {
        let (busy, growing) = (self.service.pools.busy.borrow(), self.growing.borrow());
        busy.values().map(|busy| &busy.bytes).chain(growing.values()).any(|bytes| bytes.contains_key(&rank))
    }

    /// Bytes that pools have of each engine, also those that are being made, and those that are being destroyed until that is done.
    pub fn bytes_taken(&self) -> BTreeMap<u32, u64> {
        let (pools, busy, growing) =
            (self.service.pools.served(), self.service.pools.busy.borrow(), self.growing.borrow());
        let made = pools.values().map(|pool| reserved_by(&pool.tables.borrow()));
        let others = busy.iter().filter(|(uuid, _)| !pools.contains_key(*uuid)).map(|(_, busy)| &busy.bytes);
        let mut taken = BTreeMap::<u32, u64>::new();
        for (rank, bytes) in made.chain(others.chain(growing.values()).cloned()).flatten() {
            let sum = taken.entry(rank).or_default();
            *sum = sum.saturating_add(bytes);
        }
        taken
    }

    /// The room of an engine.
    pub fn room_of(&self, rank: u32, taken: &BTreeMap<u32, u64>) -> Room {
        let (bytes, copies) = self
            .roster
            .engines
            .borrow()
            .get(&rank)
            .map_or((0, 0), |member| (member.join.bytes, self.roster.copies_of(&member.join)));
        Room { bytes, storage_bytes: taken.get(&rank).copied().unwrap_or_default(), copies }
    }

    /// Marks a pool as growing. The caller has asked [`unless_growing`](Self::unless_growing), and has not waited since.
    pub fn begin_growth(&self, pool: Uuid) {
        let before = self.growing.borrow_mut().insert(pool, BTreeMap::new());
        assert!(before.is_none(), "one task at a time grows pool {pool}");
    }

    /// Reserves bytes on engines, by rank, until the growth ends.
    pub fn reserve_for_growth(&self, pool: Uuid, bytes: BTreeMap<u32, u64>) {
        let before = self.growing.borrow_mut().insert(pool, bytes);
        assert!(before.is_some(), "pool {pool} is marked as growing before it reserves room");
    }

    pub fn end_growth(&self, pool: Uuid) {
        let before = self.growing.borrow_mut().remove(&pool);
        assert!(before.is_some(), "pool {pool} stays marked as growing until its task ends");
    }

    pub fn is_growing(&self, pool: Uuid) -> bool {
        self.growing.borrow().contains_key(&pool)
    }

    /// Refuses, for now, to change a pool that is growing.
    pub fn unless_growing(&self, pool: Uuid) -> Result<(), Refusal> {
        match self.is_growing(pool) {
            true => Err(Refusal::new(Status::TRY_AGAIN, "the pool is growing")),
            false => Ok(()),
        }
    }
}
