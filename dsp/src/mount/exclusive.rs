//! Tells a caller whether the mount is the only writer of a file.

use daos_xstream::{Env, boxed};

use super::{Mount, Node, gathered::room_to_write};
use crate::FsError;

impl<E: Env> Mount<E> {
    /// Waits for what a write of `length` bytes would wait for: credit, and the write lease if it can be had.
    #[boxed]
    pub async fn prepare_write(&self, node: &Node<E>, length: u64) -> Result<(), FsError> {
        self.0.reserve(room_to_write(length)).await;
        self.0.make_exclusive(node).await.map(drop)
    }

    /// The size of a file, if the mount has its write lease. The answer holds until the caller next waits.
    pub fn exclusive_size(&self, node: &Node<E>) -> Option<u64> {
        self.0.cache.is_exclusive(node).then(|| node.with_cached(|cached| cached.now.inode.size)).flatten()
    }
}
