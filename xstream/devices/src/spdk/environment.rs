//! SPDK's environment: its registered memory and its access to PCIe. A process has one.

use std::{
    ffi::CString,
    io,
    sync::{OnceLock, PoisonError, RwLock},
};

use daos_xstream::MediaError;

use super::sys;

/// Without huge pages the heap has a fixed size. Only the pages in use cost memory.
const HEAP_BASE_MIB: usize = 256;
const QUEUE_PAIR_MIB: usize = 3;

static IS_EXITING: RwLock<bool> = RwLock::new(false);

/// Proof that SPDK has started.
#[derive(Clone, Copy, Debug)]
pub struct Spdk {
    pub(super) has_pcie: bool,
}

impl Spdk {
    /// Starts SPDK, with memory for at least so many queue pairs. Only PCIe needs huge pages. Later calls return the first one's result.
    pub fn start(has_pcie: bool, queue_pairs: usize) -> Result<Self, MediaError> {
        static STARTED: OnceLock<Result<Spdk, MediaError>> = OnceLock::new();
        let start = || {
            // SPDK pins the thread that starts it.
            let started =
                std::thread::scope(|scope| scope.spawn(|| initialize(has_pcie, queue_pairs)).join());
            started.expect("SPDK starts without a panic").map(|()| Self { has_pcie }).map_err(|error| {
                let remedy =
                    if has_pcie { "reserve huge pages for this user" } else { "raise the memory limit" };
                MediaError::Failed(format!(
                    "SPDK cannot start: {error}; {remedy}, and start the engine again"
                ))
            })
        };
        STARTED.get_or_init(start).clone()
    }
}

fn initialize(has_pcie: bool, queue_pairs: usize) -> io::Result<()> {
    // The default is CPU 0, which this process may not be allowed to use.
    let cores = CString::new(format!("0@{}", rustix::thread::sched_getcpu()))?;
    let mut options = sys::spdk_env_opts { opts_size: size_of::<sys::spdk_env_opts>(), ..Default::default() };
    // SAFETY: the options state their size, and no other thread uses SPDK yet.
    unsafe {
        sys::spdk_env_opts_init(&mut options);
        sys::spdk_log_set_level(sys::SPDK_LOG_DISABLED);
        sys::spdk_log_set_print_level(sys::SPDK_LOG_WARN);
    }
    options.name = c"daos_engine".as_ptr();
    (options.core_mask, options.lcore_map) = (std::ptr::null(), cores.as_ptr());
    if !has_pcie {
        (options.no_pci, options.no_huge) = (true, true);
        options.mem_size = (HEAP_BASE_MIB + QUEUE_PAIR_MIB * queue_pairs).next_multiple_of(2) as i32;
    }
    // SAFETY: this runs once, and the strings outlive the call.
    let code = unsafe { sys::spdk_env_init(&options) };
    if code != 0 {
        return Err(io::Error::from_raw_os_error(-code));
    }
    // SAFETY: the handler touches only a static.
    unsafe { libc::atexit(note_exit) };
    Ok(())
}

extern "C" fn note_exit() {
    *IS_EXITING.write().unwrap_or_else(PoisonError::into_inner) = true;
}

/// Runs the work of a background thread, unless the process exits: SPDK then unmaps its memory.
pub fn unless_exiting<T>(work: impl FnOnce() -> T) -> Option<T> {
    let is_exiting = IS_EXITING.read().ok()?;
    (!*is_exiting).then(work)
}
