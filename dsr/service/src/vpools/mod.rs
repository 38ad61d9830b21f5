//! The replicas of vpools on one xstream: each is the primary, with a [`Mirror`], or a secondary, which the [`Holder`] writes.
//!
//! # Invariant
//!
//! * A file that a primary has opened is written only through that primary's mirror. Once the term has ended, such writes fail.

mod adoption;
pub mod drives;
mod migration;

use std::{
    cell::RefCell,
    collections::BTreeMap,
    future::ready,
    ops::Range,
    rc::{Rc, Weak},
};

use daos_dsm::{
    pool_map::TargetId,
    rpc::hosting::{ENDED, FOLDER, VpoolName},
};
use daos_dsm_base::{
    refusal::Refusal,
    replication::mirroring::{self, MirrorNews, Replicas, Work},
};
use daos_xstream::{Change, Choose, Copier, Doing, Env, IoBuffer, Mending, rpc::Endpoint};
use uuid::Uuid;

use crate::{
    primary::{fenced, mirror::Mirror, senders::Senders},
    records::stamp::Stamp,
    secondary::holder::Holder,
};

/// All of them. It stands between the xstream's stores and its media.
pub struct Vpools<E: Env> {
    this: Weak<Self>,
    pub(crate) endpoint: Endpoint<E>,
    holder: Holder<E>,
    /// By the folders of their vpools.
    mirrors: RefCell<BTreeMap<String, Rc<Mirror<E>>>>,
    /// Rank of this engine.
    rank: u32,
}

/// The folder of the vpool that a path belongs to.
fn folder_of(path: &str) -> Option<&str> {
    let end = path.match_indices('/').nth(2).map_or(path.len(), |(end, _)| end);
    path.starts_with(FOLDER).then(|| &path[..end])
}

impl<E: Env> Vpools<E> {
    /// Those of the xstream of `endpoint`.
    pub fn start(endpoint: &Endpoint<E>, rank: u32) -> Rc<Self> {
        let (holder, endpoint) = (Holder::start(endpoint), endpoint.clone());
        let vpools = Rc::new_cyclic(|this| Self {
            this: this.clone(),
            endpoint,
            holder,
            mirrors: RefCell::default(),
            rank,
        });
        vpools.endpoint.env().locals().insert(vpools.clone());
        vpools
    }

    fn this(&self) -> Rc<Self> {
        self.this.upgrade().expect("it is borrowed")
    }

    fn mirror(&self, path: &str) -> Option<Rc<Mirror<E>>> {
        self.mirrors.borrow().get(folder_of(path)?).cloned()
    }

    pub(crate) fn forget(&self, vpool: VpoolName) {
        self.mirrors.borrow_mut().remove(&vpool.folder());
    }

    /// The copier of a path.
    pub(crate) fn senders(&self, path: &str) -> Option<Senders<E>> {
        Some(self.mirror(path)?.senders())
    }
}

impl<E: Env> Replicas for Vpools<E> {
    fn begin(
        &self,
        vpool: VpoolName,
        term: u64,
        secondaries: usize,
        listener: Box<dyn Fn(MirrorNews)>,
    ) -> Work<Result<Rc<dyn mirroring::Mirror>, Refusal>> {
        let vpools = self.this();
        Box::pin(async move {
            if !vpools.holder.end(vpool, term).await {
                return Err(Refusal::new(ENDED, "the replica has been written in a later term"));
            }
            drives::check(vpools.endpoint.env(), vpool).await?;
            let mirror = Mirror::begin(&vpools, vpool, term, secondaries, listener).await?;
            let earlier = vpools.mirrors.borrow_mut().insert(vpool.folder(), mirror.clone());
            assert!(earlier.is_none_or(|earlier| earlier.is_fenced()), "two terms write to vpool {vpool}");
            Ok(mirror as Rc<dyn mirroring::Mirror>)
        })
    }

    fn last_term(&self, vpool: VpoolName, number: u64) -> Work<Result<u64, Refusal>> {
        self.holder.fence(vpool, number);
        let env = self.endpoint.env().clone();
        Box::pin(async move {
            drives::check(&env, vpool).await?;
            Ok(Stamp::of(env.media(), vpool).await.map_or(0, |stamp| stamp.term()))
        })
    }

    fn remove(&self, vpool: VpoolName, number: u64) -> Work<Result<(), Refusal>> {
        let holder = self.holder.clone();
        Box::pin(async move {
            holder.remove(vpool, number).await.map_err(|(status, text)| Refusal::new(status, text))
        })
    }

    fn revert(&self, vpool: VpoolName, number: u64) -> Work<Result<bool, Refusal>> {
        let holder = self.holder.clone();
        Box::pin(async move {
            holder.revert(vpool, number).await.map_err(|(status, text)| Refusal::new(status, text))
        })
    }

    fn adopt(&self, id: TargetId, vpool: VpoolName) -> Work<Result<(), Refusal>> {
        let (env, own) = (self.endpoint.env().clone(), self.rank);
        Box::pin(async move { Ok(adoption::adopt(env.media(), own, id, vpool).await?) })
    }

    fn remove_shares(&self, pool: Uuid) -> Work<Result<(), Refusal>> {
        let env = self.endpoint.env().clone();
        Box::pin(async move { Ok(adoption::remove_shares(env.media(), pool).await?) })
    }

    fn close_pool(&self, pool: Uuid, number: u64) -> Work<()> {
        let holder = self.holder.clone();
        Box::pin(async move { holder.close_pool(pool, number).await })
    }
}

impl<E: Env> Copier for Vpools<E> {
    fn is_copied(&self, path: &str) -> bool {
        self.mirror(path).is_some()
    }

    fn carry_out(&self, path: &str, change: Change, own: Box<dyn FnOnce() -> Doing>) -> Doing {
        match self.mirror(path) {
            Some(mirror) => mirror.carry_out(path, change, own),
            None => Box::pin(ready(Err(fenced()))),
        }
    }

    fn mend(
        &self,
        path: &str,
        offset: u64,
        damaged: IoBuffer,
        choose: Choose,
        own: Rc<dyn Fn(IoBuffer) -> Doing>,
    ) -> Mending {
        match self.senders(path) {
            Some(senders) => senders.mend(path, offset, damaged, choose, own),
            None => Box::pin(ready((damaged, false))),
        }
    }

    fn compare(&self, path: &str, offset: u64, bytes: IoBuffer, right: Range<usize>) -> Mending {
        match self.senders(path) {
            Some(senders) => senders.compare(path, offset, bytes, right),
            None => Box::pin(ready((bytes, false))),
        }
    }

    fn is_in_sync(&self, path: &str) -> bool {
        self.senders(path).is_some_and(|senders| senders.iter().all(|sender| sender.is_in_sync(path)))
    }

    fn awaits_resync(&self, path: &str, bytes: u64) -> Vec<Range<u64>> {
        self.senders(path).map(|senders| senders.awaits_resync(path, bytes)).unwrap_or_default()
    }
}
