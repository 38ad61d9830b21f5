//! A POST form as S3 reads it: the file's name has no folder, and what follows the file is ignored. `s3s` does neither.

use hyper::http::request::Parts;
use memchr::memmem;

use super::header;
use crate::errors::{Result, error};

const FILE_FIELD: &[u8] = b"; name=\"file\"";
const FILE_NAME: &[u8] = b"filename=\"";

enum State {
    Fields,
    /// With the last bytes that were passed on. A delimiter may begin in them.
    File(Vec<u8>),
    Ended,
}

pub struct Form {
    /// What ends a part.
    delimiter: Vec<u8>,
    state: State,
}

/// Takes the folder from the name of the file. Returns where that line ends, or `None` if it is not in these bytes.
fn strip_folder(form: &mut Vec<u8>) -> Option<usize> {
    let field = memmem::find(&form.to_ascii_lowercase(), FILE_FIELD)?;
    let end = field + memmem::find(&form[field..], b"\r\n")?;
    let Some(name) = memmem::find(&form[field..end], FILE_NAME).map(|at| field + at + FILE_NAME.len()) else {
        form.splice(end..end, *b"; filename=\"\"");
        return Some(end);
    };
    let quoted = form[name..end].split(|byte| *byte == b'"').next()?;
    let folder = memchr::memrchr2(b'/', b'\\', quoted).map_or(0, |last| last + 1);
    form.drain(name..name + folder);
    Some(end - folder)
}

impl Form {
    pub fn new(head: &Parts) -> Self {
        let kind = header(&head.headers, "content-type").unwrap_or_default();
        let parameters = kind.split(';').filter_map(|parameter| parameter.trim().split_once('='));
        let boundary = parameters.into_iter().find(|(name, _)| name.eq_ignore_ascii_case("boundary"));
        let boundary = boundary.map_or("", |(_, value)| value.trim_matches('"'));
        Self { delimiter: format!("\r\n--{boundary}").into_bytes(), state: State::Fields }
    }

    /// Leaves what `s3s` is to get of the next piece.
    pub fn pass(&mut self, piece: &mut Vec<u8>) -> Result {
        let missing =
            || error!(MalformedPOSTRequest, "a form needs the field \"file\" within its first 64 KiB");
        let (mut seen, from) = match std::mem::replace(&mut self.state, State::Ended) {
            State::Fields => (Vec::new(), strip_folder(piece).ok_or_else(missing)?),
            State::File(last) => (last, 0),
            State::Ended => {
                piece.clear();
                return Ok(());
            }
        };
        seen.extend_from_slice(&piece[from..]);
        match memmem::find(&seen, &self.delimiter) {
            Some(at) => {
                piece.truncate(piece.len() - (seen.len() - at - self.delimiter.len()));
                piece.extend_from_slice(b"--\r\n");
            }
            None => {
                self.state = State::File(seen.split_off(seen.len().saturating_sub(self.delimiter.len() - 1)))
            }
        }
        Ok(())
    }
}
