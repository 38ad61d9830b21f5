//! One disk lacks acknowledged writes, and a replica that has them runs.

use daos_xstream_sim::Loss;

use super::{begin, metadata::remove_replica, restart_one};
use crate::disks::{Checked, Cluster, cluster::Part};

/// A disk goes back within a term, across terms, or with a secondary away.
pub fn old_disk(cluster: &Cluster) -> Checked {
    let holders = begin(cluster, &[1, 1, 1, 2])?;
    let victim = holders[0];
    // Then it loses writes only as a primary, or only as a secondary.
    if cluster.one_in(2) {
        cluster.write_one_vpool();
    }
    cluster.begin_writes()?;
    // The image can be of a stopped engine, or of one whose partner is away.
    if cluster.one_in(4) {
        cluster.stop_or_crash(cluster.pick(&holders))?;
        cluster.pass_up_to(4000)?;
    }
    let image = cluster.image(victim);
    cluster.start_all()?;
    cluster.await_health()?;
    if cluster.one_in(4) {
        restart_one(cluster, &holders)?;
    }
    if holders.len() > 2 && cluster.one_in(2) {
        cluster.stop_or_crash(holders[2])?;
    }
    cluster.write()?;
    if cluster.one_in(3) {
        cluster.await_floors()?;
    }
    if cluster.one_in(2) {
        cluster.begin_writes()?;
    }
    match cluster.one_in(3) {
        true => cluster.crash_all(),
        false => cluster.stop_or_crash(victim)?,
    }
    cluster.put_back(&image, cluster.pick(&[Part::Whole, Part::Pools]));
    cluster.pass(cluster.pick(&[0, 0, 3000]))?;
    cluster.check_recovery()?;
    cluster.check_equal_replicas()?;
    cluster.await_event("WentBack", victim)?;
    if cluster.one_in(4) {
        cluster.check_failover(holders[1])?;
    }
    cluster.check_no_false_alarm(&[])
}

/// A disk ignores flushes, and loses power. Each file keeps all, none or some sectors of what was written since.
pub fn lying_disk(cluster: &Cluster) -> Checked {
    let holders = begin(cluster, &[1, 1, 1, 2])?;
    let (victim, disk) = (holders[0], cluster.node(holders[0]).disk());
    cluster.note(format_args!("the disk of engine {victim} lies"));
    cluster.engines.suspects[victim].set(true);
    disk.set_lies(true);
    cluster.write()?;
    match cluster.sim.choose(4) {
        0 => cluster.await_floors()?,
        1 => restart_one(cluster, &holders[1..])?,
        _ => cluster.begin_writes()?,
    }
    cluster.kill(victim, Loss::Power);
    disk.set_lies(false);
    if cluster.one_in(3) {
        cluster.crash_all();
    }
    cluster.pass(cluster.pick(&[0, 0, 3000]))?;
    cluster.start_all()?;
    // A torn replica of the metadata is a damaged one, which an administrator removes.
    if cluster.await_start(victim)?.is_err_and(|refusal| refusal.contains("system/")) {
        remove_replica(cluster, victim)?;
    }
    cluster.check_recovery()?;
    // The event orders a scrub. If the log has lost nothing, only the regular scrub finds old blocks.
    match cluster.has_event("WentBack", victim)? {
        true => cluster.pass(4000)?,
        false => cluster.scrub()?,
    }
    cluster.await_health()?;
    cluster.check_failover(holders[1])?;
    cluster.check_no_false_alarm(&["Unread"])
}
