//! The handles that a target knows: installing, revoking and forgetting them.

use std::{cell::RefCell, collections::BTreeMap, rc::Rc};

use daos_dsm::rpc::{
    allowances::QuotaKind,
    clients::ClientName,
    target::{Answer, CloseNumber, HandleInfo},
};
use daos_dsm_base::{
    handle_canaries::OVERTAKEN_ANSWER,
    refusal::{Refusal, reserved},
    reserved::is_reserved,
};
use daos_types::{Cookie, EpochRange};
use daos_vos::Error;
use daos_xstream::{
    Bug, Clock, Env,
    rpc::{Endpoint, Status},
};
use uuid::Uuid;

use super::revocations::Revocations;
use crate::{Handle, LOST, STOPPING, Target, shared::Shared, vpool_table::VpoolTable};

/// The handles of one target.
pub(crate) struct HandleTable<E: Env> {
    env: E,
    shared: Rc<Shared<E>>,
    pools: Rc<VpoolTable<E>>,
    known: RefCell<BTreeMap<Uuid, Rc<Handle<E>>>>,
    revoked: Revocations,
}

impl<E: Env> HandleTable<E> {
    pub fn new(env: &E, shared: &Rc<Shared<E>>, pools: &Rc<VpoolTable<E>>) -> Rc<Self> {
        Rc::new(Self {
            env: env.clone(),
            shared: shared.clone(),
            pools: pools.clone(),
            known: RefCell::default(),
            revoked: Revocations::default(),
        })
    }

    /// Keeps a new handle.
    fn insert(&self, handle: &Rc<Handle<E>>) {
        assert!(!self.is_revoked(handle.uuid), "a revoked handle has come back");
        let before = self.known.borrow_mut().insert(handle.uuid, handle.clone());
        assert!(before.is_none(), "a handle was replaced, and can no longer be revoked");
    }

    /// Whether a handle was closed, as far as that is remembered.
    pub fn is_revoked(&self, handle: Uuid) -> bool {
        self.revoked.has(handle) && !self.env.has_defect(OVERTAKEN_ANSWER)
    }

    /// Whether the connection that has used a handle last is still there.
    pub fn is_in_use(&self, handle: Uuid) -> bool {
        let user = self.get(handle).and_then(|known| known.user.get());
        user.zip(Endpoint::of(&self.env)).is_some_and(|(peer, endpoint)| endpoint.is_connected(peer))
    }

    /// Those of `handles` that the target remembers as revoked.
    pub fn revoked_among(&self, mut handles: Vec<Uuid>) -> Vec<Uuid> {
        handles.retain(|handle| self.is_revoked(*handle));
        handles
    }

    /// The revoked handles whose closes may be incomplete.
    pub fn unfinished_closes(&self) -> Answer {
        self.revoked.unfinished()
    }

    pub fn count(&self) -> usize {
        self.known.borrow().len()
    }

    /// For the end of a simulated process.
    pub fn clear(&self) {
        self.known.take();
    }

    /// The handle, if the target knows it.
    pub fn get(&self, handle: Uuid) -> Option<Rc<Handle<E>>> {
        self.known.borrow().get(&handle).cloned()
    }

    /// Refuses a handle from now on.
    pub fn revoke(&self, handle: Uuid, close: Option<CloseNumber>) {
        if let Some(known) = self.known.borrow_mut().remove(&handle) {
            let stopping = self.pools.stopping.get();
            known.revoke(if stopping { Status::SHUTTING_DOWN } else { Status::BAD_HANDLE });
        }
        self.revoked.note(handle, close);
        self.shared.revocations.update(|count| count + 1);
    }

    /// Forgets a handle. It is asked for again if somebody uses it.
    pub fn set_aside(&self, handle: &Uuid) {
        if let Some(known) = self.known.borrow_mut().remove(handle) {
            known.revoke(Status::TRY_AGAIN);
        }
    }

    pub fn matching(&self, wanted: impl Fn(&Handle<E>) -> bool) -> Vec<Uuid> {
        let handles = self.known.borrow();
        handles.iter().filter(|(_, handle)| wanted(handle)).map(|(uuid, _)| *uuid).collect()
    }

    /// What has arrived until now and waits is not written without being asked for again.
    pub fn note_discarded(&self, container: (Uuid, Uuid), cookie: Cookie, range: EpochRange) {
        let now = self.env.clock().now();
        for handle in self.known.borrow().values() {
            if (handle.pool, handle.container_uuid) == container && handle.cookie == cookie {
                handle.note_discarded(now, range);
            }
        }
    }

    /// Frees the blocks of a pool's staged extents. Returns whether there were any.
    pub fn drop_staged(&self, pool: Uuid) -> bool {
        let handles = self.known.borrow();
        handles.values().filter(|handle| handle.pool == pool && handle.staging.clear()).count() > 0
    }
}

impl<E: Env> Target<E> {
    /// [`install`](Self::install) for a handle whose client the service may have named.
    pub(crate) fn install_of(
        &self,
        info: &HandleInfo,
        client: Option<ClientName>,
    ) -> Result<Rc<Handle<E>>, Refusal> {
        self.install(info).inspect(|handle| self.shared.meters.name(&handle.meter, client))
    }

    /// Keeps a handle that the service tells of, or changes what is known of it. The container's store is made if this is
    /// the first that the target hears of the container.
    pub(crate) fn install(&self, info: &HandleInfo) -> Result<Rc<Handle<E>>, Refusal> {
        if self.pools.stopping.get() {
            return Err(Refusal::new(Status::SHUTTING_DOWN, STOPPING));
        }
        self.lease.check_serves()?;
        if self.handles.is_revoked(info.handle) {
            return Err(Refusal::new(Status::BAD_HANDLE, "the handle was closed"));
        }
        if is_reserved(info.container) {
            return Err(reserved());
        }
        if let Some(handle) = self.handles.get(info.handle) {
            if (handle.pool, handle.container_uuid) != (info.pool, info.container) {
                return Err(Refusal::new(Status::EXISTS, "the handle is open for another container"));
            }
            handle.learn(info);
            return Ok(handle);
        }
        if self.pools.has_lost(info.pool) {
            return Err(Refusal::new(Status::MEDIA_FAILED, LOST));
        }
        let (vpool, transactions) = (self.pools.vpool(info.pool)?, self.pools.transactions(info.pool)?);
        transactions.check_serving()?;
        // One of the same UUID may have been made since.
        self.pools.destroyed.borrow_mut().remove(&(info.pool, info.container));
        let container = match vpool.container_open(info.container) {
            Err(Error::NotFound(_)) => {
                let _ = vpool.container_create(info.container)?;
                vpool.container_open(info.container)?
            }
            result => result?,
        };
        let shared = self
            .pools
            .open
            .borrow()
            .get(&info.pool)
            .map(|pool| (pool.settling.clone(), pool.map_version.clone()));
        let (settling, map_version) = shared.unwrap_or_default();
        let quota = if self.env.planted(Bug::ForgottenLimit) { QuotaKind::None } else { info.quota };
        let allowance = self.allowances.of((info.pool, info.container), quota);
        let meter =
            self.shared.meters.of(info.handle, info.uid, (info.pool, info.container), self.env.clock().now());
        let handle = Rc::new(Handle::new(
            info,
            container,
            (self.shared.traffic.clone(), meter, self.shared.shares.tenant_of(info)),
            (settling, transactions, self.pools.table(info.pool)?),
            map_version,
            (allowance, self.pools.margin(info.pool)?),
        ));
        self.handles.insert(&handle);
        self.uses.handle_installed(&handle);
        Ok(handle)
    }
}
