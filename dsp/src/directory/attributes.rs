//! Changing attributes of a directory and of its entries.

use daos_types::ObjectId;
use daos_xstream::boxed;

use super::Directory;
use crate::{
    Changes, FsError, SetAttributes, directory::path::check_name, error::shown, fs::Store,
    namespace::in_namespace,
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
        change_attributes(self, name, None, changes).await
    }

    /// As [`set_attributes`](Self::set_attributes), but only if the entry still is this one.
    #[boxed]
    pub async fn set_attributes_of(
        &self,
        name: &[u8],
        object: ObjectId,
        set: SetAttributes,
    ) -> Result<(), FsError> {
        change_attributes(self, name, Some(object), &set.into()).await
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
        self.wherever(async |own| in_namespace!(shared, change_own(own, changes).await)).await?;
        self.handed_on().update(|before| changes.options.unwrap_or(before));
        Ok(())
    }
}

pub(crate) async fn change_attributes<T: Store>(
    directory: &Directory<T>,
    name: &[u8],
    object: Option<ObjectId>,
    changes: &Changes,
) -> Result<(), FsError> {
    let shared = &directory.shared;
    shared.check_class(changes.options.unwrap_or_default())?;
    in_namespace!(shared, change_entry(directory, name, object, changes).await)
}
