//! A copy stays whole when another storage of its engine takes over, although the two differ.
//!
//! Both have all that was acknowledged. They differ in writes that were under way or not flushed, and a crash may leave any of those. So each
//! mixture of the two is something that a crash could have left, as long as neither has changed since. The copy can serve at any moment while it
//! is made equal.
//!
//! # Invariants
//!
//! * The holder hears where the storages may differ before anything changes.
//! * Log and heap of a pool are made equal right before its first change. By then the pool has verified its log, and the pages in doubt, so no damage spreads.
//! * Block tiers follow once the engine is in. Nobody waits for them: only the newest frame may name what differs there, and the store
//!   writes its blocks again when it opens.

use std::{cell::RefCell, collections::BTreeSet, ops::Range, rc::Rc};

use daos_dsm_service::is_block_tier;
use daos_xstream::{
    Bug, Either, Env, MediaError, race,
    sync::{Permit, Semaphore},
};

use super::{filling::Haste, progress::Plan};
use crate::{
    primary::{
        sender::Inner,
        session::{Session, State},
    },
    records::doubts::Doubts,
};

/// Where a whole copy may still differ.
pub struct Lag {
    doubts: Doubts,
    /// Folders whose log and heap are equal.
    level: RefCell<BTreeSet<String>>,
    /// Held while the holder is told, and while a folder is made equal.
    alone: Rc<Semaphore>,
}

impl Lag {
    /// Nothing changes until the permit is dropped.
    pub fn new(doubts: Doubts) -> (Rc<Self>, Permit) {
        let alone = Semaphore::new(1);
        let permit = alone.try_acquire().expect("it is new");
        (Rc::new(Self { doubts, level: RefCell::default(), alone }), permit)
    }

    /// What has still to be made equal of the file at `path`, which has so many bytes.
    pub fn awaits_resync(&self, path: &str, bytes: u64) -> Vec<Range<u64>> {
        match self.level.borrow().contains(folder_of(path)) {
            true => Vec::new(),
            false => self.doubts.ranges(path, bytes),
        }
    }
}

fn folder_of(path: &str) -> &str {
    path.rsplit_once('/').map_or("", |(folder, _)| folder)
}

impl<E: Env> Inner<E> {
    /// Returns when the holder has heard where the storages may differ.
    pub async fn until_told(&self) {
        let Some(lag) = self.lag.borrow().clone() else { return };
        drop(lag.alone.acquire().await);
    }

    /// Returns when `path` may be changed.
    pub async fn level_before(&self, path: &str) -> Result<(), MediaError> {
        let (lag, session, folder) =
            (self.lag.borrow().clone(), self.session.borrow().clone(), folder_of(path));
        let Some((lag, session)) = lag.zip(session) else { return Ok(()) };
        let is_level = || lag.level.borrow().contains(folder);
        if is_level() {
            return Ok(());
        }
        let _alone = lag.alone.acquire().await;
        let level = async {
            let is_urgent = |file: &String| folder_of(file) == folder && !is_block_tier(file);
            for file in self.files().await?.into_iter().filter(is_urgent) {
                match self.fill_file(&session, &file, &Plan::new(lag.doubts.clone()), Haste::Urgent).await {
                    Err(MediaError::NotFound(_)) => {}
                    filled => filled?,
                }
            }
            Ok(())
        };
        // A copy that is lost keeps changes waiting until it is struck off.
        let is_over = session.until(|state| matches!(state, State::StruckOff | State::GivenUp));
        if !is_level()
            && !self.endpoint.env().planted(Bug::ForgottenLevelling)
            && let Either::Second(Err(error)) = race(is_over, level).await
        {
            return Err(error);
        }
        lag.level.borrow_mut().insert(folder.to_owned());
        Ok(())
    }

    /// Makes all else equal. False: not yet.
    pub async fn level_the_rest(&self, session: &Session<E>) -> Result<bool, MediaError> {
        let Some(lag) = self.lag.borrow().clone() else { return Ok(true) };
        let target = self.target();
        if target.is_some_and(|target| target.check_lease().is_err()) {
            return Ok(false);
        }
        let level = async {
            for file in self.files().await? {
                self.level_before(&file).await?;
            }
            self.fill(session, &Plan::new(lag.doubts.clone())).await
        };
        let Either::Second(levelled) = race(session.until(|state| state != State::Copying), level).await
        else {
            return Ok(false);
        };
        levelled?;
        self.lag.take();
        Ok(true)
    }
}
