//! Requests that begin and check [watches](crate::transaction::watches).
//!
//! # Invariant
//!
//! * Both wait for transactions that hold their keys. So a watch is never called intact while a change of its key shows in another vpool.

use std::rc::Rc;

use daos_dsm::{
    access::Capabilities,
    rpc::{
        object::{HEAD_BYTES, ObjectRequest, RecordKind, RecordRef, flags, parse_stamps, parse_watch},
        object_procedure,
    },
};
use daos_dsm_base::refusal::Refusal;
use daos_xstream::{Env, rpc::Responder};
use uuid::Uuid;

use super::{Handle, ObjectService, Waiting, check_permitted, transacting::unless_transactional};
use crate::{
    fair::TenantName,
    transaction::{
        holds::HoldKey,
        watches::{WatchKey, to_hold},
    },
};

/// The watch that a change has as a condition.
pub fn watch_of(container: Uuid, request: &ObjectRequest<'_>) -> Option<WatchKey> {
    request.watch().map(|watch| (container, request.object(), watch.watched()))
}

/// Whether a change may reach the head of an array below its dkey.
pub(super) fn changes_heads(request: &ObjectRequest<'_>) -> bool {
    let is_head = |record: RecordRef<'_>| match record.kind {
        RecordKind::Extent | RecordKind::PunchExtent => record.offset < HEAD_BYTES,
        kind => kind == RecordKind::Punch,
    };
    request.has(flags::DKEY) || request.records().any(is_head)
}

/// What becomes of a request.
enum Outcome {
    Begun(u64),
    Intact,
    WaitsFor(HoldKey),
}

impl<E: Env> ObjectService<E> {
    /// Begins a watch, or checks some.
    #[inline(never)]
    pub(super) fn watch(&self, handle: &Rc<Handle<E>>, procedure: u8, body: &[u8], responder: Responder<E>) {
        let outcome = check_permitted(handle, &responder, Capabilities::READ)
            .and_then(|()| unless_transactional(handle))
            .and_then(|()| self.look_at_watches(handle, procedure, body));
        match outcome {
            Ok(Outcome::Begun(stamp)) => responder.reply(&[&stamp.to_le_bytes()]),
            Ok(Outcome::Intact) => responder.reply(&[]),
            Ok(Outcome::WaitsFor(key)) => {
                self.wait_for(
                    handle.clone(),
                    vec![key],
                    Waiting { procedure, body: body.to_vec(), responder },
                );
            }
            Err(refusal) => responder.fail(refusal.status, &refusal.message),
        }
    }

    fn look_at_watches(&self, handle: &Handle<E>, procedure: u8, body: &[u8]) -> Result<Outcome, Refusal> {
        let (container, own) = (handle.container_uuid(), &handle.transactions);
        let held =
            |key: &WatchKey| Some(to_hold(key)).filter(|key| own.holds.is_held(key)).map(Outcome::WaitsFor);
        if procedure == object_procedure::WATCH {
            let (object, watched) = parse_watch(body)?;
            let key = (container, object, watched);
            let tenant = TenantName::of(handle.uid, handle.pool, container);
            return Ok(
                held(&key).unwrap_or_else(|| Outcome::Begun(own.watches.begin(key, tenant, self.env.rng())))
            );
        }
        for stamp in parse_stamps(body)? {
            if let Some(waits) = held(&own.watches.key_of(container, stamp)?) {
                return Ok(waits);
            }
        }
        Ok(Outcome::Intact)
    }
}
