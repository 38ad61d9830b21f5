//! The plan for one engine that keeps its data in a folder.

use std::{fs, io, os::unix::fs::OpenOptionsExt, path::Path};

use daos_machine::{PROVIDER_USUAL, targets_for};
use daos_program::output::Failure;
use daos_types::{input::Limit, show_size};
use rustix::fs::{OFlags, statvfs};

use super::{
    Dialogue, GIB, Init, TARGET_BYTES_MIN,
    plan::{Engine, Plan},
};

pub fn plan(init: &Init, dialogue: Dialogue) -> Result<Plan, Failure> {
    let storage = dialogue.ask("Folder on the disk for the data", init.folder().display().to_string())?;
    // The engine may start in another folder than this program.
    let storage = std::path::absolute(storage)?;
    // What holds data already keeps its sizes.
    let formatted = formatted(&storage);
    let is_new = formatted.is_none();
    let proposed = formatted.map_or_else(|| Sizes::proposed(&storage), Ok)?;
    let size = dialogue.size("Space on the disk", init.size.unwrap_or(proposed.size))?;
    let most = size / TARGET_BYTES_MIN;
    let targets = init.targets.unwrap_or(proposed.targets.min(most as u32).max(1));
    let targets = dialogue.targets("Targets, one core each", targets)?;
    if most == 0 {
        return Err(too_little(size, size / 4));
    }
    if targets == 0 || u64::from(targets) > most {
        let message = format!("{targets} targets do not work in {}: 1 to {most} do", show_size(size));
        return Err(Failure::new(22, message));
    }
    let memory = if is_new { proposed.memory.min(size / 4).max(GIB) } else { proposed.memory };
    let memory = init.memory.unwrap_or(memory);
    let memory = dialogue.size("Memory for metadata and small values", memory)?;
    // The capacity of formatted storage counts the memory that it was formatted with, whatever the budget is now.
    let counted = if is_new { memory } else { proposed.memory };
    if memory < GIB || size < counted + GIB {
        return Err(too_little(size, memory));
    }
    let engine = Engine {
        storage,
        numa_node: None,
        targets,
        memory_gib: memory / GIB,
        blocks_gib: (size - counted) / GIB,
        drives: Vec::new(),
        pmem: None,
        address: dialogue.address(init, None)?,
        port: init.port,
    };
    let provider = init.provider.as_deref().unwrap_or(PROVIDER_USUAL).to_owned();
    Ok(Plan { provider, engines: vec![engine], notes: Vec::new() })
}

fn too_little(size: u64, memory: u64) -> Failure {
    let message = format!(
        "{} on the disk and {} in memory are too little: 1 GiB in memory and 1 GiB more on the disk are the least; name another --storage, or --size",
        show_size(size),
        show_size(memory)
    );
    Failure::new(28, message)
}

/// How much an engine has.
pub struct Sizes {
    pub targets: u32,
    /// All of it, in bytes.
    size: u64,
    /// Of these, memory.
    memory: u64,
}

impl Sizes {
    /// What suits this machine, with the data in `storage`.
    fn proposed(storage: &Path) -> Result<Self, Failure> {
        let cores = std::thread::available_parallelism().map_or(1, |cores| cores.get() as u32);
        let there = storage.ancestors().find(|folder| folder.exists()).unwrap_or(Path::new("/"));
        let disk = statvfs(there).map_err(|error| Failure::from(io::Error::from(error)))?;
        let info = rustix::system::sysinfo();
        Ok(Self {
            targets: targets_for(cores),
            size: disk.f_bavail * disk.f_frsize / 10 * 9,
            memory: info.totalram as u64 * u64::from(info.mem_unit.max(1)) / 2,
        })
    }
}

/// What the engine had that has formatted `storage`, if one has.
pub fn formatted(storage: &Path) -> Option<Sizes> {
    // Without NONBLOCK, opening a FIFO waits for a writer.
    let flags = OFlags::NONBLOCK.bits().cast_signed();
    let file =
        fs::File::options().read(true).custom_flags(flags).open(storage.join("superblock.json")).ok()?;
    let text = Limit::SUPERBLOCK.read(file).ok()?;
    let sealed: serde_json::Value = serde_json::from_slice(&text).ok()?;
    let number = |key: &str| sealed["superblock"][key].as_u64();
    let targets = number("targets")?;
    // A share of a target was rounded down.
    let whole = |share: u64| (targets * share).next_multiple_of(GIB);
    let memory = whole(number("memory_bytes_per_target")?);
    let size = memory + whole(number("block_bytes_per_target")?);
    Some(Sizes { targets: targets as u32, size, memory })
}
