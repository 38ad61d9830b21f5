//! The pools that this leader serves, found by name or by handle.
//!
//! ```text
//! findings.rs  warnings about access lists
//! index.rs     sums and an index over all pools
//! ```

use std::{
    cell::{Ref, RefCell},
    collections::BTreeMap,
    rc::Rc,
};

use daos_dsm::{
    access::Capabilities,
    rpc::control::{Label, Name},
};
use daos_dsm_base::refusal::Refusal;
use daos_xstream::{
    Env,
    rpc::{Responder, Status},
};
use uuid::Uuid;

use super::{
    Ask,
    state::{Owner, PoolState},
};

mod findings;
mod index;

pub use index::Index;

/// What belongs to a pool that is being made, or is not quite destroyed.
#[derive(Clone, Debug, Default)]
pub(crate) struct Reserved {
    /// Its label.
    pub label: Option<Label>,
    /// Its bytes on each engine, by rank.
    pub bytes: BTreeMap<u32, u64>,
}

/// The pools of a service.
pub struct Pools<E: Env> {
    /// Changed by [`Self::add`] and [`Self::remove`] alone.
    served: RefCell<BTreeMap<Uuid, Rc<PoolState<E>>>>,
    pub(super) index: Rc<Index>,
    /// Pools that are on media and could not be opened, and why. What a client asks of one, or of something that may be
    /// in one, is answered with that, and never with "there is no such thing".
    pub broken: RefCell<BTreeMap<Uuid, Refusal>>,
    /// Pools that are being made or destroyed, with what each has of the engine meanwhile.
    pub busy: RefCell<BTreeMap<Uuid, Reserved>>,
}

impl<E: Env> Pools<E> {
    pub fn new() -> Rc<Self> {
        Rc::new(Self {
            served: RefCell::default(),
            index: Rc::default(),
            broken: RefCell::default(),
            busy: RefCell::default(),
        })
    }

    /// The pools that are served.
    pub fn served(&self) -> Ref<'_, BTreeMap<Uuid, Rc<PoolState<E>>>> {
        self.served.borrow()
    }

    /// The pools that have a table.
    pub fn with_table(&self) -> Vec<Rc<PoolState<E>>> {
        self.served.borrow().values().filter(|pool| pool.has_table()).cloned().collect()
    }

    /// The pool of this name.
    pub fn named(&self, name: &Name) -> Result<Rc<PoolState<E>>, Refusal> {
        let pools = self.served.borrow();
        let found = match name {
            Name::Uuid(uuid) => pools.get(uuid),
            Name::Label(label) => {
                pools.values().find(|pool| pool.tables.borrow().record.label.as_ref() == Some(label))
            }
        };
        let missing = || {
            let message = format!("there is no pool {name}; dmg pool list shows what there is");
            Refusal::new(Status::NOT_FOUND, message)
        };
        found.cloned().ok_or_else(|| match name {
            Name::Uuid(uuid) => self.broken.borrow().get(uuid).cloned().unwrap_or_else(missing),
            // The label of a pool that could not be opened is not known.
            Name::Label(_) => self.unless_broken(missing()),
        })
    }

    /// The pool in which a pool or container handle is open; notes that its user lives.
    pub fn pool_of(&self, handle: Uuid, responder: &Responder<E>) -> Result<Rc<PoolState<E>>, Refusal> {
        let pool = self.pools_with(handle).find(|pool| pool.tables.borrow().owners.contains_key(&handle));
        let missing = || self.unless_broken(Refusal::new(Status::BAD_HANDLE, "the handle is not open"));
        let pool = pool.ok_or_else(missing)?;
        self.used(&pool, handle, responder);
        Ok(pool)
    }

    /// The pool and container of the handle that a request is made with.
    pub fn open_container(
        &self,
        ask: &Ask<E>,
        needed: Capabilities,
    ) -> Result<(Rc<PoolState<E>>, Uuid), Refusal> {
        let pool = self.pool_of(ask.handle, &ask.responder)?;
        let container = pool.tables.borrow().container_handle(ask.handle, needed)?;
        Ok((pool, container))
    }

    /// Notes that the peer of `responder` uses a handle. A peer that has gone uses none, and its credentials have gone with it.
    pub fn used(&self, pool: &PoolState<E>, handle: Uuid, responder: &Responder<E>) {
        if responder.is_wanted() {
            let verified = responder.credentials().is_some();
            let owner = Owner { peer: Some(responder.peer()), verified, gone_since: None };
            pool.tables.borrow_mut().set_owner(handle, owner);
        }
    }

    /// What to answer about something that no open pool has: if there are pools that could not be opened, it may be there.
    pub fn unless_broken(&self, missing: Refusal) -> Refusal {
        match self.broken.borrow().first_key_value() {
            Some((pool, why)) => {
                let message = format!("{}; pool {pool} cannot be opened: {}", missing.message, why.message);
                Refusal::new(why.status, message)
            }
            None => missing,
        }
    }

    /// Refuses, for now, what is asked about a pool that is being made or destroyed.
    pub fn unless_busy(&self, uuid: Uuid) -> Result<(), Refusal> {
        match self.busy.borrow().contains_key(&uuid) {
            true => Err(Refusal::new(Status::TRY_AGAIN, "the pool is being made or destroyed")),
            false => Ok(()),
        }
    }
}
