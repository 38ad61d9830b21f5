//! Extents move in the background: into rows once they have rested, and back to the block tier if too few engines are left for their code.
//!
//! # Invariants
//!
//! * An extent is whole in its new place before one transaction gives up the old one.
//! * The backlog is only a hint. After a start all arrays with a code are looked at.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    time::Duration,
};

use daos_dsm_base::refusal::Refusal;
use daos_dsr_service::Pace;
use daos_types::ObjectId;
use daos_vos::{Container, Error, FarBlocks, Movable, MoveAnchor};
use daos_xstream::{BLOCK_BYTES, Env, Time, join_all, rpc::Status};
use uuid::Uuid;

use crate::{Code, tier::Tier};

/// An array is looked at when it has rested so long, or has waited so long.
const RESTED: Duration = Duration::from_secs(3);
const WAITED: Duration = Duration::from_secs(60);
const INTERVAL: Duration = Duration::from_secs(1);
/// Between two looks at all arrays, as a multiple of what one takes.
const REST_FACTOR: u32 = 10;
/// Arrays that the backlog names one by one.
const BACKLOG_MAX: usize = 1 << 16;
/// Bytes that move together.
const BATCH_BYTES: u64 = 1 << 20;
/// Copies take more room than cells. This part of the block tier is left to applications.
const SPARED_PART: u64 = 16;
/// A region whose repair has met a full disk so often is copied instead.
const REFUSALS_MAX: u32 = 3;

/// Arrays that may have extents in the wrong tier.
#[derive(Default)]
pub struct Backlog {
    /// When each was written first, and last.
    arrays: RefCell<BTreeMap<ObjectId, (Time, Time)>>,
    /// There are no others.
    is_complete: Cell<bool>,
    /// One of the arrays that stay copied until there are more engines, with its container.
    pub too_wide: Cell<Option<(Uuid, ObjectId)>>,
    /// How often the repair of each region has met a full disk.
    refusals: RefCell<BTreeMap<u64, u32>>,
}

impl Backlog {
    pub fn note_refusal(&self, region: u64) {
        *self.refusals.borrow_mut().entry(region).or_default() += 1;
    }

    pub fn forget_refusals(&self, region: u64) {
        self.refusals.borrow_mut().remove(&region);
    }

    pub fn lacks_room(&self, region: u64) -> bool {
        self.refusals.borrow().get(&region).is_some_and(|count| *count >= REFUSALS_MAX)
    }

    pub fn note(&self, array: ObjectId, now: Time) {
        let mut arrays = self.arrays.borrow_mut();
        match arrays.len() < BACKLOG_MAX {
            true => arrays.entry(array).or_insert((now, now)).1 = now,
            false => self.look_at_all(),
        }
    }

    pub fn look_at_all(&self) {
        self.is_complete.set(false);
    }

    fn take_rested(&self, now: Time) -> Vec<ObjectId> {
        let mut arrays = self.arrays.borrow_mut();
        let rested = arrays
            .extract_if(.., |_, (first, last)| now.since(*last) >= RESTED || now.since(*first) >= WAITED);
        rested.map(|(array, _)| array).collect()
    }
}

fn lengths(batch: &[Movable]) -> Vec<u64> {
    batch.iter().map(|extent| extent.bytes.len()).collect()
}

impl<E: Env> Tier<E> {
    /// Moves extents for ever.
    pub async fn keep_encoding(&self) {
        let (pace, backlog, mut known, mut rests_until) =
            (Pace::default(), &self.backlog, self.scope().version(), self.site.now());
        loop {
            self.site.sleep(INTERVAL).await;
            self.in_service().await;
            let before = std::mem::replace(&mut known, self.scope().version());
            if before != known && (backlog.too_wide.take().is_some() || before.2 != known.2) {
                backlog.look_at_all();
            }
            self.forget_removed().await;
            let begun = self.site.now();
            let is_thorough = begun >= rests_until && !backlog.is_complete.replace(true);
            if let Err(error) = self.move_arrays(&backlog.take_rested(begun), is_thorough, &pace).await {
                tracing::debug!(%error, "arrays are looked at later");
                backlog.look_at_all();
            }
            if is_thorough {
                rests_until = self.site.now() + WAITED.min(self.site.now().since(begun) * REST_FACTOR);
            }
        }
    }

    /// Has another array that stays copied looked for, if the known one is gone.
    async fn forget_removed(&self) {
        let Some((container, array)) = self.backlog.too_wide.get() else { return };
        let is_gone =
            match self.vpool.paged(|| self.vpool.container_open(container)?.recorded_end(array)).await {
                Ok(end) => end < array.threshold().bytes().max(1),
                Err(error) => matches!(error, Error::NotFound(_)),
            };
        if is_gone {
            self.backlog.too_wide.set(None);
            self.backlog.look_at_all();
        }
    }

    /// Gives free blocks to the device for ever. A pass over all arrays takes long, and their cells need the room meanwhile.
    pub async fn keep_trimming(&self) {
        loop {
            self.site.sleep(INTERVAL).await;
            self.in_service().await;
            if let Err(error) = self.vpool.trim().await {
                tracing::warn!(%error, "free blocks still take room on the device");
            }
        }
    }

    /// Looks at these arrays in each container, or at all if it `is_thorough`.
    async fn move_arrays(&self, some: &[ObjectId], is_thorough: bool, pace: &Pace) -> Result<(), Error> {
        if some.is_empty() && !is_thorough {
            return Ok(());
        }
        let vpool = &self.vpool;
        for uuid in vpool.paged(|| vpool.containers()).await? {
            match self.move_arrays_of(uuid, some, is_thorough, pace).await {
                // Its damage must not keep parity from the others.
                Err(Error::BadChecksum { .. } | Error::Corrupt { .. }) => {}
                moved => moved?,
            }
        }
        Ok(())
    }

    async fn move_arrays_of(
        &self,
        uuid: Uuid,
        some: &[ObjectId],
        is_thorough: bool,
        pace: &Pace,
    ) -> Result<(), Error> {
        let vpool = &self.vpool;
        let container = vpool.paged(|| vpool.container_open(uuid)).await?;
        let (mut named, mut last) = (some.iter().copied(), None);
        loop {
            self.site.give_way().await;
            last = match is_thorough {
                true => {
                    vpool.paged_cold(|| container.next_array(last, |class| Code::of(class).is_some())).await?
                }
                false => named.next(),
            };
            let Some(array) = last else { break };
            if let Err(refusal) = self.move_array(&container, array, pace).await {
                tracing::debug!(%array, error = refusal.message, "an array has to wait");
                self.backlog.note(array, self.site.now());
            }
        }
        Ok(())
    }

    async fn move_array(
        &self,
        container: &Container<E>,
        array: ObjectId,
        pace: &Pace,
    ) -> Result<(), Refusal> {
        let code = Code::of(array.class()).expect("no others are noted");
        let (is_large, is_possible) = (
            self.vpool.paged_cold(|| container.recorded_end(array)).await?
                >= array.threshold().bytes().max(1),
            self.scope().encodes(code),
        );
        if is_large && !is_possible && self.copies() > 0 {
            self.backlog.too_wide.update(|known| known.or(Some((container.uuid(), array))));
        }
        if !is_possible || (self.copies() > 0 && !self.backlog.refusals.borrow().is_empty()) {
            self.move_extents(container, array, None, pace).await?;
        }
        if is_possible && is_large {
            self.move_extents(container, array, Some(code), pace).await?;
        }
        Ok(())
    }

    /// Encodes the copied extents of an array. Without a code, copies those of stranded regions.
    async fn move_extents(
        &self,
        container: &Container<E>,
        array: ObjectId,
        code: Option<Code>,
        pace: &Pace,
    ) -> Result<(), Refusal> {
        let is_misplaced = |region: Option<u64>| match region {
            None => code.is_some(),
            Some(number) => {
                code.is_none()
                    && !self.scope().is_stopped
                    && self.region(number).is_some_and(|region| self.is_stranded(&region))
            }
        };
        let next_batch = async |mut anchor: MoveAnchor| {
            let mut batch = Vec::new();
            while !anchor.is_at_end && lengths(&batch).iter().sum::<u64>() < BATCH_BYTES {
                self.site.give_way().await;
                let list = || {
                    let mut next = anchor;
                    container.movable(array, &mut next, BATCH_BYTES, is_misplaced).map(|found| (found, next))
                };
                let (found, next) = self.vpool.paged_cold(list).await?;
                batch.extend(found);
                anchor = next;
            }
            Ok::<_, Error>((batch, anchor))
        };
        let mut anchor = MoveAnchor::default();
        loop {
            let (begun, (batch, next)) = (self.site.now(), next_batch(anchor).await?);
            if batch.is_empty() {
                return Ok(());
            }
            if code.is_none() {
                self.move_near(container, &batch).await?;
            } else if let Some(code) = code
                && let Some((far, places)) = self.pack(code, &batch).await?
            {
                // Aggregation may have merged some meanwhile. The others would leave rows half empty, so all wait for the next look.
                self.backlog.note(array, self.site.now());
                if lengths(&next_batch(anchor).await?.0).starts_with(&lengths(&batch)) {
                    for (extent, offset) in places {
                        self.logged(|| container.move_far(extent, &far, offset)).await?;
                    }
                }
            }
            // Its blocks are not to be pinned during a rest.
            drop(batch);
            anchor = next;
            pace.next(&self.site.endpoint, self.site.now().since(begun)).await;
        }
    }

    /// Writes extents into rows, if that saves room. Returns those, and where each extent begins there.
    async fn pack<'a>(
        &self,
        code: Code,
        batch: &'a [Movable],
    ) -> Result<Option<(FarBlocks, Vec<(&'a Movable, u64)>)>, Refusal> {
        if self.new_columns(&self.scope().own, code, Vec::new()).len() < code.width() {
            return Err(Refusal::new(Status::TRY_AGAIN, "too few engines are there"));
        }
        let (mut packed, mut places) = (Vec::new(), Vec::new());
        let loaded = join_all(batch.iter().map(|extent| self.vpool.load(&extent.bytes))).await;
        // What is damaged stays where it is. The scrubber tells of it.
        for (extent, bytes) in
            batch.iter().zip(loaded).filter_map(|(extent, bytes)| Some((extent, bytes.ok()?)))
        {
            debug_assert_eq!(bytes.len() as u64, extent.bytes.len(), "an extent is whole in its new place");
            places.push((extent, packed.len() as u64));
            packed.extend_from_slice(bytes.as_slice());
            packed.resize(packed.len().next_multiple_of(BLOCK_BYTES), 0);
        }
        let cell_bytes = packed.len().next_multiple_of(code.row_bytes()) / code.data * code.width();
        if cell_bytes >= packed.len() * (1 + usize::from(self.copies())) {
            return Ok(None);
        }
        Ok(Some((self.write(code, &packed).await?, places)))
    }

    async fn move_near(&self, container: &Container<E>, batch: &[Movable]) -> Result<(), Refusal> {
        let usage = self.vpool.paged(|| self.vpool.usage()).await?;
        let bytes = if usage.shared_bytes > 0 { usage.shared_bytes } else { usage.block_bytes };
        if usage.block_bytes_free < bytes / SPARED_PART {
            return Err(Status::NO_SPACE.into());
        }
        for extent in batch {
            match self.vpool.load(&extent.bytes).await {
                // What is lost must not hold up the rest.
                Err(Error::BadChecksum { .. }) => {}
                bytes => drop(container.move_near(extent, bytes?).await?),
            }
        }
        Ok(())
    }
}
