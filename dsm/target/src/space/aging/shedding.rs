//! Which history goes before its time, when a vpool is short of space.
//!
//! A container's **weight** is the history that could go, and that no snapshot keeps. The heaviest containers are cut to a common
//! **level**. Each first frees the data of its large dead files, rung by rung, and then gives its oldest moments up.
//!
//! # Invariants
//!
//! * The level leaves a **floor** of history in all containers together. So each keeps at least an equal part of it.
//! * Below the level a container pays only for its own changes: one that waits for space, or those that have used the reserve.
//! * Weights cost what has changed, and nothing while there is room. They guide the choice, and never permit anything.

use std::{cell::RefCell, collections::BTreeMap, ops::RangeBounds, time::Duration};

use daos_dsm::rpc::{
    cuts::{Cut, CutCause, Rung},
    target::{Advice, Question},
};
use daos_dsm_base::{quota_canaries::ONE_BOUND, refusal::Refusal, reserved::is_reserved};
use daos_types::{Epoch, EpochRange};
use daos_vos::{Container, Error, Hollowed, Pool, RECORD_BYTES, Stretch};
use daos_xstream::{Clock, Env, Spawn, Time};
use uuid::Uuid;

use super::{
    Aging, Changed, Pass, Ranges,
    room::{Fill, Room, level},
    waiting::Relief,
};
use crate::{
    TICK_MS,
    space::rounds::{BATCH_MAX, unless_gone},
    transaction::Phase,
};

/// The level that has hollow extents, and [`Question::Cut`].
pub(super) const FEATURE_LEVEL: u32 = 4;
/// What is hidden cannot go for so long: two ticks, and the one that has begun.
const YOUNG_MS: u64 = 3 * TICK_MS;
/// From one report about a container to the next.
const REPORT_PERIOD: Duration = Duration::from_secs(60);
const MIB: u64 = 1 << 20;

/// How far a walk over a container's changes has come.
#[derive(Clone, Copy, Default)]
struct Cursor {
    reached: Epoch,
    /// The digest of the snapshots before that. With other snapshots the walk begins again.
    snapshots: u64,
    /// No snapshot has come or gone since.
    is_checked: bool,
}

/// What a vpool knows of one container's history while it is short of space.
#[derive(Clone, Copy, Default)]
struct Weight {
    /// Of the changes up to `weighed`.
    bytes: u64,
    weighed: Cursor,
    /// Of later changes, which are too young to go.
    young_bytes: u64,
    /// What aggregation has taken since the first weighing. Errors add up with it.
    expired_bytes: u64,
    /// The fewest records that it has had since the reserve was last whole.
    records: u64,
    /// The reserve is running out, and this container has used more than its part.
    owes: bool,
    /// A damaged page is in the way of weighing. All of the history counts as too much.
    is_unknown: bool,
}

impl Weight {
    /// Has all changes weighed again.
    fn reset(&mut self) {
        (self.bytes, self.weighed, self.expired_bytes) = Default::default();
    }
}

/// The weights of a vpool's containers, and how far their rungs have come.
#[derive(Default)]
pub(super) struct Weights {
    by_container: RefCell<BTreeMap<Uuid, Weight>>,
    hollowed: RefCell<BTreeMap<Uuid, [Cursor; Rung::ALL.len()]>>,
    reported: RefCell<BTreeMap<Uuid, Time>>,
}

impl Weights {
    /// Snapshots of some containers may have come or gone.
    pub fn look_again(&self, containers: impl RangeBounds<Uuid> + Clone) {
        let (mut weights, mut hollowed) = (self.by_container.borrow_mut(), self.hollowed.borrow_mut());
        let weighed = weights.range_mut(containers.clone()).map(|(_, weight)| &mut weight.weighed);
        for cursor in weighed.chain(hollowed.range_mut(containers).flat_map(|(_, rungs)| rungs)) {
            cursor.is_checked = false;
        }
    }

    /// Forgets all containers but these, which are sorted.
    pub fn keep_only(&self, containers: &[Uuid]) {
        self.by_container.borrow_mut().retain(|container, _| containers.binary_search(container).is_ok());
        self.hollowed.borrow_mut().retain(|container, _| containers.binary_search(container).is_ok());
    }

    fn get(&self, container: Uuid) -> Option<Weight> {
        self.by_container.borrow().get(&container).copied()
    }

    fn change(&self, container: Uuid, change: impl FnOnce(&mut Weight)) {
        if let Some(weight) = self.by_container.borrow_mut().get_mut(&container) {
            change(weight);
        }
    }

    /// Takes the changes of a range off their container's weight, right before they are aggregated.
    pub async fn expire<E: Env>(&self, store: &Container<E>, range: EpochRange) {
        let Some(weight) = self.get(store.uuid()).filter(|weight| weight.bytes > 0 && !range.is_empty())
        else {
            return;
        };
        let epochs = EpochRange { high: range.high.min(weight.weighed.reached), ..range };
        let snapshots = &[Epoch(range.low.0.saturating_sub(1))];
        match store.weigh(Stretch { epochs, snapshots, enough_bytes: u64::MAX }).await {
            Ok(gone) if weight.expired_bytes + 2 * gone.bytes < weight.bytes => {
                self.change(store.uuid(), |weight| {
                    (weight.bytes, weight.expired_bytes) =
                        (weight.bytes - gone.bytes, weight.expired_bytes + gone.bytes);
                });
            }
            // Less is left than has gone, so it costs little to weigh that again.
            _ => self.change(store.uuid(), Weight::reset),
        }
    }
}

/// The advice about all that may go of a container.
struct Droppable {
    /// The ends of its ranges, but the last.
    snapshots: Vec<Epoch>,
    until: Epoch,
}

impl Droppable {
    fn of<E: Env>(ranges: &[EpochRange], changed: &Changed<E>) -> Self {
        let mut snapshots = Vec::from_iter(ranges.iter().map(|range| range.high));
        Self { until: snapshots.pop().unwrap_or_default().min(changed.last_unheld()), snapshots }
    }

    fn cursor_at(&self, reached: Epoch) -> Cursor {
        let before = self.snapshots.iter().take_while(|snapshot| **snapshot < reached);
        let snapshots =
            before.fold(0, |digest: u64, snapshot| digest.rotate_left(7).wrapping_add(snapshot.0));
        Cursor { reached, snapshots, is_checked: true }
    }

    /// The epoch after which a walk goes on.
    fn resumed(&self, cursor: Cursor) -> Epoch {
        if self.cursor_at(cursor.reached).snapshots == cursor.snapshots {
            cursor.reached
        } else {
            Epoch::ZERO
        }
    }

    fn after(&self, epoch: Epoch, enough_bytes: u64) -> Stretch<'_> {
        Stretch {
            epochs: EpochRange { low: epoch.next(), high: self.until },
            snapshots: &self.snapshots,
            enough_bytes,
        }
    }
}

fn hollowed_by(rung: Rung) -> Hollowed {
    Hollowed {
        beyond_bytes: if rung == Rung::Large { MIB } else { 16 * MIB },
        takes_aged: rung != Rung::Fleeting,
    }
}

impl<E: Env> Aging<E> {
    /// Gives history back early, if the vpool needs room.
    pub(super) async fn shed(&self, pass: &Pass<'_, E>) -> Result<Relief, Refusal> {
        let Pass { vpool, history, .. } = *pass;
        let (attempts, takers) = (history.waiters.attempts(), history.waiters.takers());
        if attempts.is_none() && Fill::of(vpool).await?.room() == Room::Short {
            // The blocks of what has just expired count as free once that is on media.
            let _ = vpool.flush().await?;
        }
        let fill = Fill::of(vpool).await?;
        if attempts.is_none() && fill.room() != Room::Short {
            if fill.room() == Room::Plenty {
                history.weights.by_container.take();
            }
            return Ok(Relief::default());
        }
        let begun = self.shared.epoch_now()?;
        self.weigh_all(pass).await?;
        let weights = history.weights.by_container.borrow().clone();
        let all = Vec::from_iter(weights.values().map(|weight| weight.bytes + weight.young_bytes));
        let left = all.iter().sum::<u64>().saturating_sub(fill.wanted(attempts));
        let is_at_floor = left <= fill.floor() || !takers.is_empty();
        let level = level(all, if is_at_floor { fill.floor() } else { left });
        let exhausted = is_at_floor.then_some(Epoch(begun.0.saturating_sub(YOUNG_MS)));
        let mut relief = Relief { exhausted, emptied: takers.iter().copied().collect(), ..Relief::default() };
        for (container, weight) in weights {
            let is_own = takers.contains(&container);
            let pays_all = is_own || weight.owes || weight.is_unknown || self.env.has_defect(ONE_BOUND);
            let excess =
                if pays_all { u64::MAX } else { (weight.bytes + weight.young_bytes).saturating_sub(level) };
            if excess == 0 {
                continue;
            }
            let work = async {
                let changed = self.open(pass, container).await?;
                let mut hollowed = 0;
                for rung in Rung::ALL {
                    // A later rung must not pay for what an earlier one will have in a moment.
                    let wanted = (excess - hollowed).saturating_sub(if rung == Rung::ALL[0] {
                        0
                    } else {
                        weight.young_bytes
                    });
                    if wanted > 0 && weight.bytes > hollowed {
                        hollowed += self.hollow(pass, &changed, (rung, wanted), CutCause::Pool).await?;
                        hollowed = hollowed.min(excess);
                    }
                }
                let rest = (excess - hollowed).saturating_sub(weight.young_bytes);
                // Its own writer may be content with the large files.
                let cuts = rest > 0 && !(is_own && hollowed > 0);
                let cut = if cuts { self.cut(pass, &changed, rest).await? } else { 0 };
                Ok((hollowed, cut, cuts))
            };
            let Some((hollowed, cut, cuts)) = unless_gone(work.await)? else { continue };
            relief.emptied.retain(|emptied| *emptied != container || cuts);
            relief.has_freed |= hollowed + cut > 0;
            if !pays_all {
                relief.postponed_bytes += weight.young_bytes.min(excess - hollowed);
            }
        }
        Ok(relief)
    }

    /// Brings the weights of all containers up to date.
    async fn weigh_all(&self, pass: &Pass<'_, E>) -> Result<(), Refusal> {
        let (vpool, weights) = (pass.vpool, &pass.history.weights);
        let (room, reserve) = (vpool.paged(|| vpool.room_with_reserve()).await?, vpool.reserve_bytes());
        let containers = vpool.paged(|| vpool.containers()).await?;
        let part = reserve / 4 / weights.by_container.borrow().len().max(1) as u64;
        for some in containers.chunks(BATCH_MAX) {
            let mut batch = Vec::new();
            for container in some.iter().filter(|container| !is_reserved(**container)) {
                let Some(changed) = unless_gone(self.if_changed(pass, *container).await)?.flatten() else {
                    weights.by_container.borrow_mut().remove(container);
                    continue;
                };
                let usage = vpool.paged(|| changed.store.usage()).await.map_err(Refusal::from);
                let records = unless_gone(usage)?.map_or(0, |usage| usage.records);
                let mut by_container = weights.by_container.borrow_mut();
                let weight =
                    by_container.entry(*container).or_insert(Weight { records, ..Weight::default() });
                weight.records = if room < reserve { weight.records.min(records) } else { records };
                weight.owes =
                    room < reserve / 2 && (weight.owes || (records - weight.records) * RECORD_BYTES > part);
                weight.young_bytes = 0;
                let is_known = std::mem::replace(&mut weight.weighed.is_checked, true)
                    && weight.weighed.reached >= changed.newest;
                batch.extend((!is_known).then_some(changed));
            }
            let now = self.shared.epoch_now()?;
            let question =
                |changed: &Changed<E>| pass.question((changed.store.uuid(), Ranges::All), now, Epoch::ZERO);
            let answers =
                self.shared.ask_all(&Vec::from_iter(batch.iter().map(question)), pass.is_urgent).await?;
            for (changed, advice) in batch.iter().zip(answers) {
                unless_gone(self.weigh(pass, changed, advice).await)?;
            }
            if self.env.scheduler().should_yield() {
                self.env.scheduler().yield_now().await;
            }
        }
        Ok(())
    }

    async fn weigh(
        &self,
        pass: &Pass<'_, E>,
        changed: &Changed<E>,
        advice: Result<Advice, Refusal>,
    ) -> Result<(), Refusal> {
        let (store, weights) = (&changed.store, &pass.history.weights);
        let ranges = self.ranges(pass, (store.uuid(), Ranges::All), Some(advice)).await?;
        let (droppable, now) = (Droppable::of(&ranges, changed), self.shared.epoch_now()?);
        let Some(before) = weights.get(store.uuid()) else { return Ok(()) };
        let after = droppable.resumed(before.weighed);
        let (more, is_unknown) = match store.weigh(droppable.after(after, u64::MAX)).await {
            Ok(more) => (more.bytes, false),
            Err(Error::BadChecksum { .. } | Error::Corrupt { .. }) => (0, true),
            Err(error) => return Err(error.into()),
        };
        let reached = after.max(droppable.until);
        // Where all history is kept, the only range is the first epoch. Nothing there becomes old enough.
        let young =
            EpochRange { low: reached.max(Epoch(now.0.saturating_sub(2 * YOUNG_MS))).next(), high: now };
        let young_bytes = match droppable.until > Epoch(1) {
            true => store
                .weigh(Stretch { epochs: young, ..droppable.after(reached, u64::MAX) })
                .await
                .map_or(0, |young| young.bytes),
            false => 0,
        };
        weights.change(store.uuid(), |weight| {
            let weighed = Cursor { is_checked: weight.weighed.is_checked, ..droppable.cursor_at(reached) };
            if after != before.weighed.reached {
                weight.reset();
            }
            (weight.weighed, weight.young_bytes) = (weighed, young_bytes);
            weight.bytes += more;
            weight.is_unknown |= is_unknown;
        });
        Ok(())
    }

    /// Frees the data of a rung's files until that is enough, the oldest first. Returns their bytes.
    async fn hollow(
        &self,
        pass: &Pass<'_, E>,
        changed: &Changed<E>,
        (rung, enough_bytes): (Rung, u64),
        cause: CutCause,
    ) -> Result<u64, Refusal> {
        let (store, container, weights) = (&changed.store, changed.store.uuid(), &pass.history.weights);
        let update = |change: &dyn Fn(Cursor) -> Cursor| {
            let mut hollowed = weights.hollowed.borrow_mut();
            let cursor = &mut hollowed.entry(container).or_default()[rung as usize];
            std::mem::replace(cursor, change(*cursor))
        };
        let cursor = update(&|cursor| Cursor { is_checked: true, ..cursor });
        if !self.shared.has_feature_level(FEATURE_LEVEL)
            || cursor.is_checked && cursor.reached >= changed.newest
        {
            return Ok(0);
        }
        let (_turn, _) = pass.history.advised.begin_turn(container, self.shared.epoch_now()?);
        let mut droppable =
            Droppable::of(&self.ranges(pass, (container, Ranges::Hollow), None).await?, changed);
        if let (CutCause::Pool, Some(weight)) = (cause, weights.get(container)) {
            droppable.until = droppable.until.min(weight.weighed.reached);
        }
        if changed.transactions.phase() == Phase::Closed {
            return Ok(0);
        }
        let after = droppable.resumed(cursor);
        let walked = match store.hollow(droppable.after(after, enough_bytes), hollowed_by(rung)).await {
            // Aggregation gets past damage, and needs no room.
            Err(Error::BadChecksum { .. } | Error::Corrupt { .. } | Error::NoSpace(_)) => return Ok(0),
            walked => walked?,
        };
        update(&|cursor| Cursor {
            is_checked: cursor.is_checked,
            ..droppable.cursor_at(after.max(walked.reached))
        });
        if walked.bytes > 0 {
            weights.change(container, |weight| match cause {
                CutCause::Pool => weight.bytes = weight.bytes.saturating_sub(walked.bytes),
                // It may have gone beyond what was weighed.
                _ => weight.reset(),
            });
            self.give_back(pass, container, walked.bytes);
            self.count(|usage| usage.hollowed_bytes += walked.bytes);
            self.report(pass, container, Cut::Large(pass.vpool.paged(|| store.whole_from()).await?), cause);
        }
        Ok(walked.bytes)
    }

    /// Aggregates the oldest changes of a container that have this weight; with `u64::MAX` or nearly, all. Returns their weight.
    async fn cut(&self, pass: &Pass<'_, E>, changed: &Changed<E>, bytes: u64) -> Result<u64, Refusal> {
        let (store, container, weights) = (&changed.store, changed.store.uuid(), &pass.history.weights);
        let (_turn, _) = pass.history.advised.begin_turn(container, self.shared.epoch_now()?);
        let ranges = self.ranges(pass, (container, Ranges::All), None).await?;
        let (droppable, takes_all) = (Droppable::of(&ranges, changed), bytes > u64::MAX / 2);
        let (until, gone) = match store.weigh(droppable.after(Epoch::ZERO, bytes)).await {
            Ok(walked) if takes_all || walked.bytes >= bytes => (walked.reached, walked.bytes),
            // The weight was too great. The next pass has the right one.
            Ok(_) => {
                weights.change(container, Weight::reset);
                return Ok(0);
            }
            Err(Error::BadChecksum { .. } | Error::Corrupt { .. }) => (droppable.until, 0),
            Err(error) => return Err(error.into()),
        };
        self.aggregate(pass, changed, &ranges, until).await?;
        weights.change(container, |weight| weight.is_unknown = false);
        if gone > 0 {
            self.count(|usage| usage.cut_bytes += gone);
            self.report(pass, container, Cut::Moments(until), CutCause::Pool);
        }
        Ok(gone)
    }

    /// Carries out an order to hollow, for a quota. Returns whether that has freed anything.
    pub async fn hollow_for_quota(
        &self,
        pool: Uuid,
        containers: &[Uuid],
        rung: Rung,
        bytes: u64,
    ) -> Result<bool, Refusal> {
        let Some(history) = self.history_of(pool) else { return Ok(false) };
        let work = async |vpool: &Pool<E>| {
            let _working = history.working.acquire().await;
            let (pass, mut freed) = (Pass { pool, vpool, history: &history, is_urgent: true }, 0);
            for container in containers {
                if freed >= bytes.max(1) {
                    break;
                }
                let hollow = async {
                    self.hollow(
                        &pass,
                        &self.open(&pass, *container).await?,
                        (rung, bytes - freed),
                        CutCause::Quota,
                    )
                    .await
                };
                freed += unless_gone(hollow.await)?.unwrap_or(0);
            }
            // The room that the leader counts must not come back to a later primary as data.
            let _ = vpool.flush().await?;
            Ok(freed > 0)
        };
        self.visit.of(&self.pools, pool, work).await.unwrap_or_else(|| Err(self.pools.absence(pool)))
    }

    /// Tells the leader of a cut, unless it has just heard of one.
    fn report(&self, pass: &Pass<'_, E>, container: Uuid, cut: Cut, cause: CutCause) {
        let (now, mut reported) = (self.env.clock().now(), pass.history.weights.reported.borrow_mut());
        reported.retain(|_, at| now.since(*at) < REPORT_PERIOD);
        if self.shared.has_feature_level(FEATURE_LEVEL) && !reported.contains_key(&container) {
            reported.insert(container, now);
            self.shared.report(Question::Cut { pool: pass.pool, container, cut, cause });
        }
    }
}
