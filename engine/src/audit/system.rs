//! Audits what each engine answers by itself: keys for other users, and the orders to stop and to format.

use std::{cell::Cell, rc::Rc};

use daos_dsm_control::{Audit, AuditRecord};
use daos_xstream::{
    Credentials, Env, PeerId,
    rpc::{
        Request, Responder, Service, Status,
        system::{FORMAT, KEY_WITH_GROUPS, NODE_KEY, NodeKeyRequest, STOP, SystemService},
    },
};
use daos_xstream_secure::Who;

/// The system module, with an audit log.
pub struct AuditedSystem<E: Env> {
    pub service: SystemService,
    pub audit: Rc<Audit<E>>,
    /// The rule that the module goes by.
    pub may_administer: fn(Option<Credentials>) -> bool,
    /// The module leaves the holder of each new key here.
    pub given: Rc<Cell<Option<Who>>>,
}

impl<E: Env> Service<E> for AuditedSystem<E> {
    fn module(&self) -> u8 {
        Service::<E>::module(&self.service)
    }

    fn name(&self) -> &'static str {
        Service::<E>::name(&self.service)
    }

    fn call(&self, request: Request<'_>, responder: Responder<E>) {
        let (action, is_for_key) = match request.header.opcode() {
            // Without a body a process asks for a key of its own user, as each client does.
            KEY_WITH_GROUPS if !request.body.is_empty() => ("user_key_create", true),
            NODE_KEY => ("node_key_create", true),
            STOP => ("engine_stop", false),
            FORMAT => ("storage_format", false),
            _ => return self.service.call(request, responder),
        };
        let credentials = responder.credentials();
        let mut record = AuditRecord::new(action, credentials);
        let is_for_node = request.header.opcode() == NODE_KEY;
        let node = postcard::from_bytes::<NodeKeyRequest>(request.body).ok().filter(|_| is_for_node);
        let is_from_agent = responder.is_from_agent();
        self.given.set(None);
        self.service.call(request, responder);
        match self.given.take() {
            Some(who @ Who { uid, gid, serial, .. }) => {
                match node {
                    Some(NodeKeyRequest { subject, uids, gids, root_as, .. }) => {
                        record.detail("subject", subject);
                        record.detail("uids", uids);
                        record.detail("gids", gids);
                        record.detail("root_as", root_as);
                    }
                    None => {
                        record.detail("user", uid);
                        record.detail("group", gid);
                    }
                }
                record.detail("serial", serial);
                record.detail("expires", who.end().unwrap_or(0));
            }
            None if is_from_agent || !(self.may_administer)(credentials) => {
                record.refuse(Status::NOT_PERMITTED)
            }
            None if (is_for_node || action == "storage_format") && !self.service.may_format(credentials) => {
                record.refuse(Status::NOT_PERMITTED);
            }
            None if is_for_key => record.refuse(Status::INVALID),
            // Only the caller hears how it has ended.
            None if action == "storage_format" => record.begin(),
            None => {}
        }
        self.audit.note(record);
    }

    fn closed(&self, peer: PeerId) {
        Service::<E>::closed(&self.service, peer);
    }
}
