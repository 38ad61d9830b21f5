//! What happens to whole epochs: discard, aggregation; and which epochs there are.

use std::mem::offset_of;

use daos_types::{Cookie, Epoch, EpochRange, ObjectClass};
use daos_umem::Sealed;
use daos_xstream::Env;

use super::Container;
use crate::{
    Error, destroy,
    editor::Editor,
    epochs::{self, Aggregation, Next, SliceSize},
    groups, memory,
    records::ContainerRecord,
    sweep::Sweep,
};

impl<E: Env> Container<E> {
    /// An epoch at or above that of everything that was ever recorded and is still there, aggregated or not. [`Epoch::ZERO`] if there is
    /// nothing.
    pub fn newest(&self) -> Result<Epoch, Error> {
        self.view(|view| {
            let by_epoch = self.0.record + offset_of!(ContainerRecord, by_epoch) as u64;
            let changed = groups::newest(view.heap, *memory::read(view.heap, by_epoch)?)?;
            Ok(changed.max(self.0.aggregated_to.get()))
        })
    }

    /// From this epoch on everything can be read, and written: the upper end of the newest range that was aggregated. [`Epoch::ZERO`] if
    /// none was. Of older epochs the upper ends of aggregated ranges can be read.
    pub fn oldest_readable(&self) -> Result<Epoch, Error> {
        self.check()?;
        Ok(self.0.aggregated_to.get())
    }

    /// Refuses an epoch whose state was aggregated away.
    pub fn check_readable(&self, epoch: Epoch) -> Result<(), Error> {
        self.view_at(epoch, |_| Ok(()))
    }

    /// Forgets every change that `cookie` made in `range`: what they hid is visible again. Atomic across a crash: once the
    /// first slice is durable the rest is done when the pool is opened. Durable changes of others are not touched.
    ///
    /// If a page is in the way that [is lost](crate::Pool::is_lost), the container can only be destroyed from then on: it would show
    /// what was discarded. That is durable with the next flush.
    pub async fn discard(&self, cookie: Cookie, range: EpochRange) -> Result<Sealed, Error> {
        let pool = &self.0.pool;
        self.try_discard(cookie, range).await.inspect_err(|error| {
            if pool.is_lost(error) {
                pool.0.unusable.borrow_mut().insert(self.0.record, error.clone());
                pool.0.generation.set(pool.0.generation.get() + 1);
            }
        })
    }

    async fn try_discard(&self, cookie: Cookie, range: EpochRange) -> Result<Sealed, Error> {
        let turn = self.0.pool.0.discarding.acquire().await;
        let (found, sealed) = self.step(|editor| epochs::begin_discard(editor, cookie, range)).await?;
        drop(turn);
        if !found {
            return Ok(sealed);
        }
        self.finish_discards().await
    }

    pub(crate) async fn finish_discards(&self) -> Result<Sealed, Error> {
        loop {
            let (more, sealed) = self.next_slice(epochs::discard_slice).await?;
            if !more {
                return Ok(sealed);
            }
        }
    }

    /// Keeps, of what was changed in `range`, only what is visible at its end. The caller picks ranges that no snapshot
    /// and no reader needs. Resumable: after a crash, call it again.
    ///
    /// Once it has begun, states within the range cannot be read any more, but that at its end; and nothing can be written before its end
    /// ([`Error::EpochGone`]). So the end must not lie ahead of what is still to be written. Where nothing was changed in the range it
    /// writes nothing, and all of this stays as it was.
    ///
    /// It costs what was changed in the range since it was aggregated last. Only where the range takes in the end of an earlier one besides
    /// the last, because a snapshot has gone, all records of the container are looked at.
    pub async fn aggregate(&self, range: EpochRange) -> Result<Sealed, Error> {
        self.aggregate_with(range, None).await
    }

    /// The same, but [`changed_names`](Self::changed_names) still knows afterwards what has changed behind each snapshot. That takes a
    /// note for each changed key, for as long as a snapshot before it is kept. Objects of the class `unnoted` get none.
    pub async fn aggregate_noting(&self, range: EpochRange, unnoted: ObjectClass) -> Result<Sealed, Error> {
        self.aggregate_with(range, Some(unnoted)).await
    }

    async fn aggregate_with(
        &self,
        range: EpochRange,
        mut noting: Option<ObjectClass>,
    ) -> Result<Sealed, Error> {
        if range.high == Epoch::MAX {
            return Err(Error::Invalid("an aggregation ends at an epoch that can be written"));
        }
        let pool = &self.0.pool;
        let plan = || self.check().and_then(|()| Aggregation::of(&pool.0.store.heap(), self.0.record, range));
        if range.is_empty() {
            return self.check().map(|()| pool.changed());
        }
        let Some(planned) = pool.paged_cold(plan).await? else { return Ok(pool.changed()) };
        if noting.is_some() && !Box::pin(self.extend_journal(planned.range)).await? {
            noting = None;
        }
        pool.between_slices().await?;
        let (begun, mut sealed) = self.step(|editor| Aggregation::begin(editor, range)).await?;
        let Some(aggregation) = begun else { return Ok(sealed) };
        // All handles are to know which epochs have gone.
        pool.0.generation.set(pool.0.generation.get() + 1);
        if let Some(unnoted) = noting {
            Box::pin(self.note_changes(aggregation.range, unnoted)).await?;
        }
        let (range, mut at) = (aggregation.range, Next::Change);
        while !matches!(at, Next::End) {
            let slice = |editor: &mut Editor<'_, '_>, size| {
                epochs::aggregate_slice(editor, at.clone(), range, size, &mut self.0.scratch.borrow_mut())
            };
            (at, sealed) = self.next_slice(slice).await?;
        }
        if !aggregation.sweep {
            return Ok(sealed);
        }
        let mut sweep = Some(Sweep::new(range));
        while let Some(at) = sweep.take() {
            let slice = |editor: &mut Editor<'_, '_>, size| {
                at.slice(editor, None, size, &mut self.0.scratch.borrow_mut())
            };
            (sweep, _) = self.next_slice(slice).await?;
        }
        self.step(|editor| aggregation.swept(editor)).await.map(|((), sealed)| sealed)
    }

    /// One transaction of long work, once its pages are in memory.
    async fn step<R>(
        &self,
        mut change: impl FnMut(&mut Editor<'_, '_>) -> Result<R, Error>,
    ) -> Result<(R, Sealed), Error> {
        self.0.pool.cold_with_room(|| self.check().and_then(|()| self.edit_reserved(&mut change))).await
    }

    /// The next slice of long work, once others have had their turn and its pages are in memory.
    pub(super) async fn next_slice<R>(
        &self,
        mut slice: impl FnMut(&mut Editor<'_, '_>, SliceSize) -> Result<R, Error>,
    ) -> Result<(R, Sealed), Error> {
        self.0.pool.between_slices().await?;
        let mut size = self.0.pool.0.slices.size();
        self.0
            .pool
            .cold_with_room(|| self.check().and_then(|()| self.edit_slice(&mut size, &mut slice)))
            .await
    }

    /// One transaction of long work, made smaller until log and arena take it. A slice that misses a page begins again, so it gets
    /// smaller, too.
    fn edit_slice<R>(
        &self,
        size: &mut SliceSize,
        mut slice: impl FnMut(&mut Editor<'_, '_>, SliceSize) -> Result<R, Error>,
    ) -> Result<(R, Sealed), Error> {
        loop {
            match self.edit_reserved(|editor| slice(editor, *size)) {
                Err(Error::NotResident) => {
                    size.entries = size.entries.div_ceil(2);
                    return Err(Error::NotResident);
                }
                Err(error) if self.0.pool.is_lost(&error) => *size = size.past_damage().ok_or(error)?,
                Err(error) => *size = size.smaller(&error).ok_or(error)?,
                done => return done,
            }
        }
    }

    /// Removes everything, in slices, for as long as `is_there` says that the container's record is still its own.
    pub(crate) async fn empty(&self, is_there: impl Fn() -> Result<bool, Error>) -> Result<(), Error> {
        let mut more = true;
        while more {
            self.0.pool.between_slices().await?;
            let mut size = self.0.pool.0.slices.size();
            more = self
                .0
                .pool
                .cold_with_room(|| Ok(is_there()? && self.edit_slice(&mut size, destroy::slice)?.0))
                .await?;
        }
        Ok(())
    }
}
