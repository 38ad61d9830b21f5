//! Blocks, cells, heaps and logs of one of several engines decay.
//!
//! # Invariants
//!
//! * Until scrubbers have had their time, that engine counts as one that has failed. A read may be refused while its copy is away too.
//! * After that no read is refused for damage. What has decayed in free space stays.

use std::{
    cell::{Cell, RefCell},
    time::Duration,
};

use daos_dsm_target::{Host, is_block_tier, is_heap};
use daos_xstream::{BLOCK_BYTES, Env};
use daos_xstream_sim::{Loss, SimEnv, Stopped};

use crate::{cluster::Cluster, hits::Hit};

/// Scrubbers mend all damage within this time.
const MENDED_WITHIN: Duration = Duration::from_secs(8);
/// What a disk reads or fails to read as one.
const SECTOR_BYTES: usize = 512;

/// What has decayed.
#[derive(Default)]
pub struct State {
    /// The engine whose damage scrubbers may not have mended yet.
    recent: Cell<Option<usize>>,
    /// A byte of each sector of the files of pools, of whichever engine.
    pub bytes: RefCell<Vec<u64>>,
    /// The engines whose logs have lost a sector. If it was in the newest frame, they do lack a write.
    pub damaged_logs: RefCell<Vec<usize>>,
}

impl State {
    /// Whether scrubbers may not have mended everything.
    pub fn is_recent(&self) -> bool {
        self.recent.get().is_some()
    }

    /// Whether that is so at another engine than this one.
    pub fn is_recent_beside(&self, engine: usize) -> bool {
        self.recent.get().is_some_and(|decayed| decayed != engine)
    }
}

impl Cluster {
    /// Gives scrubbers the time to mend what has decayed. To be called while all copies are whole. Returns whether time has passed.
    pub(crate) fn let_damage_be_mended(&self) -> Result<bool, Stopped> {
        let was_damaged = self.shared.decay.recent.take().is_some();
        if was_damaged {
            self.sim.run_for(MENDED_WITHIN)?;
            self.shared.model.borrow_mut().damaged = false;
        }
        Ok(was_damaged)
    }

    /// Sectors of the logs of one engine become unreadable, and it starts again: only then is a log read. Returns whether all is repaired.
    ///
    /// A secondary reads none (seed 188). So these are logs of primaries, and of pools whose primaries return to their engine.
    pub(crate) fn damage_logs(&self) -> Result<bool, Stopped> {
        let engine = self.sim.choose(self.engines.len() as u64) as usize;
        let disk = self.engines[engine].disk();
        if self.shared.plan.is_administered || !self.engines[engine].is_alive() {
            return Ok(true);
        }
        let xstreams = (0..self.shared.plan.targets_of_each()).map(|core| self.engines[engine].env(core));
        let hosts = xstreams.filter_map(|env| env.locals().get::<Host<SimEnv>>());
        let terms = hosts.flat_map(|host| host.all_hosted()).filter_map(|primary| primary.term());
        let logs: Vec<String> = terms.map(|(vpool, _)| format!("{}/log", vpool.folder())).collect();
        self.crash(engine, Loss::Process);
        for path in logs {
            let Some(byte) = disk.written_byte(&path, 1) else { continue };
            self.shared.hit(Hit::LogDamaged);
            self.shared.log(|| format!("{:?} -- byte {byte} of {path} cannot be read", self.sim.elapsed()));
            self.note_decayed(engine, byte);
            self.shared.decay.damaged_logs.borrow_mut().push(engine);
            disk.break_sector(&path, byte);
        }
        self.start_engine();
        self.run_for(MENDED_WITHIN)?;
        self.is_mended()
    }

    /// A byte of a file of a pool has decayed.
    fn note_decayed(&self, engine: usize, byte: u64) {
        self.shared.decay.recent.set(Some(engine));
        // A free block with a sector that cannot be read is not copied at all.
        let block = byte - byte % BLOCK_BYTES as u64;
        self.shared
            .decay
            .bytes
            .borrow_mut()
            .extend((block..block + BLOCK_BYTES as u64).step_by(SECTOR_BYTES));
        self.shared.model.borrow_mut().damaged = true;
    }

    /// Cells, blocks and heaps on the disk of one engine decay: its own, and those that it keeps for others.
    pub(crate) fn damage_one_disk(&self) {
        let engine = self.sim.choose(self.engines.len() as u64) as usize;
        let disk = self.engines[engine].disk();
        for (path, _) in disk.files() {
            let hit = match &path {
                path if path.starts_with(daos_parity::FOLDER) => Hit::CellDamaged,
                path if is_block_tier(path) => Hit::BlockDamaged,
                // The system's own store has Raft instead of copies.
                path if is_heap(path) && path.contains("pools/") => Hit::HeapDamaged,
                _ => continue,
            };
            for byte in (0..4).filter_map(|_| disk.written_byte(&path, 1)) {
                self.shared.hit(hit);
                self.shared.decay.recent.set(Some(engine));
                if hit != Hit::CellDamaged {
                    self.note_decayed(engine, byte);
                }
                self.shared.log(|| format!("{:?} -- byte {byte} of {path} changes", self.sim.elapsed()));
                match self.sim.choose(4) {
                    0 => disk.break_sector(&path, byte),
                    _ => disk.flip_bit(&path, byte * 8),
                };
            }
        }
    }
}
