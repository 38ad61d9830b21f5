//! Reads and writes of a file with [`Bytes`].

use bytes::Bytes;
use daos_xstream::{IoBuffer, boxed};

use crate::{File, FsError, fs::Store};

impl<T: Store> File<T> {
    /// Writes `data` at `offset`. Large data is not copied: the fabric takes it from the caller's memory.
    #[boxed]
    pub async fn write_bytes(&self, offset: u64, data: Bytes) -> Result<(), FsError> {
        self.write(offset, data.into()).await.1
    }

    /// Reads up to `length` bytes at `offset`, and fewer at the end of the file.
    ///
    /// The result is the memory that the fabric has filled.
    #[boxed]
    pub async fn read_bytes(&self, offset: u64, length: usize) -> Result<Bytes, FsError> {
        let (mut room, within) = self.read(offset, IoBuffer::for_overwrite(length)).await;
        room.set_len(within?);
        Ok(room.into())
    }
}
