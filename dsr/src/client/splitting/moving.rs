//! How a slice of keys moves to an heir. Writers do that by the way, now and then.
//!
//! | Step | At | Condition |
//! |---|---|---|
//! | freeze the slice | the giver | its last slice is the same |
//! | copy the values, then say that the slice has arrived | the heir | its version is the same |
//! | remove the keys | the giver | none: nobody writes there again |
//!
//! # Invariants
//!
//! * A giver freezes a slice only when all three steps of the last one are done.
//! * Anybody may do a step, also twice or late. The condition refuses what would do harm.

use daos_dsm::rpc::object::last_of_anchor;
use daos_types::Epoch;
use daos_xstream::rpc::Status;

use super::{
    Key, Splitting,
    ranges::{Bounds, Holder, IN, OUT, before, pair, position_of},
};
use crate::client::{Change, Condition, DsrError, Punch, Record, Step, TargetObjects, all, held};

/// Keys that move in one request, and from which those of a shard are estimated.
const BATCH_KEYS: u32 = 128;
/// Bytes of a request that name them, at most.
const BATCH_BYTES: usize = 8 << 10;
const RECORD_BYTES: usize = 40;
/// Batches of a slice, at most. Writers of a frozen key wait for them.
const SLICE_BATCHES: u64 = 8;
/// Keys that are written after a failure until the next attempt. That may wait long for a target that is away.
const REST_KEYS: usize = 1 << 14;
/// Longer values move alone, as they came. A target would put them where they cannot be compared if many came in one request.
const SHORT_BYTES: usize = 4095;

impl<T: TargetObjects> Splitting<'_, T> {
    fn batch_keys(&self) -> u32 {
        (self.known.shard_keys / 2).clamp(2, BATCH_KEYS)
    }

    /// Counts keys that were written. After each half batch it looks whether the shard has too many.
    pub(super) async fn count(&self, keys: &[Key]) {
        let resting = self.known.resting.get().min(keys.len());
        self.known.resting.update(|keys| keys - resting);
        for key in &keys[resting..] {
            // Handles that write only a few keys must not all stop short of it.
            let written = self.known.written.get().unwrap_or(key.position) + 1;
            self.known.written.set(Some(written));
            if !written.is_multiple_of(u64::from(self.batch_keys() / 2)) {
                continue;
            }
            // Who writes many keys waits for his turn. Otherwise a load of many calls at once would leave all keys on one shard.
            let alone = if keys.len() > 1 {
                Some(self.known.moving.acquire().await)
            } else {
                self.known.moving.try_acquire()
            };
            if alone.is_none() || self.known.resting.get() > 0 {
                return;
            }
            // The caller's change is made. What fails here is left to a later one.
            if self.relieve(self.nearest(key.position)).await.is_err() {
                return self.known.resting.set(REST_KEYS);
            }
        }
    }

    /// Has a shard give a slice away, if it has too many keys.
    async fn relieve(&self, holder: Holder) -> Result<(), DsrError> {
        if self.settled(holder) == holder.kept() {
            return Ok(());
        }
        let bounds = self.bounds(holder, Epoch::MAX).await?;
        self.settle(holder, bounds).await?;
        let Some(heir) = holder.heir_of(bounds.from) else { return Ok(()) };
        let Some(end) = self.end_of_slice(holder, heir, bounds).await? else { return Ok(()) };
        // A slice would stay frozen if its heir is gone, or if it cannot be read.
        self.bounds(heir, Epoch::MAX).await?;
        self.each_batch(holder, bounds.from..end, async |_| Ok(true)).await?;
        let (conditions, value) = (vec![Condition::AtMost(OUT, bounds.from)], pair(end, bounds.from));
        if self.change(holder, conditions, Change::Set(&[(OUT, &value)])).await? {
            self.settle(holder, Bounds { from: end, slice: bounds.from, ..bounds }).await?;
        }
        Ok(())
    }

    /// Positions are spread evenly. So the first keys of a shard tell how many it has.
    async fn end_of_slice(
        &self,
        holder: Holder,
        heir: Holder,
        Bounds { from, upto, .. }: Bounds,
    ) -> Result<Option<u64>, DsrError> {
        let page = self.page(holder, Epoch::MAX, &before(from), self.batch_keys()).await?;
        let reached = page.next.as_deref().map(last_of_anchor).and_then(position_of);
        let Some(last) = reached.filter(|last| (from..upto).contains(last)) else { return Ok(None) };
        let (count, length) = (page.keys.len() as u128, last + 1 - from);
        let estimate = count * u128::from(upto - from) / u128::from(length);
        let Some(excess @ 1..) = estimate.checked_sub(self.known.shard_keys.into()) else { return Ok(None) };
        let batches = (excess / count).clamp(1, SLICE_BATCHES.into()) as u64;
        Ok(Some(from.saturating_add(length.saturating_mul(batches)).min(heir.high()).min(upto)))
    }

    fn settled(&self, holder: Holder) -> u64 {
        self.known.settled.borrow().get(&holder.shard()).copied().unwrap_or(holder.low())
    }

    /// Finishes the last slice that a shard has given away.
    pub(super) async fn settle(
        &self,
        holder: Holder,
        Bounds { from, slice, .. }: Bounds,
    ) -> Result<(), DsrError> {
        let Some(heir) = holder.heir_of(slice).filter(|_| self.settled(holder) < from) else { return Ok(()) };
        while let Bounds { version, upto, .. } = self.bounds(heir, Epoch::MAX).await?
            && upto < from
        {
            let set = async |records: &[Record<'_>]| {
                self.change(heir, vec![Condition::AtMost(IN, version)], Change::Set(records)).await
            };
            if self.each_batch(holder, slice..from, &set).await? {
                set(&[(IN, &pair(version + 1, from))]).await?;
            }
        }
        let mut after = Some(before(slice).to_vec());
        while let Some(keys) = self.next_batch(holder, &mut after, from).await? {
            let keys: Vec<&[u8]> = keys.iter().map(Vec::as_slice).collect();
            self.change(holder, Vec::new(), Change::Remove(Punch::Keys(&keys))).await?;
        }
        self.known.settled.borrow_mut().insert(holder.shard(), from);
        Ok(())
    }

    /// The next keys behind `after` and below the position `end`; `None` if there are none.
    async fn next_batch(
        &self,
        holder: Holder,
        after: &mut Option<Vec<u8>>,
        end: u64,
    ) -> Result<Option<Vec<Vec<u8>>>, DsrError> {
        let is_within = |key: &[u8]| position_of(key).is_some_and(|position| position < end);
        while let Some(last) = after.take().filter(|last| is_within(last)) {
            let page = self.page(holder, Epoch::MAX, &last, self.batch_keys()).await?;
            let (listed, mut bytes) = (page.keys.len(), 0);
            let fits = |key: &Vec<u8>| {
                let is_first = bytes == 0;
                bytes += RECORD_BYTES + key.len();
                is_within(key) && (is_first || bytes <= BATCH_BYTES)
            };
            let keys: Vec<_> = page.keys.into_iter().take_while(fits).collect();
            *after = match keys.len() == listed {
                true => page.next.map(|anchor| last_of_anchor(&anchor).to_vec()),
                false => keys.last().cloned(),
            };
            if !keys.is_empty() {
                return Ok(Some(keys));
            }
        }
        Ok(None)
    }

    /// Reads the records at some positions and hands them to `take`, until that says false.
    async fn each_batch(
        &self,
        holder: Holder,
        positions: std::ops::Range<u64>,
        take: impl AsyncFn(&[Record<'_>]) -> Result<bool, DsrError>,
    ) -> Result<bool, DsrError> {
        let hand_on = async |keys: &[&[u8]]| {
            let values: Vec<_> =
                self.fetch(holder, Epoch::MAX, keys).await?.into_iter().map(|found| found.value()).collect();
            let records: Vec<Record<'_>> =
                keys.iter().zip(&values).filter_map(|(key, value)| Some((*key, value.as_deref()?))).collect();
            let (short, long): (Vec<_>, Vec<_>) =
                records.into_iter().partition(|(_, value)| value.len() <= SHORT_BYTES);
            let parts =
                long.chunks(1).chain(short.chunks(BATCH_KEYS as usize)).map(|part| take(part)).collect();
            all(parts).await.into_iter().try_fold(true, |others, taken| Ok::<_, DsrError>(others & taken?))
        };
        let mut after = Some(before(positions.start).to_vec());
        while let Some(keys) = self.next_batch(holder, &mut after, positions.end).await? {
            let keys: Vec<&[u8]> = keys.iter().map(Vec::as_slice).collect();
            let mut parts = vec![&keys[..]];
            while let Some(part) = parts.pop() {
                match hand_on(part).await {
                    Ok(true) => {}
                    // The values are too long for one request.
                    Err(error)
                        if part.len() > 1 && error.is_one_of(&[Status::INVALID, Status::TOO_LARGE]) =>
                    {
                        parts.extend(part.chunks(part.len().div_ceil(2)));
                    }
                    ended => return ended,
                }
            }
        }
        Ok(true)
    }

    /// Says that the last slice of a shard has arrived, although there is no room for it or it cannot be read. What was not copied is gone.
    ///
    /// To punch the giver alone would not do: what was copied would come back when somebody finishes the move.
    async fn give_up_slice(
        &self,
        holder: Holder,
        Bounds { from, slice, .. }: Bounds,
    ) -> Result<(), DsrError> {
        let Some(heir) = holder.heir_of(slice) else { return Ok(()) };
        loop {
            let version = match self.bounds(heir, Epoch::MAX).await {
                Ok(Bounds { version, upto, .. }) if upto < from => version,
                Ok(_) | Err(DsrError::ShardLost { .. }) => return Ok(()),
                Err(error) => return Err(error),
            };
            let arrived = pair(version + 1, from);
            let attempt = async || {
                let (at, records) = (self.object.shard(heir.shard())?, [(IN, &arrived[..])]);
                let step = |conditions, change| Step { at, dkey: b"", conditions, change };
                // A transaction that removes something is taken by a full target, too.
                let steps = [
                    step(vec![Condition::AtMost(IN, version)], Change::Remove(Punch::Key(IN))),
                    step(Vec::new(), Change::Set(&records)),
                ];
                self.object.targets().transact(&steps).await
            };
            held(self.object.repeat(attempt).await)?;
        }
    }

    /// Removes all keys. Each shard keeps its bounds, and is punched before its heirs: no key moves from behind to where that is over.
    pub async fn punch(&self) -> Result<(), DsrError> {
        let punch = async |holder: Holder| loop {
            let bounds = self.bounds(holder, Epoch::MAX).await?;
            if self.settle(holder, bounds).await.is_err() {
                self.give_up_slice(holder, bounds).await?;
            }
            // The new version stops whoever has copied a part of a slice here.
            let (out, taken) = (pair(bounds.from, bounds.slice), pair(bounds.version + 1, bounds.upto));
            let (records, has_split) =
                ([(OUT, &out[..]), (IN, &taken[..])], holder != self.root || bounds.from > 0);
            let attempt = async || {
                let at = self.object.shard(holder.shard())?;
                let conditions =
                    vec![Condition::AtMost(OUT, bounds.from), Condition::AtMost(IN, bounds.version)];
                let mut steps =
                    vec![Step { at, dkey: b"", conditions, change: Change::Remove(Punch::Object) }];
                steps.extend(has_split.then(|| Step {
                    at,
                    dkey: b"",
                    conditions: Vec::new(),
                    change: Change::Set(&records),
                }));
                self.object.targets().transact(&steps).await
            };
            if held(self.object.repeat(attempt).await)? {
                return Ok(bounds.from);
            }
        };
        self.descend(punch).await.map(drop)
    }
}
