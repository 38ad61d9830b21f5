//! Lost disks, and what is to be seen of copies from outside.

use std::{collections::BTreeMap, time::Duration};

use daos_dsm::rpc::{
    cells::CellState,
    engine::LEASE_WAITED,
    members::{CopyEntry, Drain, MemberEntry, MemberState, Rebuild, ReplicaState},
};
use daos_xstream::{Clock, Env, Media, MediaError};
use daos_xstream_sim::{Loss, SimEnv, Stopped};
use uuid::Uuid;

use crate::{
    cluster::{Cluster, pool_name},
    columns_on,
    hits::Hit,
    run::TIDY_MAX,
    violation::Rule,
};

/// How long engines may need until each has a copy again.
const WHOLE_MAX: Duration = Duration::from_secs(120);
const PAUSE: Duration = Duration::from_millis(100);

/// The engine whose file this is a copy of, and the name of the file there.
pub fn original_of(path: &str) -> Option<(usize, &str)> {
    let (rank, path) = path.strip_prefix("copies/")?.split_once('/')?;
    path.starts_with("pools/").then_some((rank.parse().ok()?, path))
}

impl Cluster {
    /// The disks of so many engines are lost as there are copies: at once, or the second while the first is being repaired. The others go on with
    /// those, until empty disks take their places and have everything again.
    ///
    /// Not before all copies are whole: who lacks one cannot lose as much. If fewer are lost, a disk decays besides.
    pub(crate) fn lose_disks(&self, ranks: &[usize]) -> Result<(), Stopped> {
        self.sim.heal_all();
        // A disk that hangs is one failure more, and its copies count as whole until somebody writes (seed 29027).
        self.engines.iter().for_each(|engine| engine.disk().hang(Duration::ZERO));
        self.start_engine();
        // Until it is known who was away.
        self.run_for(LEASE_WAITED)?;
        if !self.is_mended()? {
            return Ok(());
        }
        if self.sim.choose(2) == 0 && !self.damage_logs()? {
            return Ok(());
        }
        if ranks.len() < usize::from(self.shared.plan.copies) {
            self.damage_one_disk();
        }
        if self.shared.plan.is_administered && self.sim.choose(2) == 0 {
            // What he had begun before is over by now.
            self.administer();
            self.run_for(Duration::from_micros(self.sim.choose(200_000) >> self.sim.choose(4)))?;
        }
        let (mut lost, is_at_once) = (Vec::new(), self.sim.choose(3) == 0);
        for (number, &rank) in ranks.iter().enumerate() {
            self.shared.hit(if number == 0 { Hit::DiskLost } else { Hit::DisksLost });
            self.lose_disk(rank, &mut lost);
            let is_last = number + 1 == ranks.len();
            if is_last || !is_at_once {
                self.run_for(Duration::from_micros(self.sim.choose(8_000_000) >> self.sim.choose(2)))?;
            }
            if is_last {
                self.repair_elsewhere(&mut lost)?;
            }
            if is_last || (!is_at_once && self.sim.choose(2) == 0) {
                lost.drain(..).try_for_each(|rank| self.replace_disk(rank))?;
                self.start_engine();
                self.run_for(Duration::from_micros(self.sim.choose(2_000_000) * u64::from(!is_last)))?;
            }
        }
        Ok(())
    }

    fn lose_disk(&self, rank: usize, lost: &mut Vec<usize>) {
        if columns_on(&self.engines[rank]).next().is_some() {
            self.shared.hit(Hit::CellsLost);
        }
        self.shared.log(|| format!("{:?} -- the disk of engine {rank} is lost", self.sim.elapsed()));
        self.crash(rank, Loss::Power);
        lost.push(rank);
    }

    /// Nobody waits for the `lost` engines, if enough are left. Others get what they had. Then one more disk may be lost, and is.
    fn repair_elsewhere(&self, lost: &mut Vec<usize>) -> Result<(), Stopped> {
        let plan = &self.shared.plan;
        let is_possible = plan.engines > lost.len() + usize::from(plan.copies) && !plan.is_administered;
        if !is_possible || self.sim.choose(3) == 0 {
            return Ok(());
        }
        self.shared.log(|| format!("{:?} -- engines {lost:?} are repaired elsewhere", self.sim.elapsed()));
        if !self.are_whole_without(lost)? {
            self.shared.model.borrow_mut().violate(Rule::Copies, "what was lost is not repaired elsewhere");
            return Ok(());
        }
        self.shared.hit(Hit::RepairedElsewhere);
        let next = self.sim.choose(plan.engines as u64) as usize;
        let replicas = lost.iter().chain([&next]).filter(|rank| **rank < plan.replicas).count();
        if !lost.contains(&next) && replicas <= plan.replicas / 2 {
            self.lose_disk(next, lost);
            self.run_for(Duration::from_micros(self.sim.choose(8_000_000)))?;
        }
        Ok(())
    }

    fn replace_disk(&self, rank: usize) -> Result<(), Stopped> {
        self.engines[rank].restart();
        self.sim.block_on(&self.engines[rank], empty)?;
        self.give_up(rank)?;
        self.shared.storages[rank].set(Uuid::from_u128(u128::from(self.sim.steps()) << 64 | 1));
        Ok(())
    }

    /// Waits until all copies are whole, and nothing is damaged. False: there is something in the way.
    pub(crate) fn is_mended(&self) -> Result<bool, Stopped> {
        Ok(self.are_all_whole()? && (!self.let_damage_be_mended()? || self.are_all_whole()?))
    }

    /// Waits until all copies are whole. False: there is something in the way.
    fn are_all_whole(&self) -> Result<bool, Stopped> {
        self.are_whole_without(&[])
    }

    /// The same, while nobody waits for the `lost` engines.
    fn are_whole_without(&self, lost: &[usize]) -> Result<bool, Stopped> {
        let (shared, wanted) = (self.shared.clone(), usize::from(self.shared.plan.copies));
        let lost: Vec<u32> = lost.iter().map(|rank| *rank as u32).collect();
        let replicas = self.shared.plan.replicas as u32;
        self.sim.block_on(&self.admin, |env| async move {
            let (service, clock) = (shared.service(&env), env.clock());
            let end = clock.now() + WHOLE_MAX;
            while clock.now() < end && shared.model.borrow().violation().is_none() {
                if !lost.is_empty() {
                    // It counts for those that are known to be away.
                    let _ = service.members_rebuild(Rebuild::Start(pool_name())).await;
                }
                if let Ok(all) = service.members().await {
                    let is_whole =
                        |copy: &CopyEntry| copy.is_whole && !copy.serves && !lost.contains(&copy.holder);
                    let is_draining = all.members.iter().any(|member| member.drain == Some(Drain::UnderWay));
                    let has_all = |member: &MemberEntry| {
                        let whole = member.copies.iter().filter(|copy| is_whole(copy)).count();
                        let is_served = |copy: &CopyEntry| copy.serves && !lost.contains(&copy.holder);
                        // A disk may be lost while copies move.
                        if is_draining {
                            whole >= wanted
                        } else if lost.is_empty() {
                            whole == wanted && member.copies.len() == wanted
                        } else {
                            // One that has just got an empty disk has its replica of the metadata when it serves (seed 46331).
                            whole >= wanted
                                && member.copies.iter().any(is_served) == lost.contains(&member.rank)
                        }
                    };
                    let is_there = |member: &MemberEntry| {
                        let has_metadata = member.replica == ReplicaState::Votes;
                        member.state == MemberState::Joined && (has_metadata || member.rank >= replicas)
                    };
                    let has_parity =
                        |cells: CellState| cells.may_fail.is_none_or(|count| usize::from(count) == wanted);
                    if all.members.iter().all(|member| {
                        is_there(member) && has_all(member) && member.cells.is_some_and(has_parity)
                    }) {
                        return true;
                    }
                }
                clock.sleep_until(clock.now() + PAUSE).await;
            }
            false
        })
    }

    /// An administrator gives up the storage of an engine.
    fn give_up(&self, rank: usize) -> Result<(), Stopped> {
        let shared = self.shared.clone();
        self.sim.block_on(&self.admin, |env| async move {
            let service = shared.service(&env);
            loop {
                match service.members_replace(rank as u32).await {
                    Ok(0) => return,
                    Ok(pools) => {
                        let story = format!("{pools} pools have lost something with engine {rank}");
                        return shared.model.borrow_mut().violate(Rule::Copies, story);
                    }
                    // It was there until a moment ago.
                    Err(_) => env.clock().sleep_until(env.clock().now() + PAUSE).await,
                }
            }
        })
    }

    /// When all is over each engine has a copy, and that is equal.
    pub(crate) fn audit_copies(&self) -> Result<(), Stopped> {
        if self.is_broken() || self.shared.plan.copies == 0 {
            return Ok(());
        }
        self.end_administration()?;
        if !self.are_all_whole()? {
            let story = "not all engines have their copies when all is over";
            self.shared.model.borrow_mut().violate(Rule::Copies, story);
            return Ok(());
        }
        // Something may be written all the time, by scrubbers and checkpoints.
        let end = self.sim.elapsed() + TIDY_MAX;
        let mut difference = self.difference();
        while difference.is_some() && self.sim.elapsed() < end {
            self.sim.run_for(PAUSE)?;
            difference = self.difference();
        }
        if let Some(path) = difference {
            let story = format!("when all is over, {path}");
            self.shared.model.borrow_mut().violate(Rule::Copies, story);
        }
        Ok(())
    }

    /// A copied file that is not what its original is, or that there are too many of.
    fn difference(&self) -> Option<String> {
        let (mut copies, decayed) = (BTreeMap::<_, Vec<_>>::new(), self.shared.decay.bytes.borrow());
        // Free space is not mended. Audits read the rest.
        for engine in &self.engines {
            let disk = engine.disk();
            for (path, _) in disk.files() {
                if let Some((rank, original)) = original_of(&path) {
                    copies
                        .entry((rank, original.to_owned()))
                        .or_default()
                        .push(disk.digest_without(&path, &decayed));
                }
            }
        }
        for (rank, engine) in self.engines.iter().enumerate() {
            let disk = engine.disk();
            for (path, _) in disk.files().into_iter().filter(|(path, _)| path.starts_with("pools/")) {
                let wanted = vec![disk.digest_without(&path, &decayed); usize::from(self.shared.plan.copies)];
                if copies.remove(&(rank, path.clone())) != Some(wanted) {
                    return Some(format!("the copies of {path} of engine {rank} are not equal, or too many"));
                }
            }
        }
        copies
            .into_keys()
            .next()
            .map(|(rank, path)| format!("there is a copy of {path}, which engine {rank} does not have"))
    }
}

/// Removes everything from a disk.
async fn empty(env: SimEnv) {
    for folder in ["system", "pools", "copies", "cells"] {
        match env.media().remove(folder).await {
            Ok(()) | Err(MediaError::NotFound(_)) => {}
            Err(error) => panic!("{folder} cannot be removed: {error}"),
        }
    }
}
