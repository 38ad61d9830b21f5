//! The prefix of a request that changes metadata. It lets the service tell a new request from a repeat that it has forgotten.

use zerocopy::{FromBytes, Immutable, IntoBytes, KnownLayout, Unaligned, little_endian::U64};

/// Set in the header where the body begins with a [`Repeat`].
pub const FLAG_REPEAT: u16 = 4;

/// Which request this is, and how old.
#[derive(Clone, Copy, Debug, FromBytes, IntoBytes, Immutable, KnownLayout, Unaligned)]
#[repr(C)]
pub struct Repeat {
    /// Random, and the same in all attempts and in the body's own field, if it has one. 0: applying the request twice does no harm.
    pub request: U64,
    /// Microseconds from the start of the first attempt to the deadline of this one. 0: no earlier attempt can have been applied.
    pub span_us: U64,
}
