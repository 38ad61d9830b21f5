//! Opens a file by its path, as `open` of POSIX does.

use daos_xstream::boxed;

use crate::{
    Attributes, Changes, File, Fs, FsError, Opened,
    attributes::flags::Access,
    directory::path::{Last, Walked, walk, walk_to_open},
    error::shown,
    fs::Store,
};

/// How a file is opened. The default is for reading.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct OpenFlags {
    /// The caller means to write at any offset.
    pub write: bool,
    /// The caller means to append.
    pub append: bool,
    /// A file that is there is emptied.
    pub truncate: bool,
    /// A file that is not there is made with these attributes. So is the target of a dangling link.
    pub create: Option<Attributes>,
    /// With `create`: the name must be free.
    pub exclusive: bool,
}

impl<T: Store> Fs<T> {
    /// Opens a regular file. It refuses at once what the flags of `chattr` forbid.
    #[boxed]
    pub async fn open_with(&self, path: &[u8], flags: OpenFlags) -> Result<File<T>, FsError> {
        let (file, is_new) = match flags.create {
            Some(attributes) => self.create_or_open(path, attributes, flags.exclusive).await?,
            None => (self.open(path).await?, false),
        };
        file.0.check_regular()?;
        if !is_new {
            file.apply_flags(flags).await?;
        }
        Ok(file)
    }

    /// Also returns whether the file is new.
    async fn create_or_open(
        &self,
        path: &[u8],
        attributes: Attributes,
        exclusive: bool,
    ) -> Result<(File<T>, bool), FsError> {
        let is_folder = || FsError::IsADirectory(shown(path));
        let walked = walk(self.root(), path, Last::Name).await?;
        let name = match walked.name {
            None if exclusive => return Err(FsError::Exists(shown(path))),
            name => name.filter(|_| !walked.slash).ok_or_else(is_folder)?,
        };
        if exclusive {
            return Ok((walked.parent.create(&name, attributes).await?, true));
        }
        let (mut parent, mut name) = (walked.parent, name);
        loop {
            match parent.create_or_open(&name, attributes).await? {
                (Opened::File(file), _, is_new) => return Ok((file, is_new)),
                (Opened::Directory(_), ..) => return Err(is_folder()),
                (Opened::Symlink, ..) => {}
            }
            let walked = match walk_to_open(self.root(), path, Last::Follow).await? {
                Walked { file: Some(file), .. } => return Ok((file, false)),
                walked => walked,
            };
            (parent, name) = (walked.parent, walked.name.filter(|_| !walked.slash).ok_or_else(is_folder)?);
        }
    }
}

impl<T: Store> File<T> {
    /// Does to a file that was there what an open with these flags does: it refuses a protected one, and empties it if that is wanted.
    #[boxed]
    pub async fn apply_flags(&self, flags: OpenFlags) -> Result<(), FsError> {
        if flags.write || flags.truncate || flags.append {
            self.0.check_access(if flags.write || flags.truncate { Access::Change } else { Access::Add })?;
        }
        if flags.truncate {
            self.apply(&Changes { size: Some(0), ..Changes::default() }).await?;
        }
        Ok(())
    }
}
