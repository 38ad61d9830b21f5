//! The image of a mount: what its successor can learn from neither the kernel nor the engines.
//!
//! It travels in a file in memory, because it holds the container handle. That has the version as four bytes, lowest first, and
//! then an [`Image`] in postcard's encoding.
//!
//! # Invariant
//!
//! * The order and the types of all fields are the format of [`VERSION`], also those of [`MountImage`]. A release that changes one
//!   raises the version, and goes on to read the version of the release before.

use std::{
    fs::File,
    io::{
        Read, Seek, Write, {self},
    },
    os::fd::OwnedFd,
};

use daos::{Epoch, fs::mount::MountImage};
use rustix::fs::{MemfdFlags, memfd_create};
use serde::{Deserialize, Serialize};

use crate::state::{
    nodes::NodeRecord,
    originals::ExtentRecord,
    session::{Past, View, Way},
};

pub const VERSION: u32 = 2;
/// That of release 0.4.0, which ends before [`Image::later`].
pub const VERSION_BEFORE: u32 = 1;

/// An object ID.
pub type Object = [u8; 24];

#[derive(Serialize, Deserialize)]
pub struct Image {
    /// The pool and container handles.
    pub handles: Vec<u8>,
    pub features: u64,
    pub residents: Vec<u32>,
    pub handovers: u64,
    pub has_lost_changes: bool,
    pub serves_handles: bool,
    /// The root shows the first.
    pub views: Vec<ViewImage>,
    pub tables: Tables,
    pub parked: Vec<ParkedImage>,
    #[serde(skip)]
    pub later: Later,
}

/// It follows the other fields of an image.
#[derive(Default, Serialize, Deserialize)]
pub struct Later {
    pub restarts: u64,
    pub way: Way,
    /// The nodes without an entry, each with its number and an index of [`Image::views`].
    pub resting: Vec<(u64, usize, NodeRecord)>,
    /// Their bytes lie in a file that comes beside the image.
    pub originals: Vec<ExtentRecord>,
}

#[derive(Serialize, Deserialize)]
pub struct ViewImage {
    pub epoch: Option<u64>,
    pub is_read_only: bool,
    pub is_lost: bool,
    pub mount: MountImage,
}

impl ViewImage {
    /// A moment counts as lost, so that no release shows it that lacks the rule for its owners. No other view of an epoch is writable.
    pub fn of(view: &View, mount: MountImage) -> Self {
        let is_moment = view.is_moment && !view.is_lost();
        let (is_read_only, is_lost) = (view.is_read_only && !is_moment, view.is_lost() || is_moment);
        Self { epoch: view.epoch.map(|epoch| epoch.0), is_read_only, is_lost, mount }
    }

    /// What a view other than the first shows. `None`: it is lost.
    pub fn past(&self) -> Option<Past> {
        let epoch = Epoch(self.epoch?);
        if self.is_read_only {
            (!self.is_lost).then_some(Past::Snapshot(epoch))
        } else {
            Some(Past::Moment(epoch))
        }
    }
}

/// What the kernel has numbers for.
#[derive(Serialize, Deserialize)]
pub struct Tables {
    pub entries: Vec<EntryImage>,
    pub next_passing: u64,
    pub generation: u32,
    pub files: Vec<(u64, FileImage)>,
    /// Unused.
    pub next_file: u64,
    pub listings: Vec<(u64, ListingImage)>,
    /// Unused.
    pub next_listing: u64,
    pub owed_unlocks: Vec<(FileImage, OwnerImage)>,
}

#[derive(Serialize, Deserialize)]
pub struct EntryImage {
    pub number: u64,
    pub generation: u32,
    pub ino: u64,
    /// Its bits of `st_mode`.
    pub kind: u32,
    /// An index of [`Image::views`].
    pub view: usize,
    /// Permissions, user, group and flags.
    pub access: [u32; 4],
    /// A `fuse_attr`.
    pub told: Vec<u8>,
    pub had_links: bool,
    pub opens: u32,
    pub pages: PagesImage,
    /// Each with the description through which it asked last.
    pub lock_owners: Vec<(OwnerImage, u64)>,
    pub size_before_cut: u64,
    pub object: Object,
    /// Another object if it is a stand-in.
    pub node: Object,
    pub place: Option<(u64, Vec<u8>)>,
    pub lookups: u64,
    /// Whether it is found by its number, its object and its place. An open file or folder may outlast all three.
    pub is_found_by: [bool; 3],
}

#[derive(Serialize, Deserialize)]
pub struct PagesImage {
    pub was_open: bool,
    pub readers: u32,
    pub mappers: u32,
    pub was_filled: bool,
    pub size: u64,
    pub shift: u16,
}

#[derive(Serialize, Deserialize)]
pub struct OwnerImage {
    pub is_flock: bool,
    pub id: u64,
}

#[derive(Serialize, Deserialize)]
pub struct FileImage {
    /// An index of [`Tables::entries`].
    pub entry: usize,
    pub node: Object,
    pub flags: u32,
    pub caching: u32,
}

#[derive(Serialize, Deserialize)]
pub enum ListingImage {
    Folder { entry: usize, first: u64, names: Vec<Vec<u8>>, next: Option<Vec<u8>> },
    Snapshots(Vec<(Vec<u8>, u64)>),
}

#[derive(Serialize, Deserialize)]
pub struct ParkedImage {
    /// As the kernel has sent it.
    pub request: Vec<u8>,
    pub is_interrupted: bool,
    pub had_no_locks: bool,
}

pub fn damaged() -> io::Error {
    io::Error::other("the state of the mount makes no sense")
}

impl Image {
    fn encode(&self) -> Vec<u8> {
        let mut bytes = VERSION.to_le_bytes().to_vec();
        postcard::to_extend(&(self, &self.later), &mut bytes).expect("plain data");
        bytes
    }

    fn decode(bytes: &[u8]) -> io::Result<Self> {
        let (version, rest) = bytes.split_first_chunk().ok_or_else(damaged)?;
        let (image, rest) = postcard::take_from_bytes::<Self>(rest).map_err(|_| damaged())?;
        match (u32::from_le_bytes(*version), postcard::take_from_bytes(rest)) {
            (VERSION, Ok((later, []))) => Ok(Self { later, ..image }),
            (VERSION_BEFORE, _) if rest.is_empty() => Ok(image),
            _ => Err(damaged()),
        }
    }

    /// Returns the file, and its size.
    pub fn write(&self) -> io::Result<(OwnedFd, usize)> {
        let (mut file, bytes) =
            (File::from(memfd_create("dfuse-image", MemfdFlags::CLOEXEC)?), self.encode());
        file.write_all(&bytes)?;
        Ok((file.into(), bytes.len()))
    }

    pub fn read(file: OwnedFd) -> io::Result<Self> {
        let (mut file, mut bytes) = (File::from(file), Vec::new());
        file.rewind()?;
        file.read_to_end(&mut bytes)?;
        Self::decode(&bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `tests/test_mount_upgrades.py` says how such a sample is made.
    #[test]
    fn an_image_of_release_0_4_0_is_read() {
        let sample = include_bytes!("../../../../../tests/images/mount-1.bin");
        let image = Image::decode(sample).expect("the sample");
        let tables = &image.tables;
        assert!(tables.entries.iter().any(|entry| !entry.lock_owners.is_empty()));
        assert!(
            image.views.len() == 2
                && tables.listings.len() == 2
                && !tables.files.is_empty()
                && !image.parked.is_empty()
        );
        assert!(image.encode()[4..].starts_with(&sample[4..]) && Image::decode(&image.encode()).is_ok());
        assert!((0..sample.len()).all(|length| Image::decode(&sample[..length]).is_err()));
    }
}
