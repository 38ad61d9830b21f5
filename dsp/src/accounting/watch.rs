//! What a mount or a gateway knows of the accounts that have reached a limit.
//!
//! It is read only when a writer asks, and then at most every [`GOOD_FOR`]. So an idle mount sends nothing.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeSet,
    rc::Rc,
    time::Duration,
};

use daos_dsr::client::Container;
use daos_xstream::{Class, Clock, Env, Spawn, Time, boxed, sync::Notify, timeout};
use serde::{Deserialize, Serialize};

use super::{
    Account,
    ledger::{self, EXCEEDED},
};
use crate::{Fs, FsError, accounting};

const GOOD_FOR: Duration = Duration::from_secs(2);
/// How long writers wait for a new list. Then they go on with the old one, so a silent target holds up no other.
const PATIENCE: Duration = Duration::from_millis(250);

/// What a limit counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Resource {
    /// The sizes of files. At the limit no file grows.
    Bytes,
    /// Files and folders. At the limit none is made.
    Files,
}

impl Resource {
    /// Both.
    pub const ALL: [Self; 2] = [Self::Bytes, Self::Files];
}

/// The limits that are reached.
#[derive(Debug, Default)]
pub struct Exceeded(BTreeSet<(Account, Resource)>);

impl Exceeded {
    /// Whether no account has reached a limit.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether a folder has. Otherwise a caller need not find the folders above a file.
    pub fn has_folders(&self) -> bool {
        matches!(self.0.last(), Some((Account::Folder(_), _)))
    }

    /// Refuses with [`FsError::OverQuota`] if one of the accounts has reached its limit of a resource.
    pub fn check(
        &self,
        accounts: impl IntoIterator<Item = Account>,
        resource: Resource,
    ) -> Result<(), FsError> {
        let reached = accounts.into_iter().find(|account| self.0.contains(&(*account, resource)));
        let account = match reached {
            None => return Ok(()),
            Some(Account::User(uid)) => format!("user {uid}"),
            Some(Account::Group(gid)) => format!("group {gid}"),
            Some(_) => "a folder on the path".to_owned(),
        };
        let resource = if resource == Resource::Bytes { "bytes" } else { "files" };
        Err(FsError::OverQuota(format!("{account} has reached its quota of {resource}")))
    }
}

/// A cache of the limits that are reached. Clones share it.
pub struct Watch<E: Env>(Rc<Inner<E>>);

impl<E: Env> Clone for Watch<E> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

struct Inner<E: Env> {
    env: E,
    fs: Fs<Container<E>>,
    exceeded: RefCell<Rc<Exceeded>>,
    good_until: Cell<Time>,
    /// While the list is being read: until when writers wait for it.
    awaited_until: Cell<Option<Time>>,
    read: Notify,
}

impl<E: Env> Watch<E> {
    /// A watch of this file system. No request is made.
    pub fn new(fs: &Fs<Container<E>>) -> Self {
        let (exceeded, good_until, awaited_until, read) = Default::default();
        Self(Rc::new(Inner {
            env: accounting::env_of(fs),
            fs: fs.clone(),
            exceeded,
            good_until,
            awaited_until,
            read,
        }))
    }

    /// The list, two seconds old at most. If it cannot be read, it is the last one that could.
    pub async fn exceeded(&self) -> Rc<Exceeded> {
        let now = self.0.env.clock().now();
        if now >= self.0.good_until.get() && self.0.awaited_until.get().is_none_or(|until| now < until) {
            self.renew().await;
        }
        self.0.exceeded.borrow().clone()
    }

    #[boxed]
    #[doc(hidden)]
    pub async fn renew(&self) {
        let (inner, clock) = (self.0.clone(), self.0.env.clock());
        let until = inner.awaited_until.get().unwrap_or(clock.now() + PATIENCE);
        if inner.awaited_until.replace(Some(until)).is_none() {
            self.0.env.scheduler().spawn(Class::Foreground, "read the reached limits", async move {
                if let Ok(keys) = async { accounting::ledger_of(&inner.fs)?.akeys(EXCEEDED).await }.await {
                    let exceeded = keys.iter().filter_map(|key| ledger::decode(key).ok()).collect();
                    inner.exceeded.replace(Rc::new(Exceeded(exceeded)));
                }
                inner.good_until.set(inner.env.clock().now() + GOOD_FOR);
                inner.awaited_until.set(None);
                inner.read.notify_all();
            });
        }
        let _ = timeout(clock, until, self.0.read.notified()).await;
    }
}
