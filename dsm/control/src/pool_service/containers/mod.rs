//! Containers of a pool: made, found and destroyed.
//!
//! ```text
//! copies.rs   read-only copies, and claimed handles
//! destroy.rs  destructions, and those that were cut short
//! levels.rs   the redundancy levels that requests call for
//! ```

use std::rc::Rc;

use daos_dsm::{
    access::{Acl, Capabilities, Ownership},
    rpc::{
        container,
        control::{
            ContainerCreate, ContainerEntry, ContainerList, ContainerListRequest, ContainerLookup,
            ContainerProperties, Name, page,
        },
        history::CONFINED,
    },
};
use daos_dsm_base::refusal::Refusal;
use daos_xstream::{Env, rpc::Status, sync::Notify};
use uuid::Uuid;

use super::{
    Ask,
    command::{Command, Commands},
    handles::Handles,
    leadership::Leadership,
    pools::Pools,
    state::{no_container, unless_reserved},
    time_of_day::TimeOfDay,
};
use crate::records::{self, ContainerRecord};

mod copies;
mod destroy;
mod levels;

pub use copies::MirrorLag;

/// Makes, finds and destroys containers.
pub struct Containers<E: Env> {
    env: E,
    leadership: Rc<Leadership<E>>,
    time: Rc<TimeOfDay<E>>,
    pools: Rc<Pools<E>>,
    commands: Rc<Commands<E>>,
    handles: Rc<Handles<E>>,
    /// Told when the destruction of a container was cut short.
    halted: Notify,
}

impl<E: Env> Containers<E> {
    pub fn new(
        env: &E,
        leadership: &Rc<Leadership<E>>,
        time: &Rc<TimeOfDay<E>>,
        pools: &Rc<Pools<E>>,
        commands: &Rc<Commands<E>>,
        handles: &Rc<Handles<E>>,
    ) -> Rc<Self> {
        Rc::new(Self {
            env: env.clone(),
            leadership: leadership.clone(),
            time: time.clone(),
            pools: pools.clone(),
            commands: commands.clone(),
            handles: handles.clone(),
            halted: Notify::new(),
        })
    }

    pub async fn create(&self, ask: &Ask<E>) -> Result<(), Refusal> {
        let request: ContainerCreate = ask.body()?;
        unless_reserved(&Name::Uuid(request.uuid))?;
        if request.uuid.is_nil() || request.properties.layout.len() > 64 {
            return Err(Refusal::new(Status::INVALID, "a container needs a UUID and a short layout"));
        }
        let pool = self.pools.pool_of(ask.handle, &ask.responder)?;
        pool.tables.borrow().unless_read_only()?;
        let levels = self.levels_of_new(ask, &pool, request.properties.rd_fac)?;
        let owner = pool.tables.borrow().pool_handle(ask.handle, Capabilities::CREATE_CONTAINER)?.identity;
        let acl = request.acl.unwrap_or_else(Acl::private);
        let span = pool.tables.borrow().map.widest_span();
        let span = if ask.procedure == container::CREATE_COPY { span | CONFINED } else { span };
        let (properties, settings) =
            records::split(ContainerProperties { span, ..request.properties }, levels);
        let record =
            ContainerRecord { label: request.label, ownership: Ownership { owner, acl }, properties };
        let create = Command::Create { container: request.uuid, record, settings };
        self.commands.apply_once(ask, &pool, request.request, &create)?;
        pool.rdb.settled().await
    }

    pub async fn find(&self, ask: &Ask<E>) -> Result<Uuid, Refusal> {
        let request: ContainerLookup = ask.body()?;
        let pool = self.pools.pool_of(ask.handle, &ask.responder)?;
        pool.tables.borrow().pool_handle(ask.handle, Capabilities::READ)?;
        let named = pool.tables.borrow().container_named(&request.container);
        pool.rdb.settled().await?;
        named.ok_or_else(|| no_container(&request.container))
    }

    pub async fn list(&self, ask: &Ask<E>) -> Result<ContainerList, Refusal> {
        use std::ops::Bound::{Excluded, Unbounded};
        let request: ContainerListRequest = ask.body()?;
        let pool = self.pools.pool_of(ask.handle, &ask.responder)?;
        let (containers, more) = {
            let tables = pool.tables.borrow();
            tables.pool_handle(ask.handle, Capabilities::READ)?;
            let after = request.after.map_or(Unbounded, Excluded);
            let rest = tables.containers.range((after, Unbounded));
            let rest = rest.filter(|(uuid, _)| !tables.destroying.contains_key(*uuid));
            let rest =
                rest.map(|(uuid, state)| ContainerEntry { uuid: *uuid, label: state.record.label.clone() });
            page(rest, ask.responder.body_bytes_max())
        };
        pool.rdb.settled().await?;
        Ok(ContainerList { containers, more })
    }
}
