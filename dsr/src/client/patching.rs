//! Applies patches to a container, many at a time.
//!
//! # Invariants
//!
//! * Patches are applied in no order. So no two of them may be about the same record or byte.
//! * Short values of one target go together. In a timed container they are one transaction, which leaves them where conditions can
//!   compare them.
//! * [`REQUESTS_MAX`] requests are under way at most, and [`GATHERED_BYTES_MAX`] wait.

use std::{cell::RefCell, collections::BTreeMap, rc::Rc};

use daos_dsm::{
    client::Parts,
    rpc::object::{UpdateRecord, flags},
};
use daos_types::{Epoch, ObjectId, ObjectType};
use daos_xstream::{Env, boxed, join_all, sync::Semaphore};

use super::{
    Action, Array, Container, DsrError, Kv, ObjectAddress, Patch, TargetObjects, all, changes::splits, index,
    object::Object,
};

const REQUESTS_MAX: usize = 64;
/// Data that takes the room of one request.
const REQUEST_BYTES: usize = 256 << 10;
const GATHERED_BYTES_MAX: usize = 8 << 20;
/// Limits of one batch. Its keys have to fit into a message of every fabric.
const BATCH_PATCHES: usize = 64;
const BATCH_BYTES: usize = 64 << 10;
const BATCH_KEY_BYTES: usize = 4 << 10;
/// From this length on a value goes alone, so that it may get to the block tier.
const LONG_BYTES: usize = 4096;
/// The longest value that can be kept in memory for a condition.
const COMPARED_BYTES_MAX: usize = 128 << 10;
/// Handles of arrays and stores that are kept. They know how far their objects have spread.
const HANDLES_MAX: usize = 64;

/// What the patches of one batch have in common: a target or a store that splits, and whether they remove.
type Group = (Result<u32, ObjectId>, bool);

#[derive(Default)]
struct Batch {
    patches: Vec<Patch>,
    bytes: usize,
    key_bytes: usize,
}

struct Shared<E: Env> {
    container: Container<E>,
    epoch: Epoch,
    arrays: RefCell<BTreeMap<ObjectId, Rc<Array<Container<E>>>>>,
    stores: RefCell<BTreeMap<ObjectId, Rc<Kv<Container<E>>>>>,
    failed: RefCell<Option<DsrError>>,
}

/// Patches on their way into a container.
pub struct Patcher<E: Env> {
    shared: Rc<Shared<E>>,
    compares_values: bool,
    gathered: BTreeMap<Group, Batch>,
    gathered_bytes: usize,
    requests: Rc<Semaphore>,
}

impl<E: Env> Patcher<E> {
    /// Writes in `epoch`, which is [`Epoch::MAX`] in a timed container. With `compares_values`, conditions can compare long values
    /// of documents too, as a file system needs it.
    pub fn new(container: &Container<E>, epoch: Epoch, compares_values: bool) -> Self {
        let (arrays, stores, failed) = Default::default();
        let shared = Rc::new(Shared { container: container.clone(), epoch, arrays, stores, failed });
        Self {
            shared,
            compares_values,
            gathered: BTreeMap::new(),
            gathered_bytes: 0,
            requests: Semaphore::new(REQUESTS_MAX),
        }
    }

    /// Takes a patch, once there is room for it. An error may be that of an earlier one.
    #[boxed]
    pub async fn apply(&mut self, mut patch: Patch) -> Result<(), DsrError> {
        let is_compared = self.compares_values && patch.object.object_type() == ObjectType::Document;
        let short_bytes = if is_compared { COMPARED_BYTES_MAX } else { LONG_BYTES - 1 };
        let removes = match &patch.action {
            Action::Set(value) if value.len() <= short_bytes => false,
            Action::Remove => true,
            _ => {
                let (shared, bytes) = (self.shared.clone(), patch.data_bytes());
                return self.start(bytes, async move { shared.apply_alone(patch).await }).await;
            }
        };
        if let Action::Set(value) = &mut patch.action {
            // It may be a slice of a large frame, and waits here.
            *value = bytes::Bytes::copy_from_slice(value);
        }
        let container = &self.shared.container;
        let place = if splits(container, patch.object) {
            Err(patch.object)
        } else {
            Ok(address(container, &patch)?.ordinal)
        };
        let key_bytes = patch.dkey.len() + patch.akey.len();
        let bytes = key_bytes + patch.data_bytes() + size_of::<Patch>();
        let is_full = |batch: &Batch| {
            batch.patches.len() == BATCH_PATCHES
                || batch.bytes + bytes > BATCH_BYTES
                || batch.key_bytes + key_bytes > BATCH_KEY_BYTES
        };
        if self.gathered.get(&(place, removes)).is_some_and(is_full) {
            self.send((place, removes)).await?;
        }
        let batch = self.gathered.entry((place, removes)).or_default();
        (batch.bytes, batch.key_bytes) = (batch.bytes + bytes, batch.key_bytes + key_bytes);
        batch.patches.push(patch);
        self.gathered_bytes += bytes;
        if self.gathered_bytes > GATHERED_BYTES_MAX {
            self.send_all().await?;
        }
        Ok(())
    }

    /// Returns when all patches so far are applied, or after an error when none is under way any more.
    #[boxed]
    pub async fn flush(&mut self) -> Result<(), DsrError> {
        let sent = self.send_all().await;
        drop(join_all((0..REQUESTS_MAX).map(|_| self.requests.acquire())).await);
        sent.and(self.check())
    }

    fn check(&self) -> Result<(), DsrError> {
        self.shared.failed.borrow().clone().map_or(Ok(()), Err)
    }

    async fn send_all(&mut self) -> Result<(), DsrError> {
        while let Some(group) = self.gathered.keys().next().copied() {
            self.send(group).await?;
        }
        Ok(())
    }

    async fn send(&mut self, group: Group) -> Result<(), DsrError> {
        let (Batch { patches, bytes, .. }, shared) =
            (self.gathered.remove(&group).unwrap_or_default(), self.shared.clone());
        self.gathered_bytes -= bytes;
        self.start(bytes, async move { shared.apply_batch(group, &patches).await }).await
    }

    async fn start(
        &self,
        bytes: usize,
        work: impl Future<Output = Result<(), DsrError>> + 'static,
    ) -> Result<(), DsrError> {
        let mut room = Vec::new();
        for _ in 0..bytes.div_ceil(REQUEST_BYTES).clamp(1, REQUESTS_MAX) {
            room.push(self.requests.acquire().await);
        }
        self.check()?;
        let shared = self.shared.clone();
        self.shared.container.spawn(async move {
            if let Err(error) = work.await {
                shared.failed.borrow_mut().get_or_insert(error);
            }
            drop(room);
        });
        Ok(())
    }
}

/// The shard that has the key of a patch.
fn address<E: Env>(container: &Container<E>, patch: &Patch) -> Result<ObjectAddress, DsrError> {
    let invalid = |what: &str| DsrError::Invalid(format!("a change of object {}: {what}", patch.object));
    if Patch::is_of_index(patch.object) {
        let owner = index::owner_of(&patch.dkey).ok_or_else(|| invalid("the index has no such key"))?;
        return index::beside(&Object::open(container, owner, owner.object_type())?);
    }
    match patch.object.object_type() {
        ObjectType::Array => Err(invalid("an array has no keys")),
        keyed => Object::open(container, patch.object, keyed)?.shard_of_key(&patch.dkey),
    }
}

/// The dkey and key of a patch, as a request has them.
fn keys_of(patch: &Patch) -> (&[u8], &[u8]) {
    match patch.object.object_type() {
        ObjectType::Document => (&patch.dkey, &patch.akey),
        _ => (b"", &patch.dkey),
    }
}

fn record_of(patch: &Patch) -> UpdateRecord<'_> {
    let (_, key) = keys_of(patch);
    match &patch.action {
        Action::Set(value) => UpdateRecord::Value { key, value },
        Action::Remove => UpdateRecord::Punch { key },
        Action::Write(offset, data) => UpdateRecord::Extent { key, offset: *offset, data },
        Action::Punch(range) => {
            UpdateRecord::PunchExtent { key, offset: range.start, length: range.end - range.start }
        }
    }
}

fn handle<H>(
    known: &RefCell<BTreeMap<ObjectId, Rc<H>>>,
    id: ObjectId,
    open: impl FnOnce() -> Result<H, DsrError>,
) -> Result<Rc<H>, DsrError> {
    let mut known = known.borrow_mut();
    if !known.contains_key(&id) {
        if known.len() == HANDLES_MAX {
            known.pop_first();
        }
        known.insert(id, Rc::new(open()?));
    }
    Ok(known[&id].clone())
}

impl<E: Env> Shared<E> {
    async fn apply_alone(&self, patch: Patch) -> Result<(), DsrError> {
        let (container, object, epoch) = (&self.container, patch.object, self.epoch);
        let array = || handle(&self.arrays, object, || Array::open(container, object));
        match (&patch.action, object.object_type()) {
            (Action::Write(offset, data), ObjectType::Array) => {
                array()?.write(epoch, *offset, data.clone().into()).await.1
            }
            (Action::Punch(range), ObjectType::Array) => {
                array()?.punch_range(epoch, range.start, range.end).await
            }
            (Action::Set(value), ObjectType::KeyValue) => {
                self.store(object)?.put_bytes(epoch, &patch.dkey, value).await
            }
            (action, _) => {
                self.request(std::slice::from_ref(&patch), matches!(action, Action::Punch(_))).await
            }
        }
    }

    fn store(&self, object: ObjectId) -> Result<Rc<Kv<Container<E>>>, DsrError> {
        handle(&self.stores, object, || Kv::open(&self.container, object))
    }

    async fn apply_batch(&self, (place, removes): Group, patches: &[Patch]) -> Result<(), DsrError> {
        let runs =
            || patches.chunk_by(|one, next| (one.object, keys_of(one).0) == (next.object, keys_of(next).0));
        match place {
            Err(object) if removes => {
                self.store(object)?
                    .remove(self.epoch, &Vec::from_iter(patches.iter().map(|patch| &patch.dkey[..])))
                    .await
            }
            Err(object) => {
                let records = patches.iter().map(|patch| (&patch.dkey[..], record_of(patch).data()));
                self.store(object)?.put_all(self.epoch, &Vec::from_iter(records)).await
            }
            Ok(_) if !self.container.is_timed() => {
                all(runs().map(|run| self.request(run, removes)).collect()).await.into_iter().collect()
            }
            Ok(_) => loop {
                let mut parts = Parts::default();
                for run in runs() {
                    let (at, dkey) = (address(&self.container, &run[0])?, keys_of(&run[0]).0);
                    let records = Vec::from_iter(run.iter().map(record_of));
                    if removes {
                        parts.punch(at, 0, dkey, &records)
                    } else {
                        parts.update(at, dkey, &records)
                    }
                }
                match self
                    .container
                    .io()
                    .transact(address(&self.container, &patches[0])?, parts)
                    .await
                    .map_err(DsrError::from)
                {
                    Err(DsrError::StaleMap { .. }) => {}
                    done => return done,
                }
            },
        }
    }

    /// Applies patches of one shard and dkey with one request.
    async fn request(&self, run: &[Patch], removes: bool) -> Result<(), DsrError> {
        let (io, dkey, records) =
            (self.container.io(), keys_of(&run[0]).0, Vec::from_iter(run.iter().map(record_of)));
        loop {
            let at = address(&self.container, &run[0])?;
            let done = match removes {
                true => io.punch(at, self.epoch, flags::LAST_WINS, dkey, &records).await,
                false => io.update(at, self.epoch, flags::LAST_WINS, dkey, &records).await,
            };
            match done.map_err(DsrError::from) {
                Err(DsrError::StaleMap { .. }) => {}
                done => return done,
            }
        }
    }
}
