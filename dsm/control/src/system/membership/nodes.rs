//! The leader passes an administrator's requests about hardware on to the engine that has it.

use std::rc::Rc;

use daos_dsm::{
    pool_map::TargetId,
    rpc::{
        node::{NodeReply, NodeRequest},
        target::{Answer, Order},
    },
};
use daos_dsm_base::{engines::over_network, refusal::Refusal};
use daos_xstream::{Address, Env, rpc::Status};

use super::roster::Roster;
use crate::pool_service::PoolService;

/// Asks running engines about their hardware.
pub struct Nodes<E: Env> {
    pub(super) service: Rc<PoolService<E>>,
    pub(super) roster: Rc<Roster<E>>,
}

impl<E: Env> Nodes<E> {
    pub fn new(service: &Rc<PoolService<E>>, roster: &Rc<Roster<E>>) -> Rc<Self> {
        Rc::new(Self { service: service.clone(), roster: roster.clone() })
    }

    /// The reply of the engine of this rank.
    pub async fn ask_node(&self, rank: u32, request: NodeRequest) -> Result<NodeReply, Refusal> {
        self.check_joined(rank)?;
        let peer = match request {
            NodeRequest::TestLink { to } => self.link_end(rank, to)?,
            _ => None,
        };
        let first = self.service.reach.to(vec![TargetId { rank, index: 0 }]);
        match first.ask(Order::Node { request, peer }).await.map(|mut answers| answers.pop()) {
            Ok(Some(Answer::Node(reply))) => Ok(reply),
            Ok(_) => Err(Refusal::new(Status::INTERNAL, format!("engine {rank} has answered another order"))),
            Err(refusal) => Err(refusal),
        }
    }

    /// The address that engine `from` calls to test its link to engine `to`.
    fn link_end(&self, from: u32, to: u32) -> Result<Option<Address>, Refusal> {
        self.check_joined(to)?;
        let engines = self.roster.engines.borrow();
        // The first xstream does not call itself.
        let target = engines.get(&to).and_then(|member| member.join.targets.get(usize::from(from == to)));
        Ok(target.and_then(|addresses| over_network(addresses).into_iter().next()))
    }

    fn check_joined(&self, rank: u32) -> Result<(), Refusal> {
        let status = match self.roster.engines.borrow().get(&rank) {
            Some(member) if member.is_in => return Ok(()),
            None if self.service.reach.is_settled() => Status::NOT_FOUND,
            _ => Status::TRY_AGAIN,
        };
        Err(Refusal::new(status, format!("engine {rank} has not joined the system; see dmg system query")))
    }
}
