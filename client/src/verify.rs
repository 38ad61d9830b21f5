//! Finds the files and folders of a tree that cannot be read, by reading all of it.
//!
//! A target that does not answer costs one [`call_timeout`](crate::ClientConfig::call_timeout), however many files it has. Each byte is
//! read once, from the primary of its vpool: other replicas are the scrubber's work.
//!
//! Long holes are skipped. A search for data asks every shard, so a file is read in **spans**, and only a span whose first chunk is all
//! zeros causes a search. A file without such chunks costs no request beyond its reads.

mod guard;

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    fmt,
    ops::Range,
    rc::Rc,
};

use daos_dsp::{Directory, File, FileType, Fs, FsError, Options, Visited};
use daos_dsr::client::{Anchor, DsrError};
use daos_xstream::{Class, Env, IoBuffer, Spawn, boxed, rpc::Status, sync::Notify};
use serde::Serialize;

use self::guard::Guard;
use crate::{Container, DaosError, Objects, copy::stored_data};

/// Names that one request lists.
const PAGE_NAMES: u32 = 512;
/// Bytes that one request reads.
const CHUNK_BYTES: u64 = 1 << 20;
/// The shortest span. To read it costs about as many requests as a search for data.
const SPAN_BYTES_MIN: u64 = 8 * CHUNK_BYTES;
/// Spans double up to this length while they begin with data, so that many reads of one file can be under way.
const SPAN_BYTES_MAX: u64 = 256 * CHUNK_BYTES;

/// How much has been read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Progress {
    /// Files that were found, readable or not.
    pub files: u64,
    /// The same for folders.
    pub directories: u64,
    /// Symbolic links. They are not followed.
    pub links: u64,
    /// Bytes that were read. Holes that were skipped do not count.
    pub bytes: u64,
    /// Files and folders that cannot be read.
    pub unreadable: u64,
}

/// Why something cannot be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum Cause {
    /// An engine did not answer. The data may be intact.
    Unavailable,
    /// The stored bytes fail their checksum, or make no sense.
    Damaged,
    /// Its storage was given up, or has failed.
    Lost,
}

impl fmt::Display for Cause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Unavailable => "unavailable",
            Self::Damaged => "damaged",
            Self::Lost => "lost",
        })
    }
}

impl Cause {
    /// `None` if the error is not about stored data.
    fn of(error: &FsError) -> Option<Self> {
        match error {
            FsError::Corrupt(_) => Some(Self::Damaged),
            FsError::Storage(DsrError::ShardLost { .. }) => Some(Self::Lost),
            FsError::Storage(DsrError::Target { status, .. }) => match Status(*status) {
                Status::MEDIA_FAILED => Some(Self::Lost),
                Status::BAD_CHECKSUM | Status::CORRUPT => Some(Self::Damaged),
                Status::TIMED_OUT => Some(Self::Unavailable),
                _ => None,
            },
            _ => None,
        }
    }
}

/// A file or folder that cannot be read, wholly or in part. A folder may hold further files whose names are not known.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Unreadable {
    /// Its path in the container.
    pub path: Vec<u8>,
    /// `None` if its attributes cannot be read either.
    pub file_type: Option<FileType>,
    /// The kind of `error`.
    pub cause: Cause,
    /// The first error that reading it gave.
    pub error: FsError,
}

/// The outcome of [`tree`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Report {
    /// How much was read.
    pub progress: Progress,
    /// What cannot be read, sorted by path.
    pub unreadable: Vec<Unreadable>,
}

/// Reads the file or the tree at `path`, with up to `depth` requests under way. What others remove meanwhile is left out.
///
/// # Errors
///
/// Only what is not about stored data, such as a path that does not exist or an evicted handle.
pub async fn tree<E: Env>(
    container: &Container<E>,
    path: &[u8],
    depth: usize,
    report: impl FnMut(&Progress) + 'static,
) -> Result<Report, DaosError> {
    let read_at = match container.handle().is_timed() {
        true => container.handle().shown().await?,
        false => Some(container.epochs().await?.container_hce),
    };
    let walk = Rc::new(Walk {
        targets: Guard::new(container.objects.clone()),
        pending: RefCell::default(),
        visited: Visited::default(),
        running: Cell::new(0),
        changed: Notify::new(),
        progress: Cell::default(),
        report: RefCell::new(Box::new(report)),
        unreadable: RefCell::default(),
        failed: RefCell::default(),
        buffers: RefCell::default(),
    });
    match Fs::mount(&walk.targets, Options { read_at, ..container.fs_options() }).await {
        Ok(fs) => walk.start(&fs, path).await,
        Err(error) => walk.note(b"/", Some(FileType::Directory), error),
    }
    walk.run(container.env(), depth.max(1)).await;
    match walk.failed.take() {
        Some(error) => Err(error.into()),
        None => {
            let unreadable = walk.unreadable.take().into_values().collect();
            Ok(Report { progress: walk.progress.get(), unreadable })
        }
    }
}

type Targets<E> = Guard<Objects<E>>;
type Path = Rc<[u8]>;
type Reporter = Box<dyn FnMut(&Progress)>;

/// About one request.
enum Step<E: Env> {
    Page { directory: Directory<Targets<E>>, path: Path, anchor: Anchor },
    Entry { parent: Directory<Targets<E>>, name: Vec<u8>, path: Path },
    Span { file: File<Targets<E>>, path: Path, rest: Range<u64>, span_bytes: u64 },
    Chunks { file: File<Targets<E>>, path: Path, range: Range<u64> },
}

/// What a chunk holds.
enum Chunk {
    Data,
    /// A hole, or zeros that were written.
    Zeros,
}

/// Chunks are compared with this, which is much faster than a test of each byte.
static ZEROS: [u8; 4096] = [0; 4096];

/// At most `bytes` from the start of a range, so that it ends with a chunk or with the range. `bytes` is a multiple of the chunk size.
fn front(range: &Range<u64>, bytes: u64) -> Range<u64> {
    range.start..(range.start - range.start % CHUNK_BYTES).saturating_add(bytes).min(range.end)
}

struct Walk<E: Env> {
    targets: Targets<E>,
    /// A stack, so the walk goes down before it goes on, and holds few pages.
    pending: RefCell<Vec<Step<E>>>,
    visited: Visited,
    running: Cell<usize>,
    /// A step was added, or has ended.
    changed: Notify,
    progress: Cell<Progress>,
    report: RefCell<Reporter>,
    unreadable: RefCell<BTreeMap<Vec<u8>, Unreadable>>,
    /// The error that ends the walk.
    failed: RefCell<Option<FsError>>,
    buffers: RefCell<Vec<IoBuffer>>,
}

impl<E: Env> Walk<E> {
    #[boxed]
    async fn start(&self, fs: &Fs<Targets<E>>, path: &[u8]) {
        match fs.open_directory(path).await {
            Ok(directory) => self.enter(directory, path.into()).await,
            Err(FsError::NotADirectory(_)) if !path.ends_with(b"/") => {
                let (parent, name) =
                    path.split_at(path.iter().rposition(|byte| *byte == b'/').map_or(0, |at| at + 1));
                match fs.open_directory(if parent.is_empty() { b"/" } else { parent }).await {
                    Ok(parent) => self.push(Step::Entry { parent, name: name.to_vec(), path: path.into() }),
                    Err(error) => self.note(path, None, error),
                }
            }
            Err(error) => self.note(path, None, error),
        }
    }

    #[boxed]
    async fn run(self: &Rc<Self>, env: &E, depth: usize) {
        loop {
            let may_start = self.running.get() < depth && self.failed.borrow().is_none();
            let step = if may_start { self.pending.borrow_mut().pop() } else { None };
            match step {
                Some(step) => {
                    self.running.set(self.running.get() + 1);
                    let walk = self.clone();
                    env.scheduler().spawn(Class::Foreground, "verification of a file", async move {
                        walk.step(step).await;
                        walk.running.set(walk.running.get() - 1);
                        walk.changed.notify_one();
                    });
                }
                None if self.running.get() == 0 => return,
                None => self.changed.notified().await,
            }
        }
    }

    async fn step(&self, step: Step<E>) {
        match step {
            Step::Page { directory, path, anchor } => self.page(directory, path, &anchor).await,
            Step::Entry { parent, name, path } => self.entry(&parent, &name, path).await,
            Step::Span { file, path, rest, span_bytes } => self.span(file, path, rest, span_bytes).await,
            Step::Chunks { file, path, range } => self.chunks(file, path, range).await,
        }
    }

    async fn enter(&self, directory: Directory<Targets<E>>, path: Path) {
        if let Err(error) = directory.visit(&self.visited).await {
            return self.note(&path, Some(FileType::Directory), error);
        }
        self.count(|progress| progress.directories += 1);
        self.push(Step::Page { directory, path, anchor: Anchor::default() });
    }

    async fn page(&self, directory: Directory<Targets<E>>, path: Path, anchor: &Anchor) {
        let page = directory.list(anchor, PAGE_NAMES).await;
        for error in
            directory.documents().into_iter().filter_map(|document| self.targets.take_skipped(document))
        {
            self.note(&path, Some(FileType::Directory), error.into());
        }
        let page = match page {
            Ok(page) => page,
            Err(error) => return self.note(&path, Some(FileType::Directory), error),
        };
        if let Some(anchor) = page.next {
            self.push(Step::Page { directory: directory.clone(), path: path.clone(), anchor });
        }
        for name in page.items {
            let path = [path.strip_suffix(b"/").unwrap_or(&path), b"/", &name].concat().into();
            self.push(Step::Entry { parent: directory.clone(), name, path });
        }
    }

    async fn entry(&self, parent: &Directory<Targets<E>>, name: &[u8], path: Path) {
        let (inode, first, file) = match parent.open_and_read(name).await {
            Ok(read) => read,
            Err(FsError::NotFound(_)) => return,
            Err(error) => {
                // The entry lies with its parent, so it may outlive the object that it names.
                let inode = parent.peek(name).await.ok();
                self.note(&path, inode.as_ref().map(|inode| inode.file_type), error);
                let Some(inode) = inode else { return };
                (inode, Vec::new(), None)
            }
        };
        match inode.file_type {
            FileType::Directory => match parent.child(name, &inode) {
                Ok(directory) => self.enter(directory, path).await,
                Err(error) => self.note(&path, Some(FileType::Directory), error),
            },
            FileType::Symlink => self.count(|progress| progress.links += 1),
            FileType::File => {
                let offset = first.len() as u64;
                self.count(|progress| {
                    progress.files += 1;
                    progress.bytes += offset;
                });
                if let Some(file) = file.filter(|_| offset < inode.size) {
                    self.push(Step::Span {
                        file,
                        path,
                        rest: offset..inode.size,
                        span_bytes: SPAN_BYTES_MIN,
                    });
                }
            }
        }
    }

    /// Begins the next span of `rest`, which reaches to the end of the file.
    async fn span(&self, file: File<Targets<E>>, path: Path, rest: Range<u64>, span_bytes: u64) {
        if rest.end - rest.start <= span_bytes {
            return self.push(Step::Chunks { file, path, range: rest });
        }
        let first = front(&rest, CHUNK_BYTES);
        let (range, span_bytes) = match self.read(&file, &path, first.clone()).await {
            None => return,
            Some(Chunk::Data) => {
                (first.end..front(&rest, span_bytes).end, SPAN_BYTES_MAX.min(2 * span_bytes))
            }
            Some(Chunk::Zeros) => match stored_data(&file, first.end..rest.end).await {
                Ok(Some(data)) => {
                    let end = front(&(data.start..rest.end), SPAN_BYTES_MIN).end.max(data.end);
                    (data.start..end, SPAN_BYTES_MIN)
                }
                Ok(None) | Err(FsError::NotFound(_)) => return,
                Err(error) => return self.note(&path, Some(FileType::File), error),
            },
        };
        let rest = range.end..rest.end;
        self.push(Step::Chunks { file: file.clone(), path: path.clone(), range });
        if !rest.is_empty() {
            self.push(Step::Span { file, path, rest, span_bytes });
        }
    }

    /// Reads the first chunk of a range, and leaves the others to a further step.
    async fn chunks(&self, file: File<Targets<E>>, path: Path, range: Range<u64>) {
        let first = front(&range, CHUNK_BYTES);
        if first.end < range.end && !self.is_unreadable(&path) {
            self.push(Step::Chunks { file: file.clone(), path: path.clone(), range: first.end..range.end });
        }
        self.read(&file, &path, first).await;
    }

    /// Reads one chunk. `None` if the file is unreadable, which is noted.
    async fn read(&self, file: &File<Targets<E>>, path: &[u8], range: Range<u64>) -> Option<Chunk> {
        if self.is_unreadable(path) {
            return None;
        }
        let kept = self.buffers.borrow_mut().pop();
        let mut buffer = kept.unwrap_or_else(|| IoBuffer::zeroed(CHUNK_BYTES as usize));
        buffer.set_len((range.end - range.start) as usize);
        let (buffer, read) = file.read_chunk(range.start, buffer).await;
        if let Err(error) = read {
            self.note(path, Some(FileType::File), error);
            return None;
        }
        let is_zeros = buffer.as_slice().chunks(ZEROS.len()).all(|part| part == &ZEROS[..part.len()]);
        self.buffers.borrow_mut().push(buffer);
        self.count(|progress| progress.bytes += range.end - range.start);
        Some(if is_zeros { Chunk::Zeros } else { Chunk::Data })
    }

    fn is_unreadable(&self, path: &[u8]) -> bool {
        self.unreadable.borrow().contains_key(path)
    }

    fn push(&self, step: Step<E>) {
        self.pending.borrow_mut().push(step);
        self.changed.notify_one();
    }

    fn count(&self, add: impl FnOnce(&mut Progress)) {
        let mut progress = self.progress.get();
        add(&mut progress);
        self.progress.set(progress);
        (self.report.borrow_mut())(&progress);
    }

    fn note(&self, path: &[u8], file_type: Option<FileType>, error: FsError) {
        let Some(cause) = Cause::of(&error) else {
            self.failed.borrow_mut().get_or_insert(error);
            return;
        };
        let mut all = self.unreadable.borrow_mut();
        all.entry(path.to_vec()).or_insert_with(|| Unreadable {
            path: path.to_vec(),
            file_type,
            cause,
            error,
        });
        self.count(|progress| progress.unreadable = all.len() as u64);
    }
}
