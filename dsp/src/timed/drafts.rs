//! Replaces a file whole: readers get the old bytes or the new ones, also if the writer is killed.
//!
//! The new bytes go to a file without a name, which then takes the name, the owner, the mode and the extended attributes of the old file.
//! A reader that has the old file open keeps it. In a transactional container the epoch does all that, so the file is written in place.

use std::{collections::BTreeSet, rc::Rc};

use daos_types::Epoch;
use daos_xstream::{IoBuffer, boxed, join_all};

use crate::{
    APPEND_BYTES_MAX, Attributes, Changes, Directory, Edit, ExtendedAttributes, File, FileOptions, FileType,
    Fs, FsError, Inode, Kind, NewEntry, OpenFlags, Presence, Seen,
    attributes::flags::Access,
    directory::path::{Last, walk},
    error::shown,
    fs::Store,
};

/// The drafts that get their names in one step. More might not fit into a transaction.
pub const DRAFTS_AT_ONCE: usize = 16;
/// A write takes these away from a file, so that nobody inherits its privileges.
const SET_ID_BITS: u32 = 0o6000;
const CAPABILITIES: &[u8] = b"security.capability";

/// What becomes of a file that has the name already.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Replace {
    /// It stays, and the call fails with [`FsError::Exists`].
    Never,
    /// It loses this name. Its other hard links keep the old bytes.
    Name,
    /// The same, but a file with hard links, or in a protected folder, is written in place.
    Contents,
}

/// The next contents of a file. It is lost if it is closed before [`Fs::publish`].
#[derive(Clone)]
pub struct Draft<T> {
    file: File<T>,
    /// `None`: the file has its name already.
    target: Option<Target<T>>,
}

#[derive(Clone)]
struct Target<T> {
    folder: Directory<T>,
    name: Vec<u8>,
    replace: Replace,
    /// The extended attributes that the draft was made with.
    xattrs: Vec<Vec<u8>>,
}

impl<T: Store> Draft<T> {
    /// The file to write.
    pub fn file(&self) -> &File<T> {
        &self.file
    }

    /// Closes its file.
    pub async fn close(self) -> Result<(), FsError> {
        // Unless it was written in place, it has its size already, or is given up.
        self.file.close().await.or_else(|error| self.target.map(drop).ok_or(error))
    }
}

impl<T: Store> Seen<T> {
    /// The inode that is replaced, unless `replace` or its kind forbid that.
    fn to_replace(&self, replace: Replace) -> Result<Option<&Inode>, FsError> {
        let Some(inode) = self.inode() else { return Ok(None) };
        if replace == Replace::Never {
            return Err(FsError::Exists(shown(self.name())));
        }
        inode.check_regular(self.name())?;
        self.directory().shared.protection.check_change(inode, self.name()).map(|()| Some(inode))
    }

    /// Permissions and extended attributes of the file that replaces `old`.
    fn kept(&self, old: &Inode) -> Result<(u32, ExtendedAttributes), FsError> {
        let (mut xattrs, is_root) = (self.xattrs()?, self.directory().shared.targets.user().0 == 0);
        xattrs.remove(CAPABILITIES);
        Ok((if is_root { old.permissions } else { old.permissions & !SET_ID_BITS }, xattrs))
    }

    /// The entry that is to have this name. `None`: the file that has it is to be written in place.
    async fn successor(&self, attributes: Attributes, replace: Replace) -> Result<Option<NewEntry>, FsError> {
        let folder = self.directory();
        let Some(old) = self.to_replace(replace)? else {
            return Ok(Some(folder.admit_new(&NewEntry::new(Kind::File, attributes)).await?.into_owned()));
        };
        match folder.admit(Access::Change).await {
            Err(FsError::NotPermitted(_)) if replace == Replace::Contents => return Ok(None),
            Ok(()) if replace == Replace::Contents && old.links() > 1 => return Ok(None),
            admitted => admitted?,
        }
        // A class that was chosen for this file may protect it better than that of its folder.
        let chosen =
            FileOptions { class: Some(old.object.class()), threshold: old.object.threshold(), ..old.options };
        let options = if folder.shared.check_class(chosen).is_ok() { chosen } else { old.options };
        let (permissions, xattrs) = self.kept(old)?;
        let new = NewEntry::new(
            Kind::File,
            Attributes { options, ..Attributes::new(permissions, old.uid, old.gid) },
        );
        Ok(Some(NewEntry { file_flags: old.file_flags(), xattrs, ..new }))
    }
}

impl<T: Store> Fs<T> {
    /// Gives the file at a path these bytes, in one step. A new file gets `attributes`. A link at the end is followed.
    #[boxed]
    pub async fn write_file(
        &self,
        path: &[u8],
        attributes: Attributes,
        data: IoBuffer,
        replace: Replace,
    ) -> Result<(), FsError> {
        while self.is_timed() && data.len() <= APPEND_BYTES_MAX {
            let seen = self.look_to_replace(path, replace).await?;
            let Some(new) = seen.successor(attributes, replace).await? else { break };
            if self.edit(&[Edit::Create(&seen, &new, data.as_slice())]).await? {
                return Ok(());
            }
        }
        let draft = self.draft(path, attributes, replace).await?;
        let written = async {
            draft.file.write(0, data).await.1?;
            self.publish(&[&draft]).await
        };
        let written = written.await;
        written.and(draft.close().await)
    }

    /// Begins the next contents of the file at a path. A new file gets `attributes`. A link at the end is followed.
    #[boxed]
    pub async fn draft(
        &self,
        path: &[u8],
        attributes: Attributes,
        replace: Replace,
    ) -> Result<Draft<T>, FsError> {
        if self.is_timed() {
            let seen = self.look_to_replace(path, replace).await?;
            if let Some(new) = seen.successor(attributes, replace).await? {
                let (folder, name) = (seen.directory().clone(), seen.name().to_vec());
                let (file, _) = folder.create_unnamed(&new).await?;
                return Ok(Draft {
                    file,
                    target: Some(Target { folder, name, replace, xattrs: new.xattrs.into_keys().collect() }),
                });
            }
        }
        let exclusive = replace == Replace::Never;
        let flags =
            OpenFlags { write: true, truncate: true, create: Some(attributes), exclusive, append: false };
        Ok(Draft { file: self.open_with(path, flags).await?, target: None })
    }

    /// Gives drafts their names, [`DRAFTS_AT_ONCE`] at a time. Of several for one name the last counts. Their files stay open.
    #[boxed]
    pub async fn publish(&self, drafts: &[&Draft<T>]) -> Result<(), FsError> {
        if drafts.iter().any(|draft| !Rc::ptr_eq(&draft.file.0.shared, &self.0)) {
            return Err(FsError::Invalid("a draft is published by the mount that has made it".to_owned()));
        }
        let mut names = BTreeSet::new();
        let unnamed = drafts.iter().rev().filter_map(|draft| Some((&draft.file, draft.target.as_ref()?)));
        let last = Vec::from_iter(
            unnamed.filter(|(_, target)| names.insert((target.folder.object(), &target.name))),
        );
        for some in last.rchunks(DRAFTS_AT_ONCE) {
            loop {
                let steps = join_all(some.iter().map(|(file, target)| target.prepare(file))).await;
                let steps = steps.into_iter().collect::<Result<Vec<_>, _>>()?;
                let edits = Vec::from_iter(
                    steps.iter().map(|(draft, seen, changes)| Edit::Publish(draft, seen, changes)),
                );
                if self.edit(&edits).await? {
                    break;
                }
                for (_, target) in some {
                    super::names::check_there(&target.folder).await?;
                }
            }
        }
        Ok(())
    }

    /// What has the last name of a path. A link there is followed, unless nothing is to be replaced.
    async fn look_to_replace(&self, path: &[u8], replace: Replace) -> Result<Seen<T>, FsError> {
        let mut last = Last::Name;
        loop {
            let walked = walk(self.root(), path, last).await?;
            let name =
                walked.name.filter(|_| !walked.slash).ok_or_else(|| FsError::IsADirectory(shown(path)))?;
            let seen = walked.parent.look(&name).await?;
            if replace == Replace::Never
                || seen.inode().is_none_or(|inode| inode.file_type != FileType::Symlink)
            {
                return Ok(seen);
            }
            last = Last::Follow;
        }
    }
}

impl<T: Store> Target<T> {
    /// The draft, its name, and the attributes that it gets, as they are now.
    #[boxed]
    async fn prepare(&self, file: &File<T>) -> Result<(Seen<T>, Seen<T>, Changes), FsError> {
        let (draft, seen) = (file.finish().await?, self.folder.look(&self.name).await?);
        let own = draft.inode().expect("a finished file has an entry");
        let size = match draft.sole_size {
            None if own.is_being_written() => own.size.max(file.0.array().size(Epoch::MAX).await?),
            sole => sole.unwrap_or(own.size),
        };
        let mut changes = Changes { size: Some(size), ..Changes::default() };
        // Its mode may have changed since the draft was made.
        if let Some(old) = seen.to_replace(self.replace)? {
            let (permissions, xattrs) = seen.kept(old)?;
            (changes.permissions, changes.uid, changes.gid) =
                (Some(permissions), Some(old.uid), Some(old.gid));
            let gone = self.xattrs.iter().filter(|name| !xattrs.contains_key(*name));
            changes.xattrs = gone.map(|name| (name.clone(), None, Presence::Any)).collect();
            changes.xattrs.extend(xattrs.into_iter().map(|(name, value)| (name, Some(value), Presence::Any)));
        }
        Ok((draft, seen, changes))
    }
}
