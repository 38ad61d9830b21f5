//! Keys that are paths inside their bucket.

use daos::fs::NAME_BYTES_MAX;

use crate::errors::{Result, error};

/// The folder in a bucket's root for its settings, older versions and uploads. No key leads there.
pub const HIDDEN: &str = ".daos-s3";
pub const KEY_BYTES_MAX: usize = 1024;

/// A key whose parts are all names of files. One that ends with a slash is a folder.
#[derive(Clone, Copy)]
pub struct Key<'a>(&'a str);

/// Whether XML and headers carry a text unchanged.
pub fn is_plain(text: &str) -> bool {
    !text.contains(|c: char| c.is_ascii_control() || matches!(c, '\u{fffe}' | '\u{ffff}'))
}

/// Why a text cannot be a part of a key.
pub fn fault_of(name: &str) -> Option<&'static str> {
    match name {
        "" => Some("it begins with a slash, or has two in a row"),
        "." | ".." => Some("it has a part . or .."),
        _ if name.len() > NAME_BYTES_MAX => Some("it has more than 255 bytes between two slashes"),
        _ if name.contains('\0') => Some("it has the character NUL"),
        _ => None,
    }
}

impl<'a> Key<'a> {
    pub fn parse(text: &'a str) -> Result<Self> {
        if text.len() > KEY_BYTES_MAX {
            return Err(error!(KeyTooLongError, "a key may have at most {KEY_BYTES_MAX} bytes"));
        }
        let key = Self(text);
        let reserved =
            (key.parts().next() == Some(HIDDEN)).then_some("the gateway keeps its own files there");
        match key.parts().find_map(fault_of).or(reserved) {
            Some(fault) => {
                Err(error!(InvalidArgument, "the key {text:?} cannot be the path of a file: {fault}"))
            }
            None => Ok(key),
        }
    }

    pub fn text(self) -> &'a str {
        self.0
    }

    pub fn is_folder(self) -> bool {
        self.0.ends_with('/')
    }

    pub fn parts(self) -> std::str::Split<'a, char> {
        self.0.strip_suffix('/').unwrap_or(self.0).split('/')
    }

    pub fn parents(self) -> std::str::Split<'a, char> {
        let mut parts = self.parts();
        parts.next_back();
        parts
    }

    pub fn name(self) -> &'a [u8] {
        self.parts().next_back().unwrap_or_default().as_bytes()
    }
}
