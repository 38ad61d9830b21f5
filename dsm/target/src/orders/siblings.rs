//! A target's place in its pools, and the way from there to their other vpools.
//!
//! A primary is told the pool map when it opens and when the pool grows. It asks for a newer one when another vpool does not answer. So a
//! failover costs no message to the vpools that have nothing to do with it.

use std::{cell::Cell, rc::Rc, time::Duration};

use daos_dsm::{
    pool_map::{Target as PoolTarget, TargetState},
    rpc::{
        hosting::{ENDED, VpoolName},
        target::{Answer, Order, Question},
    },
};
use daos_dsm_base::refusal::Refusal;
use daos_xstream::{
    Address, Clock, CoreId, Either, Env, Mailbox, Time, race, rpc::Status, submit_to, sync::Semaphore,
    timeout,
};
use uuid::Uuid;

use crate::{Host, LOST, Peers, shared::Shared, vpool_table::VpoolTable};

/// How long another vpool may be silent before the map is asked for.
const SILENCE: Duration = Duration::from_millis(200);
/// The least time between two such questions.
const MAP_INTERVAL: Duration = Duration::from_millis(10);

/// The other vpools, as one target reaches them.
pub(crate) struct Siblings<E: Env> {
    env: E,
    shared: Rc<Shared<E>>,
    pools: Rc<VpoolTable<E>>,
    /// The target's vpool, if it is a primary.
    hosted: Option<VpoolName>,
    /// Addresses of the xstreams of this engine. Only a primary needs them.
    xstreams: Vec<Vec<Address>>,
    asking_for_map: Rc<Semaphore>,
    /// When it has begun to ask for the map last.
    asked_for_map: Cell<Time>,
}

impl<E: Env> Siblings<E> {
    pub fn new(
        env: &E,
        shared: &Rc<Shared<E>>,
        pools: &Rc<VpoolTable<E>>,
        hosted: Option<VpoolName>,
        xstreams: Vec<Vec<Address>>,
    ) -> Rc<Self> {
        Rc::new(Self {
            env: env.clone(),
            shared: shared.clone(),
            pools: pools.clone(),
            hosted,
            xstreams,
            asking_for_map: Semaphore::new(1),
            asked_for_map: Cell::default(),
        })
    }

    /// Whether the vpools are primaries, which move between engines.
    pub fn are_hosted(&self) -> bool {
        self.hosted.is_some()
    }

    /// The place of this target in the map of a pool.
    pub fn ordinal(&self, pool: Uuid) -> u32 {
        self.hosted.map_or_else(|| self.pools.first(pool) + self.env.core().0, |vpool| vpool.ordinal)
    }

    /// The index in this engine of the target at an ordinal, if it is here.
    pub fn index_here(&self, pool: Uuid, ordinal: u32) -> Option<u32> {
        let index = ordinal.checked_sub(self.pools.first(pool)).filter(|_| self.hosted.is_none());
        index.filter(|index| *index < self.env.mailbox().cores())
    }

    /// Whether the target at an ordinal stops only together with this one.
    pub fn is_here(&self, pool: Uuid, ordinal: u32) -> bool {
        ordinal == self.ordinal(pool) || self.index_here(pool, ordinal).is_some()
    }

    /// Whether a pool has targets on other engines, as far as this target knows.
    pub fn has_other_engines(&self, pool: Uuid) -> bool {
        self.hosted.is_some() || self.pools.mapped(pool, self.env.mailbox().cores()).is_ok()
    }

    /// Whether a pool has a target at an ordinal.
    pub fn has_target(&self, pool: Uuid, ordinal: u32) -> bool {
        self.is_here(pool, ordinal) || self.pools.mapped(pool, ordinal).is_ok()
    }

    /// Gives an order to a vpool that may have stopped without this one.
    pub async fn ask_far(&self, pool: Uuid, ordinal: u32, order: Order) -> Result<Answer, Refusal> {
        if self.pools.is_lost(pool, ordinal) {
            return Err(Refusal::new(Status::MEDIA_FAILED, LOST));
        }
        if let Some(own) = self.hosted {
            return self.ask_sibling(own, ordinal, order).await;
        }
        // Without the map this target does not know its own ordinal either.
        let target = self.pools.mapped(pool, ordinal)?;
        if let Some(index) = self.index_here(pool, ordinal) {
            return Peers::new(&self.env).ask_as_peer(index, order).await;
        }
        if target.state == TargetState::Down {
            return Err(Refusal::new(Status::TRY_AGAIN, format!("engine {} is not there", target.id.rank)));
        }
        let links = self.shared.links.borrow().clone();
        let Some(links) = links else {
            return Err(Refusal::new(Status::BAD_TARGET, "this engine is alone"));
        };
        let answer = links.ask_target(target.id, target.addresses.clone(), order);
        match race(self.pools.until_moved(pool, ordinal, &target), answer).await {
            Either::First(()) => {
                Err(Refusal::new(Status::TRY_AGAIN, format!("engine {} has gone away", target.id.rank)))
            }
            Either::Second(answer) => answer,
        }
    }

    /// Gives an order to another vpool of the pool, wherever its primary is.
    async fn ask_sibling(&self, own: VpoolName, ordinal: u32, order: Order) -> Result<Answer, Refusal> {
        let (pool, clock) = (own.pool, self.env.clock());
        let asked = self.pools.mapped(pool, ordinal)?;
        let moved = || Refusal::new(Status::TRY_AGAIN, format!("vpool {ordinal} has no primary just now"));
        let until_moved = async {
            while timeout(clock, clock.now() + SILENCE, self.pools.until_moved(pool, ordinal, &asked))
                .await
                .is_err()
            {
                self.refresh_map(own).await;
            }
        };
        if asked.state != TargetState::Down {
            match race(until_moved, self.send(VpoolName { pool, ordinal }, &asked, order)).await {
                Either::First(()) => {
                    self.shared
                        .links
                        .borrow()
                        .iter()
                        .for_each(|links| links.check_connection(&asked.addresses));
                    return Err(moved());
                }
                Either::Second(Err(refusal)) if refusal.status == ENDED => {}
                Either::Second(answer) => return answer,
            }
        }
        self.refresh_map(own).await;
        Err(moved())
    }

    async fn send(&self, vpool: VpoolName, at: &PoolTarget, order: Order) -> Result<Answer, Refusal> {
        let is_it = |own: &Vec<Address>| own.iter().any(|address| at.addresses.contains(address));
        if let Some(core) = self.xstreams.iter().position(is_it) {
            let answer = submit_to(&self.env, CoreId(core as u32), move |env: &E| {
                let env = env.clone();
                async move { Host::of(&env).await.obey_hosted_peer(vpool, order).await }
            });
            return answer.await?;
        }
        let links = self.shared.links.borrow().clone().ok_or(Status::BAD_TARGET)?;
        links.ask_vpool(vpool, at.addresses.clone(), order).await
    }

    /// Has the leader send what is new in the map. Trouble is left to the next attempt.
    async fn refresh_map(&self, vpool: VpoolName) {
        let clock = self.env.clock();
        let wanted = clock.now();
        let _alone = self.asking_for_map.acquire().await;
        if self.asked_for_map.get() > wanted {
            return;
        }
        clock.sleep_until(self.asked_for_map.get() + MAP_INTERVAL).await;
        self.asked_for_map.set(clock.now());
        let version = self.pools.map(vpool.pool).map_or(0, |map| map.version());
        let _ = self.shared.ask(Question::Map { vpool, version }).await;
    }
}
