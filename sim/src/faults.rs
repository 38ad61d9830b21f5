//! What goes wrong in the safety phase.

use std::time::Duration;

use daos_xstream::BLOCK_BYTES;
use daos_xstream_sim::{Loss, Node, Stopped};

use crate::{
    cluster::Cluster,
    hits::Hit,
    plan::{Helper, Storage},
};

impl Cluster {
    /// Causes a fault of the seed's choice.
    pub(crate) fn fault(&self) -> Result<(), Stopped> {
        let slot = self.sim.choose(self.clients.len() as u64) as usize;
        let loss = if self.sim.choose(4) == 0 { Loss::Process } else { Loss::Power };
        if self.shared.plan.helper == Some(Helper::BriefContainers) && self.sim.choose(2) == 0 {
            return self.crash_while_destroying(loss);
        }
        if self.shared.plan.aggregates && self.sim.choose(3) == 0 {
            return self.crash_between_slices(loss);
        }
        let kinds = if self.shared.plan.storage == Storage::Sound { 10 } else { 15 };
        match self.sim.choose(kinds) {
            0..5 => {
                if self.engine().is_alive() {
                    self.crash_engine(loss);
                }
                // Nobody is left then who would repeat what the engine has forgotten.
                let crowd_dies = self.shared.plan.helper == Some(Helper::Crowd) && self.sim.choose(2) == 0;
                if crowd_dies {
                    self.shared.hit(Hit::HelperKilled);
                    self.helper.kill(Loss::Process);
                }
                self.run_for(self.some(Duration::from_millis(300)))?;
                self.start_engine();
                if crowd_dies {
                    self.start_helper();
                }
                if self.sim.choose(4) == 0 {
                    // Again, while it starts.
                    self.run_for(self.some(Duration::from_millis(30)))?;
                    self.crash_engine(loss);
                    self.start_engine();
                }
            }
            5..8 => {
                self.shared.log(|| format!("{:?} -- client {slot} is cut off", self.sim.elapsed()));
                self.shared.hit(Hit::ClientCutOff);
                self.sim.partition(&self.clients[slot], self.engine());
                if self.sim.choose(3) > 0 {
                    self.run_for(self.some(Duration::from_secs(6)))?;
                    self.sim.heal(&self.clients[slot], self.engine());
                }
            }
            8 => self.new_life_of_client(slot)?,
            9 if matches!(self.shared.plan.helper, Some(Helper::Tree | Helper::Crowd)) => {
                self.shared.log(|| format!("{:?} -- the helper dies", self.sim.elapsed()));
                self.shared.hit(Hit::HelperKilled);
                self.helper.kill(Loss::Process);
                self.run_for(self.some(Duration::from_secs(1)))?;
                self.start_helper();
            }
            9 => self.new_life_of_client(slot)?,
            _ => match self.shared.plan.storage {
                Storage::Sound => {}
                Storage::Failing => self.media_fail(0, slot, loss)?,
                Storage::Full => self.media_are_full(0, loss)?,
                Storage::Decaying => self.media_decay(),
                Storage::Tampered => self.heap_is_tampered_with(loss)?,
            },
        }
        Ok(())
    }

    /// The engine; of several the first.
    fn engine(&self) -> &Node {
        &self.engines[0]
    }

    /// The same in a system of several engines. Any of them may go, and any two may hear nothing of each other.
    pub(crate) fn fault_of_several(&self) -> Result<(), Stopped> {
        let slot = self.sim.choose(self.clients.len() as u64) as usize;
        let loss = if self.sim.choose(4) == 0 { Loss::Process } else { Loss::Power };
        let engines = self.engines.len();
        let one = self.sim.choose(engines as u64) as usize;
        if self.shared.plan.storage != Storage::Sound && self.sim.choose(4) == 0 {
            return match self.shared.plan.storage {
                // Copies on such media are given up. Beside decay at another engine that is one failure too many (seed 71276).
                Storage::Failing if self.shared.decay.is_recent_beside(one) => Ok(()),
                Storage::Failing => self.media_fail(one, slot, loss),
                _ => self.media_are_full(one, loss),
            };
        }
        match self.sim.choose(if self.shared.plan.copies > 0 { 17 } else { 13 }) {
            16 => return self.lose_disks(&[]),
            13.. => {
                let mut lost = vec![one];
                let replicas = self.shared.plan.replicas;
                let next = (one + 1 + self.sim.choose(2) as usize) % engines;
                // Most replicas of the metadata have to be there.
                let most = [one, next].iter().filter(|rank| **rank < replicas).count() > replicas / 2;
                lost.extend((self.shared.plan.copies > 1 && !most).then_some(next));
                return self.lose_disks(&lost);
            }
            12 => {
                self.shared.log(|| format!("{:?} -- the disk of engine {one} hangs", self.sim.elapsed()));
                self.shared.hit(Hit::DiskHung);
                self.shared.model.borrow_mut().unsettle();
                self.engines[one].disk().hang(self.some(Duration::from_secs(20)));
            }
            0..3 if self.shared.plan.copies > 0 && self.sim.choose(2) == 0 => {
                // The next one has not made a new copy yet, or has just begun.
                self.crash(one, loss);
                self.start_engine();
                self.run_for(self.some(Duration::from_millis(600)))?;
                self.crash((one + 1 + self.sim.choose(engines as u64 - 1) as usize) % engines, loss);
            }
            2 if self.shared.plan.has_table() => self.stop(one)?,
            0..3 => self.crash(one, loss),
            3 => {
                self.shared.hit(Hit::SeveralEnginesCrashed);
                (0..engines).filter(|_| self.sim.choose(3) > 0).for_each(|rank| self.crash(rank, loss));
            }
            4 => self.crash_between_slices(loss)?,
            5 | 6 => {
                // Some of the others, or all: then clients may still reach it.
                self.shared.log(|| format!("{:?} -- engine {one} is cut off", self.sim.elapsed()));
                self.shared.hit(Hit::EngineCutOff);
                self.shared.model.borrow_mut().unsettle();
                let most = self.sim.choose(2) == 0;
                for other in (0..engines).filter(|other| *other != one && (most || self.sim.choose(2) == 0)) {
                    self.sim.partition(&self.engines[one], &self.engines[other]);
                }
            }
            7 | 8 => {
                self.shared.log(|| format!("{:?} -- engine {one} freezes", self.sim.elapsed()));
                self.shared.hit(Hit::EngineFrozen);
                self.shared.model.borrow_mut().unsettle();
                self.engines[one].freeze(self.some(Duration::from_secs(6)));
            }
            9 => {
                self.shared.log(|| format!("{:?} -- client {slot} is cut off", self.sim.elapsed()));
                self.shared.hit(Hit::ClientCutOff);
                let all = self.sim.choose(2) == 0;
                for engine in self.engines.iter().filter(|_| all || self.sim.choose(2) == 0) {
                    self.sim.partition(&self.clients[slot], engine);
                }
            }
            10 if matches!(self.shared.plan.helper, Some(Helper::Tree | Helper::Crowd)) => {
                self.shared.log(|| format!("{:?} -- the helper dies", self.sim.elapsed()));
                self.shared.hit(Hit::HelperKilled);
                self.helper.kill(Loss::Process);
                self.run_for(self.some(Duration::from_secs(1)))?;
                self.start_helper();
            }
            _ => self.new_life_of_client(slot)?,
        }
        // At times the next fault comes before the end of this one.
        if self.sim.choose(4) > 0 {
            self.run_for(self.some(Duration::from_secs(6)))?;
            self.sim.heal_all();
            self.start_engine();
        }
        Ok(())
    }

    /// The engine crashes while a container is being destroyed, or soon before or after.
    fn crash_while_destroying(&self, loss: Loss) -> Result<(), Stopped> {
        let until = Duration::from_millis(500);
        match self.sim.run_until(until, || self.shared.brief_containers.destroying.get() || self.is_broken())
        {
            Ok(()) | Err(Stopped::TimeLimit(_)) => {}
            other => return other,
        }
        let most = [2, 20, 200][self.sim.choose(3) as usize];
        self.run_for(self.some(Duration::from_millis(most)))?;
        if self.engine().is_alive() {
            self.shared.hit(Hit::CrashWhileDestroying);
            self.crash_engine(loss);
        }
        self.run_for(self.some(Duration::from_millis(50)))?;
        self.start_engine();
        Ok(())
    }

    /// The engine crashes between two slices of an aggregation, a discard or a destruction.
    fn crash_between_slices(&self, loss: Loss) -> Result<(), Stopped> {
        let slice = self.slices_waiting().1 + 1 + self.sim.choose(24);
        let found = self.sim.run_until(Duration::from_secs(1), || {
            let (waiting, waits) = self.slices_waiting();
            (waiting > 0 && waits >= slice) || self.is_broken()
        });
        match found {
            Ok(()) | Err(Stopped::TimeLimit(_)) => {}
            other => return other,
        }
        if self.engine().is_alive() {
            self.shared.hit(Hit::CrashBetweenSlices);
            self.crash_engine(loss);
        }
        self.run_for(self.some(Duration::from_millis(50)))?;
        self.start_engine();
        Ok(())
    }

    /// A part of `most`, of the seed's choice.
    fn some(&self, most: Duration) -> Duration {
        Duration::from_micros(self.sim.choose(most.as_micros() as u64))
    }

    fn new_life_of_client(&self, slot: usize) -> Result<(), Stopped> {
        self.kill_client(slot);
        self.run_for(self.some(Duration::from_secs(1)))?;
        self.start_client(slot);
        Ok(())
    }

    /// All accesses fail, or some do. The engine may stop to write, and must not make anything up. It is restarted once
    /// media are sound again, and at times before.
    fn media_fail(&self, engine: usize, slot: usize, loss: Loss) -> Result<(), Stopped> {
        let rate = [1_000_000, 300_000, 20_000][self.sim.choose(3) as usize];
        self.shared.log(|| format!("{:?} -- {rate} of a million accesses to media fail", self.sim.elapsed()));
        self.shared.model.borrow_mut().sicken();
        self.shared.hit(Hit::MediaFailed);
        self.engines[engine].disk().set_failure_rate(rate);
        self.run_for(self.some(Duration::from_secs(2)))?;
        match self.sim.choose(4) {
            0 => {
                self.crash(engine, loss);
                self.start_engine();
                self.shared.model.borrow_mut().sicken();
                self.run_for(self.some(Duration::from_secs(1)))?;
            }
            1 => self.new_life_of_client(slot)?,
            _ => {}
        }
        self.engines[engine].disk().set_failure_rate(0);
        self.go_on_at_times()?;
        self.recover(engine, loss);
        Ok(())
    }

    /// Nothing that is larger than a few blocks can be stored.
    fn media_are_full(&self, engine: usize, loss: Loss) -> Result<(), Stopped> {
        let disk = self.engines[engine].disk();
        let room = self.sim.choose(1 << 18);
        self.shared.log(|| format!("{:?} -- media are full but for {room} bytes", self.sim.elapsed()));
        self.shared.model.borrow_mut().sicken();
        self.shared.hit(Hit::MediaFull);
        disk.set_capacity(disk.used() + room);
        self.run_for(self.some(Duration::from_secs(4)))?;
        disk.set_capacity(u64::MAX);
        self.go_on_at_times()?;
        self.recover(engine, loss);
        Ok(())
    }

    /// Lets an engine go on by itself whose media have recovered. The next crash shows what it has made durable since.
    fn go_on_at_times(&self) -> Result<(), Stopped> {
        if self.sim.choose(2) == 0 { self.run_for(self.some(Duration::from_secs(2))) } else { Ok(()) }
    }

    fn recover(&self, engine: usize, loss: Loss) {
        self.crash(engine, loss);
        self.shared.model.borrow_mut().sick = false;
        self.start_engine();
    }

    /// Stored data of the block tier changes: it must never be returned.
    fn media_decay(&self) {
        let disk = self.engine().disk();
        for path in self.files("/blocks") {
            for _ in 0..self.sim.choose(4) {
                let Some(byte) = disk.written_byte(&path, 1) else { continue };
                self.shared.hit(Hit::BlockDamaged);
                self.shared.model.borrow_mut().damaged = true;
                self.shared.log(|| format!("{:?} -- byte {byte} of {path} changes", self.sim.elapsed()));
                match self.sim.choose(4) {
                    0 => disk.break_sector(&path, byte),
                    _ => disk.flip_bit(&path, byte * 8 + self.sim.choose(8)),
                };
            }
        }
    }

    /// One bit of a heap's file, or of the first half of its log, flips while the engine is down. It finds that out, or the
    /// bit did not matter. If it did not write that block again, the bit flips back, and nothing must be lost. (Damage to the newest
    /// frame of the log looks like a torn write, as `docs/dev/format.md` says.)
    fn heap_is_tampered_with(&self, loss: Loss) -> Result<(), Stopped> {
        let disk = self.engine().disk();
        let (kind, part) = if self.sim.choose(3) == 0 { ("/heap", 1) } else { ("/log", 2) };
        let files = self.files(kind);
        let path = files[self.sim.choose(files.len() as u64) as usize].clone();
        self.crash_engine(loss);
        let Some(byte) = disk.written_byte(&path, part) else {
            self.start_engine();
            return Ok(());
        };
        let bit = byte * 8 + self.sim.choose(8);
        self.shared.log(|| format!("{:?} -- bit {bit} of {path} flips", self.sim.elapsed()));
        self.shared.hit(Hit::HeapDamaged);
        disk.flip_bit(&path, bit);
        if let Some(folder) = path.strip_suffix("/heap")
            && self.opening_meets_damage(folder)?
        {
            // A page that the log changes is given up for good, also if its bit flips back.
            self.shared.log(|| format!("{:?} -- it flips back at once", self.sim.elapsed()));
            disk.flip_bit(&path, bit);
            self.start_engine();
            return Ok(());
        }
        let block = byte - byte % BLOCK_BYTES as u64;
        let damaged = disk.bytes(&path, block..block + BLOCK_BYTES as u64);
        self.start_engine();
        self.shared.model.borrow_mut().sicken();
        self.run_for(self.some(Duration::from_secs(2)))?;
        if self.engine().is_alive() {
            self.engine().kill(loss);
        }
        if disk.bytes(&path, block..block + BLOCK_BYTES as u64) == damaged {
            self.shared.log(|| format!("{:?} -- it flips back", self.sim.elapsed()));
            disk.flip_bit(&path, bit);
        }
        self.recover(0, loss);
        Ok(())
    }

    /// Whether opening the vpool in this folder of the stopped engine meets a damaged page of its heap.
    fn opening_meets_damage(&self, folder: &str) -> Result<bool, Stopped> {
        let folder = folder.to_owned();
        self.engine().restart();
        let meets = self.sim.block_on(self.engine(), async move |env| {
            match daos_vos::Pool::inspect(&env, &folder).await {
                Ok((pool, _)) => !pool.damaged_pages().is_empty(),
                Err(error) => matches!(error, daos_vos::Error::BadChecksum { .. }),
            }
        });
        self.engine().kill(Loss::Process);
        meets
    }

    /// Files of the engine with this end of their names.
    fn files(&self, end: &str) -> Vec<String> {
        let files = self.engine().disk().files();
        files.into_iter().map(|(path, _)| path).filter(|path| path.ends_with(end)).collect()
    }
}
