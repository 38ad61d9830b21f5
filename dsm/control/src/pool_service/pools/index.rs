//! Sums and an index over all pools of a service, so that no request has to walk the pools.
//!
//! # Invariant
//!
//! * They cover exactly the pools in [`Pools::served`]. Only this module changes that map.

use std::{cell::RefCell, collections::BTreeSet, rc::Rc};

use daos_xstream::Env;
use uuid::Uuid;

use super::Pools;
use crate::pool_service::{
    budgets::Tally,
    state::{PoolState, Tables},
};

/// What the pools of a service hold together.
#[derive(Default)]
pub struct Index {
    /// The metadata of each user, without handles.
    pub record_bytes: Rc<RefCell<Tally>>,
    /// What the handles of each user count.
    pub handle_bytes: Rc<RefCell<Tally>>,
    /// Each pool handle and container handle, with its pool.
    handles: RefCell<BTreeSet<(Uuid, Uuid)>>,
}

impl Tables {
    /// Tells the index whether the pool has a handle of this UUID.
    pub fn index_handle(&self, handle: Uuid, is_open: bool) {
        let Some((pool, index)) = &self.index else { return };
        match is_open {
            true => index.handles.borrow_mut().insert((handle, *pool)),
            false => index.handles.borrow_mut().remove(&(handle, *pool)),
        };
    }
}

impl<E: Env> PoolState<E> {
    /// Leaves its index, and enters this one.
    fn move_to(&self, index: Option<&Rc<Index>>) {
        let tables = &mut *self.tables.borrow_mut();
        let tell = |tables: &Tables, is_open| {
            let handles = tables.handles.keys().chain(tables.container_of.keys());
            handles.for_each(|handle| tables.index_handle(*handle, is_open));
        };
        tell(tables, false);
        tables.index = index.map(|index| (self.uuid, index.clone()));
        tell(tables, true);
        tables.handle_bytes.count_in(index.map(|index| &index.handle_bytes));
        self.accounts.borrow_mut().totals.count_in(index.map(|index| &index.record_bytes));
    }
}

impl<E: Env> Pools<E> {
    /// Serves a pool, in place of an earlier state of it.
    pub fn add(&self, pool: Rc<PoolState<E>>) {
        self.remove(pool.uuid);
        assert!(pool.tables.borrow().index.is_none(), "the index covers only pools that are served");
        pool.move_to(Some(&self.index));
        self.served.borrow_mut().insert(pool.uuid, pool);
    }

    /// Serves a pool no more.
    pub fn remove(&self, uuid: Uuid) {
        let removed = self.served.borrow_mut().remove(&uuid);
        removed.inspect(|pool| pool.move_to(None));
    }

    /// The pools that have a handle of this UUID. Only pools from before those were checked can share one.
    pub fn pools_with(&self, handle: Uuid) -> impl Iterator<Item = Rc<PoolState<E>>> {
        let after = move |last: Option<Uuid>| {
            let handles = self.index.handles.borrow();
            let mut rest = handles.range((handle, last.unwrap_or_default())..=(handle, Uuid::max()));
            let (_, pool) = rest.find(|(_, pool)| Some(*pool) != last)?;
            self.served.borrow().get(pool).cloned()
        };
        std::iter::successors(after(None), move |pool| after(Some(pool.uuid)))
    }
}
