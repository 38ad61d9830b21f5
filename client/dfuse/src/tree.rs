//! What a mount does for the kernel: calls on numbered nodes, carried out by the library.

use std::{
    cell::{Cell, RefCell},
    collections::{HashMap, HashSet},
    rc::Rc,
    time::Duration,
};

use daos::{
    ClientEnv, Container, Fs, FsError, Objects, Pool,
    fs::{Attributes, FileType, Inode, SetAttributes, errno},
};
use daos_cli::output::warn;
use daos_xstream::{Clock, Env, Time, timeout};
use serde_json::json;

use crate::{
    caching::Caching,
    files::Wanted,
    listing::Listing,
    locks::Owed,
    nodes::{Access, Directory, Identity, Node, Nodes, OpenFile, Place, ROOT, SNAPSHOTS},
    past,
};

/// How long it tries to say that it lives: less than the time between two attempts.
const HELLO_MAX: Duration = Duration::from_secs(5);
/// How long a mount that has ended tries to say so to the engines.
const FAREWELL: Duration = Duration::from_secs(10);

/// A tier counts as full when less than one part of so many is free.
const FULL_SHARE: u64 = 64;
/// How long a look at the root waits for an engine.
const ROOT_PATIENCE: Duration = Duration::from_secs(1);

/// Numbers that the kernel takes.
pub const KERNELS: std::ops::Range<i32> = 1..512;

/// The number of an error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Refused(pub i32);

/// Stale file handle: the kernel follows the path again.
pub const ESTALE: Refused = Refused(116);
/// Bad file descriptor.
pub const EBADF: Refused = Refused(9);
/// Read-only file system.
pub const EROFS: Refused = Refused(errno::EROFS);

impl From<FsError> for Refused {
    fn from(error: FsError) -> Self {
        let number = error.errno();
        if number == errno::EIO || !KERNELS.contains(&number) {
            // All that the program hears is "input/output error". The reason is for who keeps the mount in the foreground.
            warn(&format!("dfuse: {error}"));
        }
        Self(number)
    }
}

/// What is told of a node.
pub struct Seen {
    pub inode: Inode,
    /// It has no name any more, and lasts until it is closed.
    pub is_removed: bool,
}

impl From<Inode> for Seen {
    fn from(inode: Inode) -> Self {
        Self { inode, is_removed: false }
    }
}

/// A node by number.
pub type Found = (u64, Seen);

/// Space of the pool, in bytes.
pub struct Space {
    pub bytes: u64,
    pub bytes_free: u64,
}

/// What something inherits from the directory in which it is made.
#[derive(Clone, Copy)]
struct Inherited {
    directory: u64,
    permissions: u32,
    group: u32,
    read: Time,
}

/// A mounted tree.
pub struct Tree {
    fs: Fs<Objects<ClientEnv>>,
    pub root: Directory,
    pool: Pool,
    pub container: Container,
    pub env: ClientEnv,
    /// What `POOL/CONTAINER` was called when it was mounted.
    name: String,
    pub nodes: RefCell<Nodes>,
    pub listings: RefCell<HashMap<u64, Rc<Listing>>>,
    pub next_listing: Cell<u64>,
    /// Nodes and owners that may have locks, and the open file through which they have asked last.
    pub locked: RefCell<HashMap<(u64, u64), u64>>,
    /// Locks whose owners have gone while no target answered.
    pub owed: RefCell<Vec<Owed>>,
    next_handle: Cell<u64>,
    pub caching: Caching,
    /// What is known of the directory in which something was made last.
    inherited: Cell<Option<Inherited>>,
    /// The last request that has ended was given up.
    is_silent: Cell<bool>,
    /// How often this mount has changed attributes.
    attribute_changes: Cell<u64>,
    /// The root, as it was seen last.
    root_seen: RefCell<Option<Inode>>,
    /// How often nobody answered, and that was enough.
    recalled: Cell<u64>,
    /// Tasks for which the kernel follows a path again, because something on it had gone.
    follow_again: RefCell<HashSet<u32>>,
}

impl Tree {
    pub fn new(
        fs: Fs<Objects<ClientEnv>>,
        (pool, container): (Pool, Container),
        name: String,
        believed: Duration,
    ) -> Self {
        let (root, env) = (fs.root(), container.env().clone());
        Self {
            nodes: RefCell::new(Nodes::new(root.clone())),
            fs,
            root,
            pool,
            container,
            env,
            name,
            listings: RefCell::default(),
            next_listing: Cell::new(1),
            locked: RefCell::default(),
            owed: RefCell::default(),
            next_handle: Cell::new(1),
            caching: Caching::new(believed),
            inherited: Cell::new(None),
            attribute_changes: Cell::new(0),
            root_seen: RefCell::default(),
            recalled: Cell::new(0),
            follow_again: RefCell::default(),
            is_silent: Cell::new(false),
        }
    }

    /// What a task hears that opens a file. If something on the path has gone the kernel follows it again, but only once.
    pub fn heard<T>(&self, task: u32, opened: Result<T, Refused>) -> Result<T, Refused> {
        const TASKS_MAX: usize = 1024;
        let mut tasks = self.follow_again.borrow_mut();
        let is_second = tasks.remove(&task);
        match opened {
            Err(ESTALE) if is_second => Err(Refused(errno::ENOENT)),
            Err(ESTALE) => {
                if tasks.len() >= TASKS_MAX {
                    tasks.clear();
                }
                tasks.insert(task);
                Err(ESTALE)
            }
            opened => opened,
        }
    }

    pub fn directory(&self, number: u64) -> Result<Directory, Refused> {
        if number == SNAPSHOTS {
            return Err(EROFS);
        }
        let nodes = self.nodes.borrow();
        let node = nodes.get(number).ok_or(ESTALE)?;
        node.directory.clone().ok_or(Refused(errno::ENOTDIR))
    }

    pub fn place(&self, number: u64) -> Result<Option<Place>, Refused> {
        Ok(self.nodes.borrow().get(number).ok_or(ESTALE)?.place.clone())
    }

    pub fn identity(&self, number: u64) -> Result<Identity, Refused> {
        Ok(self.nodes.borrow().get(number).ok_or(ESTALE)?.identity)
    }

    pub fn opened(&self, number: u64) -> Option<OpenFile> {
        self.nodes.borrow().get(number)?.open.as_ref().map(|(file, _)| file.clone())
    }

    pub fn found(&self, parent: u64, directory: Directory, name: &[u8], inode: Inode) -> Found {
        let place = Place { parent, directory, name: name.to_vec() };
        (self.nodes.borrow_mut().found(place, &inode), inode.into())
    }

    /// Finds an entry by name.
    pub async fn lookup(&self, parent: u64, name: &[u8]) -> Result<Found, Refused> {
        match parent {
            ROOT if name == past::NAME && self.has_past() => return Ok((SNAPSHOTS, self.stat_past().await?)),
            SNAPSHOTS => return self.lookup_past(name).await,
            _ => {}
        }
        let directory = self.directory(parent)?;
        let inode = directory.stat(name).await?;
        Ok(self.found(parent, directory, name, inode))
    }

    pub fn forget(&self, number: u64, lookups: u64) {
        self.nodes.borrow_mut().forget(number, lookups);
    }

    /// Attributes of a node. While no engine answers those of the root are as they were. So systemd, which looks at mount points,
    /// does not wait for an engine that it is about to start.
    pub async fn stat(&self, number: u64) -> Result<Seen, Refused> {
        let known = if number == ROOT { self.root_seen.borrow().clone() } else { None };
        let seen = match known {
            Some(known) => {
                let clock = self.env.clock();
                match timeout(clock, clock.now() + ROOT_PATIENCE, self.look_at(number)).await {
                    Ok(seen) => seen?,
                    Err(_) => {
                        self.recalled.update(|recalled| recalled + 1);
                        return Ok(known.into());
                    }
                }
            }
            None => self.look_at(number).await?,
        };
        if number == ROOT {
            self.root_seen.replace(Some(seen.inode.clone()));
        }
        if let Some(node) = self.nodes.borrow_mut().get_mut(number) {
            node.access = Access::of(&seen.inode);
        }
        Ok(seen)
    }

    /// Refuses what has the name of a node by now, if the kernel might not have let the caller in there. It looks again then.
    pub fn check_access(&self, number: u64, inode: &Inode) -> Result<(), Refused> {
        let nodes = self.nodes.borrow();
        let is_same = |node: &Node| node.identity.object == inode.object || node.access == Access::of(inode);
        if nodes.get(number).is_some_and(is_same) { Ok(()) } else { Err(ESTALE) }
    }

    async fn look_at(&self, number: u64) -> Result<Seen, Refused> {
        if let Some(file) = self.opened(number) {
            // So that the time of the last change is the same before and after the file is closed. If that fails, there is still a lot
            // to tell.
            let _ = file.sync().await;
            return Ok(Seen { inode: file.stat().await?, is_removed: file.is_removed() });
        }
        if number == SNAPSHOTS {
            return self.stat_past().await;
        }
        let Some(place) = self.place(number)? else {
            return Ok(self.directory(number)?.own_inode().await?.into());
        };
        let is_directory = self.directory(number).is_ok();
        let object = self.identity(number)?.object;
        match place.directory.stat(&place.name).await {
            // Another file with this name is what the path leads to by now. Another directory is not where somebody stands.
            Ok(inode) if inode.object == object || !is_directory && inode.file_type == FileType::File => {
                Ok(inode.into())
            }
            // Somebody has moved it, or removed it.
            Ok(_) | Err(FsError::NotFound(_)) => Err(ESTALE),
            Err(error) => Err(error.into()),
        }
    }

    /// Changes attributes of a node, and returns all of them.
    pub async fn set_attributes(&self, number: u64, set: SetAttributes) -> Result<Seen, Refused> {
        if number == SNAPSHOTS {
            return Err(EROFS);
        }
        let changed = self.change_attributes(number, set).await;
        if number == ROOT {
            self.root_seen.take();
        }
        // Who has read them meanwhile may have read the old ones.
        self.inherited.set(None);
        self.attribute_changes.set(self.attribute_changes.get() + 1);
        changed?;
        self.stat(number).await
    }

    async fn change_attributes(&self, number: u64, set: SetAttributes) -> Result<(), Refused> {
        let place = self.place(number)?;
        match (self.opened(number), place) {
            (Some(file), _) => file.set_attributes(set).await?,
            (None, None) => self.directory(number)?.set_own_attributes(set).await?,
            (None, Some(place)) if self.directory(number).is_ok() => {
                let object = self.identity(number)?.object;
                place.directory.set_attributes_of(&place.name, object, set).await?;
            }
            // As for `stat`.
            (None, Some(place)) => {
                let inode = place.directory.peek(&place.name).await?;
                self.check_access(number, &inode)?;
                match place.directory.set_attributes_of(&place.name, inode.object, set).await {
                    Err(FsError::NotFound(_)) => return Err(ESTALE),
                    set => set?,
                }
            }
        }
        Ok(())
    }

    /// Permissions and group of a directory in which something is made.
    async fn inherited_by(&self, directory: u64) -> Result<(u32, u32), Refused> {
        let read = self.env.clock().now();
        let is_believed =
            |known: &Inherited| known.directory == directory && self.caching.is_believed(known.read, read);
        if let Some(known) = self.inherited.get().filter(is_believed) {
            return Ok((known.permissions, known.group));
        }
        let changes = self.attribute_changes.get();
        let inode = match self.place(directory)? {
            Some(place) => match place.directory.peek(&place.name).await {
                // Another mount has moved it. Whoever is in there can still work.
                Err(FsError::NotFound(_)) => return Ok((0, 0)),
                found => found?,
            },
            None => self.directory(directory)?.own_inode().await?,
        };
        let (permissions, group) = (inode.permissions, inode.gid);
        if self.attribute_changes.get() == changes {
            self.inherited.set(Some(Inherited { directory, permissions, group, read }));
        }
        Ok((permissions, group))
    }

    /// Attributes of what somebody makes in a directory. With its setgid bit a directory hands on its group.
    async fn new_attributes(
        &self,
        parent: u64,
        (mode, uid, gid): (u32, u32, u32),
        is_directory: bool,
    ) -> Result<Attributes, Refused> {
        const SETGID: u32 = 0o2000;
        let mut attributes = Attributes::new(mode & 0o7777, uid, gid);
        let (permissions, group) = self.inherited_by(parent).await?;
        if permissions & SETGID != 0 {
            attributes.gid = group;
            attributes.permissions |= if is_directory { SETGID } else { 0 };
        }
        Ok(attributes)
    }

    pub async fn mkdir(&self, parent: u64, name: &[u8], owner: (u32, u32, u32)) -> Result<Found, Refused> {
        let directory = self.directory(parent)?;
        let attributes = self.new_attributes(parent, owner, true).await?;
        let inode = directory.mkdir_and_stat(name, attributes).await?;
        Ok(self.found(parent, directory, name, inode))
    }

    pub async fn symlink(
        &self,
        parent: u64,
        name: &[u8],
        target: &[u8],
        owner: (u32, u32, u32),
    ) -> Result<Found, Refused> {
        let directory = self.directory(parent)?;
        let attributes = self.new_attributes(parent, owner, false).await?;
        let inode = directory.symlink(name, target, attributes).await?;
        Ok(self.found(parent, directory, name, inode))
    }

    pub async fn readlink(&self, number: u64) -> Result<Vec<u8>, Refused> {
        self.stat(number).await?.inode.link.ok_or(Refused(errno::EINVAL))
    }

    /// Makes a file and opens it. If somebody else was faster his is opened, unless this one is `None`, to be made alone.
    pub async fn create(
        &self,
        parent: u64,
        name: &[u8],
        owner: (u32, u32, u32),
        or_open: Option<Wanted>,
    ) -> Result<(Found, u64), Refused> {
        let directory = self.directory(parent)?;
        let attributes = self.new_attributes(parent, owner, false).await?;
        let (file, inode) = loop {
            match (directory.create_and_stat(name, attributes).await, or_open) {
                (Err(FsError::Exists(_)), Some(wanted)) => {
                    if let Some(his) = self.open_instead(&directory, name, owner.1, wanted).await? {
                        break his;
                    }
                }
                (made, _) => break made?,
            }
        };
        let found = self.found(parent, directory, name, inode);
        let handle = self.begin_use(found.0, file);
        Ok((found, handle))
    }

    /// Notes that a file was opened once more. Returns the number of that.
    pub fn begin_use(&self, number: u64, file: OpenFile) -> u64 {
        if let Some(node) = self.nodes.borrow_mut().get_mut(number) {
            match &mut node.open {
                Some((_, count)) => *count += 1,
                open => *open = Some((file, 1)),
            }
        }
        self.next_handle.replace(self.next_handle.get() + 1)
    }

    pub async fn unlink(&self, parent: u64, name: &[u8]) -> Result<(), Refused> {
        Ok(self.directory(parent)?.unlink(name).await?)
    }

    pub async fn rmdir(&self, parent: u64, name: &[u8]) -> Result<(), Refused> {
        Ok(self.directory(parent)?.rmdir(name).await?)
    }

    pub async fn rename(
        &self,
        (parent, name): (u64, Vec<u8>),
        (new_parent, new_name): (u64, Vec<u8>),
        replaces: bool,
    ) -> Result<(), Refused> {
        let (from, to) = (self.directory(parent)?, self.directory(new_parent)?);
        // What had the name of the folder of snapshots would be hidden by that.
        let hides = (new_parent, &new_name[..]) == (ROOT, past::NAME) && self.has_past();
        if from.read_at().is_some() || to.read_at().is_some() || hides {
            return Err(EROFS);
        }
        let way = self.nodes.borrow().path(new_parent).ok_or(ESTALE)?;
        self.fs.rename_between((&from, &name), (&to, &new_name), way, replaces).await?;
        let place = Place { parent: new_parent, directory: to, name: new_name };
        self.nodes.borrow_mut().moved((parent, name), place);
        Ok(())
    }

    /// How long a request may take. Once one has waited in vain, the next ones learn sooner that the engine is still away.
    pub fn patience(&self, usual: Duration) -> Duration {
        if self.is_silent.get() { usual / 10 } else { usual }
    }

    /// How often attributes came from memory, because nobody answered.
    pub fn recalled(&self) -> u64 {
        self.recalled.get()
    }

    pub fn note_silence(&self, is_silent: bool) {
        self.is_silent.set(is_silent);
    }

    /// Space of the pool.
    pub async fn space(&self) -> Result<Space, Refused> {
        let (pool, handle) = (self.space_of_pool().await?, self.container.handle());
        let quota = handle.query().await.map_err(|error| Refused(error.status().0))?.properties.quota;
        if quota == 0 {
            return Ok(pool);
        }
        let held = handle
            .query_with_space()
            .await
            .map_err(|error| Refused(error.status().0))?
            .space
            .unwrap_or_default();
        // History gives way.
        let left = quota.saturating_sub(held.data_bytes.saturating_sub(held.history_bytes));
        Ok(Space { bytes: quota.min(pool.bytes), bytes_free: left.min(pool.bytes_free) })
    }

    async fn space_of_pool(&self) -> Result<Space, Refused> {
        let mut reply = self.pool.query(true).await.map_err(|error| Refused(error.status()))?;
        let level = self.container.handle().level_of(0);
        reply.space.retain(|space| daos::TargetId { rank: space.rank, index: space.index }.level() == level);
        let sum = |bytes: fn(&daos::TargetSpace) -> u64| reply.space.iter().map(bytes).sum();
        // A user who has lost the right to read the pool keeps the mount, and sees the block tier alone.
        if matches!(self.pool.tiers().await, Ok(daos::Tiers::Shared)) {
            return Ok(Space {
                bytes: sum(|target| target.scm_bytes + target.block_bytes),
                bytes_free: sum(|target| target.scm_bytes_free + target.block_bytes_free),
            });
        }
        // With fixed tiers, files lie on the block tier, if there is one. The other one holds names, attributes and little bytes. Where that is full no file
        // can be made.
        let is_full = |target: &daos::TargetSpace| target.scm_bytes_free < target.scm_bytes / FULL_SHARE;
        let bytes = sum(|target| target.block_bytes);
        Ok(match bytes {
            bytes if bytes > 0 && reply.space.iter().any(is_full) => Space { bytes, bytes_free: 0 },
            0 => Space {
                bytes: sum(|target| target.scm_bytes),
                bytes_free: sum(|target| target.scm_bytes_free),
            },
            bytes => Space { bytes, bytes_free: sum(|target| target.block_bytes_free) },
        })
    }

    /// Tells the services that the mount lives. Otherwise they would close its handle, some time after a restart of the engine.
    pub async fn say_hello(&self) {
        // Who needs the engine next hears of trouble. A mount ends only in a moment in which nothing is under way.
        let clock = self.env.clock();
        if let Ok(Ok(_)) = timeout(clock, clock.now() + HELLO_MAX, self.container.epochs()).await {
            self.unlock_owed().await;
        }
    }

    /// What DAOS's programs are told of where they are.
    pub fn container_name(&self) -> Vec<u8> {
        let handle = self.container.handle();
        format!("DAOS.POSIX://{}/{}", handle.pool().pool(), handle.container()).into_bytes()
    }

    /// What there is to know of the mount.
    pub fn state(&self) -> Vec<u8> {
        let (known, open) = self.nodes.borrow().counts();
        let state = json!({
            "container": self.name, "epoch": self.root.read_at(), "known_entries": known, "open_files": open,
            "open_folders": self.listings.borrow().len(), "locks": self.locked.borrow().len(),
            "is_alone": self.is_alone(),
        });
        state.to_string().into_bytes()
    }

    /// Closes everything, because the mount ends.
    pub async fn close(&self) -> Result<(), daos::DaosError> {
        let clock = self.env.clock();
        match timeout(clock, clock.now() + FAREWELL, self.close_all()).await {
            Ok(closed) => closed,
            // Nobody answers, and nothing that was acknowledged depends on it.
            Err(_) => Ok(()),
        }
    }

    async fn close_all(&self) -> Result<(), daos::DaosError> {
        let open = self.nodes.borrow_mut().take_open();
        for file in open {
            // The engine finds out by itself what it cannot be told.
            let _ = file.close().await;
        }
        let closed = self.container.clone().close().await;
        self.pool.clone().disconnect().await?;
        closed
    }
}
