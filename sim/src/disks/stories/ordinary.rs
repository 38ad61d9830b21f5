//! Stories in which nothing may raise an alarm.

use std::time::Duration;

use super::{begin, restart_one};
use crate::disks::{Checked, Cluster, cluster::Part, ensure};

/// How long a start after a crash of all engines may wait for a missing one.
const COLD_START_MAX: Duration = Duration::from_secs(30);

/// Kills, stops and failovers, also during the recovery from the last one.
pub fn failures(cluster: &Cluster) -> Checked {
    let holders = begin(cluster, &[0, 1, 1, 1, 2])?;
    for _ in 0..2 {
        cluster.begin_writes()?;
        let victim = cluster.pick(&holders);
        match cluster.sim.choose(16) {
            0 if holders.len() > 1 => start_without(cluster, victim)?,
            1..5 if holders.len() > 1 => cluster.check_failover(victim)?,
            5..9 => cluster.crash_all(),
            _ => cluster.stop_or_crash(victim)?,
        }
        cluster.start_all()?;
        while cluster.one_in(3) {
            cluster.pass_up_to(3000)?;
            cluster.crash(cluster.ranks()[0]);
            cluster.start_all()?;
        }
        cluster.check_recovery()?;
    }
    cluster.check_equal_replicas()?;
    cluster.check_no_false_alarm(&[])
}

fn start_without(cluster: &Cluster, missing: usize) -> Checked {
    cluster.crash_all();
    let begun = cluster.sim.elapsed();
    cluster.ranks().into_iter().filter(|rank| *rank != missing).for_each(|rank| cluster.start(rank));
    cluster.write()?;
    let took = cluster.sim.elapsed() - begun;
    ensure(took <= COLD_START_MAX, || format!("the start without engine {missing} takes {took:?}"))
}

/// All disks go back to one moment, at which the engines ran or were stopped.
pub fn backup(cluster: &Cluster) -> Checked {
    let holders = begin(cluster, &[0, 1, 1, 2])?;
    cluster.begin_writes()?;
    if cluster.one_in(4) {
        cluster.ranks().into_iter().try_for_each(|rank| cluster.stop(rank))?;
    }
    let images: Vec<_> = cluster.ranks().into_iter().map(|rank| cluster.image(rank)).collect();
    cluster.start_all()?;
    cluster.await_health()?;
    cluster.write()?;
    if cluster.one_in(2) {
        restart_one(cluster, &holders)?;
    }
    cluster.give_up(images[0].writes..cluster.writes(), &cluster.vpools()?);
    cluster.crash_all();
    cluster.replace_client();
    images.iter().for_each(|image| cluster.put_back(image, Part::Whole));
    cluster.engines.suspects.iter().for_each(|is_suspect| is_suspect.set(false));
    cluster.machines.forget_terms();
    cluster.check_recovery()?;
    cluster.check_equal_replicas()?;
    cluster.check_no_false_alarm(&[])
}
