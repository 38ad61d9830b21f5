//! One block, page or frame is damaged on each replica of a vpool, each at another place.

use std::time::Duration;

use daos_xstream::{BLOCK_BYTES, is_zero};

use super::begin;
use crate::disks::{Checked, Cluster, stalled};

const BLOCK: u64 = BLOCK_BYTES as u64;
/// After this time an idle log ends with an empty frame. Until then, damage of its newest frame looks like a torn write.
const IDLE_MS: u64 = 150;
/// How often, and how many times, an engine's files are looked at for the beginning of its resync.
const LOOKS: (Duration, usize) = (Duration::from_millis(1), 5000);

/// A block of a file, and the bytes that all replicas have held there.
struct Spot {
    rank: usize,
    path: String,
    offset: u64,
    held: Vec<u8>,
}

/// The first blocks of the frames with changes, in a log that has not wrapped.
fn frames(cluster: &Cluster, rank: usize, path: &str) -> Vec<u64> {
    let disk = cluster.node(rank).disk();
    let log = disk.bytes(path, 0..disk.stored(path) + 8 * BLOCK);
    let has_changes = |block: &[u8]| block.starts_with(b"dfrm") && block[40..44] != [0; 4];
    (0..)
        .zip(log.chunks(BLOCK_BYTES))
        .filter(|(_, block)| has_changes(block))
        .map(|(at, _)| at * BLOCK)
        .collect()
}

fn draw_spot(cluster: &Cluster, rank: usize, folder: &str) -> Option<Spot> {
    let (file, disk) = (cluster.pick(&["blocks", "heap", "log"]), cluster.node(rank).disk());
    let path = format!("{folder}/{file}");
    let offset = match file {
        "log" if cluster.one_in(2) => frames(cluster, rank, &path).pop()?,
        "log" => cluster.pick(&frames(cluster, rank, &path)),
        _ => disk.written_byte(&path, 1)? / BLOCK * BLOCK,
    };
    let held = disk.bytes(&path, offset..offset + BLOCK);
    (!is_zero(&held)).then_some(Spot { rank, path, offset, held })
}

fn draw_spots(cluster: &Cluster, holders: &[usize]) -> Vec<Spot> {
    let (path, _) = cluster.pick(&cluster.replica_files(holders[0]).collect::<Vec<_>>());
    let (folder, _) = path.rsplit_once('/').expect("it lies in a folder");
    let mut spots: Vec<Spot> = Vec::new();
    while let Some(rank) = holders.get(spots.len()) {
        let is_new = |new: &Spot| spots.iter().all(|old| (&old.path, old.offset) != (&new.path, new.offset));
        let spot = draw_spot(cluster, *rank, folder).filter(is_new);
        spots.extend(spot);
    }
    spots
}

/// Damages a spot, unless it has new bytes by now, which only one replica may hold. Returns what was done.
fn damage(cluster: &Cluster, Spot { rank, path, offset, held }: &Spot) -> Option<String> {
    let disk = cluster.node(*rank).disk();
    if disk.bytes(path, *offset..offset + BLOCK) != *held {
        return None;
    }
    let byte = offset + cluster.sim.choose(held.iter().rposition(|byte| *byte != 0)? as u64 + 1);
    let how = match cluster.one_in(3) {
        true => disk.break_sector(path, byte).then_some("is unreadable")?,
        false => disk.flip_bit(path, 8 * byte + cluster.sim.choose(8)).then_some("flips")?,
    };
    let text = format!("byte {byte} of {} {how} on engine {rank}", path.splitn(3, '/').last()?);
    cluster.note(&text);
    Some(text)
}

/// Runs to some moment of a resync, which begins by changing which files an engine has.
pub fn enter_resync(cluster: &Cluster, rank: usize) -> Checked {
    let disk = cluster.node(rank).disk();
    let before = disk.files();
    for _ in (0..LOOKS.1).take_while(|_| disk.files() == before) {
        cluster.sim.run_for(LOOKS.0).map_err(stalled("time passes"))?;
    }
    cluster.pass_up_to(30)
}

/// The damage comes before a crash of all, before an engine leaves, while it is away, or during its resync.
pub fn each_replica(cluster: &Cluster) -> Checked {
    let holders = begin(cluster, &[1, 1, 1, 2])?;
    if cluster.one_in(2) {
        // Heaps have pages only after a checkpoint.
        cluster.stop(cluster.pick(&holders))?;
        cluster.check_recovery()?;
    }
    cluster.pass(IDLE_MS)?;
    let (spots, away, mut done) = (draw_spots(cluster, &holders), holders[0], Vec::new());
    let has_absence = !cluster.one_in(4);
    let moments: Vec<u64> =
        spots.iter().map(|_| if has_absence { cluster.sim.choose(3) } else { 0 }).collect();
    let mut strike = |now: u64, when: &str| {
        let due = spots.iter().zip(&moments).filter(|(_, moment)| **moment == now);
        done.extend(due.filter_map(|(spot, _)| Some(format!("{} {when}", damage(cluster, spot)?))));
    };
    if has_absence {
        strike(0, &format!("before {away} leaves"));
        cluster.stop_or_crash(away)?;
        // A damaged replica may not be able to serve alone. So nothing is written unless it is sound.
        match moments[1..].contains(&0) {
            true => cluster.pass(3000)?,
            false => cluster.write()?,
        }
        strike(1, &format!("while {away} is away"));
        cluster.start(away);
        if moments.contains(&2) {
            enter_resync(cluster, away)?;
            strike(2, &format!("during the resync of {away}"));
        }
    } else {
        strike(0, "before a crash of all");
        cluster.crash_all();
    }
    check_repair(cluster, &holders).map_err(|why| format!("{}: {why}", done.join(", ")))
}

fn check_repair(cluster: &Cluster, holders: &[usize]) -> Checked {
    cluster.check_recovery()?;
    let next = cluster.pick(holders);
    // Only a scrub reads all of a secondary. Without one, the repair may need the engine that has failed.
    if cluster.one_in(2) {
        cluster.scrub()?;
        cluster.await_health()?;
        return cluster
            .check_failover(next)
            .map_err(|why| format!("after a scrub, without engine {next}: {why}"));
    }
    cluster.crash(next);
    cluster.pass(3000)?;
    cluster.check_recovery().map_err(|why| format!("after a restart of engine {next}: {why}"))
}
