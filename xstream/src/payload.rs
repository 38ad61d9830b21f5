//! The bytes of a change on their way to replicas. All replicas share one buffer and one checksum.

use std::{
    cell::{Cell, OnceCell},
    rc::Rc,
};

use crate::{FileCommit, IoBuffer, is_zero};

/// Trailing zeros are left out in steps of so many bytes.
const TRIM_BYTES: usize = 128;

/// Bytes that are sent.
pub struct Payload {
    bytes: IoBuffer,
    checksum: OnceCell<u32>,
}

impl Payload {
    /// Takes the memory of `bytes`.
    pub fn new(bytes: IoBuffer) -> Rc<Self> {
        Rc::new(Self { bytes: bytes.into_shared(), checksum: OnceCell::new() })
    }

    /// The bytes. Their parts cost no copy.
    pub fn bytes(&self) -> &IoBuffer {
        &self.bytes
    }

    /// Their CRC32C, which is computed once.
    pub fn checksum(&self) -> u32 {
        *self.checksum.get_or_init(|| daos_crc::crc32c(self.bytes.as_slice()))
    }
}

/// Bytes that are about to be written.
#[derive(Clone)]
pub struct Bytes(Rc<Shared>);

struct Shared {
    own: Cell<Option<IoBuffer>>,
    sent: OnceCell<Rc<Payload>>,
}

impl Bytes {
    pub(crate) fn new(buffer: IoBuffer) -> Self {
        Self(Rc::new(Shared { own: Cell::new(Some(buffer)), sent: OnceCell::new() }))
    }

    pub(crate) fn take(&self) -> IoBuffer {
        self.0.own.take().unwrap_or_else(|| IoBuffer::zeroed(0))
    }

    pub(crate) fn give_back(&self, buffer: IoBuffer) {
        self.0.own.set(Some(buffer));
    }

    /// What replicas get. To be asked for before they are written here.
    pub fn payload(&self) -> Rc<Payload> {
        let share = || {
            let buffer = self.0.own.take().expect("they are not written yet");
            let payload = Payload::new(buffer.whole());
            self.give_back(buffer);
            payload
        };
        self.0.sent.get_or_init(share).clone()
    }
}

/// A [commit](crate::MediaFile::commit), by the paths of its files.
pub struct Commit {
    /// What it does to each.
    pub files: Vec<FileCommit<Rc<str>>>,
    packed: OnceCell<(Vec<usize>, Rc<Payload>)>,
}

impl Commit {
    pub(crate) fn new(files: Vec<FileCommit<Rc<str>>>) -> Rc<Self> {
        Rc::new(Self { files, packed: OnceCell::new() })
    }

    /// The bytes of all writes in a row, each without its trailing zeros; and how many each has there.
    pub fn packed(&self) -> &(Vec<usize>, Rc<Payload>) {
        self.packed.get_or_init(|| {
            let writes = || self.files.iter().flat_map(|file| &file.writes).map(|(_, bytes)| bytes);
            let used = |bytes: &IoBuffer| {
                let zeros = bytes.as_slice().rchunks_exact(TRIM_BYTES).take_while(|chunk| is_zero(chunk));
                bytes.len() - zeros.count() * TRIM_BYTES
            };
            let lengths: Vec<usize> = writes().map(used).collect();
            let bytes = match (writes().next(), &lengths[..]) {
                (Some(only), [used]) => only.part(0..*used),
                _ => IoBuffer::joined(writes().zip(&lengths).map(|(bytes, used)| &bytes.as_slice()[..*used])),
            };
            (lengths, Payload::new(bytes))
        })
    }
}
