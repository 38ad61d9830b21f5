//! Changing attributes of a directory and of its entries.

use daos_types::ObjectId;
use daos_xstream::boxed;

use super::{Directory, Place};
use crate::{
    Changes, FsError, SetAttributes,
    directory::path::check_name,
    error::shown,
    format::{
        inode::{akeys_without_data, records_of},
        layout::akey,
        shrinking::shrunk,
    },
    fs::{Store, locks::Turn},
};

impl<T: Store> Directory<T> {
    /// Changes attributes of an entry; links are not followed.
    #[boxed]
    pub async fn set_attributes(&self, name: &[u8], set: SetAttributes) -> Result<(), FsError> {
        self.apply(name, &set.into()).await
    }

    /// The same for any attributes.
    #[boxed]
    pub async fn apply(&self, name: &[u8], changes: &Changes) -> Result<(), FsError> {
        check_name(name)?;
        self.change_attributes(name, None, changes).await
    }

    /// As [`set_attributes`](Self::set_attributes), but only if the entry still is this one.
    #[boxed]
    pub async fn set_attributes_of(
        &self,
        name: &[u8],
        object: ObjectId,
        set: SetAttributes,
    ) -> Result<(), FsError> {
        self.change_attributes(name, Some(object), &set.into()).await
    }

    pub(crate) async fn change_attributes(
        &self,
        name: &[u8],
        object: Option<ObjectId>,
        changes: &Changes,
    ) -> Result<(), FsError> {
        let (shared, place) = (&self.shared, self.place_of(name));
        shared.check_class(changes.options.unwrap_or_default())?;
        if shared.is_timed() {
            shared.check_writable()?;
            return shared.change_timed(&place, object, changes, shared.now()).await;
        }
        self.change_held(&self.lock_entry(name).await?, &place, object, changes).await
    }

    /// Changes attributes of the directory itself.
    #[boxed]
    pub async fn set_own_attributes(&self, set: SetAttributes) -> Result<(), FsError> {
        self.apply_own(&set.into()).await
    }

    /// The same for any attributes.
    #[boxed]
    pub async fn apply_own(&self, changes: &Changes) -> Result<(), FsError> {
        let (shared, place, object) = (&self.shared, &self.place, Some(self.object()));
        shared.check_class(changes.options.unwrap_or_default())?;
        shared.check_writable()?;
        if changes.size.is_some() {
            return Err(FsError::IsADirectory(shown(&place.dkey)));
        }
        if shared.is_timed() {
            shared.change_timed(place, object, changes, shared.now()).await?;
        } else {
            let turn = shared.turn(vec![((place.document.id(), Some(place.dkey.clone())), true)]).await?;
            self.change_held(&turn, place, object, changes).await?;
        }
        self.handed_on().update(|before| changes.options.unwrap_or(before));
        Ok(())
    }

    /// A change in a transactional container. A file that is cut lies in this directory.
    async fn change_held(
        &self,
        turn: &Turn,
        place: &Place<T>,
        object: Option<ObjectId>,
        changes: &Changes,
    ) -> Result<(), FsError> {
        let mut akeys = akeys_without_data().to_vec();
        akeys.extend((!changes.xattrs.is_empty()).then_some(akey::XATTRS));
        let found = self.shared.read_existing(place, object, turn.epoch(), &akeys).await?;
        let mut fields =
            changes.applied(&place.dkey, &found.inode, self.shared.now())?.fields_unlike(&found.inode);
        fields.extend(
            changes.xattrs_applied(&place.dkey, found.stored.xattrs())?.map(|value| (akey::XATTRS, value)),
        );
        if let Some(size) = changes.size {
            crate::file::truncate(self, turn, &place.dkey, &found.inode, size).await?;
        }
        let records = records_of(&fields);
        match shrunk([&[], found.stored.xattrs()], &records) {
            Some(_) => place.document.rewrite(turn.epoch(), &place.dkey, &records).await?,
            None => place.document.update(turn.epoch(), &place.dkey, &records).await?,
        }
        Ok(())
    }
}
