//! Reads a whole input up to a stated limit, so that `/dev/zero` or a wrong path cannot take all memory.

use std::io::{self, ErrorKind, Read};

use crate::show_size;

/// The most that one kind of input may hold.
#[derive(Clone, Copy, Debug)]
pub struct Limit {
    /// The kind of input, as a refusal names it: "a server file".
    pub what: &'static str,
    /// The largest size that is accepted.
    pub bytes_max: u64,
}

impl Limit {
    /// For the server file, which both the engine and `dmg` read.
    pub const SERVER_FILE: Self = Self { what: "a server file", bytes_max: 1 << 20 };
    /// For an engine's `superblock.json`, which `dmg` reads as well.
    pub const SUPERBLOCK: Self = Self { what: "a superblock", bytes_max: 1 << 20 };

    /// Reads `source` to its end. Fails with [`ErrorKind::FileTooLarge`] as soon as one byte too many has arrived.
    pub fn read(self, source: impl Read) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::new();
        source.take(self.bytes_max.saturating_add(1)).read_to_end(&mut bytes)?;
        if bytes.len() as u64 > self.bytes_max {
            let message = format!("too large: {} may have at most {}", self.what, show_size(self.bytes_max));
            return Err(io::Error::new(ErrorKind::FileTooLarge, message));
        }
        Ok(bytes)
    }

    /// As [`Self::read`], for text that people edit: UTF-8, or UTF-16 with a byte order mark, as Windows saves it.
    ///
    /// The byte order mark is dropped, and every line ends with a line feed alone.
    pub fn read_text(self, source: impl Read) -> io::Result<String> {
        let bytes = self.read(source)?;
        let text = match &bytes[..] {
            [0xff, 0xfe, rest @ ..] => from_utf16(rest, u16::from_le_bytes),
            [0xfe, 0xff, rest @ ..] => from_utf16(rest, u16::from_be_bytes),
            [0xef, 0xbb, 0xbf, rest @ ..] | rest => str::from_utf8(rest).ok().map(str::to_owned),
        };
        let not_text =
            || io::Error::new(ErrorKind::InvalidData, format!("not text: save {} as UTF-8", self.what));
        Ok(text.ok_or_else(not_text)?.replace("\r\n", "\n").replace('\r', "\n"))
    }
}

fn from_utf16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> Option<String> {
    let (pairs, []) = bytes.as_chunks() else { return None };
    char::decode_utf16(pairs.iter().copied().map(unit)).collect::<Result<_, _>>().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMIT: Limit = Limit { what: "a list", bytes_max: 1024 };

    #[test]
    fn endless_input_is_refused_with_its_limit() {
        assert_eq!(LIMIT.read(&[7; 1024][..]).unwrap(), [7; 1024]);
        let error = LIMIT.read(io::repeat(0)).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::FileTooLarge);
        assert_eq!(error.to_string(), format!("too large: a list may have at most {}", show_size(1024)));
    }

    #[test]
    fn text_is_read_as_editors_save_it() {
        let saved: [&[u8]; 5] =
            [b"a\nb", b"\xef\xbb\xbfa\r\nb", b"a\rb", b"\xff\xfea\0\r\0\n\0b\0", b"\xfe\xff\0a\0\n\0b"];
        for bytes in saved {
            assert_eq!(LIMIT.read_text(bytes).unwrap(), "a\nb");
        }
        for bytes in [&b"\xe4"[..], b"\xff\xfea"] {
            assert_eq!(LIMIT.read_text(bytes).unwrap_err().kind(), ErrorKind::InvalidData);
        }
    }
}
