//! The space that an engine offers to pools follows its drives, which grow and leave while it serves.
//!
//! # Invariants
//!
//! * An offer falls before a drive begins to leave, and only if the engine's pools fit. So nobody is promised the room meanwhile.
//! * A report of another offer may be late. It only has the leader ask, and one question or change is under way for an engine.

use std::{cell::RefCell, collections::BTreeSet, rc::Rc};

use daos_dsm::rpc::{
    engine::Join,
    node::{NodeReply, NodeRequest, Reshape},
};
use daos_dsm_base::refusal::Refusal;
use daos_types::show_size;
use daos_xstream::{Class, Defect, Env, Spawn, race, rpc::Status};
use uuid::Uuid;

use super::accounts::Accounts;
use crate::{
    pool_service::PoolService,
    system::{
        membership::{Nodes, Roster},
        register::Register,
    },
};

/// Canary: a late report of an engine raises the offer that was lowered.
pub const LATE_OFFER: Defect = Defect::Named("late-offer");

/// The right to change the offer of one incarnation of an engine.
struct OfferChange<E: Env> {
    offers: Rc<Offers<E>>,
    rank: u32,
    life: Option<Uuid>,
}

impl<E: Env> OfferChange<E> {
    fn begin(offers: &Rc<Offers<E>>, rank: u32) -> Result<Self, Refusal> {
        match offers.changing.borrow_mut().insert(rank) {
            true => Ok(Self { offers: offers.clone(), rank, life: offers.roster.life_of(rank) }),
            false => {
                Err(Refusal::new(Status::TRY_AGAIN, format!("the drives of engine {rank} are being changed")))
            }
        }
    }

    async fn ask(&self, request: NodeRequest) -> Result<u64, Refusal> {
        match self.offers.nodes.ask_node(self.rank, request).await? {
            NodeReply::Offer(bytes @ 1..) => Ok(bytes),
            _ => Err(Refusal::new(Status::INTERNAL, format!("engine {} has named no offer", self.rank))),
        }
    }

    fn set(&self, bytes: u64) -> Result<(), Refusal> {
        let mut engines = self.offers.roster.engines.borrow_mut();
        let member =
            engines.get_mut(&self.rank).filter(|member| member.is_in && Some(member.join.life) == self.life);
        let member = member
            .ok_or_else(|| Refusal::new(Status::TRY_AGAIN, "the engine has stopped, or started again"))?;
        self.offers.register.note_offer(self.rank, bytes).map(|()| member.join.bytes = bytes)
    }

    /// Takes what the engine offers now. If that fails, its next report has it asked again.
    async fn refresh(self) {
        let _ = self.ask(NodeRequest::Offer).await.and_then(|bytes| self.set(bytes));
    }
}

impl<E: Env> Drop for OfferChange<E> {
    fn drop(&mut self) {
        self.offers.changing.borrow_mut().remove(&self.rank);
    }
}

/// Keeps the offers of engines up to date.
pub struct Offers<E: Env> {
    service: Rc<PoolService<E>>,
    register: Rc<Register<E>>,
    roster: Rc<Roster<E>>,
    nodes: Rc<Nodes<E>>,
    accounts: Rc<Accounts<E>>,
    /// The engines whose offer is being changed.
    changing: RefCell<BTreeSet<u32>>,
}

impl<E: Env> Offers<E> {
    pub fn new(
        service: &Rc<PoolService<E>>,
        register: &Rc<Register<E>>,
        roster: &Rc<Roster<E>>,
        nodes: &Rc<Nodes<E>>,
        accounts: &Rc<Accounts<E>>,
    ) -> Rc<Self> {
        Rc::new(Self {
            service: service.clone(),
            register: register.clone(),
            roster: roster.clone(),
            nodes: nodes.clone(),
            accounts: accounts.clone(),
            changing: RefCell::default(),
        })
    }

    /// Whether the offer of some engine is being changed.
    pub fn is_changing(&self) -> bool {
        !self.changing.borrow().is_empty()
    }

    /// Whether the offer of an engine can fall within one incarnation.
    pub fn may_offer_less(&self, join: &Join) -> bool {
        join.drive_faults.is_some() && !self.service.env.has_defect(LATE_OFFER)
    }

    pub fn refresh_offer_soon(self: &Rc<Self>, rank: u32) {
        let offers = self.clone();
        self.service.env.scheduler().spawn(Class::Service, "ask for an offer", async move {
            if let Ok(change) = OfferChange::begin(&offers, rank) {
                let _ = race(offers.service.leadership.over(), change.refresh()).await;
            }
        });
    }

    /// Passes an administrator's request on to an engine, and has the accounts follow.
    pub async fn node_request(
        self: &Rc<Self>,
        rank: u32,
        request: NodeRequest,
    ) -> Result<NodeReply, Refusal> {
        let NodeRequest::Reshape(reshape @ (Reshape::Grow(_) | Reshape::Remove(_) | Reshape::Keep(_))) =
            request
        else {
            return self.nodes.ask_node(rank, request).await;
        };
        // A former leader must not have a drive grow or leave.
        self.service.leadership.leads_still().await?;
        let change = OfferChange::begin(self, rank)?;
        if let Reshape::Remove(drive) = reshape {
            let bytes = change.ask(NodeRequest::Reshape(Reshape::CheckRemoval(drive))).await?;
            self.check_pools_fit(rank, bytes)?;
            change.set(bytes)?;
        }
        let reply = self.nodes.ask_node(rank, request).await?;
        change.refresh().await;
        Ok(reply)
    }

    fn check_pools_fit(&self, rank: u32, bytes: u64) -> Result<(), Refusal> {
        let taken = self.accounts.bytes_taken().get(&rank).copied().unwrap_or_default();
        if bytes >= taken.min(self.accounts.bytes_offered(rank)?) {
            return Ok(());
        }
        let text = format!(
            "pools have {} of engine {rank}, and its other drives offer {}; add a drive first with dmg storage add, or destroy a pool",
            show_size(taken),
            show_size(bytes)
        );
        Err(Refusal::new(Status::NO_SPACE, text))
    }
}
