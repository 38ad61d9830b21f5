//! Byte arrays.

use std::{collections::BTreeSet, ops::Range};

use daos_types::{Epoch, ObjectId, ObjectType};
use daos_xstream::{Env, IoBuffer, both, boxed};

use super::{
    ARRAY_BYTES_MAX, ArrayEnd, ArrayShape, Change, Container, DsrError, Extent, ExtentKind, ObjectAddress,
    Punch, Step, TargetObjects, all, index::Entry, object::Object,
};
use crate::striping::Piece;

mod cutting;
mod in_order;
mod walk;

pub use cutting::Tail;
pub use in_order::CellOrder;
pub use walk::{ArrayRemoval, Walk};

/// A byte array, striped over the shards in cells.
#[derive(Debug)]
pub struct Array<T>(Object<T>, Entry);

/// What a read found.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReadOutcome {
    /// What each part of the range was, in order, covering the range exactly; neighbours are of different kinds.
    pub extents: Vec<Extent>,
}

impl ReadOutcome {
    /// Bytes that hold data.
    pub fn data_bytes(&self) -> u64 {
        self.extents
            .iter()
            .filter(|extent| extent.kind == ExtentKind::Data)
            .map(|extent| extent.range.end - extent.range.start)
            .sum()
    }
}

impl<E: Env> Array<Container<E>> {
    /// The epochs in which the `length` bytes at `offset` were last written or removed.
    #[boxed]
    pub async fn versions(&self, offset: u64, length: u64) -> Result<BTreeSet<Epoch>, DsrError> {
        let range = offset..end_of(offset, length)?;
        let look = async || {
            let shards = self.shards_of(Epoch::MAX, range.clone()).await?.into_iter();
            let asked = shards.map(|shard| self.0.targets().versions(shard, range.clone())).collect();
            let mut epochs = BTreeSet::new();
            for found in all(asked).await {
                epochs.extend(found?);
            }
            Ok(epochs)
        };
        if range.is_empty() { Ok(BTreeSet::new()) } else { self.0.repeat(look).await }
    }
}

impl<T: TargetObjects> Array<T> {
    /// A handle of the array `id`. No request is made.
    pub fn open(targets: &T, id: ObjectId) -> Result<Self, DsrError> {
        Ok(Self(Object::open(targets, id, ObjectType::Array)?, Entry::of(id)))
    }

    /// Its ID.
    pub fn id(&self) -> ObjectId {
        self.0.id()
    }

    /// Its shape, if one is stored.
    #[boxed]
    pub async fn shape(&self, epoch: Epoch) -> Result<Option<ArrayShape>, DsrError> {
        ArrayShape::of(&self.0, epoch).await
    }

    /// Writes the buffer's bytes in use at `offset` and gives the buffer back. Large data goes out without being
    /// copied. After an error any of the cells may be written.
    pub async fn write(
        &self,
        epoch: Epoch,
        offset: u64,
        mut data: IoBuffer,
    ) -> (IoBuffer, Result<(), DsrError>) {
        loop {
            let (back, result) = self.write_once(epoch, offset, data).await;
            match result {
                Err(DsrError::StaleMap { .. }) => data = back,
                done => return (back, done),
            }
        }
    }

    async fn write_once(
        &self,
        epoch: Epoch,
        offset: u64,
        data: IoBuffer,
    ) -> (IoBuffer, Result<(), DsrError>) {
        let pieces = match self.pieces_to_write(offset, data.len() as u64).await {
            Ok(pieces) => pieces,
            Err(error) => return (data, Err(error)),
        };
        match pieces.as_slice() {
            [] => (data, Ok(())),
            [(_, shard)] => self.0.targets().write(*shard, epoch, offset, data).await,
            several => {
                let data = data.sharing();
                let writes = several
                    .iter()
                    .map(|(piece, shard)| {
                        let part = (piece.range.start - offset) as usize..(piece.range.end - offset) as usize;
                        self.0.targets().write(*shard, epoch, piece.range.start, data.part(part))
                    })
                    .collect();
                let result = all(writes).await.into_iter().try_for_each(|(_, result)| result);
                (data.end(), result)
            }
        }
    }

    /// Fills the buffer's bytes in use from `offset`; what holds no data becomes zero.
    pub async fn read(
        &self,
        epoch: Epoch,
        offset: u64,
        mut room: IoBuffer,
    ) -> (IoBuffer, Result<ReadOutcome, DsrError>) {
        loop {
            let (back, result) = self.read_once(epoch, offset, room).await;
            match result {
                Err(DsrError::StaleMap { .. }) => room = back,
                done => return (back, done),
            }
        }
    }

    async fn read_once(
        &self,
        epoch: Epoch,
        offset: u64,
        room: IoBuffer,
    ) -> (IoBuffer, Result<ReadOutcome, DsrError>) {
        let pieces = match self.pieces(offset, room.len() as u64) {
            Ok(pieces) => pieces,
            Err(error) => return (room, Err(error)),
        };
        match pieces.as_slice() {
            [] => (room, Ok(ReadOutcome { extents: Vec::new() })),
            [(_, shard)] => {
                let (room, result) = self.0.targets().read(*shard, epoch, offset, room).await;
                (room, result.map(|extents| ReadOutcome { extents: merge(extents) }))
            }
            several => {
                let mut rest = room;
                let mut parts = Vec::with_capacity(several.len());
                for (piece, _) in several[1..].iter().rev() {
                    parts.push(rest.split_off((piece.range.start - offset) as usize));
                }
                parts.push(rest);
                let reads = several.iter().zip(parts.into_iter().rev()).map(|((piece, shard), part)| {
                    self.0.targets().read(*shard, epoch, piece.range.start, part)
                });
                let (parts, results): (_, Vec<_>) = all(reads.collect()).await.into_iter().unzip();
                let extents = results.into_iter().collect::<Result<Vec<_>, _>>();
                let outcome = extents.map(|extents| ReadOutcome { extents: merge(extents.concat()) });
                (IoBuffer::rejoined(parts), outcome)
            }
        }
    }

    /// Removes the bytes of a range (an end beyond the last offset is the last offset); they read as zeros from this epoch
    /// on.
    #[boxed]
    pub async fn punch_range(&self, epoch: Epoch, start: u64, end: u64) -> Result<(), DsrError> {
        self.0
            .repeat(async || {
                let end = end.min(ARRAY_BYTES_MAX);
                if start >= end {
                    return Ok(());
                }
                let punches = self
                    .shards_of(epoch, start..end)
                    .await?
                    .into_iter()
                    .map(|shard| self.0.targets().punch(shard, epoch, Punch::Range(start, end)))
                    .collect();
                all(punches).await.into_iter().collect()
            })
            .await
    }

    /// The steps of a transaction that write bytes at `offset`.
    #[boxed]
    pub async fn steps_to_write<'a>(&self, offset: u64, data: &'a [u8]) -> Result<Vec<Step<'a>>, DsrError> {
        let pieces = self.pieces_to_write(offset, data.len() as u64).await?;
        let step = |(piece, at): (Piece, ObjectAddress)| {
            let part = (piece.range.start - offset) as usize..(piece.range.end - offset) as usize;
            let change = Change::Write(piece.range.start, &data[part]);
            Step { at, dkey: b"", conditions: Vec::new(), change }
        };
        Ok(pieces.into_iter().map(step).collect())
    }

    /// The same, or `None` if a dynamic array might have to be widened for them. So it changes nothing.
    #[boxed]
    #[doc(hidden)]
    pub async fn steps_to_write_narrow<'a>(
        &self,
        offset: u64,
        data: &'a [u8],
    ) -> Result<Option<Vec<Step<'a>>>, DsrError> {
        self.0.learn_layout().await?;
        if self.0.grows() && self.0.striping().width_before(end_of(offset, data.len() as u64)?) > 1 {
            return Ok(None);
        }
        self.steps_to_write(offset, data).await.map(Some)
    }

    /// Where its first shard is.
    pub fn first_shard(&self) -> Result<ObjectAddress, DsrError> {
        self.0.shard(0)
    }

    /// The steps of a transaction that remove a range from some shards. They are refused if the array is wider than `width` by then.
    fn steps_to_punch_on(
        &self,
        shards: &[u32],
        range: Range<u64>,
        width: u32,
    ) -> Result<Vec<Step<'_>>, DsrError> {
        let mut steps =
            self.0.steps_to_punch(shards.iter().copied(), Punch::Range(range.start, range.end))?;
        steps.extend(self.1.step_to_stay(&self.0, width, range.end)?);
        Ok(steps)
    }

    /// The steps that remove a range, without a request, from a dynamic array that is thought to end at `end`, within its first shard. `None` for other arrays.
    #[boxed]
    #[doc(hidden)]
    pub async fn steps_to_punch_narrow(
        &self,
        range: Range<u64>,
        end: u64,
    ) -> Result<Option<Vec<Step<'_>>>, DsrError> {
        self.0.learn_layout().await?;
        if !self.0.grows() || self.0.striping().width_before(end) > 1 {
            return Ok(None);
        }
        let mut steps = self.0.steps_to_punch([0], Punch::Range(range.start, range.end))?;
        steps.extend(self.1.step_to_stay(&self.0, 1, range.end)?);
        Ok(Some(steps))
    }

    /// Where there is data at `epoch`, from the beginning of a range up to where the answer ends. Neighbours are joined.
    #[boxed]
    pub async fn places(&self, epoch: Epoch, range: Range<u64>) -> Result<(Vec<Range<u64>>, u64), DsrError> {
        self.0
            .repeat(async || {
                let asked = self.shards_of(epoch, range.clone()).await?.into_iter();
                let asked = asked.map(|shard| self.0.targets().places(shard, epoch, range.clone())).collect();
                let (mut found, mut end) = (Vec::new(), range.end);
                for answer in all(asked).await {
                    let extents = answer?;
                    // Each shard tells of the beginning, and one may tell less than another.
                    end = end.min(extents.last().map_or(range.start, |last| last.range.end));
                    found.extend(extents.into_iter().filter(|extent| extent.kind == ExtentKind::Data));
                }
                found.retain(|extent| extent.range.start < end);
                found.sort_by_key(|extent| extent.range.start);
                let joined =
                    merge(found).into_iter().map(|extent| extent.range.start..extent.range.end.min(end));
                Ok((joined.collect(), end))
            })
            .await
    }

    /// A place within a range, or its end, before which the range has no data. It gets far if the array has few extents.
    #[boxed]
    #[doc(hidden)]
    pub async fn end_of_gap(&self, epoch: Epoch, range: Range<u64>) -> Result<u64, DsrError> {
        self.0
            .repeat(async || {
                let asked = self.shards_of(epoch, range.clone()).await?.into_iter();
                let asked =
                    asked.map(|shard| self.0.targets().end_of_gap(shard, epoch, range.start)).collect();
                all(asked).await.into_iter().try_fold(range.end, |end, answer| Ok(end.min(answer?)))
            })
            .await
    }

    /// The shards that may hold bytes of a range. A shard has no bytes of other shards' cells, so it can be asked about the whole.
    async fn shards_of(&self, epoch: Epoch, range: Range<u64>) -> Result<Vec<ObjectAddress>, DsrError> {
        let width = self.1.width(&self.0, epoch, range.end).await?;
        self.0.shards(self.0.striping().shards_of(range, width))
    }

    /// The steps of a transaction that remove the array for good: nobody writes to it again. They are refused if it gets wider meanwhile.
    ///
    /// Without `has_bytes` there are none, unless it has been wide once.
    #[boxed]
    pub async fn steps_to_remove(&self, has_bytes: bool) -> Result<Vec<Step<'_>>, DsrError> {
        let width = if has_bytes || self.0.grows() { self.width(Epoch::MAX).await? } else { 1 };
        if !has_bytes && width == 1 {
            return Ok(Vec::new());
        }
        let mut steps = self.0.steps_to_punch(0..width, Punch::Object)?;
        steps.extend(self.1.step_to_stay(&self.0, width, ARRAY_BYTES_MAX)?);
        steps.extend(self.1.step_to_remove(&self.0)?.filter(|_| width > 1));
        Ok(steps)
    }

    /// The same without conditions, however wide it will be by then. A lost shard has nothing to remove.
    pub fn steps_to_remove_later(&self) -> Result<Vec<Step<'_>>, DsrError> {
        let is_there = |shard: &u32| !matches!(self.0.shard(*shard), Err(DsrError::ShardLost { .. }));
        let mut steps =
            self.0.steps_to_punch((0..self.0.striping().shards()).filter(is_there), Punch::Object)?;
        if is_there(&0) {
            steps.extend(self.1.step_to_remove(&self.0)?);
        }
        Ok(steps)
    }

    /// The steps, without conditions, that remove an array whose bytes lie before `end`. `None` if its width has to be read.
    pub fn steps_to_remove_before(&self, end: u64) -> Result<Option<Vec<Step<'static>>>, DsrError> {
        let striping = self.0.striping();
        let steps = || self.0.steps_to_punch(striping.shards_of(0..end, striping.shards()), Punch::Object);
        self.is_never_widened().then(steps).transpose()
    }

    /// How many shards it uses at `epoch`, at most. They are the first ones of its layout.
    #[boxed]
    pub async fn width(&self, epoch: Epoch) -> Result<u32, DsrError> {
        self.1.width(&self.0, epoch, ARRAY_BYTES_MAX).await
    }

    /// One more than the highest offset that holds data at `epoch`: the maximum over the shards.
    #[boxed]
    pub async fn size(&self, epoch: Epoch) -> Result<u64, DsrError> {
        Ok(self.end(epoch).await?.size)
    }

    /// The same, and since when nobody has cut the array.
    #[doc(hidden)]
    pub async fn end(&self, epoch: Epoch) -> Result<ArrayEnd, DsrError> {
        let ask = async || {
            self.0.learn_layout().await?;
            let Some(known) = self.1.known_width(&self.0) else {
                let ends = self.ends(epoch, 0..self.0.striping().shards()).await?;
                return Ok(ends.into_iter().fold(ArrayEnd::default(), ArrayEnd::with));
            };
            // The width lies beside the first shard, and comes with its answer.
            let first = self.0.targets().query_end(self.first_shard()?, epoch, true);
            let (first, others) = both(first, self.ends(epoch, 1..known)).await;
            let ((first, told), others) = (first?, others?);
            let width = match told {
                Some(width) => {
                    self.1.learn(width);
                    width.min(self.0.striping().shards())
                }
                None => self.width(epoch).await?,
            };
            let further = self.ends(epoch, known..width).await?;
            Ok(others.into_iter().chain(further).fold(first, ArrayEnd::with))
        };
        self.0.repeat(ask).await
    }

    /// Where the data of each of these shards ends.
    async fn ends(
        &self,
        epoch: Epoch,
        shards: impl IntoIterator<Item = u32>,
    ) -> Result<Vec<ArrayEnd>, DsrError> {
        let queries =
            self.0.shards(shards)?.into_iter().map(|shard| self.0.targets().query_end(shard, epoch, false));
        all(queries.collect()).await.into_iter().map(|answer| Ok(answer?.0)).collect()
    }

    /// Removes all bytes. Earlier epochs keep them.
    #[boxed]
    pub async fn punch(&self, epoch: Epoch) -> Result<(), DsrError> {
        self.0.repeat(async || self.0.punch_shards(epoch, self.width(epoch).await?).await).await
    }

    fn pieces(&self, offset: u64, length: u64) -> Result<Vec<(Piece, ObjectAddress)>, DsrError> {
        let pieces = self.0.striping().pieces(offset..end_of(offset, length)?);
        pieces.map(|piece| Ok((piece.clone(), self.0.shard(piece.shard)?))).collect()
    }

    async fn pieces_to_write(
        &self,
        offset: u64,
        length: u64,
    ) -> Result<Vec<(Piece, ObjectAddress)>, DsrError> {
        if length > 0 && self.0.grows() {
            // Boxed: the futures of other writes stay small.
            self.1.widen(&self.0, end_of(offset, length)?).await?;
        }
        self.pieces(offset, length)
    }
}

fn end_of(offset: u64, length: u64) -> Result<u64, DsrError> {
    let end = offset.checked_add(length).filter(|end| *end <= ARRAY_BYTES_MAX);
    end.ok_or(DsrError::BadRange { offset, length })
}

/// Joins neighbours of the same kind, so that an answer does not depend on the striping.
fn merge(extents: Vec<Extent>) -> Vec<Extent> {
    let mut merged: Vec<Extent> = Vec::with_capacity(extents.len());
    for extent in extents {
        match merged.last_mut() {
            Some(last) if last.kind == extent.kind && last.range.end == extent.range.start => {
                last.range.end = extent.range.end;
            }
            _ => merged.push(extent),
        }
    }
    merged
}
