//! The memory of dropped buffers, for those to come. Fresh memory costs a page fault for each block, which is more than filling it takes.

use std::{cell::RefCell, collections::VecDeque};

use daos_memory::Blocks;

/// Buffers of one block are kept apart, at most so many: aligned memory is slow to get from the allocator.
const SPARE_SINGLES_MAX: usize = 256;
/// Buffers between one block and this size are rare.
const SPARE_BLOCKS_MIN: usize = 4;
/// Blocks that a thread usually keeps for buffers to come, and the most of one buffer: 16 MiB.
const SPARE_BLOCKS_MAX: usize = 4096;

#[derive(Default)]
struct Spare {
    runs: VecDeque<Blocks>,
    blocks: usize,
    /// So many more than usual may be kept.
    further_blocks: usize,
    /// So many of the first runs have not been used since the last [`free_idle_buffers`].
    idle: usize,
    singles: Vec<Blocks>,
}

thread_local! {
    static SPARE: RefCell<Spare> = RefCell::default();
}

/// Frees the memory that this thread keeps for buffers to come, if no buffer has used it since the last call.
pub fn free_idle_buffers() {
    SPARE.with_borrow_mut(|spare| {
        spare.blocks -= spare.runs.drain(..spare.idle).map(|run| run.count()).sum::<usize>();
        spare.idle = spare.runs.len();
    });
}

/// Lets this thread keep so many more bytes for buffers to come. It must call [`free_idle_buffers`] from time to time.
pub fn keep_further_buffers(bytes: usize) {
    SPARE.with_borrow_mut(|spare| spare.further_blocks = bytes / crate::BLOCK_BYTES);
}

/// Kept memory of at least `wanted` blocks, and at most twice as many.
#[inline]
pub(super) fn take(wanted: usize) -> Option<Blocks> {
    let spare = SPARE.try_with(|spare| {
        let spare = &mut *spare.borrow_mut();
        if wanted == 1 {
            return spare.singles.pop();
        }
        // The one that was dropped last is the one most likely to be in the cache.
        let place = spare.runs.iter().rposition(|run| (wanted..=2 * wanted).contains(&run.count()))?;
        let run = spare.runs.remove(place)?;
        spare.blocks -= run.count();
        spare.idle -= usize::from(place < spare.idle);
        Some(run)
    });
    spare.ok().flatten()
}

/// Keeps memory, or frees it. A thread that is ending keeps nothing any more.
#[inline]
pub(super) fn keep(run: Blocks) {
    if run.count() == 1 {
        let _ = SPARE.try_with(|spare| {
            let singles = &mut spare.borrow_mut().singles;
            singles.extend((singles.len() < SPARE_SINGLES_MAX).then_some(run));
        });
    } else if (SPARE_BLOCKS_MIN..=SPARE_BLOCKS_MAX).contains(&run.count()) {
        let _ = SPARE.try_with(|spare| {
            let spare = &mut *spare.borrow_mut();
            spare.blocks += run.count();
            spare.runs.push_back(run);
            // Those that nobody has asked for the longest make room.
            while spare.blocks > SPARE_BLOCKS_MAX + spare.further_blocks {
                spare.blocks -= spare.runs.pop_front().map_or(0, |run| run.count());
                spare.idle = spare.idle.saturating_sub(1);
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{BLOCK_BYTES, IoBuffer};

    #[test]
    fn memory_is_used_again_and_only_within_bounds() {
        let large = IoBuffer::zeroed(1 << 20);
        let address = large.as_slice().as_ptr();
        drop(large);
        let again = IoBuffer::for_overwrite((1 << 20) - 5);
        assert_eq!((again.as_slice().as_ptr(), again.len()), (address, (1 << 20) - 5));
        let other = IoBuffer::for_overwrite(1 << 20);
        assert_ne!(other.as_slice().as_ptr(), address);
        drop(again);
        // Much larger than wanted: kept for somebody who needs it.
        assert_ne!(IoBuffer::for_overwrite(8192).as_slice().as_ptr(), address);
        let many: Vec<_> = (0..32).map(|_| IoBuffer::zeroed(1 << 20)).collect();
        drop(many);
        SPARE.with_borrow(|spare| {
            assert_eq!(spare.blocks, spare.runs.iter().map(Blocks::count).sum::<usize>());
            assert!(spare.blocks <= SPARE_BLOCKS_MAX);
        });
        keep_further_buffers(4 << 20);
        drop(Vec::from_iter((0..32).map(|_| IoBuffer::zeroed(1 << 20))));
        assert_eq!(SPARE.with_borrow(|spare| spare.blocks * BLOCK_BYTES), 20 << 20);
    }

    #[test]
    fn only_memory_that_nobody_uses_is_freed() {
        let kept = || SPARE.with_borrow(|spare| spare.blocks * BLOCK_BYTES);
        drop([IoBuffer::zeroed(1 << 20), IoBuffer::zeroed(1 << 16)]);
        free_idle_buffers();
        assert_eq!(kept(), (1 << 20) + (1 << 16));
        drop(IoBuffer::for_overwrite(1 << 16));
        free_idle_buffers();
        assert_eq!(kept(), 1 << 16);
        free_idle_buffers();
        assert_eq!(kept(), 0);
    }
}
