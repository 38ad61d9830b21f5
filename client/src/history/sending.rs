//! Makes the frames of a stream.

use std::vec;

use daos_dsm::{client::ContainerHandle, rpc::history::SnapshotIdentity};
use daos_dsp::history::is_of_clients;
use daos_dsr::client::{ChangesCursor, Compared, Patches};
use daos_types::{Among, Epoch};
use daos_xstream::{Clock, Env, boxed, rpc::Status};

use super::{
    Frame, Header, LISTED_BYTES_MAX,
    lineage::{self, Lineage, Past},
    refused,
};
use crate::{ClientEnv, Container, DaosError};

/// A stream under way.
pub struct Sending<E: Env = ClientEnv> {
    /// The frames before the patches.
    first: vec::IntoIter<Frame>,
    patches: Patches<E>,
    is_posix: bool,
    source: ContainerHandle<E>,
    /// The epoch that is sent, and its identity at the beginning.
    sent: (Epoch, SnapshotIdentity),
}

impl<E: Env> Container<E> {
    /// Begins the stream of an epoch: all of it, or what has changed `since` an older one. Both should be snapshots, because history
    /// may end while the stream is made. Attributes and properties are those of now.
    #[boxed]
    pub async fn send(&self, epoch: Epoch, since: Option<Epoch>) -> Result<Sending<E>, DaosError> {
        if since.is_some_and(|since| since >= epoch) {
            return Err(refused(
                Status::INVALID,
                "a stream is based on an older snapshot than the one that it has",
            ));
        }
        let header = self.header(self.settle(Some(epoch)).await?, since.unwrap_or_default()).await?;
        // In this order, a loss in between shows in one of both.
        let sent = self.handle().snapshot_identity(header.epoch, false).await?;
        let base = self.handle().snapshot_identity(header.base, false).await?;
        self.send_from(header, Lineage { base, sent }, Default::default()).await
    }

    pub(super) async fn header(&self, epoch: Epoch, base: Epoch) -> Result<Header, DaosError> {
        let reply = self.handle().query().await?;
        let snapshot = self.snapshot_list().await?.into_iter().find(|snapshot| snapshot.epoch == epoch);
        let taken_ms = match self.handle().copy_state().await? {
            Some(copy) if copy.shown == epoch => copy.taken_ms,
            _ if self.handle().is_timed() => self.timeline().await?.time_ms(epoch),
            _ => self.env().clock().wall().0 / 1_000_000,
        };
        Ok(Header {
            source: reply.uuid,
            base,
            epoch,
            taken_ms,
            name: snapshot.and_then(|snapshot| snapshot.name),
            kind: reply.properties.kind,
            layout: reply.properties.layout,
            object_class: reply.properties.object_class,
            history: reply.properties.history,
            quota: reply.properties.quota,
            schedule: reply.schedule,
        })
    }

    pub(super) async fn send_from(
        &self,
        header: Header,
        lineage: Lineage,
        cursor: ChangesCursor,
    ) -> Result<Sending<E>, DaosError> {
        let compared = Compared {
            from: header.base,
            to: header.epoch,
            among: Among::All,
            value_bytes_max: LISTED_BYTES_MAX,
        };
        let mut attributes = self.handle().attributes_get(Vec::new()).await?;
        attributes.retain(|(name, _)| name != lineage::ATTRIBUTE);
        let (second, sent) = (lineage.frame(&header), (header.epoch, lineage.sent));
        let mut first = vec![Frame::Header(header)];
        first.extend(second);
        first.extend(attributes.into_iter().map(|(name, value)| Frame::Attribute(name, value)));
        Ok(Sending {
            first: first.into_iter(),
            patches: Patches::new(&self.objects, compared, cursor),
            is_posix: self.is_posix(),
            source: self.handle().clone(),
            sent,
        })
    }
}

impl<E: Env> Sending<E> {
    /// The next frame. The last one is [`Frame::End`]. An error ends the stream.
    #[boxed]
    pub async fn next(&mut self) -> Result<Frame, DaosError> {
        if let Some(frame) = self.first.next() {
            return Ok(frame);
        }
        let mut patches = self.patches.next().await?;
        if patches.is_empty() {
            let (epoch, before) = self.sent;
            if Past::of(before, self.source.snapshot_identity(epoch, false).await?) == Past::Other {
                let message = format!(
                    "the snapshot of epoch {epoch} was destroyed, or has lost data, while it was sent; send another one"
                );
                return Err(refused(Status::CANCELED, message));
            }
            return Ok(Frame::End);
        }
        patches.retain(|patch| !(self.is_posix && is_of_clients(patch.object)));
        Ok(Frame::Patches(patches))
    }

    /// Where the same stream goes on behind the frames so far, if that can be said at the moment.
    pub(super) fn cursor(&self) -> Option<ChangesCursor> {
        self.patches.cursor()
    }
}
