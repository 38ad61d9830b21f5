//! What the requests of one thread share: its client, and what it knows of keys and buckets.

use std::{rc::Rc, time::Duration};

use daos::{Capabilities, Client, ClientClock, DaosError, Ownership, Pool, s3::S3Key};
use daos_dsm::access::{Resource, Rights, User};
use daos_xstream::{
    Class, Clock, Env, Rng, spawn_joined,
    sync::{Receiver, Semaphore},
};
use uuid::Uuid;

use crate::{
    arguments::Arguments,
    buckets::Bucket,
    cache::Cache,
    errors::{Result, error},
    log::Log,
};

/// How long a request waits for one answer of the engines.
pub const ENGINE_TIMEOUT: Duration = Duration::from_secs(30);

pub struct Gateway {
    pub arguments: &'static Arguments,
    pub client: Client,
    pub pool_uuid: Uuid,
    pub log: Log,
    pub buckets: Cache<Bucket>,
    pub cors: Cache<Vec<s3s::dto::CORSRule>>,
    /// Clients without a key can cause lookups at the leader, so only a few run at once.
    pub lookups: Rc<Semaphore>,
    /// A listing holds many entries, so only a few run at once.
    pub listings: Rc<Semaphore>,
    pub pool: Pool,
    keys: Cache<S3Key>,
}

/// What a key's user may do with a pool or container.
pub fn rights(key: &S3Key, resource: Resource, ownership: &Ownership) -> Rights {
    Rights::of(User { identity: key.user, groups: Ok(&key.groups) }, resource, ownership)
}

pub fn require(key: &S3Key, resource: Resource, ownership: &Ownership, needed: Capabilities) -> Result {
    rights(key, resource, ownership).require(needed).map_err(|denied| error!(AccessDenied, "{denied}"))
}

impl Gateway {
    /// It lasts as long as the process.
    pub async fn connect(
        arguments: &'static Arguments,
        client: Client,
        log: Log,
    ) -> std::result::Result<&'static Self, DaosError> {
        let pool = client.pool_connect(&arguments.pool).await?;
        let pool_uuid = pool.handle().pool();
        // Refused unless this is an administrator.
        client.s3_pool_access(pool_uuid).await?;
        let (buckets, keys, lookups) = (Cache::new(), Cache::new(), Semaphore::new(4));
        Ok(Box::leak(Box::new(Self {
            arguments,
            client,
            pool_uuid,
            log,
            buckets,
            lookups,
            cors: Cache::new(),
            listings: Semaphore::new(8),
            pool,
            keys,
        })))
    }

    pub async fn key(&self, id: &str) -> Result<Rc<S3Key>> {
        let unknown = || {
            error!(InvalidAccessKeyId, "this key is unknown, revoked or expired; dmg user s3-key makes one")
        };
        let fetch = async |old: Option<_>| {
            let turn = if old.is_none() { Some(self.lookups.acquire().await) } else { None };
            let found = self.client.s3_key(id).await;
            drop(turn);
            // Else the flood of a blocked user would reach the leader.
            if found.as_ref().is_err_and(|error| error.status() == daos_xstream::rpc::Status::NOT_PERMITTED.0)
            {
                self.sleep(Duration::from_secs(1)).await;
            }
            found?.ok_or_else(unknown)
        };
        let key = if S3Key::is_id(id) { Some(self.keys.get(self.clock(), id, fetch).await?) } else { None };
        key.filter(|key| key.expires == 0 || key.expires > self.now() as u64).ok_or_else(unknown)
    }

    /// Passes the log on, and forgets what is not in use.
    pub fn tidy(&self) {
        let now = self.clock().now();
        self.log.flush();
        self.keys.retain(|fetched, _| now.since(fetched) < 10 * daos::s3::CACHED_FOR);
        self.cors.retain(|fetched, _| now.since(fetched) < daos::s3::CACHED_FOR);
        self.buckets.retain(|fetched, bucket| bucket.stays_open(now.since(fetched)));
    }

    pub fn clock(&self) -> &ClientClock {
        self.client.env().clock()
    }

    pub async fn sleep(&self, time: Duration) {
        self.clock().sleep_until(self.clock().now() + time).await;
    }

    pub fn now_ns(&self) -> u64 {
        self.clock().wall().0
    }

    /// Seconds since 1970.
    pub fn now(&self) -> i64 {
        (self.now_ns() / 1_000_000_000) as i64
    }

    /// For a version or an upload. Listings show uploads in the order of these.
    pub fn new_id(&self) -> String {
        format!("{:016x}{:016x}", self.now_ns(), self.client.env().rng().next_u64())
    }

    /// The task runs to its end, whether its result is awaited or not.
    pub fn spawn<T: 'static>(&self, task: impl Future<Output = T> + 'static) -> Receiver<T> {
        spawn_joined(self.client.env().scheduler(), Class::Foreground, "s3", task)
    }
}
