//! How many of its seeds a test runs.

use std::ops::Range;

/// The first third of `all`. With `DAOS_ALL_SEEDS` in the environment it is all of them; `scripts/test.sh --full` sets that.
pub fn seeds_of(all: Range<u64>) -> Range<u64> {
    match std::env::var_os("DAOS_ALL_SEEDS") {
        Some(_) => all,
        None => all.start..all.start + (all.end - all.start).div_ceil(3),
    }
}
