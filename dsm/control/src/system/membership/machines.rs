//! The machines of engines. Each engine describes its own after a start, and the leader stores that.
//!
//! # Invariant
//!
//! * The record of a machine stays when its engine is down or removed. Only the next engine of that rank replaces it.

use daos_dsm::rpc::{
    engine::Join,
    machines::{Description, Machine},
    target::Question,
};
use daos_dsm_base::{engines::over_network, refusal::Refusal};
use daos_xstream::{Clock, Env, rpc::Status};

use super::roster::Roster;
use crate::system::several::{Links, RETRY_INTERVAL};

/// Leaders know the question and the record from this level on.
const FEATURE_LEVEL: u32 = 4;

fn machine(join: &Join, description: Option<Description>) -> Machine {
    let mut machine = Machine::default();
    (machine.rank, machine.fault_path) = (join.rank, join.fault_domain.clone());
    (machine.host, machine.version) = description.map(|told| (told.host, told.version)).unzip();
    let address = join.targets.first().and_then(|addresses| over_network(addresses).into_iter().next());
    machine.address = address.map(|address| address.rest().to_owned());
    machine.targets = Some(join.targets.len() as u32);
    machine
}

impl<E: Env> Links<E> {
    /// Returns when a leader has stored this engine's description.
    pub async fn describe_machine(&self, description: Description) {
        let clock = self.env().clock();
        while self.feature_level.get() < FEATURE_LEVEL
            || self.ask(Question::Machine(description.clone())).await.is_err()
        {
            clock.sleep_until(clock.now() + RETRY_INTERVAL).await;
        }
    }
}

impl<E: Env> Roster<E> {
    /// Stores the machine of an engine that is in.
    pub async fn note_machine(&self, rank: u32, description: Description) -> Result<(), Refusal> {
        let found = self.engines.borrow().get(&rank).map(|member| machine(&member.join, Some(description)));
        self.register.note_machine(&found.ok_or(Status::TRY_AGAIN)?)?;
        self.service.leadership.leads_still().await
    }

    /// The machines of the ranks after one, in their order.
    pub fn machines(&self, after: Option<u64>) -> Result<impl Iterator<Item = Machine>, Refusal> {
        let (mut machines, own) = (self.register.machines()?, &self.service.leadership.config);
        for (rank, member) in self.engines.borrow().iter() {
            let description = || own.description.clone().filter(|_| *rank == own.rank);
            machines.entry(*rank).or_insert_with(|| machine(&member.join, description()));
        }
        for rank in self.register.engines()?.keys() {
            if !machines.contains_key(rank)
                && let Some(fault_path) = self.register.fault_domain(*rank)?
            {
                let machine = machines.entry(*rank).or_default();
                (machine.rank, machine.fault_path) = (*rank, fault_path);
            }
        }
        Ok(machines.into_values().filter(move |machine| Some(u64::from(machine.rank)) > after))
    }
}
