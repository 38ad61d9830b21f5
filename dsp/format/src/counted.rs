//! How a file counts for quotas, as bits of its mode.

use crate::layout::{UNCOUNTED_BYTES, UNCOUNTED_FILE};

/// What of a file counts. No call of a mount changes it.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Counted {
    /// It counts as a file, and with its size.
    #[default]
    Whole,
    /// It counts as an empty file.
    File,
    /// Its size counts, as a part of another file.
    Bytes,
}

impl Counted {
    #[inline]
    pub(crate) fn of_mode(mode: u32) -> Self {
        match mode & (UNCOUNTED_BYTES | UNCOUNTED_FILE) {
            UNCOUNTED_BYTES => Self::File,
            UNCOUNTED_FILE => Self::Bytes,
            _ => Self::Whole,
        }
    }

    #[inline]
    pub(crate) fn mode_bits(self) -> u32 {
        match self {
            Self::Whole => 0,
            Self::File => UNCOUNTED_BYTES,
            Self::Bytes => UNCOUNTED_FILE,
        }
    }
}
