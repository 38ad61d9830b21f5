//! Reads the width of an array, for a query and for the vpool that removes the array.

use daos_dsm::rpc::object::{ObjectRequest, flags, index_table, parse_width};
use daos_dsm_base::refusal::Refusal;
use daos_types::{Epoch, ObjectId};
use daos_vos::{Container, Data, Error, FetchRequest, Fetched, Sealed, ValueRef};
use daos_xstream::{Defect, Env};
use uuid::Uuid;

use super::{Handle, Part, Target};

/// A canary: a query tells a width that a crash can take back.
pub const UNSETTLED_WIDTH: Defect = Defect::Named("unsettled-width");

/// The width at `epoch`; `None` if the stored value is none.
pub(super) fn read<E: Env>(
    store: &Container<E>,
    array: ObjectId,
    epoch: Epoch,
) -> Result<Option<u32>, Error> {
    let request = FetchRequest { object: index_table(), dkey: &array.to_bytes(), akey: None };
    store.fetch(&request, epoch, |fetched| match fetched {
        Fetched::Value(ValueRef { data: Data::Inline(value), .. }) => parse_width(value),
        Fetched::Value(_) => None,
        Fetched::Punched(_) | Fetched::Miss => Some(1),
    })
}

/// The newest change that the width in the answer to a query may rest on. The client remembers a width, and writes to its shards without asking.
pub(super) fn newest<E: Env>(handle: &Handle<E>, query: &ObjectRequest<'_>) -> Sealed {
    if !query.has(flags::WIDTH) || handle.container.pool().env().has_defect(UNSETTLED_WIDTH) {
        return Sealed::START;
    }
    handle.settling.newest(handle.container_uuid(), index_table(), Part::Key(&query.object().to_bytes()))
}

impl<E: Env> Target<E> {
    /// The present width of an array whose first shard is here. `None` if damage hides it.
    pub(crate) async fn width_of(
        &self,
        (pool, container): (Uuid, Uuid),
        array: ObjectId,
    ) -> Result<Option<u32>, Refusal> {
        let vpool = self.pools.vpool(pool)?;
        let look = || match vpool.container_open(container) {
            Err(Error::NotFound(_)) => Ok(Some(1)),
            store => read(&store?, array, Epoch::MAX),
        };
        let width = async {
            match vpool.paged(look).await {
                Err(error) if vpool.is_lost(&error) => Ok(None),
                width => Ok(width?),
            }
        };
        self.pools.transactions(pool)?.run(width).await
    }
}
