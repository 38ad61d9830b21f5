//! The vpools that a target has open, and the maps of their pools.

use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, BTreeSet},
    rc::Rc,
};

use daos_dsm::{
    pool_map::{PoolMap, PoolMapChanges, Target as PoolTarget},
    rpc::target::{Question, TransactShare},
};
use daos_dsm_base::{handle_canaries::STALE_DESTRUCTION, refusal::Refusal};
use daos_vos::{Container, Error, Pool};
use daos_xstream::{Bug, Env, Time, rpc::Status, sync::Notify};
use uuid::Uuid;

use super::{
    Gate, STOPPING, UseTable,
    health::scrub::Health,
    hooks::tending::Tended,
    object::settling::Settling,
    shared::Shared,
    space::{accounts::Accounts, aging::History, margin::SpaceMargin},
    transaction::Transactions,
};

/// One opening of a vpool.
pub(super) struct TargetPool<E: Env> {
    pub vpool: Pool<E>,
    pub map_version: Rc<Cell<u32>>,
    /// Ordinal of the engine's first target in the pool map.
    pub first: Cell<u32>,
    /// The map, if there are other engines.
    pub map: RefCell<Option<Rc<PoolMap>>>,
    /// Ranks of the engines whose shares are lost for good.
    pub lost: RefCell<Vec<u32>>,
    pub health: Rc<Health>,
    pub history: Rc<History>,
    pub accounts: Rc<RefCell<Accounts>>,
    pub settling: Rc<Settling>,
    pub margin: Rc<SpaceMargin>,
    pub users: Rc<dyn UseTable>,
    pub transactions: Rc<Transactions>,
    pub gate: Option<Rc<dyn Gate<E>>>,
    pub tended: Option<Tended>,
}

/// The vpools of one target, by pool.
pub(super) struct VpoolTable<E: Env> {
    pub env: E,
    shared: Rc<Shared<E>>,
    pub open: RefCell<BTreeMap<Uuid, TargetPool<E>>>,
    /// Pools that are being made or opened.
    pub opening: RefCell<BTreeSet<Uuid>>,
    /// Pools whose vpool was closed alone. It is not lost, and nobody answers for it.
    pub suspended: RefCell<BTreeSet<Uuid>>,
    /// All vpools are about to close.
    pub stopping: Cell<bool>,
    /// Told when the map of a pool is another one.
    pub maps_changed: Notify,
    /// Containers that were destroyed in this life of the engine, after their pools: what comes late must not bring them back.
    pub destroyed: RefCell<BTreeMap<(Uuid, Uuid), Destruction>>,
}

/// How far the destruction of a container has come on one target.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Destruction {
    /// Its transactions end, or its store is being removed.
    Begun,
    /// Its store was gone at this time. Another container may have its UUID since.
    Done(Time),
}

impl<E: Env> VpoolTable<E> {
    pub fn new(env: &E, shared: &Rc<Shared<E>>) -> Rc<Self> {
        Rc::new(Self {
            env: env.clone(),
            shared: shared.clone(),
            open: RefCell::default(),
            opening: RefCell::default(),
            suspended: RefCell::default(),
            stopping: Cell::default(),
            maps_changed: Notify::default(),
            destroyed: RefCell::default(),
        })
    }

    /// The pools that are open here.
    pub fn uuids(&self) -> Vec<Uuid> {
        self.open.borrow().keys().copied().collect()
    }

    /// The vpool of a pool.
    pub fn vpool(&self, pool: Uuid) -> Result<Pool<E>, Refusal> {
        let found = self.open.borrow().get(&pool).map(|pool| pool.vpool.clone());
        found.ok_or_else(|| self.absence(pool))
    }

    /// The transactions of a pool's vpool.
    pub fn transactions(&self, pool: Uuid) -> Result<Rc<Transactions>, Refusal> {
        let pool = if self.env.planted(Bug::SharedPromises) { self.uuids()[0] } else { pool };
        let found = self.open.borrow().get(&pool).map(|pool| pool.transactions.clone());
        found.ok_or_else(|| self.absence(pool))
    }

    /// The margin of a pool's vpool.
    pub fn margin(&self, pool: Uuid) -> Result<Rc<SpaceMargin>, Refusal> {
        let found = self.open.borrow().get(&pool).map(|pool| pool.margin.clone());
        found.ok_or_else(|| self.absence(pool))
    }

    /// Whether it takes part in a transaction.
    pub fn has_transactions(&self, pool: Uuid) -> bool {
        let own = self.transactions(pool);
        own.is_ok_and(|own| !own.leading.borrow().is_empty() || !own.promised.borrow().is_empty())
    }

    /// Why the target has no vpool of a pool.
    pub fn absence(&self, pool: Uuid) -> Refusal {
        if self.stopping.get() {
            Refusal::new(Status::SHUTTING_DOWN, STOPPING)
        } else if self.suspended.borrow().contains(&pool) {
            Refusal::new(Status::TRY_AGAIN, "the vpool is not served here at the moment")
        } else {
            Refusal::new(Status::NOT_FOUND, format!("this target holds no part of pool {pool}"))
        }
    }

    /// Whether an engine of several has no part of a pool that it should have: it serves when all its pools are open.
    pub fn has_lost(&self, pool: Uuid) -> bool {
        self.shared.links.borrow().is_some()
            && self.vpool(pool).is_err_and(|refusal| refusal.status == Status::NOT_FOUND)
    }

    /// Makes or opens a pool, unless that is under way: the order of a former leader may be.
    pub async fn one_at_a_time(
        &self,
        uuid: Uuid,
        work: impl Future<Output = Result<(), Refusal>>,
    ) -> Result<(), Refusal> {
        self.unless_opening(uuid)?;
        self.opening.borrow_mut().insert(uuid);
        let done = work.await;
        self.opening.borrow_mut().remove(&uuid);
        done
    }

    /// Refuses while [such work](Self::one_at_a_time) is under way for this pool.
    pub fn unless_opening(&self, uuid: Uuid) -> Result<(), Refusal> {
        match self.opening.borrow().contains(&uuid) {
            true => Err(Refusal::new(Status::TRY_AGAIN, "the pool is being made or opened")),
            false => Ok(()),
        }
    }

    /// The map of a pool, in a system of several engines, once the vpool is open and the services have sent it.
    pub fn map(&self, pool: Uuid) -> Option<Rc<PoolMap>> {
        self.open.borrow().get(&pool)?.map.borrow().clone()
    }

    /// Takes what is new in the map of a pool, and the ranks whose shares are lost.
    pub fn take_map(&self, pool: Uuid, changes: &PoolMapChanges, lost: Vec<u32>) -> Result<(), Refusal> {
        let pools = self.open.borrow();
        let pool = pools.get(&pool).ok_or_else(|| self.absence(pool))?;
        // What is lost stays so: the longer list is the newer one.
        if lost.len() > pool.lost.borrow().len() {
            *pool.lost.borrow_mut() = lost;
        }
        learn_map(&mut pool.map.borrow_mut(), changes)?;
        self.maps_changed.notify_all();
        Ok(())
    }

    /// Notes the version of the pool map, and where this engine's targets are in it.
    pub fn set_map_version(&self, pool: Uuid, version: u32, first: u32) {
        if let Some(pool) = self.open.borrow().get(&pool) {
            pool.map_version.set(pool.map_version.get().max(version));
            pool.first.set(first);
        }
    }

    /// Refuses while this target does not know its place. In a pool that grows, a client may hear of it first.
    pub fn check_mapped(&self, pool: Uuid) -> Result<(), Refusal> {
        match self.open.borrow().get(&pool).is_some_and(|pool| pool.map_version.get() == 0) {
            true => Err(Refusal::new(Status::TRY_AGAIN, "the target does not know the map of the pool yet")),
            false => Ok(()),
        }
    }

    /// The place of this engine's first target there.
    pub fn first(&self, pool: Uuid) -> u32 {
        self.open.borrow().get(&pool).map_or(0, |pool| pool.first.get())
    }

    /// Whether what a target had of a pool is lost for good.
    pub fn is_lost(&self, pool: Uuid, ordinal: u32) -> bool {
        let pools = self.open.borrow();
        let Some(pool) = pools.get(&pool) else { return false };
        let map = pool.map.borrow();
        let target = map.as_ref().and_then(|map| map.targets().get(ordinal as usize));
        target.is_some_and(|target| target.is_lost() || pool.lost.borrow().contains(&target.id.rank))
    }

    /// A target as the map of a pool has it.
    pub fn mapped(&self, pool: Uuid, ordinal: u32) -> Result<PoolTarget, Refusal> {
        let target = self.map(pool).and_then(|map| map.targets().get(ordinal as usize).cloned());
        target.ok_or_else(|| Refusal::new(Status::BAD_TARGET, "a part is for a target that is not there"))
    }

    /// Returns when the map of a pool has something else at an ordinal: whoever was asked there may never answer.
    pub async fn until_moved(&self, pool: Uuid, ordinal: u32, asked: &PoolTarget) {
        let is_there = |target: PoolTarget| target.changed == asked.changed;
        while self.mapped(pool, ordinal).is_ok_and(is_there) {
            self.maps_changed.notified().await;
        }
    }

    /// Forgets the destruction of a share's container, if one of the same UUID was made since.
    ///
    /// A participant gets no handle of the new container, so it has to ask.
    pub async fn check_destruction(&self, share: &TransactShare) -> Result<(), Refusal> {
        let TransactShare { pool, container, .. } = *share;
        let destruction = || self.destroyed.borrow().get(&(pool, container)).copied();
        let before = destruction();
        if !matches!(before, Some(Destruction::Done(_))) || self.env.has_defect(STALE_DESTRUCTION) {
            return Ok(());
        }
        match Box::pin(self.shared.ask(Question::Closed { pool, container, handles: Vec::new() })).await {
            Err(refusal) if refusal.status == Status::NOT_FOUND => Ok(()),
            // The sender would take another status for one about its own request.
            Err(refusal) => Err(Refusal::new(Status::TRY_AGAIN, refusal.message)),
            Ok(_) => {
                // The new container may be destroyed by now, too.
                if destruction() == before {
                    self.destroyed.borrow_mut().remove(&(pool, container));
                }
                Ok(())
            }
        }
    }

    /// The store of a container; this may be the first that the target hears of it.
    pub fn open_or_make(&self, vpool: &Pool<E>, share: &TransactShare) -> Result<Container<E>, Refusal> {
        let TransactShare { pool, container, .. } = *share;
        if self.destroyed.borrow().contains_key(&(pool, container)) {
            return Err(Refusal::new(Status::NOT_FOUND, "the container was destroyed"));
        }
        match vpool.container_open(container) {
            Err(Error::NotFound(_)) => {
                let _ = vpool.container_create(container)?;
                Ok(vpool.container_open(container)?)
            }
            opened => Ok(opened?),
        }
    }

    /// Forgives the failure of a change whose container is being destroyed. The destruction waits for the transaction's end.
    pub fn unless_destroyed(
        &self,
        share: &TransactShare,
        changed: Result<(), Refusal>,
    ) -> Result<(), Refusal> {
        if self.destroyed.borrow().contains_key(&(share.pool, share.container)) { Ok(()) } else { changed }
    }
}

/// Brings a map up to date. One that was sent earlier may come later, and changes nothing then.
fn learn_map(known: &mut Option<Rc<PoolMap>>, changes: &PoolMapChanges) -> Result<(), Refusal> {
    let learnt = match known {
        Some(known) if known.version() >= changes.version => return Ok(()),
        Some(known) => {
            let mut map = (**known).clone();
            map.apply(changes).map(|()| map)
        }
        None => PoolMap::from_changes(changes),
    };
    // Whoever has sent them sends the whole map next.
    let map = learnt.map_err(|error| Refusal::new(Status::STALE_MAP, error.to_string()))?;
    *known = Some(Rc::new(map));
    Ok(())
}
