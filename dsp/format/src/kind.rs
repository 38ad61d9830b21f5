//! Every type of file that POSIX has, and times of any year.

use crate::FileType;

/// The bits of `st_mode` that hold the kind.
pub const TYPE_MASK: u32 = 0o170_000;

/// What an entry is. [`FileType`] shows the last four as empty files.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Kind {
    /// A regular file.
    File,
    /// A directory.
    Directory,
    /// A symbolic link.
    Symlink,
    /// A named pipe.
    Fifo,
    /// The name of a Unix socket.
    Socket,
    /// A character device.
    CharDevice,
    /// A block device.
    BlockDevice,
}

impl Kind {
    /// Its bits in `st_mode`.
    pub fn mode_bits(self) -> u32 {
        match self {
            Self::File => 0o100_000,
            Self::Directory => 0o040_000,
            Self::Symlink => 0o120_000,
            Self::Fifo => 0o010_000,
            Self::Socket => 0o140_000,
            Self::CharDevice => 0o020_000,
            Self::BlockDevice => 0o060_000,
        }
    }

    /// The kind that an `st_mode` names.
    #[inline]
    pub fn of_mode(mode: u32) -> Option<Self> {
        use Kind::{BlockDevice, CharDevice, Directory, Fifo, File, Socket, Symlink};
        [File, Directory, Symlink, Fifo, Socket, CharDevice, BlockDevice]
            .into_iter()
            .find(|kind| kind.mode_bits() == mode & TYPE_MASK)
    }

    #[inline]
    pub(crate) fn file_type(self) -> FileType {
        match self {
            Self::Directory => FileType::Directory,
            Self::Symlink => FileType::Symlink,
            _ => FileType::File,
        }
    }
}

const NANOSECONDS: i64 = 1_000_000_000;

/// A moment, as in `struct timespec`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Timestamp {
    /// Since 1970; negative before.
    pub seconds: i64,
    /// After that second: below 10^9.
    pub nanoseconds: u32,
}

impl Timestamp {
    /// The moment that a time field of [`Inode`](crate::Inode) names: nanoseconds since 1970, in two's complement.
    #[inline]
    pub fn from_nanoseconds(nanoseconds: u64) -> Self {
        let signed = nanoseconds.cast_signed();
        Self { seconds: signed.div_euclid(NANOSECONDS), nanoseconds: signed.rem_euclid(NANOSECONDS) as u32 }
    }

    /// The same the other way round. Moments before 1678 and after 2262 are clamped.
    #[inline]
    pub fn to_nanoseconds(self) -> u64 {
        let exact = i128::from(self.seconds) * i128::from(NANOSECONDS) + i128::from(self.nanoseconds);
        (exact.clamp(i64::MIN.into(), i64::MAX.into()) as i64).cast_unsigned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_exact_within_the_range_and_clamped_beyond_it() {
        for nanoseconds in [0, 1, -1, -1_500_000_000, i64::MAX, i64::MIN].map(i64::cast_unsigned) {
            assert_eq!(Timestamp::from_nanoseconds(nanoseconds).to_nanoseconds(), nanoseconds);
        }
        let before = Timestamp::from_nanoseconds((-500_000_000i64).cast_unsigned());
        assert_eq!(before, Timestamp { seconds: -1, nanoseconds: 500_000_000 });
        assert_eq!(Timestamp { seconds: 1 << 40, nanoseconds: 0 }.to_nanoseconds(), i64::MAX as u64);
        assert_eq!(Timestamp { seconds: i64::MIN, nanoseconds: 0 }.to_nanoseconds(), i64::MIN as u64);
    }
}
