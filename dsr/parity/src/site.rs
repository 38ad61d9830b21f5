//! What one xstream has of the erasure code, and its way to the holders of columns.
//!
//! # Invariant
//!
//! * An errand is tried once, unless its cells are damaged in transit. Its caller has another way: parity, the block tier, or the next round.

use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet},
    pin::Pin,
    rc::{Rc, Weak},
    time::Duration,
};

use daos_dsm::{
    pool_map::{PoolMap, TargetId},
    rpc::{control, transit},
};
use daos_dsm_base::refusal::Refusal;
use daos_dsm_target::{Host, Target, Tender, Tending};
use daos_vos::{Error, Pool};
use daos_xstream::{
    Access, Class, Clock, CoreId, Either, Env, IoBuffer, PeerId, RemoteBuffer, Spawn, Time, race,
    rpc::{Call, Endpoint, Opcode, RpcError, Status, module},
    submit_to,
    sync::Notify,
    timeout,
};
use uuid::Uuid;
use zerocopy::{FromZeros, IntoBytes};

use crate::{
    holders::{Holders, Scope, Standing},
    region::Column,
    shelf::{ERRAND, Errand, Shelf, Step},
    tier::Tier,
    watch,
};

/// How long a holder may take that the leader calls there.
const ATTEMPT: Duration = Duration::from_secs(5);
/// A holder has failed if the cells of one errand arrive damaged so often.
const DAMAGED_MAX: u32 = 4;
/// How long others are preferred to a holder that has failed.
const SHUNNED_FOR: Duration = Duration::from_secs(3);
/// How often it is looked whether the target serves.
const SERVICE_INTERVAL: Duration = Duration::from_millis(50);

/// What an engine is.
#[derive(Clone, Copy, Debug)]
pub struct SiteConfig {
    /// Its rank.
    pub rank: u32,
    /// Identity of its storage.
    pub storage: Uuid,
}

/// Has an xstream hold cells, and encode for its primaries. To be called before the services start.
pub fn start<E: Env>(endpoint: &Endpoint<E>, config: SiteConfig) {
    let (env, endpoint) = (endpoint.env(), endpoint.clone());
    let shelf = Shelf::new(env, config.storage);
    endpoint.register(Rc::new(shelf.clone()));
    let (holders, changed, has_news, scopes, shunned, tiers) = Default::default();
    let site = Rc::new(Site { endpoint, config, shelf, holders, changed, has_news, scopes, shunned, tiers });
    env.locals().insert(site.clone());
    env.locals().insert(Rc::new(Tending::<E>(site.clone())));
    if env.core() == CoreId(0) {
        env.scheduler().spawn(Class::Service, "watch holders", watch::run(site));
    }
}

pub struct Site<E: Env> {
    pub endpoint: Endpoint<E>,
    pub config: SiteConfig,
    pub shelf: Shelf<E>,
    holders: RefCell<Rc<Holders>>,
    changed: Notify,
    /// On the first xstream: the leader is to be asked now.
    pub has_news: Notify,
    /// The list as each pool sees it. Its vpools share that.
    scopes: RefCell<BTreeMap<(Uuid, u8), Rc<Scope>>>,
    /// Until when, by rank.
    shunned: RefCell<BTreeMap<u32, Time>>,
    tiers: RefCell<Vec<Weak<Tier<E>>>>,
}

impl<E: Env> Tender<E> for Site<E> {
    fn tend(
        self: Rc<Self>,
        target: Rc<Target<E>>,
        vpool: &Pool<E>,
    ) -> Result<Pin<Box<dyn Future<Output = ()>>>, Error> {
        let Some(tier) = Tier::open(&self, target, vpool)? else { return Ok(Box::pin(async {})) };
        self.tiers.borrow_mut().push(Rc::downgrade(&tier));
        Ok(Box::pin(async move {
            // The list is wanted for the first write, and the count of its cells as soon as it serves.
            self.wake_watch().await;
            self.until(|holders| !holders.edition.is_nil()).await;
            tier.in_service().await;
            self.wake_watch().await;
            let _ = race(tier.keep_repairing(), race(tier.keep_encoding(), tier.keep_trimming())).await;
        }))
    }
}

impl<E: Env> Site<E> {
    pub fn env(&self) -> &E {
        self.endpoint.env()
    }

    pub fn now(&self) -> Time {
        self.env().clock().now()
    }

    pub async fn sleep(&self, time: Duration) {
        self.env().clock().sleep_until(self.now() + time).await;
    }

    /// Lets others run if this task has had its slice.
    pub async fn give_way(&self) {
        if self.env().scheduler().should_yield() {
            self.env().scheduler().yield_now().await;
        }
    }

    /// Returns when a target serves.
    pub async fn until_serving(&self, target: &Target<E>) {
        while !target.is_in_service() {
            self.sleep(SERVICE_INTERVAL).await;
        }
    }

    /// Returns the host of the xstream when the engine serves.
    pub async fn in_service(&self) -> Rc<Host<E>> {
        let host = Host::of(self.env()).await;
        self.until_serving(host.target()).await;
        host
    }

    async fn wake_watch(&self) {
        let wake = |env: &E| {
            env.locals().get::<Self>().inspect(|site| site.has_news.notify_one());
            std::future::ready(())
        };
        let _ = submit_to(self.env(), CoreId(0), wake).await;
    }

    /// The list as a pool sees it that has this map, and so many copies.
    pub fn scope(&self, pool: Uuid, map: Option<&PoolMap>, copies: u8) -> Rc<Scope> {
        let (targets, mut scopes) = (map.map_or(&[][..], PoolMap::targets), self.scopes.borrow_mut());
        // A map only grows.
        let is_it = |scope: &&Rc<Scope>| scope.vpools == targets.len();
        if let Some(scope) = scopes.get(&(pool, copies)).filter(is_it) {
            return scope.clone();
        }
        let firsts = targets.iter().filter(|target| target.id.index == 0);
        let engines = firsts.map(|target| target.id.rank).collect();
        let mut scope = Scope::new(&self.holders(), engines, targets.len(), copies);
        scope.is_stopped &= self.holders().paused.as_ref().is_none_or(|paused| paused.contains(&pool));
        let scope = Rc::new(scope);
        scopes.insert((pool, copies), scope.clone());
        scope
    }

    /// Those of the pools that are open.
    pub fn tiers(&self) -> Vec<Rc<Tier<E>>> {
        self.tiers.borrow_mut().retain(|tier| tier.strong_count() > 0);
        let tiers: Vec<_> = self.tiers.borrow().iter().filter_map(Weak::upgrade).collect();
        let pools: BTreeSet<Uuid> = tiers.iter().map(|tier| tier.vpool.uuid()).collect();
        self.scopes.borrow_mut().retain(|(pool, _), _| pools.contains(pool));
        tiers
    }

    pub fn holders(&self) -> Rc<Holders> {
        self.holders.borrow().clone()
    }

    pub fn set_holders(&self, holders: Holders) {
        self.holders.replace(Rc::new(holders));
        self.scopes.take();
        self.changed.notify_all();
    }

    /// Returns when the list of holders is so.
    pub async fn until(&self, is_so: impl Fn(&Holders) -> bool) {
        while !is_so(&self.holders()) {
            self.changed.notified().await;
        }
    }

    /// Whether a holder has failed a moment ago.
    pub fn is_shunned(&self, rank: u32) -> bool {
        self.shunned.borrow().get(&rank).is_some_and(|until| self.now() < *until)
    }

    /// Has the holder of a column do something, with a buffer of the step's bytes.
    pub async fn send(
        &self,
        (pool, owner): (Uuid, TargetId),
        column: Column,
        step: Step,
        cells: IoBuffer,
    ) -> Result<IoBuffer, Refusal> {
        let errand = Errand { pool, owner: (owner.rank, owner.index), column, step };
        let done = async {
            if self.shelf.has(&column) {
                return self.shelf.run(&errand, cells).await;
            }
            self.call(&errand, cells).await.map_err(|error| match error {
                RpcError::Refused { status, .. } => Refusal::new(status, error.to_string()),
                error => Refusal::new(Status::TRY_AGAIN, error.to_string()),
            })
        };
        let gone = self.until(|holders| holders.standing(&column) != Standing::There);
        let refusal = match timeout(self.env().clock(), self.now() + ATTEMPT, race(gone, done)).await {
            Ok(Either::Second(Ok(cells))) => return Ok(cells),
            Ok(Either::First(())) => return Err(Refusal::new(Status::TRY_AGAIN, "the holder is away")),
            // Its other columns have to be looked at all the more.
            Ok(Either::Second(Err(refusal))) if refusal.status == Status::NOT_FOUND => return Err(refusal),
            Ok(Either::Second(Err(refusal))) => refusal,
            Err(_) => Refusal::new(Status::TRY_AGAIN, "it does not answer"),
        };
        if !self.is_shunned(column.rank) {
            tracing::warn!(
                rank = column.rank,
                error = refusal.message,
                "a holder of cells fails; others are used"
            );
        }
        self.shunned.borrow_mut().insert(column.rank, self.now() + SHUNNED_FOR);
        Err(refusal)
    }

    /// Sends an errand, and again while its cells are damaged in transit.
    async fn call(&self, errand: &Errand, mut cells: IoBuffer) -> Result<IoBuffer, RpcError> {
        let (peer, body) = (self.connect(errand.column.rank, errand.owner.1).await?, control::encode(errand));
        // It ends before the attempt does, so that a dead connection is given up.
        let call =
            Call { opcode: Opcode::new(module::CELL, ERRAND), timeout: ATTEMPT * 9 / 10, ..Call::default() };
        let (access, checksum) = match errand.step {
            Step::Read(_) => (Access::Write, transit::Checksum::default()),
            _ => (Access::Read, transit::checksum(cells.as_slice())),
        };
        for _ in 0..DAMAGED_MAX {
            let reply = if cells.is_empty() {
                self.endpoint
                    .call(peer, &call, &[RemoteBuffer::new_zeroed().as_bytes(), &checksum, &body])
                    .await
            } else {
                let (exposed, remote) =
                    self.endpoint.expose(peer, cells, access).map_err(|(_, error)| error)?;
                let reply = self.endpoint.call(peer, &call, &[remote.as_bytes(), &checksum, &body]).await;
                cells = self.endpoint.withdraw(exposed, reply.is_ok());
                reply
            };
            match reply {
                Ok(reply) => {
                    let is_intact = |sent| transit::is_intact(self.env(), cells.as_slice(), sent);
                    if access == Access::Read || reply.body().try_into().is_ok_and(is_intact) {
                        return Ok(cells);
                    }
                }
                Err(RpcError::Refused { status: Status::BAD_CHECKSUM, .. }) => {}
                Err(error @ RpcError::Refused { .. }) => return Err(error),
                Err(error) => {
                    self.endpoint.disconnect(peer);
                    return Err(error);
                }
            }
        }
        Err(RpcError::Refused {
            status: transit::DAMAGED,
            map_version: 0,
            message: transit::DAMAGED_TEXT.to_owned(),
        })
    }

    /// Reaches the xstream of an engine that has a vpool's number, or what is left of that. So all its primaries reach the same shelf.
    async fn connect(&self, rank: u32, index: u32) -> Result<PeerId, RpcError> {
        let (holders, mut last) = (self.holders(), RpcError::TimedOut);
        let targets = holders.all.get(&rank).map_or(&[][..], |holder| &holder.targets);
        for address in targets.get(index as usize % targets.len().max(1)).into_iter().flatten() {
            match self.endpoint.connect(address).await {
                Ok(peer) => return Ok(peer),
                Err(error) => last = error,
            }
        }
        Err(last)
    }
}
