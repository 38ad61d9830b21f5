//! Where requests for the services arrive, on the first xstream of every engine.

use std::{cell::RefCell, pin::pin, rc::Rc};

use daos_dsm::rpc::{
    contacts::{ALONE, Directions},
    container,
    control::encode,
    long, management as procedures, module, pool,
    repeat::{FLAG_REPEAT, Repeat},
    target::{Advice, Question},
};
use daos_dsm_base::{engines::Engines, refusal::Refusal};
use daos_xstream::{
    Class, Env, PeerId, Spawn,
    rpc::{Endpoint, Request, Responder, Service, Status},
    sync::Notify,
};
use zerocopy::FromBytes;

use super::System;
use crate::{audit::Audit, pool_service::Ask};

/// Hands requests to the services, while this engine has them.
pub struct Desk<E: Env> {
    env: E,
    system: RefCell<Option<Rc<System<E>>>>,
    changed: Notify,
    /// The other engines, if there are some: one of them leads otherwise.
    engines: Option<Rc<Engines<E>>>,
    audit: Option<Rc<Audit<E>>>,
}

impl<E: Env> Desk<E> {
    /// Makes the desk of an endpoint and leaves it in the xstream's locals.
    pub fn open(endpoint: &Endpoint<E>, engines: Option<Rc<Engines<E>>>) -> Rc<Self> {
        let env = endpoint.env().clone();
        let desk = Rc::new(Self {
            env: env.clone(),
            system: RefCell::default(),
            changed: Notify::default(),
            engines,
            audit: env.locals().get(),
        });
        env.locals().insert(desk.clone());
        let ending = desk.clone();
        env.locals().at_end(move || ending.set(None));
        for module in [module::MANAGEMENT, module::POOL, module::CONTAINER] {
            endpoint.register(Rc::new(Requests { desk: desk.clone(), module }));
        }
        desk
    }

    /// The services, if this engine has them.
    pub fn system(&self) -> Option<Rc<System<E>>> {
        self.system.borrow().clone()
    }

    /// Serves with these services from now on, or no more.
    pub fn set(&self, system: Option<Rc<System<E>>>) {
        *self.system.borrow_mut() = system;
        self.changed.notify_all();
    }

    /// The services, as soon as this engine has them.
    pub async fn await_system(&self) -> Rc<System<E>> {
        loop {
            match self.system() {
                Some(system) => return system,
                None => self.changed.notified().await,
            }
        }
    }

    /// Why nobody is served. The last word says where the leader is: clients ask there next.
    pub fn refusal(&self) -> Refusal {
        match self.engines.as_ref().map(|engines| engines.leader()) {
            None => Refusal::new(Status::TRY_AGAIN, "the engine is starting or stopping"),
            Some(None) => Refusal::new(Status::NOT_LEADER, "another engine leads the services"),
            Some(Some(leader)) => {
                Refusal::new(Status::NOT_LEADER, format!("the services are led by the engine at {leader}"))
            }
        }
    }

    /// Answers a target.
    pub async fn advise(&self, question: Question) -> Result<Advice, Refusal> {
        match self.system() {
            Some(system) => system.advise(system.service.leadership.config.rank, question).await,
            None => Err(self.refusal()),
        }
    }
}

/// The names of procedures, as metrics and the audit log have them.
const MANAGEMENT_PROCEDURES: &[(u8, &str)] = &[
    (procedures::POOL_CREATE, "pool_create"),
    (procedures::POOL_DESTROY, "pool_destroy"),
    (procedures::POOL_LIST, "pool_list"),
    (procedures::STORAGE_QUERY, "storage_query"),
    (procedures::POOL_LOOKUP, "pool_lookup"),
    (procedures::MEMBERS, "members"),
    (procedures::MEMBERS_EXCLUDE, "members_exclude"),
    (procedures::EVENTS, "events"),
    (procedures::MEMBERS_REPLACE, "members_replace"),
    (procedures::MEMBERS_REMOVE, "members_remove"),
    (procedures::MEMBERS_REMOVED, "members_removed"),
    (procedures::MACHINES, "machines"),
    (procedures::USER_ADD, "user_add"),
    (procedures::USER_LIST, "user_list"),
    (procedures::USER_REVOKE, "user_revoke"),
    (procedures::NODE_ADD, "node_add"),
    (procedures::NODE_LIST, "node_list"),
    (procedures::NODE_REVOKE, "node_revoke"),
    (procedures::S3, "s3"),
    (procedures::POOL_QUERY, "pool_query"),
    (procedures::POOL_EXTEND, "pool_extend"),
    (procedures::MEMBERS_REBUILD, "members_rebuild"),
    (procedures::CONTAINER_SET_OWNER, "container_set_owner"),
    (procedures::QUOTA_SET, "quota_set"),
    (procedures::QUOTA_LIST, "quota_list"),
    (procedures::BUDGET_SET, "budget_set"),
    (procedures::BUDGET_QUERY, "budget_query"),
    (procedures::S3_USERS, "s3_users"),
    (procedures::POOL_RESIZE, "pool_resize"),
    (procedures::POOL_TIERS, "pool_tiers"),
    (procedures::CACHE_QUERY, "cache_query"),
    (procedures::TOP, "top"),
    (procedures::TOP_BY, "top_by"),
    (procedures::CLIENTS, "clients"),
    (procedures::CLIENT_EVICT, "client_evict"),
    (procedures::CLIENT_BLOCKS, "client_blocks"),
    (procedures::CLIENT_UNBLOCK, "client_unblock"),
    (procedures::CONTAINERS, "containers"),
    (procedures::POOL_VPOOLS, "pool_vpools"),
    (procedures::POOL_FAULT_DOMAINS, "pool_fault_domains"),
    (procedures::MEMBERS_STOP, "members_stop"),
    (procedures::MEMBERS_REPLACE_FORCED, "members_replace_forced"),
    (procedures::CHECK_FEATURE_LEVEL, "check_feature_level"),
    (procedures::PREPARE_STOP, "prepare_stop"),
    (procedures::ALL_PROPERTIES, "all_properties"),
    (procedures::POOL_CREATE_REDUNDANT, "pool_create_redundant"),
    (procedures::POOL_PROPERTIES, "pool_properties"),
    (procedures::NODE, "node"),
    (procedures::RESHAPE, "reshape"),
    (procedures::CONTACTS, "contacts"),
    (procedures::SET_REPLICAS, "set_replicas"),
    (procedures::NOTICES, "notices"),
    (procedures::FINDINGS, "findings"),
    (procedures::POOL_ACCEPT_LOSS, "pool_accept_loss"),
    (procedures::POOL_REVERT, "pool_revert"),
    (procedures::SET_TIME, "set_time"),
];
const POOL_PROCEDURES: &[(u8, &str)] = &[
    (pool::CONNECT, "connect"),
    (pool::CONNECT_DESCRIBED, "connect_described"),
    (pool::DESCRIBE, "describe"),
    (pool::DISCONNECT, "disconnect"),
    (pool::QUERY, "query"),
    (pool::QUERY_SPACE, "query_space"),
    (pool::SPACE, "space"),
    (pool::LIST_CONTAINERS, "list_containers"),
    (pool::EVICT, "evict"),
    (pool::SET_ACL, "set_acl"),
    (pool::ATTRIBUTES_SET, "attributes_set"),
    (pool::ATTRIBUTES_GET, "attributes_get"),
    (pool::QUOTAS, "quotas"),
    (pool::GET_ACL, "get_acl"),
    (pool::SWAP_ACL, "swap_acl"),
];
const CONTAINER_PROCEDURES: &[(u8, &str)] = &[
    (container::DESTROY, "destroy"),
    (container::CLOSE, "close"),
    (container::QUERY, "query"),
    (container::EPOCH_QUERY, "epoch_query"),
    (container::EPOCH_HOLD, "epoch_hold"),
    (container::EPOCH_SLIP, "epoch_slip"),
    (container::EPOCH_FLUSH, "epoch_flush"),
    (container::EPOCH_DISCARD, "epoch_discard"),
    (container::EPOCH_COMMIT, "epoch_commit"),
    (container::EPOCH_WAIT, "epoch_wait"),
    (container::SNAPSHOT_CREATE, "snapshot_create"),
    (container::SNAPSHOT_LIST, "snapshot_list"),
    (container::SNAPSHOT_DESTROY, "snapshot_destroy"),
    (container::ATTRIBUTES_SET, "attributes_set"),
    (container::ATTRIBUTES_GET, "attributes_get"),
    (container::LOOKUP, "lookup"),
    (container::PROPERTIES_SET, "properties_set"),
    (container::HANDLES_CLOSED, "handles_closed"),
    (container::CLOSE_OTHERS, "close_others"),
    (container::GET_ACL, "get_acl"),
    (container::SET_ACL, "set_acl"),
    (container::SET_OWNER, "set_owner"),
    (container::CREATE_LEVELLED, "create_levelled"),
    (container::OPEN, "open"),
    (container::OPEN_LEVELLED, "open_levelled"),
    (container::LEVEL_MAKE, "level_make"),
    (container::SETTLE, "settle"),
    (container::OPEN_CLAIMED, "open_claimed"),
    (container::CREATE_COPY, "create_copy"),
    (container::COPY_SET, "copy_set"),
    (container::FORGET_NOTES, "forget_notes"),
    (container::SNAPSHOT_IDENTITY, "snapshot_identity"),
    (container::COPY_GET_WHOLE, "copy_get_whole"),
    (container::CLOCK_LOG, "clock_log"),
    (container::SWAP_ACL, "swap_acl"),
    (container::RECOUNT, "recount"),
    (container::REACH, "reach"),
    (container::HOLDERS, "holders"),
    (container::OPEN_WITH_MODE, "open_with_mode"),
    (container::QUOTAS, "quotas"),
    (container::CREDIT, "credit"),
    (container::INFO, "info"),
    (container::ORIGIN, "origin"),
    (container::EXPORT, "export"),
    (container::ACL_TO_EDIT, "acl_to_edit"),
];

/// One of the three modules.
struct Requests<E: Env> {
    desk: Rc<Desk<E>>,
    module: u8,
}

impl<E: Env> Service<E> for Requests<E> {
    fn module(&self) -> u8 {
        self.module
    }

    fn name(&self) -> &'static str {
        match self.module {
            module::MANAGEMENT => "management",
            module::POOL => "pool",
            _ => "container",
        }
    }

    fn procedures(&self) -> &'static [(u8, &'static str)] {
        match self.module {
            module::MANAGEMENT => MANAGEMENT_PROCEDURES,
            module::POOL => POOL_PROCEDURES,
            _ => CONTAINER_PROCEDURES,
        }
    }

    fn call(&self, request: Request<'_>, responder: Responder<E>) {
        let engines = self.desk.engines.as_ref();
        responder.set_map_version(engines.map_or(ALONE, |engines| engines.book().stamp()));
        if (self.module, request.procedure()) == (module::MANAGEMENT, procedures::CONTACTS) {
            let contacts = engines.map(|engines| engines.contacts()).unwrap_or_default();
            return responder
                .reply(&[&encode(&Directions { contacts, leads: self.desk.system().is_some() })]);
        }
        let Some(system) = self.desk.system() else {
            let refusal = self.desk.refusal();
            return responder.fail(refusal.status, &refusal.message);
        };
        let module = self.module;
        let place =
            (module == module::MANAGEMENT).then(|| system.service.admission.management_place(&responder));
        let place = match place.transpose() {
            Ok(place) => place,
            Err(status) => return responder.fail(status, ""),
        };
        let (procedure, handle) = (request.procedure(), request.handle());
        let (room, body) = match long::room(request.flags(), request.body) {
            Ok(parts) => parts,
            Err(status) => {
                return responder.fail(status, "the request does not say where its answer belongs");
            }
        };
        let (repeat, body) = match Repeat::read_from_prefix(body) {
            _ if request.flags() & FLAG_REPEAT == 0 => (None, body),
            Ok((repeat, body)) => (Some(repeat), body),
            Err(_) => return responder.fail(Status::INVALID, "the request is too short to hold its number"),
        };
        let mut audited = self.desk.audit.as_ref().map(|audit| {
            let name = self.procedures().iter().find(|(number, _)| *number == procedure);
            audit.arrived((module, name.map(|(_, name)| *name)), responder.credentials())
        });
        let ask = Ask { procedure, handle, repeat, body: body.to_vec(), responder, is_known: false.into() };
        self.desk.env.scheduler().spawn(Class::Service, self.name(), async move {
            let _place = place;
            // Before there is an answer: it is in memory until it has been fetched.
            let _room = match room {
                Some(room) => {
                    match system.service.admission.room_for_answer(&ask, room.remote.length).await {
                        Ok(room) => Some(room),
                        Err(refusal) => return ask.responder.fail(refusal.status, &refusal.message),
                    }
                }
                None => None,
            };
            let turn = match system.service.admission.await_turn(module, &ask).await {
                Ok(turn) => turn,
                Err(refusal) => return ask.responder.fail(refusal.status, &refusal.message),
            };
            // A handle is known before its close, and after its open.
            let is_counted = system.count_call(ask.handle);
            let result = {
                let work = pin!(async {
                    if let Some(audited) = &mut audited {
                        audited.begin(&system.service, &ask).await?;
                    }
                    system.service.admission.admit(&ask)?;
                    match module {
                        module::MANAGEMENT => system.management(&ask).await,
                        module::POOL => system.service.pool(&ask).await,
                        _ => system.provisioner.container_request(&ask).await,
                    }
                });
                system.service.admission.in_turn(turn, work).await
            };
            if !is_counted {
                system.count_call(ask.handle);
            }
            if let Some(audited) = audited {
                audited.end(&system.service, &ask, &result);
            }
            match result {
                Ok(body) => long::fill(ask.responder, room, &body).await,
                Err(refusal) => {
                    let refusal = system.service.leadership.confirmed(refusal).await;
                    ask.responder.fail(refusal.status, &refusal.message);
                }
            }
        });
    }

    fn closed(&self, peer: PeerId) {
        // All three modules hear of it; one is enough.
        if self.module == module::CONTAINER
            && let Some(system) = self.desk.system()
        {
            system.service.handles.peer_closed(peer);
        }
    }
}
