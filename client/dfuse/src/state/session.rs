//! The open container of a mount, and the file systems that it shows: the present one, and those of snapshots and moments.

use std::{
    cell::RefCell,
    collections::HashMap,
    rc::{Rc, Weak},
};

use daos::{
    Capabilities, Client, ClientEnv, Container, DaosError, Epoch, Fs, Objects, OpenOptions, Pool,
    fs::{
        accounting::Watch,
        mount::{
            MountOptions, {self},
        },
    },
};
use daos_program::{
    moments::{epoch_at, epoch_of},
    output::Failure,
};

use crate::{
    errors::EROFS,
    log::warn,
    process::{
        arguments::{Moment, Mount},
        homes,
    },
    state::{settled::Settled, space::Meter},
};

pub type FileSystem = mount::Mount<ClientEnv>;
pub type Node = mount::Node<ClientEnv>;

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
}

/// What a folder in `.snapshots` shows. A snapshot and a moment of one epoch open to different users, so they share nothing.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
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
}

impl View {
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
        })
    }
}

impl Session {
    pub async fn open(client: &Client, mount: &Mount) -> Result<Self, Failure> {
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
    pub async fn reopen(client: &Client, mount: &Mount) -> Result<Self, Failure> {
        match Self::open(client, mount).await {
            Err(Failure { status, message, .. }) if status == EROFS.number() && !mount.is_read_only => {
                let session = Self::open(client, &Mount { is_read_only: true, ..mount.clone() }).await?;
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
        Ok(Self::new(container, fs, (!mount.is_read_only).then_some(mount)))
    }

    /// Goes on with the handles of another process, whose root has shown `epoch`.
    pub async fn inherit(
        container: Container,
        epoch: Option<Epoch>,
        writer: Option<&Mount>,
    ) -> Result<Self, Failure> {
        let fs = match epoch {
            Some(epoch) => container.mount_at(epoch).await?,
            None => container.mount().await?,
        };
        Ok(Self::new(container, fs, writer))
    }

    fn new(container: Container, fs: Fs<Objects<ClientEnv>>, writer: Option<&Mount>) -> Self {
        let (pool, watch) = (container.pool(), Watch::new(&fs));
        let meter = Rc::new(Meter::new(pool.clone(), container.clone()));
        let top = View::new(fs, writer, None);
        Self { pool, container, meter, watch, top, past: RefCell::default(), settled: Settled::default() }
    }

    /// A view that shows nothing yet, for the stale nodes of another process.
    pub fn spare_view(&self) -> Rc<View> {
        View::new(self.top.files.clone(), None, None)
    }

    pub fn is_lost(&self) -> bool {
        self.top.is_lost()
    }

    /// The view of a snapshot or moment. It lasts while the kernel knows one of its nodes.
    pub async fn view_of(&self, past: Past) -> Result<Rc<View>, DaosError> {
        let known = || self.past.borrow().get(&past).and_then(Weak::upgrade);
        if let Some(view) = known() {
            return Ok(view);
        }
        let (Past::Snapshot(epoch) | Past::Moment(epoch)) = past;
        let fs = self.container.mount_at(epoch).await?;
        let view = known().unwrap_or_else(|| View::new(fs, None, Some((self.top.clone(), past))));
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
