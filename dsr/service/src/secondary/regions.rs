//! The dirty regions that a secondary has on media: in its stamp, or in the record of its resync.
//!
//! # Invariant
//!
//! * A region is on media before it changes. The next ones of a log or block tier get there in the background, so that writes seldom wait.

use std::rc::Rc;

use daos_dsm_target::{is_block_tier, is_log};
use daos_xstream::{Class, Env, Media, MediaError, Spawn};
use uuid::Uuid;

use super::held::Session;
use crate::{
    records::{doubts::Doubts, part::Part, sealed},
    resync::progress::{self, Unfinished},
};

/// What is noted on media as in doubt is noted in parts of this size, so that it is seldom news.
const REGION_BYTES: u64 = 128 << 20;
/// So many pieces may be noted there before it is looked which are still in doubt.
const KEPT_MAX: u64 = 4096;

/// What the media say.
#[derive(Clone, Default)]
pub struct Kept {
    stored: Doubts,
    /// While fewer regions are being stored: those. Either may be on media.
    next: Option<Doubts>,
}

impl<E: Env> Session<E> {
    fn is_kept(&self, part: &Part) -> bool {
        let kept = self.kept.borrow();
        self.whole.get().is_none() && self.unfinished.borrow().is_none()
            || kept.next.iter().chain([&kept.stored]).all(|kept| kept.paths().is_none() || kept.names(part))
    }

    /// Notes on media that the original may differ there, unless they say so.
    pub async fn keep(self: &Rc<Self>, part: &Part) -> Result<(), MediaError> {
        if !self.is_kept(part) {
            Box::pin(self.keep_now(part)).await?;
        }
        let is_near_end = part.bytes.end % REGION_BYTES > REGION_BYTES / 2 && part.bytes.end < u64::MAX;
        if is_near_end && (is_block_tier(&part.path) || is_log(&part.path)) {
            let (session, ahead) = (self.clone(), part.and_ahead(REGION_BYTES / 2));
            if !self.is_kept(&ahead) && self.keeping.free() > 0 {
                // If it fails, the write that needs the region tries again.
                self.env.scheduler().spawn(Class::Service, "stamp ahead", async move {
                    drop(session.keep_now(&ahead).await)
                });
            }
        }
        Ok(())
    }

    async fn keep_now(&self, part: &Part) -> Result<(), MediaError> {
        let _alone = self.keeping.acquire().await;
        if self.is_kept(part) || self.is_ended.get() {
            return Ok(());
        }
        let Kept { stored, next } = self.kept.borrow().clone();
        let mut kept = stored.and(next.unwrap_or_default());
        kept.touch(&part.around(REGION_BYTES), 0);
        self.store(kept).await
    }

    async fn store(&self, kept: Doubts) -> Result<(), MediaError> {
        // Otherwise fewer regions could reach the media after more.
        assert_eq!(self.keeping.free(), 0, "dirty regions are stored without their lock");
        let unfinished = self.unfinished.borrow().clone();
        if let Some(stamp) = self.stamp(&kept) {
            stamp.write(self.env.media(), self.vpool).await?;
        } else if let Some(mut unfinished) = unfinished {
            unfinished.left.add(&kept);
            sealed::replace_or_remove(self.env.media(), &progress::path(self.vpool), &unfinished).await?;
        }
        // Not before: whoever changes something relies on it.
        self.kept.replace(Kept { stored: kept, next: None });
        Ok(())
    }

    /// Stores just the regions that are in doubt now.
    async fn store_anew(&self) -> Result<(), MediaError> {
        let kept = self.doubts.borrow().around(REGION_BYTES);
        self.kept.borrow_mut().next = Some(kept.clone());
        self.store(kept).await
    }

    /// See [`Step::Whole`](crate::wire::Step::Whole).
    pub async fn become_whole(&self, life: Uuid, doubts: Doubts) -> Result<(), MediaError> {
        self.doubts.replace_with(|known| std::mem::take(known).and(doubts.anew()));
        let _alone = self.keeping.acquire().await;
        self.whole.set(Some(life));
        self.store_anew().await?;
        match self.unfinished.take() {
            Some(_) => self.env.media().remove(&progress::path(self.vpool)).await,
            None => Ok(()),
        }
    }

    /// See [`Step::Settled`](crate::wire::Step::Settled).
    pub async fn settle(&self, before: u64) -> Result<(), MediaError> {
        self.doubts.borrow_mut().settle(before);
        if self.kept.borrow().stored.count().is_some_and(|count| count <= KEPT_MAX) {
            return Ok(());
        }
        let _alone = self.keeping.acquire().await;
        self.store_anew().await
    }

    /// Changes the record of the resync, and stores it.
    pub async fn record(&self, change: impl FnOnce(&mut Option<Unfinished>)) -> Result<(), MediaError> {
        let _alone = self.keeping.acquire().await;
        change(&mut self.unfinished.borrow_mut());
        if self.unfinished.borrow().is_some() { self.store_anew().await } else { Ok(()) }
    }
}
