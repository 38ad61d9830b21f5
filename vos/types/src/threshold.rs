//! The size from which an array is encoded instead of copied.

use std::{fmt, str::FromStr};

use crate::{ParseError, parse_size, show_size};

/// A power of two of bytes, or unset. It is stored as its logarithm, in six bits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Threshold(u8);

/// Smaller arrays are read faster from their own target.
const USUAL_BYTES: u64 = 1 << 20;
/// Less fills no row of any code.
const BYTES_MIN: u64 = 32 << 10;

impl Threshold {
    /// Nobody has chosen one.
    pub const UNSET: Self = Self(0);

    /// The threshold that the lower six bits say.
    pub fn from_bits(bits: u8) -> Self {
        Self(bits & 0x3f)
    }

    /// Its six bits.
    pub fn to_bits(self) -> u8 {
        self.0
    }

    /// Its bytes: 1 MiB if it is unset.
    pub fn bytes(self) -> u64 {
        if self == Self::UNSET { USUAL_BYTES } else { 1 << self.0 }
    }

    /// This one, or the other if this one is unset.
    #[must_use]
    pub fn or(self, other: Self) -> Self {
        if self == Self::UNSET { other } else { self }
    }
}

impl FromStr for Threshold {
    type Err = ParseError;

    fn from_str(text: &str) -> Result<Self, ParseError> {
        match parse_size(text) {
            Ok(bytes @ BYTES_MIN..) if bytes.is_power_of_two() => Ok(Self(bytes.ilog2() as u8)),
            _ => Err(ParseError(format!(
                "{text:?} is no threshold: write a power of two from 32KiB on, such as 16MiB"
            ))),
        }
    }
}

impl fmt::Display for Threshold {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&show_size(self.bytes()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_powers_of_two_that_fill_a_row_are_taken() {
        let bytes = |text: &str| text.parse().map(Threshold::bytes).ok();
        assert_eq!(["32KiB", "16MiB", "1TiB"].map(bytes), [Some(32 << 10), Some(16 << 20), Some(1 << 40)]);
        assert_eq!(["", "0", "1", "16KiB", "3MiB", "many"].map(bytes), [None; 6]);
    }
}
