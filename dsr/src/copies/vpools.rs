//! The replicas of vpools on one xstream: each is the primary, with a [`Mirror`], or a secondary, which the [`Holder`] writes.
//!
//! # Invariant
//!
//! * A file that a primary has opened is written only through that primary's mirror. Once the term has ended, such writes fail.

use std::{
    cell::RefCell,
    collections::BTreeMap,
    future::ready,
    ops::Range,
    rc::{Rc, Weak},
};

use daos_dsm::{
    rpc::hosting::{ENDED, FOLDER, VpoolName},
    service::{self, MirrorNews, Refusal, Replicas, Work},
};
use daos_xstream::{Change, Choose, Copier, Doing, Env, IoBuffer, Mending, rpc::Endpoint};
use uuid::Uuid;

use super::{Holder, Senders, at_rest, mirror::Mirror};

/// All of them. It stands between the xstream's stores and its media.
pub struct Vpools<E: Env> {
    this: Weak<Self>,
    pub(super) endpoint: Endpoint<E>,
    holder: Holder<E>,
    /// By the folders of their vpools.
    mirrors: RefCell<BTreeMap<String, Rc<Mirror<E>>>>,
    /// Who copies the other pools, on an engine with `copies`.
    others: Option<Senders<E>>,
}

/// The folder of the vpool that a path belongs to.
fn folder_of(path: &str) -> Option<&str> {
    let end = path.match_indices('/').nth(2).map_or(path.len(), |(end, _)| end);
    path.starts_with(FOLDER).then(|| &path[..end])
}

impl<E: Env> Vpools<E> {
    /// Those of the xstream of `endpoint`. `others`: what [`open`](super::open) has returned, if the engine has `copies`.
    pub fn start(endpoint: &Endpoint<E>, rank: u32, others: Option<Senders<E>>) -> Rc<Self> {
        let holder = super::keeper::holder(endpoint.env()).unwrap_or_else(|| Holder::start(endpoint, rank));
        let endpoint = endpoint.clone();
        let vpools = Rc::new_cyclic(|this| Self {
            this: this.clone(),
            endpoint,
            holder,
            mirrors: RefCell::default(),
            others,
        });
        vpools.endpoint.env().locals().insert(vpools.clone());
        vpools
    }

    fn this(&self) -> Rc<Self> {
        self.this.upgrade().expect("it is borrowed")
    }

    fn mirror(&self, folder: &str) -> Option<Rc<Mirror<E>>> {
        self.mirrors.borrow().get(folder).cloned()
    }

    pub(super) fn forget(&self, vpool: VpoolName) {
        self.mirrors.borrow_mut().remove(&vpool.folder());
    }

    /// Who copies a path.
    pub(super) fn senders(&self, path: &str) -> Option<Senders<E>> {
        match folder_of(path) {
            Some(folder) => Some(self.mirror(folder)?.senders()),
            None => self.others.clone(),
        }
    }
}

impl<E: Env> Replicas for Vpools<E> {
    fn begin(
        &self,
        vpool: VpoolName,
        term: u64,
        secondaries: usize,
        listener: Box<dyn Fn(MirrorNews)>,
    ) -> Work<Result<Rc<dyn service::Mirror>, Refusal>> {
        let vpools = self.this();
        Box::pin(async move {
            if !vpools.holder.end_vpool(vpool, term).await {
                return Err(Refusal::new(ENDED, "the replica has been written in a later term"));
            }
            let mirror = Mirror::begin(&vpools, vpool, secondaries, listener).await?;
            vpools.mirrors.borrow_mut().insert(vpool.folder(), mirror.clone());
            Ok(mirror as Rc<dyn service::Mirror>)
        })
    }

    fn remove(&self, vpool: VpoolName, number: u64) -> Work<Result<(), Refusal>> {
        let holder = self.holder.clone();
        Box::pin(async move {
            holder.remove_vpool(vpool, number).await.map_err(|(status, text)| Refusal::new(status, text))
        })
    }

    fn close_pool(&self, pool: Uuid, number: u64) -> Work<()> {
        let holder = self.holder.clone();
        Box::pin(async move { holder.close_pool(pool, number).await })
    }
}

impl<E: Env> Copier for Vpools<E> {
    fn is_copied(&self, path: &str) -> bool {
        match folder_of(path) {
            Some(folder) => self.mirrors.borrow().contains_key(folder),
            None => self.others.as_ref().is_some_and(|others| others.is_copied(path)),
        }
    }

    fn carry_out(&self, path: &str, change: Change, own: Box<dyn FnOnce() -> Doing>) -> Doing {
        match (folder_of(path).map(|folder| self.mirror(folder)), &self.others) {
            (Some(Some(mirror)), _) => mirror.carry_out(path, change, own),
            (None, Some(others)) => others.carry_out(path, change, own),
            _ => Box::pin(ready(Err(at_rest()))),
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

    fn awaits_resync(&self, path: &str, bytes: u64) -> Vec<Range<u64>> {
        self.senders(path).map(|senders| senders.awaits_resync(path, bytes)).unwrap_or_default()
    }
}
