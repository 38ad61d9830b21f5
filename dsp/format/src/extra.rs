//! Attributes that few entries have. They are one record, which is absent while all of them are zero.

use zerocopy::{
    FromBytes, Immutable, IntoBytes, KnownLayout, Unaligned,
    little_endian::{I64, U32, U64},
};

use crate::Timestamp;

/// A time that nanoseconds in 64 bits cannot hold. It counts while the entry's own field has its clamped value.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, FromBytes, IntoBytes, Immutable, KnownLayout, Unaligned,
)]
#[repr(C)]
pub(crate) struct WideTime {
    seconds: I64,
    nanoseconds: U32,
}

/// The marks of a [stamp](crate::content_version). Its seconds lie beyond every clamped time, and no time has its nanoseconds.
const STAMP_SECONDS: i64 = 1 << 62;
const STAMP_NANOSECONDS: u32 = 1 << 31;

impl WideTime {
    /// A stamp with a version of 62 bits, and a check of 31.
    #[inline]
    pub(crate) fn of_stamp(version: u64, check: u32) -> Self {
        let (seconds, nanoseconds) = (version.cast_signed() | STAMP_SECONDS, check | STAMP_NANOSECONDS);
        Self { seconds: seconds.into(), nanoseconds: nanoseconds.into() }
    }

    /// The version and the check, if it is a stamp.
    #[inline]
    pub(crate) fn stamp(self) -> Option<(u64, u32)> {
        let check = self.nanoseconds.get().checked_sub(STAMP_NANOSECONDS)?;
        Some(((self.seconds.get() & !STAMP_SECONDS).cast_unsigned(), check))
    }

    /// What to keep beside the clamped value of a time.
    #[inline]
    pub(crate) fn of(time: Timestamp) -> Self {
        match Timestamp::from_nanoseconds(time.to_nanoseconds()) == time {
            true => Self::default(),
            false => Self { seconds: time.seconds.into(), nanoseconds: time.nanoseconds.into() },
        }
    }

    /// The time that this and the entry's field mean together.
    #[inline]
    pub(crate) fn with(self, clamped: u64) -> Timestamp {
        let wide = Timestamp { seconds: self.seconds.get(), nanoseconds: self.nanoseconds.get() };
        if wide.to_nanoseconds() == clamped { wide } else { Timestamp::from_nanoseconds(clamped) }
    }
}

/// The record of [`akey::EXTRA`](crate::layout::akey::EXTRA).
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, FromBytes, IntoBytes, Immutable, KnownLayout, Unaligned,
)]
#[repr(C)]
pub(crate) struct Extra {
    pub(crate) device: U64,
    pub(crate) file_flags: U32,
    /// Names of an inode that lies in the table of links; 0 for one that lies with its entry.
    pub(crate) links: U32,
    pub(crate) accessed: WideTime,
    pub(crate) modified: WideTime,
}

const _: () = assert!(size_of::<Extra>() == 40);
