//! The class of a new file for which neither its maker nor its folder names one.
//!
//! The superblock's class never changes, because the IDs of the tables of links and locks contain it. So an akey beside it says that
//! files get its dynamic form. Stored files of the fixed form stay as they are.

use daos_dsr::{class, client::Record};
use daos_types::{Epoch, ObjectClass};
use daos_xstream::boxed;

use crate::{
    Fs, FsError,
    format::{layout::SUPERBLOCK_DKEY, superblock::DYNAMIC},
    fs::{Shared, Store},
    transactional::TimedOnly,
};

pub(super) const IS_DYNAMIC: Record<'static> = (DYNAMIC, b"1");

impl<T> Shared<T> {
    pub(super) fn file_class(&self) -> ObjectClass {
        let stored = self.superblock.options.file_class;
        self.is_dynamic.get().then(|| class::dynamic(stored)).flatten().unwrap_or(stored)
    }
}

impl<T: Store> Fs<T> {
    /// The class that new files get unless their maker or their folder names one: that of the superblock, or its dynamic form.
    pub fn file_class(&self) -> ObjectClass {
        self.0.file_class()
    }

    /// Gives new files the dynamic form of the superblock's class. Existing files keep their class, and other clients follow at their next mount.
    #[boxed]
    pub async fn make_files_dynamic(&self) -> Result<(), FsError> {
        let shared = &self.0;
        shared.check_writable()?;
        shared.require(TimedOnly::DynamicFiles)?;
        let stored = shared.superblock.options.file_class;
        if class::dynamic(stored).is_none() {
            return Err(FsError::Invalid(format!(
                "the class of its files, {}, has no dynamic form; give a folder a class DYN_… instead",
                class::class_name(stored)
            )));
        }
        shared.superblock_document.update(Epoch::MAX, SUPERBLOCK_DKEY, &[IS_DYNAMIC]).await?;
        shared.is_dynamic.set(true);
        Ok(())
    }
}
