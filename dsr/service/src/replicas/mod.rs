//! The redundancy of pools that have their own: where the replicas of each vpool lie, and which of them serves.
//!
//! All of it is pure. [`states`] says how a row may change. The placer compares a pool with what it should be, and proposes such
//! changes: failover, return, repair, drain, rebalance and a rolling restart are all that. The reasons are in `docs/dev/decisions/vpools.md`.

use std::rc::Rc;

use daos_dsm_service::{
    Replication,
    table::{Event, Policy, Row, Step, View},
};
use daos_xstream::{Copier, Env, rpc::Endpoint};

use crate::copies::Vpools;

mod balance;
mod placer;
mod places;
mod primaries;
mod repair;
mod states;
#[cfg(test)]
mod tests;

use placer::Placer;

/// Has an xstream keep replicas of vpools. To be called before the services start, and what is returned is to be given all changes
/// of the xstream's media.
pub fn start<E: Env>(endpoint: &Endpoint<E>, rank: u32) -> Rc<dyn Copier> {
    let vpools = Vpools::start(endpoint, rank);
    endpoint
        .env()
        .locals()
        .insert(Rc::new(Replication { replicas: vpools.clone(), policy: Rc::new(Scattering) }));
    vpools
}

/// Scatters the replicas of each engine over several others.
struct Scattering;

impl Policy for Scattering {
    fn apply(&self, row: &Row, event: &Event) -> Option<Row> {
        states::apply(row, event)
    }

    fn plan(&self, view: View) -> Vec<(u32, Step)> {
        let mut placer = Placer::new(view);
        placer.fail_over();
        placer.repair();
        placer.balance_replicas();
        placer.shed();
        placer.begin_resyncs();
        placer.hand_over();
        placer.into_steps()
    }

    fn place(&self, view: View) -> Option<Vec<Vec<(u32, u32)>>> {
        Placer::new(view).place_new()
    }
}
