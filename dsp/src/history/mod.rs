//! The past of a file system: what has changed as paths, the versions of one path, removals, and taking over a state of another time or pool.

mod adoption;
mod bucket;
mod entries;
mod locating;
mod paths;
mod removals;
mod versions;

use daos_dsr::client::Container;
use daos_types::{Epoch, ObjectId, ObjectType};
use daos_xstream::{Env, boxed};

pub use adoption::{MarkedEntry, is_of_clients};
pub use bucket::BucketFolder;
pub use entries::{Entries, Named};
pub use locating::Hints;
pub use paths::{ChangeKind, PathChange, PathChanges};
pub use removals::{Removal, RemovalsCursor, UNLISTED_REMOVAL};
pub use versions::{FileVersion, is_gone};

use crate::{
    Fs, FsError, Inode, Options,
    directory::Place,
    format::{folder::OWN_DKEY, layout},
    fs::Shared,
};

/// A document, and a dkey in it.
type Spot = (ObjectId, Vec<u8>);

/// Whether a dkey of an object is the entry of a name.
fn is_entry(object: ObjectId, dkey: &[u8]) -> bool {
    object.object_type() == ObjectType::Document && layout::is_folder(object) && dkey != OWN_DKEY
}

impl<E: Env> Shared<Container<E>> {
    pub(crate) fn place_at(&self, (document, dkey): &Spot) -> Result<Place<Container<E>>, FsError> {
        Ok(Place {
            document: daos_dsr::client::Document::open(&self.targets, *document)?.into(),
            dkey: dkey.clone(),
        })
    }
}

impl<E: Env> Fs<Container<E>> {
    /// The same file system as it was at an epoch, for reading.
    #[boxed]
    pub async fn at(&self, epoch: Epoch) -> Result<Self, FsError> {
        Self::mount(&self.0.targets, Options { read_at: Some(epoch), ..self.0.options.clone() }).await
    }

    /// The attributes of a path in which no symbolic link is followed; `None` if nothing is there.
    #[boxed]
    pub async fn lookup(&self, path: &[u8]) -> Result<Option<Inode>, FsError> {
        let mut names = path.split(|byte| *byte == b'/').filter(|name| !name.is_empty());
        let (mut folder, last) = (self.root(), names.next_back());
        for name in names {
            folder = match folder.open_directory(name).await {
                Err(FsError::NotFound(_) | FsError::NotADirectory(_)) => return Ok(None),
                opened => opened?,
            };
        }
        match last {
            None => folder.own_inode().await.map(Some),
            Some(name) => match folder.stat(name).await {
                Err(FsError::NotFound(_)) => Ok(None),
                found => found.map(Some),
            },
        }
    }
}
