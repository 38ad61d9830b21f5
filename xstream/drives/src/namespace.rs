//! Files are made, opened, renamed and removed. A folder exists while a file lies below it.

use std::{
    collections::BTreeSet,
    sync::{Arc, Mutex, Weak},
};

use daos_xstream::{Env, MediaError, OpenOptions, Rng};

use crate::{
    BLOCK, Manager,
    allocation::{Need, Released},
    extents::clusters_of,
    inode::{Inode, Mapping},
    placement::{self, Role},
    table::{FILE_BYTES_MAX, Record},
};

const PATH_BYTES_MAX: usize = 1024;

impl<E: Env> Manager<E> {
    pub(crate) async fn open_file(&self, path: &str, options: OpenOptions) -> Result<Arc<Inode>, MediaError> {
        self.thawed().await;
        let made = if options.create_new { self.create(path, options.size) } else { Ok(()) };
        let inode = made.and_then(|()| self.inode(path));
        // The log of a secondary is not asked to be preallocated. Its commits must not wait for clusters either.
        if let Ok(inode) = &inode
            && options.create_new
            && (options.preallocate || inode.role == Role::Wal)
            && let Err(error) = self.allocate(inode, clusters_of(&(0..inode.size)), Need::Preallocation).await
        {
            return self.remove(path).await.and(Err(error));
        }
        self.settle().await.and(inode)
    }

    fn create(&self, path: &str, size: u64) -> Result<(), MediaError> {
        self.check_new_name(path)?;
        if !size.is_multiple_of(BLOCK) || size > FILE_BYTES_MAX {
            return Err(MediaError::BadRange { offset: 0, length: size, size });
        }
        if self.table.borrow().below(path).next().is_some() {
            return Err(MediaError::Exists(path.to_owned()));
        }
        self.check_table_room(path, 0)?;
        self.reclaim();
        let home =
            placement::home(&self.table.borrow(), &self.offers(), path, self.ports.env.rng().next_u64());
        self.last_file.update(|last| last + 1);
        // A file without clusters needs no room.
        self.record(Record::Create {
            file: self.last_file.get(),
            path: path.to_owned(),
            size,
            home: home.unwrap_or(u8::MAX),
        });
        Ok(())
    }

    fn check_new_name(&self, path: &str) -> Result<(), MediaError> {
        let is_below_file =
            || path.match_indices('/').any(|(end, _)| self.table.borrow().names.contains_key(&path[..end]));
        match path.len() > PATH_BYTES_MAX
            || path.split('/').any(|part| matches!(part, "" | "." | ".."))
            || is_below_file()
        {
            true => Err(MediaError::Failed(format!("{path:?} is no path for a file"))),
            false => Ok(()),
        }
    }

    fn inode(&self, path: &str) -> Result<Arc<Inode>, MediaError> {
        let table = self.table.borrow();
        let file = *table.names.get(path).ok_or_else(|| MediaError::NotFound(path.to_owned()))?;
        self.set().check(table.files[&file].extents.drives()).map(|()| self.inode_of(file, path))
    }

    /// The inode of a file of the table, even if part of it is lost.
    pub(crate) fn inode_of(&self, file: u64, path: &str) -> Arc<Inode> {
        let (table, mut inodes) = (self.table.borrow(), self.inodes.borrow_mut());
        let entry = &table.files[&file];
        let inode = inodes.get(&file).and_then(Weak::upgrade).unwrap_or_else(|| {
            let state = Mutex::new(Mapping::new(entry.extents.clone()));
            Arc::new(Inode {
                file,
                path: path.to_owned(),
                size: entry.size,
                role: Role::of(path),
                home: entry.home,
                state,
            })
        });
        inodes.insert(file, Arc::downgrade(&inode));
        inode
    }

    pub(crate) async fn remove(&self, path: &str) -> Result<(), MediaError> {
        self.thawed().await;
        let exists = self.table.borrow().below(path).next().is_some();
        if exists { self.unlink(Record::Remove(path.to_owned())).await } else { self.settle().await }
    }

    pub(crate) async fn rename(&self, from: String, to: String) -> Result<(), MediaError> {
        self.thawed().await;
        self.check_new_name(&to)?;
        if self.table.borrow().below(&from).next().is_none() {
            return self.settle().await.and(Err(MediaError::NotFound(from)));
        }
        if self.table.borrow().with_prefix(format!("{to}/")).next().is_some() {
            return Err(MediaError::Failed(format!("{from}: cannot rename: the folder {to} is not empty")));
        }
        self.unlink(Record::Rename { from, to }).await
    }

    /// Commits a record by which files may go. Who has one open may go on with it.
    async fn unlink(&self, record: Record) -> Result<(), MediaError> {
        let mut released = Vec::new();
        for (file, entry) in self.record(record) {
            released.push(match self.inodes.borrow_mut().remove(&file).and_then(|inode| inode.upgrade()) {
                Some(inode) => Released::File(inode),
                None => Released::Runs(entry.extents.runs().map(|(_, run)| run).collect(), Vec::new()),
            });
        }
        self.settle().await?;
        self.released.borrow_mut().append(&mut released);
        Ok(())
    }

    pub(crate) async fn list(&self, path: &str) -> Result<Vec<String>, MediaError> {
        let (prefix, mut names) = (format!("{path}/"), BTreeSet::new());
        let mut next = prefix.clone();
        while let Some(rest) =
            self.table.borrow().names.range(next..).next().and_then(|(name, _)| name.strip_prefix(&prefix))
        {
            // `0` follows `/`, so this skips all that lies in a folder.
            let (name, behind) = rest.split_once('/').map_or((rest, '\0'), |(folder, _)| (folder, '0'));
            next = format!("{prefix}{name}{behind}");
            names.insert(name.to_owned());
        }
        self.settle().await.map(|()| names.into_iter().collect())
    }
}
