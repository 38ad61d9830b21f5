//! Containers that S3 gateways serve. `keys.rs` has the keys of their users.
//!
//! A gateway runs as an administrator, and checks its users against the access lists itself. So administrators may read and write
//! an exported container without an entry in its list, and exporting needs the permission to change that list.

use std::{
    ops::Bound::{Excluded, Unbounded},
    rc::Rc,
};

use daos_dsm::{
    access::Capabilities,
    rpc::{
        control::{ContainerKind, Name, page},
        s3::{Export, S3Request},
    },
};
use daos_dsm_base::refusal::Refusal;
use daos_xstream::{Clock, Env, rpc::Status};
use uuid::Uuid;

use super::{
    Ask,
    admission::Admission,
    answer,
    blocks::Blocks,
    command::{Command, Commands},
    leadership::Leadership,
    pools::Pools,
    state::Tables,
    system_records::SystemRecords,
};

mod keys;

impl Tables {
    fn export(&self, uuid: Uuid) -> Option<Export> {
        let record = &self.containers.get(&uuid).filter(|_| !self.destroying.contains_key(&uuid))?.record;
        Some(Export {
            uuid,
            since: *self.exports.get(&uuid)?,
            label: record.label.clone()?,
            ownership: record.ownership.clone(),
        })
    }
}

/// The exports and the keys that S3 gateways work with.
pub struct S3Access<E: Env> {
    env: E,
    leadership: Rc<Leadership<E>>,
    pools: Rc<Pools<E>>,
    blocks: Rc<Blocks<E>>,
    admission: Rc<Admission<E>>,
    commands: Rc<Commands<E>>,
    records: SystemRecords<E>,
}

impl<E: Env> S3Access<E> {
    pub fn new(
        env: &E,
        leadership: &Rc<Leadership<E>>,
        (pools, blocks): (&Rc<Pools<E>>, &Rc<Blocks<E>>),
        admission: &Rc<Admission<E>>,
        commands: &Rc<Commands<E>>,
    ) -> Rc<Self> {
        Rc::new(Self {
            env: env.clone(),
            leadership: leadership.clone(),
            pools: pools.clone(),
            blocks: blocks.clone(),
            admission: admission.clone(),
            commands: commands.clone(),
            records: SystemRecords::new(leadership, pools),
        })
    }

    /// Changes whether a container is exported, if the request says so. Returns whether it is.
    pub async fn export(&self, ask: &Ask<E>) -> Result<bool, Refusal> {
        let (pool, container) = self.pools.open_container(ask, Capabilities::GET_PROPERTIES)?;
        if let Some(is_wanted) = ask.body::<Option<bool>>()? {
            pool.tables.borrow().container_ownership(ask.handle, Capabilities::SET_ACL)?;
            let properties = pool.tables.borrow_mut().container(container)?.properties(0);
            if is_wanted && (properties.layout != "POSIX" || properties.kind != ContainerKind::Timed) {
                return Err(Refusal::new(
                    Status::INVALID,
                    "S3 needs a container of type POSIX that is not transactional",
                ));
            }
            let known = pool.tables.borrow().exports.get(&container).copied();
            let since = is_wanted.then(|| known.unwrap_or(self.env.clock().wall().0 / 1_000_000_000));
            self.commands.apply_once(ask, &pool, ask.request(), &Command::Export { container, since })?;
        }
        let is_exported = pool.tables.borrow().exports.contains_key(&container);
        pool.rdb.settled().await?;
        Ok(is_exported)
    }

    /// Answers a caller that was verified to be an administrator.
    pub async fn serve(&self, ask: &Ask<E>, request: S3Request) -> Result<Vec<u8>, Refusal> {
        let reply = match request {
            S3Request::AddKey(key) => {
                answer(&self.admission.change_system_once(ask.request(), || self.add_key(&key))?)
            }
            S3Request::Key(id) => {
                let key = self.key(&id)?;
                key.iter()
                    .try_for_each(|key| self.blocks.check_user(key.user.uid))
                    .and_then(|()| answer(&key))
            }
            S3Request::Keys(uid) => answer(&self.keys_of(uid)?),
            S3Request::RevokeKeys(uid, id) => answer(
                &self.admission.change_system_once(ask.request(), || self.remove_keys(uid, id.as_deref()))?,
            ),
            S3Request::PoolAccess(pool) => {
                return self.read_tables(&pool, |tables| answer(&tables.record.ownership)).await;
            }
            S3Request::Export(pool, label) => {
                let name = Name::Label(label);
                let find = |tables: &Tables| {
                    answer(&tables.container_named(&name).and_then(|uuid| tables.export(uuid)))
                };
                return self.read_tables(&pool, find).await;
            }
            S3Request::Exports(pool, after) => {
                let list = |tables: &Tables| {
                    let rest = tables.exports.range((after.map_or(Unbounded, Excluded), Unbounded));
                    answer(&page(
                        rest.filter_map(|(uuid, _)| tables.export(*uuid)),
                        ask.responder.body_bytes_max(),
                    ))
                };
                return self.read_tables(&pool, list).await;
            }
        };
        self.keys_settled().await?;
        reply
    }

    async fn read_tables(
        &self,
        pool: &Name,
        read: impl FnOnce(&Tables) -> Result<Vec<u8>, Refusal>,
    ) -> Result<Vec<u8>, Refusal> {
        let pool = self.pools.named(pool)?;
        let reply = read(&pool.tables.borrow());
        pool.rdb.settled().await?;
        reply
    }
}
