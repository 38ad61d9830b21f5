//! All engines stop in order, one after the other. Then the last one with a replica goes back, or stays away.

use std::time::Duration;

use daos_dsm_base::replication::floor::PATIENCE;

use super::{begin, losses::check_nothing_is_served};
use crate::disks::{
    Checked, Cluster,
    cluster::{Image, Part},
    ensure,
};

/// Takes an image of the last of the `holders` in `order`, writes on, and lets the pool come to rest.
fn write_beyond_image(cluster: &Cluster, holders: &[usize], order: &[usize]) -> Checked<Image> {
    cluster.begin_writes()?;
    let image = cluster.image(*order.iter().rfind(|rank| holders.contains(rank)).expect("there are holders"));
    cluster.write()?;
    cluster.await_floors()?;
    Ok(image)
}

/// The secondaries were dropped when they stopped, and have missed no write.
pub fn old_disk(cluster: &Cluster) -> Checked {
    let (holders, order) = (begin(cluster, &[1, 1, 2])?, cluster.ranks());
    let image = write_beyond_image(cluster, &holders, &order)?;
    for rank in order {
        cluster.stop(rank)?;
        cluster.pass_up_to(3000)?;
    }
    cluster.put_back(&image, cluster.pick(&[Part::Whole, Part::Pools]));
    cluster.check_recovery()?;
    cluster.check_equal_replicas()?;
    cluster.await_event("WentBack", image.rank)?;
    cluster.check_no_false_alarm(&[])
}

/// The same if that engine does not start again. Its vpools must not wait for the repair delay.
pub fn last_stays_away(cluster: &Cluster) -> Checked {
    let (holders, order) = (begin(cluster, &[1, 1, 2])?, cluster.ranks());
    let away = write_beyond_image(cluster, &holders, &order)?.rank;
    for rank in &order {
        cluster.stop(*rank)?;
        cluster.pass_up_to(3000)?;
    }
    order.iter().filter(|rank| **rank != away).for_each(|rank| cluster.start(*rank));
    cluster.within(PATIENCE + Duration::from_secs(20), || {
        let vpools = cluster.vpools()?;
        ensure(vpools.iter().all(|vpool| vpool.primary.is_some()), || {
            format!("a vpool is not served: {vpools:?}")
        })
    })?;
    cluster.check_data()?;
    cluster.write()?;
    cluster.check_recovery()?;
    cluster.check_equal_replicas()?;
    cluster.check_no_false_alarm(&[])
}

/// A write is acknowledged after the secondary has stopped. That one must not take over.
pub fn missed_write(cluster: &Cluster) -> Checked {
    let (holders, mut order) = (begin(cluster, &[1])?, cluster.ranks());
    order.sort_by_key(|rank| *rank != holders[0]);
    let image = write_beyond_image(cluster, &holders, &order)?;
    cluster.stop(order[0])?;
    cluster.write()?;
    order[1..].iter().try_for_each(|rank| cluster.stop(*rank))?;
    cluster.put_back(&image, Part::Pools);
    cluster.start_all()?;
    cluster.await_event("WentBack", image.rank)?;
    check_nothing_is_served(cluster)
}
