//! What the layer needs of a drive.

use std::{ops::Range, rc::Rc, sync::Arc};

use daos_xstream::{Doing, Durability, IoBuffer, MediaError, Transfer, join_all};

use crate::{CLUSTER_BYTES, Label};

/// A drive, as one xstream reaches it. Calls mean what those of [`daos_xstream::MediaFile`] do.
pub trait Device {
    /// Fills the buffer from `offset`.
    fn read(&self, offset: u64, buffer: IoBuffer) -> Transfer;
    /// The same while the core stands still.
    fn read_blocking(&self, offset: u64, buffer: &mut IoBuffer) -> Result<(), MediaError>;
    /// Writes the buffer at `offset`.
    fn write(&self, offset: u64, buffer: IoBuffer, durability: Durability) -> Transfer;
    /// Makes all completed writes durable.
    fn flush(&self) -> Doing;
    /// Whether a durable write costs a flush. Concurrent ones then share theirs.
    fn flushes_durable_writes(&self) -> bool {
        false
    }
    /// Has whole clusters read as zeros, in the cheapest way. That is durable after the next flush.
    fn zero(self: Rc<Self>, bytes: Range<u64>) -> Doing;
}

/// A drive that this process has claimed.
pub trait Source<E>: Send + Sync {
    /// The way to it from the xstream of `env`.
    fn attach(self: Arc<Self>, env: &E) -> Result<Rc<dyn Device>, MediaError>;
    /// The bytes that the device has now, which may be more than this reaches.
    fn measure(&self) -> Result<u64, MediaError>;
    /// The same drive, as far as its first `bytes`. It has so many.
    fn widen(self: Arc<Self>, bytes: u64) -> Result<Arc<dyn Source<E>>, MediaError>;
}

/// A drive that carries the label of this engine.
pub struct Found<E> {
    /// Its label.
    pub label: Label,
    /// Where it is today.
    pub path: String,
    /// Its kind, for administrators.
    pub class: String,
    /// The drive.
    pub source: Arc<dyn Source<E>>,
}

/// Writes zeros to whole clusters.
pub async fn write_zeros(device: &dyn Device, bytes: Range<u64>) -> Result<(), MediaError> {
    const AT_ONCE: usize = 4;
    let offsets: Vec<u64> = bytes.step_by(CLUSTER_BYTES as usize).collect();
    for some in offsets.chunks(AT_ONCE) {
        let write = |offset: &u64| {
            let mut zeros = IoBuffer::for_overwrite(CLUSTER_BYTES as usize);
            zeros.as_mut_slice().fill(0);
            device.write(*offset, zeros, Durability::Volatile)
        };
        join_all(some.iter().map(write)).await.into_iter().try_for_each(|(_, written)| written)?;
    }
    Ok(())
}
