//! The keys of nodes, with which their [agents](crate::agent) make keys for users. All calls are for administrators.

use std::time::Duration;

use daos_dsm::{
    client::DsmError,
    rpc::node_keys::{NodeEntry, NodeLimits},
};
use daos_xstream::{
    Env,
    rpc::{
        Status,
        system::{NODE_KEY, NodeKeyRequest},
    },
};

use crate::{Client, DaosError};

const TIMEOUT: Duration = Duration::from_secs(10);

impl<E: Env> Client<E> {
    /// Makes a key for a node, as a line of text. It is good until `expires`: seconds since 1970, or 0 for ever.
    ///
    /// Only root and the engine's user can do that, on an engine's machine. Earlier keys of the node stay good.
    pub async fn node_add(&self, name: &str, limits: NodeLimits, expires: u64) -> Result<String, DaosError> {
        let subject = self.service.node_add(name, limits, expires).await?;
        let request = NodeKeyRequest {
            subject,
            expires,
            uids: limits.uids,
            gids: limits.gids,
            root_as: limits.root_as,
        };
        let request = postcard::to_vec(&request).expect("it is plain data");
        let key =
            self.local_system_call(NODE_KEY, &request, TIMEOUT).await.map_err(|error| {
                match Status(error.status()) {
                    status @ Status::NO_SUCH_PROCEDURE => {
                        let message = "this engine gives no keys to nodes: it has no secret_file";
                        DsmError::Refused { status, message: message.to_owned() }.into()
                    }
                    _ => error,
                }
            })?;
        Ok(String::from_utf8_lossy(&key).into_owned())
    }

    /// The nodes that were given keys.
    pub async fn nodes_with_keys(&self) -> Result<Vec<NodeEntry>, DaosError> {
        Ok(self.service.nodes_with_keys().await?)
    }

    /// Revokes all keys that a node has. Returns when every engine knows. The node's connections end within two seconds.
    pub async fn node_revoke(&self, name: &str) -> Result<(), DaosError> {
        Ok(self.service.node_revoke(name).await?)
    }
}
