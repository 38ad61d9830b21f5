//! A secondary stays in sync through a failover, although it differs from the new primary.
//!
//! Both have all that was acknowledged. They differ in writes that were under way or not flushed, and a crash may leave any of those. So each
//! mixture of the two is something that a crash could have left, as long as neither has changed since. The secondary can take over at any moment
//! while it is reconciled.
//!
//! # Invariants
//!
//! * Only a secondary that has all acknowledged writes is reconciled. It hears where the replicas may differ before anything changes.
//! * Log and heap of a pool are made equal right before its first change. By then the pool has verified its log and its dirty pages, so no
//!   corruption spreads.
//! * Block tiers follow once the engine has its lease. No write waits for them: only the newest frame may name what differs there, and the store
//!   writes its blocks again when it opens.

use std::{cell::RefCell, collections::BTreeSet, ops::Range, rc::Rc};

use daos_dsm_target::is_block_tier;
use daos_xstream::{
    Bug, Either, Env, MediaError, race,
    sync::{Permit, Semaphore},
};

use super::{progress::Plan, transfer::Haste};
use crate::{
    primary::{link::states::Event, sender::Inner, session::Session},
    records::doubts::Doubts,
};

/// Where a secondary that was resumed may still differ.
pub struct Reconciliation {
    regions: Doubts,
    /// Folders whose log and heap are equal.
    equal_folders: RefCell<BTreeSet<String>>,
    /// Held while the secondary is told the regions, and while a folder is made equal.
    alone: Rc<Semaphore>,
}

impl Reconciliation {
    /// Nothing changes until the permit is dropped.
    pub fn new(regions: Doubts) -> (Rc<Self>, Permit) {
        let alone = Semaphore::new(1);
        let permit = alone.try_acquire().expect("it is new");
        (Rc::new(Self { regions, equal_folders: RefCell::default(), alone }), permit)
    }

    pub fn regions(&self) -> &Doubts {
        &self.regions
    }

    fn is_equal(&self, folder: &str) -> bool {
        self.equal_folders.borrow().contains(folder)
    }

    fn plan(&self) -> Plan {
        Plan::new(self.regions.clone())
    }
}

fn folder_of(path: &str) -> &str {
    path.rsplit_once('/').map_or("", |(folder, _)| folder)
}

impl<E: Env> Inner<E> {
    /// What has still to be made equal of the file at `path`, which has so many bytes.
    pub fn unreconciled(&self, path: &str, bytes: u64) -> Vec<Range<u64>> {
        let open = self.link.reconciliation().filter(|open| !open.is_equal(folder_of(path)));
        open.map(|open| open.regions.ranges(path, bytes)).unwrap_or_default()
    }

    /// Returns when the secondary has heard where the replicas may differ.
    pub async fn until_told(&self) {
        let Some(reconciliation) = self.link.reconciliation() else { return };
        drop(reconciliation.alone.acquire().await);
    }

    /// Returns when `path` may be changed: log and heap in its folder are equal.
    pub async fn reconcile_before(&self, path: &str) -> Result<(), MediaError> {
        let Some((reconciliation, session)) = self.link.reconciliation().zip(self.link.session()) else {
            return Ok(());
        };
        let folder = folder_of(path);
        if reconciliation.is_equal(folder) {
            return Ok(());
        }
        let _alone = reconciliation.alone.acquire().await;
        let reconcile = async {
            // Any other secondary would need an undo log for what this overwrites.
            assert!(self.link.state().is_complete(), "a secondary is reconciled in {:?}", self.link.state());
            let is_urgent = |file: &String| folder_of(file) == folder && !is_block_tier(file);
            for file in self.files().await?.into_iter().filter(is_urgent) {
                match self.transfer_file(&session, &file, &reconciliation.plan(), Haste::Urgent).await {
                    Err(MediaError::NotFound(_)) => {}
                    transferred => transferred?,
                }
            }
            Ok(())
        };
        // A secondary that is lost keeps changes waiting until it is dropped.
        if !reconciliation.is_equal(folder)
            && !self.endpoint.env().planted(Bug::ForgottenLevelling)
            && let Either::Second(Err(error)) = race(session.until_ended(), reconcile).await
        {
            return Err(error);
        }
        reconciliation.equal_folders.borrow_mut().insert(folder.to_owned());
        Ok(())
    }

    /// Makes all else equal, which takes the link to `InSync`. False: not yet. One round of clearing at a time calls this.
    pub async fn reconcile_rest(&self, session: &Session<E>) -> Result<bool, MediaError> {
        let Some(reconciliation) = self.link.reconciliation() else { return Ok(true) };
        if self.target().is_some_and(|target| target.check_lease().is_err()) {
            return Ok(false);
        }
        let reconcile = async {
            for file in self.files().await? {
                self.reconcile_before(&file).await?;
            }
            self.transfer_all(session, &reconciliation.plan()).await
        };
        let Either::Second(reconciled) = race(session.until_inactive(), reconcile).await else {
            return Ok(false);
        };
        reconciled?;
        if session.is_active() {
            self.handle(Event::Reconciled);
        }
        Ok(session.is_active())
    }
}
