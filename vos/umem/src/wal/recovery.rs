//! Making a heap, and opening one after whatever happened to it.
//!
//! Opening chooses the super-block, and lays the last batch of the double-write area over the homes. It replays the log from where the last
//! checkpoint began, and loads only the pages that this changes, and the allocator's summaries. Then it puts that batch home, and makes
//! durable what was read. Last it writes a super-block of a new generation.
//!
//! # Invariant
//!
//! * Nothing but repairs is written or flushed before the log is found sound, and every page is verified that a replica is about to get. Replicas
//!   are resynchronised at the first change.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    rc::Rc,
};

use daos_xstream::{
    Bug, Class, Env, IoBuffer, Media, MediaError, MediaFile, OpenOptions, Rng, Spawn, open_alone,
    sync::{Notify, Semaphore},
};
use uuid::Uuid;

use crate::{
    Heap, PAGE_BYTES, PageCache, Sealed, Series,
    arena::Arena,
    heap::format,
    inspection::{FrameInfo, Inspection, MediaInspection, WalInspection},
    layout::{HEADER_OFFSET, Layout, ZONE_BYTES},
    ledger::Journal,
    paging::{Access, Damage, Residency},
    signal::{Signal, Waiters},
    store::StoreError,
    wal::{
        BLOCK, File, LogBuffer, LogMark, Wal,
        buffer::LogStart,
        claims::{Claims, Phase},
        dirty::DirtyPages,
        frame::LogIdentity,
        geometry::Geometry,
        home::Home,
        image::{Image, read_head},
        loader::Loader,
        log_file::LogFile,
        newest::{Claimed, DroppedFrame},
        replay::{LogReader, Replay, grow_to_header},
        scrub,
        stall::Stalls,
        superblock::{FORMAT_VERSION, FORMAT_VERSION_CLAIMS, KIND_WAL, SuperBlock},
    },
};

const LOG_BYTES_MIN: u64 = 256 * 1024;
const HEADER_PAGE: u64 = HEADER_OFFSET / PAGE_BYTES;

/// Makes the files of a heap in `directory`. The super-blocks are written last: until then there is no heap.
pub(crate) async fn create<E: Env>(
    env: &E,
    directory: &str,
    uuid: Uuid,
    heap_bytes: u64,
    log_bytes: u64,
) -> Result<(), StoreError> {
    let geometry = Geometry::new(heap_bytes)?;
    Layout::new(geometry.arena_bytes(), 0)?;
    if log_bytes < LOG_BYTES_MIN || !log_bytes.is_multiple_of(BLOCK) {
        return Err(StoreError::BadGeometry(format!(
            "a log has whole 4 KiB blocks and at least 256 KiB, not {log_bytes} bytes"
        )));
    }
    let new = OpenOptions { create_new: true, size: log_bytes, preallocate: true, ..OpenOptions::default() };
    env.media().open(&log_path(directory), new).await?;
    let new =
        OpenOptions { create_new: true, size: heap_bytes, preallocate: false, ..OpenOptions::default() };
    let file = env.media().open(&heap_path(directory), new).await?;
    let mut super_block = SuperBlock {
        magic: SuperBlock::magic(),
        format_version: FORMAT_VERSION,
        checksum: 0,
        uuid: uuid.into_bytes(),
        sequence: 0,
        media_kind: KIND_WAL,
        heap_bytes,
        arena_bytes: geometry.arena_bytes(),
        undo_bytes: 0,
        log_bytes,
        batch_blocks: geometry.batch_blocks,
        generation: 0,
        log_key: env.rng().next_u64(),
        replay_position: 0,
        replay_sequence: 1,
        valid_position: 0,
        batch_sequence: 0,
        series_bytes: 0,
    };
    super_block.write_next(&file).await?;
    super_block.write_next(&file).await
}

/// What happens to a checkpoint batch that was on its way when the heap was last used.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Pending {
    /// It goes home once all is read, before anything else is written.
    GoesHome,
    /// It is put over what is read, in memory; and frames are told of.
    IsOverlaid,
}

/// A heap as it is found on media, with its log applied.
struct Loaded<E: Env> {
    image: Image<E>,
    log: LogFile<File<E>>,
    arena: Arena,
    residency: Rc<Residency>,
    layout: Layout,
    /// What the log has that the image has not.
    dirty: DirtyPages,
    /// Where the log ends, the number of the next frame, and the generation of the last one.
    position: u64,
    sequence: u64,
    generation: u64,
    /// Blocks of a batch that is overlaid.
    batch_blocks_pending: u64,
    frames: Vec<FrameInfo>,
    /// The blocks of the newest frame, unless a super-block vouches for it.
    claimed: Option<Claimed<E>>,
    dropped: Option<DroppedFrame>,
    /// A part of the next frame lies at the end of the log.
    has_remnant: bool,
}

impl<E: Env> Loaded<E> {
    /// Reads the heap in `directory`. Damage of the log, or of the page with the arena's header, is an error.
    async fn read(env: &E, directory: &str, pending: Pending, cache: &PageCache) -> Result<Self, StoreError> {
        let (mut image, promise_may_be_lost) = open_image(env, directory, pending, cache).await?;
        let SuperBlock { uuid, log_key, log_bytes, .. } = image.super_block;
        let path = log_path(directory);
        let log = LogFile::new(open_file(env, &path, pending).await?);
        check_log_size(&log, &path, log_bytes)?;
        let home = image.home.clone();
        let (layout, residency) =
            (Layout::new(home.geometry.arena_bytes(), 0)?, Residency::new(cache, home.clone()));
        let mut arena = Arena::paged(layout.arena_bytes, residency.clone())?;
        let (batch_valid, batch_blocks_pending) = image.overlay_batch().await?;
        with_loader(&home, &arena, async |loader| loader.load(&[HEADER_PAGE]).await).await;
        check_undamaged(&home, &residency)?;
        if home.table(HEADER_PAGE).await.checksum(HEADER_PAGE).get() == 0 {
            // The header page is not on media before its first change.
            format(&mut arena, &layout);
        }
        grow_to_header(&mut arena, &layout).map_err(|error| damaged_heap(directory, error))?;
        let start = image.super_block.replay_position;
        let mut replay = Replay {
            home: &home,
            arena: &mut arena,
            layout,
            dirty: DirtyPages::default(),
            lost: BTreeMap::new(),
            reader: LogReader::new(log.clone(), start),
            identity: LogIdentity { uuid, key: log_key },
            path,
            position: start,
            sequence: image.super_block.replay_sequence,
            generation: 0,
            opened: (image.super_block.valid_position, image.super_block.generation),
            limit: start + log_bytes,
            frames: (pending == Pending::IsOverlaid).then(Vec::new),
            last: None,
            unreadable: None,
            env,
            directory,
            promised: batch_valid.max(image.super_block.valid_position),
            claimed: None,
            lacks_blocks: false,
            dropped: None,
            has_remnant: false,
        };
        replay.run_to_end(promise_may_be_lost).await?;
        let Replay {
            dirty, lost, position, sequence, generation, frames, claimed, dropped, has_remnant, ..
        } = replay;
        let frames = frames.unwrap_or_default();
        image.unwritten = lost.into_values().collect();
        grow_to_header(&mut arena, &layout).map_err(|error| damaged_heap(directory, error))?;
        let added = layout.first_added_zone()..(arena.len() / ZONE_BYTES) as u32;
        let mut summaries: Vec<u64> = added.map(|zone| layout.summary(zone) / PAGE_BYTES).collect();
        summaries.dedup();
        with_loader(&home, &arena, async |loader| {
            loader.load_written(HEADER_PAGE..layout.chunks / PAGE_BYTES).await;
            loader.load(&summaries).await;
        })
        .await;
        Ok(Self {
            image,
            log,
            arena,
            residency,
            layout,
            dirty,
            position,
            sequence,
            generation,
            batch_blocks_pending,
            frames,
            claimed,
            dropped,
            has_remnant,
        })
    }
}

/// The heap in an arena that was loaded from `directory`, with everything up to `position` sealed.
fn heap_in(
    directory: &str,
    (arena, layout): (Arena, Layout),
    journal: Journal,
    position: u64,
) -> Result<Heap, StoreError> {
    let heap = Heap::open(arena, layout, journal, Sealed(position))
        .map_err(|error| damaged_heap(directory, error))?;
    heap.ledger.arena.residency().expect("it is paged").reach(heap.allocator.end() / PAGE_BYTES);
    Ok(heap)
}

fn damaged_heap(directory: &str, error: crate::HeapError) -> StoreError {
    StoreError::Damaged { file: heap_path(directory), offset: HEADER_OFFSET, what: error.to_string() }
}

/// Loads pages into an arena that has no tasks yet.
async fn with_loader<E: Env>(home: &Rc<Home<E>>, arena: &Arena, work: impl AsyncFnOnce(Loader<'_, E>)) {
    let (residency, fill) =
        (arena.residency().expect("it is paged"), |page, bytes: &[u8]| arena.fill(page, bytes));
    work(Loader { home, residency, fill: &fill, access: Access::Walk }).await;
}

/// Fails if a page could not be loaded.
fn check_undamaged<E: Env>(home: &Home<E>, residency: &Residency) -> Result<(), StoreError> {
    let Some(&page) = residency.damaged().first() else { return Ok(()) };
    Err(home.damaged(home.geometry.home_of(page), format!("page {page} of the arena has a wrong checksum")))
}

/// Verifies the pages that go to a replica at the first change. A damaged one is taken from the replica before it could cover it.
async fn verify_before_resync<E: Env>(home: &Rc<Home<E>>, end: u64) -> Result<(), StoreError> {
    for (start, file) in home.series.files() {
        let blocks = file
            .awaits_resync()
            .into_iter()
            .map(|bytes| (start + bytes.start) / BLOCK..(start + bytes.end) / BLOCK);
        for pages in blocks.flat_map(|blocks| home.geometry.pages_in(blocks)) {
            let mut pages = pages.start..pages.end.min(end);
            while !pages.is_empty() {
                let checked = scrub::check(home, pages.clone()).await;
                // Nothing tells which of its pages are damaged. Another replica can serve.
                if checked.table.is_unproven.get() {
                    let what = "a block of the page table is damaged, and would cover that of a replica";
                    return Err(home.damaged(checked.table.block, what.to_owned()));
                }
                for page in checked.damaged {
                    if let Err(Damage::CorruptHere) = home.recover(page, &checked.table).await {
                        let what =
                            format!("page {page} has a wrong checksum, and its replica cannot be read");
                        return Err(home.damaged(home.geometry.home_of(page), what));
                    }
                }
                pages.start = checked.pages.end;
            }
        }
    }
    Ok(())
}

/// Opens the heap in `directory` and starts its tasks. Without a cache all of it is loaded first, and any damage is an error.
pub(crate) async fn open<E: Env>(
    env: &E,
    directory: &str,
    cache: Option<&PageCache>,
) -> Result<Rc<Wal<E>>, StoreError> {
    let own_cache = cache.cloned().unwrap_or_else(|| PageCache::new(u64::MAX));
    let loaded = Loaded::read(env, directory, Pending::GoesHome, &own_cache).await?;
    let Loaded {
        mut image,
        log,
        arena,
        residency,
        layout,
        dirty,
        position,
        sequence,
        generation,
        claimed,
        dropped,
        has_remnant,
        ..
    } = loaded;
    let SuperBlock { uuid, log_key, log_bytes, .. } = image.super_block;

    image.super_block.generation = image.super_block.generation.max(generation) + 1;
    image.super_block.valid_position = position;

    let (flush, checkpoint) = (Rc::new(Signal::default()), Rc::new(Signal::default()));
    let start = LogStart {
        identity: LogIdentity { uuid, key: log_key },
        log_bytes,
        generation: image.super_block.generation,
        tail: image.super_block.replay_position,
        head: position,
        sequence,
    };
    let buffer = LogBuffer::new(start, dirty, flush.clone(), checkpoint.clone());
    let mut heap = heap_in(directory, (arena, layout), Journal::Wal(Box::new(buffer)), position)?;
    let (home, arena) = (image.home.clone(), &mut heap.ledger.arena);
    if cache.is_none() || env.planted(Bug::FatalPage) {
        residency.begin_warming(arena);
        with_loader(&home, arena, async |loader| loader.load_written(0..residency.end()).await).await;
        check_undamaged(&home, &residency)?;
        residency.end_warming(arena);
    } else if !env.planted(Bug::SpreadPage) {
        verify_before_resync(&home, residency.end()).await?;
    }

    image.recover_batch().await?;
    // A frame may have been whole and yet only in the device's cache. Nothing may build on it before it is durable.
    log.flush().await?;
    if let Some(claimed) = claimed {
        claimed.write_again(env).await?;
    }
    // Persistent memory can tear the super-block below. Beside a remnant, that would pass for the loss of a durable frame.
    if has_remnant {
        log.write(position, IoBuffer::zeroed(BLOCK as usize)).await.1?;
    }
    let has_claims = image.super_block.format_version >= FORMAT_VERSION_CLAIMS;
    let found = LogMark {
        generation: image.super_block.generation - 1,
        frame: sequence,
        log_offset: log.place(position),
        checkpoint_steps: image.checkpoint_steps(),
        ..LogMark::default()
    };
    image.try_super_block().await?;
    let wal = Rc::new(Wal {
        env: env.clone(),
        heap: Rc::new(RefCell::new(heap)),
        log,
        claims: Claims::new(if has_claims { Phase::On } else { Phase::Forbidden }),
        home,
        residency,
        flush,
        checkpoint,
        upkeep: Rc::default(),
        uuid: Uuid::from_bytes(uuid),
        persisted: Cell::new(position),
        found,
        dropped,
        next_frame: Cell::new(sequence),
        written: Signal::default(),
        wanted: Cell::new(0),
        persisted_waiters: Waiters::default(),
        room_waiters: Waiters::default(),
        checkpoints: Cell::default(),
        checkpoint_waiters: Waiters::default(),
        chore: Signal::default(),
        chores: RefCell::default(),
        progress: Notify::new(),
        stalls: Stalls::default(),
        homes: Semaphore::new(1),
        failure: RefCell::default(),
        closing: Cell::new(false),
        counters: Cell::default(),
    });
    wal.start(image);
    if cache.is_some() {
        let warming = wal.clone();
        env.scheduler().spawn(Class::Background, "umem-warm", async move { warming.warm().await });
    }
    Ok(wal)
}

/// Reads the heap in `directory` as opening it would find it, and writes nothing: a checkpoint batch that was on its way
/// and the log are applied in memory only. Other pages are read when they are used.
pub(crate) async fn inspect<E: Env>(env: &E, directory: &str) -> Result<(Heap, Inspection), StoreError> {
    let loaded = Loaded::read(env, directory, Pending::IsOverlaid, &PageCache::new(u64::MAX)).await?;
    let Loaded { image, arena, layout, position, batch_blocks_pending, frames, .. } = loaded;
    let heap = heap_in(directory, (arena, layout), Journal::Volatile, position)?;
    let (mut pages_written, mut page) = (0, 0);
    while page < heap.arena_bytes() / PAGE_BYTES {
        let table = image.home.table(page).await;
        pages_written += table.pages.clone().filter(|page| table.checksum(*page).get() != 0).count() as u64;
        page = table.pages.end;
    }
    let media = MediaInspection::Wal(WalInspection {
        log_bytes: image.super_block.log_bytes,
        batch_blocks: image.super_block.batch_blocks,
        batch_sequence: image.super_block.batch_sequence,
        batch_blocks_pending,
        pages_written,
        replay_position: image.super_block.replay_position,
        replay_sequence: image.super_block.replay_sequence,
        valid_position: image.super_block.valid_position,
        log_end: position,
        frames,
    });
    Ok((heap, Inspection::of(&image.super_block, media)))
}

/// The UUID of the heap in `directory`. Reads only its super-blocks, and writes nothing.
pub(crate) async fn read_uuid<E: Env>(env: &E, directory: &str) -> Result<Uuid, StoreError> {
    let path = heap_path(directory);
    let file = env.media().open(&path, OpenOptions::default()).await?;
    Ok(Uuid::from_bytes(read_super_block(&file, &path, true).await?.0.uuid))
}

/// The super-block of the heap in `directory`, and up to where its pages rely on the log.
pub(super) async fn read_promise<E: Env>(env: &E, directory: &str) -> Result<(SuperBlock, u64), StoreError> {
    let (mut image, _) = open_image(env, directory, Pending::IsOverlaid, &PageCache::new(u64::MAX)).await?;
    let (batch_valid, _) = image.overlay_batch().await?;
    Ok((image.super_block, batch_valid.max(image.super_block.valid_position)))
}

/// The super-block that counts, and whether the other copy is damaged.
pub(super) async fn read_super_block(
    file: &impl MediaFile,
    path: &str,
    tolerates: bool,
) -> Result<(SuperBlock, bool), StoreError> {
    if file.size() < 2 * BLOCK {
        return Err(StoreError::NotFormatted(path.to_owned()));
    }
    let copies = read_head(file, 0, IoBuffer::zeroed(2 * BLOCK as usize), tolerates).await?;
    let (first, second) = copies.as_slice().split_at(BLOCK as usize);
    SuperBlock::choose(path, [first, second])
}

pub(super) fn check_log_size<F: MediaFile>(
    log: &LogFile<F>,
    path: &str,
    wanted: u64,
) -> Result<(), StoreError> {
    if log.bytes() == wanted {
        return Ok(());
    }
    let what = format!("the file has {} bytes, the super-block says {wanted}", log.bytes());
    Err(StoreError::Damaged { file: path.to_owned(), offset: 0, what })
}

/// Opens a file, as the only one to do so if it will be written.
async fn open_file<E: Env>(env: &E, path: &str, pending: Pending) -> Result<File<E>, MediaError> {
    match pending {
        Pending::GoesHome => open_alone(env, path).await,
        Pending::IsOverlaid => env.media().open(path, OpenOptions::default()).await,
    }
}

/// Opens the heap file, and chooses and checks its super-block.
///
/// Says too whether the other copy is damaged.
async fn open_image<E: Env>(
    env: &E,
    directory: &str,
    pending: Pending,
    cache: &PageCache,
) -> Result<(Image<E>, bool), StoreError> {
    let path = heap_path(directory);
    let series = Series::open(env, path.clone(), pending == Pending::GoesHome).await?;
    let (file, _) = series.locate(0);
    let (super_block, other_is_damaged) = read_super_block(&file, &path, file.is_replicated()).await?;
    let geometry = Geometry::new(super_block.heap_bytes)?;
    let agrees = super_block.media_kind == KIND_WAL
        && super_block.heap_bytes == file.size()
        && super_block.arena_bytes == geometry.arena_bytes()
        && super_block.batch_blocks == geometry.batch_blocks
        && super_block.log_bytes >= LOG_BYTES_MIN;
    if !agrees {
        let what = "the super-block's sizes are not those of the file, or not of a wal heap".to_owned();
        return Err(StoreError::Damaged { file: path, offset: 0, what });
    }
    series.open_to(super_block.series_bytes).await?;
    Ok((Image::new(Home::new(series, geometry, super_block.uuid, cache), super_block), other_is_damaged))
}

pub(super) fn heap_path(directory: &str) -> String {
    format!("{directory}/heap")
}

pub(super) fn log_path(directory: &str) -> String {
    format!("{directory}/log")
}
