//! The mark of a container whose owner or label a stranger has chosen. Such a container is no home.
//!
//! A stranger is a user other than the owner, root and the administrators.
//!
//! # Invariants
//!
//! * The mark is stored in the batch of its command.
//! * It ends only when somebody who is no stranger names the owner.

use daos_dsm_base::refusal::Refusal;
use daos_dsm_rdb::{Batch, Table};
use daos_xstream::Env;
use uuid::Uuid;

use super::{Command, applying::Commands};
use crate::{
    pool_service::state::PoolState,
    records::{self, Kind},
};

/// A container, and its stranger from now on.
#[derive(Clone, Copy)]
pub struct Mark(Uuid, Option<u32>);

impl Mark {
    pub fn put(self, batch: &mut Batch) {
        match self.1 {
            Some(stranger) => batch.put(Table::Main, key(self.0), records::encode(&stranger)),
            None => batch.remove(Table::Main, key(self.0)),
        }
    }
}

fn key(container: Uuid) -> Vec<u8> {
    records::key(Kind::Stranger, &[container.as_bytes()])
}

/// The stranger who has chosen the owner or the label of a container.
pub fn stranger_of<E: Env>(pool: &PoolState<E>, container: Uuid) -> Result<Option<u32>, Refusal> {
    pool.rdb.get(Table::Main, &key(container))?.map(|bytes| records::decode(&bytes)).transpose()
}

impl<E: Env> Commands<E> {
    /// Calls `apply`, which applies `command` for the user of `handle`.
    pub(super) fn marking_strangers<T>(
        &self,
        (pool, handle): (&PoolState<E>, Uuid),
        command: &Command,
        apply: impl FnOnce() -> Result<T, Refusal>,
    ) -> Result<T, Refusal> {
        let mark = self.mark_after(pool, handle, command);
        let left = pool.mark.replace(mark);
        assert!(left.is_none(), "a mark is stored in the batch of its own command");
        let applied = apply();
        pool.mark.set(None);
        applied
    }

    fn mark_after(&self, pool: &PoolState<E>, handle: Uuid, command: &Command) -> Option<Mark> {
        let tables = pool.tables.borrow();
        let stranger = |handle, owner| {
            tables
                .user_of(handle)
                .filter(|uid| ![owner, 0].contains(uid) && !self.leadership.is_administrator(*uid))
        };
        match command {
            Command::Owner { container, asking, uid: Some(to), .. } => {
                let before = tables.containers.get(container)?.record.ownership.owner.uid;
                let stranger = asking.and_then(|asking| stranger(asking, *to));
                (stranger.is_none() || *to != before).then_some(Mark(*container, stranger))
            }
            Command::Properties { container, set } => {
                let record = &tables.containers.get(container)?.record;
                let stranger = stranger(handle, record.ownership.owner.uid)?;
                (set.label.is_some() && set.label != record.label).then_some(Mark(*container, Some(stranger)))
            }
            _ => None,
        }
    }
}
