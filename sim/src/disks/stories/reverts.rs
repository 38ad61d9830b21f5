//! The disk of a primary is lost while its only copy is away, or is being resynced.

use std::time::Duration;

use daos_dsm::rpc::vpools::VpoolState;

use super::{begin, damage::enter_resync};
use crate::disks::{Checked, Cluster, ensure};

const PATIENCE: Duration = Duration::from_secs(30);

pub fn lost_primary(cluster: &Cluster) -> Checked {
    let holders = begin(cluster, &[1])?;
    let (copy, lost, kept) = (holders[0], holders[1], cluster.writes());
    cluster.stop_or_crash(copy)?;
    for is_last in [false, true].into_iter().skip(cluster.sim.choose(2) as usize) {
        cluster.write()?;
        cluster.start(copy);
        enter_resync(cluster, copy)?;
        if !is_last || cluster.one_in(4) {
            cluster.crash(copy);
        }
    }
    cluster.crash(lost);
    if !cluster.node(copy).is_alive() {
        cluster.start(copy);
    }
    cluster.replace_client();
    cluster.await_engines()?;
    let give_up = || {
        cluster.call("giving the engine up", async move |service| {
            service.members_replace_forced(lost as u32).await.map(drop)
        })
    };
    cluster.within(PATIENCE, give_up)?;
    let mut vpools = cluster.vpools()?;
    vpools.retain(|vpool| vpool.state == VpoolState::Lost);
    if !vpools.is_empty() {
        let count = cluster.revert()?;
        ensure(count == vpools.len(), || format!("{count} of {} lost vpools are back", vpools.len()))?;
        cluster.give_up(kept..cluster.writes(), &vpools);
        cluster.await_fault("DATA REVERTED")?;
    }
    cluster.check_data()
}
