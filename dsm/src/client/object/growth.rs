//! Objects whose vpools are not in this client's map: the pool has grown, or it lacks their [level](crate::levels).

use daos_types::ObjectId;
use daos_xstream::{Env, boxed};

use super::{DsmError, ObjectAddress, ObjectIo};
use crate::access::Capabilities;

impl<E: Env> ObjectIo<E> {
    /// The same for a layer that knows classes. `failures` says how many the class of an object survives.
    pub fn with_classes(self, failures: fn(ObjectId) -> u8) -> Self {
        Self { failures, ..self }
    }

    /// Whether the known map has a vpool at this address.
    #[inline]
    pub(super) fn is_mapped(&self, at: ObjectAddress) -> bool {
        (at.ordinal as usize) < self.container.pool().map().targets().len()
    }

    /// Fails unless the newest map has the vpool of a transaction's part. Its leader would refuse each attempt as sent to a wrong place.
    #[boxed]
    pub(super) async fn find_participant(&self, at: ObjectAddress) -> Result<(), DsmError> {
        self.container.pool().refresh_map().await?;
        if self.is_mapped(at) { Ok(()) } else { self.learn_growth(at).await.map(drop) }
    }

    /// Gets the map that has the vpools of an object, and says that the caller's is stale. A writer has their level made if need be.
    ///
    /// For a reader, nothing of a missing level was ever written. It gets the ordinal of another vpool, which says just that.
    #[boxed]
    pub(super) async fn learn_growth(&self, at: ObjectAddress) -> Result<u32, DsmError> {
        let (pool, level) = (self.container.pool(), self.container.level_of((self.failures)(at.object)));
        let mut map = pool.refresh_map().await?;
        if !map.has_level(level) && map.version() == at.map_version {
            if !self.container.capabilities().permits(Capabilities::WRITE) {
                let own = self.container.level_of(0);
                let place =
                    map.targets().iter().position(|target| target.id.level() == own && !target.is_lost());
                return Ok(place.unwrap_or(0) as u32);
            }
            self.container.make_level(level).await?;
            map = pool.refresh_map().await?;
        }
        Err(match map.version() > at.map_version && at.map_version != 0 {
            true => DsmError::StaleMap { version: map.version() },
            false => DsmError::Invalid(format!("the pool has no targets for object {}", at.object)),
        })
    }
}
