//! The scrubber: compares everything with its checksums in the background, slowly.
//!
//! # Invariants
//!
//! * Between two slices everybody else may run, and change what they like. A slice looks at few records and few bytes,
//!   however many containers, punches or bytes of one value there are.
//! * No pause is taken while blocks are pinned.
//! * A position is told by keys. So it stays valid whatever changes, and across a restart.
//! * A fault is counted, told and passed by. What is right elsewhere, in memory or in a copy, is written anew, and is no fault.

#[cfg(test)]
mod damaged;

use std::{
    cell::Cell,
    collections::BTreeSet,
    ops::{ControlFlow, Range},
    time::Duration,
};

use daos_types::{Checksum, Epoch, EpochRange};
use daos_umem::PAGE_BYTES;
use daos_xstream::{Clock, Env, Spawn, Time};
use uuid::Uuid;

use crate::{
    BOOKMARKS, BlockRef, DAMAGED_PAGE, Error, Fault, INLINE_BYTES_MAX, Pool,
    extents::{self, ExtentSource, Holder},
    memory,
    records::{
        ArrayHead, ContainerRecord, Containers, Extent, Extents, KeyRecord, Kind, PUNCHED, STORED, Version,
        Versions, key_verified,
    },
    sweep::{Candidate, Sweep},
    tree::{self, Bound, Damage, Probe},
    versions,
};

/// Records of one slice.
const SLICE_RECORDS: usize = 16;
/// Bytes of a slice after which it takes no more records: those of the last may come on top, in memory 1 MiB and two keys
/// at most. Blocks that a slice refers to cannot be handed out again until it is done, so it must not take long.
const SLICE_BYTES: u64 = 256 << 10;
/// What has been read without a pause may take as long as this at the rate asked for.
const BURST: Duration = Duration::from_millis(10);
/// Reads that fail in a row after which the device counts as gone. It may be one bad place only, so the next pass bears so many times as many.
const UNREADABLE_MAX: u64 = 16;
/// Damaged places that a pass remembers.
const TOLD_MAX: usize = 4096;

/// How fast the scrubber may read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ScrubRate {
    /// Bytes (of keys, values and extents, wherever they are) per second. A record counts as [`Self::RECORD_BYTES`] at
    /// least: finding it takes time too.
    pub bytes_per_second: u64,
}

impl ScrubRate {
    /// Bytes that a record counts as, if it has fewer.
    pub const RECORD_BYTES: u64 = 1024;
}

/// What scrubbers of a pool have done. Shared: read it at any time.
#[derive(Debug, Default)]
pub struct ScrubCounters {
    /// Passes over all containers that came to their end.
    pub passes: Cell<u64>,
    /// Records looked at.
    pub records: Cell<u64>,
    /// Bytes compared with their checksums.
    pub bytes: Cell<u64>,
    /// Faults found.
    pub faults: Cell<u64>,
    /// Pages of the memory tier that had decayed on media. They are in memory, and written anew.
    pub renewed: Cell<u64>,
}

/// How far a pass has come. The default is its beginning.
#[derive(Clone, Debug, Default)]
pub struct ScrubPosition(Stage);

#[derive(Clone, Debug)]
enum Stage {
    /// The containers after this one are next, or all.
    After(Option<Uuid>),
    /// In the midst of a container.
    Within(Uuid, Sweep),
    /// All records are done. The pages of the heap's file are next, from this one on.
    Pages(u64),
}

impl Default for Stage {
    fn default() -> Self {
        Self::After(None)
    }
}

impl ScrubPosition {
    /// Its stored form.
    pub fn to_bytes(&self) -> Vec<u8> {
        match &self.0 {
            Stage::After(None) => vec![0],
            Stage::After(Some(container)) => [&[1], &container.as_bytes()[..]].concat(),
            Stage::Within(container, sweep) => {
                let mut bytes = [&[2], &container.as_bytes()[..]].concat();
                sweep.put_position(&mut bytes);
                bytes
            }
            Stage::Pages(page) => [&[3], &page.to_le_bytes()[..]].concat(),
        }
    }

    /// What [`to_bytes`](Self::to_bytes) has made; `None` for other bytes.
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        Some(Self(match bytes.split_first()? {
            (0, []) => Stage::After(None),
            (1, container) => Stage::After(Some(Uuid::from_slice(container).ok()?)),
            (2, rest) => {
                let (container, sweep) = rest.split_first_chunk()?;
                Stage::Within(Uuid::from_bytes(*container), Sweep::at_position(sweep)?)
            }
            (3, page) => Stage::Pages(u64::from_le_bytes(page.try_into().ok()?)),
            _ => return None,
        }))
    }
}

fn add(counter: &Cell<u64>, more: u64) {
    counter.set(counter.get() + more);
}

/// What a slice found and what is left to read.
#[derive(Default)]
struct Slice {
    records: u64,
    bytes: u64,
    faults: Vec<Error>,
    loads: Vec<BlockRef>,
}

impl Slice {
    /// Bytes that it has compared, or refers to.
    fn taken(&self) -> u64 {
        self.loads.iter().fold(self.bytes, |bytes, place| bytes + place.len())
    }
}

/// Keeps to a rate.
pub(crate) struct Pace<'e, E: Env> {
    env: &'e E,
    rate: ScrubRate,
    /// When everything so far may have been read.
    due: Time,
    is_urgent: bool,
}

impl<'e, E: Env> Pace<'e, E> {
    pub fn new(env: &'e E, rate: ScrubRate) -> Self {
        Self { env, rate, due: env.clock().now(), is_urgent: false }
    }

    /// One that never rests, and lets others run only when its time is up.
    pub fn urgent(env: &'e E) -> Self {
        Self { is_urgent: true, ..Self::new(env, ScrubRate { bytes_per_second: u64::MAX }) }
    }

    pub fn now(&self) -> Time {
        self.env.clock().now()
    }

    /// As [`spend`](Self::spend), for records that were looked at, and not read.
    pub async fn spend_records(&mut self, began: Time, records: usize) {
        self.spend(began, records.max(1) as u64 * ScrubRate::RECORD_BYTES).await;
    }

    /// Lets others run, and waits if this much, read since `began`, comes too early.
    async fn spend(&mut self, began: Time, bytes: u64) {
        let nanoseconds = u128::from(bytes) * 1_000_000_000 / u128::from(self.rate.bytes_per_second.max(1));
        let cost = Duration::from_nanos(u64::try_from(nanoseconds).unwrap_or(u64::MAX));
        self.due = self.due.max(began) + cost;
        if !self.is_urgent || self.env.scheduler().should_yield() {
            self.env.scheduler().yield_now().await;
        }
        if self.due > self.env.clock().now() + BURST {
            self.settle().await;
        }
    }

    /// Waits until everything so far may have been read.
    async fn settle(&self) {
        self.env.clock().sleep_until(self.due).await;
    }
}

/// A pass that is under way.
struct Pass<'p, E: Env, F> {
    pool: &'p Pool<E>,
    pace: Pace<'p, E>,
    counters: &'p ScrubCounters,
    on_fault: F,
    /// Reads of the block tier that have failed in a row.
    unreadable: u64,
    /// The damaged places of the heap that were told. Many records may lead to the same one.
    told: BTreeSet<(&'static str, u64)>,
}

impl<E: Env, F: FnMut(&Fault)> Pass<'_, E, F> {
    /// Tells of damage in the heap, unless this pass has done so.
    fn tell(&mut self, within: &str, error: &Error) {
        if self.told.len() == TOLD_MAX {
            self.told.clear();
        }
        match *error {
            Error::BadChecksum { place, position } | Error::Corrupt { place, position }
                if !self.told.insert((place, position)) => {}
            _ => self.count(within, error),
        }
    }

    fn count(&mut self, within: &str, error: &Error) {
        add(&self.counters.faults, 1);
        (self.on_fault)(&Fault { place: within.to_owned(), what: error.to_string() });
    }

    /// Does a slice of a container. Gives where the next one begins, if there is one.
    async fn records(&mut self, container: Uuid, from: &Sweep) -> Result<Option<Sweep>, Error> {
        let (began, counters) = (self.pace.now(), self.counters);
        let within = || format!("container {container}");
        let (slice, next) = match self.pool.scrub_slice(container, from, Epoch::MAX).await {
            Ok(done) => done,
            // It has been destroyed meanwhile.
            Err(Error::NotFound(_)) => Default::default(),
            Err(error) => {
                // Its root cannot be read, so the rest of the container cannot be reached.
                self.tell(&within(), &error);
                Default::default()
            }
        };
        let asked = slice.taken();
        let Slice { records, mut bytes, faults, loads } = slice;
        faults.iter().for_each(|error| self.tell(&within(), error));
        for place in loads {
            let outcome = self.pool.verify_stored(&place).await;
            let readable = match &outcome {
                Ok(()) | Err(Error::BadChecksum { .. } | Error::Corrupt { .. }) => true,
                // Nothing is known to be wrong with it.
                Err(Error::Unavailable(_) | Error::NotDurable) => continue,
                Err(_) => false,
            };
            (bytes, self.unreadable) = match readable {
                true => (bytes + place.len(), 0),
                false => (bytes, self.unreadable + 1),
            };
            if let Err(error) = outcome {
                self.count(&within(), &error);
                if self.unreadable > UNREADABLE_MAX.saturating_pow(1 + self.pool.0.scrubs_given_up.get()) {
                    self.pool.0.scrubs_given_up.update(|given_up| given_up + 1);
                    return Err(error);
                }
            }
        }
        add(&counters.records, records);
        add(&counters.bytes, bytes);
        // Reading what is damaged takes the device as long, and looking for nothing takes time too.
        self.pace.spend(began, asked.max(records.max(1) * ScrubRate::RECORD_BYTES)).await;
        Ok(next)
    }

    /// Verifies some pages of the heap's file. Gives the next page, if there is one.
    async fn pages(&mut self, from: u64) -> Option<u64> {
        let began = self.pace.now();
        if from == 0 {
            self.pool.0.store.scrub_log().await.ok()?;
        }
        // Who cannot write any more cannot renew anything, either.
        let verified = self.pool.0.store.verify_home(from).await.ok()?;
        add(&self.counters.renewed, verified.decayed);
        for &page in &verified.lost {
            self.tell(
                "the file of the heap",
                &Error::BadChecksum { place: DAMAGED_PAGE, position: page * PAGE_BYTES },
            );
        }
        self.pace.spend(began, verified.bytes).await;
        verified.next
    }
}

impl<E: Env> Pool<E> {
    /// Compares every key, value and extent that is there all the while with its checksum, once, at `rate`; tells
    /// `on_fault` what is wrong. An error means that the pass was given up: media failed. Dropping the future ends the
    /// pass.
    pub async fn scrub(
        &self,
        rate: ScrubRate,
        counters: &ScrubCounters,
        on_fault: impl FnMut(&Fault),
    ) -> Result<(), Error> {
        self.scrub_from(ScrubPosition::default(), rate, counters, on_fault, async |_| {}).await
    }

    /// As [`scrub`](Self::scrub), for the rest of a pass. After each slice `on_progress` gets the position from which a pass would go on.
    pub async fn scrub_from(
        &self,
        mut position: ScrubPosition,
        rate: ScrubRate,
        counters: &ScrubCounters,
        on_fault: impl FnMut(&Fault),
        mut on_progress: impl AsyncFnMut(&ScrubPosition),
    ) -> Result<(), Error> {
        let pace = Pace::new(&self.0.env, rate);
        let mut pass = Pass { pool: self, pace, counters, on_fault, unreadable: 0, told: BTreeSet::new() };
        loop {
            position.0 = match position.0 {
                Stage::After(last) => match self.next_container(last).await {
                    Ok((next, damage)) => {
                        damage.iter().for_each(|error| pass.tell("the list of containers", error));
                        next.map_or(Stage::Pages(0), |next| Stage::Within(next, Sweep::new(EpochRange::ALL)))
                    }
                    Err(error) => {
                        pass.tell("the list of containers", &error);
                        Stage::Pages(0)
                    }
                },
                Stage::Within(container, from) => match pass.records(container, &from).await? {
                    Some(next) => Stage::Within(container, next),
                    None => Stage::After(Some(container)),
                },
                Stage::Pages(from) => match pass.pages(from).await {
                    Some(next) => Stage::Pages(next),
                    None => break,
                },
            };
            on_progress(&position).await;
        }
        pass.pace.settle().await;
        add(&counters.passes, 1);
        self.0.scrubs_given_up.set(0);
        Ok(())
    }

    /// Reads what lies in the `wanted` bytes of the block tier. So what has decayed there is mended from a copy, if one has it.
    /// If it `compares`, copies that have other bytes are mended as well.
    ///
    /// `rest` is called between slices, with the time that the last one has read. What cannot be mended is left to the scrubber to tell.
    pub async fn mend_blocks(
        &self,
        compares: bool,
        wanted: impl Fn(Range<u64>) -> bool,
        rest: impl AsyncFn(Duration),
    ) {
        let (env, mut after) = (&self.0.env, None);
        while let Ok((Some(container), _)) = self.next_container(after).await {
            after = Some(container);
            // What is written from now on goes to copies directly. To read it would be to run after writers.
            let newest =
                self.paged_cold(|| self.container_open(container)?.newest()).await.unwrap_or(Epoch::MAX);
            let mut at = Some(Sweep::new(EpochRange::ALL));
            while let Some(from) = at
                && let Ok((Slice { mut loads, .. }, next)) = self.scrub_slice(container, &from, newest).await
            {
                let began = env.clock().now();
                loads.retain(|place| !place.is_far() && wanted(place.bytes_of_tier()));
                for part in loads.iter().flat_map(|place| place.parts(SLICE_BYTES)) {
                    let _ = if compares {
                        self.verify_stored(&part).await
                    } else {
                        self.load(&part).await.map(drop)
                    };
                }
                let has_read = !std::mem::take(&mut loads).is_empty();
                if has_read {
                    rest(env.clock().now().since(began)).await;
                } else if env.scheduler().should_yield() {
                    env.scheduler().yield_now().await;
                }
                at = next;
            }
        }
    }

    /// The first container after this one, and the damage on the way to it. Bookmarks are left out: damage to them costs no data.
    async fn next_container(&self, after: Option<Uuid>) -> Result<(Option<Uuid>, Vec<Error>), Error> {
        self.paged_cold(|| {
            let (heap, damage) = (self.0.store.heap(), Damage::default());
            let root: u64 = *memory::read(&heap, self.containers_place())?;
            let probe = after.map(|uuid| Probe::number(uuid.as_u128()));
            let bound = probe.as_ref().map_or(Bound::First, Bound::After);
            let mut found = None;
            let _ = tree::scan_past(Some(&damage), &heap, (Containers, root), bound, &mut |record| {
                let uuid = Uuid::from_bytes(memory::read::<ContainerRecord>(&heap, record)?.uuid);
                found = Some(uuid).filter(|uuid| *uuid != BOOKMARKS);
                Ok(if found.is_some() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
            })?;
            Ok((found, damage.into_errors()))
        })
        .await
    }

    /// Looks at some of a container's records, but for values and extents after `newest`. Gives where the next slice begins, if there is one.
    async fn scrub_slice(
        &self,
        container: Uuid,
        from: &Sweep,
        newest: Epoch,
    ) -> Result<(Slice, Option<Sweep>), Error> {
        match self.paged_cold(|| self.try_slice(container, from, newest, None)).await {
            Err(Error::BadChecksum { .. } | Error::Corrupt { .. }) => {}
            done => return done,
        }
        // The way that leads past damage is slower.
        self.paged_cold(|| {
            let damage = Damage::default();
            let (mut slice, next) = self.try_slice(container, from, newest, Some(&damage))?;
            slice.faults.extend(damage.into_errors());
            Ok((slice, next))
        })
        .await
    }

    /// The restartable step of [`scrub_slice`](Self::scrub_slice).
    fn try_slice(
        &self,
        container: Uuid,
        from: &Sweep,
        newest: Epoch,
        damage: Option<&Damage>,
    ) -> Result<(Slice, Option<Sweep>), Error> {
        let heap = self.0.store.heap();
        let place = self.find_container(&heap, container)?.ok_or(Error::NotFound("container"))?;
        let record: &ContainerRecord = memory::read(&heap, place)?;
        if record.destroying != 0 {
            return Err(Error::NotFound("container"));
        }
        let look = |limit| from.look(&heap, self.0.seed, record.objects, limit, damage);
        let (candidates, mut at) = look(SLICE_RECORDS)?;
        let mut slice = Slice::default();
        let count = candidates.len();
        for (candidate, number) in candidates.into_iter().zip(1..) {
            slice.records += 1;
            let is_later = matches!(candidate, Candidate::Version(_, epoch) | Candidate::Extent(.., epoch) if epoch > newest.0);
            if !is_later {
                match self.scrub_record(&heap, candidate, &mut slice) {
                    Ok(()) => {}
                    Err(miss @ Error::NotResident) => return Err(miss),
                    Err(fault) => slice.faults.push(fault),
                }
            }
            if number < count && slice.taken() >= SLICE_BYTES {
                // The next slice goes on after this record.
                (_, at) = look(number)?;
                break;
            }
        }
        Ok((slice, at))
    }

    fn scrub_record(
        &self,
        heap: &daos_umem::Heap,
        record: Candidate,
        slice: &mut Slice,
    ) -> Result<(), Error> {
        let refer = |position, chunks: Vec<(u32, Checksum)>| {
            let length = chunks.iter().map(|&(length, _)| u64::from(length)).sum();
            BlockRef::new((&self.0.pins, heap.sealed()), (position, 0, length), chunks)
        };
        match record {
            Candidate::Version(key, epoch) => {
                slice.bytes += scrub_key(heap, key)?;
                let root = memory::read::<KeyRecord>(heap, key)?.root;
                let found = tree::get(heap, Versions, root, &Probe::number(epoch.into()))?;
                let Some(place) = found else { return Ok(()) };
                let version: &Version = memory::read(heap, place)?;
                if version.flags & STORED != 0 {
                    let position = versions::stored_position(heap, place)?;
                    slice.loads.push(refer(position, vec![(version.length, Checksum(version.checksum))]));
                } else if version.flags & PUNCHED == 0 {
                    slice.bytes += u64::from(version.length);
                    if daos_crc::crc32c(versions::inline_bytes(heap, place)?) != version.checksum {
                        return Err(Error::BadChecksum { place: "value", position: place });
                    }
                }
            }
            Candidate::Extent(holder, block, epoch) => {
                if let Holder::Akey(key) = holder {
                    slice.bytes += scrub_key(heap, key)?;
                }
                let head: u64 = *memory::read(heap, holder.head_place())?;
                let root = memory::read::<ArrayHead>(heap, head)?.extents;
                let probe = extents::key_of(block, epoch);
                let Some(place) = tree::get(heap, Extents, root, &probe)? else { return Ok(()) };
                let extent: &Extent = memory::read(heap, place)?;
                if extent.flags & (PUNCHED | STORED) == 0 {
                    // A damaged record may say anything; the checksums of its bytes are compared below.
                    slice.bytes += extent.end.saturating_sub(extent.start).min(INLINE_BYTES_MAX as u64);
                }
                match extents::locate(heap, place, extent.start..extent.end)? {
                    ExtentSource::Punched | ExtentSource::Inline(_) => {}
                    ExtentSource::Stored { position, .. }
                        if extents::hollow::is_hollow_position(position) => {}
                    ExtentSource::Stored { position, covering, checksums: (chunk, checksums), .. } => {
                        let mut start = covering.0;
                        let chunks = checksums.iter().map(|&checksum| {
                            let end = ((start / u64::from(chunk) + 1) * u64::from(chunk)).min(covering.1);
                            let length = (end - start) as u32;
                            start = end;
                            (length, Checksum(checksum))
                        });
                        slice.loads.push(refer(position, chunks.collect()));
                    }
                }
            }
            Candidate::DkeyPunch(key, _) => slice.bytes += scrub_key(heap, key)?,
            Candidate::ObjectPunch(..) => {}
        }
        Ok(())
    }
}

/// Verifies a key, and for an akey its dkey; gives their bytes.
fn scrub_key(heap: &daos_umem::Heap, key: u64) -> Result<u64, Error> {
    let mut bytes = key_verified(heap, key)?.len() as u64;
    let record: &KeyRecord = memory::read(heap, key)?;
    if matches!(record.kind(), Kind::Single | Kind::Array) {
        bytes += key_verified(heap, record.parent)?.len() as u64;
    }
    Ok(bytes)
}
