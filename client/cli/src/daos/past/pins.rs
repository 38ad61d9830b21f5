//! The snapshot that keeps the moment of an undo until that is finished. With it, the same command finds the same moment again.

use std::hash::{DefaultHasher, Hash, Hasher};

use daos::{Container, Epoch, SnapshotEntry};
use daos_program::{
    moments::epoch_named,
    output::{Failure, warn},
};
use daos_xstream::rpc::Status;

use super::{arguments::Moment, shown};

/// After so many milliseconds, "5 minutes ago" no longer means what it meant to an undo that was not finished.
const RESUMED_WITHIN_MS: u64 = 24 * 3600 * 1000;

/// The snapshots of one kind of undo, at one path.
pub struct Pins {
    prefix: String,
}

/// The moment of an undo.
pub struct Pin {
    pub epoch: Epoch,
    /// This run has taken its snapshot.
    is_new: bool,
}

fn digest(value: impl Hash) -> u32 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish() as u32
}

fn name_of(snapshot: &SnapshotEntry) -> &str {
    snapshot.name.as_ref().map_or("", |name| name.as_str())
}

impl Pins {
    pub fn of(kind: &str, path: &str) -> Self {
        Self { prefix: format!("{kind}-{:08x}-", digest(path.trim_end_matches('/'))) }
    }

    /// Keeps a moment, or finds that of the same command which was not finished.
    pub async fn pin(&self, container: &Container, moment: &Moment) -> Result<Pin, Failure> {
        let name = format!("{}{:08x}", self.prefix, digest((&moment.snap, moment.epoch, &moment.at)));
        let earlier = container.snapshot_list().await?.into_iter().find(|snapshot| name_of(snapshot) == name);
        if let (Some(SnapshotEntry { epoch, .. }), Some(time)) = (earlier, &moment.at) {
            if epoch_named(container, time).await?.0.abs_diff(epoch.0) < RESUMED_WITHIN_MS {
                warn(&format!(
                    "this command was not finished; it goes on with {}",
                    shown(container, epoch).await
                ));
                return Ok(Pin { epoch, is_new: false });
            }
            container.snapshot_destroy(epoch).await?;
        }
        let epoch = container.settle(Some(moment.epoch(container).await?)).await?;
        if container.snapshots().await?.contains(&epoch) {
            container.check_lasting(epoch).await?;
            return Ok(Pin { epoch, is_new: false });
        }
        match container.snapshot_create_named(Some(epoch), &name).await {
            // Another undo was faster.
            Err(error) if error.status() == Status::EXISTS.0 => Ok(Pin { epoch, is_new: false }),
            taken => Ok(Pin { epoch: taken?, is_new: true }),
        }
    }

    /// Passes the outcome of the undo on. A success needs no snapshot any more, and neither does a failure that has changed nothing.
    pub async fn release<T>(
        &self,
        container: &Container,
        pin: &Pin,
        outcome: Result<T, Failure>,
        has_begun: bool,
    ) -> Result<T, Failure> {
        if outcome.is_err() && pin.is_new && !has_begun {
            // What went wrong first is what people have to know.
            let _ = container.snapshot_destroy(pin.epoch).await;
        }
        let value = outcome?;
        for snapshot in container
            .snapshot_list()
            .await?
            .iter()
            .filter(|snapshot| name_of(snapshot).starts_with(&self.prefix))
        {
            container.snapshot_destroy(snapshot.epoch).await?;
        }
        Ok(value)
    }
}
