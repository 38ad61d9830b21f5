//! Makes the frames of a stream.

use std::vec;

use daos_dsp::history::is_of_clients;
use daos_dsr::client::{ChangesCursor, Compared, Patches};
use daos_types::{Among, Epoch};
use daos_xstream::{Clock, Env, boxed, rpc::Status};

use super::{Frame, Header, LISTED_BYTES_MAX, refused};
use crate::{ClientEnv, Container, DaosError};

/// A stream under way.
pub struct Sending<E: Env = ClientEnv> {
    /// The frames before the patches.
    first: vec::IntoIter<Frame>,
    patches: Patches<E>,
    is_posix: bool,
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
        self.send_from(header, Default::default()).await
    }

    pub(super) async fn header(&self, epoch: Epoch, base: Epoch) -> Result<Header, DaosError> {
        let reply = self.handle().query().await?;
        let snapshot = self.snapshot_list().await?.into_iter().find(|snapshot| snapshot.epoch == epoch);
        let taken_ms = match self.handle().copy_state().await? {
            Some(copy) if copy.shown == epoch => copy.taken_ms,
            _ if self.handle().is_timed() => epoch.0,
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
        cursor: ChangesCursor,
    ) -> Result<Sending<E>, DaosError> {
        let compared = Compared {
            from: header.base,
            to: header.epoch,
            among: Among::All,
            value_bytes_max: LISTED_BYTES_MAX,
        };
        let attributes = self.handle().attributes_get(Vec::new()).await?;
        let mut first = vec![Frame::Header(header)];
        first.extend(attributes.into_iter().map(|(name, value)| Frame::Attribute(name, value)));
        Ok(Sending {
            first: first.into_iter(),
            patches: Patches::new(&self.objects, compared, cursor),
            is_posix: self.is_posix(),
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
