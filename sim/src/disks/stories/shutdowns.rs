//! All engines stop in order, one after the other. Then the disk of the last one with a replica goes back.

use super::{begin, losses::check_nothing_is_served};
use crate::disks::{
    Checked, Cluster,
    cluster::{Image, Part},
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
