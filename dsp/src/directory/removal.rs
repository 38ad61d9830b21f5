//! Removing a tree with all that is in it.
//!
//! # Invariants
//!
//! * What others move out of the tree meanwhile stays, but for up to [`ENTRIES`] names that were being removed just then.

use std::{iter::successors, rc::Rc};

use daos_dsr::client::Anchor;
use daos_xstream::{boxed, join_all};

use crate::{
    Directory, FileType, Fs, FsError, Visited,
    directory::path::{Last, walk},
    fs::Store,
};

/// Entries that are removed at once.
const ENTRIES: u32 = 256;

/// A directory on the way down, and where it was found.
struct Level<T> {
    parent: Directory<T>,
    name: Vec<u8>,
    directory: Directory<T>,
    above: Option<Rc<Self>>,
}

/// A step of the removal.
enum Step<T> {
    /// What is in a directory, which has this name in another one.
    Empty(Directory<T>, Vec<u8>, Option<Rc<Level<T>>>),
    /// Nothing is in it any more.
    Remove(Rc<Level<T>>),
}

/// Whether it was removed by this call. Somebody else may have been faster.
fn counted(removed: Result<(), FsError>) -> Result<u64, FsError> {
    match removed {
        Ok(()) => Ok(1),
        Err(FsError::NotFound(_)) => Ok(0),
        Err(error) => Err(error),
    }
}

impl<T: Store> Level<T> {
    /// Whether the way from where the removal began still leads here.
    async fn is_in_place(self: &Rc<Self>) -> Result<bool, FsError> {
        let levels: Vec<_> = successors(Some(self), |level| level.above.as_ref()).collect();
        for (level, seen) in
            levels.iter().zip(join_all(levels.iter().map(|level| level.parent.stat(&level.name))).await)
        {
            match seen {
                Ok(inode) if inode.object == level.directory.object() => {}
                Ok(_) | Err(FsError::NotFound(_)) => return Ok(false),
                Err(error) => return Err(error),
            }
        }
        Ok(true)
    }
}

impl<T: Store> Directory<T> {
    /// Removes a directory with everything in it; returns how many names that were. It may end half-way, and can be repeated.
    #[boxed]
    pub async fn remove_tree(&self, name: &[u8]) -> Result<u64, FsError> {
        let (mut removed, visited) = (0, Visited::default());
        let mut pending = vec![Step::Empty(self.clone(), name.to_vec(), None)];
        while let Some(step) = pending.pop() {
            let (parent, name, above) = match step {
                Step::Empty(parent, name, above) => (parent, name, above),
                Step::Remove(level) => {
                    removed += counted(level.parent.rmdir(&level.name).await)?;
                    continue;
                }
            };
            let directory = match parent.open_directory(&name).await {
                Err(FsError::NotFound(_)) if above.is_some() => continue,
                // Another thing has the name by now.
                Err(FsError::NotADirectory(_)) if above.is_some() => {
                    removed += counted(parent.unlink(&name).await)?;
                    continue;
                }
                opened => opened?,
            };
            directory.visit(&visited).await?;
            let level = Rc::new(Level { parent, name, directory, above });
            pending.push(Step::Remove(level.clone()));
            let mut anchor = Some(Anchor::default());
            while let Some(from) = anchor {
                let page = level.directory.list_with_attributes(&from, ENTRIES).await?;
                if !level.is_in_place().await? {
                    break;
                }
                let (mut below, others): (Vec<_>, Vec<_>) =
                    page.items.into_iter().partition(|entry| entry.inode.file_type == FileType::Directory);
                let unlinked = join_all(others.iter().map(|entry| level.directory.unlink(&entry.name))).await;
                for (entry, unlinked) in others.into_iter().zip(unlinked) {
                    match unlinked {
                        Err(FsError::IsADirectory(_)) => below.push(entry),
                        unlinked => removed += counted(unlinked)?,
                    }
                }
                let below = below.into_iter().map(|entry| entry.name);
                pending.extend(
                    below.map(|name| Step::Empty(level.directory.clone(), name, Some(level.clone()))),
                );
                anchor = page.next;
            }
        }
        Ok(removed)
    }
}

impl<T: Store> Fs<T> {
    /// Removes a directory with everything in it; returns how many names that were.
    pub async fn remove_tree(&self, path: impl AsRef<[u8]>) -> Result<u64, FsError> {
        let walked = walk(self.root(), path.as_ref(), Last::Entry).await?;
        let name =
            walked.name.ok_or_else(|| FsError::Busy("the root directory, \".\" or \"..\"".to_owned()))?;
        walked.parent.remove_tree(&name).await
    }
}
