//! What has changed between two epochs: records of objects, paths, and the versions of one path.

use daos_dsp::history::is_gone;
use daos_dsr::client::{ChangeList, Compared, Patch};
use daos_types::{Among, Difference, Epoch};
use daos_xstream::{Env, boxed};

use super::{FileVersion, Hints, PathChanges};
use crate::{ClientEnv, Container, DaosError};

/// Longer values are named, and not given.
const VALUE_BYTES_MAX: u32 = 1024;
/// A reader takes no snapshot, so where history is short the present epoch may be gone before it is read.
const VERSIONS_ATTEMPTS: u32 = 4;
/// Versions among which the content before a rewrite is looked for.
const STAGES_MAX: usize = 1024;

/// A listing of the records that differ between two epochs. Its memory is bounded, however many they are.
pub struct ObjectChanges<E: Env = ClientEnv>(ChangeList<E>);

impl<E: Env> ObjectChanges<E> {
    /// The next differences, in no order: at least one, or none at the end. An error ends the listing.
    ///
    /// Bytes and long values that were written again count as changed, even if they are the same.
    #[boxed]
    pub async fn next(&mut self) -> Result<Vec<Difference>, DaosError> {
        while let mut page = self.0.next().await?
            && !page.is_empty()
        {
            page.retain(|difference| !Patch::is_of_index(difference.object));
            if !page.is_empty() {
                return Ok(page);
            }
        }
        Ok(Vec::new())
    }
}

impl<E: Env> Container<E> {
    /// An epoch in which nothing changes any more: the given one once that is so, or with `None` the present one. That has every
    /// change whose call has returned, also on a mount. It stays readable as long as the container's history reaches.
    pub async fn settle(&self, epoch: Option<Epoch>) -> Result<Epoch, DaosError> {
        Ok(self.handle().settle(epoch.unwrap_or(Epoch::MAX), true).await?)
    }

    /// Lists the records that differ between two epochs; 0 is the empty state. The time that it takes depends on what has changed.
    ///
    /// Each epoch is a snapshot, or within the history. [`settle`](Self::settle) gives the present one.
    #[boxed]
    pub async fn changes(&self, from: Epoch, to: Epoch) -> Result<ObjectChanges<E>, DaosError> {
        self.settle(Some(from.max(to))).await?;
        let compared = Compared { from, to, among: Among::All, value_bytes_max: VALUE_BYTES_MAX };
        Ok(ObjectChanges(ChangeList::new(&self.objects, compared, Default::default())))
    }

    /// The same for the file system: paths that were made, changed, removed or moved.
    pub async fn path_changes(&self, from: Epoch, to: Epoch) -> Result<PathChanges<E>, DaosError> {
        self.settle(Some(from.max(to))).await?;
        Ok(self.mount_at(from).await?.changes_until(&self.mount_at(to).await?, None, &Hints::default())?)
    }

    /// The versions of a path that history and snapshots still have, newest first.
    pub async fn versions(&self, path: impl AsRef<[u8]>) -> Result<Vec<FileVersion>, DaosError> {
        self.newest_versions(path.as_ref(), usize::MAX, false).await
    }

    /// The version to which a restore without a moment takes a file: the newest one with content that the file has lost.
    /// `is_for_mount` is that of [`newest_versions`](Self::newest_versions).
    pub async fn previous_version(
        &self,
        path: &[u8],
        is_for_mount: bool,
    ) -> Result<Option<FileVersion>, DaosError> {
        let mut count_max = 4;
        loop {
            let versions = self.newest_versions(path, count_max, is_for_mount).await?;
            let Some(newest) = versions.first() else { return Ok(None) };
            let (version, is_final) =
                self.mount_at(newest.epoch).await?.lost_version(path, &versions).await?;
            if is_final || versions.len() < count_max || count_max >= STAGES_MAX {
                return Ok(version);
            }
            count_max *= 16;
        }
    }

    /// The first `count_max` [versions](Self::versions). For a mount's user the path leads through no symbolic link, and other
    /// mounts are not made to store what they have gathered.
    pub async fn newest_versions(
        &self,
        path: &[u8],
        count_max: usize,
        is_for_mount: bool,
    ) -> Result<Vec<FileVersion>, DaosError> {
        let mut attempts = 1..VERSIONS_ATTEMPTS;
        loop {
            let (newest, snapshots) =
                (self.handle().settle(Epoch::MAX, !is_for_mount).await?, self.snapshots().await?);
            let list = async {
                Ok(self
                    .mount_at(newest)
                    .await?
                    .newest_versions((path, !is_for_mount), (newest, &snapshots), count_max)
                    .await?)
            };
            match list.await {
                Err(DaosError::Fs(error)) if is_gone(&error) && attempts.next().is_some() => {}
                listed => return listed,
            }
        }
    }
}
