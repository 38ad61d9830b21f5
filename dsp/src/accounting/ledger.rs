//! The records of accounting. `docs/dev/format.md` lists them.
//!
//! # Invariants
//!
//! * Each change of the sums has the condition that the [`Head`] is as it was read. No head comes twice.
//! * Each step stores one small value. So a container's quota takes it for a change of attributes, and lets it pass.

use std::{
    collections::BTreeMap,
    ops::{AddAssign, Neg},
};

use bumpalo::Bump;
use daos_dsr::client::{Anchor, Change, Condition, Container, Document, Fetched, Punch};
use daos_types::{Epoch, ObjectId};
use daos_xstream::Env;
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use super::Usage;
use crate::{
    FsError,
    format::layout,
    timed::{is_outdated, transaction::Transaction},
};

/// dkeys.
pub(super) const HEAD: &[u8] = b"head";
pub(super) const USERS: &[u8] = b"users";
pub(super) const GROUPS: &[u8] = b"groups";
pub(super) const OPEN: &[u8] = b"open";
pub(super) const EXCEEDED: &[u8] = b"exceeded";
/// The akey of the head, and of a folder's record.
pub(super) const RECORD: &[u8] = b"record";
/// The value of an akey that is a member of a set.
pub(super) const MEMBER: &[u8] = b"1";

const VERSION: u8 = 1;
/// Keys of one request, steps of one transaction, and requests that are under way at once.
pub(super) const AT_ONCE: usize = 128;

pub(super) fn folder_key(document: ObjectId) -> Vec<u8> {
    [&b"F"[..], &document.to_bytes()].concat()
}

/// The dkey whose akeys are the names of a file in the table of links.
pub(super) fn names_key(file: ObjectId) -> Vec<u8> {
    [&b"L"[..], &file.to_bytes()].concat()
}

/// New values by dkey and akey; `None` removes one.
pub(super) type Writes = BTreeMap<(Vec<u8>, Vec<u8>), Option<Vec<u8>>>;

pub(super) fn encode(value: &impl Serialize) -> Vec<u8> {
    postcard::to_vec(value).expect("plain data")
}

pub(super) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, FsError> {
    postcard::from_bytes(bytes).map_err(|_| inconsistent())
}

/// The error that makes a round count everything again.
pub(super) fn inconsistent() -> FsError {
    FsError::Corrupt("a record of accounting is wrong; run daos filesystem account --recount".to_owned())
}

/// A usage, or the difference of two. A few sparse files have more bytes than 64 bits can count.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Sum {
    pub bytes: i128,
    pub files: i64,
    pub folders: i64,
}

impl Sum {
    pub fn is_zero(self) -> bool {
        self == Self::default()
    }

    pub fn is_negative(self) -> bool {
        self.bytes < 0 || self.files < 0 || self.folders < 0
    }

    pub fn usage(self) -> Usage {
        let clamped = |number: i128| number.clamp(0, u64::MAX.into()) as u64;
        let [bytes, files, folders] = [self.bytes, self.files.into(), self.folders.into()].map(clamped);
        Usage { bytes, files, folders }
    }
}

// Only a forged record wraps.
impl AddAssign for Sum {
    fn add_assign(&mut self, other: Self) {
        self.bytes = self.bytes.wrapping_add(other.bytes);
        self.files = self.files.wrapping_add(other.files);
        self.folders = self.folders.wrapping_add(other.folders);
    }
}

impl Neg for Sum {
    type Output = Self;

    fn neg(self) -> Self {
        let Self { bytes, files, folders } = self;
        Self { bytes: bytes.wrapping_neg(), files: files.wrapping_neg(), folders: folders.wrapping_neg() }
    }
}

/// The record of a folder, or of a part of one. The default is not stored.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Folder {
    /// The document that has its entry; for a part, its folder.
    pub parent: Option<ObjectId>,
    /// All below it.
    pub total: Sum,
}

/// A snapshot that a round has taken. Another container may have one of the same epoch, but none with the same tag in its name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Pin {
    pub epoch: Epoch,
    pub tag: u64,
    /// Nanoseconds since 1970.
    pub time: u64,
}

/// Which state the sums show.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct State {
    /// The snapshot of the last round. `None`: the next round counts everything.
    pub base: Option<Pin>,
    /// The snapshot of a round that has begun. Each sum is that of `base`, or of this.
    pub pending: Option<Pin>,
    /// The tree of `base` was not whole, as during a rollback. Later rounds cannot build on it.
    pub is_torn: bool,
    pub counted_at: Option<u64>,
    /// Random for each change.
    pub nonce: u64,
}

/// A state, and the bytes that it was read from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Head {
    pub state: State,
    stored: Option<Vec<u8>>,
}

impl Head {
    pub fn of(state: State) -> Self {
        Self { state, stored: Some(encode(&(VERSION, state))) }
    }

    pub fn write(&self) -> Writes {
        [((HEAD.to_vec(), RECORD.to_vec()), self.stored.clone())].into()
    }
}

/// The document of sums, or of limits, at one epoch. At epoch 0 it is empty.
pub(super) struct Ledger<E: Env> {
    targets: Container<E>,
    pub document: Document<Container<E>>,
    epoch: Epoch,
}

impl<E: Env> Ledger<E> {
    pub fn open(targets: &Container<E>, epoch: Epoch) -> Result<Self, FsError> {
        Self::of(targets, layout::sums_object(), epoch)
    }

    pub fn of(targets: &Container<E>, object: ObjectId, epoch: Epoch) -> Result<Self, FsError> {
        Ok(Self { targets: targets.clone(), document: Document::open(targets, object)?, epoch })
    }

    /// One value for each akey.
    pub async fn values(&self, dkey: &[u8], akeys: &[Vec<u8>]) -> Result<Vec<Option<Vec<u8>>>, FsError> {
        if self.epoch == Epoch::ZERO {
            return Ok(vec![None; akeys.len()]);
        }
        let mut values = Vec::with_capacity(akeys.len());
        for akeys in akeys.chunks(AT_ONCE) {
            let akeys = Vec::from_iter(akeys.iter().map(Vec::as_slice));
            values
                .extend(self.document.fetch(self.epoch, dkey, &akeys).await?.into_iter().map(Fetched::value));
        }
        Ok(values)
    }

    async fn record(&self, dkey: &[u8]) -> Result<Option<Vec<u8>>, FsError> {
        Ok(self.values(dkey, &[RECORD.to_vec()]).await?.pop().flatten())
    }

    pub async fn akeys(&self, dkey: &[u8]) -> Result<Vec<Vec<u8>>, FsError> {
        let (mut akeys, mut anchor) = (Vec::new(), (self.epoch != Epoch::ZERO).then(Anchor::default));
        while let Some(from) = anchor {
            let page = self.document.list_akeys(self.epoch, dkey, &from, 1024).await?;
            akeys.extend(page.items);
            anchor = page.next;
        }
        Ok(akeys)
    }

    /// A head that makes no sense counts as none.
    pub async fn head(&self) -> Result<Head, FsError> {
        let stored = self.record(HEAD).await?;
        let state = match stored.as_deref() {
            Some([VERSION, state @ ..]) => decode(state).unwrap_or_default(),
            Some([version, ..]) if *version > VERSION => {
                let message = "a later release keeps the sums of this container; update this program";
                return Err(FsError::Invalid(message.to_owned()));
            }
            _ => State::default(),
        };
        Ok(Head { state, stored })
    }

    pub async fn folder(&self, document: ObjectId) -> Result<Folder, FsError> {
        self.record(&folder_key(document)).await?.map_or(Ok(Folder::default()), |bytes| decode(&bytes))
    }

    /// The sums of some [`USERS`] or [`GROUPS`].
    pub async fn sums(&self, dkey: &[u8], ids: &[u32]) -> Result<Vec<Sum>, FsError> {
        let akeys = Vec::from_iter(ids.iter().map(|id| id.to_be_bytes().to_vec()));
        let values = self.values(dkey, &akeys).await?.into_iter();
        values.map(|value| value.map_or(Ok(Sum::default()), |bytes| decode(&bytes))).collect()
    }

    /// Stores values while the head stays. False if it has changed; some may have been stored before that.
    pub async fn store(&self, head: &Head, writes: &Writes) -> Result<bool, FsError> {
        let same = || match &head.stored {
            Some(stored) => vec![Condition::Holds(RECORD, stored)],
            None => vec![Condition::Free(RECORD)],
        };
        for batch in Vec::from_iter(writes).chunks(AT_ONCE) {
            loop {
                let arena = Bump::new();
                let mut transaction = Transaction::new(&arena);
                transaction.add(&self.document.step(HEAD, same(), Change::Nothing)?);
                for ((dkey, akey), value) in batch {
                    let (records, akeys) = ([(&akey[..], value.as_deref().unwrap_or_default())], [&akey[..]]);
                    let change = match value {
                        Some(_) => Change::Set(&records),
                        None => Change::Remove(Punch::Akeys(dkey, &akeys)),
                    };
                    transaction.add(&self.document.step(dkey, Vec::new(), change)?);
                }
                match transaction.commit(&self.targets).await {
                    Ok(()) => break,
                    Err(error) if !is_outdated(&error) => return Err(error.into()),
                    Err(_) if self.head().await? != *head => return Ok(false),
                    Err(_) => {}
                }
            }
        }
        Ok(true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The format: containers that exist have it.
    #[test]
    fn records_keep_their_bytes() {
        let pin = Pin { epoch: Epoch(1), tag: 2, time: 3 };
        let state = State { base: Some(pin), pending: None, is_torn: false, counted_at: Some(3), nonce: 4 };
        assert_eq!(Head::of(state).stored, Some(vec![1, 1, 1, 2, 3, 0, 0, 1, 3, 4]));
        assert_eq!(
            encode(&Folder { parent: None, total: Sum { bytes: 1, files: 2, folders: 3 } }),
            [0, 2, 4, 6]
        );
    }
}
