//! Calls about the hardware of one engine.

use daos_xstream::Env;
use uuid::Uuid;

use super::{DsmError, Service};
use crate::rpc::{
    Malformed, management, module,
    node::{DriveEntry, DriveRemoval, LinkFigures, NodeCall, NodeReply, NodeRequest, Reshape, Vitals},
};

const MISMATCH: Malformed = Malformed("the reply to another request");

impl<E: Env> Service<E> {
    /// The drives of an engine.
    pub async fn drives(&self, rank: u32) -> Result<Vec<DriveEntry>, DsmError> {
        let mut all = Vec::new();
        loop {
            let reply = self.ask_node(rank, NodeRequest::Drives { skip: all.len() as u32 }).await?;
            let NodeReply::Drives { drives, more } = reply else { return Err(MISMATCH.into()) };
            let is_last = !more || drives.is_empty();
            all.extend(drives);
            if is_last {
                return Ok(all);
            }
        }
    }

    /// Has an engine take in the new drives of its server file, and forget the drive `replaces`. Returns the new drives' UUIDs.
    pub async fn drives_add(
        &self,
        rank: u32,
        force: bool,
        replaces: Option<Uuid>,
    ) -> Result<Vec<Uuid>, DsmError> {
        let request = NodeRequest::AddDrives { number: self.caller.new_request(), force, replaces };
        let call = NodeCall { identity: self.identity(), rank, request };
        match self.change_as(0, module::MANAGEMENT, management::NODE, &call).await? {
            NodeReply::AddDrives(added) => Ok(added),
            _ => Err(MISMATCH.into()),
        }
    }

    /// Has one drive of an engine, or each, use the room by which it was enlarged.
    pub async fn drives_grow(&self, rank: u32, only: Option<Uuid>) -> Result<(), DsmError> {
        self.reshape(rank, Reshape::Grow(only)).await
    }

    /// Has an engine begin to empty a drive, and take it out then. Refused unless its pools fit on the other drives.
    pub async fn drive_remove(&self, rank: u32, drive: Uuid) -> Result<(), DsmError> {
        self.reshape(rank, Reshape::Remove(drive)).await
    }

    /// Cancels the removal of a drive. What has moved stays where it is.
    pub async fn drive_keep(&self, rank: u32, drive: Uuid) -> Result<(), DsmError> {
        self.reshape(rank, Reshape::Keep(drive)).await
    }

    /// How far the removal of a drive has come.
    pub async fn drive_removal(&self, rank: u32, drive: Uuid) -> Result<DriveRemoval, DsmError> {
        let call = NodeCall {
            identity: self.identity(),
            rank,
            request: NodeRequest::Reshape(Reshape::Progress(drive)),
        };
        match self.call(module::MANAGEMENT, management::RESHAPE, &call).await? {
            NodeReply::Removal(removal) => Ok(removal),
            _ => Err(MISMATCH.into()),
        }
    }

    async fn reshape(&self, rank: u32, change: Reshape) -> Result<(), DsmError> {
        let call = NodeCall { identity: self.identity(), rank, request: NodeRequest::Reshape(change) };
        match self.change_as(0, module::MANAGEMENT, management::RESHAPE, &call).await? {
            NodeReply::Done => Ok(()),
            _ => Err(MISMATCH.into()),
        }
    }

    /// Tests the network from one engine to another. `None`: there are not two network endpoints to test between.
    pub async fn link_test(&self, from: u32, to: u32) -> Result<Option<LinkFigures>, DsmError> {
        match self.ask_node(from, NodeRequest::TestLink { to }).await? {
            NodeReply::TestLink(figures) => Ok(figures),
            _ => Err(MISMATCH.into()),
        }
    }

    /// What an engine knows of its own health.
    pub async fn vitals(&self, rank: u32) -> Result<Vitals, DsmError> {
        match self.ask_node(rank, NodeRequest::Vitals).await? {
            NodeReply::Vitals(vitals) => Ok(vitals),
            _ => Err(MISMATCH.into()),
        }
    }

    async fn ask_node(&self, rank: u32, request: NodeRequest) -> Result<NodeReply, DsmError> {
        self.call(
            module::MANAGEMENT,
            management::NODE,
            &NodeCall { identity: self.identity(), rank, request },
        )
        .await
    }
}
