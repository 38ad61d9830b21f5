//! The limits of accounts, and the list of those that have reached one.
//!
//! # Invariant
//!
//! * A change of a limit makes the next round run. So that corrects a list which was made from older limits at the same time.

use std::collections::BTreeSet;

use daos_dsr::client::{Container, Document, Fetched};
use daos_types::{Epoch, ObjectId, ObjectType};
use daos_xstream::{Env, boxed, join_all};
use serde::{Deserialize, Serialize};

use super::{
    Account, Resource, Usage,
    ledger::{self, AT_ONCE, EXCEEDED, GROUPS, Head, Ledger, MEMBER, USERS, Writes},
};
use crate::{
    Fs, FsError, accounting,
    format::{
        folder::{ALIVE, OWN_DKEY},
        layout,
    },
    history::Hints,
};

/// The dkey of all limits.
const LIMITS: &[u8] = b"limits";

/// How much an account may hold. `None` is no limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Limits {
    /// The sizes of its files.
    pub bytes: Option<u64>,
    /// Its files and folders together.
    pub files: Option<u64>,
}

/// The usage of an account, and its limits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Quota {
    /// The account.
    pub account: Account,
    /// What it held in the last round.
    pub usage: Usage,
    /// The limits in force.
    pub limits: Limits,
    /// It has no limits of its own.
    pub is_inherited: bool,
}

impl Quota {
    /// Whether the account has reached its limit of a resource, and so gets no more of it.
    pub fn has_reached(&self, resource: Resource) -> bool {
        let Usage { bytes, files, folders } = self.usage;
        match resource {
            Resource::Bytes => self.limits.bytes.is_some_and(|limit| bytes >= limit),
            Resource::Files => self.limits.files.is_some_and(|limit| files.saturating_add(folders) >= limit),
        }
    }
}

impl Account {
    fn default_account(self) -> Option<Self> {
        match self {
            Self::User(1..) => Some(Self::DefaultUser),
            Self::Group(1..) => Some(Self::DefaultGroup),
            _ => None,
        }
    }
}

impl<E: Env> Fs<Container<E>> {
    /// Gives an account limits of its own, or with `None` takes them away. They are compared with the sums of the last round at once.
    #[boxed]
    pub async fn set_limits(&self, account: Account, limits: Option<Limits>) -> Result<(), FsError> {
        accounting::check_accountable(self)?;
        if limits.is_some_and(|limits| limits.bytes == Some(0) || limits.files == Some(0)) {
            return Err(FsError::Invalid("a limit is at least 1".to_owned()));
        }
        if matches!(account, Account::Folder(object) if object.object_type() != ObjectType::Document) {
            return Err(FsError::Invalid("a file has no limits; name a folder".to_owned()));
        }
        let (document, key) = (ledger_of_limits(self)?.document, ledger::encode(&account));
        match limits {
            Some(limits) => document.update(Epoch::MAX, LIMITS, &[(&key, &ledger::encode(&limits))]).await?,
            None => document.remove(Epoch::MAX, LIMITS, &[&key]).await?,
        }
        while !list_exceeded(self, &accounting::ledger_of(self)?.head().await?).await? {}
        Ok(())
    }

    /// All users and groups that own something or have limits, the folders that have limits, and the defaults that are set.
    #[boxed]
    pub async fn quotas(&self) -> Result<Vec<Quota>, FsError> {
        let (ledger, limited) = (accounting::ledger_of(self)?, ledger_of_limits(self)?.akeys(LIMITS).await?);
        let mut accounts = BTreeSet::from_iter(limited.iter().filter_map(|key| ledger::decode(key).ok()));
        for (dkey, account) in [(USERS, Account::User as fn(u32) -> Account), (GROUPS, Account::Group)] {
            let ids = ledger.akeys(dkey).await?.into_iter().filter_map(|key| key.try_into().ok());
            accounts.extend(ids.map(u32::from_be_bytes).map(account));
        }
        self.quotas_of(&Vec::from_iter(accounts)).await
    }

    /// The quotas of some accounts, in their order.
    #[boxed]
    pub async fn quotas_of(&self, accounts: &[Account]) -> Result<Vec<Quota>, FsError> {
        let defaults = [Account::DefaultUser, Account::DefaultGroup];
        let keys = Vec::from_iter(defaults.iter().chain(accounts).map(ledger::encode));
        let stored = ledger_of_limits(self)?.values(LIMITS, &keys).await?;
        let limits = Vec::from_iter(stored.into_iter().map(|value| ledger::decode::<Limits>(&value?).ok()));
        let inherited = |account: Account| {
            limits[defaults.iter().position(|default| Some(*default) == account.default_account())?]
        };
        let quota = |((account, own), usage): ((&Account, &Option<Limits>), Usage)| {
            let limits = own.or(inherited(*account)).unwrap_or_default();
            Quota { account: *account, usage, limits, is_inherited: own.is_none() }
        };
        let usages = usages_of(self, accounts).await?;
        Ok(accounts.iter().zip(&limits[defaults.len()..]).zip(usages).map(quota).collect())
    }

    /// The path of the folder of an account; `None` if it was removed.
    #[boxed]
    pub async fn path_of_account(&self, folder: ObjectId) -> Result<Option<Vec<u8>>, FsError> {
        let document = Document::open(&self.0.targets, folder)?;
        // The search for a folder that is not there would scan all entries.
        if document
            .fetch(self.0.read_epoch(), OWN_DKEY, &[ALIVE])
            .await?
            .pop()
            .and_then(Fetched::value)
            .is_none()
        {
            return Ok(None);
        }
        let path = self.path_of_folder(folder, &Hints::default()).await?;
        Ok(path.map(|path| if path.is_empty() { b"/".to_vec() } else { path }))
    }
}

async fn usages_of<E: Env>(fs: &Fs<Container<E>>, accounts: &[Account]) -> Result<Vec<Usage>, FsError> {
    let (ledger, mut users, mut groups, mut folders) =
        (accounting::ledger_of(fs)?, Vec::new(), Vec::new(), Vec::new());
    for account in accounts {
        match *account {
            Account::User(uid) => users.push(uid),
            Account::Group(gid) => groups.push(gid),
            Account::Folder(folder) => folders.push(folder),
            Account::DefaultUser | Account::DefaultGroup => {}
        }
    }
    let mut totals = Vec::new();
    for folders in folders.chunks(AT_ONCE) {
        for folder in join_all(folders.iter().map(|folder| ledger.folder(*folder))).await {
            totals.push(folder?.total);
        }
    }
    let [mut users, mut groups, mut totals] =
        [ledger.sums(USERS, &users).await?, ledger.sums(GROUPS, &groups).await?, totals].map(Vec::into_iter);
    let sums = accounts.iter().map(|account| match account {
        Account::User(_) => users.next(),
        Account::Group(_) => groups.next(),
        Account::Folder(_) => totals.next(),
        Account::DefaultUser | Account::DefaultGroup => None,
    });
    Ok(sums.map(|sum| sum.unwrap_or_default().usage()).collect())
}

/// Brings the list of reached limits in line with the present sums and limits. False if the head has changed.
pub(super) async fn list_exceeded<E: Env>(fs: &Fs<Container<E>>, head: &Head) -> Result<bool, FsError> {
    let ledger = accounting::ledger_of(fs)?;
    let mut writes = Writes::new();
    writes.extend(ledger.akeys(EXCEEDED).await?.into_iter().map(|key| ((EXCEEDED.to_vec(), key), None)));
    for quota in fs.quotas().await? {
        for resource in Resource::ALL.into_iter().filter(|resource| quota.has_reached(*resource)) {
            let key = (EXCEEDED.to_vec(), ledger::encode(&(quota.account, resource)));
            if writes.remove(&key).is_none() {
                writes.insert(key, Some(MEMBER.to_vec()));
            }
        }
    }
    ledger.store(head, &writes).await
}

fn ledger_of_limits<E: Env>(fs: &Fs<Container<E>>) -> Result<Ledger<E>, FsError> {
    Ledger::of(&fs.0.targets, layout::limits_object(), fs.0.read_epoch())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The format: containers that exist have it.
    #[test]
    fn keys_and_limits_keep_their_bytes() {
        let accounts = [Account::DefaultUser, Account::DefaultGroup, Account::User(7), Account::Group(8)];
        assert_eq!(ledger::encode(&accounts), [0, 1, 2, 7, 3, 8]);
        assert_eq!(ledger::encode(&Account::Folder(layout::sums_object()))[0], 4);
        assert_eq!(ledger::encode(&(Resource::ALL, Limits { bytes: Some(5), files: None })), [0, 1, 1, 5, 0]);
    }
}
