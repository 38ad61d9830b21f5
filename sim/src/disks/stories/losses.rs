//! All replicas that run lack acknowledged writes.

use super::{begin, restart_one};
use crate::disks::{
    Checked, Cluster,
    cluster::{Image, Part, WAIT_MAX},
    ensure,
};

pub(super) fn check_nothing_is_served(cluster: &Cluster) -> Checked {
    let vpools = cluster.vpools()?;
    cluster.await_fault(&format!("DATA WENT BACK: {} vpool", vpools.len()))?;
    // Now and then for longer than any wait for a missing replica.
    cluster.pass(if cluster.one_in(10) { 17_000 } else { 500 })?;
    let vpools = cluster.vpools()?;
    ensure(vpools.iter().all(|vpool| vpool.primary.is_none()), || {
        format!("an old state is served: {vpools:?}")
    })
}

/// Both engines of a pool crash, and one starts from an image.
fn start_only_the_old(cluster: &Cluster, image: &Image, newer: usize) {
    cluster.crash(newer);
    cluster.crash(image.rank);
    cluster.put_back(image, Part::Pools);
    cluster.start(image.rank);
}

/// The newer replica returns while the vpool waits for it: for ever below the floor, and else for a while.
pub fn newer_away(cluster: &Cluster) -> Checked {
    let holders = begin(cluster, &[1])?;
    cluster.begin_writes()?;
    let (image, is_below_floor) = (cluster.image(holders[0]), cluster.one_in(2));
    cluster.write()?;
    if is_below_floor {
        cluster.await_floors()?;
    }
    cluster.begin_writes()?;
    start_only_the_old(cluster, &image, holders[1]);
    match is_below_floor {
        true => check_nothing_is_served(cluster)?,
        false => cluster.pass_up_to(12_000)?,
    }
    cluster.check_recovery()?;
    cluster.check_equal_replicas()?;
    cluster.await_event("WentBack", image.rank)?;
    cluster.check_no_false_alarm(&[])
}

/// The metadata does not know of the loss, and the old replica serves before the newer one returns.
pub fn fork(cluster: &Cluster) -> Checked {
    let holders = begin(cluster, &[1])?;
    cluster.begin_writes()?;
    let (image, newer) = (cluster.image(holders[0]), holders[1]);
    cluster.write()?;
    start_only_the_old(cluster, &image, newer);
    let (parting, files) = (cluster.writes(), cluster.digests(newer));
    cluster.pass(15_000)?;
    // This is over before the first round of floors.
    cluster.within(WAIT_MAX, || {
        let vpools = cluster.vpools()?;
        let goes_on = vpools.iter().all(|vpool| vpool.in_sync == [image.rank as u32]);
        ensure(goes_on, || format!("the wait for engine {newer} does not end: {vpools:?}"))
    })?;
    if !cluster.one_in(4) {
        cluster.write()?;
    }
    cluster.start(newer);
    if cluster.one_in(2) {
        cluster.pass_up_to(1000)?;
        cluster.crash(cluster.ranks()[0]);
        cluster.start_all()?;
    }
    cluster.await_engines()?;
    cluster.await_fault(&format!("DATA FORKED: engine {newer}"))?;
    cluster.pass(2000)?;
    ensure(cluster.digests(newer) == files, || format!("the newer files of engine {newer} have changed"))?;
    let keep = cluster.one_in(2).then_some(newer);
    cluster.accept_loss(keep)?;
    let lost = if keep.is_some() { parting..cluster.writes() } else { image.writes..parting };
    cluster.give_up(lost, &cluster.vpools()?);
    cluster.replace_client();
    cluster.check_recovery()?;
    cluster.check_equal_replicas()?;
    cluster.check_no_false_alarm(&["Forked", "LossAccepted"])
}

/// All replicas, or the only one, go back behind the floor, each to its own moment. The best of them must be kept.
pub fn all_old(cluster: &Cluster) -> Checked {
    let holders = begin(cluster, &[0, 0, 1, 1, 2])?;
    let take = |rank: &usize| cluster.begin_writes().map(|()| cluster.image(*rank));
    let images = holders.iter().map(take).collect::<Checked<Vec<_>>>()?;
    if cluster.one_in(4) {
        restart_one(cluster, &holders)?;
    }
    cluster.write()?;
    match holders[..] {
        [only] if cluster.one_in(2) => cluster.stop(only)?,
        _ => cluster.await_floors()?,
    }
    holders.iter().for_each(|rank| cluster.crash(*rank));
    if cluster.one_in(3) {
        cluster.crash_all();
    }
    // One replica of the metadata may go back too.
    cluster.put_back(&images[0], cluster.pick(&[Part::Whole, Part::Pools]));
    images[1..].iter().for_each(|image| cluster.put_back(image, Part::Pools));
    cluster.start_all()?;
    holders.iter().try_for_each(|rank| cluster.await_event("WentBack", *rank))?;
    check_nothing_is_served(cluster)?;
    cluster.accept_loss(None)?;
    cluster.give_up(images[images.len() - 1].writes..cluster.writes(), &cluster.vpools()?);
    cluster.replace_client();
    cluster.check_recovery()?;
    cluster.check_equal_replicas()?;
    cluster.check_no_false_alarm(&["LossAccepted"])
}
