//! Management requests: the check of the caller, and the group of procedures that answers.
//!
//! Each procedure checks its own caller. `testdata/management-callers.txt` says who may call which, and a test makes each call.
//!
//! | Group | Hands its work to |
//! |---|---|
//! | `pools` | the provisioner, and `replication` for lost vpools |
//! | `engines` | `membership`, `seats`, `space` and `time` |
//! | `users` | the keys, and the pool service |
//! | `clients` | the pool service |
//! | `reports` | the other files here, which read all parts |
//!
//! `survey` counts the same findings for metrics.

mod caches;
mod clients;
mod engines;
mod fault_domains;
mod findings;
mod members;
mod pools;
mod reports;
mod survey;
mod top;
mod users;
mod vpools;

pub use members::SystemUsage;
pub use survey::{FindingKind, Survey};
pub(super) use top::TopRounds;

use daos_dsm::{access::Identity, rpc::control::PoolEntry};
use daos_dsm_base::refusal::Refusal;
use daos_xstream::{Env, rpc::Status};

use super::System;
use crate::pool_service::{Ask, state::PoolState};

impl<E: Env> System<E> {
    pub(super) async fn management(&self, ask: &Ask<E>) -> Result<Vec<u8>, Refusal> {
        let answer = self.manage(ask).await?;
        // An administrator may take away a disk because the copy is whole, or take a pool for destroyed.
        self.service.leadership.leads_still().await?;
        Ok(answer)
    }

    async fn manage(&self, ask: &Ask<E>) -> Result<Vec<u8>, Refusal> {
        if let Some(reply) = self.manage_reports(ask).await? {
            return Ok(reply);
        }
        if let Some(reply) = self.manage_pools(ask).await? {
            return Ok(reply);
        }
        if let Some(reply) = self.manage_engines(ask).await? {
            return Ok(reply);
        }
        if let Some(reply) = Box::pin(self.manage_clients(ask)).await? {
            return Ok(reply);
        }
        self.manage_users(ask).await?.ok_or_else(|| Status::NO_SUCH_PROCEDURE.into())
    }

    /// Refuses a caller whose key is from an agent. `limit` says what such a key does not do.
    fn check_own_key(&self, ask: &Ask<E>, limit: &str) -> Result<(), Refusal> {
        let text = format!("a key from an agent {limit}; do it on an engine's machine");
        if ask.responder.is_from_agent() { Err(Refusal::new(Status::NOT_PERMITTED, text)) } else { Ok(()) }
    }

    /// The caller's identity. Refuses all but administrators.
    fn administrator(&self, ask: &Ask<E>, stated: Identity) -> Result<Identity, Refusal> {
        let identity = self.service.leadership.identity(&ask.responder, stated)?;
        match &self.service.leadership.config.administrators {
            Some(users) if !users.contains(&identity.uid) => {
                let users: Vec<_> = users.iter().map(u32::to_string).collect();
                let message = format!(
                    "not permitted: user {} may not manage this engine; these user IDs may: {}",
                    identity.uid,
                    users.join(", ")
                );
                Err(Refusal::new(Status::NOT_PERMITTED, message))
            }
            _ => Ok(identity),
        }
    }
}

pub(super) fn entry<E: Env>(pool: &PoolState<E>) -> PoolEntry {
    let tables = pool.tables.borrow();
    PoolEntry {
        uuid: pool.uuid,
        label: tables.record.label.clone(),
        bytes: tables.record.bytes,
        targets: tables.map.targets().iter().filter(|target| target.id.level() == 0).count() as u32
            / tables.redundancy.map_or(1, |table| table.vpools_per_target.into()),
    }
}
