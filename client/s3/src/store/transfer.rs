//! Moves bytes between connections and files, several pieces at once, within the [budget](crate::memory).

use std::{collections::VecDeque, ops::Range, rc::Rc};

use bytes::{Buf, Bytes};
use daos::IoBuffer;
use daos_xstream::sync::Receiver;
use futures_util::{
    StreamExt,
    stream::{self, LocalBoxStream},
};

use super::{File, Seen, record::Object};
use crate::{
    buckets::Bucket,
    checksums::Verifier,
    errors::{Result, error},
    memory::{Charge, PIECES, SMALL_PIECE, charged},
};

/// Most bytes of one request.
pub const BODY_BYTES_MAX: u64 = 5 << 30;
/// The size of a cell.
const LARGE_PIECE: u64 = 1 << 20;
const PIECES_UNDER_WAY: usize = 3;

pub type Stream = LocalBoxStream<'static, Result<Bytes>>;

/// An open file that is closed when it is dropped.
pub struct Open {
    file: Option<File>,
    bucket: Rc<Bucket>,
    /// It is read at an earlier epoch. No target knows of it, so there is nothing to close.
    is_past: bool,
}

impl Open {
    pub fn new(bucket: &Rc<Bucket>, file: File) -> Self {
        Self { file: Some(file), bucket: bucket.clone(), is_past: false }
    }

    /// A file of a [moment](Bucket::moment).
    pub fn past(bucket: &Rc<Bucket>, file: File) -> Self {
        Self { file: Some(file), bucket: bucket.clone(), is_past: true }
    }

    /// `None` if the file has lost its name since it was seen.
    pub async fn seen(bucket: &Rc<Bucket>, seen: &Seen) -> Result<Option<Self>> {
        Ok(seen.open().await?.map(|file| Self::new(bucket, file)))
    }

    pub fn file(&self) -> &File {
        self.file.as_ref().expect("only closing takes it")
    }

    pub async fn close(mut self) -> Result {
        Ok(self.file.take().expect("it is closed once").close().await?)
    }
}

impl Drop for Open {
    fn drop(&mut self) {
        if let Some(file) = self.file.take().filter(|_| !self.is_past) {
            let bucket = self.bucket.clone();
            self.bucket.spawn(async move { drop((file.close().await, bucket)) });
        }
    }
}

/// The length of the piece at the start of `range`, and its charge. Without a charge it is small.
fn plan_piece(range: &Range<u64>) -> (usize, Option<Charge>) {
    let length = |piece: u64| (piece - range.start % piece).min(range.end - range.start) as usize;
    match PIECES.charge(length(LARGE_PIECE)) {
        None => (length(SMALL_PIECE as u64), None),
        charge => (length(LARGE_PIECE), charge),
    }
}

async fn joined<T>(task: Receiver<Result<T>>) -> Result<T> {
    task.await.map_err(|_| error!(ServiceUnavailable, "the gateway stops"))?
}

/// The bytes of an object. Replacing or deleting the object does not change them.
pub enum Content {
    Small(Bytes),
    Large(Open),
}

struct Reader {
    open: Rc<Open>,
    left: Range<u64>,
    under_way: VecDeque<Receiver<Result<Bytes>>>,
    /// The size and the version of the content for which the object's ETag holds.
    promised: Option<(u64, u64)>,
}

impl Reader {
    async fn next(mut self) -> Result<Option<(Bytes, Self)>> {
        let changed =
            || error!(ServiceUnavailable, "a program on a mount has changed the file while it was read");
        while !self.left.is_empty() && self.under_way.len() < PIECES_UNDER_WAY {
            let (length, charge) = plan_piece(&self.left);
            if charge.is_none() && !self.under_way.is_empty() {
                break;
            }
            let (open, offset) = (self.open.clone(), self.left.start);
            self.left.start += length as u64;
            self.under_way.push_back(self.open.bucket.spawn(async move {
                let bytes = open.file().read_bytes(offset, length).await?;
                if bytes.len() == length { Ok(charged(bytes, charge)) } else { Err(changed()) }
            }));
        }
        let Some(task) = self.under_way.pop_front() else { return Ok(None) };
        let bytes = joined(task).await?;
        if let Some(promised) = self.promised.filter(|_| self.left.is_empty() && self.under_way.is_empty()) {
            let inode = self.open.file().stat().await?;
            if (inode.size, inode.content_version()) != promised || inode.is_being_written() {
                return Err(changed());
            }
        }
        Ok(Some((bytes, self)))
    }
}

impl Content {
    pub fn read(self, object: Option<&Object>, range: Range<u64>) -> Stream {
        match self {
            Self::Small(bytes) => {
                stream::iter([Ok(bytes.slice(range.start as usize..range.end as usize))]).boxed_local()
            }
            Self::Large(open) => {
                let promised = object
                    .map(|object| &object.inode)
                    .filter(|inode| !inode.is_being_written())
                    .map(|inode| (inode.size, inode.content_version()));
                let reader =
                    Reader { open: Rc::new(open), left: range, under_way: VecDeque::new(), promised };
                stream::try_unfold(reader, Reader::next).boxed_local()
            }
        }
    }
}

/// Bytes to store, of a stated length.
pub struct Source {
    stream: Stream,
    unread: Bytes,
    pub length: u64,
    pub verifier: Verifier,
}

impl Source {
    pub fn new(stream: Stream, length: u64, verifier: Verifier) -> Result<Self> {
        if length > BODY_BYTES_MAX {
            return Err(error!(
                EntityTooLarge,
                "one request may store at most 5 GiB; use a multipart upload"
            ));
        }
        Ok(Self { stream, unread: Bytes::new(), length, verifier })
    }

    /// False at the end.
    async fn refill(&mut self) -> Result<bool> {
        while self.unread.is_empty() {
            // An empty slice still holds the buffer of its connection.
            self.unread = Bytes::new();
            let Some(bytes) = self.stream.next().await else { return Ok(false) };
            self.unread = bytes?;
        }
        Ok(true)
    }

    async fn piece(&mut self, length: usize) -> Result<IoBuffer> {
        let mut piece = IoBuffer::for_overwrite(length);
        let mut room = piece.as_mut_slice();
        while !room.is_empty() {
            if !self.refill().await? {
                return Err(error!(IncompleteBody, "the body is shorter than its stated length"));
            }
            let (filled, rest) = room.split_at_mut(self.unread.len().min(room.len()));
            self.unread.copy_to_slice(filled);
            self.verifier.update(filled);
            room = rest;
        }
        Ok(piece)
    }

    /// Signatures and trailers are checked only when the end of the stream is read.
    async fn check_end(&mut self) -> Result {
        match self.refill().await? {
            true => Err(error!(InvalidRequest, "the body is longer than its stated length")),
            false => Ok(()),
        }
    }

    pub async fn read_small(&mut self) -> Result<IoBuffer> {
        assert!(self.length <= SMALL_PIECE as u64, "larger bodies need a charge");
        let bytes = self.piece(self.length as usize).await?;
        self.check_end().await.map(|()| bytes)
    }

    /// Writes all bytes at `offset`. The inner error is the source's: then no write is under way or in doubt.
    pub async fn write_to(&mut self, open: &Open, offset: u64) -> Result<Result> {
        let (mut left, mut under_way) = (offset..offset + self.length, VecDeque::new());
        let (mut written, mut read) = (Ok(()), Ok(()));
        while !left.is_empty() && written.is_ok() && read.is_ok() {
            let (length, charge) = plan_piece(&left);
            let allowed = if charge.is_some() { PIECES_UNDER_WAY } else { 1 };
            while under_way.len() >= allowed
                && let Some(task) = under_way.pop_front()
            {
                written = written.and(joined(task).await);
            }
            let (file, offset) = (open.file().clone(), left.start);
            left.start += length as u64;
            read = self.piece(length).await.map(|piece| {
                under_way.push_back(open.bucket.spawn(async move {
                    let _charge = charge;
                    Ok(file.write(offset, piece).await.1?)
                }));
            });
        }
        for task in under_way {
            written = written.and(joined(task).await);
        }
        written?;
        Ok(if read.is_ok() { self.check_end().await } else { read })
    }
}
