//! The clients behind handles: the list of clients, and the holders of a container's locks.
//!
//! # Invariants
//!
//! * No answer has a handle, and none asks a target.
//! * An ordinary user sees her own clients, and those that have one of her containers open.

use std::{
    collections::BTreeMap,
    ops::Bound::{Excluded, Unbounded},
    rc::Rc,
};

use daos_dsm::{
    access::Capabilities,
    alias::{alias_of, candidates},
    rpc::{
        clients::{ClientConnection, ClientCursor, ClientName, ClientsRequest, Contact, Selector},
        control::page,
    },
};
use daos_dsm_base::refusal::Refusal;
use daos_xstream::{Clock, Env, rpc::Status};
use uuid::Uuid;

use super::{
    Ask,
    leadership::Leadership,
    pools::Pools,
    state::{Owner, PoolState, Tables},
};

/// Connections that one request looks at.
const LOOKED_MAX: usize = 256;
/// A connection names so many of its containers.
const CONTAINERS_NAMED: usize = 8;
/// Aliases in one request.
const HOLDERS_MAX: usize = 8;

impl Tables {
    /// The next pool handles from the one with the alias `from` on, by their aliases, and the alias with which the rest begins.
    fn connections_from(&self, from: Uuid) -> (BTreeMap<Uuid, Uuid>, Option<Uuid>) {
        let (mut found, mut group) = (BTreeMap::new(), Uuid::nil());
        for handle in self.handles.range(*candidates(from).start()..).map(|(handle, _)| *handle) {
            // Only the leading bytes put handles and aliases into the same order.
            let start = *candidates(handle).start();
            if found.len() >= LOOKED_MAX && start != group {
                return (found, Some(start));
            }
            group = start;
            found.extend(Some((alias_of(handle), handle)).filter(|(alias, _)| *alias >= from));
        }
        (found, None)
    }
}

/// Answers questions about clients.
pub struct Clients<E: Env> {
    env: E,
    leadership: Rc<Leadership<E>>,
    pools: Rc<Pools<E>>,
}

impl<E: Env> Clients<E> {
    pub fn new(env: &E, leadership: &Rc<Leadership<E>>, pools: &Rc<Pools<E>>) -> Self {
        Self { env: env.clone(), leadership: leadership.clone(), pools: pools.clone() }
    }

    /// Answers [`CLIENTS`](daos_dsm::rpc::management::CLIENTS) with connections of one pool.
    pub fn list(&self, ask: &Ask<E>) -> Result<(Vec<ClientConnection>, Option<ClientCursor>), Refusal> {
        let ClientsRequest { identity, selector, pool: only, from } = ask.body()?;
        let uid = self.leadership.identity(&ask.responder, identity)?.uid;
        let viewer = Some(uid).filter(|uid| !self.leadership.is_administrator(*uid));
        let pool = match &only {
            Some(name) => Some(self.pools.named(name)?),
            None => self.pools.served().range(from.0..).next().map(|(_, pool)| pool.clone()),
        };
        let Some(pool) = pool else { return Ok((Vec::new(), None)) };
        let (handles, rest) =
            pool.tables.borrow().connections_from(if pool.uuid == from.0 { from.1 } else { Uuid::nil() });
        let seen = handles
            .into_iter()
            .filter_map(|(alias, handle)| Some((alias, self.connection(&pool, handle, &selector, viewer)?)));
        let seen = Vec::from_iter(seen);
        let taken = page(
            seen.iter().map(|(_, connection)| connection),
            ask.responder.body_bytes_max().saturating_sub(size_of::<ClientCursor>()),
        )
        .0
        .len();
        let next = match seen.get(taken).map(|(alias, _)| *alias).or(rest) {
            Some(alias) => Some((pool.uuid, alias)),
            None if only.is_some() => None,
            None => self
                .pools
                .served()
                .range((Excluded(pool.uuid), Unbounded))
                .next()
                .map(|(uuid, _)| (*uuid, Uuid::nil())),
        };
        Ok((seen.into_iter().take(taken).map(|(_, connection)| connection).collect(), next))
    }

    /// A pool handle as an ordinary `viewer` sees it, or else an administrator.
    fn connection(
        &self,
        pool: &PoolState<E>,
        handle: Uuid,
        selector: &Selector,
        viewer: Option<u32>,
    ) -> Option<ClientConnection> {
        let tables = pool.tables.borrow();
        let client = tables.client_of(handle).filter(|client| selector.selects(client))?;
        let stranger = viewer.filter(|uid| *uid != client.uid);
        let (mut containers, mut handles) = (BTreeMap::<String, bool>::new(), 0);
        for (container, open) in
            tables.opened_with(handle).filter_map(|opened| tables.open_handle(opened).ok())
        {
            let record = &tables.containers[&container].record;
            if stranger.is_none_or(|uid| uid == record.ownership.owner.uid) {
                let name = record.label.as_ref().map_or_else(|| container.to_string(), ToString::to_string);
                *containers.entry(name).or_default() |= open.capabilities.permits(Capabilities::WRITE);
                handles += 1;
            }
        }
        let owners =
            tables.opened_with(handle).chain([handle]).filter_map(|handle| tables.owners.get(&handle));
        let contact = owners.map(|owner| self.contact(owner)).min().unwrap_or(Contact::Unheard);
        let containers = containers.into_iter().take(CONTAINERS_NAMED).collect();
        (stranger.is_none() || handles > 0).then(|| ClientConnection {
            client,
            pool: pool.name(),
            containers,
            handles,
            contact,
        })
    }

    fn contact(&self, owner: &Owner) -> Contact {
        match owner.gone_since {
            None => Contact::Connected,
            Some(since) if owner.verified || !self.leadership.is_wide => {
                Contact::Lost(self.env.clock().now().since(since).as_secs())
            }
            Some(_) => Contact::Unheard,
        }
    }

    /// Answers [`HOLDERS`](daos_dsm::rpc::container::HOLDERS).
    pub async fn holders(&self, ask: &Ask<E>) -> Result<Vec<Option<ClientName>>, Refusal> {
        let aliases: Vec<Uuid> = ask.body()?;
        if aliases.len() > HOLDERS_MAX {
            return Err(Refusal::new(Status::INVALID, format!("ask for {HOLDERS_MAX} holders at most")));
        }
        let (pool, container) = self.pools.open_container(ask, Capabilities::READ)?;
        let holder = |alias: Uuid| {
            let tables = pool.tables.borrow();
            let mut handles = tables.container_of.range(candidates(alias));
            let (handle, _) =
                handles.find(|(handle, open_for)| **open_for == container && alias_of(**handle) == alias)?;
            tables.client_of(*handle)
        };
        let clients = aliases.into_iter().map(holder).collect();
        pool.rdb.settled().await.map(|()| clients)
    }

    /// The client of a handle in any pool. With it come that pool, and the handle's container or nil.
    pub fn of_handle(&self, handle: Uuid) -> Option<(ClientName, (Uuid, Uuid))> {
        self.pools.pools_with(handle).find_map(|pool| {
            let tables = pool.tables.borrow();
            Some((
                tables.client_of(handle)?,
                (pool.uuid, tables.container_of.get(&handle).copied().unwrap_or_default()),
            ))
        })
    }
}
