//! Work on a pool whose heap is larger than its memory. [`daos_umem::PageCache`] says how pages come and go.

use std::{ops::Range, time::Duration};

use daos_umem::{Missed, Pins as PinnedPages};
use daos_xstream::{Clock, Env};

use crate::{DAMAGED_PAGE, Error, Pool, error::from_store};

impl<E: Env> Pool<E> {
    /// Runs synchronous work on the pool, which ends if it needs a page that is not in memory. It has changed nothing then.
    /// It must have no other effect before its last read, or its first change. Work that has made a change never ends so.
    #[inline]
    pub fn attempt<R>(&self, work: impl FnOnce() -> R) -> Result<R, Missed> {
        self.0.store.attempt(work)
    }

    /// Runs such work again and again, and loads the pages that it misses in between. Others run meanwhile, so the work has to check
    /// again whatever it relies on. Returns in the step in which the work has come to its end.
    pub async fn paged<R>(&self, work: impl FnMut() -> R) -> R {
        self.0.store.paged(work).await
    }

    /// Loads what a rehearsal needs of work whose [attempt](Self::attempt) has missed. Attempt it again in the step in which this returns,
    /// and keep the pins until then.
    #[must_use = "without the pins a damaged page is missed again and again"]
    pub async fn preload(&self, rehearsal: impl FnMut()) -> Option<PinnedPages> {
        self.0.store.preload(rehearsal).await
    }

    /// As [`paged`](Self::paged), for a step of a walk over much data: what it loads is evicted first.
    pub async fn paged_cold<R>(&self, work: impl FnMut() -> R) -> R {
        self.0.store.walk(work).await
    }

    /// As [`paged_cold`](Self::paged_cold), for a change. Others may have filled the log while pages were loaded: then it waits for room.
    pub(crate) async fn cold_with_room<R>(
        &self,
        mut work: impl FnMut() -> Result<R, Error>,
    ) -> Result<R, Error> {
        loop {
            match self.paged_cold(&mut work).await {
                Err(Error::LogFull) => self.log_space().await?,
                done => return done,
            }
        }
    }

    /// For tests: see [`daos_umem::Store::force_misses`].
    pub fn force_misses(&self) {
        self.0.store.force_misses();
    }

    /// Whether the error names a damaged page that no replica can still bring back.
    pub fn is_lost(&self, error: &Error) -> bool {
        matches!(*error, Error::BadChecksum { place: DAMAGED_PAGE, position } if !self.0.store.awaits_replica(position))
    }

    /// The offsets of the heap's pages that were found damaged, and that no copy had.
    pub fn damaged_pages(&self) -> Vec<u64> {
        self.0.store.damaged_pages().into_iter().map(|page| page * daos_umem::PAGE_BYTES).collect()
    }

    /// Verifies the pages in these bytes of the heap's file with this index. Damaged ones are written again, from memory or from a copy.
    ///
    /// `rest` is called between two reads, with the time that the last one has taken.
    pub async fn mend_heap(
        &self,
        file: usize,
        bytes: Range<u64>,
        rest: impl AsyncFn(Duration),
    ) -> Result<(), Error> {
        let (store, clock, mut decayed) = (&self.0.store, self.0.env.clock(), 0);
        for mut pages in store.pages_in(file, bytes) {
            while !pages.is_empty() {
                let began = clock.now();
                let verified = store.verify_pages(pages.clone()).await.map_err(from_store)?;
                let Some(next) = verified.next else { break };
                (pages.start, decayed) = (next, decayed + verified.decayed);
                rest(clock.now().since(began)).await;
            }
        }
        match decayed {
            0 => Ok(()),
            _ => store.checkpoint().await.map_err(from_store),
        }
    }

    /// Reads the frames of the log that a replay would need. If one is damaged, a checkpoint makes it unnecessary.
    pub async fn mend_log(&self) -> Result<(), Error> {
        self.0.store.mend_log().await.map_err(from_store)
    }

    /// Ends the log in `directory` before its first damaged frame, which loses all later changes. Unless it `writes`, it only says what would go.
    pub async fn cut_log(env: &E, directory: &str, writes: bool) -> Result<daos_umem::LogCut, Error> {
        daos_umem::Store::cut_log(env, directory, writes).await.map_err(from_store)
    }

    /// Where the block tier's file with this index begins among all its bytes.
    pub fn block_file_start(&self, file: usize) -> Option<u64> {
        Some(self.0.blocks.as_ref()?.series.files().get(file)?.0)
    }
}
