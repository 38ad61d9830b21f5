//! Open objects of any type, and how a call reaches one: now, in a snapshot, or within a transaction.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    ffi::c_int,
    rc::Rc,
};

use daos::{
    ArrayShape, ClientEnv, DsrError, Epoch, ObjectId, ObjectType, Objects, ReadScope, RecordMap, ShortId,
};
use daos_dsr::{class::Schema, client as dsr};

use crate::{
    calls::begin,
    containers::Container,
    events::Event,
    fault::{Fault, Style},
    memory::Out,
    object_ids::resolve,
    transactions::{Moment, Transaction, begin_change},
    world::World,
};

pub type Kv = dsr::Kv<Objects<ClientEnv>>;
pub type Array = dsr::Array<Objects<ClientEnv>>;
pub type Document = dsr::Document<Objects<ClientEnv>>;

/// `DAOS_OO_RO`, `DAOS_OO_RW` and `DAOS_OO_EXCL`.
const READ_ONLY: u32 = 1 << 1;
const READ_WRITE: u32 = 1 << 2;
const EXCLUSIVE: u32 = 1 << 3;

/// `DAOS_COND_*`.
pub mod condition {
    pub const PUNCH: u64 = 1;
    pub const DKEY_INSERT: u64 = 1 << 1;
    pub const DKEY_UPDATE: u64 = 1 << 2;
    pub const DKEY_FETCH: u64 = 1 << 3;
    pub const AKEY_INSERT: u64 = 1 << 4;
    pub const AKEY_UPDATE: u64 = 1 << 5;
    pub const AKEY_FETCH: u64 = 1 << 6;
    pub const PER_AKEY: u64 = 1 << 7;
}

/// Whether a key has to be there (true) or not (false) by these flags, of which `insert` and `present` are about it.
pub fn demand(flags: u64, insert: u64, present: u64) -> Result<Option<bool>, Fault> {
    match (flags & insert != 0, flags & present != 0) {
        (true, true) => Err(Fault::INVAL),
        (false, false) => Ok(None),
        (_, must_exist) => Ok(Some(must_exist)),
    }
}

/// Refuses a key that is not as demanded.
pub fn check_demand(demand: Option<bool>, exists: bool) -> Result<(), Fault> {
    match (demand, exists) {
        (Some(true), false) => Err(Fault::NONEXIST),
        (Some(false), true) => Err(Fault::EXIST),
        _ => Ok(()),
    }
}

/// Refuses flags that the call does not have.
pub fn check_flags(flags: u64, known: u64) -> Result<(), Fault> {
    if flags & !known == 0 { Ok(()) } else { Err(Fault::INVAL) }
}

/// Whether a mode of opening allows changes.
pub fn allows_changes(mode: u32) -> Result<bool, Fault> {
    if mode & EXCLUSIVE != 0 {
        return Err(Fault::unsupported(format_args!("objects cannot be opened exclusively")));
    }
    Ok(mode & READ_ONLY == 0 || mode & READ_WRITE != 0)
}

enum Typed {
    Kv(Kv),
    Array(Array),
    Document(Document),
}

/// An open object.
pub struct Object {
    pub container: Rc<Container>,
    pub id: ObjectId,
    pub is_writable: bool,
    /// Of one that was opened as an array.
    pub shape: Cell<Option<ArrayShape>>,
    /// An array of bytes that was opened with its sizes reads as zeros beyond its end, too.
    pub zeroes_beyond_end: Cell<bool>,
    /// Places in listings of keys that are too long for an anchor, by number.
    pub places: RefCell<BTreeMap<u64, Vec<u8>>>,
    /// What is left of listings of records, by number. The next run is the last one.
    pub runs: RefCell<BTreeMap<u64, RecordMap>>,
    typed: Typed,
}

impl Object {
    pub fn new(container: Rc<Container>, id: ObjectId, is_writable: bool) -> Result<Self, Fault> {
        let objects = container.open.objects();
        let typed = match id.object_type() {
            ObjectType::KeyValue => Typed::Kv(Kv::open(objects, id)?),
            ObjectType::Array => Typed::Array(Array::open(objects, id)?),
            ObjectType::Document => Typed::Document(Document::open(objects, id)?),
        };
        let (shape, zeroes_beyond_end, places, runs) = Default::default();
        Ok(Self { container, id, is_writable, shape, zeroes_beyond_end, places, runs, typed })
    }

    /// Opens what a program names. No request is made, but for an unknown alias or a missing level.
    pub async fn open(world: &World, container: u64, id: ShortId, is_writable: bool) -> Result<Self, Fault> {
        let container = world.get::<Container>(container)?;
        let id = resolve(&container, id).await?;
        let handle = container.open.handle();
        let failures = Schema::of(id.class()).map_or(0, |schema| schema.redundancy.failures());
        if is_writable && !handle.pool().map().has_level(handle.level_of(failures)) {
            // A writer's first request has the level made. That changes the map, and would restart a transaction.
            // After a failure the first change tries again, and reports its own error.
            _ = container.open.objects().newest_change(Epoch::MAX, id).await;
        }
        Self::new(container, id, is_writable)
    }

    pub fn kv(&self) -> Result<&Kv, Fault> {
        if let Typed::Kv(kv) = &self.typed { Ok(kv) } else { Err(Fault::NO_HDL) }
    }

    pub fn array(&self) -> Result<(&Array, ArrayShape), Fault> {
        match (&self.typed, self.shape.get()) {
            (Typed::Array(array), Some(shape)) => Ok((array, shape)),
            _ => Err(Fault::NO_HDL),
        }
    }

    pub fn document(&self) -> Result<&Document, Fault> {
        match &self.typed {
            Typed::Document(document) => Ok(document),
            _ => Err(Fault::unsupported(format_args!(
                "key-value stores and arrays have no attribute keys here; use daos_kv.h or daos_array.h"
            ))),
        }
    }
}

/// An object for the time of one call.
pub struct Access {
    pub object: Rc<Object>,
    moment: Moment,
}

impl Access {
    pub fn new(world: &World, object: Rc<Object>, transaction: u64, changes: bool) -> Result<Self, Fault> {
        if changes {
            object.container.check_changes()?;
            if !object.is_writable {
                return Err(Fault::NO_PERM);
            }
        }
        Ok(Self { moment: Moment::of(world, transaction, &object.container, changes)?, object })
    }

    pub fn to_read(world: &World, object: u64, transaction: u64) -> Result<Self, Fault> {
        Self::new(world, world.get(object)?, transaction, false)
    }

    pub fn to_change(world: &World, object: u64, transaction: u64) -> Result<Self, Fault> {
        Self::new(world, world.get(object)?, transaction, true)
    }

    pub fn transaction(&self) -> Option<&Transaction> {
        if let Moment::Within(transaction) = &self.moment { Some(transaction) } else { None }
    }

    /// Calls `read` with the epoch at which it is to read `scope`.
    pub async fn read<R>(
        &self,
        scope: ReadScope<'_>,
        read: impl AsyncFnOnce(Epoch) -> Result<R, Fault>,
    ) -> Result<R, Fault> {
        let open = &self.object.container.open;
        let epoch = match self.moment {
            Moment::Snapshot(epoch) => epoch,
            _ if open.handle().is_timed() => Epoch::MAX,
            _ => Box::pin(open.epochs()).await?.container_hce,
        };
        match self.transaction() {
            Some(transaction) => Box::pin(transaction.read(self.object.id, scope, read(epoch))).await,
            None => read(epoch).await,
        }
    }

    /// Does `work` in the caller's transaction, or in one of its own. Work that answers with a fault has changed nothing.
    pub async fn transact(
        &self,
        work: impl AsyncFn(&Transaction) -> Result<Result<(), Fault>, DsrError>,
    ) -> Result<(), Fault> {
        match self.transaction() {
            Some(transaction) => work(transaction).await?,
            None => Box::pin(Transaction::run(self.object.container.open.objects(), work)).await?,
        }
    }

    /// Removes all keys or bytes.
    pub async fn punch(&self) -> Result<(), Fault> {
        Ok(match (self.transaction(), &self.object.typed) {
            (Some(transaction), _) => transaction.punch(self.object.id),
            (None, Typed::Kv(kv)) => kv.punch(Epoch::MAX).await,
            (None, Typed::Array(array)) => array.punch(Epoch::MAX).await,
            (None, Typed::Document(document)) => document.punch(Epoch::MAX).await,
        }?)
    }

    /// The epoch of the object's last change. Outside of a transaction that epoch is over, so any later change has a later one.
    pub async fn newest_change(&self) -> Result<u64, Fault> {
        let (container, id) = (&self.object.container, self.object.id);
        let objects = container.open.objects();
        let epoch =
            self.read(ReadScope::Object, async |epoch| Ok(objects.newest_change(epoch, id).await?)).await?;
        if matches!(self.moment, Moment::Now)
            && container.open.handle().is_timed()
            && epoch > container.over.get()
        {
            container.over.set(container.open.wait(epoch).await?.container_hce.max(epoch));
        }
        Ok(epoch.0)
    }
}

/// Opens an object, of any type unless one is `wanted`.
///
/// # Safety
///
/// As for [`begin`].
pub unsafe fn open(
    (container, id, mode): (u64, ShortId, u32),
    wanted: Option<ObjectType>,
    handle: *mut u64,
    event: *mut Event,
) -> c_int {
    let prepare = || {
        let (handle, is_writable) = (Out::needed(handle)?, allows_changes(mode)?);
        Ok(async move |world: Rc<World>| {
            let object = Object::open(&world, container, id, is_writable).await?;
            if wanted.is_some_and(|wanted| wanted != object.id.object_type()) {
                return Err(Fault::INVAL);
            }
            handle.set(world.keep(container, object)?);
            Ok(())
        })
    };
    // SAFETY: the caller says so.
    unsafe { begin(Style::Daos, event, prepare) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn daos_obj_open(
    container: u64,
    id: ShortId,
    mode: u32,
    handle: *mut u64,
    event: *mut Event,
) -> c_int {
    // SAFETY: the event is the caller's.
    unsafe { open((container, id, mode), None, handle, event) }
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn daos_obj_close(object: u64, event: *mut Event) -> c_int {
    // SAFETY: the event is the caller's.
    unsafe {
        begin(Style::Daos, event, || {
            Ok(async move |world: Rc<World>| world.release::<Object>(object).map(drop))
        })
    }
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn daos_obj_punch(
    object: u64,
    transaction: u64,
    _flags: u64,
    event: *mut Event,
) -> c_int {
    let punch = async move |world: Rc<World>| Access::to_change(&world, object, transaction)?.punch().await;
    // SAFETY: the event is the caller's.
    unsafe { begin_change(transaction, event, || Ok(punch)) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn daos_obj_query_max_epoch(
    object: u64,
    transaction: u64,
    epoch: *mut u64,
    event: *mut Event,
) -> c_int {
    let prepare = || {
        let epoch = Out::needed(epoch)?;
        Ok(async move |world: Rc<World>| {
            epoch.set(Access::to_read(&world, object, transaction)?.newest_change().await?);
            Ok(())
        })
    };
    // SAFETY: the event is the caller's.
    unsafe { begin(Style::Daos, event, prepare) }
}
