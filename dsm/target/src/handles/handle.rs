//! Container handles as a target knows them.

use std::{cell::Cell, cmp::Ordering, rc::Rc};

use daos_dsm::{
    access::Capabilities,
    rpc::{control::ContainerKind, target::HandleInfo},
};
use daos_dsm_base::refusal::Refusal;
use daos_types::{Cookie, Epoch, EpochRange};
use daos_vos::Container;
use daos_xstream::{Env, PeerId, Time, rpc::Status};
use uuid::Uuid;

use crate::{
    STOPPING, UseTable,
    fair::Tenant,
    load::Meter,
    object::{Staging, settling::Settling},
    shared::Traffic,
    space::{allowance::Allowance, margin::SpaceMargin},
    transaction::Transactions,
};
use std::rc::Weak;

/// A container handle, as the target knows it.
pub struct Handle<E: Env> {
    /// The handle.
    pub uuid: Uuid,
    /// The store of the container.
    pub container: Container<E>,
    /// Who chooses the container's epochs.
    pub kind: ContainerKind,
    /// The tag of its writes.
    pub cookie: Cookie,
    /// What it permits.
    pub capabilities: Capabilities,
    /// Where its target counts bytes.
    traffic: Traffic,
    /// Counts its work on this xstream.
    pub(crate) meter: Rc<Meter>,
    /// Whose fair share its requests use.
    pub(crate) tenant: Rc<Tenant<E>>,
    /// The lowest held epoch, as far as the target was told.
    pub lhe: Cell<Epoch>,
    /// The connection over which it was used last. That may have ended.
    pub user: Cell<Option<PeerId>>,
    /// What was changed in the pool and may not be on media yet.
    pub(crate) settling: Rc<Settling>,
    /// Those of its vpool.
    pub(crate) transactions: Rc<Transactions>,
    /// What the module of uses keeps for its vpool.
    pub(crate) table: Weak<dyn UseTable>,
    /// What the target may still take for the container.
    pub(crate) allowance: Rc<Allowance>,
    /// What its vpool keeps free for credits.
    pub(crate) margin: Rc<SpaceMargin>,
    /// Data that waits for its update.
    pub(crate) staging: Staging,
    /// The number of holds that this comes from.
    holds: Cell<u64>,
    /// The highest epoch that was flushed. Writes up to here ask the service first: it must not commit them unflushed.
    flushed: Cell<Epoch>,
    /// Flushes that have begun.
    flushes: Cell<u64>,
    /// When something that it has written was last given up here, and all epochs that this was ever done to.
    discarded: Cell<Option<(Time, EpochRange)>>,
    /// The user who has opened it.
    pub uid: Option<u32>,
    /// The pool.
    pub pool: Uuid,
    pub(crate) container_uuid: Uuid,
    map_version: Rc<Cell<u32>>,
    /// Why nothing is written through it any more; success while that is not so.
    revoked: Cell<Status>,
}

impl<E: Env> Handle<E> {
    /// The handle that the services tell of.
    pub(crate) fn new(
        info: &HandleInfo,
        container: Container<E>,
        (traffic, meter, tenant): (Traffic, Rc<Meter>, Rc<Tenant<E>>),
        (settling, transactions, table): (Rc<Settling>, Rc<Transactions>, Weak<dyn UseTable>),
        map_version: Rc<Cell<u32>>,
        (allowance, margin): (Rc<Allowance>, Rc<SpaceMargin>),
    ) -> Self {
        Self {
            uuid: info.handle,
            container,
            kind: info.kind,
            cookie: info.cookie,
            capabilities: info.capabilities,
            traffic,
            meter,
            tenant,
            lhe: Cell::new(info.lhe),
            user: Cell::new(None),
            allowance,
            margin,
            settling,
            transactions,
            table,
            staging: Staging::default(),
            holds: Cell::new(info.holds),
            flushed: Cell::new(info.flushed),
            flushes: Cell::new(0),
            discarded: Cell::new(None),
            uid: info.uid,
            pool: info.pool,
            container_uuid: info.container,
            map_version,
            revoked: Cell::new(Status::OK),
        }
    }

    /// The container.
    pub fn container_uuid(&self) -> Uuid {
        self.container_uuid
    }

    /// Counts bytes that a fetch has found.
    #[inline]
    pub(crate) fn count_read(&self, bytes: u64) {
        self.traffic.read.add(bytes);
        self.meter.count_read(bytes);
    }

    /// Counts bytes of an update that was made.
    #[inline]
    pub(crate) fn count_written(&self, bytes: u64) {
        self.traffic.written.add(bytes);
        self.meter.count_written(bytes);
    }

    /// Whether the target gives the epochs of this handle's writes.
    #[inline]
    pub fn is_timed(&self) -> bool {
        self.kind == ContainerKind::Timed
    }

    /// Whether it may write at this epoch, as far as the target was told. [`EPOCH_NOW`](daos_dsm::rpc::object::EPOCH_NOW) is one.
    #[inline]
    pub fn holds(&self, epoch: Epoch) -> bool {
        epoch >= self.lhe.get()
    }

    /// Refuses what is done through a handle that was closed while its user waited, or whose engine is stopping.
    pub fn check_open(&self) -> Result<(), (Status, &'static str)> {
        match self.revoked.get() {
            Status::OK => Ok(()),
            Status::SHUTTING_DOWN => Err((Status::SHUTTING_DOWN, STOPPING)),
            Status::TRY_AGAIN => Err((Status::TRY_AGAIN, "the engine was cut off from its system")),
            status => Err((status, "the handle was closed")),
        }
    }

    /// Refuses everything from now on.
    pub(crate) fn revoke(&self, why: Status) {
        let before = self.revoked.replace(why);
        assert!(before == Status::OK && why != Status::OK, "a handle is revoked once, and for good");
        self.staging.clear();
    }

    /// Takes in what the service told of the held epochs. Answers and collectives may come in any order; a newer hold may
    /// lower the LHE, nothing else may.
    pub(crate) fn learn(&self, info: &HandleInfo) {
        let (holds, lhe) = newer_hold((self.holds.get(), self.lhe.get()), (info.holds, info.lhe));
        self.holds.set(holds);
        self.lhe.set(lhe);
    }

    /// Notes that what the handle has written in `range` is given up: what waits has to ask again.
    pub(crate) fn note_discarded(&self, now: Time, range: EpochRange) {
        let earlier = self.discarded.get().map_or(range, |(_, earlier)| earlier);
        let (low, high) = (range.low.min(earlier.low), range.high.max(earlier.high));
        self.discarded.set(Some((now, EpochRange { low, high })));
    }

    /// Whether a write at `epoch` that arrived then, and waited, may belong to what has been given up meanwhile.
    pub fn was_discarded_since(&self, arrived: Time, epoch: Epoch) -> bool {
        self.discarded.get().is_some_and(|(at, range)| arrived <= at && range.contains(epoch))
    }

    /// Whether a write at `epoch` comes after a flush of it, and so has to be announced first.
    pub fn is_flushed(&self, epoch: Epoch) -> bool {
        !self.is_timed() && epoch <= self.flushed.get()
    }

    /// Notes that everything written up to `epoch` is being flushed, and that what is written from now on may miss it.
    pub(crate) fn flush_begins(&self, epoch: Epoch) {
        self.flushed.set(self.flushed.get().max(epoch));
        self.flushes.set(self.flushes.get() + 1);
    }

    /// Tells the service of a write at an epoch that was flushed; returns when it may be made, at once.
    pub(crate) async fn announce(
        &self,
        epoch: Epoch,
        ask: impl AsyncFn(Uuid, Epoch) -> Result<(), Refusal>,
    ) -> Result<(), Refusal> {
        while self.is_flushed(epoch) {
            let flushes = self.flushes.get();
            ask(self.uuid, epoch).await?;
            // A flush that began since counts for the service, and this write is not in it: ask again.
            if flushes == self.flushes.get() {
                self.flushed.set(Epoch(epoch.0 - 1));
            }
        }
        Ok(())
    }

    /// The pool map version that the target knows.
    pub fn map_version(&self) -> u32 {
        self.map_version.get()
    }
}

/// What holds, of two things told: the number of holds, and the LHE. Without a hold in between, an LHE only rises.
fn newer_hold(known: (u64, Epoch), told: (u64, Epoch)) -> (u64, Epoch) {
    match told.0.cmp(&known.0) {
        Ordering::Less => known,
        Ordering::Equal => known.max(told),
        Ordering::Greater => told,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_newer_hold_lowers_the_lhe() {
        let known = (3, Epoch(5));
        assert_eq!(newer_hold(known, (2, Epoch(9))), known, "an answer from before the last hold");
        assert_eq!(newer_hold(known, (3, Epoch(1))), known, "an answer from before a commit");
        assert_eq!(newer_hold(known, (3, Epoch(7))), (3, Epoch(7)), "a commit since");
        assert_eq!(newer_hold(known, (4, Epoch(1))), (4, Epoch(1)), "a lower hold");
    }
}
