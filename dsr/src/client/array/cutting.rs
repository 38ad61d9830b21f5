//! Punches of more shards than one transaction has parts.

use std::{collections::BinaryHeap, ops::Range};

use daos_types::Epoch;
use daos_xstream::boxed;

use super::{ARRAY_BYTES_MAX, Array, DsrError, Step, TargetObjects};

/// The bytes of an array from some offset on. They are removed from the end, in pieces of one transaction each.
pub struct Tail<'a, T> {
    array: &'a Array<T>,
    start: u64,
    width: u32,
    /// The shards that have data beyond `start`, each behind the end of its data.
    ends: BinaryHeap<(u64, u32)>,
    /// The shards whose ends have to be asked for.
    unknown: Vec<u32>,
}

impl<T: TargetObjects> Array<T> {
    /// Most shards that one transaction punches. Its other parts are left to the caller.
    fn shards_at_once(&self) -> usize {
        (self.0.targets().parts_max() / 4 * 3).max(1)
    }

    /// The steps that remove a range from as many shards as one transaction takes, after the first `skipped` ones.
    /// They are refused if the array gets wider meanwhile. Also returns how many shards the next transaction skips, if some are left.
    #[boxed]
    pub async fn steps_to_punch_some(
        &self,
        range: Range<u64>,
        skipped: usize,
    ) -> Result<(Vec<Step<'_>>, Option<usize>), DsrError> {
        let width = self.1.width(&self.0, Epoch::MAX, range.end).await?;
        let shards = self.0.striping().shards_of(range.clone(), width);
        let end = shards.len().min(skipped + self.shards_at_once());
        let steps = self.steps_to_punch_on(&shards[skipped.min(end)..end], range, width)?;
        Ok((steps, (end < shards.len()).then_some(end)))
    }

    /// Its bytes from `start` on.
    #[boxed]
    pub async fn tail(&self, start: u64) -> Result<Tail<'_, T>, DsrError> {
        let width = self.width(Epoch::MAX).await?;
        Ok(Tail { array: self, start, width, ends: BinaryHeap::new(), unknown: (0..width).collect() })
    }
}

impl<'a, T: TargetObjects> Tail<'a, T> {
    /// An offset, and the steps that remove all bytes from there on. The caller commits them before it asks again.
    /// The last piece begins where the tail does. Bytes that others write meanwhile may stay.
    #[boxed]
    pub async fn next_piece(&mut self) -> Result<(u64, Vec<Step<'a>>), DsrError> {
        let (array, start, unknown) = (self.array, self.start, &self.unknown);
        let ends = array.0.repeat(async || array.ends(Epoch::MAX, unknown.iter().copied()).await).await?;
        self.ends.extend(
            ends.into_iter().map(|end| end.size).zip(unknown.iter().copied()).filter(|(end, _)| *end > start),
        );
        let last = self.ends.peek().map_or(start, |(end, _)| end - 1);
        let furthest = std::iter::from_fn(|| self.ends.pop()).take(array.shards_at_once());
        self.unknown = furthest.map(|(_, shard)| shard).collect();
        // No other shard has data beyond the next end. Only damage makes two ends equal, and the piece has a byte even then.
        let from = self.ends.peek().map_or(start, |(end, _)| last.min(*end));
        Ok((from, array.steps_to_punch_on(&self.unknown, from..ARRAY_BYTES_MAX, self.width)?))
    }
}
