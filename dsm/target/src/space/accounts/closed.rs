//! Removes the numbers of calls of handles that were closed, from the containers that have changed.

use std::cell::RefCell;

use daos_dsm::rpc::target::{Advice, Routine, Subject};
use daos_dsm_base::refusal::Refusal;
use daos_vos::{Container, Pool};
use daos_xstream::{Env, Spawn};
use uuid::Uuid;

use super::{Accounts, Counting, Totals};
use crate::{handles::once, misunderstood, space::rounds::unless_gone};

/// Questions that have not been asked, and the store of each.
struct Batch<E: Env> {
    routines: Vec<Routine>,
    stores: Vec<Container<E>>,
}

impl<E: Env> Counting<E> {
    /// Does it for the `containers` of a vpool, which are sorted.
    pub(super) async fn forget_closed(
        &self,
        (pool, vpool): (Uuid, &Pool<E>),
        containers: &[Uuid],
        accounts: &RefCell<Accounts>,
    ) -> Result<(), Refusal> {
        accounts.borrow_mut().swept.retain(|container, _| containers.binary_search(container).is_ok());
        let (mut batch, mut swept) = (Batch { routines: Vec::new(), stores: Vec::new() }, Vec::new());
        for container in containers.iter().copied() {
            if self.env.scheduler().should_yield() {
                self.env.scheduler().yield_now().await;
            }
            let look = async {
                let store = vpool.paged(|| vpool.container_open(container)).await?;
                let totals = vpool.paged(|| Totals::of(&store)).await?;
                if accounts.borrow().swept.get(&container) != Some(&totals) {
                    self.add_handles(pool, &store, &mut batch).await?;
                    swept.push((container, totals));
                }
                Ok(())
            };
            unless_gone(look.await)?;
        }
        self.sweep(&mut batch).await?;
        accounts.borrow_mut().swept.extend(swept);
        Ok(())
    }

    /// Adds the questions about the handles that have called a container.
    async fn add_handles(
        &self,
        pool: Uuid,
        store: &Container<E>,
        batch: &mut Batch<E>,
    ) -> Result<(), Refusal> {
        let mut from = Uuid::nil();
        loop {
            let mut handles = store.pool().paged(|| once::handles(store, from)).await?;
            let Some(last) = handles.last().copied() else { return Ok(()) };
            // A close revokes its handle here first.
            handles.retain(|handle| self.handles.get(*handle).is_none());
            if !handles.is_empty() {
                batch.routines.push(Routine {
                    pool,
                    container: store.uuid(),
                    subject: Subject::Closed(handles),
                });
                batch.stores.push(store.clone());
            }
            if batch.routines.len() >= crate::space::rounds::BATCH_MAX {
                self.sweep(batch).await?;
            }
            from = last;
        }
    }

    /// Asks the questions of a batch, which is empty afterwards, and removes the numbers.
    async fn sweep(&self, batch: &mut Batch<E>) -> Result<(), Refusal> {
        let (routines, stores) = (std::mem::take(&mut batch.routines), std::mem::take(&mut batch.stores));
        for (advice, store) in self.shared.ask_all(&routines, false).await?.into_iter().zip(stores) {
            let forget = async {
                let closed = match advice? {
                    Advice::Closed(closed) => closed,
                    other => return Err(misunderstood(&other)),
                };
                for handle in closed {
                    // A restart of this step finds only the keys that are left.
                    store.pool().paged(|| once::forget(&store, handle)).await?;
                }
                Ok(())
            };
            unless_gone(forget.await)?;
        }
        Ok(())
    }
}
