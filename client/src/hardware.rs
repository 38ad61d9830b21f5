//! The drives of engines and the network between them, for administrators.

use daos_dsm::rpc::node::{DriveEntry, DriveRemoval, LinkFigures, Vitals};
use daos_xstream::{Env, rpc::Status};
use uuid::Uuid;

use crate::{Client, DaosError};

impl<E: Env> Client<E> {
    /// What an engine that has joined knows of its own health. `None`: it does not know its hardware.
    pub async fn vitals(&self, rank: u32) -> Result<Option<Vitals>, DaosError> {
        match self.service.vitals(rank).await {
            Err(error) if error.status() == Status::NO_SUCH_PROCEDURE => Ok(None),
            vitals => Ok(Some(vitals?)),
        }
    }

    /// The drives of an engine that has joined the system. An engine without drives lists its folder.
    pub async fn drives(&self, rank: u32) -> Result<Vec<DriveEntry>, DaosError> {
        Ok(self.service.drives(rank).await?)
    }

    /// Has an engine read its server file again, and take in the listed drives that are new. Returns their UUIDs.
    ///
    /// A drive with foreign data is refused, unless forced. The engine forgets the missing or faulty drive `replaces`.
    pub async fn drives_add(
        &self,
        rank: u32,
        force: bool,
        replaces: Option<Uuid>,
    ) -> Result<Vec<Uuid>, DaosError> {
        Ok(self.service.drives_add(rank, force, replaces).await?)
    }

    /// Has one drive of an engine, or each, use the room by which it was enlarged.
    pub async fn drives_grow(&self, rank: u32, only: Option<Uuid>) -> Result<(), DaosError> {
        Ok(self.service.drives_grow(rank, only).await?)
    }

    /// Has an engine begin to empty a drive, and take it out then. Refused unless its pools fit on the other drives.
    pub async fn drive_remove(&self, rank: u32, drive: Uuid) -> Result<(), DaosError> {
        Ok(self.service.drive_remove(rank, drive).await?)
    }

    /// Cancels the removal of a drive. What has moved stays where it is.
    pub async fn drive_keep(&self, rank: u32, drive: Uuid) -> Result<(), DaosError> {
        Ok(self.service.drive_keep(rank, drive).await?)
    }

    /// How far the removal of a drive has come.
    pub async fn drive_removal(&self, rank: u32, drive: Uuid) -> Result<DriveRemoval, DaosError> {
        Ok(self.service.drive_removal(rank, drive).await?)
    }

    /// Has one engine move messages and bulk data to another and back. Fails if they do not return unchanged.
    ///
    /// With the same rank twice it runs between two targets of that engine. `None`: the engine has one target, or no network.
    pub async fn link_test(&self, from: u32, to: u32) -> Result<Option<LinkFigures>, DaosError> {
        Ok(self.service.link_test(from, to).await?)
    }
}
