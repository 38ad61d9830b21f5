//! What the tasks of one copy share: its bounds, its progress, its first failure.

use std::{
    cell::{Cell, RefCell},
    ops::Range,
    path::{Path, PathBuf},
    rc::Rc,
};

use daos_dsp::{Changes, Directory, ExtendedAttributes, Fs, FsError, Inode, Kind, NewEntry, Store};
use daos_xstream::{
    Class, Env, IoBuffer, Spawn, join_all,
    rpc::Status,
    sync::{Notify, Semaphore},
};

use super::{
    CopyError, CopyOptions, Progress, Trust,
    originals::{self, FirstCopies},
};

/// So many names of what cannot be read any more are told.
const MISSING_NAMED: usize = 20;

/// What all tasks of one copy share.
pub(super) struct Job<E, T> {
    pub(super) env: E,
    pub(super) fs: Fs<T>,
    pub(super) options: CopyOptions,
    pub(super) trust: Trust,
    pub(super) files: Rc<Semaphore>,
    pub(super) chunks: Rc<Semaphore>,
    pub(super) state: RefCell<State<T>>,
    /// Of files with several names: in the container, and in the local file system.
    pub(super) stored_copies: FirstCopies<(Directory<T>, Vec<u8>)>,
    pub(super) local_copies: FirstCopies<PathBuf>,
}

pub(super) struct State<T> {
    pub(super) progress: Progress,
    pub(super) report: Box<dyn FnMut(&Progress)>,
    pub(super) failed: Option<CopyError>,
    /// What cannot be read any more: how much, and some of it.
    pub(super) missing: (u64, Vec<String>),
    /// Buffers of a chunk's size, for the next chunk.
    pub(super) buffers: Vec<IoBuffer>,
    /// Directories that were made in the container, with what they shall be like once everything is in them.
    pub(super) made: Vec<(PathBuf, Directory<T>, Changes)>,
}

impl<E: Env, T: Store> Job<E, T> {
    pub(super) fn new(
        env: &E,
        fs: &Fs<T>,
        (options, trust): (CopyOptions, Trust),
        report: Box<dyn FnMut(&Progress)>,
    ) -> Rc<Self> {
        fs.begin_copy();
        Rc::new(Self {
            env: env.clone(),
            fs: fs.clone(),
            options,
            trust,
            files: Semaphore::new(options.files_in_flight.max(1)),
            chunks: Semaphore::new(options.chunks_in_flight.max(1)),
            stored_copies: FirstCopies::default(),
            local_copies: FirstCopies::default(),
            state: RefCell::new(State {
                progress: Progress::default(),
                report,
                failed: None,
                missing: Default::default(),
                buffers: Vec::new(),
                made: Vec::new(),
            }),
        })
    }

    /// What the copy of an entry of a container is to be like in this job's container. `path` is for warnings.
    pub(super) fn copy_of(&self, inode: &Inode, xattrs: ExtendedAttributes, path: &Path) -> NewEntry {
        self.copy_for(self.fs.user(), inode, xattrs, path)
    }

    /// The same for a copy on this machine.
    pub(super) fn local_copy_of(&self, inode: &Inode, xattrs: ExtendedAttributes, path: &Path) -> NewEntry {
        self.copy_for(
            (rustix::process::getuid().as_raw(), rustix::process::getgid().as_raw()),
            inode,
            xattrs,
            path,
        )
    }

    fn copy_for(
        &self,
        caller: (u32, u32),
        inode: &Inode,
        xattrs: ExtendedAttributes,
        path: &Path,
    ) -> NewEntry {
        let mut new = originals::for_copy((self.options, caller), originals::of_inode(inode, xattrs), path);
        self.trust.apply(&mut new, path);
        new
    }

    /// Starts the copy of one file once there is room for it. After a failure nothing is started any more.
    pub(super) async fn start(self: &Rc<Self>, copy: impl Future<Output = Result<(), CopyError>> + 'static) {
        let permit = self.files.acquire().await;
        if self.has_failed() {
            return;
        }
        let job = self.clone();
        self.env.scheduler().spawn(Class::Foreground, "copy of a file", async move {
            let result = copy.await;
            job.note(result);
            drop(permit);
        });
    }

    /// After damage the copy goes on: whoever rescues what is left wants all of it.
    pub(super) fn note(&self, result: Result<(), CopyError>) {
        let Err(error) = result else { return };
        if !error.is_damage() {
            return self.fail(error);
        }
        let state = &mut *self.state.borrow_mut();
        state.missing.0 += 1;
        if state.missing.1.len() < MISSING_NAMED {
            state.missing.1.push(format!("  {error}"));
        }
    }

    /// The copy ends, and nothing of it is committed.
    pub(super) fn fail(&self, error: CopyError) {
        self.state.borrow_mut().failed.get_or_insert(error);
    }

    pub(super) fn has_failed(&self) -> bool {
        self.state.borrow().failed.is_some()
    }

    /// Whether the container still answers after an error of one file, or that of another one.
    pub(super) fn answers(&self, error: Option<&CopyError>) -> bool {
        let answers = |error: &CopyError| match error {
            CopyError::Container { error: FsError::Storage(_), .. } => {
                error.is_damage() || error.errno() == Status::NO_SPACE.0
            }
            _ => true,
        };
        match error {
            Some(error) => answers(error),
            None => self.state.borrow().failed.as_ref().is_none_or(answers),
        }
    }

    /// Waits for the files under way.
    pub(super) async fn finish(
        self: &Rc<Self>,
        walked: Result<(), CopyError>,
    ) -> Result<Progress, CopyError> {
        if let Err(error) = walked {
            self.state.borrow_mut().failed.get_or_insert(error);
        }
        let all = (0..self.options.files_in_flight.max(1)).map(|_| self.files.acquire());
        let _permits = join_all(all).await;
        let state = &mut *self.state.borrow_mut();
        match (state.failed.take(), std::mem::take(&mut state.missing)) {
            (Some(error), _) => Err(error),
            (None, (0, _)) => Ok(state.progress),
            (None, (missing, first)) => Err(CopyError::Damaged { missing, first: first.join("\n") }),
        }
    }

    pub(super) fn done(&self, add: impl FnOnce(&mut Progress)) {
        let state = &mut *self.state.borrow_mut();
        add(&mut state.progress);
        (state.report)(&state.progress);
    }

    /// Counts a hard link to what is copied already.
    pub(super) fn count_further_name(&self, kind: Kind) {
        self.done(|progress| {
            *(if kind == Kind::Symlink { &mut progress.links } else { &mut progress.files }) += 1
        });
    }

    pub(super) fn buffer(&self, length: usize) -> IoBuffer {
        let kept = self.state.borrow_mut().buffers.pop();
        let mut buffer = match kept {
            Some(buffer) if buffer.capacity() >= length => buffer,
            _ => IoBuffer::zeroed(length.max(self.options.chunk_bytes)),
        };
        buffer.set_len(length);
        buffer
    }

    pub(super) fn give_back(&self, buffer: IoBuffer) {
        self.state.borrow_mut().buffers.push(buffer);
    }

    pub(super) fn first_block(&self) -> u64 {
        u64::from(self.fs.superblock().options.first_block_bytes)
    }

    /// Ranges of the chunks of a run of data: they end at multiples of their size, so that none crosses a
    /// cell.
    pub(super) fn chunks_of(&self, data: Range<u64>) -> impl Iterator<Item = (u64, usize)> + use<E, T> {
        let chunk_bytes = self.options.chunk_bytes as u64;
        let Range { mut start, end: size } = data;
        std::iter::from_fn(move || {
            if start >= size {
                return None;
            }
            let end = ((start / chunk_bytes + 1) * chunk_bytes).min(size);
            let chunk = (start, (end - start) as usize);
            start = end;
            Some(chunk)
        })
    }
}

/// Chunks of one file that are under way.
pub(super) struct Pipe(Rc<PipeState>);

struct PipeState {
    open: Cell<usize>,
    failed: RefCell<Option<CopyError>>,
    ended: Notify,
}

impl Pipe {
    pub(super) fn new() -> Self {
        Self(Rc::new(PipeState { open: Cell::new(0), failed: RefCell::new(None), ended: Notify::new() }))
    }

    pub(super) fn has_failed(&self) -> bool {
        self.0.failed.borrow().is_some()
    }

    pub(super) fn start<E: Env>(
        &self,
        env: &E,
        chunk: impl Future<Output = Result<(), CopyError>> + 'static,
    ) {
        self.0.open.set(self.0.open.get() + 1);
        let state = self.0.clone();
        env.scheduler().spawn(Class::Foreground, "copy of a chunk", async move {
            if let Err(error) = chunk.await {
                state.failed.borrow_mut().get_or_insert(error);
            }
            state.open.set(state.open.get() - 1);
            state.ended.notify_one();
        });
    }

    pub(super) async fn finish(self) -> Result<(), CopyError> {
        while self.0.open.get() > 0 {
            self.0.ended.notified().await;
        }
        match self.0.failed.borrow_mut().take() {
            Some(error) => Err(error),
            None => Ok(()),
        }
    }
}
