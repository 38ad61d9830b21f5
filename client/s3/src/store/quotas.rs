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
        let accounts = Box::pin(self.accounts(key, attributes, exceeded.has_folders())).await?;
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
        let (attributes, current) = self.owner_ahead(key, user).await?;
        self.check_quota(key, (&attributes, size), current.as_ref()).await
    }

    /// A part adds bytes. Its upload counts as a file already.
    pub async fn check_quota_for_part(&self, key: Key<'_>, user: Identity) -> Result {
        let (exceeded, (attributes, _)) = (self.watch.exceeded().await, self.owner_ahead(key, user).await?);
        Ok(exceeded.check(self.accounts(key, &attributes, exceeded.has_folders()).await?, Resource::Bytes)?)
    }

    /// The owner and group that an object of `user` would get, and what it would replace.
    async fn owner_ahead(&self, key: Key<'_>, user: Identity) -> Result<(Attributes, Option<Object>)> {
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
        Ok((attributes, current))
    }

    async fn accounts(&self, key: Key<'_>, owner: &Attributes, with_folders: bool) -> Result<Vec<Account>> {
        let mut accounts = vec![Account::User(owner.uid), Account::Group(owner.gid)];
        if with_folders {
            accounts.extend(self.folders_above(key).await?);
        }
        Ok(accounts)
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
