//! The [levels](daos_dsm::levels) that requests about containers call for.

use std::rc::Rc;

use daos_dsm::{
    access::Capabilities,
    levels::Levels,
    rpc::{
        container,
        control::{ContainerCreate, Name},
    },
};
use daos_dsm_base::refusal::Refusal;
use daos_xstream::{Env, rpc::Status};

use super::Containers;
use crate::pool_service::{Ask, state::PoolState};

/// A pool, and a level of it.
type Needed<E> = (Rc<PoolState<E>>, u8);

impl<E: Env> Containers<E> {
    fn levels_for(&self, ask: &Ask<E>, pool: &PoolState<E>, asked: u8) -> Option<Levels> {
        let given = pool.tables.borrow().redundancy.map_or(0, |own| own.rd_fac);
        (ask.procedure == container::CREATE_LEVELLED && self.leadership.is_wide)
            .then_some(Levels { asked, given })
    }

    /// The pool and the level that a request needs before it is carried out, if its sender may ask for that.
    pub fn level_needed(&self, ask: &Ask<E>) -> Result<Option<Needed<E>>, Refusal> {
        match ask.procedure {
            container::CREATE_LEVELLED => {
                let ContainerCreate { label, properties, .. } = ask.body()?;
                let pool = self.pools.pool_of(ask.handle, &ask.responder)?;
                pool.tables.borrow().pool_handle(ask.handle, Capabilities::CREATE_CONTAINER)?;
                let is_taken = label
                    .is_some_and(|label| pool.tables.borrow().container_named(&Name::Label(label)).is_some());
                let level = self.levels_for(ask, &pool, properties.rd_fac).map_or(0, |levels| levels.of(0));
                Ok((level > 0 && !is_taken).then_some((pool, level)))
            }
            container::LEVEL_MAKE => {
                let (level, (pool, container)) =
                    (ask.body()?, self.pools.open_container(ask, Capabilities::WRITE)?);
                let levels = pool.tables.borrow_mut().container(container)?.settings.levels;
                match levels.is_some_and(|levels| levels.of(level) == level) {
                    true => Ok(Some((pool, level))),
                    false => Err(Refusal::new(Status::INVALID, "no object of the container has this level")),
                }
            }
            _ => Ok(None),
        }
    }

    /// What a new container stores, whose maker asks for this `rd_fac`. Refused unless the pool gives that now.
    pub(super) fn levels_of_new(
        &self,
        ask: &Ask<E>,
        pool: &PoolState<E>,
        asked: u8,
    ) -> Result<Option<Levels>, Refusal> {
        let (levels, there) = (self.levels_for(ask, pool, asked), pool.rd_fac());
        let remedy = match levels.map(|levels| levels.of(0)) {
            Some(level @ 1..) => {
                let label = ask.body::<ContainerCreate>()?.label;
                let tables = pool.tables.borrow();
                // A label that is taken is refused when the command is applied.
                let is_taken =
                    label.is_some_and(|label| tables.container_named(&Name::Label(label)).is_some());
                return match is_taken || tables.map.has_level(level) {
                    true => Ok(levels),
                    false => Err(Refusal::new(Status::TRY_AGAIN, "the pool has changed meanwhile")),
                };
            }
            _ if asked <= there => return Ok(levels),
            None if self.leadership.is_wide => "have an administrator raise the pool's",
            _ => "that takes more engines",
        };
        Err(Refusal::new(
            Status::INVALID,
            format!("rd_fac:{asked} is more than the {there} of this pool; {remedy}"),
        ))
    }
}
