//! Long work on one pool after another.
//!
//! # Invariant
//!
//! * A pool that is closed is let go of before closing it returns: nobody works with files that are being removed.

use std::cell::RefCell;

use daos_vos::Pool;
use daos_xstream::{Either, Env, race, sync::Notify};
use uuid::Uuid;

use super::vpool_table::VpoolTable;

/// The pools that somebody works on in the background.
#[derive(Default)]
pub(super) struct Visit {
    at: RefCell<Vec<Uuid>>,
    closing: Notify,
    released: Notify,
}

/// Work on a pool, until this is dropped.
struct Visitor<'a>(&'a Visit, Uuid);

impl Drop for Visitor<'_> {
    fn drop(&mut self) {
        self.0.at.borrow_mut().extract_if(.., |pool| *pool == self.1).next();
        self.0.released.notify_all();
    }
}

impl Visit {
    /// Works on a pool until that ends. `None`: the target has given the pool up.
    pub async fn of<E: Env, T>(
        &self,
        pools: &VpoolTable<E>,
        pool: Uuid,
        work: impl AsyncFnOnce(&Pool<E>) -> T,
    ) -> Option<T> {
        self.at.borrow_mut().push(pool);
        let _visitor = Visitor(self, pool);
        let vpool = pools.vpool(pool).ok()?;
        let closed = async {
            while pools.open.borrow().contains_key(&pool) {
                self.closing.notified().await;
            }
        };
        match race(closed, work(&vpool)).await {
            Either::First(()) => None,
            Either::Second(done) => Some(done),
        }
    }

    /// Waits until a pool that the target no longer has is no longer worked on.
    pub async fn let_go(&self, pool: Uuid) {
        while self.at.borrow().contains(&pool) {
            self.closing.notify_all();
            self.released.notified().await;
        }
    }
}
