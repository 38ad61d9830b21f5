//! The settings of libfabric that can only be given in environment variables.
//!
//! # Invariants
//!
//! * They are set before the first `fi_getinfo` of the process, which is when libfabric reads them, and never afterwards.
//! * [`BUFFER_BYTES`] is the same in every process of a system: `ofi_rxm` refuses a peer whose buffer size differs.

use std::{env, ffi::OsStr, sync::OnceLock};

/// Bytes of one eager buffer of `ofi_rxm`: 16 KiB of body, as much as by shared memory, and room for the headers above it. What does
/// not fit is fetched from its sender's memory, which costs two messages more.
pub const BUFFER_BYTES: usize = (16 << 10) + 512;

/// Variable, value, and whether a value that the user has set stays.
const VARIABLES: &[(&str, &str, Keep)] = &[
    // Part of the protocol between peers, so not the user's to change.
    ("FI_OFI_RXM_BUFFER_SIZE", "16896", Keep::Never),
    // By default connection requests are looked at every 10 ms, which makes a first connection take 34 ms.
    ("FI_OFI_RXM_CM_PROGRESS_INTERVAL", "100", Keep::UsersChoice),
    // Defaults of 2048 cost 88 MB per endpoint; an xstream bounds its own queues far below that.
    ("FI_OFI_RXM_TX_SIZE", "512", Keep::UsersChoice),
    ("FI_OFI_RXM_RX_SIZE", "512", Keep::UsersChoice),
    ("FI_OFI_RXM_MSG_TX_SIZE", "128", Keep::UsersChoice),
    ("FI_OFI_RXM_MSG_RX_SIZE", "128", Keep::UsersChoice),
    // One by default, while the tcp provider below takes all that has arrived.
    ("FI_OFI_RXM_COMP_PER_PROGRESS", "64", Keep::UsersChoice),
    // Receives then belong to the tcp provider. It does not read a connection while no receive is posted, so TCP holds
    // a flood back. Otherwise ofi_rxm reads on and keeps what it reads. Whenever it closes a connection, it reads until
    // no connection has anything more; under a flood that never ends. Also part of the protocol between peers.
    ("FI_OFI_RXM_ENABLE_PASSTHRU", "1", Keep::Never),
    // No reading ahead. When receives run out, the provider may have read ahead. It does not look at those bytes again
    // until more arrive. But a client that has used up its credits sends nothing more.
    ("FI_TCP_PREFETCH_RBUF_SIZE", "0", Keep::Never),
    ("FI_NET_PREFETCH_RBUF_SIZE", "0", Keep::Never),
    // Removing an address also closes the connection behind it. Without this a killed peer's connection, and the memory
    // of what was in flight on it, would stay until the process ends.
    ("FI_AV_REMOVE_CLEANUP", "1", Keep::Never),
];

/// Those for RDMA cards. A library that uses another provider leaves them out, because MPI in the same process reads them too.
const CARD_VARIABLES: &[(&str, &str, Keep)] = &[
    // With the cache a closed region keeps its key, and grants reads and writes whatever was asked for.
    ("FI_MR_CACHE_MAX_COUNT", "0", Keep::Never),
    // All connections share one set of receive buffers. Otherwise each pins 2 MiB.
    ("FI_OFI_RXM_USE_SRX", "1", Keep::UsersChoice),
    // With shared receives it only sizes the completion queue: 128 entries for each. The default exceeds what some devices have.
    ("FI_UNIVERSE_SIZE", "128", Keep::UsersChoice),
];

#[derive(Clone, Copy, PartialEq)]
enum Keep {
    UsersChoice,
    Never,
}

/// The settings that peers need and that may have come too late.
static PREPARED: OnceLock<Vec<String>> = OnceLock::new();

/// What to add when a peer does not answer. Another library, such as MPI, may have initialised libfabric without our settings.
pub(crate) fn doubt() -> String {
    let late = PREPARED.get().filter(|late| !late.is_empty());
    late.map_or_else(String::new, |late| {
        format!(" (the program has loaded libfabric by itself: start it with {})", late.join(" "))
    })
}

/// Puts libfabric's settings into the process's environment, once.
///
/// Opening an endpoint does it as well. A program with threads that read the environment through C (not through
/// `std::env`, which takes a lock) calls this at the start of `main`, before it starts them.
pub fn prepare_process() {
    prepare(true);
}

/// The same without the settings for RDMA cards.
pub fn prepare_process_for_tcp() {
    prepare(false);
}

pub(crate) fn prepare(for_cards: bool) {
    PREPARED.get_or_init(|| {
        let (was_loaded, mut late) = (libfabric_sys::is_in_process(), Vec::new());
        for (name, value, keep) in VARIABLES.iter().chain(CARD_VARIABLES.iter().filter(|_| for_cards)) {
            let present = env::var_os(name);
            let settled = match &present {
                Some(present) => *keep == Keep::UsersChoice || present == OsStr::new(value),
                None => false,
            };
            if !settled {
                // SAFETY: Rust's own accesses to the environment are serialised by the standard library. libfabric reads
                // it in its first fi_getinfo, which in this process comes after this call (every path to it in this crate
                // goes through here first). For C code in other threads the caller orders this call, as documented.
                unsafe { env::set_var(name, value) };
                late.extend((was_loaded && *keep == Keep::Never).then(|| format!("{name}={value}")));
            }
        }
        late
    });
}
