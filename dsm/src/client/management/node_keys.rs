//! The keys of nodes.

use daos_xstream::Env;

use super::Service;
use crate::{
    client::DsmError,
    rpc::{
        management, module,
        node_keys::{NodeAdd, NodeEntry, NodeLimits, NodeRevoke},
    },
};

impl<E: Env> Service<E> {
    /// Notes that a node is given a key. Returns its [subject](crate::access::NODE_SUBJECTS).
    pub async fn node_add(&self, name: &str, limits: NodeLimits, expires: u64) -> Result<u32, DsmError> {
        let request = NodeAdd { identity: self.identity(), name: name.to_owned(), limits, expires };
        self.change(module::MANAGEMENT, management::NODE_ADD, &request).await
    }

    /// The nodes that were given keys, in the order of their first ones.
    pub async fn nodes_with_keys(&self) -> Result<Vec<NodeEntry>, DsmError> {
        self.pages(management::NODE_LIST, |known: &[NodeEntry]| known.last().map(|node| node.keys.uid.into()))
            .await
    }

    /// Has no engine admit what the node's keys vouch for. Returns when that is so.
    pub async fn node_revoke(&self, name: &str) -> Result<(), DsmError> {
        let request = NodeRevoke { identity: self.identity(), name: name.to_owned() };
        self.change(module::MANAGEMENT, management::NODE_REVOKE, &request).await
    }
}
