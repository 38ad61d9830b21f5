//! The identities of snapshots in streams and copies. They keep a copy from mixing two pasts of its source.
//!
//! A stream has them as its first attribute.

use daos_dsm::rpc::{control, history::SnapshotIdentity};
use daos_types::Epoch;
use daos_xstream::rpc::Status;
use serde::{Deserialize, Serialize};

use super::{Frame, Header, refused};
use crate::DaosError;

/// The name of that attribute.
pub(super) const ATTRIBUTE: &str = "daos.stream.lineage";

/// The identities of a stream's two snapshots. Part of the format.
#[derive(Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Lineage {
    pub base: SnapshotIdentity,
    pub sent: SnapshotIdentity,
}

impl Lineage {
    /// The frame that follows `header`, if there is anything to say.
    pub fn frame(self, header: &Header) -> Option<Frame> {
        let value = control::encode(&((header.source, header.base, header.epoch), self));
        (self != Self::default()).then(|| Frame::Attribute(ATTRIBUTE.to_owned(), value))
    }

    /// What the frame behind `header` says. A copy may have the attribute stored by release 0.2.0, and pass it on in streams that it is not about.
    pub fn of(header: &Header, frame: &Frame) -> Self {
        let found = match frame {
            Frame::Attribute(name, value) if name == ATTRIBUTE => {
                control::decode::<((uuid::Uuid, Epoch, Epoch), Self)>(value).ok()
            }
            _ => None,
        };
        let own = found.filter(|(stream, _)| *stream == (header.source, header.base, header.epoch));
        own.map(|(_, lineage)| lineage).unwrap_or_default()
    }
}

/// The identities that a copy stores. Part of the format.
#[derive(Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Identities {
    /// Of the source's snapshot that the copy shows.
    pub source: SnapshotIdentity,
    /// Of the copy's own snapshot of that state.
    pub shown: SnapshotIdentity,
    /// Of the source's snapshot that a mirror is sending.
    pub resume: SnapshotIdentity,
}

/// Whether an epoch has the state that it had before.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Past {
    Same,
    Other,
    Unchecked,
}

impl Past {
    pub fn of(before: SnapshotIdentity, now: SnapshotIdentity) -> Self {
        match (before, now) {
            (SnapshotIdentity::Unknown | SnapshotIdentity::Absent, _) | (_, SnapshotIdentity::Unknown) => {
                Self::Unchecked
            }
            _ if before == now => Self::Same,
            _ => Self::Other,
        }
    }
}

/// The refusal of a source that lacks the snapshot which its copy shows.
pub(super) fn other_past(base: Epoch) -> DaosError {
    let message = format!(
        "the source no longer has the snapshot of epoch {base} that the copy shows: it was restored from a backup, has lost data, or \
         the snapshot was destroyed. The copy is unchanged, and may have the only newer data; keep it with daos container promote, \
         and mirror or send everything into a new container"
    );
    refused(Status::EPOCH_GONE, message)
}
