//! The log file: positions that only grow, on a file that is written round and round.

use std::{cell::RefCell, ops::Range, rc::Rc};

use daos_xstream::{BLOCK_BYTES, Durability, FileCommit, IoBuffer, MediaError, MediaFile};

/// What is compared with replicas at once.
const COMPARED_BYTES: u64 = 256 << 10;

/// The file of a log.
#[derive(Clone)]
pub(crate) struct LogFile<F> {
    file: F,
    bytes: u64,
}

impl<F: MediaFile> LogFile<F> {
    /// The log in `file`, all of it.
    pub fn new(file: F) -> Self {
        Self { bytes: file.size(), file }
    }

    /// Bytes of the file.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Where a position lies in the file.
    pub fn place(&self, position: u64) -> u64 {
        position % self.bytes
    }

    /// Writes whole blocks at `position`; durable on return. Gives the buffer back.
    pub async fn write(&self, position: u64, buffer: IoBuffer) -> (IoBuffer, Result<(), MediaError>) {
        let place = self.place(position);
        let before_end = (self.bytes - place) as usize;
        if buffer.len() <= before_end {
            return self.file.write(place, buffer, Durability::Durable).await;
        }
        // Once per round a frame goes over the end of the file. Its checksum covers both parts.
        let (head, tail) = buffer.as_slice().split_at(before_end);
        let (head, tail) = (IoBuffer::copy_of(head), IoBuffer::copy_of(tail));
        let (_, result) = self.file.write(place, head, Durability::Durable).await;
        if result.is_err() {
            return (buffer, result);
        }
        let (_, result) = self.file.write(0, tail, Durability::Durable).await;
        (buffer, result)
    }

    /// The same, together with writes to other files.
    pub async fn commit(
        &self,
        position: u64,
        frame: &[u8],
        mut others: Vec<FileCommit<F>>,
    ) -> Result<(), MediaError> {
        let writes =
            self.parts(position, frame).map(|(place, part)| (place, IoBuffer::copy_of(part))).collect();
        others.push(FileCommit { file: self.file.clone(), writes, flushes: false });
        F::commit(others).await
    }

    /// Reads whole blocks from `position`, not past the end of the file: as many as `buffer` has or there are.
    pub async fn read(&self, position: u64, mut buffer: IoBuffer) -> Result<IoBuffer, MediaError> {
        let place = self.place(position);
        buffer.set_len(buffer.len().min((self.bytes - place) as usize));
        let (buffer, result) = self.file.read(place, buffer).await;
        result.map(|()| buffer)
    }

    pub fn is_replicated(&self) -> bool {
        self.file.is_replicated()
    }

    pub fn are_replicas_in_sync(&self) -> bool {
        self.file.are_replicas_in_sync()
    }

    /// Whole blocks at `position`, with zeros for those that cannot be read.
    pub async fn salvage(&self, position: u64, length: u64) -> Vec<u8> {
        let mut bytes = Vec::new();
        for position in (position..position + length).step_by(BLOCK_BYTES) {
            let block = self.read(position, IoBuffer::for_overwrite(BLOCK_BYTES)).await;
            bytes.extend_from_slice(block.as_ref().map_or(&[0; BLOCK_BYTES][..], IoBuffer::as_slice));
        }
        bytes
    }

    /// The one or two places in the file of these bytes at `position`.
    fn parts<'a>(
        &self,
        position: u64,
        bytes: &'a [u8],
    ) -> impl Iterator<Item = (u64, &'a [u8])> + use<'a, F> {
        let (head, tail) = bytes.split_at(bytes.len().min((self.bytes - self.place(position)) as usize));
        [(self.place(position), head), (0, tail)].into_iter().filter(|(_, part)| !part.is_empty())
    }

    /// What replicas have at `position` in place of `own`.
    pub async fn versions(&self, position: u64, own: &[u8]) -> Vec<Vec<u8>> {
        let mut versions = vec![Vec::new()];
        for (place, part) in self.parts(position, own) {
            // A replica may be unable to read the other part of a frame.
            let found =
                Rc::new(RefCell::new(Vec::from_iter((part.len() < own.len()).then(|| part.to_vec()))));
            let shared = found.clone();
            let collect = move |_: &mut [u8], copy: &[u8]| {
                shared.borrow_mut().push(copy.to_vec());
                false
            };
            self.file.mend(place, IoBuffer::copy_of(part), Rc::new(collect)).await;
            let tails = found.take();
            versions = versions
                .iter()
                .flat_map(|head| tails.iter().map(|tail| [&head[..], &tail[..]].concat()))
                .collect();
        }
        versions
    }

    /// Writes bytes that have come from a replica, here only.
    pub async fn repair(&self, position: u64, right: &[u8]) -> bool {
        let mut is_written = false;
        for (place, part) in self.parts(position, right) {
            is_written |= self.file.mend(place, IoBuffer::copy_of(part), Rc::new(|_, _| true)).await.1;
        }
        is_written
    }

    /// Whether a replica has other bytes at these positions, or they cannot be read.
    pub async fn differs_from_replicas(&self, mut positions: Range<u64>) -> bool {
        while !positions.is_empty() {
            let buffer =
                IoBuffer::for_overwrite(COMPARED_BYTES.min(positions.end - positions.start) as usize);
            let Ok(own) = self.read(positions.start, buffer).await else { return true };
            match self.file.compare_copies(self.place(positions.start), own, 0..0).await {
                (_, true) => return true,
                (own, false) => positions.start += own.len() as u64,
            }
        }
        false
    }

    /// Returns when everything that can be read now survives any crash.
    pub async fn flush(&self) -> Result<(), MediaError> {
        self.file.flush().await
    }
}
