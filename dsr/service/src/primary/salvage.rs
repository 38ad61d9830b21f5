//! A replica that was replaced while it was away may have the last good copy of a block. So the primary verifies its files before that replica is removed.

use std::{cell::RefCell, rc::Rc, time::Duration};

use daos_dsm_target::{is_block_tier, is_heap};
use daos_xstream::{Class, Clock, Defect, Either, Env, MediaError, Spawn, race};

use super::{
    sender::Inner,
    session::{Destination, Session},
};

/// A replica that was replaced while it was away is removed unread.
pub const UNREAD_REPLICA: Defect = Defect::Named("unread-replica");

/// A pass that has failed may begin again after this time.
const AGAIN: Duration = Duration::from_secs(5);

#[derive(PartialEq, Eq)]
enum Phase {
    /// Only the replicas that stay are asked.
    Preparing,
    /// The one that goes is asked too, about the file at this path.
    Verifying(String),
    Done,
    Failed,
}

/// One pass over the primary's files.
pub struct Salvage<E: Env> {
    /// With the replica that is to be removed. It is only read.
    pub session: Rc<Session<E>>,
    phase: RefCell<Phase>,
}

impl<E: Env> Salvage<E> {
    pub fn is_at(&self, path: &str) -> bool {
        matches!(&*self.phase.borrow(), Phase::Verifying(file) if file == path)
    }
}

impl<E: Env> Inner<E> {
    /// Whether the pass for this removal is complete. Begins it, unless it is under way.
    pub fn salvage(self: &Rc<Self>, removal: u64, replica: Destination) -> bool {
        if let Some(known) = self.repair.salvage(removal) {
            return *known.phase.borrow() == Phase::Done && !self.link.is_fenced();
        }
        if self.link.is_fenced() {
            return false;
        }
        let session = Rc::new(self.new_session(replica, 0));
        let (inner, salvage) = (self.clone(), Rc::new(Salvage { session, phase: Phase::Preparing.into() }));
        self.repair.add_salvage(removal, &salvage);
        self.endpoint.env().scheduler().spawn(Class::Rebuild, "salvage", async move {
            let is_lost = salvage.session.until_inactive();
            match race(is_lost, inner.verify_all(&salvage)).await {
                Either::Second(Ok(())) if salvage.session.is_active() => {
                    salvage.phase.replace(Phase::Done);
                }
                _ if inner.link.is_fenced() => {}
                _ => {
                    let (vpool, place) = (inner.vpool, salvage.session.place());
                    tracing::warn!(%vpool, ?place, "a replica stays, because damage here could not be taken from it yet; check the network and the device");
                    salvage.phase.replace(Phase::Failed);
                    let clock = inner.endpoint.env().clock();
                    clock.sleep_until(clock.now() + AGAIN).await;
                    inner.repair.remove_salvage(removal);
                }
            }
        });
        self.endpoint.env().has_defect(UNREAD_REPLICA)
    }

    async fn verify_all(&self, salvage: &Salvage<E>) -> Result<(), MediaError> {
        let mut files = self.files().await?;
        files.retain(|path| is_heap(path) || is_block_tier(path));
        // The heap leads to the blocks.
        files.sort_by_key(|path| is_block_tier(path));
        let verify = async |path: &str| {
            self.verify_blocks(
                (path, self.size_of(path).await?),
                false,
                |_| true,
                || self.resync.pace.is_stopped(),
            )
            .await
        };
        // Replicas vouch for a damaged page table only while all that are asked are in sync.
        for path in files.iter().filter(|path| is_heap(path)) {
            verify(path).await?;
        }
        for path in &files {
            salvage.phase.replace(Phase::Verifying(path.clone()));
            verify(path).await?;
        }
        Ok(())
    }
}
