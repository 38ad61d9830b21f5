//! The names that were removed from one folder of a timed container, as far as its history reaches.
//!
//! A removal punches the dkey of its entry, and a move only takes the akeys. So the punches of a folder's documents are its removals,
//! and the epoch before each one shows what went.

use daos_dsr::client::{Anchor, Container, Document, Fetched, TargetObjects};
use daos_types::{Epoch, ObjectId, ObjectType};
use daos_xstream::{Defect, Env, both, boxed, join_all};
use serde::{Deserialize, Serialize};

use super::{Hints, is_gone, locating::Locator};
use crate::{
    Directory, FileType, Fs, FsError, Inode,
    directory::{Place, entry::fetch_entry},
    format::{
        folder::{INDEXED, OWN_DKEY, PARTS, subfolder},
        inode::akeys_without_data,
    },
};

/// Of a name that was removed several times, only the last removal is listed.
pub const UNLISTED_REMOVAL: Defect = Defect::Named("unlisted-removal");

/// Names of one page.
const PAGE_NAMES: u32 = 128;

/// A name that has lost its file or folder.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Removal {
    /// The name.
    pub name: Vec<u8>,
    /// The first epoch that lacks it.
    pub epoch: Epoch,
    /// Another file or folder has the name in that epoch.
    pub is_replaced: bool,
    /// What it was.
    pub object: ObjectId,
    /// Whether that was a folder.
    pub is_folder: bool,
    /// Its size. That of a file which was being written may have been more.
    pub bytes: u64,
    /// Its owner.
    pub uid: u32,
}

impl Removal {
    /// The last epoch that shows it.
    pub fn before(&self) -> Epoch {
        Epoch(self.epoch.0.saturating_sub(1))
    }
}

/// How far the removals of a folder are listed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemovalsCursor {
    /// 0 for the folder's own one; its parts follow.
    document: u32,
    shard: u32,
    anchor: Vec<u8>,
}

impl<E: Env> Fs<Container<E>> {
    /// The next removals from a folder that is there at `epoch`, or those of `only` one name; and where to go on. Of each name they are
    /// the last 16. A page may be empty.
    #[boxed]
    pub async fn removals(
        &self,
        (folder, epoch): (ObjectId, Epoch),
        only: Option<&[u8]>,
        cursor: &RemovalsCursor,
    ) -> Result<(Vec<Removal>, Option<RemovalsCursor>), FsError> {
        let (targets, documents) = (&self.0.targets, self.documents_at(folder, epoch).await?);
        let Some(&document) = documents.get(cursor.document as usize) else { return Ok((Vec::new(), None)) };
        let (mut punches, anchor) =
            targets.punches(document, (cursor.shard, &cursor.anchor), only, PAGE_NAMES).await?;
        punches.retain(|(name, _)| name != OWN_DKEY);
        if targets.has_defect(UNLISTED_REMOVAL) {
            punches.dedup_by(|one, other| one.0 == other.0);
        }
        let mut removals = Vec::new();
        for some in punches.chunks(PAGE_NAMES as usize) {
            for removal in
                join_all(some.iter().map(|(name, epoch)| self.removal(document, name, *epoch))).await
            {
                match removal {
                    // Its history has just ended.
                    Err(error) if is_gone(&error) => {}
                    removal => removals.extend(removal?),
                }
            }
        }
        let has_shard = only.is_none() && cursor.shard + 1 < Document::open(targets, document)?.shard_count();
        let next = match anchor {
            Some(anchor) => RemovalsCursor { anchor, ..*cursor },
            None if has_shard => RemovalsCursor { shard: cursor.shard + 1, anchor: Vec::new(), ..*cursor },
            None => RemovalsCursor { document: cursor.document + 1, ..RemovalsCursor::default() },
        };
        Ok((removals, ((next.document as usize) < documents.len()).then_some(next)))
    }

    /// The document of a folder, and those of its parts.
    async fn documents_at(&self, folder: ObjectId, epoch: Epoch) -> Result<Vec<ObjectId>, FsError> {
        let parts = Document::open(&self.0.targets, folder)?.fetch(epoch, OWN_DKEY, &[PARTS]).await?;
        let parts = parts.into_iter().find_map(Fetched::value).unwrap_or_default();
        Ok([folder].into_iter().chain(parts.chunks(24).filter_map(ObjectId::from_bytes)).collect())
    }

    async fn removal(
        &self,
        document: ObjectId,
        name: &[u8],
        epoch: Epoch,
    ) -> Result<Option<Removal>, FsError> {
        let place = self.0.place_at(&(document, name.to_vec()))?;
        let (before, after) =
            both(self.inode_in(&place, Epoch(epoch.0 - 1)), self.inode_in(&place, epoch)).await;
        let after = after?.map(|inode| inode.object);
        Ok(before?.filter(|inode| Some(inode.object) != after).map(|inode| Removal {
            name: name.to_vec(),
            epoch,
            is_replaced: after.is_some(),
            object: inode.object,
            is_folder: inode.file_type == FileType::Directory,
            bytes: inode.size,
            uid: inode.uid,
        }))
    }

    /// The inode of an entry of this very document, at any epoch.
    async fn inode_in(&self, place: &Place<Container<E>>, epoch: Epoch) -> Result<Option<Inode>, FsError> {
        let akeys = akeys_without_data();
        let stored = fetch_entry(self.0.form(), &place.document, epoch, &place.dkey, akeys).await?;
        Ok(self.0.inode_of(place, Some((place.clone(), stored)), epoch, akeys).await?.map(|read| read.inode))
    }

    /// The folders in a folder with their names, or `only` that of one name. Its files cost nothing, unless release 0.1.0 has stored it.
    #[boxed]
    pub async fn subfolders(
        &self,
        folder: ObjectId,
        only: Option<&[u8]>,
    ) -> Result<Vec<(Vec<u8>, ObjectId)>, FsError> {
        let locator = Locator::new(self.clone(), &Hints::default());
        if let Some(name) = only {
            let found = locator.inode_at(&(folder, name.to_vec())).await?;
            return Ok(Vec::from_iter(
                found.as_ref().and_then(subfolder).map(|object| (name.to_vec(), object)),
            ));
        }
        let (mut found, mut is_indexed) = (Vec::new(), false);
        for document in self.documents_at(folder, self.0.read_epoch()).await? {
            let (document, mut anchor) =
                (Document::open(&self.0.targets, document)?, Some(Anchor::default()));
            while let Some(from) = anchor {
                let page = document.list_akeys(self.0.read_epoch(), OWN_DKEY, &from, PAGE_NAMES).await?;
                is_indexed |= document.id() == folder && page.items.iter().any(|akey| akey == INDEXED);
                let objects = Vec::from_iter(
                    page.items.iter().filter_map(|akey| ObjectId::from_bytes(akey.strip_prefix(b"/")?)),
                );
                for (object, entry) in objects
                    .iter()
                    .zip(join_all(objects.iter().map(|object| locator.hinted_entry(*object))).await)
                {
                    found.push(entry?.map(|(_, name)| (name, *object)));
                }
                anchor = page.next;
            }
        }
        if let Some(found) = found.into_iter().collect::<Option<Vec<_>>>().filter(|_| is_indexed) {
            return Ok(found);
        }
        let directory = Directory::new(&self.0, folder, self.0.place_at(&(folder, Vec::new()))?)?;
        let (mut found, mut anchor) = (Vec::new(), Some(Anchor::default()));
        while let Some(from) = anchor {
            let page = directory.list_with_attributes(&from, PAGE_NAMES).await?;
            found.extend(
                page.items.into_iter().filter_map(|entry| Some((subfolder(&entry.inode)?, entry.name))),
            );
            anchor = page.next;
        }
        Ok(found.into_iter().map(|(object, name)| (name, object)).collect())
    }

    /// The attributes of an object that was seen under a name in a folder, if it is still there. A folder, and a file that has had
    /// several names, are also found elsewhere.
    #[boxed]
    pub async fn inode_of_object(
        &self,
        object: ObjectId,
        seen: Option<(ObjectId, &[u8])>,
    ) -> Result<Option<Inode>, FsError> {
        if object == self.root().object() {
            return self.root().own_inode().await.map(Some);
        }
        let (locator, is_it) =
            (Locator::new(self.clone(), &Hints::default()), |inode: &Inode| inode.object == object);
        if let Some((folder, name)) = seen
            && let Some(inode) = locator.inode_at(&(folder, name.to_vec())).await?.filter(is_it)
        {
            return Ok(Some(inode));
        }
        let elsewhere = match object.object_type() == ObjectType::Document {
            true => locator.hinted_entry(object).await?,
            false => Some(self.0.linked_place(object)).map(|place| (place.document.id(), place.dkey)),
        };
        match elsewhere {
            Some(spot) => Ok(locator.inode_at(&spot).await?.filter(is_it)),
            None => Ok(None),
        }
    }
}
