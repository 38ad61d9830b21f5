//! A heap together with its media: what makes sealed transactions durable.

mod claims;
mod error;

pub use error::StoreError;

use std::{
    cell::{Ref, RefCell, RefMut},
    future::Future,
    ops::Range,
    path::{Path, PathBuf},
    rc::Rc,
};

use daos_xstream::{Env, Rng};
use uuid::Uuid;

use crate::{
    Heap, Inspection, Missed, PageCache, Persisted, Pins, Sealed, ledger::Journal, paging::Access, pmem, wal,
    wal::Wal,
};

/// Where a heap lives.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MediaKind {
    /// In plain memory, gone with the process. Every sealed transaction counts as persisted.
    Heap,
    /// In memory, with a log and a checkpoint file (`log`, `heap`) in the store's directory.
    Wal,
    /// In this file on persistent memory. A transaction is persisted when it is sealed.
    Pmem {
        /// The file; its folder is made if it is not there.
        file: PathBuf,
    },
}

/// How to make a store.
#[derive(Clone, Debug)]
pub struct StoreOptions {
    /// Identifies the heap; in every structure on media.
    pub uuid: Uuid,
    /// Where it lives.
    pub media: MediaKind,
    /// Bytes of the heap file, bookkeeping included; a multiple of 4 KiB, at least 512 KiB.
    pub heap_bytes: u64,
    /// Bytes of the log; a multiple of 4 KiB, at least 256 KiB. One transaction may change an eighth of it. `wal` only.
    pub log_bytes: u64,
}

/// What the media of a store has done since it was opened.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counters {
    /// Writes to the log, each of which was durable.
    pub log_writes: u64,
    /// Bytes of them.
    pub log_bytes: u64,
    /// Checkpoints completed.
    pub checkpoints: u64,
    /// Blocks that they wrote (each of them twice).
    pub checkpoint_blocks: u64,
}

/// What [`Store::verify_home`] has looked at.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Verified {
    /// Where to go on; `None`: nothing is left.
    pub next: Option<u64>,
    /// Bytes read.
    pub bytes: u64,
    /// Pages that cannot be read, or are not what was written. They were taken from a copy, or the next checkpoint writes them from memory.
    pub decayed: u64,
    /// Such pages in use that neither memory nor a copy has.
    pub lost: Vec<u64>,
}

/// A heap and its media. Clones share it. When the last one is dropped, everything that is not persisted is lost, as in a
/// crash; [`Store::close`] avoids that.
///
/// Its files are locked while it is open. What a dropped store, or a process that was killed, has on its way is waited for when it is
/// opened again.
///
/// **Never hold what [`Store::heap`] or [`Store::heap_mut`] returns across an await**: the tasks that write the log and the
/// checkpoints need it too, and panic if they cannot have it.
pub struct Store<E: Env>(Rc<Handle<E>>);

struct Handle<E: Env> {
    heap: Rc<RefCell<Heap>>,
    wal: Option<Rc<Wal<E>>>,
    uuid: Option<Uuid>,
}

impl<E: Env> Drop for Handle<E> {
    fn drop(&mut self) {
        if let Some(wal) = &self.wal {
            wal.end();
        }
    }
}

impl<E: Env> Clone for Store<E> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<E: Env> Store<E> {
    /// Makes a store in `directory` (of the world's media) and opens it. If it fails half way, what is there is no heap;
    /// remove the directory before the next try.
    pub async fn create(env: &E, directory: &str, options: StoreOptions) -> Result<Self, StoreError> {
        Self::create_in(env, directory, options, None).await
    }

    /// As [`create`](Self::create). With a cache, a `wal` heap is paged within its budget.
    pub async fn create_in(
        env: &E,
        directory: &str,
        options: StoreOptions,
        cache: Option<&PageCache>,
    ) -> Result<Self, StoreError> {
        match options.media {
            MediaKind::Heap => Ok(Self::in_memory(Heap::volatile(options.heap_bytes)?, options.uuid)),
            MediaKind::Pmem { file } => {
                let (arena, persistence) = pmem::create_file(&file, options.heap_bytes)?;
                let heap = pmem::create(arena, Box::new(persistence), options.uuid, env.rng().next_u64())?;
                Ok(Self::in_memory(heap, options.uuid))
            }
            MediaKind::Wal => {
                wal::create(env, directory, options.uuid, options.heap_bytes, options.log_bytes).await?;
                Self::open_in(env, directory, cache).await
            }
        }
    }

    /// Opens the store in `directory`: loads the checkpoint, replays the log.
    pub async fn open(env: &E, directory: &str) -> Result<Self, StoreError> {
        Self::open_in(env, directory, None).await
    }

    /// As [`open`](Self::open). With a cache it loads only what the log changes, and is paged within the cache's budget. A damaged
    /// page then fails only the accesses to it.
    pub async fn open_in(env: &E, directory: &str, cache: Option<&PageCache>) -> Result<Self, StoreError> {
        let wal = wal::open(env, directory, cache).await?;
        Ok(Self(Rc::new(Handle { heap: wal.heap.clone(), uuid: Some(wal.uuid), wal: Some(wal) })))
    }

    /// The UUID of the store in `directory`, without opening it.
    pub async fn read_uuid(env: &E, directory: &str) -> Result<Uuid, StoreError> {
        wal::read_uuid(env, directory).await
    }

    /// Ends the log in `directory` before its first damaged frame, which loses all later changes. Unless it `writes`, it only says what would go.
    pub async fn cut_log(env: &E, directory: &str, writes: bool) -> Result<wal::LogCut, StoreError> {
        wal::cut_log(env, directory, writes).await
    }

    /// How far the store in `directory` has come, without opening it.
    pub async fn read_mark(env: &E, directory: &str) -> Result<wal::LogMark, StoreError> {
        wal::read_mark(env, directory).await
    }

    /// What was found on media when it was opened, and what is durable now. Without a log both are zero.
    pub fn marks(&self) -> [wal::LogMark; 2] {
        self.0.wal.as_ref().map(|wal| wal.marks()).unwrap_or_default()
    }

    /// The newest frame of the log, if opening has left it out. No later opening tells of it.
    pub fn dropped_frame(&self) -> Option<wal::DroppedFrame> {
        self.0.wal.as_ref()?.dropped
    }

    /// The store in `directory` as opening it would find it, without writing to its files. Pages are read when they are used.
    /// Changes to it are changes in memory.
    pub async fn inspect(env: &E, directory: &str) -> Result<(Self, Inspection), StoreError> {
        let (heap, inspection) = wal::inspect(env, directory).await?;
        Ok((Self::in_memory(heap, inspection.uuid), inspection))
    }

    /// Opens the store in a file on persistent memory; what was not sealed is undone.
    pub fn open_pmem(env: &E, file: &Path) -> Result<Self, StoreError> {
        let (arena, persistence) = pmem::open_file(file)?;
        let (secret, name) = (env.rng().next_u64(), file.display().to_string());
        let (heap, uuid) = pmem::open(arena, Box::new(persistence), secret, &name)?;
        Ok(Self::in_memory(heap, uuid))
    }

    /// Reads the store in a file on persistent memory into memory, as opening it would find it, without writing to the
    /// file. Changes to it are changes in memory.
    pub fn inspect_pmem(file: &Path) -> Result<(Self, Inspection), StoreError> {
        let (heap, inspection) = pmem::inspect(pmem::read_file(file)?, &file.display().to_string())?;
        Ok((Self::in_memory(heap, inspection.uuid), inspection))
    }

    /// A heap of which nothing is left to do once a transaction is sealed.
    fn in_memory(heap: Heap, uuid: Uuid) -> Self {
        Self(Rc::new(Handle { heap: Rc::new(RefCell::new(heap)), wal: None, uuid: Some(uuid) }))
    }

    /// The heap, to read.
    #[inline]
    pub fn heap(&self) -> Ref<'_, Heap> {
        self.0.heap.borrow()
    }

    /// The heap, to begin a transaction.
    #[inline]
    pub fn heap_mut(&self) -> RefMut<'_, Heap> {
        self.0.heap.borrow_mut()
    }

    /// Runs synchronous work on the heap, which ends if it meets an absent page. It must have no effect outside the heap before its last
    /// access, or its first seal.
    #[inline]
    pub fn attempt<R>(&self, work: impl FnOnce() -> R) -> Result<R, Missed> {
        let Some(wal) = &self.0.wal else { return Ok(work()) };
        let result = wal.residency.attempt(Access::Attempt, work).map_err(|_| Missed)?;
        wal.cache().count(|usage| usage.lookups += 1);
        Ok(result)
    }

    /// Runs such work again and again, and loads the pages that it misses in between. Returns in the step in which it has ended well.
    pub async fn paged<R>(&self, mut work: impl FnMut() -> R) -> R {
        let Some(wal) = &self.0.wal else { return work() };
        let (result, pins) = wal.until_resident(Access::Attempt, work).await;
        wal.cache().count(|usage| {
            usage.lookups += 1;
            usage.misses += u64::from(pins.is_some());
        });
        result
    }

    /// As [`paged`](Self::paged), for a rehearsal of work whose [attempt](Self::attempt) has missed. In the step in which this
    /// returns, and while the pins live, the attempt does not miss.
    #[must_use = "without the pins a damaged page is missed again and again"]
    pub async fn preload(&self, rehearsal: impl FnMut()) -> Option<Pins> {
        let wal = self.0.wal.as_ref()?;
        wal.cache().count(|usage| usage.misses += 1);
        wal.until_resident(Access::Attempt, rehearsal).await.1
    }

    /// As [`paged`](Self::paged), for a step of a walk over much data. What it loads is evicted first.
    pub async fn walk<R>(&self, mut work: impl FnMut() -> R) -> R {
        match &self.0.wal {
            Some(wal) => wal.until_resident(Access::Walk, work).await.0,
            None => work(),
        }
    }

    /// For tests of a heap that does not fit its cache: from now on each piece of work misses at its first access, then at its
    /// second, and so on until it comes to its end.
    pub fn force_misses(&self) {
        self.0.wal.iter().for_each(|wal| wal.residency.force_misses());
    }

    /// The pages that were found damaged, and that no copy had; in order.
    pub fn damaged_pages(&self) -> Vec<u64> {
        self.heap().ledger.arena.residency().map(|residency| residency.damaged()).unwrap_or_default()
    }

    /// Whether the page at this offset is damaged here, and no replica could be asked for it.
    pub fn awaits_replica(&self, offset: u64) -> bool {
        self.heap().ledger.arena.awaits_replica(offset)
    }

    /// Whether the heap lies on persistent memory.
    pub fn is_on_pmem(&self) -> bool {
        matches!(self.heap().ledger.journal, Journal::Pmem(_))
    }

    /// The heap's identity.
    pub fn uuid(&self) -> Option<Uuid> {
        self.0.uuid
    }

    /// Waits until `sealed`, and everything before it, survives any crash.
    pub fn persisted(&self, sealed: Sealed) -> impl Future<Output = Result<Persisted, StoreError>> + 'static {
        let wal = self.0.wal.clone();
        async move {
            match wal {
                Some(wal) => wal.persisted(sealed.0).await.map(|()| Persisted(())),
                None => Ok(Persisted(())),
            }
        }
    }

    /// Waits until the flush of a later change has persisted `sealed`. Starts no flush, so it may never return.
    pub async fn carried(&self, sealed: Sealed) {
        if let Some(wal) = &self.0.wal {
            wal.carried(sealed.0).await;
        }
    }

    /// The proof for `sealed` if it is persisted already; starts nothing.
    pub fn is_persisted(&self, sealed: Sealed) -> Option<Persisted> {
        match &self.0.wal {
            Some(wal) if wal.persisted.get() < sealed.0 => None,
            _ => Some(Persisted(())),
        }
    }

    /// The newest position that is persisted.
    pub fn persisted_position(&self) -> Sealed {
        match &self.0.wal {
            Some(wal) => Sealed(wal.persisted.get()),
            None => self.heap().sealed(),
        }
    }

    /// Waits until everything sealed so far is persisted.
    pub async fn flush(&self) -> Result<Persisted, StoreError> {
        let sealed = self.heap().sealed();
        self.persisted(sealed).await
    }

    /// Waits until the log has room for any transaction, and the cache for its dirty pages. Await it before a transaction begins; between its completion
    /// and the seal must lie no other await. Cheap while there is room.
    pub async fn log_space(&self) -> Result<(), StoreError> {
        match &self.0.wal {
            Some(wal) => wal.log_space().await,
            None => Ok(()),
        }
    }

    /// Whether [`Store::log_space`] would complete at once, and the store can be written.
    pub fn has_log_space(&self) -> bool {
        match &self.0.wal {
            Some(wal) => {
                wal.check_unstalled().is_ok() && wal.with_log(|log| log.has_room()) && !wal.cache().is_full()
            }
            None => true,
        }
    }

    /// Whether a change should wait for its [turn](Self::turn): the log fills faster than a checkpoint empties it.
    #[inline]
    pub fn is_pressed(&self) -> bool {
        !self.0.heap.borrow().ledger.pause().is_zero()
    }

    /// Waits until it is a change's turn: at most a tenth of a second unless half of the cache is dirty, and not at all unless the store [is
    /// pressed](Self::is_pressed). Writers who await it before each transaction do not find the log full.
    pub async fn turn(&self) {
        if let Some(wal) = &self.0.wal {
            wal.turn().await;
        }
    }

    /// Writes all changes to the heap file and lets the log go. Runs by itself when the log is almost half full.
    pub async fn checkpoint(&self) -> Result<(), StoreError> {
        match &self.0.wal {
            Some(wal) => wal.checkpoint().await,
            None => Ok(()),
        }
    }

    /// Compares the frames that a replay would need with those of replicas. If they differ, a checkpoint makes them unnecessary.
    pub async fn scrub_log(&self) -> Result<(), StoreError> {
        match &self.0.wal {
            Some(wal) => wal.scrub_log().await,
            None => Ok(()),
        }
    }

    /// Reads the frames of the log that a replay would need. If one is damaged, a checkpoint makes it unnecessary.
    pub async fn mend_log(&self) -> Result<(), StoreError> {
        match &self.0.wal {
            Some(wal) => wal.mend_log().await,
            None => Ok(()),
        }
    }

    /// Compares some pages of the heap file with their checksums, from this one on, and has copies of the file elsewhere compared with them.
    pub async fn verify_home(&self, page: u64) -> Result<Verified, StoreError> {
        self.verify_pages(page..u64::MAX).await
    }

    /// The same, for no other pages than these.
    pub async fn verify_pages(&self, pages: Range<u64>) -> Result<Verified, StoreError> {
        match &self.0.wal {
            Some(wal) => wal.verify_home(pages).await,
            None => Ok(Verified::default()),
        }
    }

    /// The pages that lie in these bytes of the heap's file with this index, or have their checksums there.
    pub fn pages_in(&self, file: usize, bytes: Range<u64>) -> Vec<Range<u64>> {
        self.0.wal.as_ref().map(|wal| wal.pages_in(file, bytes)).unwrap_or_default()
    }

    /// Bytes of the clusters that the heap's files have on drives; 0 elsewhere.
    pub fn allocated_bytes(&self) -> u64 {
        self.0.wal.as_ref().map_or(0, |wal| wal.home.series.allocated_bytes())
    }

    /// Gives the device the pages of free chunks, but for those that are dirty.
    pub async fn give_back(&self) -> Result<(), StoreError> {
        if let Some(wal) = &self.0.wal {
            while wal.give_back().await? {}
        }
        Ok(())
    }

    /// Makes everything durable, checkpoints, and ends the store's tasks. Afterwards the heap can only be read.
    pub async fn close(&self) -> Result<(), StoreError> {
        let Some(wal) = &self.0.wal else { return Ok(()) };
        wal.set_patient(false);
        let written = match self.flush().await {
            Ok(_) => self.checkpoint().await,
            Err(error) => Err(error),
        };
        match &written {
            Ok(()) | Err(StoreError::Closed) => wal.with_log(|log| log.fail()),
            Err(error) => wal.fail(error),
        }
        wal.end();
        written
    }

    /// Why the store takes no ordinary change now: the device is full or fails, or it was closed.
    pub fn failure(&self) -> Option<StoreError> {
        self.0.wal.as_ref().and_then(|wal| wal.check_unstalled().err())
    }

    /// From now on a device that refuses writes is like a slow one: calls wait, and none fails for it.
    pub fn set_patient(&self) {
        self.0.wal.iter().for_each(|wal| wal.set_patient(true));
    }

    /// Returns when a write that the device has refused is being repeated.
    pub async fn stalled(&self) {
        match &self.0.wal {
            Some(wal) => wal.stalled().await,
            None => std::future::pending().await,
        }
    }

    /// Whether the log takes nothing more until such a write has succeeded.
    pub fn is_blocked(&self) -> bool {
        self.0.wal.as_ref().is_some_and(|wal| wal.is_blocked())
    }

    /// What the media has done.
    pub fn counters(&self) -> Counters {
        self.0.wal.as_ref().map(|wal| wal.counters.get()).unwrap_or_default()
    }

    /// (bytes of the log in use, bytes of the log, dirty pages).
    pub fn log_usage(&self) -> (u64, u64, u64) {
        match &self.0.wal {
            Some(wal) => wal.with_log(|log| (log.used(), log.bytes(), log.dirty.count())),
            None => (0, 0, 0),
        }
    }
}
