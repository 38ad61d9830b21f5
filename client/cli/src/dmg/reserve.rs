//! Whether the engines have room to repair failures.
//!
//! A repair gives each storage of a lost engine to one other engine. It counts with the size that it has once its pools are full.

use std::{cmp::Reverse, collections::BTreeMap};

use daos::{Drain, MemberEntry};

/// Nobody plans for more failures.
pub const REPAIRS_MAX: usize = 5;

/// Where storages lie, and what room is left.
#[derive(Clone)]
pub struct Reserve {
    /// Bytes that no storage takes, of each engine that is there. Negative if it has promised too much.
    free: BTreeMap<u32, i128>,
    /// The largest first.
    storages: Vec<Storage>,
}

#[derive(Clone)]
struct Storage {
    bytes: i128,
    /// On how many engines it shall lie.
    wanted: usize,
    engines: Vec<u32>,
}

impl Reserve {
    pub fn of(members: &[MemberEntry]) -> Self {
        let mut free: BTreeMap<u32, i128> =
            staying(members).map(|member| (member.rank, member.room.bytes.into())).collect();
        let mut storages = Vec::new();
        for member in members.iter().filter(|member| member.room.copies > 0 || member.room.bytes > 0) {
            let home = if let Some(Drain::Done { to }) = member.drain { to } else { member.rank };
            let (bytes, wanted) =
                (i128::from(member.room.storage_bytes), 1 + usize::from(member.room.copies));
            let places = [home].into_iter().chain(member.copies.iter().map(|copy| copy.holder));
            let engines: Vec<u32> = places.filter(|engine| free.contains_key(engine)).take(wanted).collect();
            for engine in &engines {
                free.entry(*engine).and_modify(|free| *free -= bytes);
            }
            storages.push(Storage { bytes, wanted, engines });
        }
        storages.sort_by_key(|storage| Reverse(storage.bytes));
        Self { free, storages }
    }

    /// Whether enough engines are left without these, whatever room they have.
    pub fn has_engines_without(&self, lost: &[u32]) -> bool {
        let left = self.free.keys().filter(|engine| !lost.contains(engine)).count();
        !self.storages.is_empty() && self.storages.iter().all(|storage| (2..=left).contains(&storage.wanted))
    }

    /// How it is when these engines are gone, and every storage has its copies again. `None`: there is no room for that.
    pub fn without(&self, lost: &[u32]) -> Option<Self> {
        let mut after = self.clone();
        after.free.retain(|engine, _| !lost.contains(engine));
        for storage in &mut after.storages {
            storage.engines.retain(|engine| !lost.contains(engine));
            while storage.engines.len() < storage.wanted {
                let others = after.free.iter_mut().filter(|(engine, _)| !storage.engines.contains(engine));
                let (heir, free) =
                    others.max_by_key(|(_, free)| **free).filter(|(_, free)| **free >= storage.bytes)?;
                *free -= storage.bytes;
                storage.engines.push(*heir);
            }
        }
        Some(after)
    }

    /// How many more failures can be repaired, one after the other. Each step tries every engine, and goes on with the loss that leaves least.
    pub fn repairs(self) -> usize {
        let after_worst = |before: &Self| {
            let mut outcomes = before.free.keys().map(|engine| before.without(&[*engine]));
            let left = |after: &Self| after.free.values().sum::<i128>();
            let first = outcomes.next()??;
            outcomes.try_fold(first, |worst, next| Some(std::cmp::min_by_key(worst, next?, left)))
        };
        std::iter::successors(Some(self), after_worst).skip(1).take(REPAIRS_MAX).count()
    }
}

fn staying(members: &[MemberEntry]) -> impl Iterator<Item = &MemberEntry> {
    members.iter().filter(|member| member.drain.is_none() && member.room.bytes > 0)
}

/// Bytes that one more pool over all engines can have, if each keeps room for one more storage. `None`: too few engines for any repair.
pub fn pool_bytes_max(members: &[MemberEntry]) -> Option<u64> {
    let (engines, copies) =
        (staying(members).count() as u64, staying(members).map(|member| member.room.copies).max()?);
    let storages = u64::from(copies) + 2;
    let each = staying(members)
        .map(|member| (member.room.bytes / storages).saturating_sub(member.room.storage_bytes));
    (copies > 0 && engines >= storages).then_some(each.min()? * engines)
}

#[cfg(test)]
mod tests {
    use daos::{CopyEntry, MemberState, ReplicaState, Room};

    use super::*;

    /// Engines with so much room, each with a storage of so many bytes. The next one has its copy.
    fn ring(rooms: &[u64], storage_bytes: u64) -> Vec<MemberEntry> {
        let member = |(rank, bytes): (u32, &u64)| {
            let holder = (rank + 1) % rooms.len() as u32;
            let copy = CopyEntry {
                holder,
                serves: false,
                is_whole: true,
                progress: Default::default(),
                is_there: true,
            };
            MemberEntry {
                rank,
                storage: Default::default(),
                state: MemberState::Joined,
                replica: ReplicaState::None,
                copies: vec![copy],
                drain: None,
                is_rebuild_stopped: false,
                cells: None,
                room: Room { bytes: *bytes, storage_bytes, copies: 1 },
            }
        };
        (0..).zip(rooms).map(member).collect()
    }

    #[test]
    fn repairs_end_with_the_room_or_with_the_engines() {
        let repairs = |rooms: &[u64], bytes| Reserve::of(&ring(rooms, bytes)).repairs();
        assert_eq!(repairs(&[300; 3], 100), 1);
        assert_eq!(repairs(&[300; 3], 101), 0);
        assert_eq!(repairs(&[300; 2], 1), 0, "one engine has no copies");
        assert_eq!(repairs(&[300; 5], 1), 3);
        assert_eq!(repairs(&[300; 5], 100), 1, "three engines have no room for ten storages");
        assert_eq!(repairs(&[200, 200, 200, 900], 100), 0, "the one that has room may fail");
        assert_eq!(repairs(&[0, 300, 300, 300], 100), 0, "the one that is away needs it all");
        assert_eq!(repairs(&[300; 100], 100), REPAIRS_MAX);
    }

    #[test]
    fn a_pool_of_the_usual_size_can_be_repaired() {
        for engines in 3..12 {
            let rooms = vec![900; engines];
            let each = pool_bytes_max(&ring(&rooms, 50)).expect("enough engines") / engines as u64;
            assert!(Reserve::of(&ring(&rooms, 50 + each)).repairs() > 0, "{engines} engines");
            assert_eq!(Reserve::of(&ring(&rooms, 51 + each)).repairs(), 0, "it keeps no more than it needs");
        }
        assert_eq!(pool_bytes_max(&ring(&[900; 2], 0)), None);
    }
}
