//! Keeps the settings of an S3 bucket through a rollback. They are the attributes `user.s3.*` of the gateway's folder.
//!
//! # Invariants
//!
//! * The older settings are never written, also not for a moment: an expiry rule among them would delete the restored files.

use daos_dsr::client::{Action, Container, Patch};
use daos_xstream::{Env, boxed};

use super::Spot;
use crate::{
    Attributes, ExtendedAttributes, Fs, FsError, Inode, Kind, NewEntry, Presence,
    format::{inode::akeys_without_data, layout::akey},
    scan::S3_FOLDER,
};

fn is_setting(name: &[u8]) -> bool {
    name.starts_with(b"user.s3.")
}

/// The gateway's folder in one state of a file system. The default is that of a state without the folder.
#[derive(Debug, Default)]
pub struct BucketFolder(Option<(Spot, Inode, ExtendedAttributes)>);

impl BucketFolder {
    /// Whether the bucket has any setting.
    pub fn has_settings(&self) -> bool {
        self.xattrs().any(|(name, _)| is_setting(name))
    }

    /// Whether a patch that leads to this state would write its settings.
    pub fn is_revived_by(&self, patch: &Patch) -> bool {
        let is_here = |((object, dkey), ..): &(Spot, _, _)| (patch.object, &patch.dkey) == (*object, dkey);
        let sets_xattrs = patch.akey == akey::XATTRS && matches!(patch.action, Action::Set(_));
        sets_xattrs && self.0.as_ref().is_some_and(is_here)
    }

    fn xattrs(&self) -> impl Iterator<Item = (&Vec<u8>, &Vec<u8>)> {
        self.0.iter().flat_map(|(.., xattrs)| xattrs)
    }
}

impl<E: Env> Fs<Container<E>> {
    /// The gateway's folder in this state.
    #[boxed]
    pub async fn bucket_folder(&self) -> Result<BucketFolder, FsError> {
        let akeys = [akeys_without_data(), &[akey::XATTRS]].concat();
        let found = self.0.read(&self.root().place_of(S3_FOLDER), self.0.read_epoch(), &akeys).await?;
        let Some(found) = found.filter(|found| found.inode.kind() == Kind::Directory) else {
            return Ok(BucketFolder::default());
        };
        let xattrs = crate::attributes::xattrs::parse(S3_FOLDER, found.stored.xattrs())?;
        Ok(BucketFolder(Some(((found.at.document.id(), found.at.dkey), found.inode, xattrs))))
    }

    /// Ends a rollback that has left out the patches that revive `target`: the folder gets the settings of `kept`, and the other
    /// attributes of `target`. It is made again if only `kept` has it.
    #[boxed]
    pub async fn keep_bucket_settings(
        &self,
        target: &BucketFolder,
        kept: &BucketFolder,
    ) -> Result<(), FsError> {
        let root = self.root();
        if target.0.is_none() {
            let Some((_, inode, xattrs)) = kept.0.as_ref().filter(|_| kept.has_settings()) else {
                return Ok(());
            };
            let attributes = Attributes::new(inode.permissions, inode.uid, inode.gid);
            let new = NewEntry { xattrs: xattrs.clone(), ..NewEntry::new(Kind::Directory, attributes) };
            return match root.make(S3_FOLDER, &new).await {
                // The older state has a file of that name, or a gateway has just made the folder.
                Err(FsError::Exists(_)) => Ok(()),
                made => made.map(drop),
            };
        }
        let others = target.xattrs().filter(|(name, _)| !is_setting(name));
        let wanted: ExtendedAttributes = others
            .chain(kept.xattrs().filter(|(name, _)| is_setting(name)))
            .map(|(name, value)| (name.clone(), value.clone()))
            .collect();
        let folder = root.open_directory(S3_FOLDER).await?;
        let present = folder.extended_attributes().await?;
        for name in present.keys().filter(|name| !wanted.contains_key(*name)) {
            folder.set_extended_attribute((name, None), Presence::Any).await?;
        }
        for (name, value) in wanted.iter().filter(|(name, value)| present.get(*name) != Some(value)) {
            folder.set_extended_attribute((name, Some(value)), Presence::Any).await?;
        }
        Ok(())
    }
}
