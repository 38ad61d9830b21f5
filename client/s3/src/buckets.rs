//! Buckets: the exported containers of the pool, and their snapshots.

use std::{
    rc::Rc,
    sync::{Mutex, PoisonError},
    time::Duration,
};

use daos::{
    Acl, Capabilities, ClientEnv, Container, DaosError, Entry, Epoch, FormatOptions, Label, OpenOptions,
    Ownership, Principal, PropertiesSet,
    fs::{
        Kind, SetAttributes, Visited,
        accounting::{Watch, is_own_snapshot},
    },
    s3::{Export, S3Key},
};
use daos_dsm::access::Resource;
use daos_xstream::{Clock, rpc::Status, sync::Receiver};
use s3s::dto::CORSRule;
use uuid::Uuid;

use crate::{
    errors::{Error, Result, error},
    gateway::{Gateway, require, rights},
    pace,
    store::{
        Fs,
        folders::{Folder, Index, Names, ROOT},
        key::HIDDEN,
        listing::Walk,
        record::Object,
        settings::Settings,
    },
    usage::{Reporter, start_reporter},
};

/// The bucket `data--monday` is the snapshot `monday` of `data`. No container is served under such a name, so none can pose as a snapshot.
pub const SNAPSHOT_MARK: &str = "--";
/// An idle container is closed after this time, so that it can be destroyed or rolled back.
const OPEN_FOR: Duration = Duration::from_secs(3);

/// Containers that this process is deleting. Its threads close them at once.
static DELETING: Mutex<Vec<Uuid>> = Mutex::new(Vec::new());

fn deleting() -> std::sync::MutexGuard<'static, Vec<Uuid>> {
    DELETING.lock().unwrap_or_else(PoisonError::into_inner)
}

/// An open container that is closed when it is dropped.
struct Handle(&'static Gateway, Container, Rc<Reporter>);

impl Handle {
    fn new(gateway: &'static Gateway, container: Container) -> Rc<Self> {
        Rc::new(Self(gateway, container.clone(), start_reporter(gateway, container)))
    }
}

impl Drop for Handle {
    fn drop(&mut self) {
        self.0.spawn(self.1.clone().close());
    }
}

/// A bucket with its lists and settings as they were a moment ago.
pub struct Bucket {
    pub gateway: &'static Gateway,
    pub name: String,
    pub export: Export,
    pub fs: Fs,
    pub watch: Watch<ClientEnv>,
    pub root: Folder,
    pub settings: Settings,
    pub is_writable: bool,
    pool_access: Ownership,
    handle: Rc<Handle>,
}

fn no_bucket() -> Error {
    error!(
        NoSuchBucket,
        "the pool has no container of this name with the property s3:on, and no such snapshot of one"
    )
}

impl Bucket {
    /// `mounted` is used again if it shows the right state.
    async fn load(
        name: &str,
        (export, snapshot): &(Export, Option<&str>),
        handle: Rc<Handle>,
        mounted: Option<&Self>,
    ) -> Result<Self> {
        let (gateway, container) = (handle.0, &handle.1);
        let epoch = match *snapshot {
            None => container.handle().shown().await?,
            Some(wanted) => {
                let all = container.snapshot_list().await?;
                let named =
                    all.iter().find(|one| one.name.as_ref().is_some_and(|name| name.as_str() == wanted));
                Some(
                    named
                        .or(all.iter().find(|one| wanted.parse().map(Epoch) == Ok(one.epoch)))
                        .ok_or_else(no_bucket)?
                        .epoch,
                )
            }
        };
        let mounted = mounted.filter(|old| old.fs.root().read_at() == epoch);
        let fs = match (mounted, epoch) {
            (Some(old), _) => old.fs.clone(),
            (None, Some(epoch)) => container.mount_at(epoch).await?,
            (None, None) => container.mount().await?,
        };
        let directory = fs.root();
        let settings = match directory.describe(HIDDEN.as_bytes()).await? {
            // A user that may write in the root could otherwise plant a lifecycle rule for the files of others.
            Some((inode, _))
                if inode.kind() != Kind::Directory
                    || inode.permissions & 0o022 != 0
                    || ![ROOT.uid, export.ownership.owner.uid].contains(&inode.uid) =>
            {
                return Err(error!(
                    InvalidBucketState,
                    "{HIDDEN} must be a folder that only root or the container's owner can write; check it on a mount"
                ));
            }
            hidden => Settings::read(&hidden.map(|found| found.1).unwrap_or_default())?,
        };
        let root = Folder {
            inode: directory.own_inode().await?,
            xattrs: directory.extended_attributes().await?,
            directory,
        };
        let is_writable = epoch.is_none()
            && !container.handle().may_be_copy()
            && container.handle().capabilities().permits(Capabilities::WRITE);
        let pool_access = gateway.client.s3_pool_access(gateway.pool_uuid).await?;
        Ok(Self {
            gateway,
            name: name.to_owned(),
            export: export.clone(),
            watch: mounted.map_or_else(|| Watch::new(&fs), |old| old.watch.clone()),
            fs,
            root,
            settings,
            is_writable,
            pool_access,
            handle,
        })
    }

    /// Refuses a user whom the engines would refuse.
    pub fn admit(&self, key: &S3Key, needed: Capabilities) -> Result {
        require(key, Resource::Pool, &self.pool_access, Capabilities::READ)?;
        require(key, Resource::Container, &self.export.ownership, needed)?;
        match self.is_writable || needed == Capabilities::READ {
            true => Ok(()),
            false => Err(error!(
                AccessDenied,
                "the bucket is read-only: a snapshot, a mirror, or in a read-only pool"
            )),
        }
    }

    pub fn reporter(&self) -> &Rc<Reporter> {
        &self.handle.2
    }

    /// The same bucket with its present settings.
    pub async fn renewed(&self) -> Result<Rc<Self>> {
        let renewed = self.gateway.bucket(&self.name).await?;
        let is_same = renewed.export.uuid == self.export.uuid;
        is_same.then_some(renewed).ok_or_else(no_bucket)
    }

    /// Whether the cache keeps it. It is closed here if the process is deleting it.
    pub fn stays_open(self: &Rc<Self>, idle: Duration) -> bool {
        if deleting().contains(&self.export.uuid) {
            // Requests under way fail, such as a forgotten download of a deleted object.
            self.spawn(self.handle.1.clone().close());
            return false;
        }
        Rc::strong_count(self) > 1 || Rc::strong_count(&self.handle) > 1 || idle < OPEN_FOR
    }

    /// The files as they are now, for as long as the container's history keeps that moment. It waits for the end of a tick.
    pub async fn moment(&self) -> Result<Fs> {
        let container = &self.handle.1;
        Ok(container.mount_at(container.handle().settle(Epoch::MAX, false).await?).await?)
    }

    /// The time of the engines, in seconds since 1970.
    pub async fn system_time(&self) -> Result<i64> {
        let now = self.handle.1.epochs().await?.container_hce;
        Ok((self.handle.1.timeline().await?.time_ms(now) / 1000) as i64)
    }

    pub fn spawn<T: 'static>(&self, task: impl Future<Output = T> + 'static) -> Receiver<T> {
        self.gateway.spawn(task)
    }

    /// Whatever S3 does not show counts too. Empty folders that no PUT has named do not.
    async fn check_empty(&self) -> Result {
        if !self.handle.1.snapshot_list().await?.iter().all(is_own_snapshot) {
            return Err(error!(
                BucketNotEmpty,
                "the container has snapshots; daos container destroy removes it with them"
            ));
        }
        if Walk::new(self, Some(Index::Versions), "").await?.next().await?.is_some() {
            return Err(error!(BucketNotEmpty, "the bucket has older versions or delete markers"));
        }
        let visited = Visited::default();
        self.root.directory.visit(&visited).await?;
        let mut way = vec![(self.root.directory.clone(), Names::after(&self.root.directory, b""))];
        while let Some((folder, mut names)) = way.pop() {
            let Some(name) = names.next().await? else { continue };
            let found =
                folder.describe(&name).await?.filter(|_| !way.is_empty() || name != HIDDEN.as_bytes());
            way.push((folder.clone(), names));
            let Some((inode, xattrs)) = found else { continue };
            let plain =
                Object::new(inode, &xattrs).filter(|object| object.is_folder() && object.record.of.is_none());
            let plain = plain.ok_or_else(|| {
                error!(BucketNotEmpty, "the bucket has objects, or files that only a mount shows")
            })?;
            let below = folder.child(&name, &plain.inode)?;
            below.visit(&visited).await?;
            way.push((below.clone(), Names::after(&below, b"")));
        }
        Ok(())
    }
}

impl Gateway {
    async fn export(&self, name: &str) -> Result<Option<Export>> {
        let Ok(label) = name.parse() else { return Ok(None) };
        Ok(self.client.s3_export(self.pool_uuid, label).await?)
    }

    /// The container that a name means, and the snapshot.
    async fn resolve<'a>(&self, name: &'a str) -> Result<(Export, Option<&'a str>)> {
        let (container, snapshot) = name.split_once(SNAPSHOT_MARK).unzip();
        Ok((self.export(container.unwrap_or(name)).await?.ok_or_else(no_bucket)?, snapshot))
    }

    /// The caller has to [admit](Bucket::admit) its user.
    pub async fn bucket(&'static self, name: &str) -> Result<Rc<Bucket>> {
        self.buckets.get(self.clock(), name, async |old| self.fetch_bucket(name, old, true).await).await
    }

    /// Clients without a key ask for these, so that keeps no container open.
    pub async fn cors_rules(&'static self, name: &str) -> Result<Rc<Vec<CORSRule>>> {
        let rules = |bucket: &Bucket| bucket.settings.cors.clone().unwrap_or_default().cors_rules;
        if let Some(bucket) = self.buckets.fresh(self.clock().now(), name) {
            return Ok(rules(&bucket).into());
        }
        self.cors
            .get(self.clock(), name, async |_| Ok(rules(&self.fetch_bucket(name, None, false).await?)))
            .await
    }

    async fn fetch_bucket(
        &'static self,
        name: &str,
        old: Option<Rc<Bucket>>,
        writes: bool,
    ) -> Result<Bucket> {
        let turn = if old.is_none() { Some(self.lookups.acquire().await) } else { None };
        let meant = self.resolve(name).await?;
        let _turn_without_key = turn.filter(|_| !writes);
        // A promoted mirror takes writes only through a new handle, and so does a pool that was read-only.
        if let Some(old) = old.filter(|old| old.export.uuid == meant.0.uuid)
            && let Ok(bucket) = Bucket::load(name, &meant, old.handle.clone(), Some(&old)).await
            && (old.is_writable || bucket.root.directory.read_at().is_some())
        {
            return Ok(bucket);
        }
        let uuid = meant.0.uuid.to_string();
        let open = async |options| self.pool.container_open(&uuid, options).await;
        let container = match open(if writes && meant.1.is_none() {
            OpenOptions::WRITE
        } else {
            OpenOptions::READ
        })
        .await
        {
            Err(error) if error.status() == Status::READ_ONLY.0 => open(OpenOptions::READ).await?,
            opened => opened?,
        };
        Bucket::load(name, &meant, Handle::new(self, container), None).await
    }

    pub async fn create_bucket(&self, key: &S3Key, name: &str) -> Result {
        let access = self.client.s3_pool_access(self.pool_uuid).await?;
        let may_create = require(key, Resource::Pool, &access, Capabilities::CREATE_CONTAINER);
        // Clients create a bucket to make sure that it exists, also those of users who could not.
        // A user who could must not take the bucket of another for a private one.
        let is_meant = |export: &Export| {
            (export.ownership.owner.uid == key.user.uid || may_create.is_err())
                && require(key, Resource::Container, &export.ownership, Capabilities::WRITE).is_ok()
        };
        let existing = async || match self.export(name).await? {
            Some(export) if is_meant(&export) => Ok(true),
            Some(_) => Err(error!(BucketAlreadyExists, "another user has a bucket of this name")),
            None => Ok(false),
        };
        require(key, Resource::Pool, &access, Capabilities::READ)?;
        if !name.contains(SNAPSHOT_MARK) && existing().await? {
            return Ok(());
        }
        if name.contains(".-") || name.contains("-.") {
            return Err(error!(InvalidBucketName, "a hyphen cannot stand beside a dot"));
        }
        require(key, Resource::Pool, &access, Capabilities::CREATE_CONTAINER)?;
        if name.contains(SNAPSHOT_MARK) {
            return Err(error!(InvalidBucketName, "two hyphens in a row are reserved for BUCKET--SNAPSHOT"));
        }
        let label: Label = name.parse().map_err(|error| error!(InvalidBucketName, "{error}"))?;
        if !pace::admits(key.user.uid, self.clock().now()) {
            return Err(error!(SlowDown, "this user has created too many buckets in a row; try again"));
        }
        let uuid = self.pool.container_create_posix(None, FormatOptions::default()).await?.to_string();
        let container = self.pool.container_open(&uuid, OpenOptions::WRITE).await?;
        let (uid, gid) = (Some(key.user.uid), Some(key.user.gid));
        let prepare = async {
            container
                .mount()
                .await?
                .set_attributes("/", SetAttributes { uid, gid, ..SetAttributes::default() })
                .await?;
            // As on S3, a new bucket is private.
            let owner = Entry { principal: Principal::Owner, capabilities: Capabilities::ALL };
            container.handle().set_acl(Acl::try_from(vec![owner]).expect("one entry is a list")).await?;
            container.handle().set_exported(true).await?;
            container.set_owner(uid, gid).await
        };
        // With its label the bucket appears, so that comes last. If its outcome is unknown, the container stays.
        let (outcome, is_unused) = match prepare.await {
            Err(error) => (Err(error), true),
            Ok(_) => {
                let named = container
                    .handle()
                    .properties_set(&PropertiesSet { label: Some(label), ..PropertiesSet::default() })
                    .await;
                let is_taken = named.as_ref().is_err_and(|error| error.status() == Status::EXISTS);
                (named.map_err(DaosError::from), is_taken)
            }
        };
        let _ =
            if is_unused { self.pool.container_destroy(&uuid, true).await } else { container.close().await };
        match outcome {
            Err(error) if error.status() == Status::EXISTS.0 => {
                existing().await?.then_some(()).ok_or_else(|| {
                    error!(
                        BucketAlreadyExists,
                        "the pool has a container of this name without the property s3:on"
                    )
                })
            }
            outcome => Ok(outcome?),
        }
    }

    pub async fn delete_bucket(&'static self, key: &S3Key, name: &str) -> Result {
        let bucket = self.bucket(name).await?;
        bucket.admit(key, Capabilities::NONE)?;
        let in_pool = rights(key, Resource::Pool, &bucket.pool_access).granted();
        rights(key, Resource::Container, &bucket.export.ownership)
            .destroy(in_pool)
            .map_err(|denied| error!(AccessDenied, "{denied}"))?;
        bucket.check_empty().await?;
        let export = bucket.export.clone();
        drop(bucket);
        deleting().push(export.uuid);
        let claimed = self.claim(export.uuid).await;
        deleting().retain(|other| *other != export.uuid);
        // Nobody else can write now, so no acknowledged object comes after this check.
        let bucket = Bucket::load(name, &(export, None), Handle::new(self, claimed?), None).await?;
        bucket.check_empty().await?;
        Ok(self.pool.container_destroy(&bucket.export.uuid.to_string(), true).await?)
    }

    /// Waits until other gateways have closed a container, and opens it as its only writer.
    async fn claim(&self, container: Uuid) -> Result<Container> {
        let end = self.clock().now() + 2 * OPEN_FOR;
        while self.clock().now() < end {
            self.tidy();
            self.sleep(Duration::from_millis(20)).await;
            match self.pool.container_claim(&container.to_string(), false).await {
                Err(error) if error.status() == Status::IN_USE.0 => {}
                claimed => return Ok(claimed?),
            }
        }
        Err(error!(OperationAborted, "the bucket is mounted or in use; end that, and try again"))
    }
}
