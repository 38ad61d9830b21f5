//! Which history of a container may go.
//!
//! # Invariants
//!
//! * Snapshots stay, also those that are being taken. So do epochs that a handle refers to, if its user chooses epochs.
//! * What is younger than the container's property says stays, unless a target is short of space, or the container has reached its quota.
//! * A jump of the clocks makes nothing older.
//! * The newest state stays always.

use std::collections::{BTreeMap, VecDeque};

use daos_dsm::{rpc::control::ContainerKind, timeline::ClockLog};
use daos_dsm_target::TICK_MS;
use daos_types::{Epoch, EpochRange};
use daos_xstream::Time;

use super::{containers::ContainerState, handles::OpenHandle};

/// Committed epochs whose time is remembered.
const SAMPLES_MAX: usize = 64;

/// What is known of the age of a container's epochs.
#[derive(Clone, Debug, Default)]
pub struct Ages {
    /// Of a transactional container: when it had committed what. Begins anew with every start of the service, so that
    /// history is rather kept longer.
    samples: VecDeque<(Time, Epoch)>,
    /// Snapshots that are being taken, and how often each is.
    taking: BTreeMap<Epoch, u32>,
    /// Of a timed container: the oldest epoch that can be read, as far as is known.
    oldest: Epoch,
    /// Of a timed container: the epoch of the last snapshot of the present.
    pub last_taken: Epoch,
}

impl Ages {
    /// Keeps an epoch while a snapshot of it is being taken.
    pub fn begin_taking(&mut self, epoch: Epoch) {
        *self.taking.entry(epoch).or_insert(0) += 1;
    }

    /// The snapshot was taken, or was given up.
    pub fn end_taking(&mut self, epoch: Epoch) {
        if let Some(count) = self.taking.get_mut(&epoch) {
            *count -= 1;
            if *count == 0 {
                self.taking.remove(&epoch);
            }
        }
    }

    /// The oldest epoch that can be read besides snapshots, as far as is known.
    pub fn oldest(&self) -> Epoch {
        self.oldest
    }

    /// Remembers what is committed now, and tells what was committed `kept_ms` ago.
    fn committed_before(&mut self, now: Time, committed: Epoch, kept_ms: u64) -> Epoch {
        let spacing_ms = kept_ms.min(3_600_000) / SAMPLES_MAX as u64;
        let is_new = self
            .samples
            .back()
            .is_none_or(|(at, epoch)| *epoch != committed && now.since(*at).as_millis() as u64 >= spacing_ms);
        if is_new {
            self.samples.push_back((now, committed));
        }
        let is_old = |at: Time| now.since(at).as_millis() as u64 >= kept_ms;
        // Of those that are old enough only the newest counts.
        while self.samples.len() > SAMPLES_MAX || self.samples.get(1).is_some_and(|(at, _)| is_old(*at)) {
            self.samples.pop_front();
        }
        match self.samples.front() {
            Some((at, epoch)) if is_old(*at) => *epoch,
            _ => Epoch::ZERO,
        }
    }
}

impl ContainerState {
    /// The ranges of epochs of which only the last one is needed, oldest first. `clock` is the present epoch of timed
    /// containers.
    pub fn history_to_drop(
        &mut self,
        now: Time,
        clock: Epoch,
        log: &ClockLog,
        keep_ms_max: u64,
    ) -> Vec<EpochRange> {
        let Some(kept) = self.settings.history.kept() else {
            // Targets keep records of their own in the first epoch. A range of one epoch loses no state.
            let is_over = self.settings.kind == ContainerKind::Timed || self.epochs.hce() > Epoch::ZERO;
            return Vec::from_iter(is_over.then_some(EpochRange { low: Epoch(1), high: Epoch(1) }));
        };
        let own_ms = u64::try_from(kept.as_millis()).unwrap_or(u64::MAX).min(self.sharing.keep_ms_max());
        let kept_ms = own_ms.min(keep_ms_max);
        let last = match self.settings.kind {
            ContainerKind::Timed => {
                // Two ticks more: a change may still be on its way to the store in the last one.
                let before = |ms: u64| log.served_before(clock, ms.saturating_add(2 * TICK_MS));
                // A target need not use all of the answer. It refuses by itself what it has dropped.
                self.ages.oldest = self.ages.oldest.max(before(own_ms));
                before(kept_ms)
            }
            ContainerKind::Transactional => {
                let committed = match keep_ms_max {
                    0 => self.epochs.hce(),
                    _ => self.ages.committed_before(now, self.epochs.hce(), kept_ms),
                };
                let chooses = |handle| self.handles.get(&handle).is_none_or(OpenHandle::keeps_history);
                let referred = self.epochs.handles().filter(|(handle, _)| chooses(*handle));
                referred.map(|(_, epochs)| epochs.lre).fold(committed, Epoch::min)
            }
        };
        let mut kept: Vec<Epoch> = self.epochs.snapshots().chain(self.ages.taking.keys().copied()).collect();
        kept.retain(|epoch| *epoch < last);
        kept.push(last);
        kept.sort_unstable();
        kept.dedup();
        let mut low = Epoch(1);
        let mut ranges = Vec::with_capacity(kept.len());
        for high in kept.into_iter().filter(|high| *high != Epoch::ZERO) {
            ranges.push(EpochRange { low, high });
            low = high.next();
        }
        let stays = |epoch: Epoch| {
            let range = ranges.get(ranges.partition_point(|range| range.high < epoch));
            range.is_none_or(|range| epoch < range.low || epoch == range.high)
        };
        debug_assert!(
            self.epochs.snapshots().chain(self.ages.taking.keys().copied()).all(stays),
            "snapshots stay, also those that are being taken"
        );
        ranges
    }
}

#[cfg(test)]
mod tests {
    use daos_types::Cookie;
    use uuid::Uuid;

    use super::*;
    use crate::records::{ContainerRecord, ContainerSettings, HandleFlags};
    use daos_dsm::{
        access::{Acl, Capabilities, Identity, Ownership},
        epochs::ContainerEpochs,
        rpc::control::History,
    };

    fn container(kind: ContainerKind, history: History) -> ContainerState {
        let owner = Identity { uid: 1, gid: 1 };
        let ownership = Ownership { owner, acl: Acl::private() };
        let record = ContainerRecord { label: None, ownership, properties: Default::default() };
        ContainerState::new(
            record,
            ContainerSettings { kind, history, span: 0, quota: 0, levels: None },
            ContainerEpochs::default(),
        )
    }

    fn ends(ranges: &[EpochRange]) -> Vec<u64> {
        let mut low = 1;
        for range in ranges {
            assert_eq!(range.low.0, low, "ranges follow each other");
            low = range.high.0 + 1;
        }
        ranges.iter().map(|range| range.high.0).collect()
    }

    #[test]
    fn a_timed_container_keeps_its_time_and_its_snapshots() {
        let mut timed = container(ContainerKind::Timed, History::Seconds(60));
        let clock = Epoch(1_000_000);
        let drop = |state: &mut ContainerState, keep| {
            ends(&state.history_to_drop(Time(0), clock, &ClockLog::default(), keep))
        };
        assert_eq!(drop(&mut timed, u64::MAX), [939_800]);
        timed.epochs.snapshot_keep(Epoch(5000));
        timed.epochs.snapshot_keep(Epoch(999_000));
        timed.ages.begin_taking(Epoch(7000));
        assert_eq!(drop(&mut timed, u64::MAX), [5000, 7000, 939_800]);
        timed.ages.end_taking(Epoch(7000));
        assert_eq!(drop(&mut timed, u64::MAX), [5000, 939_800]);
        // Short of space.
        assert_eq!(drop(&mut timed, 0), [5000, 999_000, 999_800]);
        assert_eq!(timed.ages.oldest(), Epoch(939_800), "the question alone ends no moment");
        timed.settings.history = History::All;
        assert_eq!(drop(&mut timed, 0), [1]);
    }

    #[test]
    fn a_transactional_container_keeps_what_its_handles_refer_to() {
        let mut state = container(ContainerKind::Transactional, History::Seconds(60));
        let at = |seconds: u64| Time(seconds * 1_000_000_000);
        let (reader, writer) = (Uuid::from_u128(1), Uuid::from_u128(2));
        let flags = HandleFlags::new(false, true);
        state.handles.insert(writer, OpenHandle::new(Uuid::nil(), Capabilities::WRITE, flags));
        state.epochs.open(writer, Cookie(2));
        let commit = |state: &mut ContainerState, epoch| {
            state.epochs.hold(writer, Epoch(epoch)).expect("held");
            let begun = state.epochs.begin_flush(writer, Epoch(epoch)).expect("a flush");
            state.epochs.flushed(writer, begun).expect("flushed");
            state.epochs.commit(writer, Epoch(epoch)).expect("committed");
        };
        let drop = |state: &mut ContainerState, now| {
            ends(&state.history_to_drop(now, Epoch::ZERO, &ClockLog::default(), u64::MAX))
        };
        commit(&mut state, 10);
        assert!(drop(&mut state, at(0)).is_empty());
        commit(&mut state, 20);
        assert!(drop(&mut state, at(59)).is_empty());
        assert_eq!(drop(&mut state, at(61)), [10], "epoch 20 was seen at 59 seconds");
        assert_eq!(drop(&mut state, at(120)), [20]);
        // Who chooses epochs may still want to read his.
        let flags = HandleFlags::new(false, false);
        state.handles.insert(reader, OpenHandle::new(Uuid::nil(), Capabilities::READ, flags));
        state.epochs.open(reader, Cookie(3));
        commit(&mut state, 30);
        assert_eq!(drop(&mut state, at(200)), [20]);
        assert_eq!(drop(&mut state, at(400)), [20]);
        state.epochs.close(reader);
        state.handles.remove(&reader);
        assert_eq!(drop(&mut state, at(401)), [30]);
        // A handle without access to data keeps nothing.
        state.handles.insert(reader, OpenHandle::new(Uuid::nil(), Capabilities::GET_ACL, flags));
        state.epochs.open(reader, Cookie(4));
        commit(&mut state, 40);
        drop(&mut state, at(500));
        assert_eq!(drop(&mut state, at(600)), [40]);
    }
}
