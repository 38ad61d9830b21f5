//! Multipart uploads. Each is a folder in the index of uploads, so any gateway can go on with it.
//!
//! Part N is written into the upload's data file at (N - 1) times the size of part 1: its *slot*. Completion then renames that file.
//! A part that is larger, or whose slot is taken, gets a file of its own, and completion copies the object.
//!
//! # Invariants
//!
//! * A slot goes from free to claimed to filled. Only its claimant frees it again, when none of its writes can still arrive.
//! * The data file is published only while no slot is claimed. Each claim replaces the state file, which completion requires unchanged.
//! * An upload exists as long as its state file.
//! * It counts for quotas as one file with the bytes of its parts. The data file counts as empty, since it has holes. The file of a slot is a hole of its part's size.

use std::{rc::Rc, time::Duration};

use daos::{
    FsError, Identity,
    fs::{ExtendedAttributes, Kind, NewEntry, accounting::Counted},
};
use daos_xstream::join_all;
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use super::{
    Directory, Edit, Seen,
    folders::{ENTRY, Index, Names, ROOT, own_entry},
    key::Key,
    record::Record,
    transfer::{Open, Source},
};
use crate::{
    buckets::Bucket,
    checksums::{Algorithm, Checksum},
    errors::{ATTEMPTS, Error, Result, error},
};

mod completion;

pub use completion::Completion;

pub const PARTS_MAX: i32 = 10_000;
/// Of each part but the last.
const PART_BYTES_MIN: u64 = 5 << 20;
/// Clients send their first parts at once, so the others wait a little to learn the size of part 1.
const WAITS_FOR_FIRST: (u32, Duration) = (50, Duration::from_millis(10));

const STATE: &[u8] = b"state";
const DATA: &[u8] = b"data";
const XATTR: &[u8] = b"user.s3.upload";

#[derive(Clone, Serialize, Deserialize)]
pub struct State {
    pub user: Identity,
    /// Seconds since 1970.
    pub initiated: i64,
    pub record: Record,
    /// The algorithm, and whether the sum is that of the whole object.
    pub checksum: Option<(Algorithm, bool)>,
    pub slot_bytes: Option<u64>,
}

#[derive(Clone, Serialize, Deserialize)]
pub struct Part {
    pub size: u64,
    pub etag: String,
    pub checksum: Option<Checksum>,
    pub stored: i64,
}

#[derive(Default)]
enum Slot {
    #[default]
    Free,
    Claimed,
    Filled(Part),
}

/// What an upload has under one part number.
#[derive(Default)]
pub struct Numbered {
    slot: Slot,
    apart: Option<Part>,
}

impl Numbered {
    fn in_slot(&self) -> Option<&Part> {
        if let Slot::Filled(part) = &self.slot { Some(part) } else { None }
    }

    /// A part in its own file has begun later than that in the slot.
    pub fn part(&self) -> Option<&Part> {
        self.apart.as_ref().or(self.in_slot())
    }
}

fn slot_name(number: i32) -> Vec<u8> {
    format!("{number:05}.slot").into_bytes()
}

fn part_name(number: i32) -> Vec<u8> {
    format!("{number:05}.part").into_bytes()
}

/// A file that counts for quotas with this size, and as no file.
fn piece(size: u64) -> NewEntry {
    let mut new = own_entry(Kind::File);
    (new.counted, new.size_min) = (Counted::Bytes, size);
    new
}

fn file_with(value: &impl Serialize, size: u64) -> NewEntry {
    let mut new = piece(size);
    new.xattrs.insert(XATTR.to_vec(), serde_json::to_vec(value).expect("its maps have texts as keys"));
    new
}

/// Has a part count for the quota of its user. The folder of its upload keeps all users but the container's owner out.
fn charged_to(user: Identity, mut new: NewEntry) -> NewEntry {
    (new.attributes.uid, new.attributes.gid) = (user.uid, user.gid);
    new
}

fn decode<T: DeserializeOwned>(xattrs: &ExtendedAttributes) -> Result<Option<T>> {
    let decoded = xattrs.get(XATTR).map(|bytes| serde_json::from_slice(bytes)).transpose();
    decoded.map_err(|error| error!(InternalError, "a record of the upload is damaged: {error}"))
}

pub fn no_upload() -> Error {
    error!(NoSuchUpload, "the key has no upload with this ID; it may be complete, aborted or expired")
}

pub struct Upload<'a> {
    bucket: &'a Rc<Bucket>,
    key: Key<'a>,
    pub id: String,
    parent: Directory,
    pub folder: Directory,
}

impl<'a> Upload<'a> {
    fn name(id: &str) -> Vec<u8> {
        [&[ENTRY], id.as_bytes()].concat()
    }

    /// Returns the ID of a new upload.
    pub async fn create(bucket: &Bucket, key: Key<'_>, state: &State) -> Result<String> {
        if key.is_folder() {
            return Err(error!(
                InvalidArgument,
                "a key that ends with a slash is a folder, and cannot hold bytes"
            ));
        }
        let mut data = charged_to(state.user, own_entry(Kind::File));
        data.counted = Counted::File;
        data.attributes.options = bucket.nearest_folder(key.parents()).await?.0.inode.options;
        for _ in ATTEMPTS {
            let (id, parent) =
                (bucket.gateway.new_id(), bucket.make_folders(Index::Uploads.path(Some(key)), ROOT).await?);
            let folder = match parent.directory.make(&Self::name(&id), &bucket.closed_folder()).await {
                Err(FsError::NotFound(_)) => continue,
                made => parent.directory.child(&Self::name(&id), &made?)?,
            };
            let names = (folder.presume_free(STATE)?, folder.presume_free(DATA)?);
            if bucket
                .fs
                .edit(&[
                    Edit::Create(&names.0, &file_with(state, 0), b""),
                    Edit::Create(&names.1, &data, b""),
                ])
                .await?
            {
                return Ok(id);
            }
        }
        Err(Error::contended())
    }

    pub async fn open(bucket: &'a Rc<Bucket>, key: Key<'a>, id: &str) -> Result<Self> {
        let is_id = id.len() == 32 && id.bytes().all(|byte| byte.is_ascii_hexdigit()) && !key.is_folder();
        let parent =
            bucket.folder(Index::Uploads.path(Some(key))).await?.filter(|_| is_id).ok_or_else(no_upload)?;
        Self::in_folder(bucket, key, &parent.directory, &Self::name(id)).await?.ok_or_else(no_upload)
    }

    /// The upload that an entry of the key's folder in the index is.
    pub async fn in_folder(
        bucket: &'a Rc<Bucket>,
        key: Key<'a>,
        parent: &Directory,
        name: &[u8],
    ) -> Result<Option<Self>> {
        let id = String::from_utf8_lossy(&name[1..]).into_owned();
        match parent.open_directory(name).await {
            Err(FsError::NotFound(_) | FsError::NotADirectory(_)) => Ok(None),
            folder => Ok(Some(Self { bucket, key, id, parent: parent.clone(), folder: folder? })),
        }
    }

    /// `None` once the upload has ended.
    pub async fn try_state(&self) -> Result<Option<(Seen, State)>> {
        let seen = self.folder.look(STATE).await?;
        Ok(decode(&seen.xattrs()?)?.map(|state| (seen, state)))
    }

    pub async fn state(&self) -> Result<(Seen, State)> {
        self.try_state().await?.ok_or_else(no_upload)
    }

    pub async fn parts(&self) -> Result<std::collections::BTreeMap<i32, Numbered>> {
        let (mut names, mut numbered) = (Names::after(&self.folder, b""), Vec::new());
        while let Some(name) = names.next().await? {
            let number = name.get(..5).and_then(|digits| str::from_utf8(digits).ok()?.parse::<i32>().ok());
            numbered.extend(number.map(|number| (number, name)));
        }
        let mut parts = std::collections::BTreeMap::<i32, Numbered>::new();
        for some in numbered.chunks(128) {
            for ((number, name), found) in
                some.iter().zip(join_all(some.iter().map(|(_, name)| self.folder.describe(name))).await)
            {
                let Some((_, xattrs)) = found? else { continue };
                let (known, part) = (parts.entry(*number).or_default(), decode(&xattrs)?);
                match *name == slot_name(*number) {
                    true => known.slot = part.map_or(Slot::Claimed, Slot::Filled),
                    false => known.apart = part,
                }
            }
        }
        Ok(parts)
    }

    /// Claims the slot of a part, if that is free and fits. Returns its offset.
    async fn claim(&self, number: i32, size: u64) -> Result<Option<u64>> {
        for attempt in ATTEMPTS {
            let (seen, mut state) = self.state().await?;
            if state.slot_bytes.is_none() && number > 1 && attempt < WAITS_FOR_FIRST.0 {
                self.bucket.gateway.sleep(WAITS_FOR_FIRST.1).await;
                continue;
            }
            state.slot_bytes = state.slot_bytes.or((number == 1 || size >= PART_BYTES_MIN).then_some(size));
            let (slot, apart) =
                (self.folder.look(&slot_name(number)).await?, self.folder.look(&part_name(number)).await?);
            let Some(bytes) =
                state.slot_bytes.filter(|bytes| size <= *bytes && slot.inode().or(apart.inode()).is_none())
            else {
                break;
            };
            let (state, claim) = (file_with(&state, 0), charged_to(state.user, piece(size)));
            if self
                .bucket
                .fs
                .edit(&[
                    Edit::Create(&seen, &state, b""),
                    Edit::Create(&slot, &claim, b""),
                    Edit::Keep(&apart),
                ])
                .await?
            {
                return Ok(Some((number as u64 - 1) * bytes));
            }
        }
        Ok(None)
    }

    fn verified(&self, source: Source) -> Result<Part> {
        let (etag, checksum) = source.verifier.finish()?;
        Ok(Part { size: source.length, etag, checksum, stored: self.bucket.gateway.now() })
    }

    pub async fn add_part(&self, number: i32, mut source: Source) -> Result<Part> {
        if !(1..=PARTS_MAX).contains(&number) {
            return Err(error!(InvalidArgument, "part numbers go from 1 to {PARTS_MAX}"));
        }
        if !self.bucket.watch.exceeded().await.is_empty() {
            Box::pin(self.bucket.check_quota_for_part(self.key, self.state().await?.1.user)).await?;
        }
        let (name, staged, part) = match self.claim(number, source.length).await? {
            Some(offset) => (slot_name(number), None, self.fill_slot(number, offset, source).await?),
            None => (
                part_name(number),
                Some(self.bucket.stage(self.key, &mut source).await?),
                self.verified(source)?,
            ),
        };
        for _ in ATTEMPTS {
            let ((state, State { user, .. }), seen) = (self.state().await?, self.folder.look(&name).await?);
            let new = charged_to(user, file_with(&part, part.size));
            let is_done = match &staged {
                Some(staged) => {
                    staged.commit(self.bucket, (&seen, &new, part.size), vec![Edit::Keep(&state)]).await?
                }
                None if seen.inode().is_none() => return Err(no_upload()),
                // The claim has the part's size and owner.
                None => {
                    self.bucket
                        .fs
                        .edit(&[Edit::Keep(&state), Edit::SetXattr(&seen, XATTR, &new.xattrs[XATTR])])
                        .await?
                }
            };
            if is_done {
                return Ok(part);
            }
        }
        Err(Error::contended())
    }

    /// After an error of the storage the slot stays claimed.
    async fn fill_slot(&self, number: i32, offset: u64, mut source: Source) -> Result<Part> {
        let data = match self.folder.open(DATA).await {
            Err(FsError::NotFound(_)) => return Err(no_upload()),
            file => Open::new(self.bucket, file?),
        };
        let range = offset..offset + source.length;
        let part = source.write_to(&data, offset).await?.and_then(|()| self.verified(source));
        // A free slot counts for no quota, so it must hold no bytes.
        let frees = part.is_err() && data.file().punch(range, 0).await.is_ok();
        // Closing changes the file's time, which must not happen after completion.
        data.close().await?;
        if frees {
            let _ = self.folder.unlink(&slot_name(number)).await;
        }
        part
    }

    pub async fn abort(&self) -> Result {
        let ended = match self.folder.unlink(STATE).await {
            Err(FsError::NotFound(_)) => Err(no_upload()),
            Err(error) => return Err(error.into()),
            Ok(()) => Ok(()),
        };
        self.remove_files().await;
        ended
    }

    /// Expiry removes what stays after a failure.
    fn remove_files(&self) -> impl Future<Output = ()> + 'static {
        let (bucket, parent, name, key) =
            (self.bucket.clone(), self.parent.clone(), Self::name(&self.id), self.key.text().to_owned());
        async move {
            if parent.remove_tree(&name).await.is_ok() {
                bucket.prune(Index::Uploads.path(Key::parse(&key).ok())).await;
            }
        }
    }
}
