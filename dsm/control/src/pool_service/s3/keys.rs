//! The S3 keys of users.

use std::collections::BTreeMap;

use daos_dsm::rpc::s3::{S3Key, id_prefix};
use daos_dsm_base::refusal::Refusal;
use daos_dsm_rdb::{Batch, Rdb, Room, Table};
use daos_xstream::{Env, rpc::Status};

use super::S3Access;
use crate::{pool_service::limits::one_more, records};

const KEYS_OF_USER_MAX: usize = 16;

fn record_key(id: &str) -> Vec<u8> {
    [b"s3key ", id.as_bytes()].concat()
}

fn read<E: Env>(rdb: &Rdb<E>, name: &[u8]) -> Result<Option<S3Key>, Refusal> {
    rdb.get(Table::Main, name)?.map(|bytes| records::decode(&bytes)).transpose()
}

impl<E: Env> S3Access<E> {
    pub(super) fn add_key(&self, key: &S3Key) -> Result<(), Refusal> {
        if !S3Key::is_id(&key.id)
            || !key.id.starts_with(&id_prefix(key.user.uid))
            || !(32..=128).contains(&key.secret.len())
        {
            return Err(Refusal::new(
                Status::INVALID,
                "the ID or the secret of this S3 key has the wrong form",
            ));
        }
        let others = self.keys_of(key.user.uid)?.iter().filter(|(id, _)| *id != key.id).count();
        one_more(
            others,
            KEYS_OF_USER_MAX,
            "S3 keys of this user",
            "remove one with dmg user s3-key --revoke",
        )?;
        let put = |rdb: &Rdb<E>| {
            let mut batch = Batch::default();
            batch.put(Table::Main, record_key(&key.id), records::encode(key));
            rdb.check_room(Room::ToAddLittle).and_then(|()| rdb.submit(batch))
        };
        if self.leadership.session.is_none() && self.pools.served().is_empty() {
            let text = "a lone engine keeps S3 keys in its pools; create a pool first";
            return Err(Refusal::new(Status::NOT_FOUND, text));
        }
        self.records.add(put)
    }

    pub(super) fn key(&self, id: &str) -> Result<Option<S3Key>, Refusal> {
        let mut found = Vec::new();
        self.records.in_all(|rdb| read(rdb, &record_key(id)).map(|key| found.extend(key)))?;
        Ok(found.pop())
    }

    pub(super) fn keys_of(&self, uid: u32) -> Result<Vec<(String, u64)>, Refusal> {
        let mut found = BTreeMap::new();
        self.records.in_all(|rdb| {
            for name in rdb.keys(Table::Main, &record_key(&id_prefix(uid)))? {
                found.extend(read(rdb, &name)?.map(|key| (key.id, key.expires)));
            }
            Ok(())
        })?;
        Ok(found.into_iter().collect())
    }

    /// The users who have keys, and how many.
    pub fn users(&self) -> Result<BTreeMap<u32, u32>, Refusal> {
        let (mut keys, mut users) = (BTreeMap::new(), BTreeMap::new());
        self.records.in_all(|rdb| {
            for name in rdb.keys(Table::Main, &record_key(""))? {
                keys.extend(read(rdb, &name)?.map(|key| (key.id, key.user.uid)));
            }
            Ok(())
        })?;
        keys.into_values().for_each(|uid| *users.entry(uid).or_default() += 1);
        Ok(users)
    }

    /// Removes one key of a user, or all. The caller has it settled.
    pub fn remove_keys(&self, uid: u32, id: Option<&str>) -> Result<(), Refusal> {
        let remove = |rdb: &Rdb<E>| {
            let mut batch = Batch::default();
            let names = rdb.keys(Table::Main, &record_key(&id_prefix(uid)))?.into_iter();
            names
                .filter(|name| id.is_none_or(|id| *name == record_key(id)))
                .for_each(|name| batch.remove(Table::Main, name));
            rdb.submit(batch)
        };
        self.records.in_all(remove)?;
        self.pools.broken.borrow().keys().try_for_each(|pool| match &self.leadership.session {
            Some(session) => remove(&Rdb::agreed(session.clone(), *pool)),
            None => Err(self.pools.unless_broken(Refusal::new(
                Status::INVALID,
                "the key may return with a pool; revoke it again then",
            ))),
        })
    }

    pub async fn keys_settled(&self) -> Result<(), Refusal> {
        self.records.settled().await
    }
}
