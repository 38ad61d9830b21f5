//! A vpool: one target's share of a pool.

mod containers;

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    mem::offset_of,
    path::Path,
    rc::{Rc, Weak},
};

use daos_types::{Checksum, ObjectId};
use daos_umem::{
    DroppedFrame, Inspection, LogMark, MediaKind, Off, PageCache, Persisted, Sealed, Series, Store,
    StoreOptions, Transaction, blocks_path,
    space::{SpaceMap, SpaceRoot},
};
use daos_xstream::{BLOCK_BYTES, Bug, Env, IoBuffer, Media, OpenOptions, Rng, Spawn, sync::Semaphore};
use uuid::Uuid;

use crate::{
    BlockRef, Checksums, Error, FarTier, LogUsage, Purpose, StoredExtent,
    blocks::{BlockTier, Due, Pins},
    editor::Cache,
    error::{from_heap, from_media, from_store, not_persisted},
    extents, memory,
    past::Past,
    records::{
        ContainerRecord, POOL_MAGIC, POOL_VERSION, POOL_VERSION_NEWEST, POOL_VERSION_OLDEST, PoolRoot,
    },
    slices::{Slices, Waiting},
};

/// How to make a pool.
#[derive(Clone, Debug)]
pub struct PoolOptions {
    /// Identifies it.
    pub uuid: Uuid,
    /// Where its heap lives.
    pub media: MediaKind,
    /// Bytes of the heap: metadata, small values.
    pub heap_bytes: u64,
    /// Bytes of the write-ahead log. `wal` media only.
    pub log_bytes: u64,
    /// Bytes of the block tier; 0: none.
    pub block_bytes: u64,
}

/// Bytes of the far tier that the scrubber reads in one piece.
const FAR_VERIFY_BYTES: u64 = 1 << 20;

/// A vpool. A handle: clones share it.
pub struct Pool<E: Env>(pub(crate) Rc<Inner<E>>);

pub(crate) struct Inner<E: Env> {
    pub env: E,
    pub store: Store<E>,
    pub uuid: Uuid,
    pub seed: u64,
    /// Offset of the [`PoolRoot`].
    pub root: u64,
    pub blocks: Option<BlockTier<E>>,
    pub far: RefCell<Option<Weak<dyn FarTier>>>,
    pub pins: Rc<Pins>,
    /// Counts destructions and aggregations of containers, so that their handles find out.
    pub generation: Cell<u64>,
    /// What changes of all containers remember, whoever's handle they come through.
    pub cache: RefCell<Cache>,
    pub slices: Slices,
    /// Passes of the scrubber that were given up since one has come to its end.
    pub scrubs_given_up: Cell<u32>,
    /// Held while a discard begins. One that waits for pages must not be overtaken by its repetition, and by writes after that.
    pub discarding: Rc<Semaphore>,
    /// The records of containers whose own pages are damaged, or whose discard a damaged page has stopped. They can only be destroyed.
    pub unusable: RefCell<BTreeMap<u64, Error>>,
}

impl<E: Env> Clone for Pool<E> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<E: Env> Pool<E> {
    /// Makes a pool in `directory` of the world's media, and opens it. Durable on return.
    pub async fn create(env: &E, directory: &str, options: PoolOptions) -> Result<Self, Error> {
        Self::create_in(env, directory, (options.uuid, options), None).await
    }

    /// As [`create`](Self::create), and then as [`open_cached`](Self::open_cached). Heap and log get the UUID `heap`, which
    /// tells the vpools of one pool apart.
    pub async fn create_cached(
        env: &E,
        directory: &str,
        heap: Uuid,
        options: PoolOptions,
        cache: &PageCache,
    ) -> Result<Self, Error> {
        Self::create_in(env, directory, (heap, options), Some(cache)).await
    }

    async fn create_in(
        env: &E,
        directory: &str,
        (heap, options): (Uuid, PoolOptions),
        cache: Option<&PageCache>,
    ) -> Result<Self, Error> {
        let PoolOptions { uuid, media, heap_bytes, log_bytes, block_bytes } = options;
        let block_bytes = block_bytes.next_multiple_of(BLOCK_BYTES as u64);
        if block_bytes > 0 {
            let open = OpenOptions {
                create_new: true,
                size: block_bytes,
                preallocate: false,
                ..OpenOptions::default()
            };
            env.media().open(&blocks_path(directory), open).await.map_err(from_media)?;
        }
        let store = Store::create_in(
            env,
            directory,
            StoreOptions { uuid: heap, media, heap_bytes, log_bytes },
            cache,
        )
        .await
        .map_err(from_store)?;
        {
            let mut heap = store.heap_mut();
            let mut tx = heap.begin();
            let space = match block_bytes / BLOCK_BYTES as u64 {
                0 => Off::NULL,
                blocks => SpaceMap::create(&mut tx, blocks).map_err(from_heap)?,
            };
            let root = PoolRoot {
                magic: POOL_MAGIC,
                version: POOL_VERSION,
                uuid: *uuid.as_bytes(),
                seed: env.rng().next_u64(),
                containers: 0,
                container_count: 0,
                block_bytes,
                space: space.raw(),
            };
            let place = tx.allocate(&root).map_err(from_heap)?;
            tx.set_root(place).map_err(from_heap)?;
            let _ = tx.seal().map_err(from_heap)?;
        }
        // Damage to the newest frame of a log looks like a write that was torn. So the pool must not rest on one.
        store.checkpoint().await.map_err(from_store)?;
        Self::from_store(env, directory, store).await
    }

    /// Opens the pool in `directory`, and finishes the discards and destructions that a crash interrupted.
    /// A pool of an older format is upgraded. Its whole heap is loaded, and stays in memory.
    pub async fn open(env: &E, directory: &str) -> Result<Self, Error> {
        let store = Store::open(env, directory).await.map_err(from_store)?;
        Self::from_store(env, directory, store).await
    }

    /// As [`open`](Self::open), but pages of the heap are loaded when they are needed, within the budget of `cache`. A damaged page fails
    /// only what lies on it. Use the pool within [`paged`](Self::paged): elsewhere the core stands still for each absent page.
    pub async fn open_cached(env: &E, directory: &str, cache: &PageCache) -> Result<Self, Error> {
        Self::open_reporting(env, directory, cache, drop).await
    }

    /// The same. It reports the newest frame of the log if that is left out, also if the pool then fails to open.
    pub async fn open_reporting(
        env: &E,
        directory: &str,
        cache: &PageCache,
        report: impl FnOnce(DroppedFrame),
    ) -> Result<Self, Error> {
        let store = Store::open_in(env, directory, Some(cache)).await.map_err(from_store)?;
        if let Some(frame) = store.dropped_frame() {
            report(frame);
        }
        Self::from_store(env, directory, store).await
    }

    /// The UUID of the heap in `directory`. Opens no pool, and writes nothing.
    pub async fn read_heap_uuid(env: &E, directory: &str) -> Result<Uuid, Error> {
        Store::read_uuid(env, directory).await.map_err(from_store)
    }

    /// How far the pool in `directory` has come. Opens no pool, and writes nothing.
    pub async fn read_mark(env: &E, directory: &str) -> Result<LogMark, Error> {
        Store::read_mark(env, directory).await.map_err(from_store)
    }

    /// What was found on media when the pool was opened, and what is durable now.
    pub fn marks(&self) -> [LogMark; 2] {
        self.0.store.marks()
    }

    /// Reads the pool in `directory` as opening it would find it, and writes nothing to media; for tools. What a crash
    /// interrupted (discards, destructions) is left as it is.
    pub async fn inspect(env: &E, directory: &str) -> Result<(Self, Inspection), Error> {
        let (store, inspection) = Store::inspect(env, directory).await.map_err(from_store)?;
        Ok((Self::attach(env, directory, store, false).await?, inspection))
    }

    /// As [`open`](Self::open), with the heap in `file` on persistent memory. The block tier, if there is one, is in
    /// `directory`.
    pub async fn open_pmem(env: &E, directory: &str, file: &Path) -> Result<Self, Error> {
        let store = Store::open_pmem(env, file).map_err(from_store)?;
        Self::from_store(env, directory, store).await
    }

    /// As [`inspect`](Self::inspect), with the heap in `file` on persistent memory.
    pub async fn inspect_pmem(env: &E, directory: &str, file: &Path) -> Result<(Self, Inspection), Error> {
        let (store, inspection) = Store::inspect_pmem(file).map_err(from_store)?;
        Ok((Self::attach(env, directory, store, false).await?, inspection))
    }

    /// Brings the pool in `directory`, which nobody uses, to the format of this software. Says which version it had before.
    /// Durable on return; a crash before leaves it as it was.
    pub async fn upgrade(env: &E, directory: &str) -> Result<u64, Error> {
        let store = Store::open(env, directory).await.map_err(from_store)?;
        Self::upgrade_in(env, directory, store).await
    }

    /// As [`upgrade`](Self::upgrade), with the heap in `file` on persistent memory.
    pub async fn upgrade_pmem(env: &E, directory: &str, file: &Path) -> Result<u64, Error> {
        let store = Store::open_pmem(env, file).map_err(from_store)?;
        Self::upgrade_in(env, directory, store).await
    }

    async fn upgrade_in(env: &E, directory: &str, store: Store<E>) -> Result<u64, Error> {
        let pool = Self::attach(env, directory, store, true).await?;
        let found = pool.raise_version().await?;
        pool.close().await?;
        Ok(found)
    }

    /// Brings an older pool to the present version, durably. Returns the version that it had.
    async fn raise_version(&self) -> Result<u64, Error> {
        let found = self.format_version()?;
        if found < POOL_VERSION {
            // What version 1 allows is allowed still, so nothing else is rewritten. Trees stay as wide as they are.
            let place = self.0.root + offset_of!(PoolRoot, version) as u64;
            self.log_space().await?;
            let _ = self.transaction(|tx| memory::write(tx, place, &POOL_VERSION))?;
            let _ = self.flush().await?;
        }
        Ok(found)
    }

    /// The version of the format in which the pool is written (that of part II of `docs/dev/format.md`).
    pub fn format_version(&self) -> Result<u64, Error> {
        Ok(memory::read::<PoolRoot>(&self.0.store.heap(), self.0.root)?.version)
    }

    /// The pool in an open store, with what was interrupted finished.
    async fn from_store(env: &E, directory: &str, store: Store<E>) -> Result<Self, Error> {
        let pool = Self::attach(env, directory, store, true).await?;
        pool.raise_version().await?;
        for record in pool.paged(|| pool.container_records()).await? {
            match pool.resume(record).await {
                Err(error) if pool.is_lost(&error) => {
                    drop(pool.0.unusable.borrow_mut().insert(record, error))
                }
                resumed => resumed?,
            }
        }
        Ok(pool)
    }

    /// Finishes the destruction or the discards that a crash has interrupted in the container with this record.
    async fn resume(&self, record: u64) -> Result<(), Error> {
        let read = || {
            let heap = self.0.store.heap();
            let found = *memory::read::<ContainerRecord>(&heap, record)?;
            // Opening the container reads its past. It must not wait for that with a blocking read, or fail there.
            if found.destroying == 0 {
                Past::read(&heap, record)?;
            }
            Ok::<_, Error>(found)
        };
        let ContainerRecord { uuid, discards, destroying, .. } = self.paged(read).await?;
        if destroying != 0 {
            match self.container_destroy(Uuid::from_bytes(uuid)).await {
                // Nobody sees it any more, and the next start tries again.
                Ok(_) | Err(Error::NoSpace(_)) => {}
                Err(error) => return Err(error),
            }
        } else if discards != 0 {
            let _ = self.container_open(Uuid::from_bytes(uuid))?.finish_discards().await?;
        }
        Ok(())
    }

    /// The pool in an open store; its block file is opened as by the only writer if `alone`.
    async fn attach(env: &E, directory: &str, store: Store<E>, alone: bool) -> Result<Self, Error> {
        let read_root = || {
            let heap = store.heap();
            let off: Off<PoolRoot> = heap.root();
            let root: &PoolRoot = memory::read(&heap, off.raw())?;
            if root.magic != POOL_MAGIC {
                return Err(Error::Corrupt { place: "root of the pool", position: off.raw() });
            }
            if !(POOL_VERSION_OLDEST..=POOL_VERSION_NEWEST).contains(&root.version) {
                return Err(Error::UnknownFormat { found: root.version, known: POOL_VERSION_NEWEST });
            }
            let space: Off<SpaceRoot> = Off::new(root.space);
            let space = match root.block_bytes {
                0 => None,
                bytes => Some((bytes, SpaceMap::open(&heap, space).map_err(from_heap)?)),
            };
            Ok((Uuid::from_bytes(root.uuid), root.seed, off.raw(), space))
        };
        let (uuid, seed, root, space) = store.paged(read_root).await?;
        let blocks = match space {
            None => None,
            Some((bytes, space)) => {
                let series = Series::open(env, blocks_path(directory), alone).await.map_err(from_media)?;
                if store.heap().shared_bytes() > 0 {
                    series.open_to(bytes).await.map_err(from_media)?;
                }
                if series.bytes() < bytes {
                    return Err(Error::Corrupt { place: "size of the block file", position: bytes });
                }
                let series = Rc::new(series);
                store.attach_blocks(series.clone());
                Some(BlockTier::new(series, space))
            }
        };
        let pool = Self(Rc::new(Inner {
            env: env.clone(),
            store,
            uuid,
            seed,
            root,
            blocks,
            far: RefCell::default(),
            pins: Rc::default(),
            generation: Cell::new(0),
            cache: RefCell::default(),
            slices: Slices::new(),
            scrubs_given_up: Cell::new(0),
            discarding: Semaphore::new(1),
            unusable: RefCell::default(),
        }));
        pool.open_space();
        Ok(pool)
    }

    /// Writes over bytes of the arena, wherever they are; for fuzzers. False if they are not in it.
    #[cfg(feature = "fuzzing")]
    pub fn overwrite(&self, offset: u64, bytes: &[u8]) -> bool {
        self.transaction(|tx| memory::write_slice(tx, offset, bytes)).is_ok()
    }

    /// The blocks of the arena in use: offset and bytes; for fuzzers.
    #[cfg(any(test, feature = "fuzzing"))]
    pub fn arena_blocks(&self) -> Vec<(u64, u64)> {
        let mut blocks = Vec::new();
        self.0
            .store
            .heap()
            .for_each_block(&mut |offset, bytes| blocks.push((offset, bytes)))
            .expect("sound tables");
        blocks
    }

    /// Makes everything durable and ends the pool's tasks.
    pub async fn close(&self) -> Result<(), Error> {
        self.0.store.close().await.map_err(from_store)
    }

    /// Writes all changes so far to the heap's files, so that a close has little left to do.
    pub async fn checkpoint(&self) -> Result<(), Error> {
        self.0.store.checkpoint().await.map_err(from_store)
    }

    /// Why the pool takes no ordinary change now: its device is full or fails, or it was closed.
    pub fn failure(&self) -> Option<Error> {
        self.0.store.failure().map(from_store)
    }

    /// See [`Store::set_patient`].
    pub fn set_patient(&self) {
        self.0.store.set_patient();
    }

    /// See [`Store::stalled`].
    pub async fn stalled(&self) {
        self.0.store.stalled().await;
    }

    /// See [`Store::is_blocked`].
    pub fn is_blocked(&self) -> bool {
        self.0.store.is_blocked()
    }

    /// Identifies the pool.
    pub fn uuid(&self) -> Uuid {
        self.0.uuid
    }

    /// The world.
    pub fn env(&self) -> &E {
        &self.0.env
    }

    /// Waits until `sealed`, and every change before it, survives any crash.
    pub async fn persisted(&self, sealed: Sealed) -> Result<Persisted, Error> {
        self.0.store.persisted(sealed).await.map_err(not_persisted)
    }

    /// Waits until the flush of a later change has persisted `sealed`. Starts no flush, so it may never return.
    pub async fn carried(&self, sealed: Sealed) {
        self.0.store.carried(sealed).await;
    }

    /// Whether `sealed`, and every change before it, is known to survive any crash. Costs nothing.
    #[inline]
    pub fn is_persisted(&self, sealed: Sealed) -> bool {
        self.0.store.is_persisted(sealed).is_some()
    }

    /// The position of the newest change, of whatever container.
    pub fn changed(&self) -> Sealed {
        self.0.store.heap().sealed()
    }

    /// Waits until every change made so far survives any crash.
    pub async fn flush(&self) -> Result<Persisted, Error> {
        let sealed = self.0.store.heap().sealed();
        self.persisted(sealed).await
    }

    /// Waits until the log has room for a change. Await it after [`Error::LogFull`].
    pub async fn log_space(&self) -> Result<(), Error> {
        self.0.store.log_space().await.map_err(from_store)
    }

    /// Whether a change should wait for its [turn](Self::turn). Costs next to nothing.
    pub fn is_pressed(&self) -> bool {
        self.0.store.is_pressed()
    }

    /// Waits until it is a change's turn, at most a tenth of a second: the faster the log fills, the longer. So nobody has to wait for
    /// a whole checkpoint. Await it before a change if the pool [is pressed](Self::is_pressed).
    pub async fn turn(&self) {
        self.0.store.turn().await;
    }

    /// Lets data and log share one flush from now on. That raises a stored heap to format version 3.
    pub fn allow_claims(&self) {
        self.0.store.allow_claims();
    }

    /// Until the pool is closed, a new key counts as one more record for each [`RECORD_BYTES`](crate::RECORD_BYTES) of its length.
    /// Keys that were stored without a hard quota count as one record.
    pub fn weigh_keys(&self) {
        self.0.cache.borrow_mut().weighs_keys = true;
    }

    /// See [`Store::note_block_failure`].
    pub fn note_block_failure(&self) {
        self.0.store.note_block_failure();
    }

    /// See [`Store::takes_claims`].
    pub fn takes_claims(&self) -> bool {
        self.0.blocks.is_some() && self.0.store.takes_claims()
    }

    /// Writes a single value to the block tier; its checksum is verified first. The bytes are durable with the update that names
    /// them, and free again if none does. The buffer comes back.
    pub async fn store_value(
        &self,
        buffer: IoBuffer,
        checksum: Checksum,
    ) -> (IoBuffer, Result<StoredExtent, Error>) {
        if buffer.is_empty() || daos_crc::crc32c(buffer.as_slice()) != checksum.0 {
            let error = Error::BadChecksum { place: "data to be written", position: 0 };
            return (buffer, Err(error));
        }
        self.store_checked(buffer, (0, 0), Box::new([checksum]), Due::WithRecord).await
    }

    /// Writes an extent that belongs at `offset` of an array to the block tier; its checksums are verified first. Otherwise
    /// as [`store_value`](Self::store_value).
    pub async fn store(
        &self,
        buffer: IoBuffer,
        offset: u64,
        checksums: Checksums<'_>,
    ) -> (IoBuffer, Result<StoredExtent, Error>) {
        self.store_for(None, buffer, offset, checksums).await
    }

    /// The same, but the far tier may take the bytes if it knows their object.
    pub async fn store_for(
        &self,
        object: Option<ObjectId>,
        buffer: IoBuffer,
        offset: u64,
        checksums: Checksums<'_>,
    ) -> (IoBuffer, Result<StoredExtent, Error>) {
        let end = offset.checked_add(buffer.len() as u64).filter(|&end| end <= crate::ARRAY_BYTES_MAX);
        let Some(end) = end.filter(|&end| end > offset) else {
            return (buffer, Err(Error::Invalid("an extent is empty or reaches beyond 2^63")));
        };
        if let Err(error) = extents::check_inline(&(offset..end), &checksums, Some(buffer.as_slice())) {
            return (buffer, Err(error));
        }
        let chunk = (checksums.chunk_bytes, offset % u64::from(checksums.chunk_bytes));
        let checksums = checksums.chunks.into();
        if let (Some(object), Ok(tier), Some(blocks)) = (object, self.far_tier(), &self.0.blocks)
            && let Some(far) = tier.offer(object, offset, buffer.as_slice()).await
        {
            let (position, length, (chunk_bytes, chunk_offset)) = (far.place.position(), end - offset, chunk);
            let reservation = blocks.reservation(None, Some(far));
            return (
                buffer,
                Ok(StoredExtent { position, length, chunk_bytes, chunk_offset, checksums, reservation }),
            );
        }
        self.store_checked(buffer, chunk, checksums, Due::WithRecord).await
    }

    pub(crate) async fn store_checked(
        &self,
        buffer: IoBuffer,
        chunk: (u32, u64),
        checksums: Box<[Checksum]>,
        due: Due,
    ) -> (IoBuffer, Result<StoredExtent, Error>) {
        let Some(blocks) = &self.0.blocks else {
            return (buffer, Err(Error::Invalid("the pool has no block tier")));
        };
        match self.reserve_blocks(blocks, buffer.len().div_ceil(BLOCK_BYTES) as u64).await {
            Ok(reservation) => {
                blocks.write((&self.0.env, &self.0.store), (reservation, due), buffer, chunk, checksums).await
            }
            Err(error) => (buffer, Err(error)),
        }
    }

    /// Waits for the frame that brings these bytes to their blocks, if that is still to come.
    async fn until_written(&self, place: &BlockRef) -> Result<(), Error> {
        if self.0.store.is_deferred(&place.bytes_of_chunks()) {
            let _ = Box::pin(self.flush()).await?;
        }
        Ok(())
    }

    /// Loads bytes from the block tier and verifies their checksums.
    pub async fn load(&self, place: &BlockRef) -> Result<IoBuffer, Error> {
        if place.is_hollow() {
            let zeros =
                self.0.env.has_defect(crate::HOLLOW_AS_HOLE).then(|| IoBuffer::zeroed(place.len() as usize));
            return zeros.ok_or(Error::Hollow);
        }
        if let Some(bytes) = self.0.store.claimed_bytes(&place.bytes_of_tier()) {
            return Ok(bytes);
        }
        self.until_written(place).await?;
        match &self.0.blocks {
            _ if place.is_far() => place.load_far(&*self.far_tier()?, Purpose::Use).await,
            Some(blocks) => place.load(blocks, !self.0.env.planted(Bug::SkippedChecksum)).await,
            None => Err(Error::Invalid("the pool has no block tier")),
        }
    }

    /// Compares bytes on the block tier with their checksums, some at a time.
    pub(crate) async fn verify_stored(&self, place: &BlockRef) -> Result<(), Error> {
        self.until_written(place).await?;
        match &self.0.blocks {
            _ if place.is_far() => {
                for part in place.parts(FAR_VERIFY_BYTES) {
                    part.load_far(&*self.far_tier()?, Purpose::Scrub).await?;
                }
                Ok(())
            }
            Some(blocks) => place.verify(blocks).await,
            None => Err(Error::Invalid("the pool has no block tier")),
        }
    }

    /// How the pool's log is used, and what it has done since the pool was opened.
    pub fn log_usage(&self) -> LogUsage {
        let (bytes_used, bytes, _) = self.0.store.log_usage();
        let counters = self.0.store.counters();
        LogUsage {
            bytes,
            bytes_used,
            commits: counters.log_writes,
            bytes_written: counters.log_bytes,
            checkpoints: counters.checkpoints,
        }
    }

    /// Makes slices of long work (discards, aggregations, destructions) deal with at most so many changes: at least one, and
    /// no more than they do by themselves. For simulators, whose histories are short.
    pub fn set_slice_changes(&self, changes: usize) {
        self.0.slices.set_changes(changes);
    }

    /// Long work that waits between two slices now, and how often any has so far.
    pub fn slices_waiting(&self) -> (u64, u64) {
        self.0.slices.waiting()
    }

    /// One transaction of the heap: undone if `change` fails.
    pub(crate) fn transaction<R>(
        &self,
        change: impl FnOnce(&mut Transaction<'_>) -> Result<R, Error>,
    ) -> Result<(R, Sealed), Error> {
        let mut heap = self.heap_to_change()?;
        let mut tx = heap.begin();
        tx.use_reserve();
        let result = change(&mut tx)?;
        Ok((result, tx.seal().map_err(from_heap)?))
    }

    /// Lets others run if this task has had its slice, and waits for room in the log. Between two slices of long work.
    pub(crate) async fn between_slices(&self) -> Result<(), Error> {
        let _waiting = Waiting::begin(&self.0.slices);
        if self.0.env.scheduler().should_yield() {
            self.0.env.scheduler().yield_now().await;
        }
        self.log_space().await
    }
}
