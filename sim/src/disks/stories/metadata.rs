//! Replicas of the metadata go back. These systems have no pool.

use std::time::Duration;

use daos_xstream::{Env, Media};

use crate::disks::{
    Checked, Cluster,
    cluster::{Part, VOTERS},
    ensure, stalled,
};

/// A commit that takes longer has waited for an election.
const COMMIT_MAX: Duration = Duration::from_millis(300);
/// More entries than a Raft log keeps.
const BEYOND_THE_LOG: u64 = 1100;

/// The leader, then the other voters.
fn roles(cluster: &Cluster) -> Checked<[usize; VOTERS]> {
    let leader =
        cluster.call("listing the engines", async |service| service.members().await)?.leader as usize;
    Ok(cluster.pick(&[[0, 1, 2], [0, 2, 1]]).map(|step| (leader + step) % VOTERS))
}

fn begin(cluster: &Cluster) -> Checked<[usize; VOTERS]> {
    cluster.boot()?;
    change(cluster)?;
    let mut voters = roles(cluster)?;
    voters.rotate_left(cluster.pick(&[0, 1, 2]));
    Ok(voters)
}

fn change(cluster: &Cluster) -> Checked {
    cluster.change_metadata(2 + cluster.sim.choose(4))
}

/// What an administrator does about a forked or damaged replica. The engine is down afterwards.
pub fn remove_replica(cluster: &Cluster, rank: usize) -> Checked {
    cluster.note(format_args!("system/ of engine {rank} is removed"));
    cluster.node(rank).restart();
    let removed = cluster.sim.block_on(cluster.node(rank), async |env| env.media().remove("system").await);
    cluster.crash(rank);
    removed.map_err(stalled("removing system/"))?.map_err(|error| error.to_string())
}

/// Nothing is lost, and a majority that needs this replica commits without an election.
fn check_caught_up(cluster: &Cluster, rank: usize) -> Checked {
    cluster.await_engines()?;
    cluster.pass(1000)?;
    cluster.check_metadata()?;
    cluster.check_no_fault()?;
    let [_, one, other] = roles(cluster)?;
    cluster.crash(if one == rank { other } else { one });
    let begun = cluster.sim.elapsed();
    cluster.change_metadata(1)?;
    let took = cluster.sim.elapsed() - begun;
    ensure(took < COMMIT_MAX, || format!("a commit that needs engine {rank} takes {took:?}"))
}

/// A follower or the leader goes back while another voter runs.
pub fn old_voter(cluster: &Cluster) -> Checked {
    let [victim, other, _] = begin(cluster)?;
    let image = cluster.image(victim);
    if cluster.one_in(3) {
        cluster.stop_or_crash(cluster.pick(&[victim, other]))?;
        cluster.start_all()?;
        cluster.await_engines()?;
    }
    change(cluster)?;
    // Heartbeats tell the others what it has.
    let is_known = cluster.one_in(2);
    cluster.pass(if is_known { 500 } else { 0 })?;
    cluster.stop_or_crash(victim)?;
    if cluster.one_in(3) {
        change(cluster)?;
    }
    cluster.put_back(&image, Part::Metadata);
    cluster.start_all()?;
    if is_known {
        cluster.await_event("MetadataWentBack", victim)?;
    }
    check_caught_up(cluster, victim)?;
    cluster.check_no_false_alarm(&[])
}

/// Two voters commit. One of them goes back, and starts with the third. The only new log starts late.
pub fn old_majority(cluster: &Cluster) -> Checked {
    let [newest, victim, lagging] = begin(cluster)?;
    let image = cluster.image(victim);
    cluster.crash(lagging);
    change(cluster)?;
    cluster.pass_up_to(500)?;
    cluster.crash_all();
    cluster.put_back(&image, Part::Metadata);
    cluster.start(victim);
    cluster.start(lagging);
    cluster.pass(cluster.sim.choose(6000))?;
    cluster.start(newest);
    cluster.start_all()?;
    check_caught_up(cluster, victim)?;
    cluster.check_no_false_alarm(&[])
}

/// Two voters go back, and go on without the third.
pub fn fork(cluster: &Cluster) -> Checked {
    let [newer, one, other] = begin(cluster)?;
    if cluster.one_in(2) {
        cluster.crash_all();
    }
    let images = [one, other].map(|rank| cluster.image(rank));
    cluster.start_all()?;
    cluster.await_engines()?;
    change(cluster)?;
    cluster.pass(300)?;
    // With these entries it stores that the earlier ones are committed.
    change(cluster)?;
    cluster.pass(300)?;
    cluster.crash_all();
    cluster.replace_client();
    for image in &images {
        cluster.put_back(image, Part::Metadata);
        cluster.start(image.rank);
    }
    cluster.await_engines()?;
    cluster.change_metadata(if cluster.one_in(8) { BEYOND_THE_LOG } else { 1 + cluster.sim.choose(30) })?;
    cluster.start_all()?;
    cluster.await_fault(&format!("replica of engine {newer}"))?;
    cluster.await_event("MetadataForked", newer)?;
    remove_replica(cluster, newer)?;
    cluster.start(newer);
    check_caught_up(cluster, newer)?;
    cluster.check_no_false_alarm(&["MetadataForked"])
}
