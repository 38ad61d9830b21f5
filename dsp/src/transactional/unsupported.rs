//! The calls that a transactional container refuses, and their errors.

use crate::{
    FsError,
    error::shown,
    fs::{Shared, Store},
};

/// A feature that only timed containers have.
#[derive(Clone, Copy)]
pub(crate) enum TimedOnly<'a> {
    Accounting,
    DynamicFiles,
    Edits,
    FileLocks,
    /// Making the folder of this name in the pool's reserve.
    FolderForRemoval(&'a [u8]),
    HardLinks,
    Purges,
    RenameByHandle,
    RenameModes,
}

impl TimedOnly<'_> {
    /// The error of a call that needs the feature.
    pub(crate) fn refusal(self) -> FsError {
        let invalid = |text: &str| FsError::Invalid(text.to_owned());
        let not_permitted = |text: &str| FsError::NotPermitted(text.to_owned());
        match self {
            Self::Accounting => invalid("a transactional container has no accounting"),
            Self::DynamicFiles => {
                invalid("files do not widen in a transactional container; copy them to a timed one")
            }
            Self::Edits => not_permitted("a transactional container has no conditional edits"),
            Self::FileLocks => invalid("files of a transactional container have no locks"),
            Self::FolderForRemoval(name) => {
                invalid(&format!("{}: only a folder of a timed container is made for a removal", shown(name)))
            }
            Self::HardLinks => not_permitted("a transactional container has no hard links or nameless files"),
            Self::Purges => not_permitted(
                "a transactional container cannot be purged: it does not know which files are open",
            ),
            Self::RenameByHandle => invalid("in a transactional container entries move by path"),
            Self::RenameModes => not_permitted("a transactional container has only the plain rename"),
        }
    }
}

impl<T: Store> Shared<T> {
    /// Fails in a transactional container.
    pub(crate) fn require(&self, feature: TimedOnly<'_>) -> Result<(), FsError> {
        if self.is_timed() { Ok(()) } else { Err(feature.refusal()) }
    }
}
