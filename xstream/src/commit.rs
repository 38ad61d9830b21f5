//! Writes to several files that become durable together. See [`MediaFile::commit`].

use crate::{Durability, IoBuffer, MediaError, MediaFile, join_all};

/// What a commit does to one file.
pub struct FileCommit<F> {
    /// The file.
    pub file: F,
    /// Offsets and bytes. They do not overlap.
    pub writes: Vec<(u64, IoBuffer)>,
    /// Writes that had completed before the commit become durable, too.
    pub flushes: bool,
}

impl<F> FileCommit<F> {
    /// The same for another handle of the file.
    pub fn map<G>(self, other: impl FnOnce(F) -> G) -> FileCommit<G> {
        FileCommit { file: other(self.file), writes: self.writes, flushes: self.flushes }
    }
}

impl<F: MediaFile> FileCommit<F> {
    /// Returns when all writes have ended, also if one fails.
    pub(crate) async fn write(&mut self, durability: Durability) -> Result<(), MediaError> {
        let writes = self.writes.drain(..).map(|(offset, bytes)| self.file.write(offset, bytes, durability));
        join_all(writes).await.into_iter().try_for_each(|(_, written)| written)
    }

    async fn make_durable(mut self) -> Result<(), MediaError> {
        if !self.flushes && (self.writes.len() == 1 || !self.file.flushes_durable_writes()) {
            return self.write(Durability::Durable).await;
        }
        self.write(Durability::Volatile).await?;
        self.file.flush().await
    }
}

/// A commit on media whose flush covers one file. The flushes overlap.
pub(crate) async fn file_by_file<F: MediaFile>(mut files: Vec<FileCommit<F>>) -> Result<(), MediaError> {
    match files.len() {
        1 => files.remove(0).make_durable().await,
        _ => join_all(files.into_iter().map(FileCommit::make_durable)).await.into_iter().collect(),
    }
}
