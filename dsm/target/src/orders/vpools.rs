//! Orders about a vpool as a whole: its pool map, its mark, and when it may be vacated.

use daos_dsm::{pool_map::PoolMapChanges, rpc::target::Answer};
use daos_dsm_base::refusal::Refusal;
use daos_xstream::{Env, rpc::Status};
use uuid::Uuid;

use crate::Target;

impl<E: Env> Target<E> {
    /// Vacates a vpool, unless it holds keys that its next opening would not hold again.
    pub(super) async fn vacate_unless_busy(&self, pool: Uuid) -> Result<(), Refusal> {
        if self.pools.transactions(pool).is_ok_and(|own| !own.unpromised.borrow().is_empty()) {
            return Err(Refusal::new(Status::TRY_AGAIN, "a transaction without promises is under way"));
        }
        self.pool_vacate(pool).await
    }

    /// Takes the version of a pool map, the ordinal of this engine's `first` target, and what has changed in the map.
    pub(super) async fn update_map(
        &self,
        pool: Uuid,
        (version, first): (u32, u32),
        map: Option<PoolMapChanges>,
        lost: Vec<u32>,
    ) -> Result<(), Refusal> {
        if let Some(changes) = map {
            self.pools.take_map(pool, &changes, lost)?;
        }
        self.pools.set_map_version(pool, version, first);
        // An engine has its vpools recover before it serves. One that has opened later needed only the map.
        if self.lease.serves.get() && self.pools.vpool(pool).is_ok() {
            self.decisions.recover(pool).await?;
        }
        Ok(())
    }

    /// Answers with the mark of a vpool.
    pub(super) async fn report_mark(&self, pool: Uuid) -> Result<Answer, Refusal> {
        Ok(Answer::Marked(Box::new(Answer::Done), Box::pin(self.mark(pool)).await?))
    }
}
