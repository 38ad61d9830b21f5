//! The allocator beside pages that cannot be loaded.

use std::{cell::Cell, rc::Rc};

use super::*;
use crate::{
    Arena, Heap, PageCache, Sealed,
    heap::format,
    paging::{Damage, Residency, Source},
};

/// Chunks whose bitmaps share a page.
const PAGE_CHUNKS: u64 = PAGE_BYTES / crate::layout::BITMAP_BYTES;

/// Pages of zeros. Some of them fail.
struct Device {
    pages: Range<u64>,
    damage: Cell<Option<Damage>>,
}

impl Source for Device {
    fn is_blank(&self, page: u64) -> bool {
        !self.pages.contains(&page)
    }

    fn read_blocking(&self, _: u64, _: &dyn Fn(&[u8])) -> Result<(), Damage> {
        self.damage.get().map_or(Ok(()), Err)
    }
}

/// An empty heap of 2 MiB, whose first `pages` of bitmaps fail.
fn heap_with(pages: u64, damage: Option<Damage>) -> (Heap, Rc<Device>) {
    let layout = Layout::new(2 << 20, 0).unwrap();
    let first = layout.bitmap_table / PAGE_BYTES;
    heap_failing_at(layout, first..first + pages, damage)
}

fn heap_failing_at(layout: Layout, pages: Range<u64>, damage: Option<Damage>) -> (Heap, Rc<Device>) {
    let device = Rc::new(Device { pages, damage: Cell::new(damage) });
    let residency = Residency::new(&PageCache::new(u64::MAX), device.clone());
    let mut arena = Arena::paged(layout.arena_bytes, residency).unwrap();
    format(&mut arena, &layout);
    (Heap::open(arena, layout, Journal::Volatile, Sealed::START).unwrap(), device)
}

fn allocate(heap: &mut Heap, bytes: u64) -> Result<u64, HeapError> {
    let mut transaction = heap.begin();
    let block = transaction.allocate_bytes(bytes)?;
    transaction.seal().map(|_| block.raw())
}

/// Makes a run of the chunk with this index, in the tables alone.
fn make_run(heap: &mut Heap, index: u32, class: u8, bits: u64) {
    let (layout, chunk) = (heap.ledger.layout, heap.ledger.layout.first_chunks().start + index);
    heap.ledger.set_word(layout.chunk_entry(chunk), Use::Run { class }.to_entry()).unwrap();
    heap.ledger.set_word(layout.bitmap(chunk), bits).unwrap();
    let _ = heap.ledger.seal(false).unwrap();
}

fn open_again(heap: &mut Heap) -> Result<(), HeapError> {
    Allocator::open(&heap.ledger).map(|allocator| heap.allocator = allocator)
}

fn runs(heap: &Heap) -> u64 {
    heap.usage().unwrap().classes.iter().map(|class| class.runs).sum()
}

/// The runs stayed in the table without a block, and the pool did not open any more (seed 7710840).
#[test]
fn a_bitmap_that_cannot_be_loaded_leaves_no_empty_run() {
    for damage in [Damage::Unreadable, Damage::Corrupt] {
        let (mut heap, device) = heap_with(1, Some(damage));
        let first = heap.ledger.layout.chunks;
        assert_eq!(allocate(&mut heap, 16), Ok(first + PAGE_CHUNKS * CHUNK_BYTES));
        device.damage.set(None);
        open_again(&mut heap).unwrap();
        assert_eq!(runs(&heap), 1, "{damage:?}");
    }
}

#[test]
fn chunks_whose_bitmap_was_unreadable_stay_free() {
    let (mut heap, device) = heap_with(1, Some(Damage::Unreadable));
    allocate(&mut heap, 16).unwrap();
    device.damage.set(None);
    assert_eq!(allocate(&mut heap, 1024), Ok(heap.ledger.layout.chunks));
}

#[test]
fn unreadable_bitmaps_are_not_taken_for_a_full_heap() {
    let (mut heap, _) = heap_with(4, Some(Damage::Unreadable));
    let before = heap.used_and_free();
    assert!(matches!(allocate(&mut heap, 16), Err(HeapError::UnreadablePage(_))));
    assert_eq!(heap.used_and_free(), before);
}

#[test]
fn a_page_that_a_replica_may_have_costs_no_chunks() {
    let (mut heap, device) = heap_with(1, Some(Damage::CorruptHere));
    allocate(&mut heap, 16).unwrap();
    device.damage.set(None);
    assert_eq!(allocate(&mut heap, 1024), Ok(heap.ledger.layout.chunks));
}

/// In added zones the loss was stored with the summary.
#[test]
fn a_run_with_an_unreadable_page_is_used_again() {
    let layout = Layout::new(2 << 20, 0).unwrap();
    let page = layout.chunks / PAGE_BYTES;
    let (mut heap, device) = heap_failing_at(layout, page..page + 1, Some(Damage::Unreadable));
    let class = class_of(1024, 1).unwrap();
    make_run(&mut heap, 0, class, 1);
    open_again(&mut heap).unwrap();
    assert_eq!(allocate(&mut heap, 1024), Ok(layout.chunks + CHUNK_BYTES));
    device.damage.set(None);
    let rest: Vec<u64> = (0..blocks(class)).map(|_| allocate(&mut heap, 1024).unwrap()).collect();
    assert_eq!(rest.last(), Some(&(layout.chunks + 1024)));
}

#[test]
fn many_unreadable_pages_do_not_stop_allocations() {
    let layout = Layout::new(16 << 20, 0).unwrap();
    let first = layout.bitmap_table / PAGE_BYTES;
    let (mut heap, _) = heap_failing_at(layout, first..first + 20, Some(Damage::Unreadable));
    assert_eq!(allocate(&mut heap, 16), Ok(layout.chunks + 20 * PAGE_CHUNKS * CHUNK_BYTES));

    let first = layout.chunks / PAGE_BYTES;
    let pages = first..first + 20 * CHUNK_BYTES / PAGE_BYTES;
    let (mut heap, _) = heap_failing_at(layout, pages, Some(Damage::Unreadable));
    (0..20).for_each(|run| make_run(&mut heap, run, class_of(16, 1).unwrap(), 1));
    open_again(&mut heap).unwrap();
    assert_eq!(allocate(&mut heap, 16), Ok(layout.chunks + 20 * CHUNK_BYTES));
}

/// The summary of an added zone is stored, and says that the run has room.
#[test]
fn a_run_that_has_lost_its_bitmap_hands_nothing_out() {
    let ((mut heap, _), class) = (heap_with(0, None), class_of(16, 1).unwrap());
    make_run(&mut heap, 0, class, 1);
    open_again(&mut heap).unwrap();
    make_run(&mut heap, 0, class, 0);
    assert_eq!(allocate(&mut heap, 16), Ok(heap.ledger.layout.chunks + CHUNK_BYTES));
}

#[test]
fn the_reserve_is_offered_beside_unreadable_bitmaps() {
    let (mut heap, _) = heap_with(3, Some(Damage::Unreadable));
    heap.set_reserve(8 * CHUNK_BYTES);
    assert_eq!(allocate(&mut heap, 16), Err(HeapError::NoSpace(16)));
    let mut transaction = heap.begin();
    transaction.use_reserve();
    transaction.allocate_bytes(16).unwrap();
}

#[test]
fn an_empty_run_of_an_older_release_counts_as_full() {
    let class = class_of(16, 1).unwrap();
    let (mut heap, _) = heap_with(0, None);
    make_run(&mut heap, 0, class, 0);
    open_again(&mut heap).unwrap();
    assert_eq!(allocate(&mut heap, 16), Ok(heap.ledger.layout.chunks + CHUNK_BYTES));

    // No release has left one in another kind of heap.
    let mut heap = Heap::volatile(2 << 20).unwrap();
    make_run(&mut heap, 0, class, 0);
    assert!(matches!(open_again(&mut heap), Err(HeapError::DamagedTable(_))));
}
