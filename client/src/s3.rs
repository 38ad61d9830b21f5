//! The keys and exports of S3 gateways. All calls are for administrators.

pub use daos_dsm::rpc::s3::{CACHED_FOR, Export, S3Key};
use daos_dsm::rpc::{control::Name, s3::S3Request};
use daos_xstream::Env;
use uuid::Uuid;

use crate::{Client, DaosError, Label, Ownership};

impl<E: Env> Client<E> {
    /// Stores an S3 key. A user has at most 16.
    pub async fn s3_key_add(&self, key: S3Key) -> Result<(), DaosError> {
        Ok(self.service.s3(S3Request::AddKey(key)).await?)
    }

    /// The S3 key with this ID, also if it has expired.
    pub async fn s3_key(&self, id: &str) -> Result<Option<S3Key>, DaosError> {
        Ok(self.service.s3(S3Request::Key(id.to_owned())).await?)
    }

    /// The IDs of a user's S3 keys, each with its [end](S3Key::expires).
    pub async fn s3_keys(&self, uid: u32) -> Result<Vec<(String, u64)>, DaosError> {
        Ok(self.service.s3(S3Request::Keys(uid)).await?)
    }

    /// The users who have S3 keys, each with the number of them. Empty if the leader's release has no such list.
    pub async fn s3_users(&self) -> Result<Vec<(u32, u32)>, DaosError> {
        Ok(self.service.s3_users().await?)
    }

    /// Removes one S3 key of a user, or all. Gateways notice that within [`CACHED_FOR`].
    pub async fn s3_keys_revoke(&self, uid: u32, id: Option<&str>) -> Result<(), DaosError> {
        Ok(self.service.s3(S3Request::RevokeKeys(uid, id.map(str::to_owned))).await?)
    }

    /// The owner and the access list of a pool.
    pub async fn s3_pool_access(&self, pool: Uuid) -> Result<Ownership, DaosError> {
        Ok(self.service.s3(S3Request::PoolAccess(Name::Uuid(pool))).await?)
    }

    /// The container with this label, if it is exported.
    pub async fn s3_export(&self, pool: Uuid, label: Label) -> Result<Option<Export>, DaosError> {
        Ok(self.service.s3(S3Request::Export(Name::Uuid(pool), label)).await?)
    }

    /// The exported containers of a pool that have a label.
    pub async fn s3_exports(&self, pool: Uuid) -> Result<Vec<Export>, DaosError> {
        let mut all: Vec<Export> = Vec::new();
        loop {
            let request = S3Request::Exports(Name::Uuid(pool), all.last().map(|export| export.uuid));
            let (some, more): (Vec<Export>, bool) = self.service.s3(request).await?;
            let is_last = !more || some.is_empty();
            all.extend(some);
            if is_last {
                return Ok(all);
            }
        }
    }
}
