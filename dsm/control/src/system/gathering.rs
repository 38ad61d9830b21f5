//! Figures of all targets: an engine sums its own, and the leader those of the [relays](daos_dsm_base::engines::gathering).

use daos_dsm::{
    pool_map::TargetId,
    rpc::{
        gather::{Gather, Gathered, Inquiry, Stop},
        target::{Answer, Order},
    },
};
use daos_dsm_base::engines::{Engines, gathering::patience};
use daos_xstream::{Address, Clock, Env, both, join_all, timeout};

use super::membership::{Member, Roster};
use crate::pool_service::Reach;

/// The sum of the answers of this engine's targets. One that is slow is left out.
async fn gather_here<E: Env>(
    env: &E,
    rank: u32,
    inquiry: &Inquiry,
    peer: Option<(u32, Address)>,
) -> Gathered {
    let (reach, clock) = (Reach::new(env, rank, None), env.clock());
    let ask = async |id: &TargetId| {
        let (target, order) = (reach.to(vec![*id]), Order::Inquire(inquiry.clone(), peer.clone()));
        match timeout(clock, clock.now() + patience(inquiry), target.ask(order)).await.ok()?.ok()?.pop()? {
            Answer::Gathered(gathered) => Some(*gathered),
            _ => None,
        }
    };
    let ids = reach.own().ids;
    // The first xstream speaks for the hardware.
    let asked = ids.iter().filter(|id| id.index == 0 || *inquiry != Inquiry::Speeds);
    Gathered::of_all(join_all(asked.map(ask)).await.into_iter().flatten())
}

/// Answers [`GATHER`](daos_dsm::rpc::engine::procedure::GATHER) in engine `rank`.
pub async fn answer<E: Env>(env: &E, engines: &Engines<E>, rank: u32, request: &Gather) -> Gathered {
    let here = gather_here(env, rank, &request.inquiry, request.peer.clone());
    let (own, others) = both(here, engines.gather_as_relay(request)).await;
    Gathered::of_all(others.into_iter().chain([own]))
}

impl Member {
    /// The way to this engine.
    pub fn stop(&self) -> Stop {
        let addresses = self.join.targets.first().cloned().unwrap_or_default();
        Stop { rank: self.join.rank, addresses, peer: None }
    }
}

impl<E: Env> Roster<E> {
    /// The sum of the answers of some engines, of which this may be one.
    pub async fn gather(&self, inquiry: &Inquiry, mut stops: Vec<Stop>) -> Gathered {
        let service = self.service();
        let rank = service.leadership.config.rank;
        let own = stops.iter().position(|stop| stop.rank == rank).map(|place| stops.remove(place));
        let here = async { Some(gather_here(&service.env, rank, inquiry, own?.peer).await) };
        let there = async { Some(service.reach.others()?.gather(inquiry, &stops).await) };
        let (here, there) = both(here, there).await;
        Gathered::of_all([here, there].into_iter().flatten())
    }
}
