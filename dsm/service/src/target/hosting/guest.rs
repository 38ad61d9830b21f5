//! What the target of a primary does in another way than the target of an xstream.
//!
//! It is told the pool map when it opens and when the pool grows. It asks for a newer one when another vpool does not answer. So a
//! failover costs no message to the vpools that have nothing to do with it.

use std::{cell::Cell, rc::Rc, time::Duration};

use daos_dsm::{
    pool_map::{Target as PoolTarget, TargetId, TargetState},
    rpc::{
        hosting::{ENDED, Opening, VpoolName},
        target::{Answer, Order, Question},
    },
};
use daos_xstream::{
    Address, Clock, CoreId, Either, Env, Time, race, rpc::Status, submit_to, sync::Semaphore, timeout,
};
use uuid::Uuid;

use super::backlog::Backlog;
use crate::{refusal::Refusal, target::Target};

/// How long another vpool may be silent before the map is asked for.
const SILENCE: Duration = Duration::from_millis(200);
/// The least time between two such questions.
const MAP_INTERVAL: Duration = Duration::from_millis(10);

/// What makes a target that of a primary.
pub(in crate::target) struct Guest {
    pub vpool: VpoolName,
    term: u64,
    /// Addresses of the xstreams of this engine.
    siblings: Vec<Vec<Address>>,
    rd_fac: Cell<u8>,
    takes_requests: Cell<bool>,
    /// It is closing. Its responders know this flag.
    pub is_withdrawn: Rc<Cell<bool>>,
    pub(super) backlog: Backlog,
    asking_for_map: Rc<Semaphore>,
    /// When it has begun to ask for the map last.
    asked_for_map: Cell<Time>,
}

impl Guest {
    /// Whether clients are served.
    #[inline]
    pub fn takes_requests(&self) -> bool {
        self.takes_requests.get()
    }
}

impl<E: Env> Target<E> {
    /// The target of a new primary. It has no lease yet.
    pub(super) fn new_guest(&self, vpool: VpoolName, term: u64, opening: &Opening) -> Rc<Self> {
        let guest = Guest {
            vpool,
            term,
            siblings: opening.siblings.clone(),
            rd_fac: Cell::new(opening.rd_fac),
            takes_requests: Cell::new(false),
            is_withdrawn: Rc::default(),
            backlog: Backlog::default(),
            asking_for_map: Semaphore::new(1),
            asked_for_map: Cell::default(),
        };
        let target = Self::new(&self.env, opening.id, self.shared.clone(), Some(guest));
        target.links.replace(self.links.borrow().clone());
        target.lease.set(Time(0));
        target
    }

    /// Its name in pool maps. That of a primary stays the same on every engine.
    pub fn id(&self) -> TargetId {
        self.id
    }

    /// Its vpool and term, if this is the target of a primary.
    pub fn term(&self) -> Option<(VpoolName, u64)> {
        self.guest.as_ref().map(|guest| (guest.vpool, guest.term))
    }

    /// The `rd_fac` of its pool or its level, if this is the target of a primary.
    pub fn rd_fac(&self) -> Option<u8> {
        self.guest.as_ref().map(|guest| guest.rd_fac.get().max(self.id.level()))
    }

    pub(super) fn set_rd_fac(&self, rd_fac: u8) {
        self.guest.iter().for_each(|guest| guest.rd_fac.set(rd_fac));
    }

    pub(super) fn begin_serving(&self, host: &Self) {
        self.lease.set(host.lease.get());
        self.serves.set(true);
        self.guest.iter().for_each(|guest| guest.takes_requests.set(true));
    }

    pub(super) fn stop_taking_requests(&self) {
        self.guest.iter().for_each(|guest| guest.takes_requests.set(false));
    }

    pub(super) fn withdraw(&self) {
        self.guest.iter().for_each(|guest| guest.is_withdrawn.set(true));
        self.serves.set(false);
        self.end_lease();
    }

    /// Whether it takes part in a transaction.
    pub(super) fn has_transactions(&self, pool: Uuid) -> bool {
        let own = self.transactions(pool);
        own.is_ok_and(|own| !own.leading.borrow().is_empty() || !own.promised.borrow().is_empty())
    }

    /// Gives an order to another vpool of the pool, wherever its primary is.
    pub(in crate::target) async fn ask_sibling(
        &self,
        guest: &Guest,
        ordinal: u32,
        order: Order,
    ) -> Result<Answer, Refusal> {
        let (pool, clock) = (guest.vpool.pool, self.env.clock());
        let asked = self.mapped(pool, ordinal)?;
        let moved = || Refusal::new(Status::TRY_AGAIN, format!("vpool {ordinal} has no primary just now"));
        let until_moved = async {
            while timeout(clock, clock.now() + SILENCE, self.until_moved(pool, ordinal, &asked))
                .await
                .is_err()
            {
                self.refresh_map(guest).await;
            }
        };
        if asked.state != TargetState::Down {
            match race(until_moved, self.send(guest, VpoolName { pool, ordinal }, &asked, order)).await {
                Either::First(()) => {
                    self.links.borrow().iter().for_each(|links| links.check_connection(&asked.addresses));
                    return Err(moved());
                }
                Either::Second(Err(refusal)) if refusal.status == ENDED => {}
                Either::Second(answer) => return answer,
            }
        }
        self.refresh_map(guest).await;
        Err(moved())
    }

    async fn send(
        &self,
        guest: &Guest,
        vpool: VpoolName,
        at: &PoolTarget,
        order: Order,
    ) -> Result<Answer, Refusal> {
        let is_it = |own: &Vec<Address>| own.iter().any(|address| at.addresses.contains(address));
        if let Some(core) = guest.siblings.iter().position(is_it) {
            let answer = submit_to(&self.env, CoreId(core as u32), move |env: &E| {
                let env = env.clone();
                async move { Self::of(&env).await.obey_hosted_peer(vpool, order).await }
            });
            return answer.await?;
        }
        let links = self.links.borrow().clone().ok_or(Status::BAD_TARGET)?;
        links.ask_vpool(vpool, at.addresses.clone(), order).await
    }

    /// Has the leader send what is new in the map. Trouble is left to the next attempt.
    async fn refresh_map(&self, guest: &Guest) {
        let (clock, vpool) = (self.env.clock(), guest.vpool);
        let wanted = clock.now();
        let _alone = guest.asking_for_map.acquire().await;
        if guest.asked_for_map.get() > wanted {
            return;
        }
        clock.sleep_until(guest.asked_for_map.get() + MAP_INTERVAL).await;
        guest.asked_for_map.set(clock.now());
        let version = self.map(vpool.pool).map_or(0, |map| map.version());
        let _ = self.ask(Question::Map { vpool, version }).await;
    }
}
