//! What one user's requests may hold while they wait.
//!
//! # Invariants
//!
//! * A request waits for a time, or for its turn, in its user's own place at the leader. That wait ends with its caller.
//! * An order that was sent keeps its user's place until it has ended. A caller that gives up early gains no further one.

use std::{pin::pin, time::Duration};

use daos_dsm::access::Capabilities;
use daos_dsm_base::{refusal::Refusal, user_places::UserPlaces, wait_canaries::UNLIMITED_WAITS};
use daos_dsm_target::check_awaited;
use daos_xstream::{
    Clock, Env,
    rpc::{BulkRoom, Responder, Status},
    sync::Permit,
    timeout,
};

use super::Admission;
use crate::pool_service::{Ask, state::PoolState};

/// Requests of one user that have slow orders at the targets.
const SLOW_ORDERS_MAX: usize = 4;
/// Management requests of one user who is no administrator. The endpoint gives that module all its places.
const MANAGEMENT_MAX: usize = 256;
/// The longest that a request waits. Its client asks again.
pub const WAIT_MAX: Duration = Duration::from_secs(30);
/// How often a request that waits checks that its caller still does.
const CALLER_CHECK: Duration = Duration::from_millis(250);

/// The places of all users.
#[derive(Default)]
pub(super) struct Waits {
    slow_orders: UserPlaces,
    management: UserPlaces,
}

impl<E: Env> Admission<E> {
    /// The right to give orders that may wait for a mount or an aggregation, for a request with a container handle.
    pub async fn slow_order_place(
        &self,
        ask: &Ask<E>,
        pool: &PoolState<E>,
    ) -> Result<Option<Permit>, Refusal> {
        if self.env.has_defect(UNLIMITED_WAITS) {
            return Ok(None);
        }
        let uid = pool.tables.borrow().container_ownership(ask.handle, Capabilities::NONE)?.1.identity.uid;
        let place = self.waits.slow_orders.of(uid, SLOW_ORDERS_MAX).acquire();
        self.while_awaited(ask, place).await.map(Some)
    }

    /// The right to hold a long answer in memory.
    pub async fn room_for_answer(&self, ask: &Ask<E>, bytes: u64) -> Result<BulkRoom, Refusal> {
        self.while_awaited(ask, ask.responder.bulk_room(bytes)).await
    }

    /// Waits for what earlier requests hold, as long as the caller does, and for [`WAIT_MAX`] at most.
    async fn while_awaited<T>(&self, ask: &Ask<E>, wanted: impl Future<Output = T>) -> Result<T, Refusal> {
        let (clock, mut wanted) = (self.env.clock(), pin!(wanted));
        let end = clock.now() + WAIT_MAX;
        while clock.now() < end {
            let waited = timeout(clock, clock.now() + CALLER_CHECK, wanted.as_mut()).await;
            check_awaited(&self.env, &ask.responder)?;
            if let Ok(got) = waited {
                return Ok(got);
            }
        }
        Err(Refusal::new(Status::TRY_AGAIN, "earlier requests of this user have not ended yet"))
    }

    /// The place of a management request. Engines and administrators need none.
    pub fn management_place(&self, responder: &Responder<E>) -> Result<Option<Permit>, Status> {
        let user = responder
            .credentials()
            .filter(|who| !who.is_engine && !self.leadership.is_administrator(who.uid));
        let Some(user) = user.filter(|_| !self.env.has_defect(UNLIMITED_WAITS)) else { return Ok(None) };
        self.waits.management.of(user.uid, MANAGEMENT_MAX).try_acquire().map(Some).ok_or(Status::BUSY)
    }
}
