//! Where an open directory is after others have moved it. A folder of a timed container says so itself, in [`UP`].

use std::rc::Rc;

use daos_dsr::client::{Document, Fetched};
use daos_types::ObjectId;
use daos_xstream::boxed;

use super::{Directory, Place, entry::Read};
use crate::{
    Fs, FsError,
    format::folder::{OWN_DKEY, UP},
    fs::{Shared, Store},
};

/// The place that a folder names as that of its entry. It is a hint, until the entry is found there.
#[boxed]
async fn stated_place<T: Store>(
    shared: &Shared<T>,
    folder: &Document<T>,
) -> Result<Option<Place<T>>, FsError> {
    let stated = folder.fetch(shared.read_epoch(), OWN_DKEY, &[UP]).await?.pop().and_then(Fetched::value);
    let Some((above, name)) = stated.as_ref().and_then(|bytes| bytes.split_at_checked(24)) else {
        return Ok(None);
    };
    let Some(above) = ObjectId::from_bytes(above) else { return Ok(None) };
    Ok(Some(Place { document: Rc::new(Document::open(&shared.targets, above)?), dkey: name.to_vec() }))
}

impl<T: Store> Directory<T> {
    /// Makes a call on the directory's own entry, and once more where that is now if it has moved.
    pub(super) async fn wherever<R>(
        &self,
        call: impl AsyncFn(&Self) -> Result<R, FsError>,
    ) -> Result<R, FsError> {
        match call(self).await {
            Err(gone @ FsError::NotFound(_)) => match stated_place(&self.shared, &self.document).await? {
                Some(place) => Box::pin(call(&Self { place, ..self.clone() })).await,
                None => Err(gone),
            },
            outcome => outcome,
        }
    }

    /// The directory's own entry.
    pub(crate) async fn own_entry(&self, akeys: &[&'static [u8]]) -> Result<Read<T>, FsError> {
        let (object, epoch) = (Some(self.object()), self.read_epoch());
        self.wherever(async |own| own.shared.read_existing(&own.place, object, epoch, akeys).await).await
    }

    /// The directory that has this one now. The root is its own parent.
    ///
    /// [`FsError::NotPermitted`]: it is a folder of a transactional container, or of release 0.1.0, and does not say.
    #[boxed]
    pub(super) async fn parent(&self) -> Result<Self, FsError> {
        let root = Fs(self.shared.clone()).root();
        let unknown = || {
            FsError::NotPermitted(
                "this open folder does not know its parent; use a path from the root".to_owned(),
            )
        };
        if self.is_root() {
            return Ok(root);
        }
        let above = stated_place(&self.shared, &self.document).await?.ok_or_else(unknown)?.document;
        if above.id() == root.object() {
            return Ok(root);
        }
        Self::new(&self.shared, above.id(), stated_place(&self.shared, &above).await?.ok_or_else(unknown)?)
    }
}
