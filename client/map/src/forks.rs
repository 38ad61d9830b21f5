//! A child of `fork` gets no pages of a mapping, but keeps its addresses.
//!
//! # Invariant
//!
//! * Whoever touches a mapping in a child gets SIGSEGV. The kernel would leave a hole there, which the next allocation may fill.

use std::{
    cell::Cell,
    collections::BTreeMap,
    ptr,
    sync::{Mutex, MutexGuard, Once, PoisonError},
};

use rustix::mm::{self, MapFlags, ProtFlags};

/// The length of each mapping, by address.
type Mappings = BTreeMap<usize, usize>;

static MAPPINGS: Mutex<Mappings> = Mutex::new(BTreeMap::new());

thread_local! {
    /// The thread that forks holds the list meanwhile.
    static HELD: Cell<Option<MutexGuard<'static, Mappings>>> = const { Cell::new(None) };
}

/// The mappings of this process. Each has to leave the list before it is unmapped.
pub fn mappings() -> MutexGuard<'static, Mappings> {
    static WATCHED: Once = Once::new();
    WATCHED.call_once(|| {
        // SAFETY: the three functions stay for as long as the program, and allocate nothing in the child.
        let error = unsafe { libc::pthread_atfork(Some(before), Some(in_parent), Some(in_child)) };
        assert_eq!(error, 0, "there is memory for three handlers");
    });
    lock()
}

fn lock() -> MutexGuard<'static, Mappings> {
    MAPPINGS.lock().unwrap_or_else(PoisonError::into_inner)
}

extern "C" fn before() {
    let _ = HELD.try_with(|held| held.set(Some(lock())));
}

extern "C" fn in_parent() {
    let _ = HELD.try_with(Cell::take);
}

extern "C" fn in_child() {
    let Ok(Some(mappings)) = HELD.try_with(Cell::take) else { return };
    for (&address, &length) in mappings.iter() {
        let (start, flags) = (
            ptr::with_exposed_provenance_mut(address),
            MapFlags::PRIVATE | MapFlags::NORESERVE | MapFlags::FIXED,
        );
        // SAFETY: these are the addresses of a mapping, and the child has none of its pages.
        let _ = unsafe { mm::mmap_anonymous(start, length, ProtFlags::empty(), flags) };
    }
}
