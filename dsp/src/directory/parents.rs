//! Making a directory together with its missing parents.

use daos_xstream::boxed;

use crate::{
    Attributes, Directory, Fs, FsError,
    directory::path::{check_name, check_path},
    error::shown,
    fs::Store,
};

impl<T: Store> Fs<T> {
    /// Makes a directory and its missing parents, as `mkdir -p` does. A directory that exists is no error, and links are followed.
    ///
    /// Returns whether this call has made the last directory. A path or name that is too long is refused before anything is made.
    pub async fn mkdir_all(&self, path: impl AsRef<[u8]>, attributes: Attributes) -> Result<bool, FsError> {
        self.mkdir_all_with(path.as_ref(), attributes, attributes).await
    }

    /// The same, with other attributes for the parents than for the last directory.
    pub async fn mkdir_all_with(
        &self,
        path: &[u8],
        parents: Attributes,
        last: Attributes,
    ) -> Result<bool, FsError> {
        check_path(path)?;
        let names = || path.split(|byte| *byte == b'/');
        names().filter(|name| !matches!(*name, b"" | b"." | b"..")).try_for_each(check_name)?;

        // The directories since the root or the last link. Each step starts from the last one, so the cost is linear in the depth.
        let mut way = vec![self.root()];
        let (mut start, mut is_made) = (0, false);
        for name in names() {
            let end = start + name.len();
            start = end + 1;
            if matches!(name, b"" | b".") {
                continue;
            }
            is_made = false;
            let is_last = path[end..].iter().all(|byte| *byte == b'/');
            let attributes = if is_last { last } else { parents };
            match name {
                b".." if way.len() > 1 => drop(way.pop()),
                b".." => way = vec![self.open_directory(&path[..end]).await?],
                _ => {
                    match open_or_make(way.last().expect("the way is never empty"), name, attributes).await {
                        Ok((directory, is_new)) => {
                            way.push(directory);
                            is_made = is_new;
                        }
                        // A link has this name, or another client was faster. A walk from the root decides.
                        Err(FsError::NotADirectory(_) | FsError::Exists(_)) => {
                            way = match self.open_directory(&path[..end]).await {
                                // It leads to no directory.
                                Err(error @ (FsError::NotADirectory(_) | FsError::Loop(_))) if !is_last => {
                                    return Err(error);
                                }
                                Err(error) if error.is_absence() => {
                                    return Err(FsError::Exists(shown(name)));
                                }
                                opened => vec![opened?],
                            };
                        }
                        Err(error) => return Err(error),
                    }
                }
            }
        }
        Ok(is_made)
    }
}

/// The directory of this name, and whether it is new.
#[boxed]
async fn open_or_make<T: Store>(
    parent: &Directory<T>,
    name: &[u8],
    attributes: Attributes,
) -> Result<(Directory<T>, bool), FsError> {
    match parent.open_directory(name).await {
        Err(FsError::NotFound(_)) => Ok((parent.mkdir(name, attributes).await?, true)),
        opened => Ok((opened?, false)),
    }
}
