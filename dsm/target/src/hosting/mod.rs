//! The [`Host`] of an xstream's targets: one for the pools without a table, and the primaries of pools with their own redundancy.
//!
//! Each primary is a [`Target`] of its own, with one vpool, for one term. It shares the clock, the page cache and the limits of its
//! host. So a failover is what a restart is for other pools: nothing in memory is left of the term before.
//!
//! # Invariants
//!
//! * A term that has ended here never begins again.
//! * A primary serves only while its engine has a lease, and ends with the engine's incarnation.
//! * A primary has let go of its files before the next term, or a session of mirroring, gets them.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    rc::Rc,
};

use daos_dsm::{
    pool_map::TargetId,
    rpc::{
        hosting::{ENDED, HostOrder, Opening, VpoolName},
        marks::Mark,
        target::{Answer, Order},
    },
};
use daos_dsm_base::{
    refusal::Refusal,
    replication::mirroring::{Replicas, Replication},
};
use daos_xstream::{Bug, Clock, Env, Time, join_all, rpc::Status};
use uuid::Uuid;

use self::primary::{Closing, Primary};
use super::{Target, TargetUsage, health::marks};

mod backlog;
mod entry;
mod guest;
mod host;
mod inventory;
pub mod lease;
mod primary;
mod routing;

pub use entry::{HostSetup, Orders, StartHost, start};
pub(super) use guest::Guest;
pub use host::Host;

type Guests<E> = BTreeMap<(TargetId, Uuid), Rc<Target<E>>>;

/// What a host knows of its primaries.
struct Hosting<E: Env> {
    /// Until they have ended.
    primaries: RefCell<BTreeMap<VpoolName, Rc<Primary<E>>>>,
    /// Their targets, by the name that clients use and by pool.
    guests: RefCell<Guests<E>>,
    /// The last term of each vpool here, and whether it has ended in order.
    terms: RefCell<BTreeMap<VpoolName, (u64, bool)>>,
    /// When pools were closed while the engine did not know the time. Their replicas could not be fenced by it.
    closed_early: RefCell<BTreeMap<Uuid, Time>>,
    /// The counts of the primaries that have ended.
    past: Cell<TargetUsage>,
}

impl<E: Env> Default for Hosting<E> {
    fn default() -> Self {
        let (primaries, guests, terms, closed_early, past) = Default::default();
        Self { primaries, guests, terms, closed_early, past }
    }
}

fn ended() -> Refusal {
    Refusal::new(ENDED, "this xstream is not the vpool's primary in that term")
}

impl<E: Env> Hosting<E> {
    /// The targets of all primaries.
    pub fn guests(&self) -> Vec<Rc<Target<E>>> {
        self.guests.borrow().values().cloned().collect()
    }

    /// The first result of `find` for the targets of this name. There is one for each pool, at most.
    #[inline]
    pub fn find_named<T>(&self, id: TargetId, find: impl FnMut(&Rc<Target<E>>) -> Option<T>) -> Option<T> {
        let guests = self.guests.borrow();
        guests.range((id, Uuid::nil())..=(id, Uuid::max())).map(|(_, guest)| guest).find_map(find)
    }

    /// The counts of the primaries that have ended.
    pub fn past(&self) -> TargetUsage {
        self.past.get()
    }

    /// Has all primaries stop at once.
    pub fn abort_all(&self) {
        self.all().iter().for_each(|primary| primary.close(Closing::Aborted));
    }

    /// The same for those of one pool. Returns when they have ended.
    async fn abort_pool(&self, pool: Uuid) {
        let mut primaries = self.all();
        primaries.retain(|primary| primary.vpool.pool == pool);
        primaries.iter().for_each(|primary| primary.close(Closing::Aborted));
        join_all(primaries.iter().map(|primary| primary.until_ended())).await;
    }

    /// Has all primaries close in order, and returns when they have.
    pub async fn close_all(&self) {
        let all = self.all();
        all.iter().for_each(|primary| primary.close(Closing::InOrder));
        join_all(all.iter().map(|primary| primary.until_ended())).await;
    }

    /// For the end of a simulated process.
    pub fn clear(&self) {
        self.guests.take().values().for_each(|guest| guest.clear());
        self.primaries.take();
    }

    fn all(&self) -> Vec<Rc<Primary<E>>> {
        self.primaries.borrow().values().cloned().collect()
    }

    fn primary(&self, vpool: VpoolName) -> Option<Rc<Primary<E>>> {
        self.primaries.borrow().get(&vpool).cloned()
    }

    fn in_term(&self, vpool: VpoolName, term: u64) -> Result<Rc<Primary<E>>, Refusal> {
        self.primary(vpool).filter(|primary| primary.term == term).ok_or_else(ended)
    }

    fn insert(&self, primary: &Rc<Primary<E>>) {
        let before = self.primaries.borrow_mut().insert(primary.vpool, primary.clone());
        assert!(before.is_none(), "vpool {} has two primaries on one xstream", primary.vpool);
        self.guests.borrow_mut().insert((primary.target.id, primary.vpool.pool), primary.target.clone());
        let last = self.terms.borrow_mut().insert(primary.vpool, (primary.term, false));
        assert!(
            last.is_none_or(|(last, _)| last < primary.term) || primary.target.env.planted(Bug::ReopenedTerm),
            "term {} of vpool {} begins after it has ended",
            primary.term,
            primary.vpool
        );
    }

    fn remove(&self, primary: &Primary<E>, is_clean: bool) {
        self.primaries.borrow_mut().remove(&primary.vpool);
        self.guests.borrow_mut().remove(&(primary.target.id, primary.vpool.pool));
        // A later term may have been closed while this one was ending.
        let ended = (primary.term, is_clean);
        self.terms.borrow_mut().entry(primary.vpool).and_modify(|last| *last = ended.max(*last));
        self.past.set(self.past.get().and(&primary.target.usage()));
    }
}

impl<E: Env> Host<E> {
    /// The target of a vpool whose primary is on this xstream.
    pub fn hosted(&self, vpool: VpoolName) -> Option<Rc<Target<E>>> {
        self.hosting.primary(vpool).map(|primary| primary.target.clone())
    }

    /// The targets of all primaries on this xstream.
    pub fn all_hosted(&self) -> Vec<Rc<Target<E>>> {
        self.hosting.guests()
    }

    /// Returns when a replica has no primary here, so that a term or session of this number can have it. Refused if the primary is newer.
    pub async fn vacate(&self, vpool: VpoolName, number: u64) -> Result<(), Refusal> {
        while let Some(primary) = self.hosting.primary(vpool) {
            if primary.term >= number {
                return Err(ended());
            }
            primary.close(Closing::Aborted);
            primary.until_ended().await;
        }
        Ok(())
    }

    fn replicas(&self) -> Result<Rc<dyn Replicas>, Refusal> {
        let missing = || Refusal::new(Status::NO_SUCH_PROCEDURE, "this engine keeps no replicas of vpools");
        Ok(self.env.locals().get::<Replication>().ok_or_else(missing)?.replicas.clone())
    }

    /// Does what the leader says about a term of a vpool.
    async fn obey_as_host(
        self: &Rc<Self>,
        vpool: VpoolName,
        term: u64,
        order: HostOrder,
    ) -> Result<Answer, Refusal> {
        match order {
            HostOrder::Open(opening) => return self.open_primary(vpool, term, opening).await,
            HostOrder::Pass(order) => {
                let primary = match self.hosting.in_term(vpool, term) {
                    Err(_)
                        if self.env.planted(Bug::AbsentVpool) && matches!(*order, Order::Discard { .. }) =>
                    {
                        return Ok(Answer::Done);
                    }
                    primary => primary?,
                };
                return primary.obey(*order).await;
            }
            HostOrder::WithPolicy(order, policy) => {
                let answer = Box::pin(self.obey_as_host(vpool, term, *order)).await?;
                self.hosting.in_term(vpool, term).iter().for_each(|primary| primary.follow(policy));
                return Ok(answer);
            }
            HostOrder::Marked(order) => {
                let before = self.hosting.in_term(vpool, term);
                // The leader takes the mark for what the secondaries had that this list drops.
                let is_repeated = match (&*order, &before) {
                    (
                        HostOrder::Mirror(told)
                        | HostOrder::MirrorAndConsult(told, _)
                        | HostOrder::MirrorBesideFork(told, _),
                        Ok(primary),
                    ) => primary.knows(told),
                    _ => false,
                };
                let answer = Box::pin(self.obey_as_host(vpool, term, *order)).await?;
                let primary = before.or_else(|_| self.hosting.in_term(vpool, term)).ok();
                return Ok(match primary.and_then(|primary| primary.mark()).filter(|_| !is_repeated) {
                    Some(mark) => Answer::Marked(Box::new(answer), mark),
                    None => answer,
                });
            }
            HostOrder::Inspect { id, life } => return Box::pin(self.inspect(vpool, term, id, life)).await,
            HostOrder::Serve => self.hosting.in_term(vpool, term)?.serve().await?,
            HostOrder::Mirror(mirroring) => self.hosting.in_term(vpool, term)?.mirror(&mirroring, &[], false),
            HostOrder::MirrorAndConsult(mirroring, others) => {
                self.hosting.in_term(vpool, term)?.mirror(&mirroring, &others, false)
            }
            HostOrder::MirrorBesideFork(mirroring, others) => {
                self.hosting.in_term(vpool, term)?.mirror(&mirroring, &others, true)
            }
            HostOrder::Salvage(replica) => {
                if !self.hosting.in_term(vpool, term)?.salvage(&replica) {
                    return Ok(Answer::Unfinished);
                }
            }
            HostOrder::Revert(id) => {
                self.vacate(vpool, term).await?;
                if self.replicas()?.revert(vpool, term).await? {
                    return Box::pin(self.inspect(vpool, term, id, Uuid::nil())).await;
                }
            }
            HostOrder::Close { in_order } => return Ok(self.close_primary(vpool, term, in_order).await),
            HostOrder::Adopt(id) => {
                if id == self.target.id && self.target.pools.vpool(vpool.pool).is_ok() {
                    self.target.pool_vacate(vpool.pool).await?;
                }
                let _alone = self.target.closing.acquire().await;
                self.replicas()?.adopt(id, vpool).await?;
            }
            HostOrder::Remove => {
                let term = if self.env.planted(Bug::LateRemoval) { u64::MAX } else { term };
                if self.vacate(vpool, term).await.is_ok() {
                    self.replicas()?.remove(vpool, term).await?;
                }
            }
        }
        Ok(Answer::Done)
    }

    async fn inspect(
        &self,
        vpool: VpoolName,
        number: u64,
        id: TargetId,
        life: Uuid,
    ) -> Result<Answer, Refusal> {
        self.vacate(vpool, number).await?;
        let term = self.replicas()?.last_term(vpool, number).await?;
        let mark = Mark { term, ..marks::read_mark_of(&self.env, vpool.pool, id, &vpool.folder()).await? };
        Ok(Answer::Inspected { mark, has_run: self.lives.borrow().contains(&life) })
    }

    async fn open_primary(
        self: &Rc<Self>,
        vpool: VpoolName,
        term: u64,
        opening: Opening,
    ) -> Result<Answer, Refusal> {
        self.unless_closed_early(vpool.pool, term)?;
        // A repeated order finds the primary that the first one has made.
        let _ = self.vacate(vpool, term).await;
        let primary = match self.hosting.in_term(vpool, term) {
            Ok(primary) => primary,
            Err(refusal) => {
                let is_over = self.hosting.terms.borrow().get(&vpool).is_some_and(|(last, _)| *last >= term);
                if self.target.pools.stopping.get() || (is_over && !self.env.planted(Bug::ReopenedTerm)) {
                    return Err(refusal);
                }
                let primary = Primary::begin(self, self.replicas()?, vpool, term, opening);
                self.hosting.insert(&primary);
                primary
            }
        };
        primary.until_open().await.map(Answer::Resumed)
    }

    async fn close_primary(&self, vpool: VpoolName, term: u64, in_order: bool) -> Answer {
        if let Ok(primary) = self.hosting.in_term(vpool, term) {
            primary.close(if in_order { Closing::InOrder } else { Closing::Aborted });
            primary.until_ended().await;
        }
        // The order to open it may still be on its way.
        let mut terms = self.hosting.terms.borrow_mut();
        let last = terms.entry(vpool).or_default();
        *last = (*last).max((term, false));
        Answer::Closed { is_clean: *last == (term, true) }
    }

    /// Refuses a term that began before its pool was closed here, at the start of the engine. It would leave files of a destroyed pool.
    fn unless_closed_early(&self, pool: Uuid, term: u64) -> Result<(), Refusal> {
        let Some(closed) = self.hosting.closed_early.borrow().get(&pool).copied() else { return Ok(()) };
        let since_us = self.env.clock().now().since(closed).as_micros() as u64;
        match self.time_us() {
            0 => Err(Refusal::new(Status::TRY_AGAIN, "the engine is starting")),
            now_us if term < now_us.saturating_sub(since_us) => Err(ended()),
            _ => Ok(()),
        }
    }

    /// Lets go of all replicas of a pool that is being destroyed.
    async fn close_replicas(&self, pool: Uuid) {
        let Ok(replicas) = self.replicas() else { return };
        if self.time_us() == 0 {
            self.hosting.closed_early.borrow_mut().insert(pool, self.env.clock().now());
        }
        self.hosting.abort_pool(pool).await;
        // The numbers of a new pool begin with the time, and grow slower than that.
        replicas.close_pool(pool, self.time_us()).await;
        // One may have begun while the others ended. From now on none gets its replica.
        self.hosting.abort_pool(pool).await;
    }

    /// Gives a primary what another vpool says about a transaction of both.
    pub(crate) async fn obey_hosted_peer(&self, vpool: VpoolName, order: Order) -> Result<Answer, Refusal> {
        self.hosting.primary(vpool).ok_or_else(ended)?.obey_peer(order).await
    }
}
