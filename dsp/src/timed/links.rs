//! Hard links, and files without a name. Only timed containers have them.
//!
//! # Invariants
//!
//! * An inode lies with its entry until it gets a second name. Then it moves into the [table of links](crate::format::layout::links_object)
//!   for good, and its entries point there.
//! * The count of names changes in the transaction that adds or removes a pointer.
//! * A file without a name is an orphan from its birth, so its target removes it after the last use.

use bumpalo::Bump;
use daos_dsr::client::Change;
use daos_types::{Epoch, ObjectId};
use daos_xstream::boxed;

use crate::{
    Directory, File, FileType, Fs, FsError, Inode, Kind, LINKS_MAX, NewEntry,
    attributes::{flags::Access, xattrs},
    directory::{
        Place,
        entry::{Read, with_pointer},
        path::{Last, check_name, walk},
    },
    error::shown,
    format::{
        folder::{NameChange, Touch},
        inode::{ALL, records_of},
        layout::akey,
    },
    fs::{Shared, Store},
    timed::{attempts::Attempts, in_use::is_in_use, is_outdated, names, transaction::Transaction},
    transactional::TimedOnly,
};

fn check_timed<T: Store>(shared: &Shared<T>) -> Result<(), FsError> {
    shared.check_writable()?;
    shared.require(TimedOnly::HardLinks)
}

impl<T: Store> Shared<T> {
    /// Adds the step that gives an inode in the table another count of names. Returns the new inode.
    pub(crate) fn count_links(
        &self,
        transaction: &mut Transaction<'_>,
        entry: &Read<T>,
        links: u32,
    ) -> Result<Inode, FsError> {
        let after = entry.inode.with_links(links, self.now());
        let fields = after.fields_unlike(&entry.inode);
        let (same, written) = entry.stored.change(&[akey::OBJECT, akey::EXTRA], &records_of(&fields));
        transaction.at(&entry.at, same, Change::Set(&written.records())).map(|()| after)
    }

    /// Adds the steps that move an inode to `to`, where it has this count of names.
    fn move_inode(
        &self,
        transaction: &mut Transaction<'_>,
        entry: &Read<T>,
        (to, links): (&Place<T>, u32),
        in_use: bool,
    ) -> Result<(), FsError> {
        let encoded = entry.inode.with_links(links, self.now()).encode();
        let mut records = encoded.records();
        records.extend(entry.inode.link.as_deref().map(|target| (akey::LINK, target)));
        records.extend(
            [akey::DATA, akey::XATTRS].iter().filter_map(|akey| Some((*akey, entry.stored.get(akey)?))),
        );
        transaction.take(&entry.at, &entry.stored, entry.stored.same(&ALL))?;
        transaction.at(
            to,
            vec![self.form().absent()],
            Change::Set(&self.form().new_entry(&records).records()),
        )?;
        self.tell_move(transaction, &entry.inode, in_use.then_some(to))
    }
}

impl<T: Store> Directory<T> {
    /// Gives the entry `from_name` of `from` a further name in this directory: a hard link. Symbolic links are not followed.
    #[boxed]
    pub async fn link(&self, name: &[u8], (from, from_name): (&Self, &[u8])) -> Result<(), FsError> {
        check_name(from_name)?;
        link_place(self, name, &from.place_of(from_name), None).await
    }

    /// Makes a file without a name, as `O_TMPFILE` does. It ends with its last use, unless [`File::link`] names it.
    #[boxed]
    pub async fn create_unnamed(&self, new: &NewEntry) -> Result<(File<T>, Inode), FsError> {
        let shared = &self.shared;
        check_timed(shared)?;
        if new.kind != Kind::File {
            return Err(FsError::Invalid("only a regular file can be without a name".to_owned()));
        }
        let new = &*self.admit_new(new).await?;
        let (inode, xattrs) = (self.new_inode(b".", new).await?, xattrs::encode_new(&new.xattrs)?);
        // Only its use keeps the file.
        let in_use = shared.uses.use_of(inode.object);
        shared.uses.end_uses_soon();
        in_use.store(&shared.uses).await?;
        let encoded = inode.encode();
        let mut records = encoded.records();
        let own = records.len();
        records.extend((!xattrs.is_empty()).then_some((akey::XATTRS, &xattrs[..])));
        let written = shared.form().new_entry(&records);
        loop {
            let arena = Bump::new();
            let mut transaction = Transaction::new(&arena);
            let at = shared.keep_orphan(&mut transaction, inode.object, &written.records())?;
            match transaction.commit(&shared.targets).await {
                Ok(()) => {
                    return Ok((
                        File::made_with(shared, at, (&inode, &records[own..]), Some(in_use))?,
                        inode,
                    ));
                }
                Err(error) if is_outdated(&error) => {}
                Err(error) => return Err(error.into()),
            }
        }
    }
}

impl<T: Store> File<T> {
    /// Gives the file a further name, or its first one.
    #[boxed]
    pub async fn link(&self, directory: &Directory<T>, name: &[u8]) -> Result<(), FsError> {
        self.0
            .tracker
            .wherever(async |place| link_place(directory, name, place, Some(self.object())).await)
            .await
    }
}

impl<T: Store> Fs<T> {
    /// Makes a hard link: `new` becomes a further name of `existing`. A symbolic link at the end of `existing` is not followed.
    pub async fn link(&self, existing: impl AsRef<[u8]>, new: impl AsRef<[u8]>) -> Result<(), FsError> {
        let from = walk(self.root(), existing.as_ref(), Last::Keep).await?;
        if let (Some(name), None) = (&from.name, &from.found) {
            return Err(FsError::NotFound(shown(name)));
        }
        let (parent, name) = walk(self.root(), new.as_ref(), Last::Entry).await?.absent_file()?;
        let refused =
            || FsError::NotPermitted(format!("{}: a directory has one name only", shown(existing.as_ref())));
        parent.link(&name, (&from.parent, from.name.as_deref().ok_or_else(refused)?)).await
    }
}

/// Gives the inode that `from` leads to the name `name` in this directory.
pub(crate) async fn link_place<T: Store>(
    directory: &Directory<T>,
    name: &[u8],
    from: &Place<T>,
    object: Option<ObjectId>,
) -> Result<(), FsError> {
    let (shared, form, mut in_use) = (&directory.shared, directory.shared.form(), false);
    check_name(name)?;
    check_timed(shared)?;
    shared.use_features().await?;
    let mut attempts = Attempts::default();
    loop {
        let entry = shared.read_existing(from, object, Epoch::MAX, &ALL).await?;
        let (inode, arena) = (&entry.inode, Bump::new());
        if inode.file_type == FileType::Directory {
            return Err(FsError::NotPermitted(format!(
                "{}: a directory has one name only",
                shown(&from.dkey)
            )));
        }
        directory.admit(Access::Add).await?;
        shared.protection.check_change(inode, &from.dkey)?;
        if inode.links() >= LINKS_MAX {
            return Err(FsError::TooManyLinks(shown(&from.dkey)));
        }
        let at = names::place_to_add(directory, name).await?;
        let mut transaction = Transaction::new(&arena);
        let change = NameChange { is_new: true, ..NameChange::default() };
        shared.touch(&mut transaction, &at, Touch::at(shared.now()), change)?;
        let mut inode_at = shared.linked_place(inode.object);
        if shared.is_orphan(&entry.at) {
            // The new note takes the place of the one that has the file removed.
            shared.move_inode(&mut transaction, &entry, (&at, 0), true)?;
            inode_at = at;
        } else {
            if inode.is_in_table() {
                shared.count_links(&mut transaction, &entry, inode.links() + 1)?;
            } else {
                shared.move_inode(&mut transaction, &entry, (&inode_at, 2), in_use)?;
                with_pointer(form, inode.object, |records| {
                    transaction.at(&entry.at, Vec::new(), Change::Set(records))
                })?;
            }
            with_pointer(form, inode.object, |records| {
                transaction.at(&at, vec![form.absent()], Change::Set(records))
            })?;
        }
        match transaction.commit(&shared.targets).await {
            Ok(()) => {
                shared.note_moved(&entry, &inode_at);
                return Ok(());
            }
            Err(error) if is_in_use(&error) => in_use = !shared.uses.end_use(inode.object).await,
            Err(error) if is_outdated(&error) => {
                names::check_free(directory, name).await?;
                shared.check_not_leaving(&entry, &error).await?;
                attempts.note_refusal(name, &transaction, &error)?;
            }
            Err(error) => return Err(error.into()),
        }
    }
}
