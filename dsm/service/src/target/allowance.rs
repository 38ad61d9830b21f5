//! How much more a target may take for a container that has a quota.
//!
//! # Invariants
//!
//! * A request is charged to the target that it was sent to, before any key is held for it.
//! * Removals, names and attributes cost nothing. So whoever has filled a container can empty it. So nothing limits the number of tiny files.
//! * A call that was carried out is never refused when it is repeated.
//! * Allowances are volatile. A target that has been away has none.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    rc::Rc,
};

use daos_dsm::rpc::{
    object::{CallNumber, ObjectRequest, Procedure, TransactPart, flags},
    target::Question,
};
use daos_types::ObjectType;
use daos_xstream::{Env, rpc::Responder};
use uuid::Uuid;

use super::{Handle, check_awaited, object::ObjectService, once};
use crate::refusal::Refusal;

const UNLIMITED: u64 = u64::MAX;
/// So many bytes in a document are the attributes of a file, as a rule.
const ATTRIBUTES_BYTES_MAX: u64 = 512;
/// No entry of a file has more, with its first block and extended attributes.
const ENTRY_BYTES_MAX: u64 = 256 << 10;

/// Bytes that a target may still take for one container.
pub(super) struct Allowance(Cell<u64>);

impl Allowance {
    /// Charges a request. False: nothing is left. The last one may take more than there is.
    #[inline]
    pub fn take(&self, cost: impl FnOnce() -> u64) -> bool {
        let left = self.0.get();
        if left == UNLIMITED {
            return true;
        }
        let cost = cost();
        self.0.set(left.saturating_sub(cost));
        left > 0 || cost == 0
    }
}

/// What a change is charged.
pub(super) fn cost(procedure: Procedure, request: &ObjectRequest<'_>) -> u64 {
    let changes =
        request.records().filter(|record| procedure == Procedure::Update && !record.kind.is_condition());
    let bytes = changes.map(|record| record.length).fold(0, u64::saturating_add);
    let free_bytes = if request.has(flags::REPLACES) { ENTRY_BYTES_MAX } else { ATTRIBUTES_BYTES_MAX };
    let is_free = request.object().object_type() == ObjectType::Document && bytes <= free_bytes;
    if is_free { 0 } else { bytes }
}

/// The same of a transaction. One that removes something may move something, too.
pub(super) fn cost_of_all(parts: &[TransactPart<'_>]) -> u64 {
    let removes = parts.iter().any(|part| part.procedure == Procedure::Punch);
    let charged = parts.iter().filter(|part| !removes || part.request.has(flags::ADDS));
    charged.map(|part| cost(part.procedure, &part.request)).fold(0, u64::saturating_add)
}

/// The allowances of a target, by pool and container.
#[derive(Default)]
pub(super) struct Allowances(RefCell<BTreeMap<(Uuid, Uuid), Rc<Allowance>>>);

impl Allowances {
    /// That of a container. The services may have said more of it since they said whether it `has_quota`.
    pub fn of(&self, container: (Uuid, Uuid), has_quota: bool) -> Rc<Allowance> {
        let mut all = self.0.borrow_mut();
        let allowance = all.entry(container).or_insert_with(|| Rc::new(Allowance(Cell::new(UNLIMITED))));
        if has_quota && allowance.0.get() == UNLIMITED {
            allowance.0.set(0);
        }
        allowance.clone()
    }

    /// Takes what the services allow.
    pub fn set(&self, container: (Uuid, Uuid), bytes: u64) {
        self.of(container, false).0.set(bytes);
    }

    /// Forgets some, whose handles are refused already.
    pub fn forget(&self, is_gone: impl Fn((Uuid, Uuid)) -> bool) {
        self.0.borrow_mut().retain(|container, _| !is_gone(*container));
    }
}

impl<E: Env> ObjectService<E> {
    /// Charges a request, and asks the services for more as often as that takes.
    pub(super) async fn charge(
        &self,
        handle: &Handle<E>,
        call: Option<CallNumber>,
        cost: u64,
        responder: &Responder<E>,
    ) -> Result<(), Refusal> {
        let (pool, container) = (handle.pool, handle.container_uuid);
        while !handle.allowance.take(|| cost) {
            let asked = self
                .target
                .shared
                .ask(Question::Allowance { pool, container, asker: self.target.siblings.ordinal(pool) })
                .await;
            check_awaited(&self.env, responder)?;
            handle.check_open().map_err(|(status, text)| Refusal::new(status, text))?;
            if let Some(call) = call
                && once::is_done(&handle.container, handle.uuid, call)?
            {
                return Ok(());
            }
            asked?;
        }
        Ok(())
    }
}
