//! Bounds the chunks of an `aws-chunked` body, because `s3s` holds each signed one as a whole.
//!
//! An unsigned chunk is cut into small ones: some SDKs send a whole object as one. A signed chunk cannot be cut, and has a limit.

use bytes::Bytes;

use super::inbound::Inbound;
use crate::{
    errors::{Error, Result, error},
    memory::{CHUNKS, SMALL_PIECE, charged},
};

const SIGNED_BYTES_MAX: u64 = 8 << 20;
const HEAD_BYTES_MAX: usize = 128;

#[derive(Clone, Copy)]
enum State {
    Head,
    /// So many bytes of an unsigned chunk are left.
    Unsigned(u64),
    /// `s3s` limits these.
    Trailers,
}

pub struct Chunks {
    inbound: Inbound,
    state: State,
}

fn malformed() -> Error {
    error!(IncompleteBody, "the body is not in the encoding aws-chunked, or ends too early")
}

impl Chunks {
    pub fn new(inbound: Inbound) -> Self {
        Self { inbound, state: State::Head }
    }

    async fn read_exactly(&mut self, bytes: &mut Vec<u8>, count: usize) -> Result {
        let end = bytes.len() + count;
        bytes.reserve_exact(count + 2);
        self.inbound.read(bytes, count).await?;
        (bytes.len() == end).then_some(()).ok_or_else(malformed)
    }

    async fn line(&mut self) -> Result<Vec<u8>> {
        let mut line = Vec::new();
        while line.last() != Some(&b'\n') {
            if line.len() > HEAD_BYTES_MAX || !self.inbound.fill().await? {
                return Err(malformed());
            }
            let unread = &mut self.inbound.unread;
            let end = unread.iter().take(HEAD_BYTES_MAX).position(|byte| *byte == b'\n');
            line.extend_from_slice(
                &unread.split_to(end.map_or(unread.len().min(HEAD_BYTES_MAX), |end| end + 1)),
            );
        }
        Ok(line)
    }

    pub async fn next(mut self) -> Result<Option<(Bytes, Self)>> {
        self.inbound.waited = Default::default();
        let bytes = loop {
            match self.state {
                State::Head => {
                    let mut chunk = self.line().await?;
                    let Ok(httparse::Status::Complete((_, size))) = httparse::parse_chunk_size(&chunk) else {
                        return Err(malformed());
                    };
                    if size == 0 {
                        self.state = State::Trailers;
                        break chunk.into();
                    } else if !chunk.contains(&b';') {
                        self.state = State::Unsigned(size);
                    } else if size > SIGNED_BYTES_MAX {
                        return Err(error!(InvalidRequest, "a signed chunk may have at most 8 MiB"));
                    } else {
                        let charge = self
                            .inbound
                            .exchange
                            .charge(&CHUNKS, (size as usize).saturating_sub(SMALL_PIECE))?;
                        self.read_exactly(&mut chunk, size as usize + 2).await?;
                        break charged(chunk, Some(charge));
                    }
                }
                State::Unsigned(0) => {
                    self.state =
                        (self.line().await? == b"\r\n").then_some(State::Head).ok_or_else(malformed)?
                }
                State::Unsigned(left) => {
                    let count = left.min(SMALL_PIECE as u64 / 2);
                    let mut chunk = format!("{count:x}\r\n").into_bytes();
                    self.read_exactly(&mut chunk, count as usize).await?;
                    chunk.extend_from_slice(b"\r\n");
                    self.state = State::Unsigned(left - count);
                    break chunk.into();
                }
                State::Trailers if self.inbound.fill().await? => {
                    break std::mem::take(&mut self.inbound.unread);
                }
                State::Trailers => return Ok(None),
            }
        };
        Ok(Some((bytes, self)))
    }
}
