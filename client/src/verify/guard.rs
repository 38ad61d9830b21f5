//! Targets for reading a damaged container: a silent target is waited for once, and a listing goes on behind a shard that fails.

use std::{cell::RefCell, collections::BTreeMap, ops::Range, rc::Rc};

use daos_dsp::Store;
use daos_dsr::{
    client::{
        ContainerEpochs, DsrError, EnumeratePage, Enumeration, Extent, Fetched, ObjectAddress, ObjectQuery,
        Punch, Record, Step, TargetObjects,
    },
    placement::Placement,
};
use daos_types::{Epoch, ObjectId};
use daos_xstream::{IoBuffer, rpc::Status};

use super::Cause;

#[derive(Clone)]
pub(super) struct Guard<T> {
    targets: T,
    /// The timeout of each silent target, by ordinal. All later calls get it at once.
    silent: Rc<RefCell<BTreeMap<u32, DsrError>>>,
    /// Objects whose listing lacks a shard, and why.
    skipped: Rc<RefCell<BTreeMap<ObjectId, DsrError>>>,
}

impl<T: Store> Guard<T> {
    pub fn new(targets: T) -> Self {
        Self { targets, silent: Rc::default(), skipped: Rc::default() }
    }

    /// Why the listing of `object` has left a shard out since the last call, if it has.
    pub fn take_skipped(&self, object: ObjectId) -> Option<DsrError> {
        self.skipped.borrow_mut().remove(&object)
    }

    fn silence_of(&self, ordinal: u32) -> Option<DsrError> {
        self.silent.borrow().get(&ordinal).cloned()
    }

    /// Makes a call that needs no other target than that of `ordinal`.
    async fn ask<R>(
        &self,
        ordinal: u32,
        call: impl Future<Output = Result<R, DsrError>>,
    ) -> Result<R, DsrError> {
        if let Some(error) = self.silence_of(ordinal) {
            return Err(error);
        }
        call.await.inspect_err(|error| {
            if is_timeout(error) {
                self.silent.borrow_mut().insert(ordinal, error.clone());
            }
        })
    }
}

fn is_timeout(error: &DsrError) -> bool {
    matches!(error, DsrError::Target { status, .. } if Status(*status) == Status::TIMED_OUT)
}

fn read_only<R>() -> Result<R, DsrError> {
    Err(DsrError::Invalid("a verification changes nothing".to_owned()))
}

impl<T: Store> TargetObjects for Guard<T> {
    fn placement(&self) -> Rc<Placement> {
        self.targets.placement()
    }

    fn rd_fac(&self) -> u8 {
        self.targets.rd_fac()
    }

    fn failure_units(&self) -> u32 {
        self.targets.failure_units()
    }

    fn is_timed(&self) -> bool {
        self.targets.is_timed()
    }

    async fn fetch(
        &self,
        at: ObjectAddress,
        epoch: Epoch,
        dkey: Option<&[u8]>,
        keys: &[&[u8]],
    ) -> Result<Vec<Fetched>, DsrError> {
        self.ask(at.ordinal, self.targets.fetch(at, epoch, dkey, keys)).await
    }

    async fn read(
        &self,
        at: ObjectAddress,
        epoch: Epoch,
        offset: u64,
        room: IoBuffer,
    ) -> (IoBuffer, Result<Vec<Extent>, DsrError>) {
        if let Some(error) = self.silence_of(at.ordinal) {
            return (room, Err(error));
        }
        let (room, read) = self.targets.read(at, epoch, offset, room).await;
        if read.as_ref().is_err_and(is_timeout) {
            // The target may have waited for cells on other engines. A query tells whether it is silent itself.
            drop(self.query(at, epoch).await);
        }
        (room, read)
    }

    async fn places(
        &self,
        at: ObjectAddress,
        epoch: Epoch,
        range: Range<u64>,
    ) -> Result<Vec<Extent>, DsrError> {
        self.ask(at.ordinal, self.targets.places(at, epoch, range)).await
    }

    async fn end_of_gap(&self, at: ObjectAddress, epoch: Epoch, from: u64) -> Result<u64, DsrError> {
        self.ask(at.ordinal, self.targets.end_of_gap(at, epoch, from)).await
    }

    async fn query(&self, at: ObjectAddress, epoch: Epoch) -> Result<ObjectQuery, DsrError> {
        self.ask(at.ordinal, self.targets.query(at, epoch)).await
    }

    async fn enumerate(
        &self,
        at: ObjectAddress,
        epoch: Epoch,
        enumeration: Enumeration<'_>,
    ) -> Result<EnumeratePage, DsrError> {
        match self.ask(at.ordinal, self.targets.enumerate(at, epoch, enumeration)).await {
            Err(error) if Cause::of(&error.clone().into()).is_some() => {
                self.skipped.borrow_mut().insert(at.object, error);
                Ok(EnumeratePage::default())
            }
            page => page,
        }
    }

    async fn enumerate_objects(
        &self,
        ordinal: u32,
        epoch: Epoch,
        anchor: &[u8],
        objects_max: u32,
    ) -> Result<(Vec<ObjectId>, Option<Vec<u8>>), DsrError> {
        self.ask(ordinal, self.targets.enumerate_objects(ordinal, epoch, anchor, objects_max)).await
    }

    async fn begin_use(&self, at: ObjectAddress, user: u64) -> Result<Vec<u8>, DsrError> {
        self.ask(at.ordinal, self.targets.begin_use(at, user)).await
    }

    async fn end_uses(
        &self,
        at: ObjectAddress,
        uses: &[(ObjectId, u64)],
        may_wait: bool,
    ) -> Result<(), DsrError> {
        self.ask(at.ordinal, self.targets.end_uses(at, uses, may_wait)).await
    }

    async fn refresh_map(&self) -> Result<(), DsrError> {
        self.targets.refresh_map().await
    }

    fn spawn(&self, task: impl Future<Output = ()> + 'static) {
        self.targets.spawn(task);
    }

    async fn update(
        &self,
        _: ObjectAddress,
        _: Epoch,
        _: Option<&[u8]>,
        _: &[Record<'_>],
    ) -> Result<(), DsrError> {
        read_only()
    }

    async fn write(
        &self,
        _: ObjectAddress,
        _: Epoch,
        _: u64,
        data: IoBuffer,
    ) -> (IoBuffer, Result<(), DsrError>) {
        (data, read_only())
    }

    async fn punch(&self, _: ObjectAddress, _: Epoch, _: Punch<'_>) -> Result<(), DsrError> {
        read_only()
    }

    async fn transact(&self, steps: &[Step<'_>]) -> Result<(), DsrError> {
        match steps.iter().find_map(|step| self.silence_of(step.at.ordinal)) {
            Some(error) => Err(error),
            None => self.targets.transact(steps).await,
        }
    }
}

impl<T: Store> ContainerEpochs for Guard<T> {
    async fn hold(&self, epoch: Epoch) -> Result<Epoch, DsrError> {
        self.targets.hold(epoch).await
    }

    async fn flush(&self, epoch: Epoch) -> Result<(), DsrError> {
        self.targets.flush(epoch).await
    }

    async fn commit(&self, epoch: Epoch) -> Result<(), DsrError> {
        self.targets.commit(epoch).await
    }

    async fn committed(&self) -> Result<Epoch, DsrError> {
        self.targets.committed().await
    }

    fn handle_number(&self) -> u128 {
        self.targets.handle_number()
    }

    fn public_number(&self) -> u128 {
        self.targets.public_number()
    }

    async fn closed(&self, handles: &[u128]) -> Result<Vec<u128>, DsrError> {
        self.targets.closed(handles).await
    }
}
