//! The engines of a system, as the leader of its services knows them.

use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet},
    rc::Rc,
};

use daos_dsm::{
    pool_map::{NewTarget, PoolMap, TargetId},
    rpc::engine::Join,
};
use daos_dsm_base::{
    refusal::Refusal,
    replication::table::{Replica, Row, State},
};
use daos_xstream::{Env, Time, rpc::Status};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::{chronicle::Chronicle, engine_timeout::EngineTimeout, features::Features};
use crate::{
    pool_service::{PoolService, state::PoolState},
    system::register::Register,
};

/// An engine of the system.
pub struct Member {
    pub join: Join,
    /// Its pools are open.
    pub is_in: bool,
    /// When it has said last that it is there.
    pub heard: Time,
    /// When this incarnation began to join.
    pub joined: Time,
    /// The newest revocation that it knows.
    pub revoked_us: u64,
}

/// What an administrator wants of one engine.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Wish {
    /// It shall have nothing.
    pub is_drained: bool,
    /// It has a share of a pool that is [paused](super::pauses).
    pub is_stopped: bool,
    /// It is away, and nobody waits for its return.
    pub is_unawaited: bool,
}

/// The wishes that replicas have agreed on, by rank.
#[derive(Default)]
pub struct Wishes(RefCell<BTreeMap<u32, Wish>>);

impl Wishes {
    pub fn of(&self, rank: u32) -> Wish {
        self.0.borrow().get(&rank).copied().unwrap_or_default()
    }
}

/// The engines of these replicas, in order.
pub fn ranks<'a>(replicas: impl Iterator<Item = &'a Replica>) -> Vec<u32> {
    replicas.map(|replica| replica.engine).collect::<BTreeSet<u32>>().into_iter().collect()
}

/// The engines of the system: their incarnations, their history, and their desired state.
pub struct Roster<E: Env> {
    pub(super) service: Rc<PoolService<E>>,
    pub(super) register: Rc<Register<E>>,
    /// The engines that run, by rank.
    pub engines: RefCell<BTreeMap<u32, Member>>,
    /// The system goes on without them. True: they had said that they stop.
    pub gone: RefCell<BTreeMap<u32, bool>>,
    /// They and others do not reach each other, so they have to stay out.
    pub apart: RefCell<BTreeSet<u32>>,
    pub wishes: Wishes,
    pub chronicle: Chronicle<E>,
    pub features: Features<E>,
    pub timeout: EngineTimeout<E>,
}

impl<E: Env> Roster<E> {
    pub fn new(service: &Rc<PoolService<E>>, register: &Rc<Register<E>>) -> Rc<Self> {
        Rc::new(Self {
            service: service.clone(),
            register: register.clone(),
            engines: RefCell::default(),
            gone: RefCell::default(),
            apart: RefCell::default(),
            wishes: Wishes::default(),
            chronicle: Chronicle::new(service, register),
            features: Features::new(service, register),
            timeout: EngineTimeout::new(service),
        })
    }

    pub fn service(&self) -> &PoolService<E> {
        &self.service
    }

    /// Loads what is known of the engines, for a new leader.
    pub fn load(&self) -> Result<(), Refusal> {
        self.timeout.load()?;
        self.wishes.0.replace(self.register.wishes()?);
        self.service.reach.excluded.replace(self.register.excluded()?);
        self.chronicle.load()?;
        self.apart.replace(self.chronicle.last_heard_apart());
        self.chronicle.note_leader();
        Ok(())
    }

    pub fn check_known(&self, ranks: &[u32]) -> Result<(), Refusal> {
        let known = self.register.engines()?;
        match ranks.iter().find(|rank| !known.contains_key(*rank)) {
            Some(rank) => {
                let text = format!("the system has no engine {rank}; dmg system query lists them");
                Err(Refusal::new(Status::NOT_FOUND, text))
            }
            None => Ok(()),
        }
    }

    /// Whether an administrator has excluded an engine.
    pub fn is_excluded(&self, rank: u32) -> bool {
        self.service.reach.excluded.borrow().contains(&rank)
    }

    /// The targets that a new pool gets: those of all engines that are there.
    pub fn new_targets(&self) -> Vec<NewTarget> {
        let engines = self.engines.borrow();
        let of = |member: &Member| {
            let Join { rank, fault_domain, targets, .. } = &member.join;
            let target = |(index, addresses): (u32, &Vec<_>)| NewTarget {
                id: TargetId { rank: *rank, index },
                fault_domain: fault_domain.clone(),
                addresses: addresses.clone(),
            };
            (0u32..).zip(targets).map(target).collect::<Vec<_>>()
        };
        engines.values().filter(|member| member.is_in).flat_map(of).collect()
    }

    /// The targets that can take a share.
    pub fn undrained_targets(&self) -> Vec<NewTarget> {
        self.new_targets().into_iter().filter(|target| !self.wishes.of(target.id.rank).is_drained).collect()
    }

    /// The targets of these engines; of all that are there if none is named.
    pub fn targets_on(&self, ranks: &[u32]) -> Result<Vec<NewTarget>, Refusal> {
        let mut targets = self.undrained_targets();
        if let Some(missing) =
            ranks.iter().find(|rank| !targets.iter().any(|target| target.id.rank == **rank))
        {
            let text = format!("engine {missing} is not there, or is drained; see dmg system query");
            return Err(Refusal::new(Status::NOT_FOUND, text));
        }
        targets.retain(|target| ranks.is_empty() || ranks.contains(&target.id.rank));
        Ok(targets)
    }

    /// The `rd_fac` of a new pool on these targets, if none is named.
    pub fn usual_rd_fac(&self, on: &[NewTarget]) -> u8 {
        let engines = self.engines.borrow();
        on.iter()
            .filter_map(|target| Some(self.copies_of(&engines.get(&target.id.rank)?.join)))
            .max()
            .unwrap_or(0)
    }

    /// The `copies` of an engine's server file; at least 1 if the leader's file names none, and the system has a second engine.
    pub fn copies_of(&self, join: &Join) -> u8 {
        let chooses =
            self.service.leadership.config.system.as_ref().is_some_and(|system| system.chooses_copies);
        let stays = |(rank, storage): &(&u32, &Uuid)| !storage.is_nil() && !self.wishes.of(**rank).is_drained;
        let has_two = || self.register.engines().is_ok_and(|all| all.iter().filter(stays).nth(1).is_some());
        join.copies.max(u8::from(chooses && has_two()))
    }

    /// Whether one of these targets lies on drives.
    pub fn has_drives(&self, on: &[NewTarget]) -> bool {
        let engines = self.engines.borrow();
        let has_drives = |target: &NewTarget| {
            engines.get(&target.id.rank).is_some_and(|member| member.join.drive_faults.is_some())
        };
        on.iter().any(has_drives)
    }

    /// How an administrator gives one engine, or any, more space.
    pub fn how_to_enlarge(&self, rank: Option<u32>) -> &'static str {
        let engines = self.engines.borrow();
        let meant = || engines.values().filter(|member| rank.is_none_or(|rank| rank == member.join.rank));
        match [true, false]
            .map(|has_drives| meant().any(|member| member.join.drive_faults.is_some() == has_drives))
        {
            [true, false] => "use dmg storage add for a new drive or dmg storage grow for an enlarged one",
            [false, true] => "raise bdev_size (--size of a development engine)",
            _ => "use dmg storage add or grow (without drives, raise bdev_size)",
        }
    }

    /// Whether this incarnation of an engine has to stop. If the record cannot be read, it does not.
    pub fn has_to_stop(&self, rank: u32, life: Uuid) -> bool {
        self.register.stop(rank).is_ok_and(|stopped| stopped == Some(life))
    }

    /// The incarnation of an engine that runs.
    pub fn incarnation(&self, rank: u32) -> Option<Uuid> {
        self.engines.borrow().get(&rank).map(|member| member.join.life)
    }

    /// The engines of a pool that are not drained.
    pub fn own_engines(&self, pool: &PoolState<E>) -> Vec<u32> {
        let tables = pool.tables.borrow();
        let firsts = tables.map.targets().iter().filter(|target| target.id.index == 0);
        firsts.map(|target| target.id.rank).filter(|rank| !self.wishes.of(*rank).is_drained).collect()
    }

    /// The incarnation of an engine that has joined.
    pub fn life_of(&self, rank: u32) -> Option<Uuid> {
        self.engines.borrow().get(&rank).filter(|member| member.is_in).map(|member| member.join.life)
    }

    /// Whether an engine that has not joined may have a lease of the last leader.
    pub fn is_unknown(&self, rank: u32) -> bool {
        self.life_of(rank).is_none()
            && !self.service.reach.is_settled()
            && !self.gone.borrow().contains_key(&rank)
            && !self.register.is_removed(rank)
    }

    /// Whether an administrator has stopped the repairs of a pool.
    pub fn is_paused(&self, map: &PoolMap) -> bool {
        map.targets().iter().any(|target| target.id.index == 0 && self.wishes.of(target.id.rank).is_stopped)
            && self.paused_pools().ok().flatten().is_none_or(|list| list.contains(&map.pool()))
    }

    /// Whether a secondary's engine has restarted under a running primary. The planner or the next write drops it, and a resync follows.
    pub fn has_lost_session(&self, row: &Row, replica: &Replica) -> bool {
        replica.state == State::InSync
            && self.life_of(replica.engine).is_some_and(|life| life != replica.life)
            && row.primary().is_some_and(|primary| self.life_of(primary.engine) == Some(primary.life))
    }

    /// The engines that could serve a vpool now, and after its next write.
    pub fn available(&self, row: &Row) -> Vec<u32> {
        let is_sound = |replica: &&Replica| {
            replica.state.is_complete()
                && replica.state != State::Damaged
                && !self.has_lost_session(row, replica)
        };
        ranks(row.replicas.iter().filter(is_sound).filter(|replica| self.life_of(replica.engine).is_some()))
    }

    /// Changes what is wanted of an engine. The session settles it.
    pub fn wish(&self, rank: u32, change: impl FnOnce(Wish) -> Wish) -> Result<(), Refusal> {
        let before = self.wishes.of(rank);
        let wish = change(before);
        if wish != before {
            self.register.note_wish(rank, wish)?;
            self.wishes.0.borrow_mut().insert(rank, wish);
        }
        Ok(())
    }
}
