//! Which pages of one heap are in memory.

use std::{
    cell::{Cell, OnceCell, RefCell},
    collections::{BTreeMap, BTreeSet, btree_map::Entry},
    ops::Range,
    rc::{Rc, Weak},
};

use super::PageCache;
use crate::{Arena, Heap, HeapError, PAGE_BYTES, layout::HEADER_OFFSET, signal::Signal};

/// Pages that one page of the system's page table maps.
pub(super) const REGION_PAGES: u64 = 512;
/// Pages that are loaded ahead with a miss.
const EXPECTED_MAX: usize = 64;

/// The bits of a page's state.
pub(super) const RESIDENT: u8 = 1;
pub(super) const REFERENCED: u8 = 2;
/// In no queue of the cache, until a checkpoint has written it.
pub(super) const PARKED: u8 = 4;
/// The bits from this one on count rounds of the clock in which the page was used.
pub(super) const USE: u8 = 8;

/// Where absent pages lie.
pub(crate) trait Source {
    /// Whether the page is known to be all zeros, without any read.
    fn is_blank(&self, page: u64) -> bool;

    /// Reads and verifies a page while the core stands still, and hands it to `fill`.
    fn read_blocking(&self, page: u64, fill: &dyn Fn(&[u8])) -> Result<(), Damage>;
}

/// Why a page could not be loaded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Damage {
    /// It is not what was written.
    Corrupt,
    /// The same, but no replica could be asked: one may have it.
    CorruptHere,
    /// The device failed to read it, or its checksum. That may pass, so nothing is given up for it.
    Unreadable,
}

impl Damage {
    fn at(self, offset: u64) -> HeapError {
        match self {
            Self::Corrupt | Self::CorruptHere => HeapError::DamagedPage(offset),
            Self::Unreadable => HeapError::UnreadablePage(offset),
        }
    }
}

/// What a miss does, and how loaded pages are kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Access {
    /// It is read at once.
    Blocking,
    /// It ends the work.
    Attempt,
    /// The same, but the work passes by: what it reads does not count as used.
    Walk,
}

/// How the memory of a heap is kept. A heap begins `Paged`. If it fits, it goes on to `Warming` and `Whole`, and back when the cache is full.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Mode {
    /// Page by page.
    Paged,
    /// All of it is charged to the cache, and is being loaded.
    Warming,
    /// All of it is resident: no access looks at the states.
    Whole,
}

/// The states of neighbouring pages, at least one of which is resident.
struct Region {
    states: [u8; REGION_PAGES as usize],
    resident: u16,
}

/// Which pages of one heap are in memory.
pub(crate) struct Residency {
    pub cache: PageCache,
    /// Its number in the cache.
    pub(super) number: u32,
    source: Rc<dyn Source>,
    /// The heap and its signals, once it has tasks. Nothing is evicted before.
    pub(super) owner: OnceCell<Owner>,
    pub(super) mode: Cell<Mode>,
    regions: RefCell<Vec<Option<Box<Region>>>>,
    /// No page from this one on is in use, or resident.
    end: Cell<u64>,
    /// Pages that the cache counts for this heap.
    charged: Cell<u64>,
    access: Cell<Access>,
    /// What the running work has missed, and what it will probably need next.
    missed: RefCell<Vec<u64>>,
    expected: RefCell<Vec<u64>>,
    pins: RefCell<BTreeMap<u64, u32>>,
    /// Absent pages that could not be loaded.
    damaged: RefCell<BTreeMap<u64, Damage>>,
    /// Pages that a blocking read has found damaged. A task looks for them in copies.
    to_repair: RefCell<BTreeSet<u64>>,
    /// For tests: the access at which the next attempt misses, counted from 1, and how many the running one has left. 0: none.
    forced_at: Cell<u64>,
    forced_in: Cell<u64>,
}

/// The heap that a [`Residency`] describes.
pub(super) struct Owner {
    pub heap: Weak<RefCell<Heap>>,
    /// Has a checkpoint run.
    pub checkpoint: Rc<Signal>,
    /// Has a task evict and repair.
    pub upkeep: Rc<Signal>,
}

impl Residency {
    /// Of a heap none of whose pages is in memory.
    pub fn new(cache: &PageCache, source: Rc<dyn Source>) -> Rc<Self> {
        Rc::new_cyclic(|this| Self {
            cache: cache.clone(),
            number: cache.join(this.clone()),
            source,
            owner: OnceCell::new(),
            mode: Cell::new(Mode::Paged),
            regions: RefCell::default(),
            end: Cell::new(0),
            charged: Cell::new(0),
            access: Cell::new(Access::Blocking),
            missed: RefCell::default(),
            expected: RefCell::default(),
            pins: RefCell::default(),
            damaged: RefCell::default(),
            to_repair: RefCell::default(),
            forced_at: Cell::new(0),
            forced_in: Cell::new(0),
        })
    }

    /// The heap has its tasks now: its pages can be evicted.
    pub fn start(&self, heap: &Rc<RefCell<Heap>>, checkpoint: Rc<Signal>, upkeep: Rc<Signal>) {
        let started = self.owner.set(Owner { heap: Rc::downgrade(heap), checkpoint, upkeep });
        assert!(started.is_ok(), "a heap starts once");
    }

    #[inline]
    pub fn is_resident(&self, page: u64) -> bool {
        self.mode.get() == Mode::Whole || self.with_state(page, |_| ()).is_some()
    }

    /// Calls `with` if the page is resident.
    #[inline]
    pub(super) fn with_state<R>(&self, page: u64, with: impl FnOnce(&mut u8) -> R) -> Option<R> {
        let mut regions = self.regions.borrow_mut();
        let region = regions.get_mut((page / REGION_PAGES) as usize)?.as_mut()?;
        let state = &mut region.states[(page % REGION_PAGES) as usize];
        (*state & RESIDENT != 0).then(|| with(state))
    }

    /// Fails unless these pages of `arena` are resident, or can be made so at once.
    #[inline]
    pub fn require(&self, pages: Range<u64>, arena: &Arena) -> Result<(), HeapError> {
        let mark = if self.access.get() == Access::Walk { 0 } else { REFERENCED };
        if self.forced_in.get() > 0 {
            self.count_down(pages.start)?;
        }
        for page in pages.clone() {
            if self.with_state(page, |state| *state |= mark).is_none() {
                self.miss(page..pages.end, arena)?;
            }
        }
        Ok(())
    }

    /// From now on each piece of work misses at its first access, then at its second, and so on until it comes to its end.
    pub fn force_misses(&self) {
        self.forced_at.set(1);
    }

    #[cold]
    fn count_down(&self, page: u64) -> Result<(), HeapError> {
        // The header is never evicted.
        if page == HEADER_OFFSET / PAGE_BYTES
            || self.forced_in.replace(self.forced_in.get() - 1) > 1
            || self.access.get() == Access::Blocking
        {
            return Ok(());
        }
        self.missed.borrow_mut().push(page);
        Err(HeapError::NotResident(page * PAGE_BYTES))
    }

    /// The first of `pages` is absent.
    #[cold]
    fn miss(&self, pages: Range<u64>, arena: &Arena) -> Result<(), HeapError> {
        let (page, offset, access) = (pages.start, pages.start * PAGE_BYTES, self.access.get());
        let known = self.damage_of(page);
        if self.source.is_blank(page) {
            self.admit(page, access);
            return Ok(());
        } else if let Some(damage) = known.filter(|_| self.is_pinned(page)) {
            // It was looked for just now. Later work looks again: a copy may be back by then.
            return Err(damage.at(offset));
        } else if access != Access::Blocking {
            self.missed.borrow_mut().extend(pages.filter(|page| !self.is_resident(*page)));
            return Err(HeapError::NotResident(offset));
        }
        match (self.source.read_blocking(page, &|bytes| arena.fill(page, bytes)), self.owner.get()) {
            (Ok(()), _) => {
                self.admit(page, access);
                Ok(())
            }
            (Err(damage), None) => {
                self.note_damaged(page, known.unwrap_or(damage));
                Err(known.unwrap_or(damage).at(offset))
            }
            (Err(_), Some(owner)) => {
                self.to_repair.borrow_mut().insert(page);
                owner.upkeep.raise();
                Err(known.map_or(HeapError::Repairing(offset), |damage| damage.at(offset)))
            }
        }
    }

    /// Why the page could not be loaded, if that was tried in vain.
    pub fn damage_of(&self, page: u64) -> Option<Damage> {
        self.damaged.borrow().get(&page).copied()
    }

    /// Makes pages resident whose content has no meaning.
    pub fn claim(&self, pages: Range<u64>) {
        self.reach(pages.end);
        pages.filter(|page| !self.is_resident(*page)).for_each(|page| self.admit(page, self.access.get()));
    }

    /// Notes that pages before `end` may be in use.
    #[inline]
    pub fn reach(&self, end: u64) {
        let more = end.saturating_sub(self.end.get());
        self.end.set(self.end.get() + more);
        if more > 0 && self.mode.get() != Mode::Paged {
            self.charge(more as i64);
        }
    }

    /// No page from this one on is in use.
    pub fn end(&self) -> u64 {
        self.end.get()
    }

    /// An absent page has its content now.
    pub fn admit(&self, page: u64, access: Access) {
        self.reach(page + 1);
        if self.damaged.borrow_mut().remove(&page).is_some() {
            self.cache.count(|usage| usage.damaged_pages -= 1);
        }
        let pages = self.set_resident(page);
        if self.mode.get() == Mode::Paged {
            self.charge(pages);
            if page != HEADER_OFFSET / PAGE_BYTES {
                self.cache.enqueue(self.number, page, access);
            }
        }
    }

    /// Gives how many more pages of memory that takes: a new region needs one in the system's page table.
    fn set_resident(&self, page: u64) -> i64 {
        let (mut regions, index) = (self.regions.borrow_mut(), (page / REGION_PAGES) as usize);
        if index >= regions.len() {
            regions.resize_with(index + 1, || None);
        }
        let empty = || Box::new(Region { states: [0; REGION_PAGES as usize], resident: 0 });
        let region = regions[index].get_or_insert_with(empty);
        let before = std::mem::replace(&mut region.states[(page % REGION_PAGES) as usize], RESIDENT);
        assert_eq!(before, 0, "page {page} is admitted once");
        region.resident += 1;
        1 + i64::from(region.resident == 1)
    }

    /// Makes a resident page absent. Gives the pages whose memory has to be discarded before anything else happens.
    pub(super) fn set_absent(&self, page: u64) -> Range<u64> {
        let mut regions = self.regions.borrow_mut();
        let slot = &mut regions[(page / REGION_PAGES) as usize];
        let region = slot.as_mut().expect("a resident page has a region");
        region.states[(page % REGION_PAGES) as usize] = 0;
        region.resident -= 1;
        if region.resident > 0 {
            self.charge(-1);
            return page..page + 1;
        }
        *slot = None;
        self.charge(-2);
        let first = page / REGION_PAGES * REGION_PAGES;
        first..first + REGION_PAGES
    }

    #[inline]
    fn charge(&self, pages: i64) {
        self.charged.set(self.charged.get().wrapping_add_signed(pages));
        if self.cache.charge(pages)
            && let Some(owner) = self.owner.get()
        {
            owner.upkeep.raise();
        }
    }

    /// Begins to keep the whole heap, if the cache has room for it. The caller loads it while it [is warming](Self::is_warming).
    pub fn begin_warming(&self, arena: &Arena) -> bool {
        let more = self.end.get() as i64 - self.charged.get() as i64;
        let fits = self.cache.has_room_for(more);
        if fits {
            self.cache.dequeue(self.number);
            self.mode.set(Mode::Warming);
            self.charge(more);
            arena.use_huge_pages(true);
            arena.note_end(self.end.get() * PAGE_BYTES);
        }
        fits
    }

    pub fn is_warming(&self) -> bool {
        self.mode.get() == Mode::Warming
    }

    /// Every page that was ever written is resident now, unless it is damaged.
    pub fn end_warming(&self, arena: &mut Arena) {
        if self.is_warming() && self.damaged.borrow().is_empty() {
            self.mode.set(Mode::Whole);
            self.regions.take();
            arena.set_paged(false);
        }
    }

    /// Keeps the heap page by page from now on.
    pub(super) fn begin_paging(&self, arena: &mut Arena) {
        let resident: Vec<bool> = (0..self.end.get()).map(|page| self.is_resident(page)).collect();
        arena.use_huge_pages(false);
        arena.set_paged(true);
        self.regions.take();
        self.mode.set(Mode::Paged);
        self.charge(-(self.charged.get() as i64));
        // Huge pages have brought absent neighbours into memory.
        let (mut absent, mut page) = (Vec::new(), 0);
        for run in resident.chunk_by(|one, next| one == next) {
            let pages = page..page + run.len() as u64;
            page = pages.end;
            match run[0] {
                true => pages.for_each(|page| self.admit(page, Access::Attempt)),
                false => absent.push(pages),
            }
        }
        absent.push(page..page.next_multiple_of(REGION_PAGES));
        arena.discard(absent.into_iter());
    }

    /// Runs work that ends at a miss. Gives the pages to load, in order, if it has missed.
    #[inline]
    pub fn attempt<R>(&self, access: Access, work: impl FnOnce() -> R) -> Result<R, Vec<u64>> {
        let outer = self.access.replace(access);
        assert_eq!(outer, Access::Blocking, "attempts do not nest");
        self.forced_in.set(self.forced_at.get());
        let result = work();
        self.access.set(Access::Blocking);
        if self.mode.get() == Mode::Whole {
            return Ok(result);
        }
        let (mut pages, mut expected) = (self.missed.take(), self.expected.borrow_mut());
        if self.forced_at.get() > 0 {
            self.forced_at.update(|at| if pages.is_empty() { 1 } else { at + 1 });
        }
        if pages.is_empty() {
            expected.clear();
            return Ok(result);
        }
        pages.append(&mut expected);
        pages.sort_unstable();
        pages.dedup();
        Err(pages)
    }

    /// Seals a change by `append`, unless the running work has missed. Afterwards that work cannot begin again.
    #[inline]
    pub fn commit(&self, append: impl FnOnce() -> Result<u64, HeapError>) -> Result<u64, HeapError> {
        if let Some(page) = self.missed.borrow().first() {
            return Err(HeapError::NotResident(page * PAGE_BYTES));
        }
        // The changed pages are resident.
        self.forced_in.set(0);
        append().inspect(|_| self.access.set(Access::Blocking))
    }

    /// The running work will probably read this page.
    #[inline]
    pub fn expect(&self, page: u64) {
        if self.access.get() != Access::Blocking && !self.is_resident(page) {
            let mut expected = self.expected.borrow_mut();
            if expected.len() < EXPECTED_MAX {
                expected.push(page);
            }
        }
    }

    pub fn is_pinned(&self, page: u64) -> bool {
        self.pins.borrow().contains_key(&page)
    }

    /// An absent page could not be loaded.
    pub fn note_damaged(&self, page: u64, damage: Damage) {
        if self.damaged.borrow_mut().insert(page, damage).is_none() {
            self.cache.count(|usage| usage.damaged_pages += 1);
        }
    }

    /// The pages that could not be loaded, in order.
    pub fn damaged(&self) -> Vec<u64> {
        self.damaged.borrow().keys().copied().collect()
    }

    /// Takes the pages that wait for a repair, in order.
    pub fn take_to_repair(&self) -> Vec<u64> {
        self.to_repair.take().into_iter().collect()
    }
}

impl Drop for Residency {
    fn drop(&mut self) {
        self.cache.charge(-(self.charged.get() as i64));
        self.cache.count(|usage| usage.damaged_pages -= self.damaged.borrow().len() as u64);
        self.cache.dequeue(self.number);
    }
}

/// Pages that are not evicted while this lives. Accesses to those that could not be loaded fail meanwhile, instead of missing.
pub struct Pins {
    residency: Rc<Residency>,
    pages: Vec<u64>,
}

impl Pins {
    pub(crate) fn new(residency: &Rc<Residency>) -> Self {
        Self { residency: residency.clone(), pages: Vec::new() }
    }

    pub(crate) fn add(&mut self, pages: &[u64]) {
        let mut pins = self.residency.pins.borrow_mut();
        pages.iter().for_each(|page| *pins.entry(*page).or_default() += 1);
        self.pages.extend(pages);
    }
}

impl Drop for Pins {
    fn drop(&mut self) {
        let mut pins = self.residency.pins.borrow_mut();
        for page in &self.pages {
            if let Entry::Occupied(mut count) = pins.entry(*page) {
                *count.get_mut() -= 1;
                if *count.get() == 0 {
                    count.remove();
                }
            }
        }
    }
}
