//! Lost disks, and what is to be seen of copies from outside.

use std::{collections::BTreeMap, time::Duration};

use daos_dsm::rpc::{
    cells::CellState,
    members::{Drain, MemberEntry, MemberState, Rebuild, ReplicaState},
    notices::Notice,
    vpools::{VpoolEntry, VpoolState},
};
use daos_xstream::{Clock, Env, Media, MediaError};
use daos_xstream_sim::{Loss, Node, SimEnv, Stopped};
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
        self.settle_seats()?;
        if !self.shared.seats.outlive(ranks) {
            return Ok(());
        }
        // Until it is known who was away.
        self.run_for(self.shared.timeouts.waited())?;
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
        let is_possible =
            plan.engines > lost.len() + usize::from(plan.most_copies()) && !plan.is_administered;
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
        if !lost.contains(&next) && self.shared.seats.outlive(&[&lost[..], &[next]].concat()) {
            self.lose_disk(next, lost);
            self.run_for(Duration::from_micros(self.sim.choose(8_000_000)))?;
        }
        Ok(())
    }

    fn replace_disk(&self, rank: usize) -> Result<(), Stopped> {
        self.engines[rank].restart();
        self.sim.block_on(&self.engines[rank], empty)?;
        self.shared.seats.books[rank].take();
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
        self.sim.block_on(&self.admin, |env| async move {
            let (service, clock) = (shared.service(&env), env.clock());
            let end = clock.now() + WHOLE_MAX;
            while clock.now() < end && shared.model.borrow().violation().is_none() {
                if !lost.is_empty() {
                    // It counts for those that are known to be away.
                    let _ = service.members_rebuild(Rebuild::Start(pool_name())).await;
                }
                if let (Ok(all), Ok(vpools)) =
                    (service.members().await, service.pool_vpools(pool_name()).await)
                {
                    let is_draining = all.members.iter().any(|member| member.drain == Some(Drain::UnderWay));
                    let is_whole = |vpool: &VpoolEntry| {
                        let whole = vpool.in_sync.iter().filter(|engine| !lost.contains(engine)).count();
                        // A disk may be lost while replicas move.
                        let is_settled = is_draining || !lost.is_empty() || vpool.replicas.len() == whole;
                        whole > usize::from(shared.plan.copies_of(vpool.ordinal.into()))
                            && is_settled
                            && (vpool.state == VpoolState::Healthy || is_draining)
                    };
                    // One that has just got an empty disk has its replica of the metadata when it serves (seed 46331).
                    let is_there = |member: &MemberEntry| {
                        let has_metadata = member.replica == ReplicaState::Votes;
                        member.state == MemberState::Joined
                            && (has_metadata || !shared.seats.has(member.rank))
                    };
                    let has_parity =
                        |cells: CellState| cells.may_fail.is_none_or(|count| usize::from(count) == wanted);
                    let mut left = all.members.iter().filter(|member| !lost.contains(&member.rank));
                    if vpools.iter().all(is_whole)
                        && left.all(|member| is_there(member) && member.cells.is_some_and(has_parity))
                    {
                        return true;
                    }
                    if clock.now() + PAUSE * 2 >= end {
                        shared.log(|| format!("{vpools:?}\n{all:?}"));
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
                match service.members_replace_forced(rank as u32).await {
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

    /// No disk goes back in these runs, so nothing may say that one has. But one may have lost the end of a log (seed 77).
    pub(crate) fn audit_alarms(&self) -> Result<(), Stopped> {
        if self.is_broken() {
            return Ok(());
        }
        let shared = self.shared.clone();
        self.sim.block_on(&self.admin, |env| async move {
            let is_true = |notice: &Notice| match &*notice.kind {
                "WentBack" => shared.decay.damaged_logs.borrow().contains(&(notice.rank as usize)),
                // Containers reach their quotas here, and pools have room.
                "HistoryCut" => notice.text.contains("because a quota"),
                kind => ["Unread", "NoUndo", "ReplicasSet", "DroppedFrame"].contains(&kind),
            };
            let story = match shared.service(&env).notices().await {
                Ok(notices) if notices.iter().all(is_true) => return,
                other => format!("a false alarm: {other:?}"),
            };
            shared.model.borrow_mut().violate(Rule::Copies, story);
        })
    }

    /// When all is over each engine has a copy, and that is equal.
    pub(crate) fn audit_copies(&self) -> Result<(), Stopped> {
        if self.is_broken() || !self.shared.plan.has_table() {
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

    /// A file of a vpool whose replicas are not equal, or are too many.
    fn difference(&self) -> Option<String> {
        let (mut replicas, decayed) = (BTreeMap::<_, Vec<_>>::new(), self.shared.decay.bytes.borrow());
        for disk in self.engines.iter().map(Node::disk) {
            // Stamps lie beside the folders of vpools, and differ.
            let is_replicated = |path: &String| path.starts_with("vpools/") && path.matches('/').count() == 3;
            for path in disk.files().into_iter().map(|(path, _)| path).filter(is_replicated) {
                // Free space is not mended. Audits read the rest.
                let digest = disk.digest_without(&path, &decayed);
                replicas.entry(path).or_default().push(digest);
            }
        }
        replicas.into_iter().find_map(|(path, digests)| {
            let ordinal =
                path.split('/').nth(2).and_then(|ordinal| ordinal.parse().ok()).expect("an ordinal");
            let wanted = 1 + usize::from(self.shared.plan.copies_of(ordinal));
            let story = || format!("the replicas of {path} are not {wanted} equal ones: {digests:?}");
            (digests != vec![digests[0]; wanted]).then(story)
        })
    }
}

/// Removes everything from a disk.
async fn empty(env: SimEnv) {
    for folder in ["system", "pools", "vpools", "cells"] {
        match env.media().remove(folder).await {
            Ok(()) | Err(MediaError::NotFound(_)) => {}
            Err(error) => panic!("{folder} cannot be removed: {error}"),
        }
    }
}
