//! The inodes of many names of a folder, with few requests and without their first blocks.
//!
//! A name that gets `None` here is left to [`Shared::read`]. It may be absent, or be changing.

use std::collections::BTreeMap;

use daos_types::ObjectId;
use daos_xstream::{boxed, join_all};

use super::{
    Directory, Place,
    entry::{Read, pointer_of},
};
use crate::{
    FsError, Inode,
    format::{layout::akey, stored::Stored},
    fs::{Shared, Store},
};

/// An entry, and where it lies.
pub(crate) type Found<T> = Option<(Place<T>, Stored)>;

impl<T: Store> Shared<T> {
    async fn entries_at(
        &self,
        places: Vec<Option<Place<T>>>,
        akeys: &[&'static [u8]],
    ) -> Result<Vec<Found<T>>, FsError> {
        let (akeys, mut found) = (self.form().akeys_of(akeys), Vec::from_iter(places.iter().map(|_| None)));
        let mut by_document = BTreeMap::<ObjectId, Vec<(usize, Place<T>)>>::new();
        for (index, place) in
            places.into_iter().enumerate().filter_map(|(index, place)| Some((index, place?)))
        {
            by_document.entry(place.document.id()).or_default().push((index, place));
        }
        let fetch = async |places: &Vec<(usize, Place<T>)>| {
            let dkeys = Vec::from_iter(places.iter().map(|(_, place)| &place.dkey[..]));
            places[0].1.document.fetch_keys(self.read_epoch(), &dkeys, &akeys).await
        };
        let fetched = join_all(by_document.values().map(fetch)).await;
        for (places, fetched) in by_document.into_values().zip(fetched) {
            for ((index, place), values) in places.into_iter().zip(fetched?) {
                let stored = values.and_then(|values| self.form().entry_of(&place.dkey, &akeys, values).ok());
                found[index] =
                    stored.filter(|stored| stored.get(akey::MODE).is_some()).map(|stored| (place, stored));
            }
        }
        Ok(found)
    }

    /// Where the inode of an entry lies, if that is the table of links.
    pub(crate) fn place_behind(&self, entry: &Found<T>) -> Option<Place<T>> {
        Some(self.linked_place(pointer_of(&entry.as_ref()?.1)?))
    }

    /// The inodes of entries. That of a file which is being written is left out: its reader has more to do.
    #[boxed]
    pub(crate) async fn inodes_of(
        &self,
        entries: Vec<Found<T>>,
        akeys: &[&'static [u8]],
    ) -> Result<Vec<Option<Read<T>>>, FsError> {
        let linked =
            self.entries_at(entries.iter().map(|entry| self.place_behind(entry)).collect(), akeys).await?;
        let read = |(entry, linked): (Found<T>, Found<T>)| {
            let entry = entry?;
            let ((at, stored), pointer) =
                if pointer_of(&entry.1).is_some() { (linked?, Some(entry)) } else { (entry, None) };
            let inode = Inode::decode(&stored).ok()?.filter(|inode| !inode.is_being_written())?;
            Some(Read { inode, stored, at, pointer })
        };
        Ok(entries.into_iter().zip(linked).map(read).collect())
    }
}

impl<T: Store> Directory<T> {
    /// The entries of names, in its own document or in its parts.
    #[boxed]
    pub(crate) async fn entries_of(
        &self,
        names: &[&[u8]],
        akeys: &[&'static [u8]],
    ) -> Result<Vec<Found<T>>, FsError> {
        let shared = &self.shared;
        let places = names.iter().map(|name| Some(shared.parts.place_of_new(&self.place_of(name))));
        let found = shared.entries_at(places.collect(), akeys).await?;
        if shared.parts.known(self.object()).is_none() {
            return Ok(found);
        }
        let older =
            names.iter().zip(&found).map(|(name, found)| found.is_none().then(|| self.place_of(name)));
        let older = shared.entries_at(older.collect(), akeys).await?;
        Ok(found.into_iter().zip(older).map(|(found, older)| found.or(older)).collect())
    }
}
