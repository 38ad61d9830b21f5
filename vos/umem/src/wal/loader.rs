//! Loading pages without blocking: for work that has missed them, for a replay, and for a heap that fits its cache.

use std::{ops::Range, rc::Rc};

use daos_xstream::{Class, Env, Spawn};

use crate::{
    PAGE_BYTES,
    paging::{Access, Pins, Residency},
    signal::join_bounded,
    wal::{Wal, home::Home},
};

/// Pages that one read joins.
pub(super) const RUN_PAGES_MAX: u64 = 64;
/// Reads of one load that overlap.
const DEPTH: usize = 64;
/// Pages that the warming of a heap loads at once.
const WARM_PAGES: u64 = 2 * RUN_PAGES_MAX;

/// Brings pages from their homes into an arena.
pub(super) struct Loader<'a, E: Env> {
    pub home: &'a Rc<Home<E>>,
    pub residency: &'a Rc<Residency>,
    /// Gives an absent page its content.
    pub fill: &'a dyn Fn(u64, &[u8]),
    pub access: Access,
}

impl<E: Env> Loader<'_, E> {
    /// Loads those of `pages`, which ascend, that are absent. One that is damaged here and in all copies is noted as such.
    pub async fn load(&self, pages: &[u64]) {
        let mut pins = Pins::new(self.residency);
        pins.add(pages);
        self.load_pinned(pages).await;
    }

    async fn load_pinned(&self, pages: &[u64]) {
        if let [page] = *pages {
            return self.load_run(page..page + 1).await;
        }
        let absent: Vec<u64> =
            pages.iter().copied().filter(|page| !self.residency.is_resident(*page)).collect();
        let home_of = |page: &u64| self.home.geometry.home_of(*page);
        let touch = |one: &u64, next: &u64| {
            home_of(one) + 1 == home_of(next)
                && self.home.geometry.table_of(*one).1.contains(next)
                && self.home.share_a_file(home_of(one), home_of(next))
        };
        let runs = absent.chunk_by(touch).flat_map(|run| run.chunks(RUN_PAGES_MAX as usize));
        join_bounded(runs.map(|run| self.load_run(run[0]..run[0] + run.len() as u64)), DEPTH).await;
    }

    /// Loads those pages of a range that were ever written.
    pub async fn load_written(&self, mut pages: Range<u64>) {
        while !pages.is_empty() {
            let table = self.home.table(pages.start).await;
            let end = pages.end.min(table.pages.end);
            let written: Vec<u64> =
                (pages.start..end).filter(|page| table.checksum(*page).get() != 0).collect();
            self.load(&written).await;
            pages.start = end;
        }
    }

    async fn load_run(&self, pages: Range<u64>) {
        let (home, residency) = (self.home, self.residency);
        let table = home.table(pages.start).await;
        // While a page is absent and pinned its checksum does not change.
        let is_wanted = |page: &u64| !residency.is_resident(*page) && table.checksum(*page).get() != 0;
        if let (Some(first), Some(last)) = (pages.clone().find(is_wanted), pages.clone().rfind(is_wanted)) {
            let block = home.geometry.home_of(first);
            let (bytes, _) = home.read(block..block + 1 + last - first).await;
            for (page, bytes) in (first..).zip(bytes.as_slice().as_chunks::<{ PAGE_BYTES as usize }>().0) {
                let checksum = table.checksum(page).get();
                if !is_wanted(&page) {
                    continue;
                } else if home.checksum(block + page - first, bytes) == checksum {
                    self.admit(page, bytes);
                } else {
                    match Box::pin(home.recover(page, &table)).await {
                        _ if residency.is_resident(page) => {}
                        Ok(bytes) => self.admit(page, bytes.as_slice()),
                        Err(damage) => residency.note_damaged(page, damage),
                    }
                }
            }
        }
        for page in pages.filter(|page| !residency.is_resident(*page) && table.checksum(*page).get() == 0) {
            residency.admit(page, self.access);
        }
    }

    fn admit(&self, page: u64, bytes: &[u8]) {
        (self.fill)(page, bytes);
        self.residency.admit(page, self.access);
    }
}

impl<E: Env> Wal<E> {
    async fn with_loader(&self, access: Access, work: impl AsyncFnOnce(Loader<'_, E>)) {
        let fill = |page, bytes: &[u8]| self.heap.borrow().ledger.arena.fill(page, bytes);
        work(Loader { home: &self.home, residency: &self.residency, fill: &fill, access }).await;
    }

    /// Runs `work` until it ends without a miss, and loads what it misses in between. Gives its result, and the pins of what it has missed.
    pub async fn until_resident<R>(&self, access: Access, mut work: impl FnMut() -> R) -> (R, Option<Pins>) {
        let mut pages = match self.residency.attempt(access, &mut work) {
            Ok(result) => return (result, None),
            Err(pages) => pages,
        };
        let _loading = self.home.cache.admit_loader().await;
        let mut pins = Pins::new(&self.residency);
        loop {
            pins.add(&pages);
            self.home.cache.trim();
            Box::pin(self.with_loader(access, async |loader| loader.load_pinned(&pages).await)).await;
            match self.residency.attempt(access, &mut work) {
                Ok(result) => return (result, Some(pins)),
                Err(more) => pages = more,
            }
        }
    }

    /// Loads the whole heap, if the cache has room for it and for as long as it has.
    pub async fn warm(&self) {
        if !self.residency.begin_warming(&self.heap.borrow().ledger.arena) {
            return;
        }
        let mut page = 0;
        while page < self.residency.end() {
            if !self.residency.is_warming() || self.closing.get() {
                return;
            }
            let end = self.residency.end().min(page + WARM_PAGES);
            self.with_loader(Access::Walk, async |loader| loader.load_written(page..end).await).await;
            page = end;
            if self.env.scheduler().should_yield() {
                self.env.scheduler().yield_now().await;
            }
        }
        self.residency.end_warming(&mut self.heap.borrow_mut().ledger.arena);
    }
}

/// Evicts pages while the cache has too many, and looks for copies of those that blocking reads have found damaged.
pub(super) async fn upkeep<E: Env>(wal: Rc<Wal<E>>) {
    loop {
        wal.upkeep.wait().await;
        if wal.closing.get() {
            return;
        }
        while wal.home.cache.trim() {
            wal.env.scheduler().yield_now().await;
        }
        let (pages, repairing) = (wal.residency.take_to_repair(), wal.clone());
        if !pages.is_empty() {
            // A copy may take long to answer, and evictions must go on.
            wal.env.scheduler().spawn(Class::Service, "umem-repair", async move {
                repairing.with_loader(Access::Attempt, async |loader| loader.load(&pages).await).await;
            });
        }
    }
}
