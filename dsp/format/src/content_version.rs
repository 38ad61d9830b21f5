//! A number that tells the contents of a file apart, whatever times programs give it.
//!
//! Each change of the bytes sets the time of modification to the present, so that time is the version as a rule, and writes store nothing more.
//! A call that sets the time first saves the version in a *stamp*. The stamp counts until the time changes again.
//!
//! # Invariants
//!
//! * Two states of a file have the same version only if they have the same bytes, or one of them is being written.
//! * A client that knows no stamps ignores one, and removes it when it sets the time. So it can end a version, and never brings back a stamped one.

use crate::{Inode, Kind, Timestamp, extra::WideTime};

/// The bits of a version that a stamp holds.
const VERSION_MASK: u64 = (1 << 62) - 1;

/// Ties a stamp to one time of modification.
#[inline]
fn check_of(modified: u64) -> u32 {
    (modified.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 33) as u32
}

impl Inode {
    /// Changes with each change of a regular file's bytes, also if its time of modification is put back. Other changes leave it,
    /// unless that time lies before 1678 or after 2262. While the file [is being written](Self::is_being_written), its bytes change without it.
    #[inline]
    pub fn content_version(&self) -> u64 {
        match self.extra.modified.stamp() {
            _ if !self.has_room_for_stamp() => self.changed,
            Some((version, check)) if check == check_of(self.modified) => version,
            _ => self.modified,
        }
    }

    /// The [version](Self::content_version) of a file to which an `Edit` gives its bytes and this time of modification.
    #[inline]
    pub fn first_content_version(modified: Timestamp) -> u64 {
        !modified.to_nanoseconds() & VERSION_MASK
    }

    /// A stamp takes the place of a [`WideTime`], and reads as one beyond the last time of the entry's own field.
    #[inline]
    fn has_room_for_stamp(&self) -> bool {
        self.modified != i64::MAX.cast_unsigned()
            && self.modification_time() == Timestamp::from_nanoseconds(self.modified)
    }

    /// To be called after the time of modification was set.
    #[doc(hidden)]
    #[inline]
    pub fn set_content_version(&mut self, version: u64) {
        if self.kind == Kind::File && self.has_room_for_stamp() {
            self.extra.modified = match version == self.modified {
                true => WideTime::default(),
                false => WideTime::of_stamp(version & VERSION_MASK, check_of(self.modified)),
            };
        }
    }

    /// Saves the record of a stamp, for a file of which no client has seen an earlier state.
    #[doc(hidden)]
    #[inline]
    pub fn drop_stamp(&mut self) {
        self.set_content_version(self.modified);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MADE: u64 = 1_700_000_000_000_000_000;

    /// All releases decode a wide time in this way.
    #[test]
    fn a_stamp_is_no_time() {
        for version in [0, MADE, VERSION_MASK] {
            let stamp = WideTime::of_stamp(version, check_of(MADE));
            assert_eq!(stamp.stamp(), Some((version, check_of(MADE))));
            for stored in [0, MADE, u64::MAX, i64::MIN.cast_unsigned()] {
                assert_eq!(stamp.with(stored), Timestamp::from_nanoseconds(stored));
            }
        }
    }
}
