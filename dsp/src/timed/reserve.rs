//! Removals that have to make entries, on a full pool: an S3 delete marker, and the folders that keep it.
//!
//! A vpool lets its part of a transaction use the reserve if that part removes something. So each part here removes [`NOTHING`].
//! A part that makes more names than it removes gets only half of the reserve, so real removals go on after these are refused.

use bumpalo::Bump;
use daos_dsr::client::{Change, Document, DsrError};
use daos_xstream::{boxed, rpc::Status};

use crate::{
    Directory, FsError, Inode, Kind, NewEntry,
    attributes::xattrs,
    directory::{making::beside, path::check_name},
    format::folder::{NEW_FOLDER, NameChange, OWN_DKEY, Touch, UP, subfolder, up_to},
    fs::Store,
    timed::{is_outdated, names, transaction::Transaction},
    transactional::TimedOnly,
};

/// An akey that never has a value.
pub(crate) const NOTHING: &[&[u8]] = &[b"nothing"];

/// Whether a transaction was refused for lack of room.
pub(crate) fn is_full(error: &DsrError) -> bool {
    matches!(error, DsrError::Target { status, in_doubt: false, .. } if Status(*status) == Status::NO_SPACE)
}

impl<T: Store> Directory<T> {
    /// Makes a folder that a removal needs, in the reserve if the pool is full. `None` if this folder or the name has changed: look again.
    #[doc(hidden)]
    #[boxed]
    pub async fn make_for_removal(&self, name: &[u8], new: &NewEntry) -> Result<Option<Inode>, FsError> {
        let shared = &self.shared;
        check_name(name)?;
        shared.check_writable()?;
        let feature = TimedOnly::FolderForRemoval(name);
        shared.require(feature)?;
        if new.kind != Kind::Directory {
            return Err(feature.refusal());
        }
        let (xattrs, inode) = (xattrs::encode_new(&new.xattrs)?, self.new_inode(name, new).await?);
        let (at, arena, encoded) = (names::place_to_add(self, name).await?, Bump::new(), inode.encode());
        let mut transaction = Transaction::new(&arena);
        let change = NameChange { is_new: true, comes: subfolder(&inode), ..NameChange::default() };
        shared.touch(&mut transaction, &at, Touch::at(inode.changed), change)?;
        let records = [encoded.records(), beside(&inode, &[], &xattrs)].concat();
        let written = shared.form().new_entry(&records);
        transaction.at(&at, vec![shared.form().absent()], Change::Set(&written.records()))?;
        let up = up_to(self.object(), name);
        let own = [NEW_FOLDER, &[(UP, &up[..])]].concat();
        let document = Document::open(&shared.targets, inode.object)?;
        transaction.add(&document.step(OWN_DKEY, Vec::new(), Change::Set(&own))?);
        match transaction.commit_removing(&shared.targets).await {
            Ok(()) => Ok(Some(inode)),
            Err(error) if is_outdated(&error) => names::check_free(self, name).await.map(|()| None),
            Err(error) => Err(error.into()),
        }
    }
}
