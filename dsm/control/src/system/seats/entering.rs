//! What the first xstream of an engine does before its services start, or instead.

use std::rc::Rc;

use daos_dsm::rpc::{contacts::Contacts, engine::procedure};
use daos_dsm_base::{engines::Engines, refusal::Refusal};
use daos_dsm_rdb::group::{self, Carrier};
use daos_xstream::{
    Env, Fabric,
    rpc::{Endpoint, RANK_ANY, Status},
};
use uuid::Uuid;

use crate::pool_service::SystemConfig;

/// Asks the listed engines once where the metadata is. The contacts stay empty if the list is right, or nobody answers.
pub async fn find_system<E: Env>(endpoint: &Endpoint<E>, system: &SystemConfig) {
    let engines = Engines::of(endpoint, system.directory(), Some(RANK_ANY));
    let best =
        engines.search().await.into_iter().max_by_key(|answer| (answer.leads, answer.contacts.seats.len()));
    if let Some(answer) = best
        && system.own.is_none()
        && !answer.contacts.seats.iter().all(|seat| system.replicas.contains(&seat.addresses))
    {
        system.contacts.learn(answer.contacts);
    }
}

/// Asks the system for the rank of a storage that has none yet. Waits for a leader as long as `system` needs to find one.
pub async fn enrol<E: Env>(
    endpoint: &Endpoint<E>,
    system: &SystemConfig,
    storage: Uuid,
) -> Result<u32, Refusal> {
    if system.contacts.get().is_none() {
        find_system(endpoint, system).await;
    }
    let addresses = endpoint.env().fabric().addresses();
    let Some(contacts) = system.contacts.seated() else {
        return Engines::of(endpoint, system.directory(), Some(RANK_ANY))
            .ask_leader(procedure::ENROL, &storage)
            .await;
    };
    let own =
        contacts.seats.iter().find(|seat| seat.addresses.iter().any(|address| addresses.contains(address)));
    let engines = Engines::of(endpoint, system.directory(), Some(own.map_or(RANK_ANY, |seat| seat.rank)));
    engines.ask_leader(procedure::ENROL_AT, &(storage, addresses)).await
}

/// The way to the other replicas.
pub(super) fn carrier<E: Env>(endpoint: &Endpoint<E>, system: &SystemConfig) -> Rc<Carrier<E>> {
    let carrier = Carrier::with_contacts(endpoint, system.contacts.clone());
    // Later the list may have changed. It is still the best guess for founders that metadata from a backup names.
    if system.own.is_some()
        && system.contacts.seated().is_none_or(|known| known.founders as usize == system.replicas.len())
    {
        (1..)
            .zip(&system.replicas)
            .for_each(|(replica, addresses)| carrier.set_addresses(replica, addresses.clone()));
    }
    carrier
}

/// Has this engine go on with its copy of the metadata, because most of the others are lost for good. To be called instead of
/// [`start`](crate::start). Returns with which term and change the copy ends.
pub async fn take_over<E: Env>(endpoint: &Endpoint<E>, system: &SystemConfig) -> Result<(u64, u64), Refusal> {
    let Some(contacts) = system
        .contacts
        .seated()
        .or_else(|| system.own.map(|_| Contacts::of_founders(&system.replicas).into()))
    else {
        let text = "this engine has no copy of the metadata: mgmt_svc_replicas does not name it";
        return Err(Refusal::new(Status::NOT_FOUND, text));
    };
    group::take_over(endpoint.env(), &contacts, &carrier(endpoint, system)).await
}
