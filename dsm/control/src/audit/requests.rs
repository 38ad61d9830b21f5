//! Which requests are changes, and what their lines say.

use daos_dsm::{
    access::{Acl, Identity},
    rpc::{
        clients::{ClientEvict, ClientUnblock, Selector},
        clocks::SetTime,
        contacts::SetReplicas,
        container,
        control::{
            AttributesSet, ContainerCreate, ContainerDestroy, ContainerOpen, ContainerSetOwner, EpochRequest,
            Label, Name, PoolConnect, PoolCreate, PoolDestroy, PoolEvict, PoolExtend, PoolLookup,
            PropertiesSet, SetAcl, SetOwner, SnapshotCreate, SwapAcl, encode,
        },
        handles::{Evicts, OpenMode, OpenTerms},
        history::CopySet,
        management,
        marks::AcceptLoss,
        members::{MembersExclude, MembersRebuild, MembersReplace, MembersStop},
        module,
        node::{NodeCall, NodeRequest, Reshape},
        node_keys::{NodeAdd, NodeRevoke},
        pool,
        properties::PropertiesRequest,
        quotas::{BudgetSet, QuotaSet},
        redundancy::{PoolPropertiesRequest, RedundantPoolCreate},
        s3::{S3Key, S3Request},
        sizes::PoolResize,
        users::{UserAdd, UserRevoke},
    },
};
use daos_dsm_base::refusal::Refusal;
use daos_xstream::Env;
use uuid::Uuid;

use super::{
    budget::Kind,
    record::{Caller, Outcome, Record, shortened},
};
use crate::pool_service::{Ask, PoolService, connect_request, state::Tables};

/// Names of attributes that one line holds.
const NAMES_MAX: usize = 8;

/// The kind of change that a request is. Of `None` only denials are logged.
pub(super) fn kind<E: Env>(module: u8, ask: &Ask<E>) -> Option<Kind> {
    let kind = match module {
        module::MANAGEMENT => changes_system(ask).map(|changes| changes.then_some(Kind::Change)),
        module::POOL => Ok(kind_in_pool(ask.procedure)),
        _ => kind_in_container(ask),
    };
    // The services refuse a body that cannot be decoded.
    kind.unwrap_or(None)
}

fn changes_system<E: Env>(ask: &Ask<E>) -> Result<bool, Refusal> {
    use management::*;
    Ok(match ask.procedure {
        POOL_LIST | POOL_LOOKUP | POOL_QUERY | POOL_TIERS | POOL_VPOOLS | POOL_FAULT_DOMAINS
        | STORAGE_QUERY | CACHE_QUERY | MEMBERS | MEMBERS_REMOVED | EVENTS | NOTICES | FINDINGS
        | USER_LIST | NODE_LIST | QUOTA_LIST | BUDGET_QUERY | S3_USERS | TOP | PREPARE_STOP
        | CHECK_FEATURE_LEVEL | MACHINES | CLIENTS | CLIENT_BLOCKS | TOP_BY | CONTAINERS => false,
        POOL_PROPERTIES => ask.body::<PoolPropertiesRequest>()?.change.is_some(),
        ALL_PROPERTIES => ask.body::<PropertiesRequest>()?.change.is_some(),
        SET_REPLICAS => ask.body::<SetReplicas>()?.ranks.is_some(),
        NODE | RESHAPE => !matches!(
            ask.body::<NodeCall>()?.request,
            NodeRequest::Drives { .. }
                | NodeRequest::TestLink { .. }
                | NodeRequest::Vitals
                | NodeRequest::Offer
                | NodeRequest::Reshape(Reshape::CheckRemoval(_) | Reshape::Progress(_))
        ),
        S3 => !matches!(
            ask.body::<(Identity, S3Request)>()?.1,
            S3Request::Key(_)
                | S3Request::Keys(_)
                | S3Request::PoolAccess(_)
                | S3Request::Export(..)
                | S3Request::Exports(..)
        ),
        _ => true,
    })
}

fn kind_in_pool(procedure: u8) -> Option<Kind> {
    use pool::*;
    match procedure {
        CONNECT | CONNECT_DESCRIBED | DESCRIBE | DISCONNECT | QUERY | QUERY_SPACE | SPACE
        | LIST_CONTAINERS | ATTRIBUTES_GET | GET_ACL | QUOTAS => None,
        ATTRIBUTES_SET => Some(Kind::Routine),
        _ => Some(Kind::Change),
    }
}

/// The request of an open that may have a mode, and whose handles it closes.
fn open_and_evicts<E: Env>(ask: &Ask<E>) -> Result<(ContainerOpen, Evicts), Refusal> {
    match ask.procedure {
        container::OPEN => {
            ask.body().map(|(open, OpenTerms { mode, .. })| (open, mode.unwrap_or_default().evicts))
        }
        _ => ask.body().map(|(open, OpenMode { evicts, .. })| (open, evicts)),
    }
}

fn is_administrators<E: Env>(ask: &Ask<E>) -> bool {
    ask.procedure == container::OPEN
        && ask.body().is_ok_and(|(_, terms): (ContainerOpen, OpenTerms)| terms.as_administrator)
}

fn kind_in_container<E: Env>(ask: &Ask<E>) -> Result<Option<Kind>, Refusal> {
    use container::*;
    Ok(match ask.procedure {
        OPEN_LEVELLED | CLOSE | QUERY | INFO | LOOKUP | GET_ACL | ACL_TO_EDIT | ATTRIBUTES_GET
        | SNAPSHOT_LIST | SNAPSHOT_IDENTITY | COPY_GET_WHOLE | CLOCK_LOG | HANDLES_CLOSED | RECOUNT
        | REACH | QUOTAS | ORIGIN | HOLDERS => None,
        // These are steps of reading and writing data.
        EPOCH_QUERY | EPOCH_HOLD | EPOCH_SLIP | EPOCH_FLUSH | EPOCH_DISCARD | EPOCH_COMMIT | EPOCH_WAIT
        | SETTLE | LEVEL_MAKE | FORGET_NOTES | CREDIT => None,
        ATTRIBUTES_SET | SNAPSHOT_CREATE | CLOSE_OTHERS => Some(Kind::Routine),
        OPEN_CLAIMED => ask.body::<(ContainerOpen, bool)>()?.1.then_some(Kind::Change),
        OPEN if is_administrators(ask) => Some(Kind::Change),
        OPEN | OPEN_WITH_MODE => match open_and_evicts(ask)?.1 {
            Evicts::None => None,
            Evicts::Own => Some(Kind::Routine),
            Evicts::All => Some(Kind::Change),
        },
        EXPORT => ask.body::<Option<bool>>()?.map(|_| Kind::Change),
        COPY_SET if ask.body::<CopySet>()?.state.is_some() => Some(Kind::Routine),
        _ => Some(Kind::Change),
    })
}

/// Whether a reply says that a list has changed meanwhile, and so was not replaced.
pub(super) fn is_declined<E: Env>(module: u8, ask: &Ask<E>, reply: &[u8]) -> bool {
    matches!(
        (module, ask.procedure),
        (module::POOL, pool::SWAP_ACL) | (module::CONTAINER, container::SWAP_ACL)
    ) && reply == encode(&false)
}

/// The line of a request that succeeds, by the present state. `name` is that of its procedure.
pub(super) fn describe<E: Env>(
    service: &PoolService<E>,
    (module, name): (u8, Option<&str>),
    caller: Caller,
    ask: &Ask<E>,
) -> Record {
    let name = name.map_or_else(|| format!("procedure_{}", ask.procedure), str::to_owned);
    let action = match module {
        module::MANAGEMENT => name,
        module::POOL => format!("pool_{name}"),
        _ => format!("container_{name}"),
    };
    let mut line = Line { service, ask, record: Record { action, caller, ..Record::default() } };
    // A body that cannot be decoded gives no details.
    let _ = match module {
        module::MANAGEMENT => line.management(),
        module::POOL => line.pool_request(),
        _ => line.container_request(),
    };
    line.record
}

/// A record that is being filled.
struct Line<'a, E: Env> {
    service: &'a PoolService<E>,
    ask: &'a Ask<E>,
    record: Record,
}

impl<E: Env> Line<'_, E> {
    fn management(&mut self) -> Result<(), Refusal> {
        let ask = self.ask;
        match ask.procedure {
            management::POOL_CREATE => self.pool_create(&ask.body()?),
            management::POOL_CREATE_REDUNDANT => {
                let RedundantPoolCreate { pool, size, redundancy } = ask.body()?;
                self.pool_create(&pool);
                self.record.details.remove("bytes");
                self.record.detail("size", size);
                self.record.detail("redundancy", redundancy);
            }
            management::POOL_DESTROY => {
                let PoolDestroy { pool, force, .. } = ask.body()?;
                self.pool(&Name::Uuid(pool));
                self.record.detail("force", force);
            }
            management::POOL_LOOKUP | management::POOL_QUERY | management::POOL_TIERS => {
                self.pool(&ask.body::<PoolLookup>()?.pool);
            }
            management::POOL_EXTEND => {
                let PoolExtend { pool, ranks, .. } = ask.body()?;
                self.pool(&pool);
                self.record.detail("ranks", ranks);
            }
            management::POOL_RESIZE => {
                let PoolResize { pool, size, .. } = ask.body()?;
                self.pool(&pool);
                self.record.detail("size", size);
            }
            management::POOL_PROPERTIES => {
                let PoolPropertiesRequest { pool, change, .. } = ask.body()?;
                self.pool(&pool);
                self.record.detail("change", change);
            }
            management::POOL_ACCEPT_LOSS | management::POOL_REVERT => {
                let AcceptLoss { pool, keep, .. } = ask.body()?;
                self.pool(&pool);
                self.record.detail("keep", keep);
            }
            management::CONTAINER_SET_OWNER => {
                let ContainerSetOwner { pool, container, set, .. } = ask.body()?;
                self.pool(&pool);
                self.container(&container);
                self.owner(set);
            }
            management::QUOTA_SET => {
                let QuotaSet { pool, subject, change, .. } = ask.body()?;
                self.pool(&pool);
                self.record.detail("subject", subject);
                self.record.detail("change", change);
            }
            management::BUDGET_SET => {
                let BudgetSet { pool, subject, limit, .. } = ask.body()?;
                self.pool(&pool);
                self.record.detail("subject", subject);
                self.record.detail("limit", limit);
            }
            management::USER_ADD => {
                let UserAdd { uid, expires, .. } = ask.body()?;
                self.record.detail("user", uid);
                self.record.detail("expires", expires);
            }
            management::USER_REVOKE => self.record.detail("user", ask.body::<UserRevoke>()?.uid),
            management::NODE_ADD => {
                let NodeAdd { name, limits, expires, .. } = ask.body()?;
                self.record.detail("node", name);
                self.record.detail("limits", limits);
                self.record.detail("expires", expires);
            }
            management::NODE_REVOKE => self.record.detail("node", ask.body::<NodeRevoke>()?.name),
            management::CLIENT_EVICT => {
                let ClientEvict { selector, seconds, is_immediate, .. } = ask.body()?;
                self.selector(selector);
                self.record.detail("seconds", seconds);
                self.record.detail("now", is_immediate.then_some(true));
            }
            management::CLIENT_UNBLOCK => self.selector(ask.body::<ClientUnblock>()?.selector),
            management::S3 => self.s3(ask.body::<(Identity, S3Request)>()?.1),
            _ => self.engines()?,
        }
        Ok(())
    }

    fn engines(&mut self) -> Result<(), Refusal> {
        let (ask, record) = (self.ask, &mut self.record);
        match ask.procedure {
            management::MEMBERS_EXCLUDE => {
                let MembersExclude { ranks, is_out, .. } = ask.body()?;
                record.detail("ranks", ranks);
                record.detail("exclude", is_out);
            }
            management::MEMBERS_STOP => record.detail("ranks", ask.body::<MembersStop>()?.ranks),
            management::MEMBERS_REPLACE_FORCED => {
                "members_replace".clone_into(&mut record.action);
                record.detail("ranks", [ask.body::<MembersReplace>()?.rank]);
                record.detail("force", true);
            }
            management::MEMBERS_REPLACE | management::MEMBERS_REMOVE => {
                record.detail("ranks", [ask.body::<MembersReplace>()?.rank]);
            }
            management::MEMBERS_REBUILD => record.detail("change", ask.body::<MembersRebuild>()?.wish),
            management::SET_REPLICAS => record.detail("ranks", ask.body::<SetReplicas>()?.ranks),
            management::SET_TIME => record.detail("time_ms", ask.body::<SetTime>()?.wall_ms),
            management::ALL_PROPERTIES => {
                "system_properties".clone_into(&mut record.action);
                record.detail("change", ask.body::<PropertiesRequest>()?.change);
            }
            management::NODE | management::RESHAPE => {
                let NodeCall { rank, request, .. } = ask.body()?;
                "node".clone_into(&mut record.action);
                record.detail("ranks", [rank]);
                record.detail("change", request);
            }
            _ => {}
        }
        Ok(())
    }

    fn selector(&mut self, Selector { client, uid, job, host }: Selector) {
        self.record.detail("client", client);
        self.record.detail("user", uid);
        self.record.detail("job", job);
        self.record.detail("node", host);
    }

    fn pool_create(&mut self, request: &PoolCreate) {
        self.rename("pool_create");
        self.record.pool = Some(request.uuid);
        self.record.pool_label = request.label.as_ref().map(Label::to_string);
        self.record.detail("bytes", request.bytes);
        self.record.detail("owner", request.owner);
        self.acl(request.acl.as_ref());
    }

    fn s3(&mut self, request: S3Request) {
        let (action, user, id) = match request {
            S3Request::AddKey(key) => {
                self.record.detail("expires", key.expires);
                ("s3_key_add", key.user.uid, Some(key.id))
            }
            S3Request::RevokeKeys(uid, id) => ("s3_key_revoke", uid, id),
            _ => return,
        };
        self.rename(action);
        self.record.detail("user", user);
        // A secret may have been typed in place of the ID.
        let id = id.map(|id| if S3Key::is_id(&id) { id } else { "invalid".to_owned() });
        self.record.detail("key_id", id);
    }

    fn pool_request(&mut self) -> Result<(), Refusal> {
        let ask = self.ask;
        match ask.procedure {
            pool::CONNECT | pool::CONNECT_DESCRIBED => {
                let (PoolConnect { pool, capabilities, .. }, _) = connect_request(ask)?;
                self.rename("pool_connect");
                self.pool(&pool);
                self.record.detail("permissions", capabilities.to_string());
                return Ok(());
            }
            pool::EVICT => {
                let PoolEvict { pool, handle, .. } = ask.body()?;
                self.pool(&pool);
                self.record.detail("all", handle.is_none());
                return Ok(());
            }
            _ => self.handle(ask.handle),
        }
        match ask.procedure {
            pool::SET_ACL => self.acl(Some(&ask.body::<SetAcl>()?.acl)),
            pool::SWAP_ACL => {
                self.rename("pool_set_acl");
                self.acl(Some(&ask.body::<SwapAcl>()?.acl));
            }
            pool::ATTRIBUTES_SET => self.attributes(&ask.body()?),
            _ => {}
        }
        Ok(())
    }

    fn container_request(&mut self) -> Result<(), Refusal> {
        let ask = self.ask;
        match ask.procedure {
            container::OPEN_LEVELLED => {
                return ask.body().map(|open| self.open(&open, false));
            }
            container::OPEN_CLAIMED => return ask.body().map(|(open, force)| self.open(&open, force)),
            container::OPEN | container::OPEN_WITH_MODE => {
                let (open, evicts) = open_and_evicts(ask)?;
                self.open(&open, evicts != Evicts::None);
                if is_administrators(ask) {
                    self.record.details.remove("permissions");
                    self.record.detail("as_admin", true);
                }
                return Ok(());
            }
            _ => self.handle(ask.handle),
        }
        match ask.procedure {
            container::CREATE_LEVELLED | container::CREATE_COPY => {
                let ContainerCreate { uuid, label, acl, .. } = ask.body()?;
                self.rename("container_create");
                // The services take it for a repeat, and succeed. It may be another user's container.
                if self.container(&Name::Uuid(uuid)) {
                    self.record.outcome = Outcome::Unchanged;
                } else {
                    self.record.container_label = label.map(String::from);
                    self.acl(acl.as_ref());
                }
            }
            container::DESTROY => {
                let ContainerDestroy { container, force } = ask.body()?;
                // That succeeds too, whoever asks.
                if !self.container(&Name::Uuid(container)) {
                    self.record.outcome = Outcome::Unchanged;
                }
                self.record.detail("force", force);
            }
            container::SET_ACL => self.acl(Some(&ask.body::<SetAcl>()?.acl)),
            container::SWAP_ACL => {
                self.rename("container_set_acl");
                self.acl(Some(&ask.body::<SwapAcl>()?.acl));
            }
            container::SET_OWNER => self.owner(ask.body()?),
            container::PROPERTIES_SET => {
                let PropertiesSet { label, history, schedule, quota, .. } = ask.body()?;
                self.record.detail("label", label);
                self.record.detail("history", history);
                self.record.detail("quota", quota);
                match schedule {
                    Some(None) => self.record.detail("schedule", "none"),
                    schedule => self.record.detail("schedule", schedule),
                }
            }
            container::ATTRIBUTES_SET => self.attributes(&ask.body()?),
            container::SNAPSHOT_CREATE => self.record.detail("snapshot", ask.body::<SnapshotCreate>()?.name),
            container::SNAPSHOT_DESTROY => self.snapshot(ask.body()?),
            container::EXPORT => self.record.detail("s3", ask.body::<Option<bool>>()?),
            container::COPY_SET if ask.body::<CopySet>()?.state.is_none() => self.rename("container_promote"),
            _ => {}
        }
        Ok(())
    }

    fn open(&mut self, request: &ContainerOpen, evicts: bool) {
        self.rename("container_open");
        self.handle(request.pool_handle);
        self.container(&request.container);
        self.record.detail("permissions", request.capabilities.to_string());
        self.record.detail("force", evicts.then_some(true));
    }

    fn snapshot(&mut self, EpochRequest { epoch }: EpochRequest) {
        let container = self.record.container;
        let name =
            self.in_pool(|tables| tables.containers.get(&container?)?.snapshots.get(&epoch)?.name.clone());
        self.record.detail("snapshot", name);
        self.record.detail("epoch", epoch.0);
    }

    fn rename(&mut self, action: &str) {
        action.clone_into(&mut self.record.action);
    }

    fn acl(&mut self, acl: Option<&Acl>) {
        let entries = acl.map(|acl| acl.entries().iter().map(ToString::to_string).collect::<Vec<_>>());
        self.record.detail("acl", entries);
    }

    fn owner(&mut self, SetOwner { uid, gid, .. }: SetOwner) {
        self.record.detail("user", uid);
        self.record.detail("group", gid);
    }

    fn attributes(&mut self, request: &AttributesSet) {
        let names = request.attributes.iter().take(NAMES_MAX).map(|(name, _)| shortened(name));
        self.record.detail("names", names.collect::<Vec<_>>());
    }

    /// Names the pool, the container and the user of a handle.
    fn handle(&mut self, handle: Uuid) {
        let found = self.service.pools.served().values().find_map(|pool| {
            let tables = pool.tables.borrow();
            let container = tables.container_of.get(&handle).copied();
            let open = container.and_then(|uuid| tables.containers.get(&uuid)?.handles.get(&handle));
            let user = tables.handles.get(open.map_or(&handle, |open| &open.pool_handle));
            (user.is_some() || open.is_some())
                .then(|| (pool.uuid, container, user.map(|user| user.identity.uid)))
        });
        let Some((pool, container, uid)) = found else { return };
        self.record.caller.handle_uid = uid.filter(|uid| Some(*uid) != self.record.caller.uid);
        self.pool(&Name::Uuid(pool));
        if let Some(container) = container {
            self.container(&Name::Uuid(container));
        }
    }

    fn pool(&mut self, name: &Name) {
        let found = self.service.pools.named(name).ok();
        let found = found.map(|pool| (pool.uuid, pool.tables.borrow().record.label.clone()));
        (self.record.pool, self.record.pool_label) = names(found, name);
    }

    /// Names a container of the line's pool. Returns whether it exists.
    fn container(&mut self, name: &Name) -> bool {
        let found = self.in_pool(|tables| {
            // One that is being destroyed still has its record.
            let uuid = if let Name::Uuid(uuid) = name { *uuid } else { tables.container_named(name)? };
            Some((uuid, tables.containers.get(&uuid)?.record.label.clone()))
        });
        let exists = found.is_some();
        (self.record.container, self.record.container_label) = names(found, name);
        exists
    }

    fn in_pool<T>(&self, read: impl FnOnce(&Tables) -> Option<T>) -> Option<T> {
        read(&self.service.pools.served().get(&self.record.pool?)?.tables.borrow())
    }
}

/// The UUID and the label of what was found, or else the name that was asked for.
fn names(found: Option<(Uuid, Option<Label>)>, asked: &Name) -> (Option<Uuid>, Option<String>) {
    match (found, asked) {
        (Some((uuid, label)), _) => (Some(uuid), label.map(String::from)),
        (None, Name::Uuid(uuid)) => (Some(*uuid), None),
        (None, Name::Label(label)) => (None, Some(label.to_string())),
    }
}
