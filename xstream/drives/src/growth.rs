//! A drive takes the room by which its device was enlarged. Its label and the areas of the file table stay.
//!
//! # Invariant
//!
//! * A file gets a new cluster only when all xstreams reach it, and the new size is durable.

use daos_xstream::{Env, MediaError};
use uuid::Uuid;

use crate::{CLUSTER_BYTES, Manager, Unfit, canaries::SHORT_DEVICE, table::Record};

impl<E: Env> Manager<E> {
    /// Has a drive use all of its device. Returns the bytes that it has gained.
    pub async fn grow(&self, uuid: Uuid) -> Result<u64, Unfit> {
        let _alone = self.reshaping.acquire().await;
        let drive = self.number_of(uuid)?;
        let (before, clusters) = (self.set().drive(drive).clusters(), self.measure(drive)?);
        if clusters <= before {
            return Ok(0);
        }
        self.widen(drive, clusters)?;
        self.ports.reattach_everywhere(drive).await?;
        let end = u64::from(clusters) * CLUSTER_BYTES;
        self.ports.zero(drive, end - CLUSTER_BYTES..end, true).await?;
        self.ports.flush(drive).await?;
        self.thawed().await;
        self.record(Record::Grown { drive, clusters });
        self.settle().await?;
        self.set().drive(drive).grow_to(clusters);
        self.spaces.borrow_mut().entry(drive).or_default().give(before - 1..clusters - 1);
        self.reclaim();
        tracing::info!(drive = %uuid, bytes = end, "a drive has grown");
        Ok(u64::from(clusters - before) * CLUSTER_BYTES)
    }

    /// For a start, before any transfer. A drive whose device is shorter than the table says is out.
    pub(crate) fn take_back_growth(&self) {
        for (&drive, &clusters) in &self.table.borrow().grown {
            self.set().drive(drive).grow_to(clusters);
            if self.set().check(1 << drive).is_err() {
                continue;
            }
            let widened = self.measure(drive).and_then(|found| {
                if found < clusters && !self.ports.env.has_defect(SHORT_DEVICE) {
                    return Err(MediaError::Failed(format!(
                        "it has shrunk from {clusters} MiB to {found} MiB"
                    )));
                }
                self.widen(drive, clusters)
            });
            if let Err(error) = widened {
                self.set().fail(drive, error.to_string());
            }
        }
    }

    /// The clusters that the device of a drive has now; 0 if the drive is out.
    pub(crate) fn measure(&self, drive: u8) -> Result<u32, MediaError> {
        let source = self.set().drive(drive).source().clone();
        let bytes = source.map_or(Ok(0), |source| source.measure())?;
        Ok(u32::try_from(bytes / CLUSTER_BYTES).unwrap_or(u32::MAX))
    }

    fn widen(&self, drive: u8, clusters: u32) -> Result<(), MediaError> {
        if let Some(source) = &mut *self.set().drive(drive).source() {
            *source = source.clone().widen(u64::from(clusters) * CLUSTER_BYTES)?;
        }
        Ok(())
    }
}
