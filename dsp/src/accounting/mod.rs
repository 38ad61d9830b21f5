//! Sizes and quotas within a timed container, by user, group and folder.
//!
//! Writers keep no sums. A [round](Fs::account) compares two snapshots, and stores the sums in the container. So they lag by a round.
//! Mounts and gateways enforce the limits through a [`Watch`]; the other calls of this library do not.
//!
//! ```no_run
//! # use daos_dsp::{Fs, FsError, accounting::{Account, Limits}};
//! # async fn sizes<E: daos_xstream::Env>(fs: &Fs<daos_dsr::client::Container<E>>) -> Result<(), FsError> {
//! fs.set_limits(Account::User(1000), Some(Limits { bytes: Some(1 << 30), files: None })).await?;
//! fs.account(&mut |_| {}).await?;
//! let usage = fs.folder_usage(fs.stat("/results").await?.object).await?;
//! # Ok(())
//! # }
//! ```
//!
//! # What counts
//!
//! * A file counts with its size, holes included. So does a symbolic link.
//! * A file with several names counts once: for the oldest folder among those that have one.
//! * A file without a name counts for its user and group until it is closed.
//! * Several files that stand for one, such as the parts of an S3 upload, count as that one: see [`Counted`].

mod folders;
mod ledger;
mod limits;
mod round;
mod tally;
mod watch;

use daos_dsr::client::Container;
use daos_types::{ObjectId, ObjectType};
use daos_xstream::{Defect, Env, both, boxed};
use serde::{Deserialize, Serialize};

#[doc(hidden)]
pub use daos_dsp_format::Counted;
pub use limits::{Limits, Quota};
pub use round::{Round, RoundKind, is_own_snapshot};
pub use watch::{Exceeded, Resource, Watch};

use crate::{Fs, FsError, transactional::TimedOnly};
use ledger::Ledger;

/// A canary: a round that is repeated adds to the sums that its first attempt has stored.
#[doc(hidden)]
pub const COUNTED_TWICE: Defect = Defect::Named("counted-twice");
/// A canary: a round overlooks files that grow while they stay open.
#[doc(hidden)]
pub const UNCOUNTED_GROWTH: Defect = Defect::Named("uncounted-growth");

/// What has a usage, or limits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Account {
    /// Each user but root that has no limits of its own.
    DefaultUser,
    /// Each group but that of root that has no limits of its own.
    DefaultGroup,
    /// The files of this owner.
    User(u32),
    /// The files of this group.
    Group(u32),
    /// All below the folder with this [object](crate::Inode::object). Its limits move with it.
    Folder(ObjectId),
}

/// What an account holds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Usage {
    /// The sizes of its files.
    pub bytes: u64,
    /// Its entries other than folders.
    pub files: u64,
    /// Its folders. No folder counts itself, and the root counts nowhere.
    pub folders: u64,
}

/// Whether an object of a file system holds limits or sums. A rollback leaves these alone.
pub fn is_own_object(object: ObjectId) -> bool {
    object.object_type() == ObjectType::Document && matches!(object.caller(), (0, 0, 3 | 8))
}

impl<E: Env> Fs<Container<E>> {
    /// The time of the state that the sums show, in nanoseconds since 1970. `None` until a round has ended.
    #[boxed]
    pub async fn counted_at(&self) -> Result<Option<u64>, FsError> {
        Ok(ledger_of(self)?.head().await?.state.counted_at)
    }

    /// All that lay below a folder in the last round; `None` until a round has ended. It costs two requests.
    #[boxed]
    pub async fn folder_usage(&self, folder: ObjectId) -> Result<Option<Usage>, FsError> {
        let ledger = ledger_of(self)?;
        let (head, record) = both(ledger.head(), ledger.folder(folder)).await;
        let usage = record?.total.usage();
        Ok(head?.state.counted_at.map(|_| usage))
    }

    /// The folders that a file with hard links has counted for in the last round. They need not lie above the name that a caller has.
    #[boxed]
    pub async fn folders_of_linked(&self, file: ObjectId) -> Result<Vec<Account>, FsError> {
        let ledger = ledger_of(self)?;
        let keys = ledger.akeys(&ledger::names_key(file)).await?;
        let names = keys.iter().map(|key| tally::spot_of(key)).collect::<Result<Vec<_>, _>>()?;
        let (mut next, mut folders) = (tally::oldest(names.iter()), Vec::new());
        // A round that is under way can leave a circle for a moment.
        while let Some(folder) = next.filter(|folder| !folders.contains(&Account::Folder(*folder))) {
            folders.push(Account::Folder(folder));
            next = ledger.folder(folder).await?.parent;
        }
        Ok(folders)
    }
}

fn ledger_of<E: Env>(fs: &Fs<Container<E>>) -> Result<Ledger<E>, FsError> {
    Ledger::open(&fs.0.targets, fs.0.read_epoch())
}

fn env_of<E: Env>(fs: &Fs<Container<E>>) -> E {
    fs.0.targets.handle().objects().env().clone()
}

fn check_accountable<E: Env>(fs: &Fs<Container<E>>) -> Result<(), FsError> {
    fs.0.check_writable()?;
    fs.0.require(TimedOnly::Accounting)
}
