//! Warnings about the access lists of pools.

use daos_dsm::{
    access::{Capabilities, Entry, Ownership, Principal, Resource},
    rpc::notices::Finding,
};
use daos_xstream::Env;

use super::Pools;

impl<E: Env> Pools<E> {
    /// Warns of pools in which a group may destroy the containers of other users.
    pub fn access_findings(&self) -> Vec<Finding> {
        let mut findings = Vec::new();
        for pool in self.served.borrow().values() {
            let (tables, name) = (pool.tables.borrow(), pool.name());
            let Ownership { owner, acl } = &tables.record.ownership;
            for entry in acl.entries() {
                let granted = Resource::Pool.implied_by(entry.capabilities);
                let who = match entry.principal {
                    _ if !granted.permits(Capabilities::DELETE_CONTAINER) => continue,
                    Principal::OwnerGroup => format!("group {}", owner.gid),
                    Principal::Group(gid) => format!("group {gid}"),
                    Principal::Everyone => "everyone".to_owned(),
                    _ => continue,
                };
                let capabilities =
                    entry.capabilities.without(Capabilities::WRITE.with(Capabilities::DELETE_CONTAINER));
                let safe = Entry {
                    capabilities: capabilities.with(granted.within(Capabilities::CREATE_CONTAINER)),
                    ..*entry
                };
                let text = format!(
                    "pool {name}: {who} may destroy the containers of other users; if they do not trust each other: \
                     dmg pool update-acl --entry {safe} {name}"
                );
                findings.push(Finding::warning(&text).about(pool.uuid));
            }
        }
        findings
    }
}
