//! Quotas of users, groups and folders. An object counts as the file that it is.

use daos::{
    Identity,
    fs::{
        Attributes, Kind,
        accounting::{Account, Resource},
    },
};

use super::{
    key::Key,
    record::{Object, Record},
    settings::Versioning,
};
use crate::{buckets::Bucket, errors::Result};

impl Bucket {
    /// Refuses an object that adds bytes or a file to an account at its quota. It has these attributes, and replaces `current`.
    pub async fn check_quota(
        &self,
        key: Key<'_>,
        (attributes, size): (&Attributes, u64),
        current: Option<&Object>,
    ) -> Result {
        let exceeded = self.watch.exceeded().await;
        if exceeded.is_empty() {
            return Ok(());
        }
        let mut accounts = vec![Account::User(attributes.uid), Account::Group(attributes.gid)];
        if exceeded.has_folders() {
            accounts.extend(Box::pin(self.folders_above(key)).await?);
        }
        let freed = current.filter(|_| self.settings.versioning == Versioning::Never);
        if size > freed.map_or(0, |object| object.inode.size) {
            exceeded.check(accounts.iter().copied(), Resource::Bytes)?;
        }
        if freed.is_none() {
            exceeded.check(accounts, Resource::Files)?;
        }
        Ok(())
    }

    /// The same before a long body is read.
    pub async fn check_quota_ahead(&self, key: Key<'_>, user: Identity, size: u64) -> Result {
        if self.watch.exceeded().await.is_empty() {
            return Ok(());
        }
        let current = self.current(key).await?.map(|found| found.object);
        let attributes = match &current {
            Some(Object { inode, .. }) => Attributes::new(0, inode.uid, inode.gid),
            None => {
                self.nearest_folder(key.parents())
                    .await?
                    .0
                    .new_entry(Kind::File, user, &Record::default())?
                    .attributes
            }
        };
        self.check_quota(key, (&attributes, size), current.as_ref()).await
    }

    async fn folders_above(&self, key: Key<'_>) -> Result<Vec<Account>> {
        let mut folder = self.root.directory.clone();
        let mut accounts = vec![Account::Folder(folder.object())];
        for name in key.parents().map(str::as_bytes) {
            match folder.describe(name).await? {
                Some((inode, _)) if inode.kind() == Kind::Directory => folder = folder.child(name, &inode)?,
                _ => break,
            }
            accounts.push(Account::Folder(folder.object()));
        }
        Ok(accounts)
    }
}
