//! The `wal` media: the arena in memory, its changes in a log, and now and then its pages in a file.
//!
//! # Invariants
//!
//! * A page reaches the heap file only after every log record of its changes is durable.
//! * The log keeps everything from the beginning of the last complete checkpoint on.
//! * At most one frame is on its way to the log. So a crash damages the newest frame only, and a whole frame beyond a
//!   damaged one means that media lost what it had promised to keep.
//!
//! `docs/dev/format.md` has the format and the argument why recovery is right.

mod buffer;
mod checkpoint;
mod claims;
mod cut;
mod dirty;
mod flusher;
mod frame;
mod geometry;
mod home;
mod image;
mod linger;
mod loader;
mod log_file;
mod mark;
mod newest;
mod pace;
mod recovery;
mod repair;
mod replay;
mod scrub;
mod stall;
mod superblock;

pub(crate) use buffer::LogBuffer;
pub use claims::{Claim, DEFERRED_BYTES_MAX, REUSED_CLAIM, UNFLUSHED_CLAIM};
pub use cut::LogCut;
pub(crate) use cut::cut as cut_log;
pub use mark::LogMark;
pub(crate) use mark::read as read_mark;
pub use newest::{DroppedFrame, UNCHECKED_CLAIM, UNREPEATED_CLAIM, blocks_path};
pub(crate) use pace::pause_for;
pub(crate) use recovery::{create, inspect, open, read_uuid};
pub use repair::{FOREIGN_FRAME, UNASKED_FRAME};
pub use stall::UNREPEATED_WRITE;
pub use superblock::FORMAT_VERSION;
pub(crate) use superblock::{KIND_PMEM, SuperBlock};

use std::{
    cell::{Cell, RefCell},
    collections::VecDeque,
    ops::Range,
    rc::Rc,
};

use daos_xstream::{
    Bug, Class, Clock, Either, Env, Media, MediaError, Spawn, Time, race,
    sync::{Notify, Semaphore, Sender, oneshot},
};

use crate::{
    Heap, PageCache,
    paging::Residency,
    signal::{Signal, Waiters},
    store::{StoreError, Verified},
};
use home::Home;
use image::Image;
use log_file::LogFile;
use replay::LogReader;

/// The unit of media, in bytes.
pub(crate) const BLOCK: u64 = daos_xstream::BLOCK_BYTES as u64;

pub(crate) type File<E> = <<E as Env>::Media as Media>::File;

/// What the tasks behind a `wal` heap share with its users.
pub(crate) struct Wal<E: Env> {
    pub env: E,
    pub heap: Rc<RefCell<Heap>>,
    log: LogFile<File<E>>,
    pub claims: claims::Claims<E>,
    pub home: Rc<Home<E>>,
    pub residency: Rc<Residency>,
    pub uuid: uuid::Uuid,
    /// Raised when there is something to write.
    pub flush: Rc<Signal>,
    pub checkpoint: Rc<Signal>,
    /// Raised when pages may have to be evicted or repaired.
    pub upkeep: Rc<Signal>,
    /// Everything before this position is durable.
    pub persisted: Cell<u64>,
    /// What was found on media when the heap was opened.
    found: LogMark,
    /// What was left out then.
    pub dropped: Option<DroppedFrame>,
    /// The number of the frame after the last durable one.
    next_frame: Cell<u64>,
    /// Raised when a frame is durable.
    written: Signal,
    /// Somebody waits for this position.
    pub wanted: Cell<u64>,
    pub persisted_waiters: Waiters,
    /// Wakes with every trim and every written frame.
    pub room_waiters: Waiters,
    /// Checkpoints asked for, begun and completed.
    pub checkpoints: Cell<Checkpoints>,
    pub checkpoint_waiters: Waiters,
    /// Raised when the checkpoint task has one of these.
    chore: Signal,
    chores: RefCell<VecDeque<Chore>>,
    /// Tells those who wait for their turn that a checkpoint has got on.
    pub progress: Notify,
    stalls: stall::Stalls,
    /// Held while pages are written at home, or are compared there outside the checkpoint task.
    homes: Rc<Semaphore>,
    /// Why the heap is read-only for good, if it is.
    pub failure: RefCell<Option<String>>,
    /// The store was dropped or closed: the tasks end.
    pub closing: Cell<bool>,
    pub counters: Cell<crate::Counters>,
}

/// Work on the files of a heap that must not overlap a checkpoint.
enum Chore {
    /// Compare the first of these pages with their checksums.
    Verify(Range<u64>, Sender<Verified>),
    /// Give some free pages back to the device, and say whether more are left.
    GiveBack(Sender<bool>),
    /// Give both super-blocks the version that has claims.
    RaiseVersion,
}

/// Numbers of checkpoints.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Checkpoints {
    pub asked: u64,
    pub begun: u64,
    pub completed: u64,
}

impl<E: Env> Wal<E> {
    /// Starts the tasks that write the log and the checkpoints.
    fn start(self: &Rc<Self>, image: Image<E>) {
        self.residency.start(&self.heap, self.checkpoint.clone(), self.upkeep.clone());
        if !self.env.planted(Bug::UnlimitedDirtyPages) {
            self.with_log(|log| log.dirty.count_in(Some(self.home.cache.clone())));
        }
        if self.with_log(|log| log.dirty.wants_checkpoint()) {
            self.checkpoint.raise();
        }
        self.upkeep.raise();
        let scheduler = self.env.scheduler();
        scheduler.spawn(Class::Foreground, "umem-log", flusher::run(self.clone()));
        scheduler.spawn(Class::Background, "umem-log-end", flusher::end_when_idle(self.clone()));
        scheduler.spawn(Class::Background, "umem-checkpoint", checkpoint::run(self.clone(), image));
        scheduler.spawn(Class::Foreground, "umem-evict", loader::upkeep(self.clone()));
    }

    /// Makes the heap read-only, because `error` left media in an unknown state.
    pub fn fail(&self, error: &impl std::fmt::Display) {
        self.failure.borrow_mut().get_or_insert_with(|| error.to_string());
        if let Some(log) = self.heap.borrow_mut().ledger.log() {
            log.fail();
        }
        self.wake_everybody();
    }

    /// Ends the tasks, and tells those who wait that nothing more becomes durable.
    pub fn end(&self) {
        self.closing.set(true);
        if let Ok(mut heap) = self.heap.try_borrow_mut()
            && let Some(log) = heap.ledger.log()
        {
            // No checkpoint will write them, so other heaps must not wait for one.
            log.dirty.count_in(None);
        }
        self.upkeep.raise();
        self.wake_everybody();
    }

    fn wake_users(&self) {
        for waiters in [&self.persisted_waiters, &self.room_waiters, &self.checkpoint_waiters] {
            waiters.wake(u64::MAX);
        }
        self.progress.notify_all();
        self.home.cache.wake();
        self.stalls.changed.notify_all();
    }

    fn wake_everybody(&self) {
        self.wake_users();
        self.chores.take();
        self.written.raise();
        self.flush.raise();
        self.checkpoint.raise();
    }

    /// The error that everybody gets once the device has failed or the store is closed.
    pub fn check(&self) -> Result<(), StoreError> {
        match &*self.failure.borrow() {
            Some(reason) => Err(StoreError::ReadOnly(reason.clone())),
            None if self.closing.get() => Err(StoreError::Closed),
            None => Ok(()),
        }
    }

    pub fn count(&self, change: impl FnOnce(&mut crate::Counters)) {
        let mut counters = self.counters.get();
        change(&mut counters);
        self.counters.set(counters);
    }

    /// See [`Store::marks`](crate::Store::marks).
    pub fn marks(&self) -> [LogMark; 2] {
        let now = LogMark {
            generation: self.found.generation + 1,
            frame: self.next_frame.get(),
            log_offset: self.log.place(self.persisted.get()),
            checkpoint_steps: self.home.checkpoint_steps.get(),
            ..LogMark::default()
        };
        [self.found, now]
    }

    /// Runs `with` on the log in memory.
    pub fn with_log<R>(&self, with: impl FnOnce(&mut LogBuffer) -> R) -> R {
        with(self.heap.borrow_mut().ledger.log().expect("a wal heap has a log"))
    }

    /// Waits until everything before `position` is durable.
    pub fn persisted(&self, position: u64) -> impl Future<Output = Result<(), StoreError>> {
        self.persisted_unless(position, Self::check_log)
    }

    /// Waits until a flush that somebody else has asked for has reached `position`.
    pub async fn carried(&self, position: u64) {
        self.persisted_waiters.wait(position, || (self.persisted.get() >= position).then_some(())).await;
    }

    /// Like [`persisted`](Self::persisted), for the checkpoint task, which outlasts a stall of the log.
    async fn logged(&self, position: u64) -> Result<(), StoreError> {
        self.persisted_unless(position, Self::check).await
    }

    async fn persisted_unless(
        &self,
        position: u64,
        check: impl Fn(&Self) -> Result<(), StoreError>,
    ) -> Result<(), StoreError> {
        if self.persisted.get() < position {
            self.wanted.set(self.wanted.get().max(position));
            self.flush.raise();
        }
        self.persisted_waiters
            .wait(position, || {
                if self.persisted.get() >= position { Some(Ok(())) } else { check(self).err().map(Err) }
            })
            .await
    }

    /// The cache that holds the heap's pages.
    pub fn cache(&self) -> &PageCache {
        &self.home.cache
    }

    /// Waits until the log has room for any transaction, and the cache for more dirty pages.
    pub async fn log_space(&self) -> Result<(), StoreError> {
        loop {
            self.room_in_log().await?;
            if !self.cache().is_full() {
                return Ok(());
            }
            self.cache().clean().await;
        }
    }

    async fn room_in_log(&self) -> Result<(), StoreError> {
        self.room_waiters
            .wait(0, || {
                match self.check_unstalled() {
                    Ok(()) => {}
                    // Aggregation may be what makes room on the device.
                    Err(StoreError::Media(MediaError::Full(_))) if !self.is_blocked() => {}
                    refused => return Some(refused),
                }
                let (room, empty) = self.with_log(|log| (log.has_room(), log.is_empty()));
                if room {
                    return Some(Ok(()));
                }
                if !empty {
                    self.wanted.set(self.heap.borrow().sealed().0);
                    self.flush.raise();
                }
                self.checkpoint.raise();
                None
            })
            .await
    }

    /// Waits until it is a change's turn.
    pub async fn turn(&self) {
        let clock = self.env.clock();
        let begin = clock.now();
        let mut due = Time::NEVER;
        loop {
            // What others write meanwhile does not make it later; a checkpoint that gets on makes it sooner.
            due = due.min(begin + self.heap.borrow().ledger.pause());
            if self.check_unstalled().is_err() || due <= clock.now() && !self.cache().is_full() {
                return;
            }
            let until = if due <= clock.now() { Time::NEVER } else { due };
            let _ =
                race(race(self.progress.notified(), self.cache().clean()), clock.sleep_until(until)).await;
        }
    }

    /// Has the first of these pages compared with their checksums.
    pub async fn verify_home(&self, pages: Range<u64>) -> Result<Verified, StoreError> {
        match self.have_done(|done| Chore::Verify(pages.clone(), done)).await {
            Err(StoreError::ReadOnly(_) | StoreError::Media(_)) if self.log.is_replicated() => {
                let _alone = self.homes.acquire().await;
                Ok(scrub::verify_read_only(self, pages).await)
            }
            verified => verified,
        }
    }

    /// Has some free pages given back to the device. Returns whether more are left.
    pub async fn give_back(&self) -> Result<bool, StoreError> {
        self.have_done(Chore::GiveBack).await
    }

    async fn have_done<R>(&self, chore: impl FnOnce(Sender<R>) -> Chore) -> Result<R, StoreError> {
        self.check_unstalled()?;
        let (done, result) = oneshot();
        self.chores.borrow_mut().push_back(chore(done));
        self.chore.raise();
        match race(result, self.until(|| self.check_unstalled().err())).await {
            Either::First(result) => result.map_err(|_| self.check().err().unwrap_or(StoreError::Closed)),
            Either::Second(error) => Err(error),
        }
    }

    /// The pages that lie in these bytes of the file with this index, or have their checksums there.
    pub fn pages_in(&self, file: usize, bytes: Range<u64>) -> Vec<Range<u64>> {
        let Some((start, _)) = self.home.series.files().get(file).cloned() else { return Vec::new() };
        self.home.geometry.pages_in((start + bytes.start) / BLOCK..(start + bytes.end).div_ceil(BLOCK)).into()
    }

    /// Runs a checkpoint that begins from now on, and waits for it.
    pub async fn checkpoint(&self) -> Result<(), StoreError> {
        let mut numbers = self.checkpoints.get();
        let goal = numbers.begun + 1;
        numbers.asked = numbers.asked.max(goal);
        self.checkpoints.set(numbers);
        self.checkpoint.raise();
        self.checkpoint_waiters
            .wait(goal, || {
                if self.checkpoints.get().completed >= goal {
                    Some(Ok(()))
                } else {
                    self.check_unstalled().err().map(Err)
                }
            })
            .await
    }

    /// See [`Store::mend_log`](crate::Store::mend_log). A frame that is overwritten meanwhile costs one needless checkpoint.
    pub async fn mend_log(&self) -> Result<(), StoreError> {
        let (identity, start) = self.with_log(|log| log.replay_start());
        match LogReader::new(self.log.clone(), start).is_sound(&identity, self.persisted.get()).await {
            true => Ok(()),
            false => self.checkpoint().await,
        }
    }

    /// See [`Store::scrub_log`](crate::Store::scrub_log).
    pub async fn scrub_log(&self) -> Result<(), StoreError> {
        let live = self.with_log(|log| log.replay_start()).1..self.persisted.get();
        match self.log.is_replicated() && self.log.differs_from_replicas(live).await {
            true => self.checkpoint().await,
            false => Ok(()),
        }
    }
}
