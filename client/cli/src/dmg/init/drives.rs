//! The plan for a machine with drives: one engine for each NUMA node that has some.

use std::path::{Path, PathBuf};

use daos_machine::{Contents, Drive, DriveKind, EngineLayout, Machine};
use daos_program::output::Failure;
use daos_types::show_size;

use super::{
    Dialogue, GIB, Init, TARGET_BYTES_MIN,
    folder::formatted,
    plan::{Engine, Plan},
};
use crate::dmg::scan;

/// The least distance between the first ports of two engines.
const PORTS_PER_ENGINE: u32 = 100;

/// The drives to use. Without any, the data lies in a folder.
pub fn chosen(init: &Init, dialogue: Dialogue) -> Result<Vec<Drive>, Failure> {
    if !init.drives.is_empty() {
        return named(&init.drives);
    }
    if init.storage.is_some() || init.size.is_some() {
        return Ok(Vec::new());
    }
    let all = daos_machine::drives(Path::new("/"));
    // A file without them would look like the loss of these drives.
    let is_ours = |drive: &Drive| drive.kind != DriveKind::Virtual && drive.contents == Contents::Daos;
    if all.iter().any(is_ours) {
        let text = format!(
            "drives of this machine have DAOS labels; keep them with --drives {}, or name other drives, or --drives none",
            listed(&all, is_ours)
        );
        return Err(Failure::new(17, text));
    }
    if formatted(init.folder()).is_some() || !all.iter().any(Drive::is_proposed) {
        return Ok(Vec::new());
    }
    let answer = dialogue.ask("Blank drives for the data, or none", listed(&all, Drive::is_proposed))?;
    named(&answer.split(',').map(|path| path.trim().into()).collect::<Vec<_>>())
}

fn listed(drives: &[Drive], is_wanted: impl Fn(&Drive) -> bool) -> String {
    let wanted = drives.iter().filter(|drive| is_wanted(drive));
    wanted.map(|drive| format!("/dev/{}", drive.name)).collect::<Vec<_>>().join(",")
}

fn named(paths: &[PathBuf]) -> Result<Vec<Drive>, Failure> {
    let mut drives: Vec<Drive> = Vec::new();
    if paths == [Path::new("none")] {
        return Ok(drives);
    }
    for path in paths {
        let refused = |why: &str| {
            Failure::new(22, format!("{} {why}; dmg storage scan lists the drives", path.display()))
        };
        let found =
            std::path::absolute(path).ok().and_then(|path| daos_machine::drive_at(Path::new("/"), &path));
        let drive = found.ok_or_else(|| refused("is no block device"))?;
        match &drive.contents {
            Contents::InUse(what) => return Err(refused(&format!("holds {what}"))),
            _ if !drive.is_writable => return Err(refused("is read-only or zoned")),
            _ if drives.iter().any(|other| other.name == drive.name) => {
                return Err(refused("is named twice"));
            }
            _ => drives.push(drive),
        }
    }
    Ok(drives)
}

pub fn plan(init: &Init, drives: &[Drive], dialogue: Dialogue) -> Result<Plan, Failure> {
    let (root, folder) = (Path::new("/"), std::path::absolute(&*init.folder().to_string_lossy())?);
    let mut machine = Machine {
        nodes: daos_machine::numa_nodes(root),
        drives: daos_machine::drives(root),
        interfaces: scan::interfaces()?,
    };
    let mut notes: Vec<_> = drives.iter().filter_map(warning).collect();
    if formatted(&folder).is_some() {
        // An engine that has data stays one engine.
        machine.nodes.retain(|node| node.cores > 0 && node.memory_bytes > 0);
        machine.nodes.truncate(1);
        notes.push(match drives.iter().any(|drive| drive.contents == Contents::Daos) {
            true => "dmg storage add takes in the drives that are new to the engine".to_owned(),
            false => format!("to move the pools out of {}, stop the engine and run: daos_engine --config {} --move-to-drives", folder.display(), init.output.display()),
        });
    }
    let address = dialogue.address(init, machine.rdma_address())?;
    let layout = daos_machine::propose(&machine, drives, address);
    let (count, mut port, mut engines) = (layout.engines.len(), u32::from(init.port), Vec::new());
    for proposed in layout.engines {
        // By node, since the order of the engines depends on the address.
        let own = proposed.numa_node.filter(|_| count > 1).map(|node| folder.join(format!("numa{node}")));
        let engine = engine(init, proposed, own.unwrap_or_else(|| folder.clone()), port, dialogue)?;
        port += engine.targets.max(PORTS_PER_ENGINE);
        engines.push(engine);
    }
    if count > 1 && init.port == 0 {
        return Err(Failure::new(22, "several engines need fixed ports; name a --port other than 0"));
    }
    let provider = init.provider.clone().unwrap_or(layout.provider);
    notes.push(format!(
        "all machines of the system need the provider {}; dmg network test tries it once the engines run",
        daos_machine::shown_provider(&provider)
    ));
    Ok(Plan { provider, engines, notes })
}

fn warning(drive: &Drive) -> Option<String> {
    let path = drive.path.display();
    match &drive.contents {
        Contents::Foreign(what) => {
            Some(format!("{path} holds {what}; only dmg storage format --force overwrites that"))
        }
        Contents::Unreadable(what) => {
            Some(format!("{path} holds {what}; the engine's user must be able to read and write it"))
        }
        _ => None,
    }
}

/// The proposed engine, with what the administrator wants otherwise.
fn engine(
    init: &Init,
    proposed: EngineLayout,
    storage: PathBuf,
    port: u32,
    dialogue: Dialogue,
) -> Result<Engine, Failure> {
    let EngineLayout { numa_node, targets, memory_bytes, drives, drive_bytes, pmem, address } = proposed;
    let whose = numa_node.map(|node| format!(" on NUMA node {node}")).unwrap_or_default();
    let targets = init.targets.or(formatted(&storage).map(|sizes| sizes.targets)).unwrap_or(targets);
    let targets = dialogue.targets(&format!("Targets{whose}, one core each"), targets)?;
    if targets == 0 || u64::from(targets) > drive_bytes / TARGET_BYTES_MIN {
        let (size, least) = (show_size(drive_bytes), show_size(TARGET_BYTES_MIN));
        return Err(Failure::new(
            22,
            format!(
                "{targets} targets do not work in {size}; name at least one with --targets, and {least} of --drives for each"
            ),
        ));
    }
    let memory = dialogue
        .size(&format!("Memory{whose} for metadata and small values"), init.memory.unwrap_or(memory_bytes))?;
    if memory < GIB {
        return Err(Failure::new(22, "an engine needs a --memory of at least 1GiB"));
    }
    if port.saturating_add(targets) > 1 << u16::BITS {
        return Err(Failure::new(22, "the ports of the targets would exceed 65535; name a lower --port"));
    }
    let (memory_gib, blocks_gib) = (memory / GIB, drive_bytes / GIB);
    Ok(Engine {
        storage,
        numa_node,
        targets,
        memory_gib,
        blocks_gib,
        drives,
        pmem,
        address,
        port: port as u16,
    })
}
