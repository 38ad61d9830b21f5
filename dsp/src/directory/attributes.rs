//! Changing attributes of a directory and of its entries.

use daos_types::ObjectId;
use daos_xstream::boxed;

use super::Directory;
use crate::{Changes, FsError, SetAttributes, directory::path::check_name, error::shown, fs::Store};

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
        let shared = &self.shared;
        shared.check_class(changes.options.unwrap_or_default())?;
        if !shared.is_timed() {
            return self.change_entry_transactional(name, object, changes).await;
        }
        shared.check_writable()?;
        shared.change_timed(&self.place_of(name), object, changes, shared.now()).await
    }

    /// Changes attributes of the directory itself.
    #[boxed]
    pub async fn set_own_attributes(&self, set: SetAttributes) -> Result<(), FsError> {
        self.apply_own(&set.into()).await
    }

    /// The same for any attributes.
    #[boxed]
    pub async fn apply_own(&self, changes: &Changes) -> Result<(), FsError> {
        let (shared, place) = (&self.shared, &self.place);
        shared.check_class(changes.options.unwrap_or_default())?;
        shared.check_writable()?;
        if changes.size.is_some() {
            return Err(FsError::IsADirectory(shown(&place.dkey)));
        }
        match shared.is_timed() {
            true => shared.change_timed(place, Some(self.object()), changes, shared.now()).await?,
            false => self.change_own_transactional(changes).await?,
        }
        self.handed_on().update(|before| changes.options.unwrap_or(before));
        Ok(())
    }
}
