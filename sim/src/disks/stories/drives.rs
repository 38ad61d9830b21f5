//! One of the two drives of an engine goes back, or only looks so.

use daos_drives::{CLUSTER_BYTES, Label, Manager, Roles, State, simulated::SimDrive};
use daos_xstream::BLOCK_BYTES;
use daos_xstream_sim::SimEnv;
use uuid::Uuid;

use super::restart_one;
use crate::{
    disks::{Checked, Cluster, ensure, stalled},
    machines::Owner,
};

const DRIVE_BYTES: u64 = 1 << 30;
/// The clusters at which such a drive has the two areas of its file table.
const TABLE_AREAS: [u64; 2] = [1, 5];
/// An image of the last two seconds before a crash passes for its drive.
const PULSE_MS: u64 = 2100;

/// Returns the engine with the drives, its partner, and one of the drives.
fn begin(cluster: &Cluster) -> Checked<(usize, usize, usize)> {
    let holders = &cluster.ranks()[..2];
    let storage = cluster.engines.config(holders[0]).storage;
    let drive =
        |number| SimDrive::new(&Label::new("sim", storage, Uuid::from_u128(number), Roles::ALL, DRIVE_BYTES));
    cluster.engines.drives[holders[0]].replace(vec![drive(1), drive(2)]);
    cluster.engines.drives[holders[0]]
        .borrow()
        .iter()
        .for_each(|drive| drive.state().lacks_fua = holders[0].is_multiple_of(2));
    cluster.begin_with_pool(holders, Some(1))?;
    Ok((holders[0], holders[1], cluster.pick(&[0, 1])))
}

/// Exactly these drives must be faulty for having gone back.
fn check_old_drives(cluster: &Cluster, rank: usize, wanted: &[usize]) -> Checked {
    let ask = async |env: SimEnv| Manager::call(&env, async |manager| Ok(manager.reports().await)).await;
    let reports = cluster.sim.block_on(cluster.node(rank), ask).map_err(stalled("listing the drives"))?;
    let mut reports = reports.map_err(|error| error.to_string())?;
    reports.sort_by_key(|report| report.label.drive);
    let is_old =
        |drive: &usize| matches!(&reports[*drive].state, State::Faulty(why) if why.contains("gone back"));
    let found: Vec<usize> = (0..reports.len()).filter(is_old).collect();
    ensure(found == wanted, || format!("drives {found:?} count as gone back, instead of {wanted:?}"))
}

/// A drive is replaced by an image of itself, from this run of its engine or an earlier one.
pub fn old_drive(cluster: &Cluster) -> Checked {
    let (victim, partner, drive) = begin(cluster)?;
    cluster.begin_writes()?;
    let image = cluster.engines.drives(victim)[drive].image();
    if cluster.one_in(4) {
        restart_one(cluster, &[victim, partner])?;
    }
    cluster.write()?;
    if cluster.one_in(3) {
        cluster.stop(victim)?;
    } else {
        cluster.pass(PULSE_MS)?;
        cluster.begin_writes()?;
        cluster.crash(victim);
    }
    if cluster.one_in(3) {
        cluster.crash_all();
    }
    cluster.note(format_args!("drive {drive} of engine {victim} goes back"));
    cluster.engines.drives[victim].borrow_mut()[drive] = image;
    cluster.engines.suspects[victim].set(true);
    cluster.check_recovery()?;
    check_old_drives(cluster, victim, &[drive])?;
    cluster.check_failover(partner)?;
    cluster.check_no_false_alarm(&["Unread"])
}

/// A drive was out for a while, or its file table is damaged.
pub fn sound_drive(cluster: &Cluster) -> Checked {
    let (victim, _, drive) = begin(cluster)?;
    let (drive, is_out) = (cluster.engines.drives(victim).remove(drive), cluster.one_in(2));
    cluster.note(format_args!(
        "a drive of engine {victim} {}",
        if is_out { "fails" } else { "will be damaged" }
    ));
    drive.state().has_failed = is_out;
    cluster.write()?;
    cluster.pass(PULSE_MS)?;
    cluster.stop_or_crash(victim)?;
    drive.state().has_failed = false;
    for area in TABLE_AREAS.into_iter().filter(|_| !is_out) {
        drive.state().overwrite(area * CLUSTER_BYTES + 2 * BLOCK_BYTES as u64, &[1; BLOCK_BYTES]);
    }
    cluster.check_recovery()?;
    check_old_drives(cluster, victim, &[])?;
    cluster.check_no_false_alarm(&[])
}
