//! The past of a container: what has changed, rollback, and copies that are kept up to date by streams.
//!
//! ```no_run
//! # async fn backup(home: &daos::Container, vault: &daos::Pool, monday: daos::Epoch) -> Result<(), daos::DaosError> {
//! let tuesday = home.snapshot_create(None).await?;
//! let mut sending = home.send(tuesday, Some(monday)).await?;
//! vault.container_receive("home", async || sending.next().await, |_| {}).await?;
//! # Ok(())
//! # }
//! ```
//!
//! [`StreamWriter`] and [`StreamReader`] make bytes of the frames, and frames of the bytes. [`crate::copy::Restore`] brings single
//! files and folders back. [`Removals`] finds what was removed, and [`crate::copy::Undelete`] makes it again.

mod changes;
mod lineage;
mod mirror;
mod receiving;
mod removals;
mod rewinding;
mod rollback;
mod sending;

use daos_dsm::client::DsmError;
use daos_xstream::{Env, rpc::Status};

pub use changes::ObjectChanges;
pub use daos_dsm::rpc::{
    cuts::{CutCause, HistoryReach},
    history::CopyState,
};
pub use daos_dsp::history::{
    ChangeKind, FileVersion, Hints, PathChange, PathChanges, Removal, RemovalsCursor,
};
pub use daos_dsr::{
    client::{Action, Patch},
    stream::{Frame, Header, StreamError, StreamReader, StreamWriter},
};
pub use daos_types::{Content, Difference};
pub use mirror::MirrorOptions;
pub use receiving::Received;
pub use removals::{Loss, Missing, RemovalSource, Removals, Removed};
pub use rollback::RolledBack;
pub use sending::Sending;

use crate::{Container, DaosError, Epoch, SnapshotEntry};

/// Longer values are fetched one by one.
const LISTED_BYTES_MAX: u32 = 16 << 10;

/// What has been changed so far.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Traffic {
    /// Values and runs of bytes that were written or removed.
    pub records: u64,
    /// Bytes of those that were written.
    pub bytes: u64,
}

impl Traffic {
    /// Counts a patch.
    pub fn add(&mut self, patch: &Patch) {
        self.records += 1;
        self.bytes += patch.data_bytes() as u64;
    }
}

fn refused(status: Status, message: impl Into<String>) -> DaosError {
    DsmError::Refused { status, message: message.into() }.into()
}

fn has_prefix(snapshot: &SnapshotEntry, prefix: &str) -> bool {
    snapshot.name.as_ref().is_some_and(|name| name.as_str().starts_with(prefix))
}

impl<E: Env> Container<E> {
    /// Whether it was made for files.
    pub fn is_posix(&self) -> bool {
        self.handle().properties().layout == "POSIX"
    }

    /// Refuses to undo to a snapshot of accounting. Its next round would destroy that snapshot in the middle of the work.
    #[doc(hidden)]
    pub async fn check_lasting(&self, epoch: Epoch) -> Result<(), DaosError> {
        let mut snapshots = self.snapshot_list().await?.into_iter();
        if snapshots.any(|one| one.epoch == epoch && daos_dsp::accounting::is_own_snapshot(&one)) {
            let message = "this snapshot belongs to accounting, and goes with its next round; choose another snapshot or time";
            return Err(refused(Status::INVALID, message));
        }
        Ok(())
    }

    /// Keeps a settled epoch readable: in a snapshot named `PREFIX` and the epoch, unless it has one.
    async fn keep(&self, epoch: Epoch, prefix: &str) -> Result<(), DaosError> {
        match self.snapshot_create_named(Some(epoch), &format!("{prefix}{epoch}")).await {
            Err(error) if error.status() == Status::EXISTS.0 && self.snapshots().await?.contains(&epoch) => {
                Ok(())
            }
            taken => taken.map(drop),
        }
    }

    /// The same for the present state. Returns its epoch.
    async fn keep_present(&self, prefix: &str) -> Result<Epoch, DaosError> {
        use daos_xstream::Clock;
        if self.handle().is_timed() {
            // Its epoch is not known before it is taken, and without history it may be gone by then.
            let name = format!("{prefix}{}", self.env().clock().wall().0 / 1_000_000);
            return self.snapshot_create_named(None, &name).await;
        }
        let epoch = self.epochs().await?.container_hce;
        self.keep(epoch, prefix).await.map(|()| epoch)
    }

    /// Destroys the snapshots whose names begin with `prefix`, except for these.
    async fn release(&self, prefix: &str, except: &[Epoch]) -> Result<(), DaosError> {
        let as_administrator = self.client().caller().config().as_administrator;
        for snapshot in self.snapshot_list().await? {
            if has_prefix(&snapshot, prefix) && !except.contains(&snapshot.epoch) {
                match self.snapshot_destroy(snapshot.epoch).await {
                    // It is a user's snapshot, and stays.
                    Err(error) if as_administrator && error.status() == Status::NOT_PERMITTED.0 => {}
                    destroyed => destroyed?,
                }
            }
        }
        Ok(())
    }

    /// Closes the handle whatever came of its work, and passes that on.
    async fn close_after<T>(self, outcome: Result<T, DaosError>) -> Result<T, DaosError> {
        let closed = self.close().await;
        outcome.and_then(|value| closed.map(|()| value))
    }
}
