//! Files and block devices, as storage engines see them: whole blocks, explicit durability, owned buffers.

use std::{future::Future, rc::Rc, time::Duration};

use crate::{Clock, Env, FileCommit, IoBuffer, commit};

/// How long [`open_alone`] waits for a file that is in use, and how often it looks. A device that takes longer for a write has failed.
const IN_USE_MAX: Duration = Duration::from_secs(60);
const IN_USE_PAUSE: Duration = Duration::from_millis(10);

/// When a write counts as done.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Durability {
    /// The device has taken it; a crash may lose it, or parts of it in units of sectors, until the next flush.
    Volatile,
    /// This write, *and nothing else*, survives any crash once it completes.
    Durable,
}

/// How to open a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub struct OpenOptions {
    /// Make the file; it must not exist.
    pub create_new: bool,
    /// With `create_new`: its size in bytes, a multiple of [`crate::BLOCK_BYTES`]; reads as zeros.
    pub size: u64,
    /// With `create_new`: write the zeros, so that no later write has to allocate.
    pub preallocate: bool,
    /// Without `create_new`: refuse with [`MediaError::InUse`] while somebody else, in this process or another, has the
    /// file open with this flag. Also refuse while a transfer of such an open file is on its way, even if its process
    /// is no more. See [`open_alone`].
    pub alone: bool,
}

/// Opens the file at `path` for a writer that must be the only one. A write of a process that was killed may reach the
/// device after the process is gone. It would change what was read here and built upon. So this waits, for up to a
/// minute, until there is no such write.
pub async fn open_alone<E: Env>(env: &E, path: &str) -> Result<<E::Media as Media>::File, MediaError> {
    let options = OpenOptions { alone: true, ..OpenOptions::default() };
    let deadline = env.clock().now() + IN_USE_MAX;
    let mut told = false;
    loop {
        match env.media().open(path, options).await {
            Err(error @ MediaError::InUse(_)) if env.clock().now() < deadline => {
                if !std::mem::replace(&mut told, true) {
                    tracing::warn!("{error}: waits for up to {IN_USE_MAX:?}");
                }
                env.clock().sleep_until(env.clock().now() + IN_USE_PAUSE).await;
            }
            result => return result,
        }
    }
}

/// Takes over, into what cannot be right, what is right of the same bytes elsewhere. Returns whether all is right then.
pub type Choose = Rc<dyn Fn(&mut [u8], &[u8]) -> bool>;

/// The storage of one engine: a flat or nested name space of files below one root.
pub trait Media: Clone + 'static {
    /// An open file.
    type File: MediaFile;

    /// Opens or creates the file at `path` (components separated by `/`, relative to the root). Missing folders are made
    /// with a new file. A created file is durable, with its size, when the call returns.
    fn open(&self, path: &str, options: OpenOptions) -> impl Future<Output = Result<Self::File, MediaError>>;

    /// Removes a file, or a folder with all it holds; durable on return. What is not there is no error.
    fn remove(&self, path: &str) -> impl Future<Output = Result<(), MediaError>>;

    /// Renames a file or a folder over `to` in one step; durable on return.
    fn rename(&self, from: &str, to: &str) -> impl Future<Output = Result<(), MediaError>>;

    /// Names directly below a folder, sorted; empty if the folder is not there.
    fn list(&self, path: &str) -> impl Future<Output = Result<Vec<String>, MediaError>>;

    /// How much the device has done for this xstream, while it has something to do for it. Whoever asks twice and hears the same number
    /// knows that the device stands still.
    fn progress(&self) -> Option<u64> {
        None
    }

    /// Bytes by which heaps may still grow on the engine's drives; `None` if its files lie in a folder.
    fn room(&self) -> Option<u64> {
        None
    }

    /// What the engine's drives offer now; `None` if its files lie in a folder.
    fn capacity(&self) -> Option<Capacity> {
        None
    }
}

/// What the drives of an engine offer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Capacity {
    /// Bytes that pools may take. Never 0.
    pub bytes: u64,
    /// Drives that are out, and may have had files. It never falls while the engine runs.
    pub faults: u32,
}

/// An open file of fixed size. Offsets and lengths in use are multiples of [`crate::BLOCK_BYTES`]. Clones share the file.
///
/// Calls may overlap; two that touch the same bytes have no defined order unless one was awaited first. A call goes on to
/// its end when its future is dropped.
pub trait MediaFile: Clone + 'static {
    /// Bytes.
    fn size(&self) -> u64;

    /// Fills the buffer's bytes in use from `offset`.
    fn read(
        &self,
        offset: u64,
        buffer: IoBuffer,
    ) -> impl Future<Output = (IoBuffer, Result<(), MediaError>)> + 'static;

    /// As [`read`](Self::read), but the core stands still until the bytes are there. For the rare caller that cannot wait otherwise.
    fn read_blocking(&self, _offset: u64, _buffer: &mut IoBuffer) -> Result<(), MediaError> {
        Err(MediaError::Failed("this kind of media has no blocking read".to_owned()))
    }

    /// Writes the buffer's bytes in use at `offset`.
    fn write(
        &self,
        offset: u64,
        buffer: IoBuffer,
        durability: Durability,
    ) -> impl Future<Output = (IoBuffer, Result<(), MediaError>)> + 'static;

    /// Returns when every write that had completed before the call survives any crash.
    fn flush(&self) -> impl Future<Output = Result<(), MediaError>> + 'static;

    /// Makes writes to files of one folder durable, with no flush waiting for another. A crash before the end may leave any part of them.
    /// Unlike other calls, it may stop half-way when its future is dropped.
    fn commit(files: Vec<FileCommit<Self>>) -> impl Future<Output = Result<(), MediaError>> + 'static {
        commit::file_by_file(files)
    }

    /// The number of the engine's drive that has this byte, or would get it; 0 in a folder.
    fn drive_at(&self, _offset: u64) -> u8 {
        0
    }

    /// Whether it lies on an engine's drives. Only there do the files of a [`commit`](Self::commit) share a flush.
    fn is_on_drives(&self) -> bool {
        false
    }

    /// Whether its bytes lie in memory, so that several writes cost no more than one of their length.
    fn is_in_memory(&self) -> bool {
        false
    }

    /// Whether a durable write costs a flush of the device.
    fn flushes_durable_writes(&self) -> bool {
        true
    }

    /// Has the device set these blocks aside, so that no write there finds it full. Their content stays. False: it has not.
    fn allocate(&self, _bytes: std::ops::Range<u64>) -> impl Future<Output = bool> + 'static {
        std::future::ready(false)
    }

    /// Gives the blocks back to the device; they may read as anything until they are written again.
    fn discard(&self, offset: u64, length: u64) -> impl Future<Output = Result<(), MediaError>> + 'static;

    /// Whether these bytes are known to be a hole: nothing was written there, or it was discarded.
    fn is_hole(&self, _bytes: std::ops::Range<u64>) -> bool {
        false
    }

    /// Bytes of the clusters that it has on drives; 0 in a folder.
    fn allocated_bytes(&self) -> u64 {
        0
    }

    /// Mends what was read from `offset` and cannot be right, if there is a copy of this file elsewhere, and writes it here anew. Returns whether all is
    /// right now. Nobody may change these bytes before.
    fn mend(
        &self,
        _offset: u64,
        damaged: IoBuffer,
        _choose: Choose,
    ) -> impl Future<Output = (IoBuffer, bool)> + 'static {
        std::future::ready((damaged, false))
    }

    /// Compares what copies of this file have at `offset` with these bytes. Returns whether one has something else there. Those that are known to be
    /// `right` are written there, and no others. Nobody may change these bytes before.
    fn compare_copies(
        &self,
        _offset: u64,
        bytes: IoBuffer,
        _right: std::ops::Range<usize>,
    ) -> impl Future<Output = (IoBuffer, bool)> + 'static {
        std::future::ready((bytes, false))
    }

    /// Whether changes of this file go to replicas, whether or not one can be reached now.
    fn is_replicated(&self) -> bool {
        false
    }

    /// Whether each replica that [`mend`](Self::mend) would ask has all acknowledged writes.
    fn are_replicas_in_sync(&self) -> bool {
        false
    }

    /// The ranges that go to a replica before the next change in this file's folder. The owner verifies them first, so that no damage spreads.
    fn awaits_resync(&self) -> Vec<std::ops::Range<u64>> {
        Vec::new()
    }
}

/// Why media could not do something.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum MediaError {
    /// There is no such file.
    #[error("{0}: no such file")]
    NotFound(String),
    /// The file was to be created and exists.
    #[error("{0}: exists already")]
    Exists(String),
    /// Somebody else has the file open alone, or a write of such a one is on its way. Nothing was opened; a retry helps when that ends.
    #[error(
        "{0}: in use: somebody else has it open, or a write of a process that has ended is still on its way"
    )]
    InUse(String),
    /// The device is full. Nothing was written.
    #[error("{0}: the device is full")]
    Full(String),
    /// The range is not in the file, or not in whole blocks. Nothing was read or written: a bug of the caller.
    #[error("range {offset}+{length} is not whole blocks within the file's {size} bytes")]
    BadRange {
        /// First byte.
        offset: u64,
        /// Bytes.
        length: u64,
        /// Bytes in the file.
        size: u64,
    },
    /// The device failed. For a write or a flush, what is on it is unknown: the caller must stop trusting the file.
    #[error("{0}")]
    Failed(String),
    /// Part of the file lies on a drive that is missing or faulty. The file can only be removed.
    #[error("{0}")]
    Lost(String),
}

impl MediaError {
    /// Whether a change may have been made in part, so that the file cannot be trusted any more.
    pub fn is_failure(&self) -> bool {
        matches!(self, Self::Failed(_) | Self::Lost(_))
    }
}
