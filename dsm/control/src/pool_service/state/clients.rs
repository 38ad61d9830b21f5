//! The clients of a pool's handles.

use std::collections::BTreeSet;

use daos_dsm::rpc::clients::{ClientId, ClientName};
use uuid::Uuid;

use super::{OpenHandle, Tables};
use crate::records::PoolHandleRecord;

/// An error names so many clients.
const NAMED_MAX: usize = 3;

impl PoolHandleRecord {
    /// The client that has this record's handle.
    pub fn client_name(&self, handle: Uuid) -> ClientName {
        let uid = self.identity.uid;
        let id = match &self.client {
            Some(described) => ClientId::of(uid, &described.number.to_le_bytes()),
            None => ClientId::of(uid, handle.as_bytes()),
        };
        ClientName { id, uid, process: self.client.as_ref().map(|described| described.process.clone()) }
    }

    /// Whether a selector selects its client. Only one that names a client costs a hash.
    pub fn is_selected(&self, handle: Uuid, selector: &daos_dsm::rpc::clients::Selector) -> bool {
        let process = self.client.as_ref().map(|described| &described.process);
        selector.selects_process(self.identity.uid, process)
            && selector.client.is_none_or(|id| id == self.client_name(handle).id)
    }
}

impl Tables {
    /// The client of a pool handle or a container handle, which may be half closed.
    pub fn client_of(&self, handle: Uuid) -> Option<ClientName> {
        let state = self.container_of.get(&handle).and_then(|container| self.containers.get(container));
        let pool_handle =
            state.and_then(|state| state.handles.get(&handle)).map_or(handle, |open| open.pool_handle);
        Some(self.handles.get(&pool_handle)?.client_name(pool_handle))
    }

    /// A sentence for an error: who has these handles.
    pub fn clients_named<'a>(&self, handles: impl IntoIterator<Item = &'a OpenHandle>) -> String {
        let mut clients = BTreeSet::new();
        for client in handles.into_iter().filter_map(|open| self.client_of(open.pool_handle)) {
            if clients.len() == NAMED_MAX && !clients.contains(&client) {
                return format!("In the way: {}, and more; dmg client list shows them", listed(&clients));
            }
            clients.insert(client);
        }
        format!("In the way: {}", listed(&clients))
    }
}

fn listed(clients: &BTreeSet<ClientName>) -> String {
    Vec::from_iter(clients.iter().map(ToString::to_string)).join(", ")
}
