//! The large writes of a primary that wait for its drives.
//!
//! Each of them holds room for transfers, which all vpools of the xstream share. Behind a drive that hangs, they would gather until
//! no room is left. So further writes wait without room, and their data stays with the client.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    rc::{Rc, Weak},
};

use daos_xstream::{
    Bug, Env, PeerId,
    rpc::{BulkRoom, Responder},
    sync::{Budget, Notify, Share},
};

use crate::Target;

/// The backlog at which a vpool fetches no more data, and the most that one client has under way to it.
/// That keeps a fast drive busy, and is a quarter of one client's room.
const BYTES_MAX: u64 = 16 << 20;

/// Bytes on their way to the drives of one vpool.
#[derive(Default)]
pub(super) struct Backlog {
    bytes: Cell<u64>,
    shrunk: Notify,
    /// Of the clients that have writes under way. A burst arrives before any of its data counts in `bytes`.
    budgets: RefCell<BTreeMap<PeerId, Weak<Budget>>>,
}

/// A write that counts in a backlog until this is dropped.
pub(crate) struct Queued<'a>(&'a Backlog, u64);

impl Backlog {
    fn budget_of(&self, client: PeerId) -> Rc<Budget> {
        let mut budgets = self.budgets.borrow_mut();
        budgets.get(&client).and_then(Weak::upgrade).unwrap_or_else(|| {
            let budget = Budget::new(BYTES_MAX);
            budgets.retain(|_, other| other.strong_count() > 0);
            budgets.insert(client, Rc::downgrade(&budget));
            budget
        })
    }

    fn is_full(&self) -> bool {
        self.bytes.get() >= BYTES_MAX
    }
}

impl Drop for Queued<'_> {
    fn drop(&mut self) {
        self.0.bytes.update(|bytes| bytes - self.1);
        if !self.0.is_full() {
            self.0.shrunk.notify_all();
        }
    }
}

impl<E: Env> Target<E> {
    fn backlog(&self) -> Option<&Backlog> {
        self.guest.as_ref().filter(|_| !self.env.planted(Bug::UnboundedBacklog)).map(|guest| &guest.backlog)
    }

    /// Room for the data of a write, once the drives keep up.
    pub(crate) async fn room_to_write(
        &self,
        responder: &Responder<E>,
        bytes: u64,
    ) -> (BulkRoom, Option<Share>) {
        let Some(backlog) = self.backlog() else { return (responder.bulk_room(bytes).await, None) };
        let share = backlog.budget_of(responder.peer()).take(bytes).await;
        while backlog.is_full() {
            backlog.shrunk.notified().await;
        }
        (responder.bulk_room(bytes).await, Some(share))
    }

    /// Counts a write whose data has arrived. A client that stalls in its transfer thus holds up no other.
    pub(crate) fn queue_write(&self, bytes: u64) -> Option<Queued<'_>> {
        let backlog = self.backlog()?;
        backlog.bytes.update(|all| all + bytes);
        Some(Queued(backlog, bytes))
    }
}
