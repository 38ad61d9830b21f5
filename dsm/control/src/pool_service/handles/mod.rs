//! Pool handles and container handles, from their opening to their eviction.
//!
//! ```text
//! administrators.rs  handles with which administrators back any container up
//! askers.rs       the vpools that have a handle
//! closes.rs       the closes that are not stored yet
//! closing.rs      container handles are revoked, discarded and removed
//! connections.rs  pool handles
//! eviction.rs     handles that nobody uses any more
//! open_modes.rs   exclusive handles, and those that evict others
//! opening.rs      container handles are opened, and told to targets
//! read_only.rs    pools that have no writers
//! resuming.rs     which closed handles a client may replace
//! revoking.rs     handles whose users have lost their permissions, or whose clients are blocked
//! ```

use std::rc::Rc;

use daos_dsm::{epochs::EpochState, rpc::control::ContainerKind};
use daos_dsm_base::{recent::Recent, refusal::Refusal};
use daos_types::Epoch;
use daos_xstream::{
    Clock, Env, PeerId,
    rpc::{Responder, Status},
    sync::Notify,
};
use uuid::Uuid;

use super::{
    admission::Admission, blocks::Blocks, command::Commands, credits::Recalls, leadership::Leadership,
    pools::Pools, state::PoolState, time_of_day::TimeOfDay,
};

mod administrators;
mod askers;
mod closes;
mod closing;
mod connections;
mod eviction;
mod open_modes;
mod opening;
mod read_only;
mod resuming;
mod revoking;

pub use askers::Askers;
pub use closes::Closes;
pub use connections::connect_request;

/// Opens, closes and evicts handles.
pub struct Handles<E: Env> {
    env: E,
    leadership: Rc<Leadership<E>>,
    time: Rc<TimeOfDay<E>>,
    pools: Rc<Pools<E>>,
    blocks: Rc<Blocks<E>>,
    admission: Rc<Admission<E>>,
    recalls: Rc<Recalls<E>>,
    commands: Rc<Commands<E>>,
    /// Told when a handle has lost its user, or could not be closed.
    lost: Notify,
    /// Container handles that were closed. A late repetition of their open must not bring them back.
    closed: Recent,
}

impl<E: Env> Handles<E> {
    pub fn new(
        env: &E,
        leadership: &Rc<Leadership<E>>,
        time: &Rc<TimeOfDay<E>>,
        (pools, blocks): (&Rc<Pools<E>>, &Rc<Blocks<E>>),
        admission: &Rc<Admission<E>>,
        recalls: &Rc<Recalls<E>>,
        commands: &Rc<Commands<E>>,
    ) -> Rc<Self> {
        Rc::new(Self {
            env: env.clone(),
            leadership: leadership.clone(),
            time: time.clone(),
            pools: pools.clone(),
            blocks: blocks.clone(),
            admission: admission.clone(),
            recalls: recalls.clone(),
            commands: commands.clone(),
            lost: Notify::new(),
            closed: Recent::default(),
        })
    }

    /// Refuses the UUID of a new pool handle of `pool` (or with `container` of a container handle there) that is in use
    /// for another handle, in this pool or in any other: a UUID alone says which handle is meant.
    fn unless_taken(&self, handle: Uuid, pool: Uuid, container: Option<Uuid>) -> Result<(), Refusal> {
        for other in self.pools.pools_with(handle) {
            let tables = other.tables.borrow();
            let here = other.uuid == pool;
            let pool_handle = tables.handles.contains_key(&handle) && !(here && container.is_none());
            let open_for = tables.container_of.get(&handle);
            let container_handle = open_for.is_some_and(|open_for| !(here && container == Some(*open_for)));
            if pool_handle || container_handle {
                return Err(Refusal::new(Status::EXISTS, "the UUID is in use for another handle"));
            }
        }
        Ok(())
    }

    /// Refuses a new handle for a peer that has gone. It would have no owner whose end evicts it.
    fn unless_gone(responder: &Responder<E>) -> Result<(), Refusal> {
        match responder.is_wanted() {
            true => Ok(()),
            false => Err(Refusal::new(Status::CANCELED, "the client's connection has ended")),
        }
    }

    /// Epochs as the handle sees them, once they are settled.
    pub async fn settled_state(
        &self,
        pool: &PoolState<E>,
        container: Uuid,
        handle: Uuid,
    ) -> Result<EpochState, Refusal> {
        // Taken first: what is told is settled then, and what comes later is not told.
        let state = self.epochs_of(pool, container, handle)?;
        pool.rdb.settled().await?;
        Ok(state)
    }

    /// Epochs as the handle sees them. Those of a timed container commit themselves.
    pub fn epochs_of(
        &self,
        pool: &PoolState<E>,
        container: Uuid,
        handle: Uuid,
    ) -> Result<EpochState, Refusal> {
        let mut tables = pool.tables.borrow_mut();
        let state = tables.container(container)?;
        let epochs = state.epochs.query(handle)?;
        if state.settings.kind == ContainerKind::Transactional {
            return Ok(epochs);
        }
        let (hce, lre) = (Epoch(self.time.epoch_now().0.saturating_sub(1)), state.ages.oldest());
        Ok(EpochState {
            hce,
            lhe: Epoch::MAX,
            lre,
            container_hce: hce,
            container_lre: lre,
            interrupted: false,
        })
    }

    /// A connection is gone: the handles that were used over it are unused from now on.
    pub fn peer_closed(&self, peer: PeerId) {
        let now = self.env.clock().now();
        for pool in self.pools.served().values() {
            pool.tables.borrow_mut().lose_peer(peer, now);
            // Its requests that wait for an epoch end.
            pool.committed.notify_all();
        }
        self.lost.notify_one();
    }

    /// Has the sweep look at all handles again.
    pub fn wake_sweep(&self) {
        self.lost.notify_one();
    }
}
