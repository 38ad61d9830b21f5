//! The numbers of replicas. None is used twice, and those of a later generation are higher.
//!
//! | Given | Number |
//! |---|---|
//! | to a founder, or in its place | place + founders × (generation × [`NUMBERS`] + count) |
//! | for a seat | top bit, 31 bits of generation, 28 of count, 4 of place |

use super::NUMBERS;

const OF_SEAT: u64 = 1 << 63;
/// Replicas that exist together have different places, from 1 and below this. So no two of them take over in the same generation.
pub const PLACES: u64 = 16;

/// Whether the replica was made for a seat, and not by a founder.
pub fn is_of_seat(replica: u64) -> bool {
    replica >= OF_SEAT
}

/// All numbers of seats in this generation lie above it.
pub fn floor(generation: u64) -> u64 {
    OF_SEAT | generation << 32
}

/// The number of a seat that follows `last`.
pub fn next(last: u64, place: u64) -> u64 {
    assert!(is_of_seat(last) && (1..PLACES).contains(&place), "no seat follows {last} in place {place}");
    (last / PLACES + 1) * PLACES + place
}

/// The generation in which a replica was made.
pub fn generation(replica: u64, founders: u32) -> u64 {
    if is_of_seat(replica) {
        (replica - OF_SEAT) >> 32
    } else {
        (replica - 1) / (u64::from(founders.max(1)) * NUMBERS)
    }
}

/// The place of a replica, from 1 on.
pub fn place(replica: u64, founders: u32) -> u64 {
    if is_of_seat(replica) { replica % PLACES } else { (replica - 1) % u64::from(founders.max(1)) + 1 }
}
