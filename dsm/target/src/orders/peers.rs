//! The way to a target, from the services or from another target.

use std::collections::BTreeMap;

use daos_dsm::rpc::{
    engine::OrderNumber,
    object::TransactPart,
    target::{Answer, Order, TransactShare},
};
use daos_dsm_base::refusal::Refusal;
use daos_xstream::{Bug, CoreId, Env, Mailbox, rpc::Status, submit_to};
use uuid::Uuid;

use crate::Host;

/// The targets of this engine.
#[derive(Clone)]
pub struct Peers<E> {
    env: E,
}

impl<E: Env> Peers<E> {
    /// Those that `env` reaches.
    pub fn new(env: &E) -> Self {
        Self { env: env.clone() }
    }

    /// Whether this bug was planted.
    pub fn planted(&self, bug: Bug) -> bool {
        self.env.planted(bug)
    }

    /// The world of this xstream.
    pub fn env(&self) -> &E {
        &self.env
    }

    /// How many there are.
    pub fn count(&self) -> u32 {
        self.env.mailbox().cores()
    }

    /// The shares of a transaction, by target.
    pub fn shares_of(
        &self,
        parts: &[TransactPart<'_>],
        transaction: Uuid,
        (pool, container): (Uuid, Uuid),
        is_there: impl Fn(u32) -> bool,
    ) -> Result<BTreeMap<u32, TransactShare>, Refusal> {
        let mut shares = BTreeMap::new();
        for part in parts {
            if !is_there(part.target) {
                return Err(Refusal::new(Status::BAD_TARGET, "a part is for a target that is not there"));
            }
            let empty = || TransactShare { transaction, pool, container, parts: Vec::new() };
            shares.entry(part.target).or_insert_with(empty).parts.extend_from_slice(part.bytes);
        }
        Ok(shares)
    }

    /// Gives an order to one target, and returns its answer. An order is carried out also if nobody waits for it any more.
    pub(crate) async fn ask(&self, index: u32, order: Order) -> Result<Answer, Refusal> {
        let answer = submit_to(&self.env, CoreId(index), move |env: &E| {
            let env = env.clone();
            async move { Host::of(&env).await.obey(order).await }
        });
        answer.await?
    }

    /// The same for one vpool that speaks to another, as if that were on another engine.
    pub(crate) async fn ask_as_peer(&self, index: u32, order: Order) -> Result<Answer, Refusal> {
        let answer = submit_to(&self.env, CoreId(index), move |env: &E| {
            let env = env.clone();
            async move { Host::of(&env).await.target().obey_peer(order).await }
        });
        answer.await?
    }

    /// The same for the services of a lone engine.
    pub async fn ask_alone(&self, index: u32, order: Order) -> Result<Answer, Refusal> {
        let answer = submit_to(&self.env, CoreId(index), move |env: &E| {
            let env = env.clone();
            async move { Host::of(&env).await.orders().order(order).await }
        });
        answer.await?
    }

    /// The same for a leader of the services, who may have been followed by another one.
    pub async fn ask_led(&self, index: u32, number: OrderNumber, order: Order) -> Result<Answer, Refusal> {
        let answer = submit_to(&self.env, CoreId(index), move |env: &E| {
            let env = env.clone();
            async move { Host::of(&env).await.orders().leader_order(number, order).await }
        });
        answer.await?
    }
}
