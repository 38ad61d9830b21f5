//! The open container of a mount, and the file systems that it shows: the present one, and those of snapshots and moments.

use std::{
    cell::{Cell, RefCell},
    collections::HashMap,
    rc::{Rc, Weak},
};

use daos::{
    Capabilities, Client, ClientEnv, Container, DaosError, Epoch, Fs, FsError, ObjectId, Objects,
    OpenOptions, Pool,
    fs::{
        FileType,
        accounting::Watch,
        history::Hints,
        mount::{
            MountOptions, Whereabouts, {self},
        },
    },
};
use daos_program::{
    moments::{epoch_at, epoch_of},
    output::Failure,
};
use daos_xstream::{Env, Rng, rpc::Status};
use serde::{Deserialize, Serialize};

use crate::{
    errors::EROFS,
    log::warn,
    process::{
        arguments::{Moment, Mount},
        homes,
    },
    state::{ledger::ViewName, settled::Settled, space::Meter},
};

pub type FileSystem = mount::Mount<ClientEnv>;
pub type Node = mount::Node<ClientEnv>;
/// The folders from below a container's root down to the one that is mounted, each with its name.
pub type Way = Vec<(ObjectId, Vec<u8>)>;

fn path_of(way: &Way) -> Vec<u8> {
    way.iter().flat_map(|(_, name)| [b"/", &name[..]]).flatten().copied().collect()
}

/// One pair of handles. A mount that was evicted goes on with a new session.
pub struct Session {
    pub pool: Pool,
    pub container: Container,
    pub meter: Rc<Meter>,
    pub watch: Watch<ClientEnv>,
    /// What the root shows.
    pub top: Rc<View>,
    past: RefCell<HashMap<Past, Weak<View>>>,
    pub settled: Settled,
    /// It is lost, and the kernel was made to drop its files.
    pub is_uncached: Cell<bool>,
}

/// What a folder in `.snapshots` shows. A snapshot and a moment of one epoch open to different users, so they share nothing.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Past {
    Snapshot(Epoch),
    Moment(Epoch),
}

/// The files of the present, or of one epoch.
pub struct View {
    pub fs: FileSystem,
    /// The same without caches, for reading sums and limits.
    pub files: Fs<Objects<ClientEnv>>,
    /// Set if nothing can change.
    pub epoch: Option<Epoch>,
    /// The kernel sends changes all the same if the mount began as a writing one.
    pub is_read_only: bool,
    /// Its files open only to their owners.
    pub is_moment: bool,
    /// Of a snapshot or moment: the view of the root, whose handle it shares.
    top: Option<Rc<View>>,
    /// See [`ViewName::life`].
    pub life: Cell<u32>,
    /// The nodes of its [`Way`].
    way: RefCell<Vec<(Node, Vec<u8>)>>,
}

impl View {
    pub fn name(&self) -> ViewName {
        let past = self.epoch.filter(|_| !self.is_top()).map(if self.is_moment {
            Past::Moment
        } else {
            Past::Snapshot
        });
        ViewName { life: self.top.as_deref().unwrap_or(self).life.get(), past }
    }

    /// The folder that is mounted.
    pub fn root(&self) -> Node {
        self.way.borrow().last().map_or_else(|| self.fs.root(), |(node, _)| node.clone())
    }

    /// The folders of the container that lie above it.
    pub fn above_root(&self) -> Vec<ObjectId> {
        let mut above = Vec::from_iter(
            [self.fs.root().object()].into_iter().chain(self.way().into_iter().map(|(object, _)| object)),
        );
        above.pop();
        above
    }

    pub fn way(&self) -> Way {
        self.way.borrow().iter().map(|(node, name)| (node.object(), name.clone())).collect()
    }

    /// The path at which the mounted folder was seen last.
    pub fn path(&self) -> Vec<u8> {
        path_of(&self.way())
    }

    pub fn nodes_of_way(&self) -> Vec<Node> {
        self.way.borrow().iter().map(|(node, _)| node.clone()).collect()
    }

    /// Goes the way of another server. No request is made.
    pub fn follow(&self, way: Way) -> Result<(), FsError> {
        for (object, name) in way {
            let parent = self.root();
            let seen = Whereabouts { name: Some((&parent, &name)), ..Whereabouts::default() };
            let node = self.fs.node_at(object, true, seen)?;
            self.way.borrow_mut().push((node, name));
        }
        Ok(())
    }

    /// The folders on a path. A symbolic link is none: its maker would choose what is mounted.
    async fn descend(&self, path: &[u8]) -> Result<Vec<(Node, Vec<u8>)>, FsError> {
        let mut way: Vec<(Node, Vec<u8>)> = Vec::new();
        for name in path.split(|byte| *byte == b'/').filter(|name| !name.is_empty()) {
            let (parent, shown) =
                (way.last().map_or_else(|| self.fs.root(), |(node, _)| node.clone()), || {
                    String::from_utf8_lossy(name).into_owned()
                });
            match self.fs.lookup(&parent, name).await?.0.ok_or_else(|| FsError::NotFound(shown()))? {
                (node, seen) if seen.inode.file_type == FileType::Directory => {
                    way.push((node, name.to_vec()))
                }
                _ => return Err(FsError::NotADirectory(shown())),
            }
        }
        Ok(way)
    }

    /// The attributes of the mounted folder, wherever others have moved it.
    pub async fn stat_root(&self) -> Result<mount::Seen, FsError> {
        match self.fs.stat(&self.root()).await {
            Err(FsError::NotFound(_)) if Box::pin(self.locate_root()).await.is_ok() => {
                self.fs.stat(&self.root()).await
            }
            seen => seen,
        }
    }

    /// The path that the mounted folder has now, wherever others have moved it. That of the container's root is empty.
    pub async fn locate_root(&self) -> Result<String, FsError> {
        self.enter_folder(self.root().object(), self.path()).await
    }

    /// Has the root show a folder, which was last seen at `path`. Returns its path here.
    async fn enter_folder(&self, root: ObjectId, mut path: Vec<u8>) -> Result<String, FsError> {
        let gone = || FsError::NotFound("the mounted folder".to_owned());
        for is_last in [false, true] {
            match self.descend(&path).await {
                Ok(way) if way.last().is_none_or(|(node, _)| node.object() == root) => {
                    self.way.replace(way);
                    return String::from_utf8(path).map_err(|_| {
                        FsError::Invalid("the path of the mounted folder is not UTF-8".to_owned())
                    });
                }
                Ok(_) | Err(FsError::NotFound(_) | FsError::NotADirectory(_)) if is_last => break,
                Ok(_) | Err(FsError::NotFound(_) | FsError::NotADirectory(_)) => {
                    path = self
                        .files
                        .path_of_folder(root, &Hints::default())
                        .await?
                        .filter(|path| !path.is_empty())
                        .ok_or_else(gone)?;
                }
                Err(error) => return Err(error),
            }
        }
        Err(gone())
    }

    /// Whether its container handle was evicted.
    pub fn is_lost(&self) -> bool {
        self.top.as_deref().unwrap_or(self).fs.is_lost()
    }

    /// Whether the root shows it, and not the folder of snapshots.
    pub fn is_top(&self) -> bool {
        self.top.is_none()
    }

    /// `writer` has the settings of a mount that may change the files.
    fn new(fs: Fs<Objects<ClientEnv>>, writer: Option<&Mount>, top: Option<(Rc<View>, Past)>) -> Rc<Self> {
        let epoch = fs.root().read_at();
        let options = MountOptions {
            write_back: writer.is_some_and(|mount| mount.writes_back),
            warn: Rc::new(|message| warn(&format!("dfuse: {message}"))),
        };
        let is_read_only = writer.is_none() || epoch.is_some();
        let (is_moment, top) = (matches!(top, Some((_, Past::Moment(_)))), top.map(|(top, _)| top));
        Rc::new(Self {
            fs: match &top {
                Some(top) => top.fs.of_past(fs.clone()),
                None => FileSystem::new(fs.clone(), options),
            },
            files: fs,
            epoch,
            is_read_only,
            is_moment,
            top,
            life: Cell::new(0),
            way: RefCell::default(),
        })
    }
}

impl Session {
    pub async fn open(client: &Client, mount: &Mount) -> Result<Self, Failure> {
        Self::open_whole(client, mount).await?.enter(mount).await
    }

    /// Has the root show the folder of the mount's path.
    async fn enter(self, mount: &Mount) -> Result<Self, Failure> {
        match self.top.descend(mount.path.as_bytes()).await {
            Ok(way) => drop(self.top.way.replace(way)),
            Err(error) => {
                let _ = self.top.fs.end().await;
                let _ = self.close().await;
                let advice = if matches!(error, FsError::NotADirectory(_)) {
                    "; name a folder, by a path without symbolic links"
                } else {
                    ""
                };
                return Err(Failure::new(error.errno(), format!("{}: {error}{advice}", mount.name())));
            }
        }
        Ok(self)
    }

    async fn open_whole(client: &Client, mount: &Mount) -> Result<Self, Failure> {
        let pool = match mount.is_read_only {
            true => client.pool_connect_as(&mount.pool, Capabilities::READ).await?,
            false => client.pool_connect(&mount.pool).await?,
        };
        let session = Self::open_container(&pool, mount).await;
        if session.is_err() {
            // The container is closed with it.
            let _ = pool.disconnect().await;
        }
        session
    }

    /// The same after an eviction. If the pool has become read-only, so does the mount.
    /// It keeps its folder, wherever that is by now, unless the container is another one.
    pub async fn reopen(&self, client: &Client, mount: &Mount) -> Result<Self, Failure> {
        let session = Self::reopen_whole(client, mount).await?;
        if session.container.handle().container() != self.container.handle().container() {
            return session.enter(mount).await;
        }
        session.top.follow(self.top.way())?;
        Ok(session)
    }

    /// The same with the container's root as the root.
    pub async fn reopen_whole(client: &Client, mount: &Mount) -> Result<Self, Failure> {
        match Self::open_whole(client, mount).await {
            Err(Failure { status, message, .. }) if status == EROFS.number() && !mount.is_read_only => {
                let session =
                    Self::open_whole(client, &Mount { is_read_only: true, ..mount.clone() }).await?;
                warn(&format!("dfuse: {} is read-only until it is mounted again: {message}", mount.name()));
                Ok(session)
            }
            opened => opened,
        }
    }

    async fn open_container(pool: &Pool, mount: &Mount) -> Result<Self, Failure> {
        let options = if mount.is_read_only { OpenOptions::READ } else { OpenOptions::WRITE };
        let container = pool.container_open(&mount.container, options).await?;
        homes::check_owner(&container, mount).await?;
        if !mount.is_read_only && !container.handle().is_timed() {
            let what = "a transactional container shows what was committed; mount it with --read-only";
            return Err(Failure::new(22, what));
        }
        let fs = match &mount.moment {
            // That of a copy goes on to each new snapshot.
            None if container.handle().is_timed() => container.mount().await?,
            None => container.mount_newest().await?,
            Some(Moment::Epoch(epoch)) => container.mount_at(*epoch).await?,
            Some(Moment::Snapshot(name)) => container.mount_at(epoch_of(&container, name).await?).await?,
            Some(Moment::Time(time)) => container.mount_at(epoch_at(&container, time).await?).await?,
        };
        Ok(Self::new(container, fs, mount))
    }

    /// Goes on with the handles of another process, whose root has shown `epoch`.
    pub async fn inherit(container: Container, epoch: Option<Epoch>, mount: &Mount) -> Result<Self, Failure> {
        let fs = match epoch {
            Some(epoch) => container.mount_at(epoch).await?,
            None => container.mount().await?,
        };
        Ok(Self::new(container, fs, mount))
    }

    fn new(container: Container, fs: Fs<Objects<ClientEnv>>, mount: &Mount) -> Self {
        let (pool, watch) = (container.pool(), Watch::new(&fs));
        let meter = Rc::new(Meter::new(pool.clone(), container.clone()));
        let top = View::new(fs, (!mount.is_read_only).then_some(mount), None);
        // No spare view has it.
        top.life.set(container.env().rng().next_u64() as u32 | 1);
        Self {
            pool,
            container,
            meter,
            watch,
            top,
            past: RefCell::default(),
            settled: Settled::default(),
            is_uncached: Cell::new(false),
        }
    }

    /// A view that shows nothing yet, for the stale nodes of another process.
    pub fn spare_view(&self) -> Rc<View> {
        View::new(self.top.files.clone(), None, None)
    }

    pub fn is_lost(&self) -> bool {
        self.top.is_lost()
    }

    /// Tells the services that its handle is in use. False: it is lost, which a mount of the past learns in no other way.
    pub async fn say_hello(&self) -> Result<bool, DaosError> {
        match self.container.epochs().await {
            Err(error) if error.status() == Status::BAD_HANDLE.0 => self.top.fs.note_lost(),
            answer => drop(answer?),
        }
        Ok(!self.is_lost())
    }

    /// The view of a snapshot or moment. It lasts while the kernel knows one of its nodes.
    pub async fn view_of(&self, past: Past) -> Result<Rc<View>, DaosError> {
        self.view_behind(past, &self.top.way()).await
    }

    /// The same before the root has gone its way.
    pub async fn view_behind(&self, past: Past, way: &Way) -> Result<Rc<View>, DaosError> {
        let known = || self.past.borrow().get(&past).and_then(Weak::upgrade);
        if let Some(view) = known() {
            return Ok(view);
        }
        let (Past::Snapshot(epoch) | Past::Moment(epoch)) = past;
        let fs = self.container.mount_at(epoch).await?;
        let view = View::new(fs, None, Some((self.top.clone(), past)));
        if let Some((root, _)) = way.last() {
            match view.enter_folder(*root, path_of(way)).await {
                // The folder is younger than that. Another one may have had its path.
                Err(FsError::NotFound(_)) => drop(view.way.replace(view.descend(&path_of(way)).await?)),
                entered => drop(entered?),
            }
        }
        let view = known().unwrap_or(view);
        let mut views = self.past.borrow_mut();
        if views.len() == views.capacity() {
            views.retain(|_, view| view.strong_count() > 0);
        }
        views.insert(past, Rc::downgrade(&view));
        Ok(view)
    }

    /// Gives both handles back.
    pub async fn close(&self) -> Result<(), DaosError> {
        let closed = self.container.clone().close().await;
        self.pool.clone().disconnect().await?;
        closed
    }
}
