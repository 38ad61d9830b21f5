//! The symbol that only programs of release 0.1.0 call.

use std::ffi::c_int;

use super::{Answer, Event, Info, Properties, Ranks, Style, begin};

/// For programs of release 0.1.0: their info is shorter, they get all engines, and they ask for no properties.
#[unsafe(no_mangle)]
unsafe extern "C" fn daos_pool_query(
    pool: u64,
    ranks: *mut *mut Ranks,
    info: *mut Info,
    _properties: *mut Properties,
    event: *mut Event,
) -> c_int {
    // SAFETY: C says what they are.
    unsafe { begin(Style::Daos, event, || Ok(Answer::of_query(info, ranks).ask(pool))) }
}
